"""Measures groups on two nodes, in a workspace of 20,000 users, of whom 5,000 are online.

Everybody is in the group `all`, and in 19 of 1,999 others, whose sizes follow a power law.

In `opening`, every user has been online before, and watches only one friend, so the gateway has to
load nearly all. `day` plays the day of `presence bench` against two clusters at once. In one, each
client counts her 20 groups, and every fifth has a window on `all`, at the top or anywhere among the
online. `growth` compares the largest group with one of a tenth, so linear work has a ratio of 10.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import accumulate
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final

import aiohttp
import msgspec

from benchmarks.runner import RunContext, Runner
from presence_actors.backend import AsyncBackend
from presence_actors.config import Knobs
from presence_actors.core.limits import GROUP_MEMBERS_MAX
from presence_actors.errors import PresenceError
from presence_actors.lab.bench.day_load import DayLoad, started
from presence_actors.lab.bench.day_schedule import Event, Period, Schedule, make_schedule
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.installations import THIS
from presence_actors.lab.bench.meters import Meter
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import DaySystem, Running, running_installed
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL

_ALL: Final = "all"
_ACCOUNTS_PER_USER: Final = 4
_GROUPS_PER_USER: Final = 20
_CALLS_AT_ONCE: Final = 8
_WINDOW: Final = 50
_PATIENCE_S: Final = 60
#: By then a gateway has dropped an index, and then its users.
_COLD_S: Final = 2.2 * Knobs().interest_linger_ms / 1_000


class _Service:
    """A cluster with the defaults of `presence up`."""

    def __init__(self, title: str) -> None:
        self.ports, self._key = list[int](), b""
        self.system = DaySystem(name=title, title=title, setup="", run=self._run)

    @contextlib.contextmanager
    def _run(self, folder: Path, key: bytes, nodes: int) -> Iterator[Running]:
        with running_installed(THIS, folder, key, nodes) as running:
            self.ports, self._key = running.ports, key
            yield running

    def backend(self) -> AsyncBackend:
        return AsyncBackend(f"http://127.0.0.1:{self.ports[0]}", key=self._key)

    async def declare(self, groups: Mapping[str, Sequence[str]]) -> None:
        waiting = iter(groups.items())

        async def declare_in_turn() -> None:
            for name, users in waiting:
                await backend.set_group(name, {user: f"Name of {user}" for user in users})

        async with self.backend() as backend:
            await asyncio.gather(*(declare_in_turn() for _ in range(_CALLS_AT_ONCE)))

    async def present(self) -> int:
        async with self.backend() as backend:
            group = await backend.group(_ALL)
        return group.online + group.away + group.dnd

    @contextlib.asynccontextmanager
    async def socket(self, user: str, node: int = 1) -> AsyncIterator[_Socket]:
        url = f"ws://127.0.0.1:{self.ports[node]}/ws"
        async with (
            aiohttp.ClientSession() as http,
            http.ws_connect(url, protocols=[SUBPROTOCOL]) as connection,
        ):
            socket = _Socket(connection)
            await socket.send("hello", token=mint(user, key=self._key), caps=["doubt"])
            await socket.until("welcome")
            yield socket


class _Socket:
    """A client that counts its bytes and its marks."""

    def __init__(self, connection: aiohttp.ClientWebSocketResponse) -> None:
        self._connection, self.bytes, self.marks = connection, 0, 0

    async def send(self, kind: str, **fields: object) -> None:
        await self._connection.send_json({"type": kind, **fields})

    async def until(self, kind: str) -> dict[str, Any]:
        while True:
            text = await self._connection.receive_str(timeout=_PATIENCE_S)
            frame: dict[str, Any] = msgspec.json.decode(text)
            self.bytes += len(text.encode())
            self.marks += frame["type"] == "doubt"
            if frame["type"] == "err":
                raise InvalidRun(f"a client was refused: {frame['message']}")
            if frame["type"] == kind:
                return frame

    async def open(self, group: str) -> float:
        """Return the seconds until a window is complete."""
        self.bytes, began = 0, time.monotonic()
        await self.send("sub", groups=[group], windows=[[0, _WINDOW]])
        frame = await self.until("members")
        if len(frame["members"]) != _WINDOW or not frame.get("certain"):
            raise InvalidRun(f"the first window on {group} is incomplete")
        return time.monotonic() - began


def _plan(context: RunContext) -> DayPlan:
    if context.options.quick:
        return DayPlan(users=300, accounts_per_user=_ACCOUNTS_PER_USER, seconds=4, dropped_share=0)
    return DayPlan(accounts_per_user=_ACCOUNTS_PER_USER)


def _workspace(accounts: int) -> tuple[dict[str, list[str]], list[list[str]]]:
    """Return the members of each group, and the groups of each account."""
    random, names = Random(0), [f"group-{rank}" for rank in range(1, accounts // 10)]
    weights = [*accumulate(rank**-0.5 for rank in range(1, len(names) + 1))]
    members: dict[str, list[str]] = {name: [] for name in (_ALL, *names)}
    own: list[list[str]] = []
    for account in range(accounts):
        drawn = random.choices(names, cum_weights=weights, k=2 * _GROUPS_PER_USER)
        own.append([*dict.fromkeys([_ALL, *drawn])][:_GROUPS_PER_USER])
        for name in own[-1]:
            members[name].append(f"u{account}")
    return members, own


def opening(context: RunContext) -> Iterator[Figure]:
    """Open a window on the large group, follow a change, and count many groups."""
    plan, service = _plan(context), _Service("ours")
    accounts = plan.users * _ACCOUNTS_PER_USER
    members, _ = _workspace(accounts)
    everybody = DayPlan(users=accounts, accounts_per_user=1, friends=1, session_s=1e9)
    with started(service.system, everybody, make_schedule(everybody, 0).sessions) as (_, load):
        for first in range(0, accounts, plan.users):
            context.step(f"{first + plan.users:,} users have been online")
            load.connect(plan.users, first)
            byes = [Event(5 * at / plan.users, "bye", first + at) for at in range(plan.users)]
            load.run("play", Period(0, byes * (first + plan.users < accounts)))
        context.step(f"declaring {len(members):,} groups")
        began = time.monotonic()
        asyncio.run(service.declare(members))
        memberships = sum(map(len, members.values()))
        yield Figure(
            f"Declare {memberships:,} members of all groups", 1, time.monotonic() - began, "s"
        )
        context.step("opening")
        yield from asyncio.run(
            _open(service, [*members][1:501], cold=1 if context.options.quick else 3)
        )
        if marks := load.tally().marks:
            raise InvalidRun(f"{marks:,} frames had a mark")


async def _open(service: _Service, others: list[str], *, cold: int) -> list[Figure]:
    opened, delays = [], []
    for _ in range(cold):
        await asyncio.sleep(_COLD_S)
        async with service.socket("eve") as eve:
            opened.append(await eve.open(_ALL))
    async with service.socket("eve") as eve, service.socket("ann", 0) as ann:
        warm_s, size = await eve.open(_ALL), eve.bytes
        async with service.backend() as backend:
            await backend.update_group(_ALL, add={"ann": "Ann"})
        await eve.until("members")
        for turn in range(10):
            await asyncio.sleep(turn / 10)
            began = time.monotonic()
            await ann.send("set", status="online" if turn % 2 else "dnd")
            await eve.until("members")
            delays.append(time.monotonic() - began)
        eve.bytes, began, awaited = 0, time.monotonic(), {*others}
        await eve.send("sub", groups=others)
        while awaited:
            awaited.discard((await eve.until("group"))["group"])
        counted_s = time.monotonic() - began
    return [
        Figure("Open a window, at a gateway without the group", cold, median(opened), "s", aim=1),
        Figure("The same, with it", 1, 1e3 * warm_s, "ms"),
        Figure("The client receives", 1, size / 1e3, "kB", aim=20),
        Figure("A change shows after at most", len(delays), max(delays), "s", aim=1.5),
        Figure(f"Count {len(others)} groups, at a gateway without them", 1, counted_s, "s"),
        Figure("That client receives", 1, eve.bytes / 1e3, "kB"),
    ]


def day(context: RunContext) -> Iterator[Figure]:
    """Play the day beside a cluster without groups: with groups declared, and with watchers."""
    plan, ours, plain = _plan(context), _Service("with groups"), _Service("without")
    members, own = _workspace(plan.users * _ACCOUNTS_PER_USER)
    schedule, random = make_schedule(plan, 0), Random(0)
    subs: list[list[dict[str, object]]] = []
    for number, session in enumerate(schedule.sessions):
        subs.append([{"groups": own[session.user]}])
        if not number % 5:
            start = random.choice([0, random.randrange(plan.users)])
            subs[-1].append({"groups": [_ALL], "windows": [[start, _WINDOW]]})
    with ThreadPoolExecutor(2) as pool, contextlib.ExitStack() as stack:
        sides = [
            stack.enter_context(started(one.system, plan, schedule.sessions))
            for one in (ours, plain)
        ]
        context.step(f"{plan.users:,} users connect")
        for _, load in sides:
            load.connect(plan.users)
        context.step(f"declaring {len(members):,} groups")
        asyncio.run(ours.declare(members))
        time.sleep(_COLD_S)
        context.step("nobody watches")
        resting = Period(plan.seconds, [])
        idle, usual = pool.map(partial(_share, resting), sides)
        yield Figure("CPU at rest, if nobody watches", 1, idle, "% of a core", usual, "no groups")
        context.step("the day")
        sides[0][1].run("watchGroups", subs, _PATIENCE_S)
        used, usual = pool.map(partial(_play, schedule), sides)
        yield Figure("CPU of the day", 1, used, "% of a core", usual, "no groups", 1.5)
        for _, load in sides:
            load.verify(schedule.after_day, plan.patience_s)
        time.sleep(2)
        believed = msgspec.json.decode(sides[0][1].run("presentIn", _ALL))
        if believed != [asyncio.run(ours.present())] or believed != [len(schedule.after_day)]:
            raise InvalidRun(
                f"{len(schedule.after_day):,} are online, and clients count {believed}"
            )
        memory, usual = (Meter(running).resident_bytes() / 1e6 for running, _ in sides)
        yield Figure("Memory of both nodes", 1, memory, "MB", usual, "no groups")
        yield Figure("Marks meanwhile", 1, sides[0][1].tally().marks, "", aim=0)


def _play(schedule: Schedule, side: tuple[Running, DayLoad]) -> float:
    side[1].run("play", schedule.warm_up)
    return _share(schedule.day, side)


def _share(period: Period, side: tuple[Running, DayLoad]) -> float:
    running, load = side
    meter = Meter(running)
    load.run("play", period)
    return 100 * meter.used()[0].share


def growth(context: RunContext) -> Iterator[Figure]:
    """Declare and open the largest group in a new cluster, and a tenth of it in another."""
    most, found = 5_000 if context.options.quick else GROUP_MEMBERS_MAX, []
    for size in (most, most // 10):
        context.step(f"{size:,} members")
        service = _Service("ours")
        with started(service.system, DayPlan(), []) as (running, _):
            found.append(asyncio.run(_declare_and_open(service, Meter(running), size)))
    names = (("Declare", "s"), ("Open", "s"), ("Memory for", "MB"))
    for (verb, unit), many, few in zip(names, *found, strict=True):
        yield Figure(f"{verb} {most:,} members", 1, many, unit, few, "a tenth", 10)


async def _declare_and_open(service: _Service, meter: Meter, size: int) -> tuple[float, ...]:
    async with service.socket("eve") as eve, service.socket("max", 0) as other:
        before, began = meter.resident_bytes(), time.monotonic()
        await service.declare({_ALL: [f"u{number}" for number in range(size)]})
        declared_s = time.monotonic() - began
        opened_s, grown = await eve.open(_ALL), meter.resident_bytes() - before
        for socket in (eve, other):
            await socket.send("ping", t=1)
            await socket.until("pong")
        if eve.marks or other.marks:
            raise InvalidRun(f"a group of {size:,} has caused a mark")
    if size == GROUP_MEMBERS_MAX:
        async with service.backend() as backend:
            with contextlib.suppress(PresenceError):
                await backend.update_group(_ALL, add=["one-more"])
            if len(await backend.group_members(_ALL)) != size:
                raise InvalidRun("one member too many was not refused")
    return declared_s, opened_s, grown / 1e6


if __name__ == "__main__":
    Runner("Groups", [opening, day, growth], quick="1,200 users, and 5,000 members").run()
