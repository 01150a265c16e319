"""Measures the CPU time and the memory of processes, and describes the machine of a run."""

from __future__ import annotations

import contextlib
import ctypes
import os
import platform
import re
import shutil
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
import psutil

from presence_actors.lab.bench.errors import InvalidRun
from presence_actors.lab.bench.results import Machine

__all__ = [
    "OTHER_SHARE_MAX",
    "Processes",
    "Usage",
    "busy_cpu_s",
    "commit_of",
    "cores",
    "this_machine",
]

# Measures the CPU time and the memory of a group of processes.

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


# Describes the machine and the sources of a run, and measures how busy the machine is.

#: Other programs that use a larger share of a core get a warning.
OTHER_SHARE_MAX: Final = 0.1


def cores() -> int:
    """Return the number of cores that this process may use."""
    return len(os.sched_getaffinity(0))


def busy_cpu_s() -> float:
    """Return the time that those cores have run programs, or have lost to the machine's host."""
    usable = os.sched_getaffinity(0)
    times = [one for core, one in enumerate(psutil.cpu_times(percpu=True)) if core in usable]
    return sum(one.user + one.nice + one.system + one.steal for one in times)


def this_machine() -> Machine:
    """Describe this machine."""
    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return Machine(
        cpu=model[1] if model else platform.machine(),
        cores=cores(),
        memory_bytes=psutil.virtual_memory().total,
        kernel=f"{platform.system()} {platform.release()}",
    )


def commit_of(folder: Path) -> str | None:
    """Return the commit of a checkout or of a wheel built from one; "-dirty" marks changes."""
    if (recorded := folder / "presence_actors/COMMIT").exists():
        return recorded.read_text().strip() or None
    git = shutil.which("git")
    if git is None or not (folder / ".git").exists():
        return None
    command = [git, "describe", "--always", "--dirty", "--exclude=*"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    return done.stdout.strip() or None
