"""Copies a process's readings to `ray.util.metrics`, which Ray exports as `ray_presence_...`."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from importlib.util import find_spec
from typing import Final

from ray.util.metrics import Counter, Gauge

from presence_actors.actors.metrics.catalog import Reading, families

__all__ = ["RayExport", "ray_exports_metrics"]

_log = logging.getLogger(__name__)

#: Ray's own default interval of reporting to its agent.
_INTERVAL_SECONDS: Final = 10.0
#: Packages of `ray[default]`, without which Ray's agent serves no metrics.
_AGENT_PACKAGES: Final = ("opencensus", "opentelemetry")


def ray_exports_metrics() -> bool:
    """Return whether this installation of Ray can export metrics."""
    return all(find_spec(package) is not None for package in _AGENT_PACKAGES)


class RayExport:
    """Reports the readings of the seats of one process."""

    def __init__(self, read: Callable[[], Iterable[Reading]]) -> None:
        self._read = read
        self._gauges: dict[str, Gauge] = {}
        self._counters: dict[str, Counter] = {}
        #: The value of each counter's series as reported so far.
        self._reported: dict[tuple[str, ...], float] = {}

    async def run(self) -> None:
        """Report periodically, until cancelled."""
        while True:
            await asyncio.sleep(_INTERVAL_SECONDS)
            try:
                self.report()
            except Exception:  # noqa: BLE001  # metrics must not end the process
                _log.exception("RayMetricsFailed")
                return

    def report(self) -> None:
        """Report the current readings.

        The buckets of a histogram become gauges, since Ray's `Histogram` takes no counts.
        """
        for family in families(self._read()):
            for name, labels, value, *_ in family.samples:
                if family.type != "counter":
                    if name not in self._gauges:
                        self._gauges[name] = Gauge(name, family.documentation, tuple(labels))
                    self._gauges[name].set(float(value), labels)
                    continue
                if name not in self._counters:
                    self._counters[name] = Counter(family.name, family.documentation, tuple(labels))
                series = (name, *labels.values())
                if (growth := value - self._reported.get(series, 0)) > 0:
                    self._counters[name].inc(float(growth), labels)
                self._reported[series] = value
