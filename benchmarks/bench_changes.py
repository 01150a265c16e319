"""Scales and restarts a cluster with its commands, and reports what connected clients notice.

No client joins, leaves or changes its status, so any such event is false and fails the run, as does
a wrong final view. A command's figures include the following 10 s, or 45 s after the last. Latency
covers the deliveries whose sender and subscriber kept their connections. On a slow or busy machine,
changes can be late enough for marks, which fail the run too.

On two cores, try `--large 16 --pulse 500 --clients 320 --rate 10`. Without the pulse, 16 nodes
overload them: their links time out, and the restart does not finish.
"""

import asyncio
import itertools
import os
import random
import secrets
import subprocess
import sys
import time
from collections import Counter
from collections.abc import AsyncIterable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np
import uvloop

from benchmarks.runner import RunContext, Runner
from presence_actors.actors.local.secret_files import write_secret
from presence_actors.client.client import PresenceClient, connect
from presence_actors.client.events import (
    Connected,
    Event,
    Interrupted,
    Snapshot,
    Status,
    Update,
    View,
)
from presence_actors.client.room import Room
from presence_actors.config import Knobs
from presence_actors.errors import PresenceError
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.clusters import SCRATCH_ZONE, scratch_cluster
from presence_actors.runtime.gc_tuning import tune_collector
from presence_actors.signing.tokens import mint

_ROOM_SIZE: Final = 20
#: Each client also watches the status of this many users.
_FRIENDS: Final = 3
_CONNECTING_MAX: Final = 50
_TIMEOUT_S: Final = 60.0
_NEW_KEY: Final = "restart --rolling --jwt-key-file new --jwt-old-key-file old"
#: An empty command changes nothing.
_COMMANDS: Final = ("", "scale --nodes 4", "scale --nodes 2", "scale --nodes 3", _NEW_KEY)
#: The clients are observed for this long after each command.
_AFTER_S: Final = 10.0
#: After the last one, until every grace period and lease that it may have started is over.
_LAST_S: Final = 45.0
_P99_TARGET_MS: Final = 250


class Observed(NamedTuple):
    """The events of all clients in one span of time."""

    changes: int
    #: From when a change was due until a subscriber had it, if both kept their connections.
    latencies_ms: list[float]
    reconnects: int
    #: {kind of event: how often}.
    false_events: Counter[str]


class _Member:
    """One client, with the truth about its entry."""

    def __init__(self, client: PresenceClient, room: Room) -> None:
        self.client = client
        self.room = room
        #: When its latest change was due. The time is also the value that the change sets.
        self.changed_at = 0.0
        #: The start and the end of each time without a connection.
        self.outages: list[tuple[float, float]] = []

    def stayed(self, start: float, end: float) -> bool:
        return all(until < start or since > end for since, until in self.outages)


