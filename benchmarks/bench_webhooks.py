"""Lets many users leave during a cut, and measures the confirmation of their marked `offline`s.

Two nodes are cut apart, 5,000 of 19,000 users sign off, and the cut heals. The run fails unless
exactly those get a marked `offline` and then a certain one, and unless watchers see no mark but the
cut's. One worker sends all confirmations, so the clients of its node wait meanwhile, which their
pings measure.
"""

import asyncio
import contextlib
import itertools
import os
import time
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import msgspec
import numpy as np
from aiohttp import web

from benchmarks.crowd import Crowd
from benchmarks.mark_counter import MarkCounter
from benchmarks.own_process import OwnProcess
from benchmarks.runner import RunContext, Runner
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.clusters import scratch_cluster

_ONLINE, _MARKED, _CERTAIN = "online", "offline with a mark", "offline"
_WEBHOOKS_S: Final = 120.0
#: How long the clients are timed after the heal, and their pings per second at each node.
_SECONDS: Final = 15.0
_RATE: Final = 250.0


class App(MarkCounter):
    """A backend: it receives the webhooks, and watches an absent user at each gateway."""

    def __init__(self) -> None:
        super().__init__()
        #: {user: {number: what was reported}}, and when the last new report came.
        self._reports: defaultdict[str, dict[int, str]] = defaultdict(dict)
        self._counts: defaultdict[str, int] = defaultdict(int)
        self._last_at = 0.0

    async def listen(self) -> str:
        """Begin to receive webhooks, and return the URL for them."""
        runner = web.ServerRunner(web.Server(self._take, access_log=None))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        return f"http://127.0.0.1:{runner.addresses[0][1]}/"

    async def until(self, *, report: str, count: int) -> float:
        """Wait for this many reports of one kind. Return the monotonic time of the last."""
        deadline = time.monotonic() + _WEBHOOKS_S
        while self._counts[report] < count:
            if time.monotonic() > deadline:
                raise InvalidRun(f"only {self._counts[report]:,} of {count:,} are {report}")
            await asyncio.sleep(0.05)
        return self._last_at

    async def histories(self) -> dict[str, list[str]]:
        """Return what was reported of each user, in the order of the numbers."""
        return {user: [one[n] for n in sorted(one)] for user, one in self._reports.items()}

    async def _take(self, request: web.BaseRequest) -> web.Response:
        data = msgspec.json.decode(await request.read())["data"]
        reports, report = (
            self._reports[data["user"]],
            data["status"] if data["certain"] else _MARKED,
        )
        if data["user"] != "watcher" and report not in reports.values():
            self._counts[report] += 1
            self._last_at = time.monotonic()
        reports[data["number"]] = report
        return web.Response(status=204)


def confirmations(context: RunContext) -> Iterator[Figure]:
    """Cut two nodes apart, sign users off at one, heal, and time the certain `offline`s."""
    users, leaving, early = (1_000, 300, 100) if context.options.quick else (19_000, 5_000, 1_000)
    with contextlib.ExitStack() as stack:
        app = stack.enter_context(OwnProcess(App, "app"))
        running = scratch_cluster(
            nodes=2, faults=True, webhook=app("listen"), webhook_key=os.urandom(16).hex().encode()
        )
        cluster = stack.enter_context(running).cluster
        crowds = [stack.enter_context(OwnProcess(Crowd, "crowd")) for _ in range(2)]

        context.step(f"connecting {users + early:,} users")
        for index, crowd in enumerate(crowds):
            port, count = cluster.config.port + index, (users + early) // 2
            crowd("keep_alive")
            crowd("open", port=port, count=count, at_once=50, prefix=f"node{index}")
        app("until", report=_ONLINE, count=users + early)
        app("watch", urls=[*cluster.gateway_urls])
        before = crowds[0]("sign_off", count=early)
        app("until", report=_CERTAIN, count=early)

        context.step(f"{leaving:,} users leave during a cut")
        for one, other in itertools.product(("worker-0", "gateway-0"), ("worker-1", "gateway-1")):
            cluster.cut(one, other)
        time.sleep(2 * cluster.config.knobs.unreachable_after_ms / 1_000)
        during = crowds[0]("sign_off", count=leaving)
        app("until", report=_MARKED, count=leaving)

        context.step("confirming")
        for crowd in crowds:
            crowd.start("ask", seconds=_SECONDS, rate=_RATE)
        healed_at = time.monotonic()
        cluster.heal()
        confirmed_at = app("until", report=_CERTAIN, count=early + leaving)
        waits_ms = [one for crowd in crowds for one in crowd.finish().latencies_ms]
        time.sleep(cluster.config.knobs.unreachable_after_ms / 1_000)
        marks, histories = app("marks"), app("histories")

    yield Figure(f"from the heal to {leaving:,} confirmations", 1, confirmed_at - healed_at, "s")
    for name, percent in (("p99", 99), ("longest", 100)):
        wait_ms = float(np.percentile(waits_ms, percent))
        yield Figure(f"{name} wait of {users - leaving:,} clients", len(waits_ms), wait_ms, "ms")
    yield Figure("marks besides that of the cut", len(marks), sum(marks) - len(marks), "", aim=0)
    if marks != [1, 1]:
        raise InvalidRun(f"each gateway should show one mark, that of the cut, but showed {marks}")
    expected = {user: [_ONLINE, _CERTAIN] for user in before}
    expected |= {user: [_ONLINE, _MARKED, _CERTAIN] for user in during}
    for user, history in histories.items():
        if history != expected.get(user, [_ONLINE]):
            raise InvalidRun(f"{user} was reported as: {', '.join(history)}")


if __name__ == "__main__":
    Runner("Confirming offlines after a cut", [confirmations], quick="1,000 users").run()
