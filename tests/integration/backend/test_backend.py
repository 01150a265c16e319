"""Both backends against real gateways in this process."""

import asyncio
import contextlib
import datetime as dt
import inspect
import re
import subprocess
import sys
import time
from functools import partial
from types import SimpleNamespace

import aiohttp
import pytest

from presence_actors import (
    Connected,
    Interrupted,
    Join,
    Leave,
    Message,
    SessionLost,
    Status,
    connect,
)
from presence_actors.backend import AsyncBackend, Backend, RequestRefused
from presence_actors.backend.gateways import Call
from presence_actors.config import AbuseLimits
from presence_actors.core.grants import Scope
from presence_actors.embedded import Server
from presence_actors.errors import PresenceError, UsageError
from presence_actors.signing.tokens import mint
from presence_actors.wire.peer import SLICE_SUBJECT
from tests.integration.quick_zone import QuickZone
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

KEY = b"k" * 32
ODD = ["a,b", "😀,%2C", "a/b?c#d", "..", "a+b c", "%41", "{x}", "&ids=y", "Zoe\u0308"]


async def call(function, *arguments, **keywords):
    """Call a method of either backend, without blocking the cluster's loop."""
    result = await asyncio.to_thread(function, *arguments, **keywords)
    return await result if inspect.isawaitable(result) else result


async def following(events):
    return await (anext(events) if inspect.isasyncgen(events) else call(next, events))


async def listed(online):
    is_async = hasattr(online, "__aiter__")
    return [one async for one in online] if is_async else await call(list, online)


async def eventually(holds):
    async with asyncio.timeout(20):
        while not await holds():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def running(kind):
    async with QuickZone(token_key=KEY) as cluster, contextlib.AsyncExitStack() as stack:
        backend = kind(cluster.urls, key=KEY)
        if kind is Backend:
            stack.enter_context(backend)
        else:
            await stack.enter_async_context(backend)
        yield cluster, backend


both = pytest.mark.parametrize("kind", [Backend, AsyncBackend])


@both
def test_2500_ids_with_commas_and_emoji_come_back_whole(kind):
    users = [*ODD, *(f"{n},😀" for n in range(2_500 - len(ODD)))]

    async def story():
        async with running(kind) as (_, backend):
            present = [*ODD, users[-1]]
            await asyncio.gather(*(call(backend.publish, user, "door") for user in present))

            async def has_all():
                return await call(backend.absent, present) == []

            await eventually(has_all)
            statuses = await call(backend.statuses, users)
            assert list(statuses) == users
            assert [user for user, one in statuses.items() if one.status == "online"] == present
            names = {one.user for one in await listed(backend.online())}
            assert names == {statuses[user].user for user in present}

    asyncio.run(story())


@both
async def test_each_command_has_its_effect(kind):
    async with running(kind) as (cluster, backend):
        token = backend.token("bob", users=[], token_id="t1")
        async with connect(cluster.urls[0], token) as bob:
            session = await call(backend.publish, "ann", "a", rooms={"x/y": {}}, lease_s=9)
            assert session.lease_ms == 9_000
            permit = backend.permit("bob", users=["ann"], join=["x/y"])
            shown = await bob.watch(["ann"], permit=permit)
            await bob.join("x/y")
            assert list((await call(backend.room, "x/y")).who()) == ["ann", "bob"]

            async def sees(status):
                async with asyncio.timeout(20):
                    return await anext(one async for one in shown if one.status == status)

            soon = dt.timedelta(minutes=1)
            await call(backend.set_intent, "ann", "dnd", text="in class", until=soon)
            assert (await sees("dnd")).text == "in class"
            await call(backend.block, "ann", "bob", "eve")
            await sees("offline")
            await call(backend.unblock, "ann", "bob")
            await sees("dnd")
            assert await call(backend.blocked, "ann") == ["eve"]
            await call(backend.set_intent, "ann")
            await sees("online")
            await call(backend.withdraw, "ann", "a")
            await sees("offline")

            events = bob.events()
            await call(backend.revoke, "bob", room="x/y", users=["ann"])
            ended = (one.topic async for one in events if hasattr(one, "action"))
            assert {"room:x/y", "user:ann"} <= {await anext(ended) for _ in range(3)}
            await ended.aclose()
            await call(backend.kick, "bob", reason="go & sleep")
            with pytest.raises(SessionLost, match="go & sleep"):
                [one async for one in events]
        await call(backend.revoke_token, "t1", until=dt.timedelta(hours=1))
        with pytest.raises(UsageError, match="revoked"):
            await connect(cluster.urls[0], token).open()
        with pytest.raises(RequestRefused, match="status"):
            await call(backend.set_intent, "ann", "asleep")
        with pytest.raises(RequestRefused, match="give the key"):
            await call(kind(cluster.urls, key=b"x" * 32).absent, ["ann"])
        assert (await call(backend.forget, "ann")).done
        assert await call(backend.blocked, "ann") == []


