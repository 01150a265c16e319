"""Measures the CPU time and the memory of processes, and describes the machine of a run."""

import contextlib
import ctypes
import math
import os
import platform
import re
import time
import urllib.request
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import msgspec
import psutil
from prometheus_client.parser import text_string_to_metric_families

from presence_actors.core.shared.histogram import BOUNDS_MS
from presence_actors.lab.bench.results import InvalidRun, Machine
from presence_actors.lab.bench.systems import Running

_LIBC: Final = ctypes.CDLL(None)
_SCRAPE_S: Final = 60.0


class Usage(msgspec.Struct, frozen=True):
    """The CPU use of a group of processes during a section."""

    cpu_s: float
    seconds: float

    @property
    def share(self) -> float:
        """The CPU use as a share of one core."""
        return self.cpu_s / self.seconds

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
        return Usage(spent / 1e9, time.monotonic() - self._started)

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


class Meter:
    """Measures all processes of a system."""

    def __init__(self, running: Running) -> None:
        self._own = Processes(running.process_ids)
        # Ray ends its idle workers at any time.
        self._ray = Processes(running.ray_process_ids, may_exit=True)

    def start(self) -> None:
        """Start a section."""
        self._own.start()
        self._ray.start()

    def used(self) -> tuple[Usage, Usage]:
        """Return the CPU use since `start`: of all processes, and of Ray's own among them."""
        own, ray = self._own.used(), self._ray.used()
        return Usage(own.cpu_s + ray.cpu_s, own.seconds), ray

    def resident_bytes(self) -> int:
        """Return the resident memory without Ray's own processes, which see no client."""
        return self._own.memory

    def proportional_bytes(self) -> tuple[int, int]:
        """Return the memory of all processes, and of Ray's own. Shared pages count once."""
        ray = _proportional_bytes(self._ray.ids)
        return _proportional_bytes(self._own.ids) + ray, ray


def _proportional_bytes(process_ids: Iterable[int]) -> int:
    total = 0
    for process_id in process_ids:
        try:
            total += psutil.Process(process_id).memory_full_info().pss
        except psutil.NoSuchProcess:
            continue
    return total


class BatchWaits:
    """Reads from the metrics of our gateways how much they have worked in batches."""

    def __init__(self, urls: Sequence[str], batch_ms: int) -> None:
        self.urls, self._batch_ms = urls, batch_ms
        self._before: Counter[float] = Counter()

    def start(self) -> None:
        """Start a section. A scrape costs the gateways CPU and bytes."""
        self._before = self._read()

    def busy_share(self) -> float:
        """Return the share of the clients' requests since `start` that waited for a batch."""
        waits = self._read() - self._before
        # The first bucket also has the requests that arrived just before their batch.
        visible = waits[math.inf] * (1 - BOUNDS_MS[0] / self._batch_ms)
        return min(1, (waits[math.inf] - waits[BOUNDS_MS[0]]) / (visible or 1))

    def _read(self) -> Counter[float]:
        """Return {milliseconds: the sampled requests that gateways have read within that time}."""
        waits: Counter[float] = Counter()
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for url in self.urls:
            with direct.open(url, timeout=_SCRAPE_S) as response:
                families = text_string_to_metric_families(response.read().decode())
            (family,) = (one for one in families if one.name == "presence_batch_wait_seconds")
            for sample in family.samples:
                if "le" in sample.labels:
                    waits[1_000 * float(sample.labels["le"])] += int(sample.value)
        return waits


# --- the machine ----------------------------------------------------------------------------------

#: Other programs that use a larger share of a core get a warning.
OTHER_SHARE_MAX: Final = 0.1


def in_turn[T](run: int, systems: Iterable[T]) -> list[T]:
    """Reverse the order in every other run. Otherwise a drifting machine would favour one system.

    >>> in_turn(0, "ab"), in_turn(1, "ab")
    (['a', 'b'], ['b', 'a'])
    """
    return list(systems)[:: -1 if run % 2 else 1]


def cores() -> int:
    """Return the number of cores that this process may use."""
    return len(os.sched_getaffinity(0))


def pin(process_ids: Iterable[int], to: set[int], *, policy: int | None = None) -> None:
    """Keep all threads of these processes on some cores, optionally with a policy of Linux."""
    for process_id in process_ids:
        with contextlib.suppress(psutil.NoSuchProcess):
            for thread in psutil.Process(process_id).threads():
                with contextlib.suppress(ProcessLookupError):
                    os.sched_setaffinity(thread.id, to)
                    if policy is not None:
                        os.sched_setscheduler(thread.id, policy, os.sched_param(0))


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
