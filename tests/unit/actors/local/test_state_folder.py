"""Storing a zone's state, and the errors for an unusable folder."""

import errno
import os
from pathlib import Path
from typing import NoReturn

import msgspec
import pytest

from presence_actors.actors.control.preconditions import already_running
from presence_actors.actors.local.state_folder import VERSION, ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import WallMs
from presence_actors.errors import UsageError

STATE = ClusterState(config=ClusterConfig(zone="b"), address="127.0.0.1:1", local_ray=None)


def test_forget_removes_the_stored_state(tmp_path: Path) -> None:
    """The folder is removed too."""
    folder = StateFolder(tmp_path / "b")
    assert folder.read() is None
    folder.write(STATE)
    assert folder.read() == STATE
    folder.forget()
    assert folder.read() is None
    assert list(tmp_path.iterdir()) == []


def test_only_the_links_to_the_console_that_still_work_are_kept(tmp_path: Path) -> None:
    folder, never = StateFolder(tmp_path / "b"), 2**40
    folder.write(STATE)
    folder.note_console_link("expired", 1)
    folder.forget()
    assert list(tmp_path.iterdir()) == []
    folder.write(STATE)
    for digest, expires_s in (("first", never), ("expired", 1), ("second", never)):
        folder.note_console_link(digest, expires_s)
    folder.forget()
    assert folder.read_console_links() == {"first": never, "second": never}


def test_the_stop_time_is_kept_if_the_cluster_had_clients(tmp_path: Path) -> None:
    """Those clients are reconnecting and must not be reported as offline."""
    folder = StateFolder(tmp_path / "b")
    assert folder.read_end() is None
    folder.write(STATE)
    assert folder.read_end() == 0, "the stop time of a crashed cluster is unknown"
    folder.note_end(WallMs(17))
    folder.forget()
    assert folder.read() is None
    assert folder.read_end() == 17
    folder.note_end(None)
    folder.forget()
    assert folder.read_end() is None
    assert list(tmp_path.iterdir()) == []


def test_a_failed_write_keeps_the_previous_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a write to a full disk would make the cluster impossible to stop."""
    folder = StateFolder(tmp_path)
    folder.write(STATE)

    def refuse(*_: object) -> NoReturn:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as full:
        full.setattr(os, "fdopen", refuse)
        with pytest.raises(OSError, match="No space"):
            folder.write(msgspec.structs.replace(STATE, address="127.0.0.1:2"))
    assert folder.read() == STATE
    assert [path.name for path in tmp_path.iterdir()] == ["state.json"]
    assert (tmp_path / "state.json").stat().st_mode & 0o777 == 0o600


def test_a_file_without_a_version_is_read_and_one_of_a_newer_release_is_refused(
    tmp_path: Path,
) -> None:
    """Older releases wrote the file without a version."""
    folder, file = StateFolder(tmp_path), tmp_path / "state.json"
    file.write_bytes(msgspec.json.encode(STATE))
    assert folder.read() == STATE
    folder.write(STATE)
    assert msgspec.json.decode(file.read_bytes())["version"] == VERSION == 4
    newer = b'{"version": 5, "config": "of another kind"}'
    file.write_bytes(newer)
    with pytest.raises(UsageError, match="has version 5, and this release reads up to 4"):
        folder.read()
    assert file.read_bytes() == newer


@pytest.mark.parametrize("version", [{}, {"version": 1}])
def test_the_file_of_separate_workers_and_gateways_opens(
    tmp_path: Path, version: dict[str, int]
) -> None:
    config = {"zone": "a", "nodes": 0, "workers": 3, "shards": 16, "replicas": 2, "gateways": 2}
    content = {"config": config, "address": "127.0.0.1:1", "local_ray": None, **version}
    (tmp_path / "state.json").write_bytes(msgspec.json.encode(content))
    state = StateFolder(tmp_path).read()
    assert state is not None
    assert state.config == ClusterConfig(nodes=0, replicas=2)


def test_a_cluster_without_a_key_does_not_keep_that_of_one_that_crashed(tmp_path: Path) -> None:
    folder = StateFolder(tmp_path / "b")
    folder.write_client_key(b"k" * 32)
    assert folder.read_client_key() == b"k" * 32
    folder.write_client_key(None)
    assert folder.read_client_key() is None


@pytest.mark.parametrize("root", ["a file", "/proc/nope"])
def test_a_folder_that_cannot_be_made_is_refused_by_its_name(tmp_path: Path, root: str) -> None:
    """The path comes from an environment variable, so this is a usage error."""
    (tmp_path / "a file").touch()
    folder = StateFolder(tmp_path / root / "b")
    with pytest.raises(UsageError, match=r"/b cannot be used \(.*\); .*PRESENCE_STATE_DIR"):
        folder.write(STATE)
    with pytest.raises(UsageError, match="cannot be used"), folder.locked():
        pytest.fail("it is locked")


def test_a_folder_that_cannot_be_read_is_not_taken_for_an_empty_one(tmp_path: Path) -> None:
    """Otherwise a running cluster would be overlooked."""
    (tmp_path / "b" / "state.json").mkdir(parents=True)
    with pytest.raises(UsageError, match="cannot be used"):
        StateFolder(tmp_path / "b").read()


def test_a_suggested_command_names_the_zone_unless_it_is_the_default() -> None:
    """A command copied from the message must stop the right zone."""
    assert str(already_running("a")).endswith("(presence status); stop it with: presence down")
    assert str(already_running("b")).endswith("stop it with: presence down --zone b")


def test_forgetting_a_cluster_keeps_the_records_even_in_the_state_folder(tmp_path: Path) -> None:
    folder = StateFolder(tmp_path)
    folder.write(STATE)
    (tmp_path / "data").mkdir()
    kept = [tmp_path / name for name in ("a.w0.sqlite", "a.w0.sqlite-wal", "data/a.w1.sqlite")]
    for path in kept:
        path.touch()
    folder.forget()
    assert sorted(path for path in tmp_path.rglob("*") if path.is_file()) == kept


def test_a_stop_on_a_full_disk_is_recorded_without_its_time(tmp_path, monkeypatch) -> None:
    def refuse(*_: object) -> NoReturn:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", refuse)
    StateFolder(tmp_path).note_end(5)
    assert StateFolder(tmp_path).read_end() == 0


@pytest.mark.parametrize("ended", [None, 5])
def test_a_borrowed_folder_is_left_as_it_was(tmp_path: Path, ended: int | None) -> None:
    folder = StateFolder(tmp_path / "a")
    folder.note_end(ended)
    with folder.borrowed() as logs:
        assert folder.read_end() is None
        folder.write(msgspec.structs.replace(STATE, config=ClusterConfig(logs=logs)))
        Path(logs, "a.log").touch()
        folder.note_end(9)
        folder.forget()
    assert folder.read_end() == ended
    assert [path.name for path in tmp_path.rglob("*")] == (["a", "last_end"] if ended else [])
