"""Identifying the processes of a local Ray without relying on process ids."""

import os
import subprocess
from pathlib import Path

import pytest

from presence_actors.actors.local import local_ray
from presence_actors.actors.local.local_ray import LocalRay
from presence_actors.errors import Unavailable


def start(words: str, **settings: str) -> subprocess.Popen[bytes]:
    """Start a shell command in a new session."""
    return subprocess.Popen(
        ["/bin/sh", "-c", words],
        env={**os.environ, **settings},
        stdout=subprocess.PIPE,
        start_new_session=True,
    )


def test_an_unrelated_process_with_the_recorded_id_is_not_killed(tmp_path: Path) -> None:
    """After a reboot, the recorded process id can belong to any process."""
    folder = tmp_path / "presence-ray-before"
    folder.mkdir()
    unrelated = start("sleep 60 & echo; wait")
    try:
        assert unrelated.stdout is not None
        unrelated.stdout.readline()
        ray = LocalRay("127.0.0.1:1", unrelated.pid, str(folder / "ray"))
        assert not local_ray.is_running(ray)
        assert local_ray.processes_of(ray) == []
        local_ray.stop(ray)
        assert unrelated.poll() is None
        assert not folder.exists()
    finally:
        os.killpg(unrelated.pid, 9)
        unrelated.communicate()


def test_processes_that_outlive_the_head_are_stopped(tmp_path: Path) -> None:
    """The head was killed, but other processes are still running."""
    folder = str(tmp_path / "presence-ray-now")
    head = start("sleep 60 > /dev/null & echo $!", PRESENCE_RAY_FOLDER=folder)
    said, _ = head.communicate()
    ray = LocalRay("127.0.0.1:1", head.pid, folder)
    assert not local_ray.is_running(ray)
    assert [process.pid for process in local_ray.processes_of(ray)] == [int(said)]
    local_ray.stop(ray)
    assert local_ray.processes_of(ray) == []


def test_the_output_of_a_ray_that_fails_to_start_outlives_the_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So do the errors of its processes, which are in the folder that is removed."""
    python = tmp_path / "python"
    python.write_text(
        '#!/bin/sh\nlogs="$PRESENCE_RAY_FOLDER/session_latest/logs"; mkdir -p "$logs"\n'
        'echo "no memory" > "$logs/raylet.err"; echo "attempt $ATTEMPT"; exit 1\n'
    )
    python.chmod(0o700)
    monkeypatch.setattr("sys.executable", str(python))
    log = tmp_path / local_ray.LOG_FILE
    for attempt in "12":
        monkeypatch.setenv("ATTEMPT", attempt)
        with pytest.raises(Unavailable, match=f"attempt {attempt} .its log is {log}"):
            local_ray.start(tmp_path)
    assert log.read_text() == "attempt 2\n\n== raylet.err\nno memory\n"
    assert Path(f"{log}.1").read_text().startswith("attempt 1")
