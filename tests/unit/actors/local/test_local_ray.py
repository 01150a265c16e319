"""Reading the address of a Ray that is starting."""

from pathlib import Path

from presence_actors.actors.local import local_ray


def test_a_ray_that_has_not_written_its_address_yet_has_none(tmp_path: Path) -> None:
    """Ray logs its start before it creates the file, and creates the file before filling it."""
    assert local_ray.written_address(tmp_path) is None
    file = tmp_path / "ray_current_cluster"
    file.touch()
    assert local_ray.written_address(tmp_path) is None
    file.write_text("127.0.0.1:6379")
    assert local_ray.written_address(tmp_path) == "127.0.0.1:6379"


def test_rays_sockets_stay_out_of_a_temporary_folder_as_long_as_a_macs(monkeypatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", "/" + 47 * "t")
    assert len(local_ray._short_temporary_folder()) < 10
