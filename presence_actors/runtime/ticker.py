"""Runs the ticks of one process: one timer for all its machines (`core.shared.ticks`)."""

from collections.abc import Callable
from functools import partial
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant
from presence_actors.core.shared.histogram import Histogram
from presence_actors.core.shared.ticks import Role, TickSchedule
from presence_actors.runtime.alarm import Alarm
from presence_actors.runtime.clock import Clock, SystemClock

__all__ = ["TickTimer", "Ticker", "TimerFactory"]

#: Frames in a batch. Beyond: they are read at once, which slows their senders down.
_BATCH_FRAMES_MAX: Final = 500
#: The wait of one frame in this many is measured. A prime, so that clients' patterns average out.
_SAMPLED_EVERY: Final = 7


class TickTimer:
    """The deadline of one machine. It stands in for an `Alarm`, but rings only in a tick."""

    def __init__(self, ticker: "Ticker", on_due: Callable[[], None]) -> None:
        self._ticker = ticker
        self.on_due = on_due
        self.deadline: Instant | None = None

    def set(self, deadline: Instant | None) -> None:
        """Replace the deadline after the machine has handled an event. None clears it."""
        self.deadline = deadline
        self._ticker.note(deadline)

    def close(self) -> None:
        """Clear the deadline of a machine that has stopped."""
        self.set(None)


TimerFactory = Callable[[Callable[[], None]], TickTimer]


class Ticker:
    """Wakes the machines of a process together, as often as their `TickSchedule` allows."""

    def __init__(self, knobs: Knobs, clock: Clock | None = None) -> None:
        self._clock: Clock = clock if clock is not None else SystemClock()
        self._schedule: TickSchedule[Callable[[], None]] = TickSchedule(knobs)
        self._alarm = Alarm(self._clock, self._tick, delay_ms_min=0)
        self._timers: dict[Role, TickTimer] = {}
        self._is_ticking = False
        #: False while the machines of a tick pass messages to each other.
        self._counts_input = True
        self._submitted = 0
        #: How long a sample of the clients' frames waited to be read.
        self.waits = Histogram()

    def timer_for(self, role: Role) -> TimerFactory:
        """Return the `timer` argument for the host of the process's machine of this role."""

        def create(on_due: Callable[[], None]) -> TickTimer:
            timer = self._timers[role] = TickTimer(self, on_due)
            return timer

        return create

    def submit(self, read_frame: Callable[[], None]) -> None:
        """Read a client's frame at once or, if the process is busy, with the next batch."""
        now = self._clock.now()
        if not self._submitted % _SAMPLED_EVERY:
            read_frame = partial(self._read_sampled, read_frame, now.instant)
        self._submitted += 1
        if not self._schedule.holds(read_frame, now):
            read_frame()
        elif len(self._schedule.frames) == 1:
            self._arm()
        elif len(self._schedule.frames) >= _BATCH_FRAMES_MAX:
            self.catch_up()

    def _read_sampled(self, read_frame: Callable[[], None], submitted: Instant) -> None:
        self.waits.add(self._clock.now().instant - submitted)
        read_frame()

    @property
    def waiting(self) -> int:
        """The number of frames that wait for the next batch."""
        return len(self._schedule.frames)

    def catch_up(self) -> None:
        """Read the waiting frames. Call this before an event that must not overtake them."""
        frames = self._schedule.frames
        while frames:
            frames.popleft()()

    def note(self, deadline: Instant | None) -> None:
        """Schedule the next tick after a machine has set its deadline."""
        if self._counts_input and deadline is not None:
            now = self._clock.now().instant
            if deadline <= now:
                self._schedule.note_input(now)
        if not self._is_ticking:
            self._arm()

    def _arm(self) -> None:
        due = [timer.deadline for timer in self._timers.values() if timer.deadline is not None]
        self._alarm.set(self._schedule.next_tick(min(due, default=None)))

    def _tick(self) -> None:
        reads, roles = self._schedule.start_tick(self._clock.now().instant)
        self._is_ticking = True
        try:
            if reads:
                self.catch_up()
            self._counts_input = False
            for timer in filter(None, map(self._timers.get, roles)):
                if timer.deadline is not None and timer.deadline <= self._clock.now().instant:
                    timer.on_due()
        finally:
            self._is_ticking, self._counts_input = False, True
            self._schedule.end_tick(self._clock.now().instant)
            self._arm()
