"""The list of occupied rooms, and the read of many rooms, at real gateways in this process."""

import asyncio
import contextlib

import aiohttp
import pytest
import yarl

from presence_actors.backend import AsyncBackend, Backend, RoomCount
from presence_actors.core.grants import Scope
from presence_actors.signing.tokens import mint
from presence_actors.wire.peer import ROOMS_SUBJECT
from tests.integration.backend.test_backend import KEY, ODD, both, call, eventually, listed, running

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

LISTER = mint("lister", key=KEY, scopes=[Scope.LIST])


@contextlib.asynccontextmanager
async def getter(url):
    """Yield a function that returns the status and the body of a GET."""
    async with aiohttp.ClientSession() as http:

        async def get(path, token, **headers):
            headers = {"Authorization": f"Bearer {token}", **headers}
            async with http.get(yarl.URL(url + path, encoded=True), headers=headers) as response:
                get.etag = response.headers.get("ETag")
                return response.status, await response.json(content_type=None)

        yield get


async def until_both_list(cluster, devices):
    async def both_have_all():
        lists = [await listed(AsyncBackend(url, key=KEY).rooms()) for url in cluster.urls]
        return all(sum(one.devices for one in rooms) == devices for rooms in lists)

    await eventually(both_have_all)


@both
async def test_listed_rooms_can_be_read_by_their_names_however_odd(kind, monkeypatch):
    monkeypatch.setattr("presence_actors.edge.http.queries.QUERY_ENTRIES_MAX", 2)
    names = [*ODD, "room:user:42", "room:room:1"]
    async with running(kind) as (cluster, backend):
        await call(backend.publish, "ann", "a", rooms={name: {} for name in names})
        for user, device in ("ab", "ba", "bb", "ca"):
            await call(backend.publish, user, device, rooms={"a,b": {}})
        await until_both_list(cluster, len(names) + 4)

        rooms = backend.rooms(prefix="a,")
        assert (await listed(rooms), rooms.complete) == ([RoomCount("a,b", 4, 5)], True)
        found = [one.room for one in await listed(backend.rooms())]
        assert len(set(found)) == len(names)
        assert all(one.who()["ann"] for one in (await call(backend.read_rooms, found)).values())

        asked = [*names, "room:a,b", *(f"empty-{n}" for n in range(600))]
        states = await call(backend.read_rooms, asked)
        assert list(states) == asked
        assert states["a,b"] == states["room:a,b"] == await call(backend.room, "a,b")
        assert sum(len(one.entries) for one in states.values()) == len(names) + 4 + 5
        assert {one.quality for one in states.values()} == {"complete"}


async def test_the_list_needs_its_scope_keeps_to_its_tenant_and_trusts_no_older_worker():
    async with running(AsyncBackend) as (cluster, backend), getter(backend.urls[0]) as get:
        shop = AsyncBackend(cluster.urls, key=KEY, namespace="shop")
        await shop.publish("ann", "a", rooms={"till": {}})
        await backend.publish("ann", "a", rooms={"shared": {}, "alone": {}})
        await backend.publish("bob", "a", rooms={"shared": {}})
        await until_both_list(cluster, 3)
        await backend.set_intent("ann", "invisible")
        await until_both_list(cluster, 1)
        rooms = backend.rooms()
        assert (await listed(rooms), rooms.complete) == ([RoomCount("shared", 1, 1)], True)
        assert await listed(shop.rooms()) == [RoomCount("till", 1, 1)]

        assert (await get("/v1/rooms", mint("x", key=KEY, scopes=[Scope.READ])))[0] == 403
        for wrong in ("prefix=%0A", f"prefix={'x' * 129}", "page=", "limit=0", "names=a"):
            status, body = await get(f"/v1/rooms?{wrong}", LISTER)
            assert (status, wrong.partition("=")[0] in body["message"]) == (400, True)

        # This worker answers only the question for the online users.
        del cluster.workers[0].process.inquiries._handlers[ROOMS_SUBJECT]
        assert (await listed(rooms), rooms.complete) == ([RoomCount("shared", 1, 1)], True)
        del cluster.workers[1].process.inquiries._handlers[ROOMS_SUBJECT]
        assert (await listed(rooms), rooms.complete) == ([], False)
        assert (await get("/v1/rooms", LISTER))[1]["missing"] == [0, 1, 2, 3]


async def test_a_read_of_many_rooms_has_the_rules_of_a_read_of_one(monkeypatch):
    monkeypatch.setattr("presence_actors.edge.http.queries.QUERY_SHARED_ENTRIES_MAX", 4)
    async with running(Backend) as (cluster, kit), getter(kit.urls[0]) as get:
        backend = kit.as_async()
        crowd = (backend.publish(user, "a", rooms={"big": {}}) for user in "uvwxyz")
        await asyncio.gather(*crowd, backend.publish("ann", "a", rooms={"small": {}}))
        await backend.publish("bob", "a", rooms={"small": {}})
        await backend.block("ann", "eve")
        await until_both_list(cluster, 8)
        eve, path = backend.token("eve", watch=["big"]), "/v1/topics?names=big,small&names=big"

        status, body = await get(path, eve)
        assert (status, body["target"], body["action"]) == (403, "room:small", "watch")
        permit = {"Presence-Permit": backend.permit("eve", watch=["small"])}
        big, small = (await get(path, eve, **permit))[1]["rooms"]
        assert (len(big["entries"]), big["next"]) == (2, big["entries"][-1]["ref"])
        assert ([one["key"] for one in small["entries"]], small["next"]) == (["bob"], None)
        assert (await get(path, eve, **permit, **{"If-None-Match": get.etag}))[0] == 304

        for query, code in (
            ("", "bad_frame"),
            ("names=big,", "bad_frame"),
            ("names=big&cursor=x", "bad_frame"),
            ("names=user:ann", "forbidden"),
            (f"names={','.join(map(str, range(501)))}", "too_many"),
        ):
            assert (await get(f"/v1/topics?{query}", eve))[1]["code"] == code
