"""Tests the event order, timer and event record of `MachineHost` and `Alarm`."""

import asyncio
import logging
from collections.abc import Callable

import msgspec
import pytest

from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.host import MachineHost, Recorded
from presence_actors.runtime.timers import Alarm


class ManualClock:
    """A clock that a test sets by hand."""

    def __init__(self) -> None:
        self.ms = 1_000
        #: Called at the next reading.
        self.when_read: Callable[[], object] | None = None

    def now(self) -> Now:
        """Return the time that the test has set."""
        when_read, self.when_read = self.when_read, None
        if when_read is not None:
            when_read()
        return Now(Instant(self.ms), WallMs(self.ms))


class EchoEvent(msgspec.Struct, frozen=True):
    """An event for the echo machine. The text "break" makes it raise."""

    text: str


class EchoMachine:
    """Answers each event with two effects."""

    def __init__(self) -> None:
        self.wake: Instant | None = None

    def handle(self, event: EchoEvent, now: Now) -> list[str]:
        """Echo the text twice, first with the time. The text "deadline" clears the deadline."""
        if event.text == "break":
            raise RuntimeError("as asked")
        if event.text == "deadline":
            self.wake = None
        return [f"{event.text} 1 at {now.instant}", f"{event.text} 2"]

    def deadline(self) -> Instant | None:
        """Return the deadline that the test has set."""
        return self.wake


class Bench:
    """A host with its machine, its clock and the recorded effects."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.machine = EchoMachine()
        self.effects: list[str] = []
        self.broken: list[Exception] = []
        self.woken = asyncio.Event()
        self.answer: dict[str, EchoEvent] = {}
        self.host: MachineHost[EchoEvent, str] = MachineHost(
            self.machine,
            carry_out=self.carry_out,
            deadline_reached=EchoEvent("deadline"),
            on_broken=self.broken.append,
            clock=self.clock,
        )

    def carry_out(self, effect: str) -> None:
        """Record the effect, and post the event that the test has mapped to it."""
        self.effects.append(effect)
        if effect.startswith("deadline 2"):
            self.woken.set()
        if effect in self.answer:
            self.host.post(self.answer.pop(effect))


def test_an_event_posted_by_an_effect_waits_for_the_other_effects() -> None:
    """Run to completion: the second event is handled after all effects of the first."""
    bench = Bench()
    bench.answer["one 1 at 1000"] = EchoEvent("two")
    bench.host.post(EchoEvent("one"))
    assert bench.effects == ["one 1 at 1000", "one 2", "two 1 at 1000", "two 2"]


def test_the_record_holds_the_latest_events_with_their_times() -> None:
    """The oldest are evicted at the limit."""
    bench = Bench()
    for _ in range(21):
        bench.host.post(EchoEvent(str(bench.clock.ms)))
        bench.clock.ms += 1
    assert bench.host.record() == [
        Recorded(Now(Instant(ms), WallMs(ms)), EchoEvent(str(ms))) for ms in range(1_001, 1_021)
    ]


def test_a_machine_that_raises_is_reported_once_and_stopped(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The log shows the latest events; what is posted later is ignored; the record stays."""
    bench = Bench()
    with caplog.at_level(logging.ERROR):
        for text in ("one", "break", "two"):
            bench.host.post(EchoEvent(text))
    assert [str(error) for error in bench.broken] == ["as asked"]
    assert bench.effects == ["one 1 at 1000", "one 2"]
    assert bench.host.stopped
    assert [entry.event.text for entry in bench.host.record()] == ["one", "break"]
    assert len(caplog.records) == 1
    assert caplog.text.count("EchoEvent(text=#") == 2
    assert "Error: as asked" in caplog.text


async def test_a_due_deadline_is_posted() -> None:
    """The machine is woken once its deadline has come, and not again when it has none."""
    bench = Bench()
    bench.machine.wake = Instant(1_010)
    bench.host.start()
    bench.clock.ms = 1_010
    await bench.woken.wait()
    assert bench.effects == ["deadline 1 at 1010", "deadline 2"]
    bench.host.close()


async def test_after_a_pause_input_that_waits_goes_before_the_deadline() -> None:
    """If the alarm is over 250 ms late, input that is ready in the same iteration goes first."""
    bench = Bench()
    loop = asyncio.get_running_loop()
    bench.machine.wake = Instant(1_010)
    bench.host.start()
    bench.clock.ms = 5_000
    # Simulates a socket that becomes readable after the late alarm has read the clock.
    bench.clock.when_read = lambda: loop.call_soon(bench.host.post, EchoEvent("input"))
    await bench.woken.wait()
    assert [effect.split()[0] for effect in bench.effects] == [
        "input",
        "input",
        "deadline",
        "deadline",
    ]
    bench.host.close()


async def test_a_postponed_deadline_does_not_fire_early() -> None:
    """The alarm fires only for the current deadline."""
    clock = ManualClock()
    rung = asyncio.Event()
    times: list[int] = []

    def on_due() -> None:
        times.append(clock.ms)
        rung.set()

    alarm = Alarm(clock, on_due)
    alarm.set(Instant(1_002))
    alarm.set(Instant(1_004))
    clock.ms = 1_003
    asyncio.get_running_loop().call_later(0.02, setattr, clock, "ms", 1_004)
    await rung.wait()
    assert times == [1_004]
    alarm.close()


async def test_an_advanced_deadline_fires_at_the_new_time() -> None:
    """The deadline moves from an hour ahead to the current time."""
    clock = ManualClock()
    rung = asyncio.Event()
    alarm = Alarm(clock, rung.set)
    alarm.set(Instant(3_600_000))
    alarm.set(Instant(1_000))
    await rung.wait()


async def test_a_closed_alarm_never_rings() -> None:
    """This holds for deadlines set before and after closing."""
    clock = ManualClock()
    rung: list[None] = []
    closed = Alarm(clock, lambda: rung.append(None))
    closed.set(Instant(1_001))
    closed.close()
    closed.set(Instant(1_001))
    later = asyncio.Event()
    clock.ms = 1_010
    other = Alarm(clock, later.set)
    other.set(Instant(1_010))
    await later.wait()
    assert rung == []


def test_the_clocks_of_the_system_do_not_jump_back() -> None:
    """Consecutive readings are in order, and the wall time is plausible."""
    first, second = SystemClock().now(), SystemClock().now()
    assert second.instant >= first.instant
    assert first.wall > 1_700_000_000_000
