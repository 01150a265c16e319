"""Runs real clients that change their entries, and judges every event that they receive.

No client joins, leaves or changes its status after the start. Any such event is therefore false.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import AsyncIterable, Callable, Sequence
from typing import Final, NamedTuple

from presence_actors.client.client import PresenceClient, connect
from presence_actors.client.events import Connected, Event, Interrupted, Snapshot, Update
from presence_actors.client.room import Room
from presence_actors.errors import PresenceError

__all__ = ["Audience", "Observed"]

_ROOM_SIZE: Final = 20
#: Each client also watches the status of this many users.
_FRIENDS: Final = 3
_CONNECTING_MAX: Final = 50
_TIMEOUT_S: Final = 60.0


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
    """Clients in rooms of 20. `token_of` returns the token of a user for each connection."""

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
            case _:
                self._false_events[type(event).__name__] += 1


def _view(member: _Member) -> dict[str, list[object]]:
    return {user: [one.meta["at"] for one in own] for user, own in member.room.who().items()}


async def _discard(stream: AsyncIterable[object]) -> None:
    """Read a stream whose events `Audience._listen` receives too, so that they do not pile up."""
    async for _ in stream:
        pass
