"""Measures `presence serve` at its limits: how its CPU grows, and what other tenants pay.

`growth` looks for work that grows faster than its input. A new server without files gets the most
of one thing, one call at a time, while its user is online and watched. Another gets a tenth, so
linear work has a ratio of 10.

In `neighbour`, one caller sends its largest requests on 200 connections, and pauses only when it is
told to. Another tenant makes 30 calls a second. Frames are shared out by user, so many users of one
tenant can still overload a gateway together.

In `rush`, 12,000 clients of one tenant come within a second, and each watches 20 others. Until the
last is in, another tenant has five logins a second.
"""

import asyncio
import contextlib
import datetime as dt
import itertools
import json
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import aiohttp
import numpy as np
import uvloop
import yarl

from benchmarks.crowd import Crowd
from benchmarks.own_process import OwnProcess
from benchmarks.runner import RunContext, Runner
from presence_actors.backend import AsyncBackend
from presence_actors.client import PresenceClient, connect
from presence_actors.config import AbuseLimits
from presence_actors.core import limits
from presence_actors.core.grants import Scope
from presence_actors.errors import PresenceError
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import Processes
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL

_KEY: Final = b"thirty-two bytes that guard none"
_HOUR: Final = dt.timedelta(hours=1)
#: Stands for the limit of things that have none.
_MANY: Final = 10_000
#: A login that has failed counts as one of this length.
_LOGIN_S_MAX: Final = 10
_CONNECTIONS: Final = AbuseLimits().user_connections or 0


