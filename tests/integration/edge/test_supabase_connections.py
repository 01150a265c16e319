"""Supabase connections: sockets, tokens, broadcasts over HTTP, and cross-origin pages."""

import asyncio
import io
import json
from contextlib import suppress
from typing import Any

import aiohttp
import jwt
import pytest

from presence_actors.core.effects import CloseClient, Deliver, PassOn
from presence_actors.core.events import (
    BroadcastPosted,
    ClientDisconnected,
    ClientSent,
    GuestConnected,
    TokenRenewed,
)
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import Broadcast, Err, ErrorCode, Listen, Ok
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.signing.tokens import mint
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Gateway, Play, expired_token, witness
from tests.integration.quick_zone import QuickZone
from tests.phoenix_wire import diff, entry
from tests.supabase_wire import LOBBY, join_params, said

ALICE = "dev:alice"
JOINED = {"status": "ok", "response": {"postgres_changes": []}}
PAGE = "https://app.example"
POST = "/realtime/v1/api/broadcast"


async def ring(gateway: Gateway, token: str = ALICE, **more: Any) -> Any:
    """Connect a client."""
    url = f"{gateway.url}/realtime/v1/websocket?apikey={token}&vsn=2.0.0"
    return await gateway.http.ws_connect(url, **more)


async def joined(gateway: Gateway, token: str = ALICE, **params: Any) -> Any:
    """Connect a client and join the lobby."""
    socket = await ring(gateway, token)
    await socket.send_json(["1", "1", LOBBY, "phx_join", join_params(**params)])
    connection = (await gateway.machine.until(GuestConnected)).connection
    await gateway.machine.until(ClientSent, 2)
    gateway.perform(Deliver([connection], Ok(id=1)))
    answer = await socket.receive_json(timeout=STEP_SECONDS)
    assert answer == ["1", "1", LOBBY, "phx_reply", JOINED]
    return socket


async def test_a_client_joins_with_the_key_in_its_url(play: Play) -> None:
    """The client is a guest, and its first message is `Listen`."""
    async with Gateway() as gateway:
        await joined(gateway)
        guest = gateway.machine.told(GuestConnected)[0]
        assert (guest.identity.user, guest.topic) == ("alice", "room:lobby")
        assert gateway.machine.told(ClientSent)[0].message == Listen(id=1, topic="room:lobby")


async def test_a_token_in_the_join_sets_the_identity(play: Play) -> None:
    """The key in the URL may be shared by all clients of an app."""
    async with Gateway(key=KEY) as gateway:
        everybody = mint("anon", key=KEY)
        await joined(gateway, everybody, access_token=mint("bob", key=KEY, namespace="shop"))
        identity = gateway.machine.told(GuestConnected)[0].identity
        assert (identity.namespace, identity.user) == ("shop", "bob")


async def test_a_newer_token_reaches_the_machine(play: Play) -> None:
    """The new token extends the connection. A forged one closes only the channel."""
    async with Gateway(key=KEY) as gateway:
        socket = await joined(gateway, mint("bob", key=KEY))
        newer = mint("bob", key=KEY, ttl_ms=7_200_000)
        await socket.send_json(["1", None, LOBBY, "access_token", {"access_token": newer}])
        renewed = await gateway.machine.until(TokenRenewed)
        assert renewed.identity.user == "bob"
        await socket.send_json(["1", None, LOBBY, "access_token", {"access_token": "forged"}])
        heard = [await socket.receive_json(timeout=STEP_SECONDS) for _ in range(2)]
        assert [frame[3] for frame in heard] == ["system", "phx_close"]
        await socket.send_json([None, "7", "phoenix", "heartbeat", {}])
        assert (await socket.receive_json(timeout=STEP_SECONDS))[1] == "7"


