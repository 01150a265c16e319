"""Measures what blocks cost: a gateway's CPU for a large room with blocks, and without."""

from __future__ import annotations

import asyncio
import random
import statistics
import sys
import time
from collections.abc import Iterator
from typing import Final

from benchmarks.lone_gateway import Gateway, LoneGateway
from benchmarks.runner import RunContext, Runner
from presence_actors.core.commands import Hide
from presence_actors.core.ids import ConnectionId, UserId
from presence_actors.core.vocabulary import ClientMessage, Hello, Patch, Ping, Set, Sub
from presence_actors.edge.auth.claims import DEFAULT_NAMESPACE
from presence_actors.edge.driver.connection import FlushOnlyConn
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.runtime.gc_tuning import tune_collector
from presence_actors.wire.native import NativeAdapter, encode_client

_ROOM: Final = "room:hall"
#: One subscriber in this many has blocks, and this many members are hidden from each of them.
_EVERY, _HIDDEN = 100, 10
#: Changes per second.
_RATES: Final = (10, 500)


class _Sink(FlushOnlyConn):
    """A connection that discards its frames."""

    __slots__ = ()
    is_backed_up, unsent_bytes = False, 0

    def write(self, data: bytes, *, binary: bool = False) -> None: ...
    def flush(self) -> None: ...
    def close(self, code: int, reason: str) -> None: ...
    def abort(self) -> None: ...


class Hall(Gateway):
    """A gateway with one room, whose members all subscribe to it."""

    def __init__(self) -> None:
        super().__init__(EdgeLimits(admissions_burst=sys.maxsize))
        self._members: list[ConnectionId] = []

    def _send(self, member: ConnectionId, message: ClientMessage) -> None:
        self.driver.received(member, encode_client(message))

    async def fill(self, *, members: int, has_blocks: bool) -> None:
        """Set the blocks, and connect the members."""
        rng, users = random.Random(1), [UserId(f"member-{n}") for n in range(members)]
        for watcher in users[::_EVERY] if has_blocks else ():
            hides = (Hide(user, [watcher]) for user in rng.sample(users, _HIDDEN))
            await asyncio.gather(*(self.driver.command(DEFAULT_NAMESPACE, one) for one in hides))
        adapter = NativeAdapter()
        for user in users:
            self._members.append(self.driver.opened(_Sink(), adapter=adapter, address="127.0.0.1"))
            self._send(self._members[-1], Hello(token=f"dev:{user}"))
            await asyncio.sleep(0)
        for request in (Sub(topics=[_ROOM]), Set(topic=_ROOM, meta={"at": 0})):
            await asyncio.sleep(1)
            for member in self._members:
                self._send(member, request)
                await asyncio.sleep(0)
        await asyncio.sleep(2)
        tune_collector()

    async def section(self, *, rate: int, seconds: float, seed: int) -> tuple[float, int]:
        """Let random members change. Return the CPU seconds and the number of deliveries."""
        for member in self._members:
            self._send(member, Ping(quiet=True))
        await asyncio.sleep(0.2)
        before = self.machine.inspect()
        if before.subscriptions != len(self._members):
            raise InvalidRun(f"only {before.subscriptions} members are subscribed")
        rng, start, cpu = random.Random(seed), time.monotonic(), time.process_time()
        for number in range(round(rate * seconds)):
            await asyncio.sleep(start + number / rate - time.monotonic())
            self._send(rng.choice(self._members), Patch(topic=_ROOM, meta={"at": [seed, number]}))
        await asyncio.sleep(0.2)
        cpu = time.process_time() - cpu
        return cpu, self.machine.inspect().deliveries_out - before.deliveries_out


def blocks(context: RunContext) -> Iterator[Figure]:
    """Give two gateways the same changes, in turns. One has blocks."""
    members, seconds, runs = (1_000, 0.5, 1) if context.options.quick else (10_000, 2.0, 10)
    with LoneGateway(Hall) as blocking, LoneGateway(Hall) as plain:
        sides = (blocking, plain)
        for side, has_blocks in zip(sides, (True, False), strict=True):
            side("fill", members=members, has_blocks=has_blocks)
        for rate in _RATES:
            results: tuple[list[tuple[float, int]], ...] = ([], [])
            for run in range(runs):
                for index in (run % 2, 1 - run % 2):
                    result = sides[index]("section", rate=rate, seconds=seconds, seed=run)
                    results[index].append(result)
            changes = rate * seconds
            ours, without = (1e3 * statistics.mean(c for c, _ in r) / changes for r in results)
            yield Figure(f"CPU per change at {rate}/s", runs, ours, "ms", without)
            ours, without = (1e9 * sum(c for c, _ in r) / sum(n for _, n in r) for r in results)
            yield Figure(f"CPU per delivery at {rate}/s", runs, ours, "ns", without)


if __name__ == "__main__":
    Runner("Blocks, against none", [blocks], quick="one short run in a smaller room").run()
