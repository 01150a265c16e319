"""Reads the clocks of this host. Other modules receive the time as an argument."""

import time
from functools import partial
from pathlib import Path
from typing import Protocol

from presence_actors.core.instants import Instant, Now, WallMs

#: BOOTTIME advances while the host is suspended, so that leases expire during that time. On macOS,
#: which lacks it, MONOTONIC does so, unlike `time.monotonic`. Windows has neither name.
_CLOCK_ID: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_instant_ns = time.monotonic_ns if _CLOCK_ID is None else partial(time.clock_gettime_ns, _CLOCK_ID)
_NS_PER_MS = 1_000_000
#: On Linux, its second number is the time for which the reading thread has waited for a core.
_SCHEDSTAT = Path("/proc/thread-self/schedstat")
_shift_ms = 0


def active_ms() -> int:
    """Return for how long this thread has run or, where the system tells, waited for a core."""
    try:
        waited_ns = int(_SCHEDSTAT.read_bytes().split()[1])
    except OSError:
        waited_ns = 0
    return (time.thread_time_ns() + waited_ns) // _NS_PER_MS


def shift_wall(offset_ms: int) -> None:
    """Make every `SystemClock` of this process wrong by `offset_ms`, for `presence fault clock`."""
    global _shift_ms  # noqa: PLW0603  # a process has one clock
    _shift_ms = offset_ms


class Clock(Protocol):
    """A source of time, passed to every driver."""

    def now(self) -> Now:
        """Read both clocks."""
        ...


class SystemClock:
    """The clocks of the operating system."""

    def now(self) -> Now:
        """Read both clocks. `instant` never goes back, and `wall` is Unix time."""
        return Now(
            Instant(_instant_ns() // _NS_PER_MS),
            WallMs(time.time_ns() // _NS_PER_MS + _shift_ms),
        )
