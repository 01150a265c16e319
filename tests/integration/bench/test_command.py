"""`presence bench` in a folder of its own, with real systems and tiny sections."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time

import psutil
import pytest

from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.long]

TINY = """
from presence_actors.lab.bench import plan
from presence_actors.cli import main
plan.QUICK = plan.Plan(
    clients=40, rates=(40.0, 2000.0), seconds=0.2, short_s=0.5, silent=False,
    large_clients=50, large_room_size=50, search_steps=1, patience_s=30,
)
plan.QUICK_DAY = plan.DayPlan(users=20, warm_up_s=0, seconds=0.2, storm_s=0.2, calm_s=0)
main()
"""


@pytest.fixture
def start(tmp_path):
    """Return a function that starts the command. Check that it leaves no process."""
    for program in ("node", "npm", "redis-server"):
        if shutil.which(program) is None:
            (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(f"needs {program}")
    environment = os.environ | {"PYTHONPATH": str(ROOT), "BENCH_TEST": str(tmp_path)}
    with contextlib.ExitStack() as stack:

        def run(*words):
            command = [sys.executable, "-c", TINY, "bench", "--quick", *words]
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            process = subprocess.Popen(command, cwd=tmp_path, env=environment, text=True, **pipes)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield run
    left = psutil.process_iter(["environ"])
    assert not [
        one for one in left if str(tmp_path) == (one.info["environ"] or {}).get("BENCH_TEST")
    ]


@pytest.mark.ray
def test_two_systems_end_with_one_checksum_and_the_report_names_what_is_missing(start, tmp_path):
    only = ["--only", "ours-smallest", "--only", "node-redis"]
    process = start(*only, "--json", "out.json", "--markdown", "out.md")
    out, errors = process.communicate()
    assert process.returncode == 0, out + errors

    found = json.loads((tmp_path / "out.json").read_text())
    ours, node = found["systems"]
    assert ours["checksum"] == node["checksum"] == node["expected_checksum"]
    assert ours["figures"]["memory_bytes"] > ours["figures"]["ray_memory_bytes"] > 0
    assert node["figures"]["ray_memory_bytes"] == 0
    (day,) = found["day"]["systems"]
    assert day["runs"][0]["checksum"] == found["day"]["expected_checksum"]
    for text in (out, (tmp_path / "out.md").read_text()):
        assert "A day of 20 users" in text.splitlines()[0]
        assert text.count(node["checksum"]) == 4
        assert "2,000 changes/s: 40 clients are too few" in text
        assert "not named by --only" in text
        assert "CPU per silent client and memory per connection: they need" in text
        assert f"presence bench --quick {' '.join(only)} --clients 40 --seed 0" in text
    assert sorted(path.name for path in tmp_path.iterdir()) == ["out.json", "out.md"]


def test_ctrl_c_stops_the_servers_and_the_load_generator(start):
    process = start("--only", "node-redis", "--workload", "rooms")

    def is_loading():
        with contextlib.suppress(psutil.Error):
            children = psutil.Process(process.pid).children()
            return any(word.endswith("load/main.cjs") for one in children for word in one.cmdline())

    while not is_loading():
        assert process.poll() is None, process.communicate()
        time.sleep(0.05)
    process.send_signal(signal.SIGINT)
    out, errors = process.communicate()
    assert (process.returncode, out) == (130, "")
    assert "Traceback" not in errors
