"""Measures the CPU time and the memory of a group of processes."""

from __future__ import annotations

import contextlib
import ctypes
import time
from collections.abc import Iterable
from typing import Final

import msgspec
import psutil

from presence_actors.bench.errors import InvalidRun

__all__ = ["Processes", "Usage"]

_LIBC: Final = ctypes.CDLL(None)


class Usage(msgspec.Struct, frozen=True):
    """The CPU use of a group of processes during a section."""

    cpu_s: float
    seconds: float
    processes: int = 1

    @property
    def share(self) -> float:
        """The CPU use as a share of one core."""
        return self.cpu_s / self.seconds

    @property
    def share_each(self) -> float:
        """The share of a core that one process uses on average."""
        return self.share / self.processes

    def per(self, count: int) -> float:
        """Return the CPU microseconds per item."""
        return self.cpu_s * 1e6 / count


class Processes:
    """Tracks a group of processes.

    Args:
        process_ids: The processes. An id that occurs twice counts once.
        may_exit: Whether to leave out a process that has exited, instead of raising `InvalidRun`.
    """

    def __init__(self, process_ids: Iterable[int], *, may_exit: bool = False) -> None:
        self.ids = frozenset(process_ids)
        self._may_exit = may_exit
        self.start()

    def start(self) -> None:
        """Start a section."""
        self._started = time.monotonic()
        self._before = self._read()

    def used(self) -> Usage:
        """Return the use since `start`."""
        spent = sum(now - self._before.get(key, now) for key, now in self._read().items())
        return Usage(spent / 1e9, time.monotonic() - self._started, len(self.ids))

    @property
    def memory(self) -> int:
        """The total resident memory in bytes."""
        return sum(psutil.Process(process_id).memory_info().rss for process_id in self.ids)

    def _read(self) -> dict[int, int]:
        times = {}
        for process_id in self.ids:
            if (cpu_ns := _cpu_ns(process_id)) is not None:
                times[process_id] = cpu_ns
            elif not self._may_exit:
                raise InvalidRun(f"process {process_id} of the measured service has exited")
        return times


def _cpu_ns(process_id: int) -> int | None:
    """Return the CPU time of all threads of a process, or None if the process has exited.

    The process's CPU clock counts nanoseconds, whereas psutil reports ticks of 10 ms.
    """
    clock = ctypes.c_int()
    if _LIBC.clock_getcpuclockid(process_id, ctypes.byref(clock)) == 0:
        with contextlib.suppress(OSError):
            return time.clock_gettime_ns(clock.value)
    return None
