"""Tests when a `Ticker` wakes the machines of a process, under a virtual clock."""

import asyncio
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import pytest

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.runtime import clock, timers
from presence_actors.runtime.host import MachineHost
from presence_actors.runtime.timers import Role, Ticker

KNOBS = Knobs()
START = 1_000


class Call:
    """A scheduled call of the virtual loop."""

    def __init__(self, at: int, run: Callable[[], None]) -> None:
        self.at, self.run = at, run

    def cancel(self) -> None:
        self.run = lambda: None


class VirtualLoop:
    """A clock, and the part of an event loop that an alarm uses."""

    def __init__(self) -> None:
        self.ms = START
        self._calls: list[Call] = []

    def now(self) -> Now:
        return Now(Instant(self.ms), WallMs(self.ms))

    def call_later(self, seconds: float, callback: Callable[..., None], *arguments: object) -> Call:
        self._calls.append(Call(self.ms + round(seconds * 1_000), lambda: callback(*arguments)))
        return self._calls[-1]

    def call_soon(self, callback: Callable[..., None], *arguments: object) -> Call:
        return self.call_later(0, callback, *arguments)

    def passes(self, span_ms: int) -> None:
        """Advance the clock, and run the calls on the way."""
        end = self.ms + span_ms
        while due := [call for call in self._calls if call.at <= end]:
            call = min(due, key=lambda call: call.at)
            self._calls.remove(call)
            self.ms = max(self.ms, call.at)
            call.run()
        self.ms = end


class Relay:
    """A hosted machine that is due after input, and passes its input on when it ticks."""

    def __init__(self, role: Role, process: Process) -> None:
        self._role, self._process = role, process
        self._routes: list[list[Role]] = []
        self.due: int | None = None
        self.is_awaited = False
        self.host = MachineHost(
            self,
            carry_out=lambda route: process.relays[route[0]].host.post(route[1:]),
            deadline_reached=None,
            on_broken=process.broken.append,
            clock=process.loop,
            timer=process.ticker.timer_for(role, lambda: self.is_awaited),
        )

    def handle(self, event: list[Role] | str | None, now: Now) -> list[list[Role]]:
        """Handle a tick (None), a heartbeat, or a change with the roles that it has yet to pass."""
        if event is None:
            self._process.ticks.append((now.instant, self._role))
            routes, self._routes, self.due = self._routes, [], None
            return [route for route in routes if route]
        if event != "heartbeat":
            self._routes.append(event)
            self.due = min(self.due or now.instant, now.instant)
        return []

    def deadline(self) -> int | None:
        return self.due


class Process:
    """A ticker with a gateway and a worker, and the log of their ticks."""

    def __init__(self) -> None:
        self.loop = VirtualLoop()
        self.ticker = Ticker(KNOBS, self.loop)
        self.ticks: list[tuple[int, Role]] = []
        self.active_ms = 0
        self.broken: list[Exception] = []
        self.relays = {role: Relay(role, self) for role in ("gateway", "worker")}
        self.gateway, self.worker = self.relays.values()

    def changes(self, count: int, *, every_ms: int, cost_ms: int = 2) -> None:
        """Post changes that go from the gateway to the worker and back."""
        for _ in range(count):
            self.ticker.submit(lambda: self.gateway.host.post(["worker", "gateway"]))
            self.active_ms += cost_ms
            self.loop.passes(every_ms)

    def gaps(self) -> list[int]:
        """Return the intervals between the ticks of the worker."""
        instants = [at for at, role in self.ticks if role == "worker"]
        return [later - earlier for earlier, later in pairwise(instants)]


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Process:
    """Return a process whose alarm runs on its virtual loop."""
    made = Process()
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: made.loop)
    monkeypatch.setattr(timers, "active_ms", lambda: made.active_ms)
    return made


def test_one_tick_carries_a_change_to_the_worker_and_back(process: Process) -> None:
    """The tick comes without delay, but after the event that caused it."""
    process.gateway.host.post(["worker", "gateway"])
    assert process.ticks == []
    process.loop.passes(1_000)
    assert process.ticks == [(START, "gateway"), (START, "worker"), (START, "gateway")]


@pytest.mark.parametrize("cost_ms", [0, 10], ids=["quiet", "busy"])
def test_a_write_that_is_awaited_gets_its_load_and_its_answer_without_a_pause(
    process: Process, cost_ms: int
) -> None:
    process.changes(100, every_ms=10, cost_ms=cost_ms)
    process.loop.passes(100)
    process.gateway.is_awaited = process.worker.is_awaited = True
    process.ticks.clear()
    now = process.loop.ms
    for _ in range(3):
        process.gateway.host.post(["worker", "gateway", "worker"])
        process.loop.passes(0)
        process.worker.host.post(["gateway"])
        process.loop.passes(0)
    assert (
        process.ticks
        == [(now, role) for role in ("gateway", "worker") * 2 + ("worker", "gateway")] * 3
    )


