"""Permissions, permits, blocks and revocations over real HTTP, on a cluster with two gateways."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import jwt
import pytest

from presence_actors.config import Knobs
from presence_actors.core.grants import Scope
from presence_actors.edge.http.calls import PERMITS_MAX
from presence_actors.edge.routes import ROUTES
from presence_actors.signing.tokens import mint, mint_permit
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Gateway
from tests.integration.edge.test_openapi import FINE
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets

SERVER = mint("shop", key=KEY, scopes=list(Scope))
ALICE = mint("alice", key=KEY)
BOB = mint("bob", key=KEY)
#: Bob's token for the lobby and the user carol only.
LIMITED = mint("bob", key=KEY, join=["lobby"], users=["carol"])
FRIENDS = mint_permit("bob", key=KEY, users=["alice"])
TEAM = mint_permit("bob", key=KEY, join=["team"])


class Api:
    """Sends requests to a cluster: commands to its first gateway, and reads to its second."""

    def __init__(self, cluster: QuickZone, http: aiohttp.ClientSession) -> None:
        self._urls = [url.replace("ws:", "http:") for url in cluster.urls]
        self._http = http

    def send(
        self, request: str, body: object = None, token: str = SERVER, permits: Sequence[str] = ()
    ) -> Any:
        method, path = request.split()
        headers = [("Authorization", f"Bearer {token}"), *(("Presence-Permit", p) for p in permits)]
        url = self._urls[method == "GET"] + path
        return self._http.request(method, url, json=body, headers=headers)

    async def ask(self, request: str, body: object = None, **caller: Any) -> tuple[int, Any]:
        """Return the status and the body, which is None for a stream."""
        async with self.send(request, body, **caller) as response:
            is_json = response.content_type == "application/json"
            return response.status, await response.json() if is_json else None

    async def done(self, request: str, body: object = None, **caller: Any) -> Any:
        status, result = await self.ask(request, body, **caller)
        assert status == 200, result
        return result

    async def until(self, request: str, holds: Callable[[Any], object], **caller: Any) -> Any:
        """Repeat a request until its body satisfies a condition."""
        async with asyncio.timeout(STEP_SECONDS):
            while not holds(body := (await self.ask(request, **caller))[1]):  # noqa: ASYNC110  # polls
                await asyncio.sleep(0.02)
        return body

    async def until_status(self, user: str, status: str, **caller: Any) -> Any:
        request = f"GET /v1/users?ids={user}"
        body = await self.until(request, lambda b: b["users"][0]["status"] == status, **caller)
        return body["users"][0]

    async def until_revoked(self, token: str) -> None:
        """Wait until both gateways refuse a token."""
        for request in ("GET /v1/users?ids=x", "DELETE /v1/heartbeat?session=x"):
            await self.until(request, lambda body: body.get("code") == "unauthorized", token=token)


@asynccontextmanager
async def cluster_api() -> AsyncIterator[Api]:
    async with QuickZone(knobs=Knobs(), token_key=KEY) as cluster, aiohttp.ClientSession() as http:
        yield Api(cluster, http)


async def next_event(stream: aiohttp.ClientResponse, kind: str) -> Any:
    """Skip to the next event of this kind, and return its data."""
    async with asyncio.timeout(STEP_SECONDS):
        await stream.content.readuntil(f"event: {kind}\ndata: ".encode())
        return json.loads(await stream.content.readline())


def issued_ago(seconds: int, user: str, **claims: object) -> str:
    now = int(time.time())
    times = {"iat": now - seconds, "exp": now + 600}
    return jwt.encode({"sub": user, "aud": "presence", **times, **claims}, KEY, algorithm="HS256")


@pytest.mark.slow
async def test_a_missing_permission_is_named_and_a_permit_supplies_it() -> None:
    beat = {"session": "door", "rooms": {"lobby": {}, "team": {}}}
    cases = [
        ("GET /v1/topics/team", None, "room:team", "watch"),
        ("GET /v1/users?ids=carol,alice", None, "user:alice", "watch"),
        ("GET /v1/events?topics=lobby,team", None, "room:team", "watch"),
        ("GET /v1/events?users=alice", None, "user:alice", "watch"),
        ("POST /v1/heartbeat", beat, "room:team", "join"),
    ]

    async with cluster_api() as api:
        for request, body, topic, action in cases:
            for permits in ([FRIENDS, TEAM], [f"{FRIENDS}, {TEAM}"]):
                await api.done(request, body, token=LIMITED, permits=permits)
            status, error = await api.ask(request, body, token=LIMITED)
            assert (status, error["code"]) == (403, "forbidden"), request
            assert (error["target"], error["action"]) == (topic, action)
        in_url = f"topics=team&users=alice&permit={TEAM}&permit={FRIENDS}"
        async with api.send(f"GET /v1/events?{in_url}", token=LIMITED) as stream:
            assert (await next_event(stream, "snap"))["topic"] == "room:team"
        assert (await api.ask(f"GET /v1/topics/team?permit={TEAM}", token=LIMITED))[0] == 400


async def test_a_bad_permit_is_refused_with_the_cause() -> None:
    cases = [
        (mint_permit("eve", key=KEY, join=["team"]), 403, "same sub and ns"),
        (mint_permit("bob", key=KEY, namespace="other", join=["team"]), 403, "same sub and ns"),
        (mint_permit("bob", key=b"x" * 32, join=["team"]), 403, "permit is not valid"),
        (LIMITED, 403, "presence-permit"),
        (",".join(map(str, range(PERMITS_MAX + 1))), 400, f"at most {PERMITS_MAX}"),
    ]

    async with Gateway(key=KEY) as gateway:
        for permit, expected, cause in cases:
            status, error, _ = await gateway.get(
                "/v1/topics/team", Authorization=f"Bearer {LIMITED}", Presence_Permit=permit
            )
            assert status == expected
            assert cause in error["message"]
        assert (await gateway.get("/v1/topics/team", Authorization=f"Bearer {TEAM}"))[0] == 401
        assert gateway.machine.events == []


@pytest.mark.slow
async def test_a_cache_does_not_reuse_an_answer_without_its_permit() -> None:
    async with cluster_api() as api, api.send("GET /v1/topics/team") as response:
        assert "Presence-Permit" in ",".join(response.headers.getall("Vary"))


async def test_counters_need_the_read_scope() -> None:
    reader = mint("monitor", key=KEY, scopes=[Scope.READ], users=[])

    async with cluster_api() as api:
        for token, may in ((LIMITED, False), (BOB, True), (reader, True)):
            assert (await api.ask("GET /v1/stats", token=token))[0] == (200 if may else 403)
            assert ("machine" in await api.done("GET /readyz", token=token)) == (token is reader)


@pytest.mark.slow
async def test_a_block_hides_a_user_from_one_watcher_until_it_is_lifted() -> None:
    async with cluster_api() as api:
        await api.done("PUT /v1/users/alice/presence/desk", {"rooms": {"lobby": {}}})
        await api.until_status("alice", "online", token=BOB)
        block = {"user": "alice", "watcher": "bob", "hidden": True}
        assert await api.done("PUT /v1/users/alice/hidden-from/bob") == block
        await api.until_status("alice", "offline", token=BOB)
        assert (await api.done("GET /v1/topics/lobby", token=BOB))["entries"] == []
        await api.until("GET /v1/topics/lobby", lambda room: room["entries"])
        lifted = await api.done("DELETE /v1/users/alice/hidden-from/bob")
        assert lifted == {**block, "hidden": False}
        await api.until_status("alice", "online", token=BOB)
        assert (await api.ask("PUT /v1/users/alice/hidden-from/alice"))[0] == 400


@pytest.mark.slow
async def test_blocks_change_in_bulk_and_are_listed_at_another_gateway() -> None:
    path = "/v1/users/alice/hidden-from"

    async with cluster_api() as api:
        assert await api.done(f"GET {path}") == {"user": "alice", "hidden_from": []}
        await api.done(f"PATCH {path}", {"add": ["eve", "bob"]})
        changed = await api.done(f"PATCH {path}", {"add": ["a/b"], "remove": ["bob", "never"]})
        assert changed == {"user": "alice", "added": ["a/b"], "removed": ["bob", "never"]}
        await api.until(f"GET {path}", lambda body: body["hidden_from"] == ["a/b", "eve"])
        await api.done(f"DELETE {path}/a%2Fb")
        await api.until(f"GET {path}", lambda body: body["hidden_from"] == ["eve"])


@pytest.mark.slow
async def test_last_seen_is_for_everybody_or_nobody() -> None:
    path, alice = "/v1/users/alice/privacy", "GET /v1/users?ids=alice"

    async with cluster_api() as api:
        assert await api.done(f"GET {path}") == {"user": "alice", "last_seen": "everybody"}
        await api.done("PUT /v1/users/alice/presence/desk", {})
        await api.done("DELETE /v1/users/alice/presence/desk")
        await api.until(alice, lambda body: "last_seen" in body["users"][0], token=BOB)
        private = await api.done(f"PUT {path}", {"last_seen": "nobody"})
        assert private == {"user": "alice", "last_seen": "nobody"}
        await api.until(f"GET {path}", private.__eq__)
        await api.until(alice, lambda body: "last_seen" not in body["users"][0], token=BOB)
        await api.done(f"PUT {path}", {"last_seen": "everybody"})
        await api.done("PUT /v1/users/alice/presence/phone", {})
        await api.done("DELETE /v1/users/alice/presence/phone")
        await api.until(alice, lambda body: "last_seen" in body["users"][0], token=BOB)
        assert (await api.ask(f"PUT {path}", {"last_seen": "friends"}))[0] == 400


@pytest.mark.slow
async def test_every_route_that_takes_a_token_refuses_a_revoked_one() -> None:
    stolen = mint("shop", key=KEY, scopes=list(Scope), token_id="stolen")
    revocation = {"jti": "stolen", "exp": int(time.time()) + 3_600}

    async with cluster_api() as api:
        assert await api.done("POST /v1/revocations", revocation) == revocation
        await api.until_revoked(stolen)
        for operation in ROUTES:
            if operation.scope:
                url, body = FINE[operation.method, operation.path]
                request = f"{operation.method.upper()} {url}"
                status, error = await api.ask(request, body, token=stolen)
                assert status == 401, request
                assert error["code"] == "unauthorized"
        assert "machine" not in await api.done("GET /readyz", token=stolen)
        await api.done("GET /v1/topics/lobby")


@pytest.mark.slow
@pytest.mark.parametrize("user", [{"user": "bob"}, {}])
async def test_a_revocation_spares_later_tokens(user: dict[str, str]) -> None:
    async with cluster_api() as api:
        revocation = {**user, "issued_before": int(time.time()) - 100}
        fresh = issued_ago(0, "shop", scope=Scope.REVOKE)
        assert await api.done("POST /v1/revocations", revocation, token=fresh) == revocation
        await api.until_revoked(issued_ago(200, "bob"))
        await api.done("GET /v1/topics/lobby", token=issued_ago(50, "bob"))
        status, _ = await api.ask("GET /v1/topics/lobby", token=issued_ago(200, "alice"))
        assert status == (200 if user else 401)


async def test_a_stream_loses_a_revoked_room_and_ends_with_its_token() -> None:
    async with (
        cluster_api() as api,
        api.send("GET /v1/events?topics=lobby,team", None, LIMITED, [TEAM]) as stream,
    ):
        await next_event(stream, "snap")
        revocation = {"user": "bob", "room": "te*", "users": ["eve"]}
        assert (await api.done("POST /v1/revocations", revocation))["users"] == ["eve"]
        lost = await next_event(stream, "err")
        assert (lost["code"], lost["target"]) == ("forbidden", "room:team")
        assert (await api.ask("GET /v1/users?ids=eve", token=BOB))[0] == 403
        assert (await api.ask("GET /v1/topics/team", token=LIMITED, permits=[TEAM]))[0] == 403
        await api.done("PUT /v1/users/alice/presence/desk", {"rooms": {"lobby": {}}})
        assert (await next_event(stream, "diff"))["topic"] == "room:lobby"
        await api.done("POST /v1/revocations", {"user": "bob"})
        assert (await next_event(stream, "close"))["code"] == 4401


@pytest.mark.slow
async def test_a_kick_revokes_only_if_asked_and_with_both_scopes() -> None:
    kick = "DELETE /v1/users/alice/sessions"

    async with cluster_api() as api:
        for scope in (Scope.KICK, Scope.REVOKE):
            half = mint("shop", key=KEY, scopes=[scope])
            assert (await api.ask(f"{kick}?revoke=true", token=half))[0] == 403
        assert (await api.ask(f"{kick}?revoke=yes"))[0] == 400
        assert (await api.ask(f"{kick}/0123456789abcdef?revoke=true"))[0] == 400
        await api.done(f"{kick}?revoke=false")
        await api.done("POST /v1/heartbeat", {"session": "desk"}, token=ALICE)
        await api.done(f"{kick}?revoke=true")
        await api.until_revoked(ALICE)
        await api.until_status("alice", "offline")