class Audience:
    """Real clients in rooms of 20, which change their entries and judge every event.

    No client joins, leaves or changes its status after the start, so any such event is false.
    `token_of` returns the token of a user for each connection.
    """

    def __init__(self, token_of: Callable[[str], str], *, seed: int) -> None:
        self._token_of = token_of
        self._rng = random.Random(seed)
        self._clients: list[PresenceClient] = []
        self._members: dict[str, _Member] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._changes = self._reconnects = 0
        self._false_events: Counter[str] = Counter()
        #: The sender and the subscriber of each delivery, when it was due, and when it arrived.
        self._deliveries: list[tuple[_Member, _Member, float, float]] = []

    async def gather(self, urls: Sequence[str], *, clients: int) -> None:
        """Connect the clients, and start judging once every one of them sees all the others."""
        users, slots = [f"user-{n}" for n in range(clients)], asyncio.Semaphore(_CONNECTING_MAX)

        async def join(number: int, user: str) -> None:
            url = urls[number % len(urls)]
            client = connect(url, lambda: self._token_of(user), timeout_s=_TIMEOUT_S)
            self._clients.append(client)
            async with slots:
                await client.open()
                room = await client.join(f"room-{number // _ROOM_SIZE}", {"at": 0.0})
            self._members[user] = _Member(client, room)

        async def watch(member: _Member) -> None:
            async with slots:
                friends = await member.client.watch(self._rng.sample(users, _FRIENDS))
            while any(one.status != "online" for one in friends.statuses.values()):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            self._spawn(asyncio.create_task(_discard(friends)))

        await asyncio.gather(*itertools.starmap(join, enumerate(users)))
        await asyncio.gather(*map(watch, self._members.values()))
        await self.count_wrong_views()
        for member in self._members.values():
            self._spawn(asyncio.create_task(self._listen(member)))
            self._spawn(asyncio.create_task(_discard(member.room)))

    async def keep_changing(self, rate: float) -> None:
        """Let the clients change in turns until cancelled. A late change delays no other."""
        members, start = list(self._members.values()), time.monotonic()
        self._rng.shuffle(members)
        for number, member in enumerate(itertools.cycle(members)):
            due = start + number / rate
            await asyncio.sleep(due - time.monotonic())
            member.changed_at, self._changes = due, self._changes + 1
            self._spawn(asyncio.create_task(self._change(member)))

    def take_observed(self) -> Observed:
        """Return what has happened since the last call."""
        latencies = [
            1e3 * (arrived - due)
            for sender, subscriber, due, arrived in self._deliveries
            if sender.stayed(due, arrived) and subscriber.stayed(due, arrived)
        ]
        observed = Observed(self._changes, latencies, self._reconnects, self._false_events)
        self._changes = self._reconnects = 0
        self._deliveries, self._false_events = [], Counter()
        return observed

    async def count_wrong_views(self) -> int:
        """Wait for all clients to be connected and see the truth. Return how many do not."""
        truth: dict[str, dict[str, list[object]]] = {}
        for user, member in self._members.items():
            truth.setdefault(member.room.topic, {})[user] = [member.changed_at]
        deadline, wrong = time.monotonic() + _TIMEOUT_S, list(self._members.values())
        while True:
            wrong = [
                one
                for one in wrong
                if not one.client.connected or _view(one) != truth[one.room.topic]
            ]
            if not wrong or time.monotonic() > deadline:
                return len(wrong)
            await asyncio.sleep(0.2)

    async def close(self) -> None:
        """Disconnect all clients."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*(client.abandon() for client in self._clients))

    def _spawn(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _change(self, member: _Member) -> None:
        try:
            await member.room.update(at=member.changed_at)
        except PresenceError:
            self._false_events["refused change"] += 1

    async def _listen(self, member: _Member) -> None:
        async for event in member.client.events():
            self._judge(member, event, time.monotonic())

    def _judge(self, member: _Member, event: Event, now: float) -> None:
        outages = member.outages
        match event:
            case Update(entry=entry, previous=previous):
                due, before = entry.meta["at"], previous.meta["at"]
                assert isinstance(due, float)
                assert isinstance(before, float)
                if due > before and entry.status == previous.status:
                    self._deliveries.append((self._members[entry.key], member, due, now))
                else:
                    self._false_events["stale update"] += 1
            case Interrupted():
                if not outages or outages[-1][1] <= now:
                    outages.append((now, float("inf")))
            case Connected(resumed=True):
                self._reconnects += 1
                outages[-1] = (outages[-1][0], now)
            case Snapshot():
                pass  # Follows the changes that a reconnected client has missed.
            case Connected():
                self._false_events["lost session"] += 1
            case Status(status=status, as_of=as_of):
                self._false_events[f"{status}{' with a mark' if as_of else ''}"] += 1
            case View(quality=quality):
                self._false_events[f"{quality} room"] += 1
            case _:
                self._false_events[type(event).__name__] += 1


def _view(member: _Member) -> dict[str, list[object]]:
    return {user: [one.meta["at"] for one in own] for user, own in member.room.who().items()}


async def _discard(stream: AsyncIterable[object]) -> None:
    """Read a stream whose events `Audience._listen` receives too, so that they do not pile up."""
    async for _ in stream:
        pass


class Step(NamedTuple):
    """One command, how long it ran, and what the clients noticed."""

    command: str
    seconds: float
    observed: Observed


def run_command(command: str, states: Path) -> None:
    """Run `presence` with these arguments, in the folder that has the state and the keys."""
    done = subprocess.run(
        [sys.executable, "-m", "presence_actors.cli", *command.split(), "--zone", SCRATCH_ZONE],
        cwd=states,
        env={**os.environ, "PRESENCE_STATE_DIR": str(states)},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise InvalidRun(f"presence {command} failed: {done.stdout}{done.stderr}")


def _commands(context: RunContext) -> tuple[str, ...]:
    if context.options.large:
        return "", f"{_NEW_KEY} --over 2s", f"scale --nodes {context.options.large // 2}"
    return _COMMANDS


async def observe(
    context: RunContext, urls: list[str], states: Path, keys: dict[str, bytes]
) -> tuple[list[Step], int]:
    """Run the commands under load. Return the steps, and how many clients end with a wrong view."""
    commands, steps = _commands(context), []
    audience = Audience(lambda user: mint(user, key=keys["old"]), seed=0)
    try:
        await audience.gather(urls, clients=context.options.clients)
        tune_collector()
        load = asyncio.create_task(audience.keep_changing(context.options.rate))
        for command in commands:
            start = time.monotonic()
            if command:
                context.step(command)
                await asyncio.to_thread(run_command, command, states)
            seconds = round(time.monotonic() - start, 1)
            await asyncio.sleep(_LAST_S if command == commands[-1] else _AFTER_S)
            steps.append(Step(command or "(none)", seconds, audience.take_observed()))
        load.cancel()
        for url in urls[: context.options.large // 2] if context.options.large else urls:
            async with connect(url, mint("newcomer", key=keys["new"])):
                pass
        return steps, await audience.count_wrong_views()
    finally:
        await audience.close()


def total_of(steps: list[Step]) -> Step:
    """Return all steps as one."""
    parts = [step.observed for step in steps]
    observed = Observed(
        changes=sum(one.changes for one in parts),
        latencies_ms=[latency for one in parts for latency in one.latencies_ms],
        reconnects=sum(one.reconnects for one in parts),
        false_events=sum((one.false_events for one in parts), Counter()),
    )
    return Step("(whole run)", sum(step.seconds for step in steps), observed)


def changes(context: RunContext) -> Iterator[Figure]:
    """Measure each command and the whole run. Then fail after a false event or a wrong view."""
    keys = {name: secrets.token_hex(32).encode() for name in ("old", "new")}
    size = {"nodes": 2}
    if large := context.options.large:
        size = {"nodes": large, "shards": 1 << (large - 1).bit_length()}
    knobs = Knobs(pulse_ms=context.options.pulse)
    with scratch_cluster(token_key=keys["old"], webhook_key=None, knobs=knobs, **size) as scratch:
        for name, key in keys.items():
            write_secret(scratch.states / name, key)
        urls = scratch.cluster.gateway_urls
        # Otherwise Ray's threads would take CPU from the clients.
        scratch.cluster.disconnect()
        steps, wrong_views = uvloop.run(observe(context, urls, scratch.states, keys))
    total = total_of(steps)
    for name, seconds, (count, latencies, reconnects, false_events) in (*steps, total):
        p50, p99, longest = map(float, np.percentile(latencies, [50, 99, 100]))
        yield Figure(f"{name}: duration", 1, seconds, "s")
        yield Figure(f"{name}: reconnects", count, reconnects, "")
        yield Figure(f"{name}: false events", count, false_events.total(), "")
        yield Figure(f"{name}: p50", len(latencies), p50, "ms")
        yield Figure(f"{name}: p99", len(latencies), p99, "ms", aim=_P99_TARGET_MS)
        yield Figure(f"{name}: longest", len(latencies), longest, "ms")
    if (false := dict(total.observed.false_events)) or wrong_views:
        raise InvalidRun(f"false events: {false}; clients with a wrong view: {wrong_views}")


if __name__ == "__main__":
    runner = Runner("Scaling and a rolling restart under load", [changes], quick=None)
    runner.add_argument("--large", type=int, metavar="N", help="restart N nodes, then halve them")
    runner.add_argument("--pulse", type=int, default=0, metavar="MS", help="force a pulse")
    runner.add_argument("--clients", type=int, default=2_000, help="clients, in rooms of 20")
    runner.add_argument("--rate", type=float, default=100, help="changes per second")
    runner.run()