@both
async def test_changes_and_calls_go_on_when_their_gateway_dies(kind):
    async with running(kind) as (cluster, backend):
        events = backend.changes(rooms=["x"], users=["ann"])

        async def first(wanted, **fields):
            while True:
                event = await following(events)
                if isinstance(event, wanted) and all(
                    getattr(event, name) == value for name, value in fields.items()
                ):
                    return event

        async with connect(cluster.urls[1], backend.token("ann")) as ann, asyncio.timeout(20):
            await first(Status, status="online")
            room = await ann.join("x")
            await first(Join)
            assert await call(backend.absent, ["ann"]) == []
            await cluster.kill_gateway(0)
            await first(Interrupted)
            await room.leave()
            await first(Connected, gateway=backend.urls[1], resumed=True)
            assert (await first(Leave)).user == "ann"
            assert await call(backend.absent, ["ann"]) == []
        await call(events.close if kind is Backend else events.aclose)


def test_pages_of_the_online_users_continue_at_any_gateway_and_replica(monkeypatch):
    monkeypatch.setattr("presence_actors.core.limits.SCANNED_ROWS_MAX", 3)
    monkeypatch.setattr("presence_actors.edge.http.queries.QUERY_ENTRIES_MAX", 7)
    users = [f"u,{n}" for n in range(30)]

    async def story():
        async with running(AsyncBackend) as (cluster, backend), aiohttp.ClientSession() as http:
            await backend.set_intent("ghost", "invisible")
            await backend.set_intent(users[0], "away")
            await AsyncBackend(cluster.urls, key=KEY, namespace="shop").publish("tenant", "door")
            everybody = [*users, "ghost"]
            await asyncio.gather(*(backend.publish(u, "a", rooms={"x": {}}) for u in everybody))
            await backend.publish(users[1], "b")
            await backend.block(users[2], "lister")

            async def get(gateway, scopes=(Scope.LIST,), **query):
                headers = {"Authorization": f"Bearer {mint('lister', key=KEY, scopes=scopes)}"}
                url = f"{backend.urls[gateway]}/v1/online"
                async with http.get(url, params=query, headers=headers) as response:
                    return await response.json()

            async def both_replicas_have_all():
                counts = [await AsyncBackend(url, key=KEY).count_online() for url in cluster.urls]
                return all(one.by_status == {"away": 1, "online": 29} for one in counts)

            await eventually(both_replicas_have_all)
            pages = [await get(0, limit=4)]
            while pages[-1]["next"]:
                pages.append(await get(len(pages) % 2, limit=4, page=pages[-1]["next"]))
            assert sorted(one["user"] for page in pages for one in page["users"]) == sorted(users)
            assert [len(page["users"]) for page in pages] == [*7 * [4], 2]
            assert len((await backend.room("x")).entries) == 30

            # A silent worker answers no question for a slice.
            del cluster.workers[0].process.inquiries._handlers[SLICE_SUBJECT]
            online = backend.online()
            statuses = {one.user: one async for one in online}
            assert (statuses, online.complete) == (await backend.statuses(users), True)
            del cluster.workers[1].process.inquiries._handlers[SLICE_SUBJECT]
            assert (await listed(online), online.complete) == ([], False)
            assert (await get(0))["missing"] == [0, 1, 2, 3]

            assert (await get(0, scopes=[Scope.READ]))["code"] == "forbidden"
            await backend.revoke("lister")
            await backend.publish("later", "a")
            monkeypatch.setattr("presence_actors.signing.tokens.time", Earlier)
            assert "revoked" in (await get(0))["message"]

    asyncio.run(story())


