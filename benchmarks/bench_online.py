"""Lists all online users or rooms again and again, and measures what clients notice meanwhile.

The clients send 500 pings a second, and none should wait more than 100 ms for its pong. The run
fails if a count is wrong, if a list is not complete, or if a watcher gets a mark.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from typing import Final

import numpy as np

from benchmarks.crowd import Crowd
from benchmarks.mark_counter import MarkCounter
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
_DND_TARGET_S: Final = 5
_USERS_PER_ROOM: Final = 5
_TICKETS_READ: Final = 200
#: How long the last joins may take to reach both nodes.
_SETTLE_S: Final = 30.0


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
            crowd("beat")
            crowd.start("ask", seconds=_SECONDS, rate=_RATE)
            spans_s = [] if load is None else _repeat(load, users)
            yield from _figures(name, f"{users:,} users", spans_s, crowd.finish().latencies_ms)


def rooms(context: RunContext) -> Iterator[Figure]:
    """List the rooms of two nodes, and read some. Fail if a watcher at either gets a mark.

    Each user is in a small room, and in one that has everybody. One node alone would never doubt.
    """
    users = 1_000 if context.options.quick else 19_000
    tickets = users // _USERS_PER_ROOM
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(scratch_cluster(nodes=2)).cluster
        crowds = [stack.enter_context(OwnProcess(Crowd, "crowd")) for _ in range(2)]
        counter = stack.enter_context(OwnProcess(MarkCounter, "marks"))
        urls = [*cluster.gateway_urls]
        backend = Backend(urls)
        cluster.disconnect()  # Otherwise Ray's threads would take CPU.
        context.step(f"connecting {users:,} users")
        for index, crowd in enumerate(crowds):
            port = cluster.config.port + index
            crowd("open", port=port, count=users // 2, at_once=50, prefix=f"node{index}")
        for crowd in crowds:
            crowd("enter", rooms=tickets, hall="hall")

        def listed() -> int:
            found = backend.rooms()
            members = sum(one.users for one in found)
            if not found.complete:
                raise InvalidRun(f"a list of rooms with {members:,} users was not complete")
            return members

        def read() -> int:
            found = backend.read_rooms(f"ticket-{n}" for n in range(_TICKETS_READ))
            return sum(len(one.entries) for one in found.values())

        deadline = time.monotonic() + _SETTLE_S
        while time.monotonic() < deadline:
            with contextlib.suppress(InvalidRun):
                if listed() == 2 * users:
                    break
            time.sleep(0.5)
        counter("watch", urls=urls)
        viewers = 2 * sum(n % tickets < _TICKETS_READ for n in range(users // 2))
        for name, what, load, expected in (
            ("listing rooms", f"({tickets + 1:,}, of {users:,} users)", listed, 2 * users),
            ("reading rooms", f"({_TICKETS_READ})", read, viewers),
        ):
            context.step(name)
            for crowd in crowds:
                crowd("beat")
            for crowd in crowds:
                crowd.start("ask", seconds=_SECONDS, rate=_RATE / 2)
            spans_s = _repeat(load, expected)
            waits_ms = [one for crowd in crowds for one in crowd.finish().latencies_ms]
            yield from _figures(name, what, spans_s, waits_ms)
        time.sleep(cluster.config.knobs.unreachable_after_ms / 1_000)
        marks = counter("marks")
    yield Figure("marks meanwhile", len(marks), sum(marks), "", aim=0)
    if any(marks):
        raise InvalidRun(f"no watcher should get a mark, but those at the two gateways got {marks}")


def workspace(context: RunContext) -> Iterator[Figure]:
    """Set `dnd` for a whole workspace on two nodes, of which a quarter is online, and ask `absent`.

    Fail if an invisible user shows afterwards. The first call finds none of the absent loaded.
    """
    size = 1_000 if context.options.quick else 20_000
    users = [f"node{index}-{n}" for n in range(size // 2) for index in range(2)]
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(scratch_cluster(nodes=2)).cluster
        crowds = [stack.enter_context(OwnProcess(Crowd, "crowd")) for _ in range(2)]
        backend = Backend([*cluster.gateway_urls])
        cluster.disconnect()  # Otherwise Ray's threads would take CPU.
        context.step(f"connecting {size // 4:,} users")
        for index, crowd in enumerate(crowds):
            port = cluster.config.port + index
            crowd("open", port=port, count=size // 8, at_once=50, prefix=f"node{index}")
        invisible = users[:: size // 100]
        for user in invisible:
            backend.set_intent(user, "invisible")
        context.step("setting dnd")
        start = time.monotonic()
        backend.update_intents(users, status="dnd", until=timedelta(hours=10))
        yield Figure(f"dnd for {size:,} users", 1, time.monotonic() - start, "s", aim=_DND_TARGET_S)
        start = time.monotonic()
        absent = backend.absent(users)
        yield Figure(f"absent among {size:,} users", 1, time.monotonic() - start, "s")
        present = {*users[: size // 4]} - {*invisible}
        shown = {user for user, one in backend.statuses(users).items() if one.status == "dnd"}
        if not shown == present == {*users} - {*absent}:
            raise InvalidRun(f"{len(shown):,} users show dnd, and {len(present):,} should")
        if any(backend.intent(user).status != "invisible" for user in invisible):
            raise InvalidRun("a user is no longer invisible")


def _figures(
    name: str, what: str, spans_s: list[float], waits_ms: Sequence[float]
) -> Iterator[Figure]:
    p99, longest = map(float, np.percentile(waits_ms, [99, 100]))
    if spans_s:
        yield Figure(f"{name} {what}", len(spans_s), float(np.median(spans_s)), "s")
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
    Runner(
        "Listing online users and occupied rooms", [online, rooms, workspace], quick="1,000 users"
    ).run()
