"""The cluster benchmark skips what is not installed, and its load generators count correctly."""

import contextlib
import os
import random
import time

import psutil
import pytest

from benchmarks.bench_cluster import c_generator, feasible, parse_options
from benchmarks.load import Load
from presence_actors.lab.bench.commands import ChangeLoad, Connect
from presence_actors.lab.bench.errors import InvalidRun, Skipped
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.node_redis import SYSTEM as NODE_REDIS
from presence_actors.lab.bench.programs import build_c, build_node
from presence_actors.lab.bench.rooms_load import account, random_senders, running_c_load

pytestmark = [pytest.mark.sockets]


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


def test_without_a_compiler_only_the_highest_rate_is_skipped(install, tmp_path):
    skipped = []
    assert c_generator(tmp_path, skipped.append) is None
    plan, _ = parse_options([])
    assert feasible(plan, has_c=False, skip=skipped.append).rates == (50, 200, 500)
    assert "no C compiler" in skipped[0]
    assert skipped[1].startswith("2,000 changes/s")


def test_a_process_that_is_named_twice_counts_once():
    before = time.process_time()
    processes = Processes([os.getpid(), os.getpid()])
    sum(range(100_000))
    assert 0 < processes.used().cpu_s <= time.process_time() - before


@pytest.mark.slow
@pytest.mark.parametrize("language", ["C", "Python"])
def test_a_generator_counts_each_delivery_and_reports_a_lost_server(tmp_path, language):
    with contextlib.ExitStack() as stack:
        try:
            baseline = stack.enter_context(NODE_REDIS.start(tmp_path))
            load = stack.enter_context(
                running_c_load(build_c("change_load", tmp_path))
                if language == "C"
                else contextlib.closing(Load())
            )
        except Skipped as reason:
            pytest.skip(str(reason))
        load(Connect(baseline.ports, 40, 20))
        for seed in (1, 2):
            senders = random_senders(40, 100, random.Random(seed))
            result = load(ChangeLoad(500, senders))
            found = account(senders, 500, result.latencies)
            assert result.received == result.expected == 20 * len(set(senders))
            assert (len(found.latencies_ms), found.merged) == (2_000, 0)
            assert found.latencies_ms.min() > 0

        psutil.Process(baseline.process_ids[0]).kill()
        with pytest.raises(InvalidRun, match="the load generator failed"):
            load(ChangeLoad(500, senders))
    assert not any(map(psutil.pid_exists, baseline.process_ids))
