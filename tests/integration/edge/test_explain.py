"""`GET /v1/explain` and `presence explain`, against real machines and sockets."""

import asyncio
import json

import aiohttp
import pytest

from presence_actors import connect
from presence_actors.core.grants import Scope
from presence_actors.signing.tokens import mint
from tests.integration.client.test_user_commands import presence, run
from tests.integration.edge.scripted import KEY, Gateway
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets

OPERATOR = mint("operator", key=KEY, scopes=[Scope.EXPLAIN])


async def request(url: str, path: str, token: str | None, body: object = None):
    headers = {} if token is None else {"Authorization": f"Bearer {token}"}
    method, address = "GET" if body is None else "POST", url.replace("ws:", "http:") + path
    async with aiohttp.request(method, address, headers=headers, json=body) as response:
        return response.status, await response.json()


async def explained(url: str, rule: str, token: str = OPERATOR) -> dict:
    """Return the explanation of alice once this rule decides."""
    while True:
        status, body = await request(url, "/v1/explain?user=alice", token)
        assert status == 200, body
        if body["rule"] == rule:
            return body
        await asyncio.sleep(0.05)


@pytest.mark.slow
def test_s_invis_only_the_scope_explain_reveals_a_user_and_only_in_its_namespace():
    async def scenario() -> None:
        async with (
            QuickZone(token_key=KEY) as cluster,
            connect(cluster.urls[0], mint("alice", key=KEY)) as alice,
        ):
            url, path = cluster.urls[1], "/v1/explain?user=alice"
            await alice.set_intent("invisible")
            found = await explained(url, "invisible")
            assert [one["gateway"] for one in found["entries"]] == ["a/g0"]

            others = mint("shop", key=KEY, scopes=[one for one in Scope if one != Scope.EXPLAIN])
            for token, status in ((None, 401), (mint("alice", key=KEY), 403), (others, 403)):
                assert (await request(url, path, token))[0] == status

            foreign = mint("operator", key=KEY, scopes=[Scope.EXPLAIN], namespace="other")
            found = await explained(url, "no_entry", foreign)
            assert (found["entries"], found["transitions"], found["intent"]) == ([], [], None)

            await request(url, "/v1/revocations", others, {"user": "operator"})
            while (await request(url, path, OPERATOR))[0] != 401:  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    run(scenario)


def test_an_open_gateway_asks_for_the_token_of_an_app_server():
    async def scenario() -> None:
        async with Gateway() as gateway:
            for token, status in ((None, 401), ("dev:eve", 403), ("dev-server:x", 200)):
                assert (await request(gateway.url, "/v1/explain?user=a", token))[0] == status
            for query in ("", "user=", "user=a&user=b", "user=a&watcher=", "user=a%0A"):
                status, _ = await request(gateway.url, f"/v1/explain?{query}", "dev-server:x")
                assert status == 400, query

    run(scenario)


def test_a_fifth_explanation_at_once_is_refused():
    async def scenario() -> None:
        may_answer = asyncio.Event()

        async def ask_seats(_subject: str, _question: bytes) -> dict[str, bytes | None]:
            await may_answer.wait()
            return {"a/w0": b"not a report"}

        async with Gateway(key=KEY, ask_seats=ask_seats) as gateway:
            asks = [request(gateway.url, "/v1/explain?user=a", OPERATOR) for _ in range(5)]
            answers = asyncio.as_completed(asks)
            assert (await next(answers))[0] == 503
            may_answer.set()
            assert [(await one)[1]["unanswered"] for one in answers] == 4 * [["a/w0"]]

    run(scenario)


@pytest.mark.slow
def test_the_command_tells_the_story_and_skips_a_dead_gateway():
    async def scenario() -> None:
        async with (
            QuickZone(nodes=3) as cluster,
            connect(cluster.urls[1], "dev:alice", device="phone") as alice,
        ):
            await alice.join("lobby")
            await alice.set_intent("dnd", until=4_000_000_000_000)
            await explained(cluster.urls[2], "intent", "dev-server:x")
            await asyncio.gather(cluster.kill_gateway(0), cluster.workers[0].close())
            urls = ("--url", cluster.urls[0], "--url", cluster.urls[2])
            text, data = await asyncio.gather(
                presence("explain", "alice", "--as", "bob", *urls, TZ="UTC"),
                presence("explain", "alice", "--json", *urls),
            )
        assert (text.status, text.err) == (0, "")
        assert text.out.startswith("alice shows as dnd to bob: the user's intent overrides")
        (entry,) = json.loads(data.out)["entries"]
        for words in (
            f"phone {entry['ref']} at a/g1: online, decides",
            "last heard",
            "in room:lobby",
            "intent set to dnd until 2096-10-02 07:06:40",
            "The history reaches back to",
            "No answer from a/g0",
        ):
            assert words in text.out

    run(scenario)