@contextlib.contextmanager
def _server(folder: Path) -> Iterator[tuple[str, Processes]]:
    (key := folder / "key").touch(0o600)
    key.write_bytes(_KEY)
    command = [sys.executable, "-m", "presence_actors.cli", "serve", "--json", "--stdin"]
    command += ["--port=0", "--open", f"--jwt-key-file={key}", "--log-level=error"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            yield json.loads(process.stdout.readline())["http_url"], Processes([process.pid])
        finally:
            process.kill()


class _Tenant(contextlib.AsyncExitStack):
    """An app with its kit and its clients."""

    def __init__(self, url: str, name: str) -> None:
        super().__init__()
        self.url, self.kit = url, AsyncBackend(url, key=_KEY, namespace=name, timeout_s=60)
        self.ann: PresenceClient

    async def start(self) -> None:
        await self.enter_async_context(self.kit)
        self.ann = await self.sign_in("ann")

    async def sign_in(self, user: str) -> PresenceClient:
        return await self.enter_async_context(connect(self.url, self.kit.token(user), timeout_s=60))

    async def come_and_go(self, session: str) -> None:
        await self.kit.publish("ann", session)
        await self.kit.withdraw("ann", session)

    async def block_and_lift(self, watcher: str) -> None:
        await self.kit.block("ann", watcher)
        await self.kit.unblock("ann", watcher)

    async def revoke_in(self, tenant: str) -> None:
        await AsyncBackend(self.url, key=_KEY, namespace=tenant).revoke_all()


#: {thing: its limit, and how to add one}.
_THINGS: Final[dict[str, tuple[int, Callable[[_Tenant, str], Awaitable[object]]]]] = {
    "blocks of a user": (limits.BLOCKS_PER_USER_MAX, lambda t, name: t.kit.block("ann", name)),
    "lifted blocks of a user": (_MANY, _Tenant.block_and_lift),
    "blocks against a user": (_MANY, lambda t, name: t.kit.block(name, "ann")),
    "revoked rooms of a user": (_MANY, lambda t, name: t.kit.revoke("ann", room=name)),
    "cleared activities of a user": (_MANY, lambda t, name: t.kit.clear_activity("ann", name)),
    "sockets of a user": (_CONNECTIONS - 10, lambda t, _: t.sign_in("ann")),
    "HTTP sessions of a user": (
        limits.HTTP_SESSIONS_PER_USER_MAX,
        lambda t, name: t.kit.publish("ann", name),
    ),
    "ended sessions of a user": (_MANY // 2, _Tenant.come_and_go),
    "rooms of a session": (limits.ROOMS_PER_SESSION_MAX, lambda t, name: t.ann.join(name)),
    "friends, each with a permit": (
        limits.SUBSCRIPTIONS_PER_CONNECTION_MAX,
        lambda t, name: t.ann.watch([name], permit=t.kit.permit("ann", users=[name])),
    ),
    "members of a room": (_MANY, lambda t, name: t.kit.publish(name, "s", rooms={"hall": {}})),
    "rooms of a tenant": (_MANY, lambda t, name: t.kit.publish(name, "s", rooms={name: {}})),
    "invisible users": (_MANY, lambda t, name: t.kit.set_intent(name, "invisible")),
    "revoked users": (_MANY, lambda t, name: t.kit.revoke(name)),
    "revoked tokens": (_MANY, lambda t, name: t.kit.revoke_token(name, until=_HOUR)),
    "forgotten users": (_MANY // 10, lambda t, name: t.kit.forget(name)),
    "tenants": (_MANY // 5, _Tenant.revoke_in),
}


async def _cpu_ms(url: str, server: Processes, thing: str, count: int) -> float:
    """Add things while their user is online and watched. Then let her sign in once more."""
    names = (f"n{number}" for number in range(count))
    async with _Tenant(url, "app") as tenant:

        async def add() -> None:
            for name in names:
                await _THINGS[thing][1](tenant, name)

        await tenant.start()
        await (await tenant.sign_in("bob")).watch(["ann"])
        server.start()
        await asyncio.gather(*(add() for _ in range(min(50, _THINGS[thing][0] // 10))))
        again = await tenant.sign_in("ann")
        await asyncio.gather(again.watch(["ann", "bob"]), again.join("hall"))
        return server.used().cpu_s * 1_000


def growth(context: RunContext) -> Iterator[Figure]:
    """Give a new server the most of one thing, and another a tenth of that."""
    for thing, (limit, _) in _THINGS.items():
        if context.options.case in thing:
            context.step(thing)
            most, used = min(limit, 200) if context.options.quick else limit, []
            for count in (most, most // 10):
                with _server(context.folder) as (url, server):
                    used.append(uvloop.run(_cpu_ms(url, server, thing, count)))
            yield Figure(f"CPU for {most:,} {thing}", 1, used[0], "ms", used[1], "a tenth", aim=15)


class Flood:
    """One caller, who sends the largest requests on many connections, and obeys each refusal."""

    def __init__(self, url: str) -> None:
        self._http = aiohttp.ClientSession(url, connector=aiohttp.TCPConnector(limit=0))
        self._user = mint("eve", key=_KEY, namespace="loud")
        self._backend = mint("eve", key=_KEY, namespace="loud", scopes=[*Scope])
        self._numbers = itertools.count()
        self._tasks: list[asyncio.Task[None]] = []

    async def begin(self, kind: str) -> None:
        """Start the flood."""
        count, step = _FLOODS[kind]

        async def repeat() -> None:
            while True:
                await step(self)

        self._tasks = [asyncio.create_task(repeat()) for _ in range(count)]

    async def check(self) -> None:
        """Raise if a part of the flood has stopped."""
        for task in self._tasks:
            if task.done():
                task.result()

    def names(self, count: int, among: int = sys.maxsize) -> list[str]:
        """Return the next names of a cycle."""
        return [f"n{next(self._numbers) % among}" for _ in range(count)]

    async def read(self, route: str, count: int) -> None:
        """Read names, of fewer than a user may watch in a day."""
        await self._request("GET", route + ",".join(self.names(count, 20_000)), self._user)

    async def scan(self) -> None:
        """Read users for the first time."""
        names = ",".join(self.names(limits.QUERY_TOPICS_MAX))
        await self._request("GET", f"/v1/users?ids={names}", self._backend)

    async def block(self) -> None:
        """Set the blocks of a new user."""
        user, *names = self.names(1 + limits.BLOCKS_PER_COMMAND_MAX)
        await self._request("PATCH", f"/v1/users/{user}/hidden-from", self._backend, {"add": names})

    async def _request(self, method: str, path: str, token: str, body: object = None) -> None:
        headers = {"Authorization": f"Bearer {token}"}
        async with self._http.request(method, path, headers=headers, json=body) as answer:
            await answer.read()
            if not (wait_s := int(answer.headers.get("Retry-After", 0))):
                answer.raise_for_status()
        await asyncio.sleep(wait_s)

    async def send(self, frames: Callable[[], list[dict[str, object]]]) -> None:
        """Send frames on a socket, each after the answer to the one before."""
        async with self._http.ws_connect("/ws", protocols=[SUBPROTOCOL]) as socket:
            await socket.send_json({"type": "hello", "token": self._user})
            while not socket.closed:
                for frame in frames():
                    with contextlib.suppress(ConnectionError):
                        await socket.send_json({**frame, "id": 1})
                    async for message in socket:
                        if message.data.startswith(('{"type":"ok"', '{"type":"err"')):
                            await asyncio.sleep(message.json().get("retry_after_ms", 0) / 1_000)
                            break

    def lists(self) -> list[dict[str, object]]:
        """Return the frames that watch the longest list, and stop again."""
        users = self.names(limits.SUBSCRIPTIONS_PER_CONNECTION_MAX, 20_000)
        return [{"type": kind, "users": users} for kind in ("sub", "unsub")]

    def metas(self) -> list[dict[str, object]]:
        """Return the frames that change a large meta in a room of their own."""
        (room,), text = self.names(1), "x" * (limits.META_BYTES_MAX - 100)
        meta = {"type": "set", "topic": room, "meta": {"text": text}}
        return [{**meta}, {"type": "unset", "topic": room}]

    def messages(self) -> list[dict[str, object]]:
        """Return the frames that send a message to all the caller's sockets."""
        say = {"type": "say", "topic": "hall", "event": "e", "payload": "x" * 1_000}
        return [{"type": "listen", "topic": "hall"}, {**say}]


#: {flood: its connections, and what each repeats}.
_FLOODS: Final[dict[str, tuple[int, Callable[[Flood], Awaitable[None]]]]] = {
    "nobody": (0, Flood.check),
    "a user polls 1,000 users": (200, lambda f: f.read("/v1/users?ids=", limits.QUERY_TOPICS_MAX)),
    "a user polls 500 rooms": (200, lambda f: f.read("/v1/topics?names=", limits.QUERY_ROOMS_MAX)),
    "a backend reads new users": (200, Flood.scan),
    "a backend sets blocks": (200, Flood.block),
    "a user changes lists": (200, lambda f: f.send(f.lists)),
    "a user changes rooms": (200, lambda f: f.send(f.metas)),
    "a user sends messages": (200, lambda f: f.send(f.messages)),
}


async def _live_beside(url: str, begin: Callable[[], None], span_s: int) -> tuple[list[float], int]:
    """Return the delays of another tenant's calls, which start at a fixed rate, and its marks."""
    delays: list[float] = []
    marks = 0
    async with _Tenant(url, "quiet") as tenant, asyncio.TaskGroup() as tasks:

        async def call(number: int, due: float) -> None:
            nonlocal marks
            name = f"n{number}"
            if number % 3 == 0:
                marks += not (await tenant.kit.statuses([name]))[name].certain
            elif number % 3 == 1:
                marks += not (await tenant.ann.watch([name])).statuses[name].certain
            else:
                await tenant.ann.set_intent("dnd", text=name)
            delays.append(1_000 * (time.monotonic() - due))

        await tenant.start()
        friends = await (await tenant.sign_in("bob")).watch(["ann", "absent"])
        begin()
        began = time.monotonic()
        for number in range(30 * span_s):
            await asyncio.sleep((due := began + number / 30) - time.monotonic())
            tasks.create_task(call(number, due))
            marks += not all(one.certain for one in friends.statuses.values())
    return delays, marks


def neighbour(context: RunContext) -> Iterator[Figure]:
    """Let one tenant flood a server, while another makes ordinary calls."""
    span_s = 2 if context.options.quick else 15
    for kind in (one for one in _FLOODS if context.options.case in one):
        context.step(kind)
        with _server(context.folder) as (url, _), OwnProcess(partial(Flood, url), "flood") as flood:
            flood("check")
            delays, marks = uvloop.run(
                _live_beside(url, partial(flood, "begin", kind=kind), span_s)
            )
            flood("check")
        yield Figure(f"{kind}: p99", len(delays), float(np.percentile(delays, 99)), "ms", aim=250)
        yield Figure(f"{kind}: marks", len(delays), marks, "", aim=0)


async def _log_in_beside(url: str, rush: Callable[[], float]) -> tuple[list[float], float]:
    """Return how long each login of another tenant took, and the seconds of the rush."""
    kit = AsyncBackend(url, key=_KEY, namespace="quiet")

    async def log_in(user: str, due: float) -> float:
        with contextlib.suppress(PresenceError):
            async with connect(url, kit.token(user), timeout_s=_LOGIN_S_MAX):
                return 1_000 * (time.monotonic() - due)
        return 1_000 * _LOGIN_S_MAX

    rushing = asyncio.create_task(asyncio.to_thread(rush))
    began, logins = time.monotonic(), list[asyncio.Task[float]]()
    while not rushing.done():
        await asyncio.sleep((due := began + len(logins) / 5) - time.monotonic())
        logins.append(asyncio.create_task(log_in(f"n{len(logins)}", due)))
    return await asyncio.gather(*logins), await rushing


def rush(context: RunContext) -> Iterator[Figure]:
    """Let the clients of one tenant come all at once, while those of another log in."""
    count = 200 if context.options.quick else 12_000
    for kind in (one for one in ("arrive", "return") if context.options.case in one):
        context.step(what := f"{count:,} clients {kind}")
        create = partial(Crowd, _KEY, "loud")
        with _server(context.folder) as (url, _), OwnProcess(create, "crowd") as crowd:
            crowd("keep_alive")
            if kind == "return":
                crowd("open", port=yarl.URL(url).port, count=count, at_once=50)
            else:
                crowd("add", port=yarl.URL(url).port, count=count)
            delays, span_s = uvloop.run(_log_in_beside(url, partial(crowd, "rush", friends=20)))
        yield Figure(f"{what}: the slowest other login", len(delays), max(delays), "ms", aim=2_000)
        yield Figure(f"{what}: until all are in", 1, span_s, "s")


if __name__ == "__main__":
    runner = Runner(
        "At the limits", [growth, neighbour, rush], quick="200 of each thing, short floods"
    )
    runner.add_argument("--case", default="", metavar="WORDS", help="only the matching rows")
    runner.run()