@pytest.mark.slow
async def test_a_later_sign_in_changes_the_user(play: Play) -> None:
    """The key in the URL is the app's. The channel stays open, and the old identity leaves."""
    async with QuickZone() as cluster, aiohttp.ClientSession() as http:

        async def enter(user: str) -> Any:
            url = f"{cluster.urls[0]}/realtime/v1/websocket?apikey=dev:{user}&vsn=2.0.0"
            socket = await http.ws_connect(url)
            await socket.send_json(["1", "1", LOBBY, "phx_join", join_params()])
            return socket

        async def until_there(names: set[str]) -> None:
            there: set[str] = set()
            while there != names:
                event, payload = (await watcher.receive_json(timeout=STEP_SECONDS))[3:]
                if event == "presence_state":
                    there = set(payload)
                elif event == "presence_diff":
                    there = there - set(payload["leaves"]) | set(payload["joins"])

        watcher, socket = await enter("watcher"), await enter("app")
        track = {"type": "presence", "event": "track", "payload": {"mood": "calm"}}
        await socket.send_json(["1", "2", LOBBY, "presence", track])
        await until_there({"app"})
        await socket.send_json(["1", None, LOBBY, "access_token", {"access_token": "dev:bob"}])
        await socket.send_json(["1", "3", LOBBY, "presence", track])
        await until_there({"bob"})
        await socket.send_json(["1", "3", LOBBY, "presence", {**track, "event": "untrack"}])
        await until_there(set())


@pytest.mark.parametrize(
    ("apikey", "reason"),
    [
        (expired_token("bob"), "the token has expired: join with a newer one"),
        (
            jwt.encode({"iss": "supabase", "role": "anon"}, b"s" * 32),
            "the apikey does not identify a user: join with an access_token",
        ),
        (
            "sb_publishable_x",
            "the apikey does not identify a user: join with an access_token",
        ),
    ],
)
async def test_an_apikey_may_open_no_more_than_the_socket(
    play: Play, apikey: str, reason: str
) -> None:
    """The client never updates the key in its URL, and sends a valid token with its joins."""
    async with Gateway(key=KEY) as gateway:
        socket = await ring(gateway, apikey)
        assert gateway.driver.unauthenticated == 1
        await socket.send_json(["1", "1", LOBBY, "phx_join", join_params()])
        refused = await socket.receive_json(timeout=STEP_SECONDS)
        assert refused[4] == {"status": "error", "response": {"reason": reason}}
        newer = join_params(access_token=mint("bob", key=KEY))
        await socket.send_json(["2", "2", LOBBY, "phx_join", newer])
        assert (await gateway.machine.until(GuestConnected)).identity.user == "bob"
        assert gateway.driver.unauthenticated == 0


@pytest.mark.slow
async def test_a_broadcast_without_a_payload_reaches_another_gateway_whole(play: Play) -> None:
    sent = {"x": 3, "y": 4, "type": "broadcast", "event": "cursor"}

    async with QuickZone() as cluster, aiohttp.ClientSession() as http:
        path = f"/realtime/v1/websocket?apikey={ALICE}&vsn=2.0.0"
        sender, listener = [await http.ws_connect(url + path) for url in cluster.urls]
        for socket in (sender, listener):
            params = join_params(presence={"enabled": False})
            await socket.send_json(["1", "1", LOBBY, "phx_join", params])
            await socket.receive_json(timeout=STEP_SECONDS)
        await sender.send_json(["1", "2", LOBBY, "broadcast", sent])
        assert (await listener.receive_json(timeout=STEP_SECONDS))[4] == sent
        await sender.close()
        await listener.close()


async def test_a_connection_is_unauthenticated_between_two_users(play: Play) -> None:
    async with Gateway() as gateway:
        socket = await joined(gateway, "sb_publishable_x", access_token="dev:ann")
        push = ["1", None, LOBBY, "access_token"]
        await socket.send_json([*push, {"access_token": "sb_publishable_x"}])
        assert (await gateway.machine.until(ClientDisconnected)).orderly
        assert gateway.driver.unauthenticated == 1
        await socket.send_json([*push, {"access_token": "dev:ben"}])
        assert (await gateway.machine.until(GuestConnected, 2)).identity.user == "ben"
        assert gateway.driver.unauthenticated == 0


