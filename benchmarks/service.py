"""Measures a service under load: the load generator's results and the service's resource use."""

from __future__ import annotations

from types import TracebackType
from typing import Self

import msgspec
import psutil

from benchmarks.load import Command, Load, Result

__all__ = ["Processes", "Section", "Service", "Usage"]


class Usage(msgspec.Struct, frozen=True):
    """The CPU use of a group of processes during a section."""

    cpu_s: float
    seconds: float

    @property
    def share(self) -> float:
        """The CPU use as a share of one core."""
        return self.cpu_s / self.seconds

    def per(self, count: int, *, idle: Self | None = None) -> float:
        """Return the CPU microseconds per item, after subtracting the `idle` use."""
        spent = self.cpu_s - (idle.share * self.seconds if idle is not None else 0.0)
        return spent * 1e6 / max(1, count)


class Processes:
    """Tracks the CPU and memory use of a group of processes."""

    def __init__(self, process_ids: list[int]) -> None:
        self._processes = [psutil.Process(process_id) for process_id in process_ids]
        self._before = self._cpu_s()

    def start(self) -> None:
        """Start a section."""
        self._before = self._cpu_s()

    def used(self, seconds: float) -> Usage:
        """Return the use since `start`, for a section that lasted `seconds`."""
        return Usage(self._cpu_s() - self._before, seconds)

    @property
    def memory(self) -> int:
        """The total resident memory in bytes."""
        return sum(process.memory_info().rss for process in self._processes)

    def _cpu_s(self) -> float:
        times = [process.cpu_times() for process in self._processes]
        return sum(time.user + time.system for time in times)


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """The load generator's result and the service's CPU use for one section."""

    result: Result
    gateways: Usage
    workers: Usage


class Service:
    """A load generator, and the processes of the service under test."""

    def __init__(self, *, gateways: list[int], workers: list[int]) -> None:
        self.load = Load()
        self.gateways = Processes(gateways)
        self.workers = Processes(workers)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.load.close()

    def section(self, command: Command) -> Section:
        """Run a command on the load generator, and measure its cost.

        Raises:
            RuntimeError: Messages were lost, which would invalidate the figures.
        """
        self.gateways.start()
        self.workers.start()
        result = self.load(command)
        if result.received != result.expected:
            raise RuntimeError(
                f"{result.received} of {result.expected} replies arrived for {command}"
            )
        return Section(
            result=result,
            gateways=self.gateways.used(result.seconds),
            workers=self.workers.used(result.seconds),
        )
