"""The routes of triggers, against real machines and sockets."""

import asyncio
from urllib.parse import quote

import aiohttp
import pytest
import yarl

from presence_actors.core.grants import Scope
from presence_actors.signing.tokens import mint
from tests.integration.edge.scripted import KEY
from tests.integration.quick_zone import QuickZone

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

HOOK = ("http://127.0.0.1:1/", KEY)
OURS = mint("shop", key=KEY, scopes=[Scope.TRIGGER])


async def ask(zone, method: str, rest: str = "", body: object = None, token: str = OURS):
    url = yarl.URL(f"{zone.urls[0].replace('ws:', 'http:')}/v1/triggers{rest}", encoded=True)
    headers = {"Authorization": f"Bearer {token}"}
    async with aiohttp.request(method, url, headers=headers, json=body) as response:
        return response.status, await response.json()


async def listed(zone, query: str = "", token: str = OURS) -> list[str]:
    """Return the ids on all pages, once the replica that answers has them."""
    await asyncio.sleep(0.3)
    ids, page = [], ""
    while page is not None:
        status, body = await ask(zone, "GET", f"?limit=3&{query}{page}", token=token)
        assert status == 200, body
        ids += [one["id"] for one in body["triggers"]]
        page = body["next"] and f"&page={body['next']}"
    return sorted(ids)


async def test_triggers_are_listed_in_pages_for_their_tenant_until_they_are_cancelled():
    names = [f"seat {index}/é" for index in range(10)]
    async with QuickZone(token_key=KEY, webhook=HOOK) as zone:
        for index, name in enumerate(names):
            user, room = {"user": f"user{index % 3}"}, {"room": f"table-{index % 4}"}
            body = (user | room, user, room)[index % 3] | {"after": "1h"}
            status, answer = await ask(zone, "PUT", f"/{quote(name, safe='')}", body)
            assert (status, answer["id"], answer["after_ms"]) == (200, name, 3_600_000)
        assert await listed(zone) == names
        assert await listed(zone, "user=user0") == names[::3]
        assert await listed(zone, "room=table-2") == [names[2], names[6]]
        other = mint("shop", key=KEY, scopes=[Scope.TRIGGER], namespace="other")
        assert await listed(zone, token=other) == []

        first = f"/{quote(names[0], safe='')}?user=user0&room=table-0"
        assert (await ask(zone, "DELETE", first, token=other))[0] == 200
        assert await listed(zone) == names
        assert (await ask(zone, "DELETE", first))[0] == 200
        assert await listed(zone) == names[1:]


async def test_a_cancellation_says_whether_it_has_ended_a_trigger():
    async with QuickZone(token_key=KEY, webhook=HOOK) as zone:
        await ask(zone, "PUT", "/seat", {"user": "eve", "room": "table", "after": "1h"})
        queries = ("user=eve", "user=eve&room=table", "user=eve&room=table")
        answers = [(await ask(zone, "DELETE", f"/seat?{query}"))[1] for query in queries]
    assert [one["ended"] for one in answers] == [False, True, False]


async def test_a_bad_call_gets_an_error_that_names_its_cause():
    rest_of_scopes = [one for one in Scope if one not in (Scope.TRIGGER, Scope.EXPLAIN)]
    others = mint("shop", key=KEY, scopes=rest_of_scopes)
    console = mint("shop", key=KEY, scopes=[*rest_of_scopes, Scope.EXPLAIN])
    async with QuickZone(token_key=KEY) as zone:
        for rest, body, words in (
            ("/seat", {"user": "eve"}, "a trigger needs a webhook"),
            ("/seat", {}, "a user, a room or both"),
            ("/seat", {"user": None, "room": "table"}, "user"),
            ("/seat", {"user": "eve", "after": "1s"}, "after is 1 s"),
            ("/seat", {"user": "eve", "after": "31d"}, "after is 2678400 s"),
            ("/seat", {"user": "eve", "after": "15"}, "after"),
            ("/seat", {"user": "eve", "after_s": 15}, "after_s"),
            ("/a%1Fb", {"user": "eve"}, "the trigger's id"),
            ("/" + "a" * 1_000, {"user": "eve"}, "the trigger's id"),
        ):
            status, error = await ask(zone, "PUT", rest, body)
            assert (status, words in str(error)) == (400, True), error
        assert (await ask(zone, "GET", "?page=nonsense"))[0] == 400
        for method, rest in (("GET", ""), ("PUT", "/seat"), ("DELETE", "/seat?user=eve")):
            status, error = await ask(zone, method, rest, token=others)
            assert (status, "trigger" in str(error)) == (403, True)
            status, _ = await ask(zone, method, rest, token=console)
            assert status == (200 if method == "GET" else 403)


async def test_the_triggers_of_forgotten_users_are_listed_in_pages_among_the_others():
    names = [f"seat-{index:02}" for index in range(20)]
    eraser = mint("shop", key=KEY, scopes=list(Scope))
    async with QuickZone(token_key=KEY, webhook=HOOK) as zone:
        for index, name in enumerate(names):
            await ask(
                zone, "PUT", f"/{name}", {"user": f"u{index % 4}", "room": name, "after": "1h"}
            )
        for user in ("u0", "u1", "u2"):
            url = f"{zone.urls[0].replace('ws:', 'http:')}/v1/users/{user}"
            headers = {"Authorization": f"Bearer {eraser}"}
            async with aiohttp.request("DELETE", url, headers=headers) as response:
                assert response.status == 200
        assert (await listed(zone), await listed(zone, "user=u0")) == (names, [])
        (one,) = (await ask(zone, "GET", "?id=seat-00"))[1]["triggers"]
    assert (one["user"], one["room"], one["reason"]) == (None, None, "erased")
