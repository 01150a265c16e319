"""Opens the console of a busy zone in Chromium, and measures what that costs the nodes.

The first screen should come within 2 s, and an open console add at most 2 % of a core. The nodes'
CPU time is read while the console is closed, open, and closed again. Then one tenant causes a flood
of refusals, which must not push out those of another.
"""

import asyncio
import contextlib
import statistics
import time
import tracemalloc
from collections.abc import Callable, Iterator
from typing import Final

import psutil

from benchmarks.crowd import Crowd
from benchmarks.own_process import OwnProcess
from benchmarks.runner import RunContext, Runner
from presence_actors.config import Knobs
from presence_actors.core.attempts import LatestQuestion
from presence_actors.core.events import RefusalSent
from presence_actors.core.gateway.access.refusal_log import RefusalLog
from presence_actors.core.gateway.context import Context
from presence_actors.core.ids import Namespace, NodeId, UserId
from presence_actors.core.shared.rules import Markers
from presence_actors.core.vocabulary import Identity
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun, Skipped
from presence_actors.lab.clusters import scratch_cluster
from presence_actors.runtime.clock import SystemClock
from tests.integration.browser.chromium import Chromium, find_chromium

_LOADS: Final = 5
#: Longer than the pause between two counts of all users, the console's largest question.
_WINDOW_S: Final = 110.0
_SETTLE_S: Final = 15.0
_FIRST_SCREEN: Final = (
    "!!(document.querySelector('#people tr') && document.querySelector('#rooms .face'))"
    " && performance.now()"
)
_FLOOD: Final = 100_000


def console(context: RunContext) -> Iterator[Figure]:
    """Measure the first screen, a search, and the nodes' CPU with and without the console."""
    if (program := find_chromium()) is None:
        raise Skipped("Chromium is not installed")
    users, rooms = (1_000, 100) if context.options.quick else (19_000, 2_000)
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(scratch_cluster(nodes=2)).cluster
        crowds = [stack.enter_context(OwnProcess(Crowd, "crowd")) for _ in range(2)]
        page = "http" + cluster.gateway_urls[0].removeprefix("ws")
        seats = filter(None, cluster.inspect().values())
        nodes = [*map(psutil.Process, {seat.description.process_id for seat in seats})]
        cluster.disconnect()  # Otherwise Ray's threads would take CPU.
        context.step(f"connecting {users:,} users in {rooms:,} rooms")
        for index, crowd in enumerate(crowds):
            crowd("keep_alive")
            port = cluster.config.port + index
            crowd("open", port=port, count=users // 2, at_once=50, prefix=f"node{index}")
            crowd("enter", rooms=rooms, hall="hall")

        def cpu_s() -> float:
            return sum(sum(node.cpu_times()[:2]) for node in nodes)

        yield from asyncio.run(_visit(context, program, page, cpu_s))


async def _visit(
    context: RunContext, program: str, url: str, cpu_s: Callable[[], float]
) -> list[Figure]:
    scale = 0.05 if context.options.quick else 1

    async def percent(what: str) -> float:
        context.step(f"the console is {what}")
        began, before = time.monotonic(), cpu_s()
        await asyncio.sleep(_WINDOW_S * scale)
        return 100 * (cpu_s() - before) / (time.monotonic() - began)

    async with Chromium(program, context.folder / "profile") as page:
        await asyncio.sleep(_SETTLE_S * scale)
        closed = await percent("closed")
        context.step("loading it")
        loads_ms = []
        for _ in range(_LOADS):
            await page.open("about:blank")
            await asyncio.sleep(1)
            await page.open(url)
            loads_ms.append(await page.until("the first screen", _FIRST_SCREEN))
        await page.until(
            "the count", "/\\d/.test(document.querySelector('#tile-online').innerText)"
        )
        opened = await percent("open")
        began = time.monotonic()
        await page.look("location.hash = 'search=NODE1-499'")
        await page.until(
            "the search", "!!document.querySelector('.exact ~ table [data-key=node1-499]')"
        )
        search_s = time.monotonic() - began
        await page.open("about:blank")
        await asyncio.sleep(_SETTLE_S * scale)
        again = await percent("closed again")
    return [
        Figure("first screen: median", _LOADS, statistics.median(loads_ms) / 1_000, "s"),
        Figure("first screen: longest", _LOADS, max(loads_ms) / 1_000, "s", aim=2),
        Figure("a search", 1, search_s, "s"),
        Figure("nodes, before the console", 1, closed, "% of a core"),
        Figure("nodes, with it open", 1, opened, "% of a core"),
        Figure("nodes, after it", 1, again, "% of a core"),
        Figure("an open console adds", 1, opened - (closed + again) / 2, "% of a core", aim=2),
    ]


def flood(_context: RunContext) -> Iterator[Figure]:
    """Fill one gateway's list of refusals with the longest texts, from many tenants."""

    def refusal(namespace: str, number: int) -> RefusalSent:
        bearer, text = Identity(Namespace(namespace), UserId(f"user{number}")), f"{number:0500}"
        return RefusalSent(
            bearer=bearer, code="forbidden", message=text, target=text, request=text, origin=text
        )

    def flooded() -> RefusalLog:
        log = RefusalLog(Context(NodeId("a/g0"), Knobs(), SystemClock().now()), Markers())
        log.note(refusal("quiet", 0))
        for number in range(_FLOOD):
            log.note(refusal(f"tenant{number % 100}", number))
        return log

    began = time.process_time()
    flooded()
    yield Figure("a refusal in a flood", _FLOOD, (time.process_time() - began) / _FLOOD * 1e6, "µs")
    tracemalloc.start()
    log, (held, _) = flooded(), tracemalloc.get_traced_memory()
    tracemalloc.stop()
    if not log.latest(LatestQuestion("quiet", 1)):
        raise InvalidRun("the flood has pushed out another tenant's refusal")
    yield Figure("memory after the flood", _FLOOD, held / 1e6, "MB")


if __name__ == "__main__":
    Runner("The console", [console, flood], quick="1,000 users, and short windows").run()