async def test_the_swift_client_is_closed_with_1013_where_it_should_retry(play: Play) -> None:
    """A diff before the state makes other clients rejoin through `phx_error`."""
    expired = Err(code=ErrorCode.TOKEN_EXPIRED, message="expired")
    causes = [4508, 4513, 4529, expired, diff(joins=(entry("bob"),)), 4401, 4403]

    codes = []
    async with Gateway() as gateway:
        for count, cause in enumerate(causes, 1):
            socket = await ring(gateway, headers={"x-client-info": "supabase-swift/2.55.1"})
            await socket.send_json(["1", "1", LOBBY, "phx_join", join_params()])
            to = (await gateway.machine.until(GuestConnected, count)).connection
            is_code = isinstance(cause, int)
            gateway.perform(CloseClient(to, cause, "") if is_code else Deliver([to], cause))
            codes.append((await socket.receive(timeout=STEP_SECONDS)).data)
    assert codes == [1013] * 5 + [4401, 4403]


async def test_a_client_that_never_brings_a_token_is_closed(play: Play) -> None:
    """Its heartbeats are answered, but do not extend the timeout."""
    async with Gateway(key=KEY, limits=EdgeLimits(idle_ms=300)) as gateway:
        socket = await ring(gateway, "sb_publishable_x")
        with suppress(aiohttp.ClientConnectionResetError):
            while not socket.closed:
                await socket.send_json([None, "7", "phoenix", "heartbeat", {}])
                await socket.receive(timeout=STEP_SECONDS)
                await asyncio.sleep(0.05)
        assert gateway.driver.connections == 0
        assert gateway.driver.unauthenticated == 0


async def test_broadcasts_arrive_as_text_or_binary_frames(play: Play) -> None:
    """Their order is kept within one batch."""
    async with Gateway() as gateway:
        socket = await joined(gateway)
        connection = gateway.machine.told(GuestConnected)[0].connection
        words = [said(), said("stroke", b"\x00\xff", binary=True), said(payload=b"2")]
        gateway.perform(*(PassOn([connection], word) for word in words))
        heard = [await socket.receive(timeout=STEP_SECONDS) for _ in words]
        assert [one.type for one in heard] == [
            aiohttp.WSMsgType.TEXT,
            aiohttp.WSMsgType.BINARY,
            aiohttp.WSMsgType.TEXT,
        ]
        assert json.loads(heard[0].data)[3:] == [
            "broadcast",
            {"type": "broadcast", "event": "shout", "payload": {"n": 1}},
        ]
        assert heard[1].data.endswith(b"stroke\x00\xff")


async def test_a_slow_reader_misses_broadcasts_and_stays_connected(play: Play) -> None:
    """Its backlog is bounded, and it delays no other client."""
    limits = EdgeLimits(lag_bytes_max=16 * 1024)
    async with Gateway(limits=limits) as gateway, witness(gateway):
        socket = await joined(gateway)
        connection = gateway.machine.told(GuestConnected)[0].connection
        large = json.dumps("x" * 60_000).encode()
        for _ in range(200):
            gateway.perform(PassOn([connection], said(payload=large)))
            await asyncio.sleep(0)
        assert gateway.driver.counts["broadcasts_missed"] > 0
        await socket.send_json([None, "7", "phoenix", "heartbeat", {}])
        while True:
            heard = await socket.receive(timeout=STEP_SECONDS)
            assert heard.type is aiohttp.WSMsgType.TEXT
            if json.loads(heard.data)[1] == "7":
                break


async def test_an_invalid_key_gets_a_delayed_403(play: Play) -> None:
    """A stock client would retry at once and forever."""
    async with Gateway(key=KEY, limits=EdgeLimits(refusal_ms=300)) as gateway:
        start = asyncio.get_running_loop().time()
        with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
            await ring(gateway, "none")
        assert refused.value.status == 403
        assert round(asyncio.get_running_loop().time() - start, 3) >= 0.3


