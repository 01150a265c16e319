"""The Python callers of `bench_interfaces`: clients, kits, plain HTTP and the command line."""

import asyncio
import contextlib
import datetime as dt
import resource
import sys
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from inspect import isawaitable
from typing import Any, Final, NamedTuple, Self

import aiohttp
import msgspec

from presence_actors import connect
from presence_actors.backend import AsyncBackend, Backend
from presence_actors.client import blocking
from presence_actors.lab.bench.meters import Processes
from presence_actors.signing.webhooks import signature

_KEY: Final = "thirty-two bytes that guard none"
_HOUR: Final = dt.timedelta(hours=1)
_ROUND_S: Final = 60.0


class Scene(msgspec.Struct, frozen=True):
    """What a round works with."""

    address: str
    #: A name that no other round has, and as many more as the round has items.
    me: str
    own: list[str]
    users: list[str]
    rooms: list[str]
    #: The user whose change ends the round.
    last: str
    key: str
    #: The headers and the body of a webhook.
    webhook: tuple[dict[str, str], str]

    @classmethod
    def of(cls, address: str, me: str, users: int, items: int) -> Self:
        """Return the scene for a server with this many users."""
        data = {"namespace": "default", "user": me, "status": "online", "previous": "offline"}
        event = {"type": "presence.status", "data": data | {"certain": True, "number": 1, "at": 1}}
        body, now = msgspec.json.encode(event), int(time.time())
        signed = signature(_KEY.encode(), id=me, timestamp=now, body=body)
        headers = {"webhook-id": me, "webhook-timestamp": str(now), "webhook-signature": signed}
        return cls(
            address,
            me,
            own=[f"{me}-{number}" for number in range(items)],
            users=[f"user-{number}" for number in range(users)],
            rooms=[f"ticket-{number}" for number in range(users // 2)],
            last=f"user-{items - 1}",
            key=_KEY,
            webhook=(headers, body.decode()),
        )


async def _done(result: Any) -> Any:  # noqa: ANN401  # of a blocking or an asynchronous call
    return await result if isawaitable(result) else result


async def _each(items: Iterable[Any] | AsyncIterable[Any]) -> AsyncIterator[Any]:
    if isinstance(items, AsyncIterable):
        async for item in items:
            yield item
    else:
        for item in items:
            yield item


class Round(contextlib.AsyncExitStack):
    """The tools of a script, which are closed after it. Blocking interfaces share the scripts."""

    #: The client, the kit or the HTTP session.
    api: Any

    def __init__(self, scene: Scene) -> None:
        super().__init__()
        self.scene = scene
        #: The commands that are still running.
        self.children: list[int] = []

    async def enter(self, manager: Any) -> Any:  # noqa: ANN401  # by interface
        """Enter a context of either kind."""
        if hasattr(manager, "__aenter__"):
            return await self.enter_async_context(manager)
        return self.enter_context(manager)

    async def for_own(self, call: Callable[[str], object]) -> None:
        """Make one call for each item, in turn."""
        for name in self.scene.own:
            await _done(call(name))

    async def until_last(self, events: Any) -> None:  # noqa: ANN401  # by interface
        """Read events, or lines of text, until one is about the last user."""
        last = self.scene.last
        async for event in _each(events):
            if isinstance(event, bytes):
                if last.encode() in event:
                    return
            elif getattr(event, "user", None) == last or last in getattr(event, "users", ()):
                return
        raise AssertionError("the stream has ended")

    async def call(self, method: str, path: str, body: object = None) -> Any:  # noqa: ANN401  # JSON
        """Make a plain HTTP request."""
        async with self.api.request(method, path, json=body) as response:
            return msgspec.json.decode(await response.read() or b"null")

    async def pages(self, path: str, field: str) -> list[object]:
        """Return the items of all pages."""
        page = await self.call("GET", path)
        items: list[object] = page[field]
        while following := page.get("next"):
            page = await self.call("GET", f"{path}{'&' if '?' in path else '?'}page={following}")
            items += page[field]
        return items

    async def command(self, *words: str) -> asyncio.subprocess.Process:
        """Start `presence`."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-u", "-m", "presence_actors.cli", *words),
            f"--url=ws://{self.scene.address}",
            stdout=asyncio.subprocess.PIPE,
        )
        self.push_async_callback(_end, process)
        return process


async def _end(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.terminate()
    await process.communicate()


class Script(NamedTuple):
    """The measured part gets the result of the preparation, if there is one."""

    measured: Callable[..., object]
    preparation: Callable[[Round], object] | None = None


async def _sized(result: object, size: int, part: Callable[[Any], Any] = lambda one: one) -> None:
    """Read a result as an app would, and check that it is whole."""
    found = [item async for item in _each(part(await _done(result)))]
    assert len(found) >= size, f"only {len(found)} of {size} items"


def _client_scripts(connector: Callable[[str, str], object]) -> dict[str, Script]:
    def client(r: Round, user: str) -> Awaitable[Any]:
        return r.enter(connector(f"ws://{r.scene.address}", f"dev:{user}"))

    async def listening(r: Round) -> Any:  # noqa: ANN401  # a room of either kind
        room = await _done(r.api.observe("hall"))
        await _done(room.listen())
        return room

    async def count(r: Round) -> None:
        room = await _done(r.api.observe("hall", counts=True))
        assert room.count.users >= len(r.scene.users)

    async def read_rooms(r: Round) -> None:
        observe = r.api.observe
        if connector is blocking.connect:
            observe = partial(asyncio.to_thread, observe)
        await _sized(asyncio.gather(*map(observe, r.scene.rooms)), len(r.scene.own))

    return {
        "": Script(lambda r: client(r, r.scene.me)),
        "connect": Script(lambda r: r.for_own(partial(client, r))),
        "watch a list": Script(
            lambda r: _sized(r.api.watch(r.scene.users), len(r.scene.own), lambda w: w.statuses)
        ),
        "status change": Script(Round.until_last, lambda r: r.api.watch(r.scene.users)),
        "join rooms": Script(lambda r: r.for_own(r.api.join)),
        "room snapshot": Script(
            lambda r: _sized(r.api.observe("hall"), len(r.scene.own), lambda room: room.who())
        ),
        "read rooms": Script(read_rooms),
        "room count": Script(count),
        "room diff": Script(Round.until_last, lambda r: r.api.observe("hall")),
        "send messages": Script(lambda r, room: r.for_own(partial(room.send, "note")), listening),
        "get messages": Script(Round.until_last, listening),
        "typing": Script(Round.until_last, listening),
        "intents": Script(lambda r: r.for_own(lambda text: r.api.set_intent("dnd", text=text))),
        "activities": Script(lambda r: r.for_own(lambda name: r.api.set_activity(name, {"n": 1}))),
    }


def _kit_scripts(kit: type[Backend | AsyncBackend]) -> dict[str, Script]:
    async def changes(r: Round, **names: list[str]) -> AsyncIterator[Any]:
        """Return the stream after the present state."""
        source = r.api.changes(**names)
        r.push_async_callback(lambda: _done((getattr(source, "aclose", None) or source.close)()))
        events, awaited = _each(source), len(names.get("users") or names["rooms"])
        while awaited:
            awaited -= type(await anext(events)).__name__ in ("Status", "Snapshot")
        return events

    async def blocks(r: Round) -> None:
        await _done(r.api.block(r.scene.me, *r.scene.users))
        await _sized(r.api.blocked(r.scene.me), len(r.scene.users))

    async def triggers(r: Round) -> None:
        await r.for_own(lambda name: r.api.when_gone(name, user=r.scene.last))
        await _sized(r.api.triggers(user=r.scene.last), len(r.scene.own))
        await r.for_own(lambda name: r.api.cancel_when_gone(name, user=r.scene.last))

    def signer(r: Round) -> object:
        return kit(f"http://{r.scene.address}", key=r.scene.key, webhook_key=r.scene.key)

    return {
        "": Script(lambda r: r.enter(kit(f"http://{r.scene.address}"))),
        "watch a list": Script(lambda r: _sized(r.api.statuses(r.scene.users), len(r.scene.own))),
        "status change": Script(Round.until_last, lambda r: changes(r, users=r.scene.users)),
        "join rooms": Script(
            lambda r: r.api.publish(r.scene.me, "s", rooms={one: {} for one in r.scene.own}),
            _withdrawing,
        ),
        "room snapshot": Script(
            lambda r: _sized(r.api.room("hall"), len(r.scene.own), lambda room: room.who())
        ),
        "read rooms": Script(lambda r: _sized(r.api.read_rooms(r.scene.rooms), len(r.scene.own))),
        "room diff": Script(Round.until_last, lambda r: changes(r, rooms=["hall"])),
        "send messages": Script(lambda r: r.for_own(partial(r.api.send, "hall", "note"))),
        "intents": Script(lambda r: r.for_own(lambda user: r.api.set_intent(user, "dnd"))),
        "activities": Script(
            lambda r: r.for_own(lambda user: r.api.set_activity(user, "a", {}, until=_HOUR))
        ),
        "blocks": Script(blocks),
        "list online users": Script(lambda r: _sized(r.api.online(), len(r.scene.own))),
        "list rooms": Script(lambda r: _sized(r.api.rooms(), len(r.scene.own))),
        "triggers": Script(triggers),
        "sign tokens": Script(lambda r, own: r.for_own(partial(own.token, join=["hall"])), signer),
        "read webhooks": Script(
            lambda r, own: r.for_own(lambda _: own.read_webhook(*r.scene.webhook)), signer
        ),
    }


def _withdrawing(r: Round) -> None:
    r.callback(r.enter_context(Backend(f"http://{r.scene.address}")).withdraw, r.scene.me, "s")


def _http(r: Round) -> Awaitable[Any]:
    headers = {"Authorization": f"Bearer dev-server:{r.scene.me}"}
    url = f"http://{r.scene.address}"
    return r.enter(
        aiohttp.ClientSession(url, headers=headers, raise_for_status=True, read_bufsize=1 << 20)
    )


def _listing(path: Callable[[Scene], str], field: str) -> Script:
    return Script(lambda r: _sized(r.pages(path(r.scene), field), len(r.scene.own)))


def _requests(method: str, path: str, body: object) -> Script:
    return Script(lambda r: r.for_own(lambda name: r.call(method, path.format(name), body)))


async def _plain_blocks(r: Round) -> None:
    path, users = f"/v1/users/{r.scene.me}/hidden-from", r.scene.users
    for start in range(0, len(users), 500):
        await r.call("PATCH", path, {"add": users[start : start + 500]})
    await _sized(r.pages(path, "hidden_from"), len(users))


async def _plain_triggers(r: Round) -> None:
    user = r.scene.last
    await r.for_own(lambda name: r.call("PUT", f"/v1/triggers/{name}", {"user": user}))
    await _sized(r.pages(f"/v1/triggers?user={user}", "triggers"), len(r.scene.own))
    await r.for_own(lambda name: r.call("DELETE", f"/v1/triggers/{name}?user={user}"))


async def _stream(r: Round, kind: str, names: list[str]) -> object:
    """Open an event stream, and return its lines after the present state."""
    response = await r.enter(r.api.get(f"/v1/events?{kind}={','.join(names)}"))
    awaited = len(names)
    while awaited:
        if (line := await response.content.readuntil()).startswith(b"data:"):
            frame = msgspec.json.decode(line[5:])
            if isinstance(frame, dict) and frame.get("type") in ("status", "snap"):
                awaited -= frame.get("last", True)
    return response.content


async def _run(r: Round, *words: str) -> None:
    process = await r.command(*words)
    await process.communicate()
    assert process.returncode == 0


async def _follow(r: Round, *words: str) -> object:
    """Start a command that prints a table and then changes. Return the lines of those."""
    process = await r.command(*words)
    assert process.stdout is not None
    awaited = len(r.scene.users)
    while awaited:
        awaited -= b"user-" in await process.stdout.readuntil()
    r.children.append(process.pid)
    return process.stdout


_NOTE: Final = {"messages": [{"topic": "room:hall", "event": "note", "payload": "text"}]}

#: {interface: {feature: its script}}. The script without a name returns `Round.api`.
_ALL: Final[dict[str, dict[str, Script]]] = {
    "Python client": _client_scripts(connect),
    "blocking client": _client_scripts(blocking.connect),
    "Python kit": _kit_scripts(AsyncBackend),
    "blocking kit": _kit_scripts(Backend),
    "HTTP": {
        "": Script(_http),
        "watch a list": _listing(lambda s: f"/v1/users?ids={','.join(s.users)}", "users"),
        "join rooms": Script(
            lambda r: r.call(
                "PUT",
                f"/v1/users/{r.scene.me}/presence/s",
                {"rooms": {one: {} for one in r.scene.own}},
            ),
            _withdrawing,
        ),
        "room snapshot": _listing(lambda _: "/v1/topics/room:hall", "entries"),
        "read rooms": _listing(lambda s: f"/v1/topics?names={','.join(s.rooms)}", "rooms"),
        "send messages": _requests("POST", "/realtime/v1/api/broadcast", _NOTE),
        "intents": _requests("PUT", "/v1/users/{}/intent", {"status": "dnd"}),
        "activities": _requests("PUT", "/v1/users/{}/activities/a", {"for": "1h"}),
        "blocks": Script(_plain_blocks),
        "list online users": _listing(lambda _: "/v1/online", "users"),
        "list rooms": _listing(lambda _: "/v1/rooms", "rooms"),
        "triggers": Script(_plain_triggers),
    },
    "event stream": {
        "": Script(_http),
        "watch a list": Script(lambda r: _stream(r, "users", r.scene.users)),
        "status change": Script(Round.until_last, lambda r: _stream(r, "users", r.scene.users)),
        "room snapshot": Script(lambda r: _stream(r, "topics", ["hall"])),
        "read rooms": Script(lambda r: _stream(r, "topics", r.scene.rooms)),
        "room diff": Script(Round.until_last, lambda r: _stream(r, "topics", ["hall"])),
    },
    "command line": {
        "": Script(lambda _: None),
        "watch a list": Script(lambda r: _run(r, "watch", *r.scene.users, "--for=1ms")),
        "status change": Script(Round.until_last, lambda r: _follow(r, "watch", *r.scene.users)),
        "room snapshot": Script(lambda r: _run(r, "who", "hall")),
        "room diff": Script(Round.until_last, lambda r: _follow(r, "join", "hall", "--as=joiner")),
    },
}
SCRIPTS: Final = {interface: [*filter(None, scripts)] for interface, scripts in _ALL.items()}


class Caller:
    """Plays one script at a time. Run it in an `OwnProcess`."""

    _round: Round
    _measured: Callable[[], object]

    async def prepare(self, *, interface: str, feature: str, scene: Scene) -> None:
        """Do all that comes before the measured part."""
        self._round, script = Round(scene), _ALL[interface][feature]
        async with asyncio.timeout(_ROUND_S):
            self._round.api = await _done(_ALL[interface][""].measured(self._round))
            given = script.preparation and await _done(script.preparation(self._round))
        self._measured = partial(script.measured, self._round, *([] if given is None else [given]))

    async def measure(self) -> tuple[float, float, float]:
        """Return the CPU seconds of the measured part, and its monotonic start and end."""
        children, before, began = Processes(self._round.children), _cpu_s(), time.monotonic()
        async with asyncio.timeout(_ROUND_S):
            await _done(self._measured())
        return _cpu_s() - before + children.used().cpu_s, began, time.monotonic()

    async def end(self) -> None:
        """Close what the script has opened."""
        await self._round.aclose()


def _cpu_s() -> float:
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + ended.ru_utime + ended.ru_stime