class Earlier:
    @staticmethod
    def time():
        return dt.datetime.now(dt.UTC).timestamp() - 60


FORKING = """
import os, sys
from concurrent.futures import ThreadPoolExecutor
from presence_actors.backend import Backend
backend = Backend(sys.argv[1])
backend.absent(["first"])
child = os.fork()
names = [[f"{child}-{n}"] for n in range(40)]
with ThreadPoolExecutor(4) as threads:
    assert list(threads.map(backend.absent, names)) == names
assert not child or os.wait()[1] == 0
"""


def test_threads_and_a_forked_child_share_one_backend():
    async def story():
        async with QuickZone(nodes=1) as cluster:
            command = [sys.executable, "-W", "error", "-c", FORKING, cluster.urls[0]]
            return await call(subprocess.run, command, cwd=ROOT, capture_output=True, timeout=60)

    done = asyncio.run(story())
    assert (done.returncode, done.stderr) == (0, b"")


@both
async def test_a_new_text_keeps_a_user_invisible(kind):
    async with running(kind) as (_, backend):
        assert (await call(backend.intent, "ann")).status == ""
        await call(backend.publish, "ann", "door")
        await call(backend.set_intent, "ann", "invisible", emoji="x", until=4 * 10**12)
        await call(backend.update_intent, "ann", text="lunch")
        own = await call(backend.intent, "ann")
        assert (own.status, own.text, own.emoji, own.until) == ("invisible", "lunch", "x", 4e12)
        shown = (await call(backend.statuses, ["ann"]))["ann"]
        assert (shown.status, shown.text) == ("offline", "")


async def test_a_user_s_token_opens_only_the_own_intent_and_shares_the_socket_s_quota():
    async with (
        QuickZone(token_key=KEY, abuse=AbuseLimits(user_requests=3)) as cluster,
        aiohttp.ClientSession() as http,
    ):
        backend = AsyncBackend(cluster.urls, key=KEY)
        ann = backend.token("ann", users=[])

        async def ask(method, token, **body):
            url, headers = (
                f"{backend.urls[0]}/v1/users/ann/intent",
                {"Authorization": f"Bearer {token}"},
            )
            async with http.request(method, url, json=body, headers=headers) as response:
                found = await response.json()
                return (found["status"], found["text"]) if response.ok else response.status

        for other in (backend.token("bob"), backend.token("ann", ephemeral=True)):
            assert {await ask(one, other) for one in ("GET", "PUT", "PATCH", "DELETE")} == {403}
        async with connect(cluster.urls[0], ann) as client:
            await client.set_intent("dnd")
        assert await ask("PUT", ann, status="invisible") == ("invisible", "")
        assert await ask("PATCH", ann, text="x" * 141) == await ask("PATCH", ann, status="") == 400
        assert await ask("PATCH", ann, text="lunch") == ("invisible", "lunch")
        assert await ask("DELETE", ann) == 429
        assert await ask("GET", ann) == ("invisible", "lunch")
        assert await ask("GET", mint("ann", key=KEY, namespace="shop")) == ("", "")
        await backend.revoke("ann")
        assert await ask("GET", ann) == 401


