"""Lists all online users again and again, and measures how long their clients wait meanwhile."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Final

import numpy as np

from benchmarks.crowd import Crowd
from benchmarks.own_process import OwnProcess
from benchmarks.runner import RunContext, Runner
from presence_actors.backend import Backend
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.clusters import scratch_cluster

_SECONDS: Final = 10.0
#: Pings per second, over all clients. So no stall of more than a few milliseconds goes unseen.
_RATE: Final = 500.0
_WAIT_TARGET_MS: Final = 100


def online(context: RunContext) -> Iterator[Figure]:
    """Measure the wait for a pong while nothing else happens, during lists, and during counts."""
    users = 1_000 if context.options.quick else 19_000
    with scratch_cluster(nodes=1, replicas=1) as scratch, OwnProcess(Crowd, "crowd") as crowd:
        backend = Backend(scratch.cluster.gateway_urls)
        scratch.cluster.disconnect()  # Otherwise Ray's threads would take CPU.
        context.step(f"connecting {users:,} users")
        crowd("open", port=scratch.cluster.config.port, count=users, at_once=50)
        loads: dict[str, Callable[[], int] | None] = {
            "idle": None,
            "listing": lambda: len({status.user for status in backend.online()}),
            "counting": lambda: backend.count_online().count,
        }
        for name, load in loads.items():
            context.step(name)
            crowd("beat", answered=True)
            crowd.start("ask", seconds=_SECONDS, rate=_RATE)
            spans_s = [] if load is None else _repeat(load, users)
            waits_ms = crowd.finish().latencies_ms
            p99, longest = map(float, np.percentile(waits_ms, [99, 100]))
            if spans_s:
                yield Figure(
                    f"{name} {users:,} users", len(spans_s), float(np.median(spans_s)), "s"
                )
            yield Figure(f"{name}: p99 wait", len(waits_ms), p99, "ms")
            yield Figure(f"{name}: longest wait", len(waits_ms), longest, "ms", aim=_WAIT_TARGET_MS)


def _repeat(load: Callable[[], int], users: int) -> list[float]:
    """Run a load without a pause for as long as the pings last, and return each duration."""
    spans_s: list[float] = []
    while sum(spans_s) < _SECONDS:
        start = time.monotonic()
        if (found := load()) != users:
            raise InvalidRun(f"{found:,} of {users:,} users were found")
        spans_s.append(time.monotonic() - start)
    return spans_s


if __name__ == "__main__":
    Runner("Listing the online users of one node", [online], quick="1,000 users").run()