def test_a_tick_wakes_only_the_machines_that_are_due(process: Process) -> None:
    process.gateway.due = START + 500
    process.gateway.host.start()
    process.worker.host.post([])
    process.loop.passes(1_000)
    assert process.ticks == [(START, "worker"), (START + 500, "gateway")]


def test_deadlines_that_differ_by_rounding_share_a_tick(process: Process) -> None:
    process.gateway.due, process.worker.due = START + 500, START + 501
    process.gateway.host.start()
    process.worker.host.start()
    process.loop.passes(1_000)
    assert process.ticks == [(START + 501, "gateway"), (START + 501, "worker")]


def test_work_that_is_left_after_a_tick_gets_the_next_tick(process: Process) -> None:
    process.gateway.host.post(["worker", "gateway", "worker"])
    process.loop.passes(1_000)
    assert process.ticks[3:] == [(START + KNOBS.flush_ms, "worker")]


@pytest.mark.slow
def test_a_process_with_time_to_spare_ticks_for_each_change(process: Process) -> None:
    process.changes(1_000, every_ms=1, cost_ms=0)
    assert set(process.gaps()) == {1}


def test_a_busy_process_pauses_between_the_changes_of_its_peers(process: Process) -> None:
    for _ in range(500):
        process.worker.host.post([])
        process.active_ms += 1
        process.loop.passes(1)
    assert set(process.gaps()[-20:]) == {KNOBS.flush_ms}


def test_a_heartbeat_neither_causes_a_tick_nor_cancels_one(process: Process) -> None:
    process.gateway.due = START + 500
    for _ in range(3):
        process.gateway.host.post("heartbeat")
        process.loop.passes(200)
    assert process.ticks == [(START + 500, "gateway")]


def test_waiting_for_a_core_counts_as_load_where_the_system_reports_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(clock.time, "thread_time_ns", lambda: 3_000_000)
    monkeypatch.setattr(clock, "_SCHEDSTAT", tmp_path / "schedstat")
    assert clock.active_ms() == 3
    (tmp_path / "schedstat").write_text("2900000 40000000 7\n")
    assert clock.active_ms() == 43


def test_a_busy_process_ticks_once_per_batch_until_its_load_ends(process: Process) -> None:
    process.changes(1_000, every_ms=2)
    assert set(process.gaps()[-20:]) == {KNOBS.batch_ms}
    process.changes(2, every_ms=500)
    process.changes(3, every_ms=KNOBS.flush_ms)
    assert process.gaps()[-2:] == 2 * [KNOBS.flush_ms]


def test_waiting_frames_are_read_in_order_before_an_event_that_must_follow(
    process: Process,
) -> None:
    process.changes(200, every_ms=2)
    read: list[int] = []
    for number in range(3):
        process.ticker.submit(lambda number=number: read.append(number))
    assert read == []
    process.ticker.catch_up()
    assert read == [0, 1, 2]


def test_a_flood_of_frames_does_not_pile_up(process: Process) -> None:
    process.changes(200, every_ms=2)
    read: list[None] = []
    for _ in range(10_000):
        process.ticker.submit(lambda: read.append(None))
    assert len(read) > 9_000


def test_after_a_stall_waiting_input_goes_before_the_tick(process: Process) -> None:
    process.worker.due = START + 10
    process.worker.host.start()
    process.loop.ms += 5_000
    process.loop.call_soon(process.gateway.host.post, [])
    process.loop.passes(0)
    assert [role for _, role in process.ticks] == ["gateway", "worker"]


def test_a_stopped_machine_is_not_woken_while_the_other_one_goes_on(process: Process) -> None:
    for relay in process.relays.values():
        relay.host.post([])
    process.gateway.host.close()
    process.loop.passes(1_000)
    assert process.ticks == [(START, "worker")]


def test_a_machine_that_fails_in_a_tick_does_not_stop_the_ticker(process: Process) -> None:
    process.gateway.host.post(["no such role"])
    process.loop.passes(100)
    process.worker.host.post([])
    process.loop.passes(100)
    assert [type(error) for error in process.broken] == [KeyError]
    assert process.ticks == [(START, "gateway"), (START + 100, "worker")]


def test_the_waits_of_frames_are_zero_when_quiet_and_half_a_batch_when_busy(
    process: Process,
) -> None:
    waits = process.ticker.waits
    process.changes(70, every_ms=100)
    assert (sum(waits.counts), waits.sum_ms) == (10, 0)
    process.changes(7_000, every_ms=1)
    process.loop.passes(1_000)
    assert (sum(waits.counts), process.ticker.waiting) == (1_010, 0)
    assert waits.sum_ms / 1_000 == pytest.approx(KNOBS.batch_ms / 2, abs=1)