async def test_messages_privacy_and_single_kicks_work_in_a_closed_cluster():
    async with Server(closed=True) as server, asyncio.timeout(20):
        backend, token = server.backend.as_async(), server.token("ann", join=["x/y"])
        async with connect(server.url, token) as ann:
            await (await ann.join("x/y")).listen()
            events = ann.events()
            await backend.send("x/y", "notice", [1])
            while not isinstance(message := await anext(events), Message):
                pass
            assert (message.event, message.payload, message.user) == ("notice", [1], None)
            await backend.publish("ann", "door")
            await backend.kick("ann", ref=(await backend.room("x/y")).entries[0].ref)
            with pytest.raises(SessionLost):
                [one async for one in events]
        assert (await backend.explain("ann", watcher="bob"))["watcher"] == "bob"
        assert await backend.absent(["ann"]) == []
        await backend.set_privacy("ann", last_seen="nobody")
        assert (await backend.privacy("ann")).last_seen == "nobody"
        await backend.revoke_all()
        with pytest.raises(UsageError, match="revoked"):
            await connect(server.url, token).open()
        assert await backend.forgotten("ann") is None
        assert await backend.forget("ann") == await backend.forgotten("ann")


@pytest.mark.parametrize("ahead_s", [5, -5])
@pytest.mark.parametrize("command", ["kick", "forget"])
async def test_a_logout_goes_by_the_clock_that_signs_the_tokens(command, ahead_s, monkeypatch):
    async with running(AsyncBackend) as (cluster, backend):
        now = time.time() + ahead_s
        clock = SimpleNamespace(time=lambda: now, monotonic=time.monotonic)
        for module in ("signing.tokens", "backend.calls", "backend.gateways"):
            monkeypatch.setattr(f"presence_actors.{module}.time", clock)
        old = backend.token("ann")
        now += 1
        await (backend.kick("ann", revoke=True) if command == "kick" else backend.forget("ann"))
        now += 1
        with pytest.raises(UsageError, match="revoked"):
            async with connect(cluster.urls[0], old):
                pass
        async with connect(cluster.urls[0], backend.token("ann")) as ann:
            await ann.join("x")
            assert list((await backend.room("x")).who()) == ["ann"]


@both
async def test_a_command_that_the_network_held_back_ends_no_later_session(kind, monkeypatch):
    held = asyncio.Queue()

    async def hold(reader, writer):
        held.put_nowait(await reader.read())  # Until the kit gives up.
        writer.close()

    monkeypatch.setattr("presence_actors.backend.calls.Call", partial(Call, silence_s=0.5))
    async with (
        running(kind) as (cluster, backend),
        await asyncio.start_server(hold, "127.0.0.1", 0) as slow,
    ):
        first = f"http://127.0.0.1:{slow.sockets[0].getsockname()[1]}"
        await call(kind([first, cluster.urls[1]], key=KEY).withdraw, "ann", "door")
        await call(backend.publish, "ann", "door")
        reader, writer = await asyncio.open_connection(
            *cluster.urls[0].removeprefix("ws://").split(":")
        )
        with contextlib.closing(writer):
            writer.write(await held.get())
            assert b" 503 " in await reader.readline()
        assert await call(backend.absent, ["ann"]) == []


async def test_the_manuals_token_and_permits_open_only_friends_and_one_room(monkeypatch):
    create, sign, *_ = re.findall(r"(?s)```python\n(.*?)```", text_of(ROOT / "docs/backend.md"))
    keys, app = {"token_key": "t" * 32, "webhook_key": "w" * 32}, {}
    for name, key in keys.items():
        monkeypatch.setenv(name.upper(), key)
    exec(create + sign, app)  # noqa: S102
    token = app["token_of"]("ann")
    async with Server(closed=True, **keys) as server, connect(server.url, token) as ann:
        await ann.watch(["ben"], permit=app["friends_permit"]("ann", ["ben"]))
        await ann.join("a", permit=app["room_permit"]("ann", "a"))
        with pytest.raises(PresenceError, match="ann may not join b"):
            await ann.join("b")
        with pytest.raises(PresenceError, match=r"ann may not .*cho"):
            await ann.watch(["cho"])
