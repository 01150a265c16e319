"""The baseline is skipped if it is not installed, and the load on it is counted correctly."""

import contextlib
import os
import time

import psutil
import pytest

from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.programs import build_node
from presence_actors.lab.bench.results import InvalidRun, Skipped
from presence_actors.lab.bench.rooms_load import running_crowd
from presence_actors.lab.bench.systems import NODE_REDIS

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Empty the search path, and return a function that puts a shell script into it."""
    folder = tmp_path / "bin"
    folder.mkdir()
    monkeypatch.setenv("PATH", str(folder))

    def write(name, script=""):
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)

    return write


@pytest.mark.parametrize(
    ("programs", "reason"),
    [
        ({"node": "", "npm": ""}, "redis-server is not installed"),
        ({"redis-server": "", "npm": ""}, "node is not installed"),
        ({"redis-server": "", "node": ""}, "npm is not installed"),
        (
            {"redis-server": "", "node": "", "npm": "echo offline >&2; exit 1"},
            "npm failed: offline",
        ),
        ({"redis-server": "echo no", "node": "", "npm": ""}, "redis-server did not start: no"),
    ],
)
def test_the_baseline_is_skipped_with_the_reason(install, tmp_path, programs, reason):
    for name, script in programs.items():
        install(name, script)
    with pytest.raises(Skipped, match=reason), NODE_REDIS.start(tmp_path):
        pass


def test_a_hanging_npm_is_a_reason_to_skip(install, tmp_path):
    install("node")
    install("npm", "exec /bin/sleep 30")
    with pytest.raises(Skipped, match=r"npm did not finish in 0\.1 s"):
        build_node("node_redis", tmp_path, timeout_s=0.1)


def test_a_process_that_is_named_twice_counts_once():
    before = time.process_time()
    processes = Processes([os.getpid(), os.getpid()])
    sum(range(100_000))
    assert 0 < processes.used().cpu_s <= time.process_time() - before


def test_the_generator_counts_each_delivery_and_reports_a_lost_server(tmp_path):
    with contextlib.ExitStack() as stack:
        try:
            baseline = stack.enter_context(NODE_REDIS.start(tmp_path))
        except Skipped as reason:
            pytest.skip(str(reason))
        crowd = stack.enter_context(running_crowd(baseline, Plan(clients=40)))
        for _ in range(2):
            found = crowd.change(500, 0.2)
            assert (found.deliveries, found.merged) == (2_000, 0)
            assert found.p50_ms > 0

        psutil.Process(baseline.process_ids[0]).kill()
        with pytest.raises(InvalidRun, match="the load generator failed"):
            crowd.change(500, 0.2)
    assert not any(map(psutil.pid_exists, baseline.process_ids))