async def post(
    gateway: Gateway, path: str, body: object, token: str | None = ALICE, **headers: str
) -> tuple[int, Any]:
    """Post a broadcast, and return the status and headers."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    named = {"Content-Type": "application/json"}
    named |= {name.replace("_", "-"): value for name, value in headers.items()}
    if token is not None:
        named["apikey"] = token
    body = io.BytesIO(data)
    async with gateway.http.post(gateway.url + path, data=body, headers=named) as response:
        return response.status, response.headers


def message(topic: str = "lobby") -> dict[str, object]:
    """Return one message for a request body."""
    return {"topic": topic, "event": "shout", "payload": {"n": 1}, "private": False}


async def test_broadcasts_can_be_sent_over_http(play: Play) -> None:
    """Either several in one body, or one as JSON or bytes with its room and event in the URL."""
    async with Gateway() as gateway:
        body = {"messages": [message(), message("den")]}
        assert (await post(gateway, POST, body))[0] == 202
        one = f"{POST}/lobby/events/shout"
        assert (await post(gateway, one, {"n": 1}))[0] == 202
        octets = {"Content_Type": "application/octet-stream"}
        assert (await post(gateway, one, b"\xff", **octets))[0] == 202
        word = Broadcast(topic="room:lobby", event="shout", payload=b'{"n":1}')
        den = Broadcast(topic="room:den", event="shout", payload=b'{"n":1}')
        octet = Broadcast(topic="room:lobby", event="shout", payload=b"\xff", binary=True)
        await gateway.machine.until(BroadcastPosted, 3)
        assert gateway.machine.told(BroadcastPosted) == [
            BroadcastPosted("default", [word, den], "alice"),
            BroadcastPosted("default", [word], "alice"),
            BroadcastPosted("default", [octet], "alice"),
        ]


async def test_a_posted_broadcast_loses_its_byte_order_mark_unless_it_is_binary(play: Play) -> None:
    async with Gateway() as gateway:
        one, marked = f"{POST}/lobby/events/shout", '{"n":1}'.encode("utf-8-sig")
        await post(gateway, POST, json.dumps({"messages": [message()]}).encode("utf-8-sig"))
        for kind in ("json", "octet-stream"):
            await post(gateway, one, marked, Content_Type=f"application/{kind}")
        await gateway.machine.until(BroadcastPosted, 3)
        payloads = [told.broadcasts[0].payload for told in gateway.machine.told(BroadcastPosted)]
        assert payloads == [b'{"n":1}', b'{"n":1}', marked]


@pytest.mark.usefixtures("no_refill")
async def test_an_invalid_broadcast_is_refused(play: Play) -> None:
    """A bad token, body, size or rate each has its own status, and nothing is delivered."""
    async with Gateway(key=KEY) as gateway:
        token = mint("alice", key=KEY)
        assert (await post(gateway, POST, {"messages": [message()]}, token=None))[0] == 401
        assert (await post(gateway, POST, {"messages": [message()]}, token="x"))[0] == 401
        assert (await post(gateway, POST, b"{", token))[0] == 400
        one = f"{POST}/lobby/events/shout"
        for wish in ("persist=true", "persist[ttl]=60"):
            assert (await post(gateway, f"{one}?{wish}", {}, token))[0] == 400
        large = {**message(), "payload": "x" * CLIENT_FRAME_BYTES_MAX}
        assert (await post(gateway, POST, {"messages": [large]}, token))[0] == 413
        assert gateway.machine.told(BroadcastPosted) == []
        many = {"messages": [message()] * 100}
        assert (await post(gateway, POST, many, token))[0] == 202
        status, headers = await post(gateway, POST, many, token)
        assert (status, headers["Retry-After"]) == (429, "1")


async def test_pages_of_allowed_origins_may_post_and_no_others(play: Play) -> None:
    """A browser sends a preflight first, and does not post if that is refused."""
    async with Gateway(allowed_origins=[PAGE]) as gateway:
        asked = {
            "Origin": PAGE,
            "Access-Control-Request-Method": "POST",
            "Access-Control-Request-Headers": "apikey,content-type",
        }
        async with gateway.http.options(gateway.url + POST, headers=asked) as response:
            assert response.status == 204
            assert response.headers["Access-Control-Allow-Origin"] == PAGE
            assert response.headers["Access-Control-Allow-Headers"] == "apikey,content-type"
        status, headers = await post(gateway, POST, {"messages": [message()]}, Origin=PAGE)
        assert (status, headers["Access-Control-Allow-Origin"]) == (202, PAGE)
        status, headers = await post(gateway, POST, b" " * (1 << 21), Origin=PAGE)
        assert (status, headers["Access-Control-Allow-Origin"]) == (413, PAGE)
        evil = "https://evil.example"
        status, headers = await post(gateway, POST, {"messages": [message()]}, Origin=evil)
        assert status == 403
        assert "Access-Control-Allow-Origin" not in headers
        asked["Origin"] = evil
        async with gateway.http.options(gateway.url + POST, headers=asked) as response:
            assert response.status == 403
