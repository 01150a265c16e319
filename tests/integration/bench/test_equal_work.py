"""A system gets figures only if every subscriber ends with the state of the schedule."""

import contextlib
import sys
import threading
import time
from pathlib import Path

import msgspec
import psutil
import pytest

from presence_actors.lab.bench.alternation import alternate
from presence_actors.lab.bench.plan import Plan, Turns
from presence_actors.lab.bench.programs import child_process, wait_for_line
from presence_actors.lab.bench.rooms import Deadlines, measure_system
from presence_actors.lab.bench.rooms_load import running_crowd
from presence_actors.lab.bench.systems import Running, System

pytestmark = [pytest.mark.sockets, pytest.mark.slow, pytest.mark.node]

#: The warm-up is a single change, so no later change repairs a fault.
PLAN = Plan(
    clients=8,
    room_size=4,
    heartbeat_s=0.3,
    rates=(30.0,),
    seconds=0.2,
    short_s=0.1,
    silent=False,
    large_clients=6,
    large_room_size=6,
    search_steps=0,
    patience_s=30,
)


def system_with(fault, servers):
    @contextlib.contextmanager
    def start(_folder):
        script = str(Path(__file__).with_name("one_server.py"))
        with child_process([sys.executable, script, fault]) as server:
            servers.append(server)
            yield Running(ports=[int(wait_for_line(server, "python"))], process_ids=[server.pid])

    return System(name=fault, title=fault, setup="", lacks="", start=start)


def test_a_correct_server_has_the_checksum_of_the_schedule_and_every_delivery():
    # Half a second, so that a heartbeat completes on a busy machine too.
    plan = msgspec.structs.replace(PLAN, short_s=0.5, silent=True)
    outcome = measure_system(system_with("none", []), plan)
    assert (outcome.status, outcome.reason) == ("measured", "")
    assert outcome.checksum == outcome.expected_checksum != ""
    (section,) = outcome.figures.changes
    assert (section.changes, section.deliveries, section.merged) == (6, 24, 0)
    assert outcome.figures.large_rooms.deliveries == 50 * 6
    assert None not in (outcome.figures.silent_client_us, outcome.figures.connection_bytes)


@pytest.mark.parametrize("fault", ["drop", "corrupt", "ghost"])
def test_one_wrong_delivery_to_one_subscriber_costs_the_system_its_figures(fault):
    plan = msgspec.structs.replace(PLAN, patience_s=0.1)
    outcome = measure_system(system_with(fault, []), plan)
    assert (outcome.status, outcome.figures) == ("wrong state", None)
    assert "of 8 subscribers have a wrong state" in outcome.reason
    assert outcome.checksum != outcome.expected_checksum


def test_messages_are_counted_like_changes():
    plan = msgspec.structs.replace(PLAN, sends_messages=True)
    with system_with("none", []).start(Path()) as running, running_crowd(running, plan) as crowd:
        found = crowd.change(30, 0.2)
    assert (found.changes, found.deliveries, found.merged) == (6, 24, 0)


def test_latency_runs_from_when_a_change_was_due_so_a_stall_of_the_load_cannot_hide():
    with system_with("none", []).start(Path()) as running, running_crowd(running, PLAN) as crowd:
        (load,) = (one for one in psutil.Process().children() if "load" in one.cmdline()[-1])
        timers = [threading.Timer(1, load.suspend), threading.Timer(1.6, load.resume)]
        for timer in timers:
            timer.start()
        found = crowd.change(20, 2)
    assert found.p99_ms >= found.load_lag_p99_ms > 400


def test_a_server_that_dies_fails_with_the_section():
    servers = []

    def step(section):
        if section == "warming up":
            servers[0].kill()
            servers[0].wait()

    outcome = measure_system(system_with("none", servers), PLAN, step)
    assert (outcome.status, outcome.figures) == ("failed", None)
    assert outcome.reason.endswith("has exited (warming up)")


def test_the_deadline_interrupts_a_wait_for_deliveries_and_leaves_the_system_out():
    plan = msgspec.structs.replace(PLAN, patience_s=3_600)
    soon = Deadlines(run=time.monotonic() + 1.5)
    outcome = measure_system(system_with("drop", []), plan, deadlines=soon)
    assert outcome.status == "left out"
    assert "time" in outcome.reason


def test_alternating_systems_start_once_and_their_runs_add_up():
    servers, skipped = [], []
    systems = [system_with("none", servers)] * 2
    plan, turns = msgspec.structs.replace(PLAN, rates=(30, 99)), Turns(parts=("changes",), runs=2)
    figures = alternate(*systems, plan, turns, step=lambda _what: None, skip=skipped.append)
    (p50,) = (one for one in figures if one.name.endswith("p50"))
    assert (p50.name, p50.n, len(servers)) == ("30 changes/s, p50", 2 * 24, 2)
    assert p50.ratio > 0
    assert skipped == ["99 changes/s: 8 clients are too few"]
