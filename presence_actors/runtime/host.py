"""Drives one machine in asyncio: events in, effects out, one timer, and a flight recorder."""

import logging
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

import msgspec

from presence_actors.core.instants import Instant, Now
from presence_actors.runtime.clock import Clock, SystemClock
from presence_actors.runtime.logs.lines import Pseudonyms, redacted_trace
from presence_actors.runtime.timers import Alarm, TimerFactory

_log = logging.getLogger(__name__)

#: The length of the flight recorder, which is logged when a machine fails.
_RECORDED_EVENTS: Final = 20
_EVENT_CHARACTERS_MAX: Final = 1_500


class Machine[Event, Effect](Protocol):
    """The interface that a host requires of a machine."""

    def handle(self, event: Event, now: Now) -> list[Effect]:
        """Handle one event and return its effects."""
        ...

    def deadline(self) -> Instant | None:
        """Return when to wake the machine, or None."""
        ...


class Recorded[Event](msgspec.Struct, frozen=True):
    """One entry of the flight recorder."""

    now: Now
    event: Event


class MachineHost[Event, Effect]:
    """Runs a machine: one event at a time, each to completion, with effects in order.

    Args:
        machine: The machine. Only this host may call it.
        carry_out: Performs one effect, without blocking. It may call `post`; that event waits until
            the current effects are done.
        deadline_reached: The event to post at `machine.deadline()`.
        clock: The source of time.
        timer: Creates the machine's timer in a process's `Ticker`. By default, the machine has a
            timer of its own and runs at each deadline.
        on_broken: Called once if the machine or `carry_out` raises. The host has stopped by then
            and ignores later events, since the machine's state may be inconsistent.
        name: The name of the machine in the log.
    """

    def __init__(  # most have defaults
        self,
        machine: Machine[Event, Effect],
        *,
        carry_out: Callable[[Effect], None],
        deadline_reached: Event,
        on_broken: Callable[[Exception], None],
        clock: Clock | None = None,
        timer: TimerFactory | None = None,
        name: str = "machine",
    ) -> None:
        self._machine = machine
        self._carry_out = carry_out
        self._deadline_reached = deadline_reached
        self._on_broken = on_broken
        self._clock: Clock = clock if clock is not None else SystemClock()
        self._name = name
        self._recorder: deque[Recorded[Event]] = deque(maxlen=_RECORDED_EVENTS)
        self._inbox: deque[Event] = deque()
        self._running = False
        self._stopped = False
        #: Posts the input that the driver has held back, and that a deadline must not overtake.
        self.before_deadline: Callable[[], None] | None = None
        self._alarm = timer(self._on_due) if timer else Alarm(self._clock, self._on_due)

    @property
    def stopped(self) -> bool:
        """Whether the host ignores events, because it was closed or its machine failed."""
        return self._stopped

    def start(self) -> None:
        """Set the timer for the first time; `post` does it too."""
        self._alarm.set(self._machine.deadline())

    def post(self, event: Event) -> None:
        """Pass `event` to the machine and perform the effects before returning.

        A call from within `carry_out` queues the event instead, to avoid recursion.
        """
        if self._stopped:
            return
        self._inbox.append(event)
        if not self._running:
            self._drain()

    def record(self) -> list[Recorded[Event]]:
        """Return the latest events with their times, oldest first."""
        return list(self._recorder)

    def close(self) -> None:
        """Stop handling events. The flight recorder stays readable."""
        self._stopped = True
        self._inbox.clear()
        self._alarm.close()

    def _drain(self) -> None:
        self._running = True
        try:
            while self._inbox:
                event = self._inbox.popleft()
                now = self._clock.now()
                self._recorder.append(Recorded(now, event))
                for effect in self._machine.handle(event, now):
                    self._carry_out(effect)
            if not self._stopped:
                self._alarm.set(self._machine.deadline())
        except Exception as error:  # noqa: BLE001  # any error must stop the machine
            self._break(error)
        finally:
            self._running = False

    def _break(self, error: Exception) -> None:
        self.close()
        # Events and error messages contain user ids and metas.
        pseudonyms = Pseudonyms()
        tail = "\n".join(
            f"{entry.now.instant} {pseudonyms.redact(repr(entry.event))[:_EVENT_CHARACTERS_MAX]}"
            for entry in self._recorder
        )
        trace = redacted_trace(error, pseudonyms)
        _log.error("MachineBroken machine=%s events=%s trace=%s", self._name, tail, trace)
        self._on_broken(error)

    def _on_due(self) -> None:
        if self.before_deadline is not None:
            self.before_deadline()
        self.post(self._deadline_reached)
