"""Which versions of Ray are accepted, and whether a job runs the wheel that it names."""

import zipfile
from pathlib import Path

import pytest

from presence_actors.actors.release import (
    require_ray,
    require_wheel_installed,
    this_release,
    version_mismatch,
)
from presence_actors.errors import UsageError


@pytest.mark.parametrize("version", ["2.60.0", "2.61.0rc1", "2.100.0", "3.0.0.dev0"])
def test_ray_2_60_and_newer_is_accepted(version: str) -> None:
    """Compared as numbers: 2.100 is newer than 2.60."""
    require_ray(version)


@pytest.mark.parametrize("version", ["2.59.3", "2.9.0", "1.99.0", "unknown"])
def test_s_ray_web_an_older_ray_is_refused_with_what_is_needed(version: str) -> None:
    """One line names the installed version, the required version and the install command."""
    with pytest.raises(UsageError) as refused:
        require_ray(version)
    assert str(refused.value) == (
        f'Ray {version} is too old: 2.60 or newer is needed; install one: pip install "ray>=2.60"'
    )


@pytest.mark.parametrize(
    ("theirs", "says"),
    [
        (("2.61.0", "3.11.7"), 'pip install "ray==2.61.0"'),
        (("2.60.0", "3.12.1"), "in an environment of Python 3.12.1"),
        (("2.9.3", "3.11.7"), 'install a newer one there: pip install "ray>=2.60"'),
    ],
)
def test_a_version_mismatch_is_reported_with_a_remedy(theirs, says) -> None:
    ray, python = theirs
    refusal = (
        f"Version mismatch: The cluster was started with:\n    Ray: {ray}\n    Python: {python}\n"
        "This process on node 127.0.0.1 was started with:\n    Ray: 2.60.0\n    Python: 3.11.7\n"
    )
    error = str(version_mismatch(refusal, "127.0.0.1:6379"))
    assert f"is {ray} on Python {python}, and the one here is 2.60.0 on Python 3.11.7" in error
    assert error.endswith(says)
    assert version_mismatch("Failed to connect to Ray cluster", "127.0.0.1:6379") is None


@pytest.mark.parametrize("tool", ["pip", "uv"])
def test_a_wheel_that_was_rebuilt_under_its_name_is_refused(tmp_path, monkeypatch, tool) -> None:
    monkeypatch.chdir(tmp_path)
    name, folder = "presence_actors-1-py3-none-any.whl", Path(this_release().folder)
    environment = {tool: {"packages": ["six", f"${{RAY_RUNTIME_ENV_CREATE_WORKING_DIR}}/{name}"]}}
    with zipfile.ZipFile(name, "w") as wheel:
        wheel.writestr("presence_actors-1.dist-info/METADATA", "")
        for path in (*(folder / "presence_actors").rglob("*"), *(folder / "crdt").rglob("*")):
            if path.suffix != ".pyc":
                wheel.write(path, path.relative_to(folder))
    require_wheel_installed(environment)
    with zipfile.ZipFile(name, "a") as wheel:
        wheel.writestr("presence_actors/new.py", "")
    with pytest.raises(UsageError, match="has changed, and Ray still runs the earlier file"):
        require_wheel_installed(environment)
