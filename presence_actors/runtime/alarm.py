"""A timer for one deadline that lets pending input go first after a stall.

After a stall (suspended host, stopped process, blocked event loop) a machine must read its input
before it handles deadlines. Otherwise it would treat peers as silent while their messages are still
in the socket buffers.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from presence_actors.core.instants import Instant
from presence_actors.runtime.clock import Clock

#: A timer that fires later than this indicates a stall.
LATE_MS: Final = 250

#: Iterations of the event loop to wait after a stall. A stall may fall between polling sockets and
#: running timers, and loops order the two differently. Two iterations always include a full poll.
_HOPS: Final = 2


class Alarm:
    """Calls `on_due` once at the deadline. Set it again for the next deadline.

    The underlying timer is reset only for an earlier deadline. Keep-alives and lease renewals
    constantly postpone the deadline, which costs nothing until the timer fires.

    It waits at least `delay_ms_min`. Otherwise an owner that keeps a past deadline would spin.
    """

    def __init__(self, clock: Clock, on_due: Callable[[], None], *, delay_ms_min: int = 1) -> None:
        self._delay_ms_min = delay_ms_min
        self._clock = clock
        self._on_due = on_due
        self._deadline: Instant | None = None
        #: The instant that the timer is set for, if there is a timer.
        self._armed_for = Instant(0)
        self._handle: asyncio.Handle | None = None
        #: Whether the next iteration of the event loop looks at the deadline, beside the timer.
        self._is_imminent = False
        self._closed = False

    def set(self, deadline: Instant | None) -> None:
        """Replace the deadline. None clears it."""
        self._deadline = deadline
        if deadline is None or self._closed or self._is_imminent:
            return
        if self._handle is None:
            self._arm(deadline)
        elif deadline < self._armed_for:
            if not self._delay_ms_min and deadline <= self._clock.now().instant < self._armed_for:
                # The timer stays, since the next deadline is usually the one that it is set for.
                self._is_imminent = True
                asyncio.get_running_loop().call_soon(self._fire_early)
            else:
                self._handle.cancel()
                self._arm(deadline)

    def _fire_early(self) -> None:
        self._is_imminent, deadline = False, self._deadline
        if deadline is None:
            return
        if 0 <= self._clock.now().instant - deadline <= LATE_MS:
            self._deadline = None
            self._on_due()
            return
        if self._handle is not None:
            self._handle.cancel()
        self._arm(deadline)

    def close(self) -> None:
        """Stop the alarm permanently."""
        self._closed = True
        self._deadline = None
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _arm(self, deadline: Instant) -> None:
        self._armed_for = deadline
        delay_ms = max(self._delay_ms_min, deadline - self._clock.now().instant)
        self._handle = asyncio.get_running_loop().call_later(delay_ms / 1000, self._fire, _HOPS)

    def _fire(self, hops_left: int) -> None:
        self._handle = None
        deadline = self._deadline
        if deadline is None or self._is_imminent:
            return
        now = self._clock.now().instant
        if now < deadline:
            self._arm(deadline)
            return
        if hops_left > 0 and now - self._armed_for > LATE_MS:
            # Meanwhile `set` finds a handle and an early `_armed_for`, and does not rearm.
            self._handle = asyncio.get_running_loop().call_soon(self._fire, hops_left - 1)
            return
        self._on_due()
