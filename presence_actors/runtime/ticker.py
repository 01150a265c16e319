"""Runs the ticks of one process: one timer for all its machines (`core.shared.ticks`).

A busy process also leaves the frames that arrive unread until its next tick. Code that runs once
per wake-up finds cold caches, and is several times slower than the same code in a loop.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, Literal

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant
from presence_actors.core.shared.ticks import TickSchedule, tick_order
from presence_actors.runtime.alarm import Alarm
from presence_actors.runtime.clock import Clock, SystemClock

__all__ = ["Role", "TickTimer", "Ticker", "TimerFactory"]

Role = Literal["gateway", "worker"]

#: Frames that wait for a tick. Beyond: they are handled at once, which slows their senders down.
_WAITING_MAX: Final = 500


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
        self._schedule = TickSchedule(knobs)
        self._alarm = Alarm(self._clock, self._tick, delay_ms_min=0)
        self._timers: dict[Role, TickTimer] = {}
        self._is_ticking = False
        #: False while the machines of a tick pass messages to each other.
        self._counts_input = True
        #: The handlers of frames that wait for the next tick, in order of arrival.
        self._waiting: deque[Callable[[], None]] = deque()

    def timer_for(self, role: Role) -> TimerFactory:
        """Return the `timer` argument for the host of the process's machine of this role."""

        def create(on_due: Callable[[], None]) -> TickTimer:
            timer = self._timers[role] = TickTimer(self, on_due)
            return timer

        return create

    def submit(self, handle_frame: Callable[[], None]) -> None:
        """Handle a frame at once or, if the process is busy, at the start of the next tick."""
        if self._waiting:
            self._waiting.append(handle_frame)
            if len(self._waiting) >= _WAITING_MAX:
                self.catch_up()
        elif self._schedule.is_busy:
            self._waiting.append(handle_frame)
            self._arm()
        else:
            handle_frame()

    def catch_up(self) -> None:
        """Handle the waiting frames. Call this before an event that must not overtake them."""
        while self._waiting:
            self._waiting.popleft()()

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
        if self._waiting:
            due.append(Instant(0))
        self._alarm.set(self._schedule.next_tick(min(due)) if due else None)

    def _tick(self) -> None:
        self._schedule.note_tick(self._clock.now().instant)
        self._is_ticking = True
        try:
            self.catch_up()
            self._counts_input = False
            for timer in tick_order(self._timers.get("gateway"), self._timers.get("worker")):
                if timer.deadline is not None and timer.deadline <= self._clock.now().instant:
                    timer.on_due()
        finally:
            self._is_ticking, self._counts_input = False, True
            self._arm()
