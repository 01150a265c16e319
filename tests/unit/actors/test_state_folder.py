"""What this machine remembers of a zone, and what is said where it cannot."""

import errno
import os
from pathlib import Path
from typing import NoReturn

import msgspec
import pytest

from presence_actors.actors.preconditions import already_running
from presence_actors.actors.state_folder import VERSION, ClusterState, StateFolder
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import WallMs
from presence_actors.errors import UsageError

STATE = ClusterState(config=ClusterConfig(zone="b"), address="127.0.0.1:1", local_ray=None)


def test_what_is_remembered_is_forgotten_at_the_end(tmp_path: Path) -> None:
    """With the folder."""
    folder = StateFolder(tmp_path / "b")
    assert folder.read() is None
    folder.write(STATE)
    assert folder.read() == STATE
    folder.forget()
    assert folder.read() is None
    assert list(tmp_path.iterdir()) == []


def test_the_next_cluster_knows_when_the_last_one_ended_if_that_had_clients(tmp_path: Path) -> None:
    """They are on their way back, and not to be taken for gone."""
    folder = StateFolder(tmp_path / "b")
    assert folder.read_end() is None
    folder.write(STATE)
    assert folder.read_end() == 0, "nobody noted the end of a cluster that crashed"
    folder.note_end(WallMs(17))
    folder.forget()
    assert folder.read() is None
    assert folder.read_end() == 17
    folder.note_end(None)
    folder.forget()
    assert folder.read_end() is None
    assert list(tmp_path.iterdir()) == []


def test_a_write_that_fails_leaves_what_was_remembered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Or nobody could end a cluster that was being changed while the disk was full."""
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
    """As it was written by the release before there were versions."""
    folder, file = StateFolder(tmp_path), tmp_path / "state.json"
    file.write_bytes(msgspec.json.encode(STATE))
    assert folder.read() == STATE
    folder.write(STATE)
    assert msgspec.json.decode(file.read_bytes())["version"] == VERSION == 1
    newer = b'{"version": 2, "config": "of another kind"}'
    file.write_bytes(newer)
    with pytest.raises(UsageError, match="has version 2, and this release reads up to 1"):
        folder.read()
    assert file.read_bytes() == newer


def test_a_cluster_without_a_key_does_not_keep_that_of_one_that_crashed(tmp_path: Path) -> None:
    folder = StateFolder(tmp_path / "b")
    folder.write_client_key(b"k" * 32)
    assert folder.read_client_key() == b"k" * 32
    folder.write_client_key(None)
    assert folder.read_client_key() is None


@pytest.mark.parametrize("root", ["a file", "/proc/nope"])
def test_a_folder_that_cannot_be_made_is_refused_by_its_name(tmp_path: Path, root: str) -> None:
    """Not with a stack trace: it is what somebody has written into a variable."""
    (tmp_path / "a file").touch()
    folder = StateFolder(tmp_path / root / "b")
    with pytest.raises(UsageError, match=r"/b cannot be used \(.*\); .*PRESENCE_STATE_DIR"):
        folder.write(STATE)
    with pytest.raises(UsageError, match="cannot be used"), folder.locked():
        pytest.fail("it is locked")


def test_a_folder_that_cannot_be_read_is_not_taken_for_an_empty_one(tmp_path: Path) -> None:
    """Else a cluster that runs would be forgotten."""
    (tmp_path / "b" / "state.json").mkdir(parents=True)
    with pytest.raises(UsageError, match="cannot be used"):
        StateFolder(tmp_path / "b").read()


def test_what_to_type_names_the_zone_unless_it_is_the_first_one() -> None:
    """Whoever copies it ends that zone and no other."""
    assert str(already_running("a")).endswith("(presence status); stop it with: presence down")
    assert str(already_running("b")).endswith("stop it with: presence down --zone b")
