"""What a seat measures and logs about zones, machines, clocks and Ray."""

import asyncio
import logging

import pytest
from msgspec.structs import replace

from presence_actors.actors.directory import Directory, WorkerEntry
from presence_actors.actors.health.monitor import HealthMonitor, RayContact
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import Now
from presence_actors.core.views import ZoneView
from presence_actors.links.inquiries import Inquiries
from tests.unit.actors.surveys import TIMED_OUT, link

MACHINES = {"a/w0": "m0", "a/w1": "m1", "a/w2": "m1", "b/w0": "far"}


class ManualClock:
    def __init__(self) -> None:
        self.ms = 1_000_000

    def now(self) -> Now:
        return Now(self.ms, self.ms)


class Seats:
    """Monitors that answer each other. `round` runs that of a/w0, and returns its log."""

    def __init__(self, caplog) -> None:
        caplog.set_level(logging.INFO)
        self._caplog = caplog
        self.cut: set[str] = set()
        self.clocks = {name: ManualClock() for name in MACHINES}
        entries = (WorkerEntry(name, "", "", None) for name in MACHINES if name[0] == "a")
        self.directory = Directory(version=1, workers=tuple(entries))
        self._inquiries = {
            name: Inquiries(name, send=self._sender(name), workers=list) for name in MACHINES
        }
        self.monitor, *_ = (self._monitor(name) for name in MACHINES)

    def round(self) -> list[str]:
        self._caplog.clear()
        asyncio.run(self.monitor.run_round())
        return self._caplog.messages

    def _monitor(self, name: str) -> HealthMonitor:
        peers = [one for one in MACHINES if one != name]
        return HealthMonitor(
            name,
            machine=MACHINES[name],
            inquiries=self._inquiries[name],
            links=lambda: [link(one, TIMED_OUT if one in self.cut else None) for one in peers],
            directory=lambda: self.directory,
            clock=self.clocks[name],
            config=ClusterConfig(),
        )

    def _sender(self, source: str):
        def send(target: str, payload: bytes) -> bool:
            asyncio.get_running_loop().call_soon(self._inquiries[target].receive, source, payload)
            return True

        return send


@pytest.fixture
def seats(caplog) -> Seats:
    seats = Seats(caplog)
    assert seats.round() == []
    return seats


@pytest.mark.parametrize("peer", ["a/w1", "b/w0"])
def test_a_clock_is_logged_once_when_it_is_off_and_once_when_it_is_back(seats, peer) -> None:
    seats.clocks[peer].ms -= 2_001
    assert seats.round() == [f"ClockOff peer={peer} offset_ms=-2001"]
    assert seats.monitor.signals().peers[peer].offset_ms == -2_001
    assert seats.round() == []
    seats.clocks[peer].ms += 1
    assert seats.round() == [f"ClockBack peer={peer} offset_ms=-2000"]


def test_a_large_zone_reads_its_clocks_in_turn_and_a_wrong_one_in_each_round(
    caplog, monkeypatch
) -> None:
    for index in range(3, 49):
        monkeypatch.setitem(MACHINES, f"a/w{index}", "m1")
    seats = Seats(caplog)
    assert seats.round() == []
    assert len(seats.monitor.signals().peers) == 49
    for name, clock in seats.clocks.items():
        clock.ms += 0 if name == "a/w0" else 3_000
    assert [len(seats.round()) for _ in range(4)] == [16, 16, 16, 1]
    seats.clocks["a/w0"].ms += 3_000
    assert len(seats.round()) == 49


def test_a_machine_is_silent_while_none_of_its_seats_is_linked(seats) -> None:
    seats.cut = {"a/w1", "b/w0"}
    assert seats.round() == []
    seats.cut.add("a/w2")
    assert seats.round() == ["MachineSilent machine=m1"]
    assert seats.round() == []
    seats.cut.remove("a/w1")
    assert seats.round() == ["MachineBack machine=m1"]


def test_a_machine_whose_seats_were_removed_is_not_silent(seats) -> None:
    seats.cut = {"a/w1", "a/w2"}
    seats.directory = replace(seats.directory, workers=seats.directory.workers[:1])
    assert seats.round() == []
    assert list(seats.monitor.signals().peers) == ["b/w0"]


def test_a_zone_is_logged_when_it_is_silent_and_back_unless_it_is_retired(seats) -> None:
    zones = [ZoneView(name, 9_000, None, silent=True) for name in "bc"]
    seats.monitor.zones = lambda: zones
    seats.directory = replace(seats.directory, retired=("c",))
    assert seats.round() == ["ZoneSilent zone=b"]
    assert seats.round() == []
    zones[0] = replace(zones[0], silent=False)
    assert seats.round() == ["ZoneBack zone=b"]


def test_a_refusal_counts_at_once_and_for_five_rounds(seats) -> None:
    seats.monitor.counters = lambda: {"turned_away": 3, "accept_failed": 0}
    for _ in range(5):
        assert seats.monitor.signals().recent == {"turned_away": 3}
        seats.round()
    assert seats.monitor.signals().recent == {}


def test_ray_is_silent_from_the_second_failed_probe_until_it_answers(caplog) -> None:
    caplog.set_level(logging.INFO)
    clock = ManualClock()
    contact = RayContact("head:6379", has_token=True, clock=clock)
    silences = []
    for answered in (False, True, False, False, False, True):
        clock.ms += 2_000
        contact.note_probe(answered=answered)
        silences.append(contact.ray_silent_ms(clock.ms))
    assert silences == [0, 0, 0, 4_000, 6_000, 0]
    assert caplog.messages == ["RaySilent address=head:6379", "RayBack address=head:6379"]
    assert contact.supervisor_silent_ms(clock.ms + 5) == 5


def test_the_wait_for_a_core_is_that_of_the_last_minute(caplog, monkeypatch) -> None:
    waited_ms = 50_000
    monkeypatch.setattr("presence_actors.actors.health.monitor.cpu_wait_ms", lambda: waited_ms)
    seats, shares = Seats(caplog), []
    for wait_ms, rounds in ((0, 1), (1_000, 3), (1_000, 40), (0, 30)):
        for _ in range(rounds):
            waited_ms += wait_ms
            seats.clocks["a/w0"].ms += 2_000
            seats.round()
        shares.append(seats.monitor.signals().cpu_wait_share)
    assert shares == [0, 0.05, 0.5, 0]
