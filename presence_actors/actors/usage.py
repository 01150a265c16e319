"""Measures what a seat's inspection carries for metrics only."""

import time
from collections import Counter

import msgspec
import psutil

from presence_actors.core.ids import ShardId
from presence_actors.core.views import ReplicaView, WorkerView

__all__ = ["Usage", "UsageMeter"]


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """The resources of a seat's process, and a worker's totals."""

    #: When the process started, in Unix milliseconds.
    started: int = 0
    cpu_ms: int = 0
    memory_bytes: int = 0
    #: The counters of a worker's replicas, summed over all replicas that it ever had.
    totals: dict[str, int] = {}


class UsageMeter:
    """Measures one seat.

    A plain sum over the replicas would fall when a shard moves away. Prometheus would take that for
    a restart, and count all the rest again.
    """

    def __init__(self, started: int) -> None:
        self._started = started
        self._totals: Counter[str] = Counter()
        self._previous: dict[ShardId, Counter[str]] = {}

    def measure(self, view: object) -> Usage:
        """Return the usage of the seat whose machine has this view."""
        if isinstance(view, WorkerView):
            current = {one.shard: _counters(one) for one in view.replicas if _has_counted(one)}
            for shard, counters in current.items():
                previous = self._previous.get(shard, Counter())
                self._totals += counters - previous if previous <= counters else counters
            self._previous = current
        return Usage(
            started=self._started,
            cpu_ms=time.process_time_ns() // 1_000_000,
            memory_bytes=_memory_bytes(),
            totals=dict(self._totals),
        )


def _has_counted(replica: ReplicaView) -> bool:
    return bool(replica.deltas_refused or replica.notices)


def _counters(replica: ReplicaView) -> Counter[str]:
    counters = Counter(deltas_refused=replica.deltas_refused)
    if (notices := replica.notices) is not None:
        counters.update(delivered=notices.sent, failed=notices.failed, abandoned=notices.dead_total)
    return counters


def _memory_bytes() -> int:
    try:
        return psutil.Process().memory_info().rss
    except (OSError, psutil.Error):  # A gateway may have no descriptor left.
        return 0
