"""Faulty clients get the right error, and other clients are unaffected."""

import asyncio
import contextlib

import aiohttp
import pytest

from presence_actors.core.events import (
    ClientConnected,
    ClientDisconnected,
    ClientRefused,
    ClientSent,
    TokenRenewed,
)
from presence_actors.core.limits import BAD_FRAMES_MAX, CLIENT_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import Bye, Hello, Ping
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.http import calls
from presence_actors.signing.tokens import mint
from tests.integration.edge.scripted import KEY, Client, Gateway, Play, expired_token, witness

pytestmark = pytest.mark.sockets

LONG = "x" * 129


@pytest.mark.parametrize(
    ("frame", "code"),
    [
        pytest.param("{", "bad_frame", id="malformed"),
        pytest.param("[]", "bad_frame", id="no object"),
        pytest.param('{"type":"ping","t":NaN}', "bad_frame", id="NaN"),
        pytest.param('{"type":"ping","t":1,"t":2}', "bad_frame", id="a field twice"),
        pytest.param('{"type":"set","topic":7}', "bad_frame", id="a wrong type of field"),
        pytest.param("[" * 9_000, "bad_frame", id="nested too deep"),
        pytest.param('{"type":"hello"}', "bad_frame", id="a second hello"),
        pytest.param('{"type":"wave"}', "unknown_type", id="an unknown type"),
        pytest.param(f'{{"type":"set","topic":"{LONG}"}}', "too_long", id="an over-long topic"),
        pytest.param(f'{{"type":"sub","users":["{LONG}"]}}', "too_long", id="an over-long user"),
        pytest.param('{"type":"unset","topic":"user:bob"}', "forbidden", id="a user's topic"),
    ],
)
async def test_an_invalid_frame_gets_an_error_and_keeps_the_connection(
    play: Play, frame: str, code: str
) -> None:
    """Only `bad_frame` is reported to the machine. Other clients are unaffected."""
    async with Gateway() as gateway, witness(gateway):
        client, connection = await gateway.greet()
        await client.say(frame)
        answer = await client.hear()
        assert (answer["type"], answer["code"]) == ("err", code)
        expected = [ClientRefused(connection)] if code == "bad_frame" else []
        assert gateway.machine.told(ClientRefused) == expected
        assert await client.is_served()


async def test_an_error_carries_the_request_id(play: Play) -> None:
    async with Gateway() as gateway:
        client, _ = await gateway.greet()
        await client.say('{"type":"set","id":"q7","topic":7}')
        assert (await client.hear())["id"] == "q7"


async def test_an_unknown_optional_type_is_ignored(play: Play) -> None:
    """It gets no reply, and does not count as a bad frame."""
    async with Gateway() as gateway:
        client, _ = await gateway.greet()
        await client.say('{"type":"wave","opt":1}')
        assert await client.is_served()
        assert gateway.machine.told(ClientRefused) == []


async def test_the_sixth_bad_frame_is_one_too_many(play: Play) -> None:
    """Five are tolerated, and valid frames in between do not reset the count."""
    async with Gateway() as gateway, witness(gateway):
        client, connection = await gateway.greet()
        for _ in range(BAD_FRAMES_MAX):
            await client.say("{")
            assert (await client.hear())["code"] == "bad_frame"
            assert await client.is_served()
        await client.say("{")
        assert (await client.hear())["code"] == "bad_frame"
        assert (await client.end())[0] == 4400
        assert gateway.machine.told(ClientDisconnected) == [ClientDisconnected(connection)]


async def test_other_refusals_do_not_count_as_bad_frames(play: Play) -> None:
    """A client is not faulty for being newer than its gateway, or for an invalid request."""
    async with Gateway() as gateway:
        client, _ = await gateway.greet()
        for _ in range(3 * BAD_FRAMES_MAX):
            await client.say('{"type":"wave"}')
            assert (await client.hear())["code"] == "unknown_type"
            await client.say('{"type":"set","id":7,"status":"busy"}')
            refused = await client.hear()
            assert (refused["code"], refused["id"]) == ("bad_frame", 7)
        assert await client.is_served()


@pytest.mark.parametrize("size", [CLIENT_FRAME_BYTES_MAX + 1, 3_000_000])
async def test_s_size_a_frame_that_is_too_big_ends_the_connection(play: Play, size: int) -> None:
    """The frame is never buffered. The client gets an error with the limit, and close 1009."""
    async with Gateway() as gateway, witness(gateway):
        client, connection = await gateway.greet()
        await client.say("x" * size)
        answer = await client.hear()
        assert answer["code"] == "too_big"
        assert str(CLIENT_FRAME_BYTES_MAX) in answer["message"]
        assert (await client.end())[0] == 1009
        assert gateway.machine.told(ClientDisconnected) == [ClientDisconnected(connection)]


async def test_s_size_the_size_limit_applies_to_fragmented_messages(play: Play) -> None:
    """The limit is enforced before the last fragment arrives."""
    async with Gateway() as gateway, witness(gateway):
        client, _ = await gateway.greet()
        connection = client.socket._response.connection
        assert connection is not None
        assert connection.transport is not None
        piece = b"x" * 16_384
        head = bytes((0x01, 0xFE)) + len(piece).to_bytes(2, "big") + bytes(4)
        more = bytes((0x00, 0xFE)) + len(piece).to_bytes(2, "big") + bytes(4)
        connection.transport.write(head + piece + 5 * (more + piece))
        assert (await client.hear())["code"] == "too_big"
        assert (await client.end())[0] == 1009


async def hear_the_end(client: Client, code: str, closing: int) -> None:
    """Check that the client gets this error, and then this close code."""
    assert (await client.hear())["code"] == code
    assert (await client.end())[0] == closing


@pytest.mark.parametrize(
    ("hello", "code", "closing"),
    [
        pytest.param('{"type":"hello","version":2}', "bad_version", 4400, id="another version"),
        pytest.param('{"type":"hello"}', "unauthorized", 4401, id="no token"),
        pytest.param('{"type":"hello","token":"dev:eve"}', "unauthorized", 4401, id="a forged one"),
        pytest.param('{"type":"ping"}', "unauthorized", 4401, id="no hello"),
        pytest.param('{"type":"bye"}', "unauthorized", 4401, id="bye before hello"),
    ],
)
async def test_a_client_that_fails_to_authenticate_gets_an_error_and_is_closed(
    play: Play, hello: str, code: str, closing: int
) -> None:
    """The machine receives no event."""
    async with Gateway(key=KEY) as gateway:
        client = await gateway.connect()
        await client.say(hello)
        await hear_the_end(client, code, closing)
        assert gateway.machine.events == []


async def test_an_expired_token_has_its_own_error_code(play: Play) -> None:
    """The client can then fetch a new token and reconnect."""
    async with Gateway(key=KEY) as gateway:
        client = await gateway.connect()
        await client.say(Hello(token=expired_token("alice")))
        await hear_the_end(client, "token_expired", 4401)


async def test_a_later_hello_without_a_valid_token_keeps_the_old_token(play: Play) -> None:
    """Only a valid new token is reported to the machine."""
    async with Gateway(key=KEY) as gateway:
        client = await gateway.connect()
        await client.say(Hello(token=mint("alice", key=KEY)))
        assert (await client.hear())["type"] == "welcome"
        for token, code in [(None, "bad_frame"), (expired_token("alice"), "token_expired")]:
            await client.say(Hello(token=token))
            assert (await client.hear())["code"] == code
        await client.say(Hello(token=mint("alice", key=KEY)))
        await client.say(Ping())
        assert (await client.hear())["type"] == "pong"
        assert len(gateway.machine.told(TokenRenewed)) == 1


async def test_bad_frames_before_hello_are_answered_and_counted(play: Play) -> None:
    """They do not reach the machine, and do not hold the connection open for ever."""
    async with Gateway() as gateway:
        client = await gateway.connect()
        for _ in range(BAD_FRAMES_MAX):
            await client.say("{")
            assert (await client.hear())["code"] == "bad_frame"
        await client.say("{")
        await hear_the_end(client, "bad_frame", 4400)
        assert gateway.machine.events == []


async def test_s_preauth_a_client_without_hello_times_out(play: Play) -> None:
    """The close code allows a reconnect."""
    async with Gateway(limits=EdgeLimits(hello_ms=50)) as gateway, witness(gateway):
        client = await gateway.connect()
        assert await client.end() == (4508, "no hello within 50 ms")
        assert len(gateway.machine.told(ClientConnected)) == 1


async def test_s_preauth_silent_connections_have_a_limit(play: Play) -> None:
    """A hello or a disconnect frees a slot."""
    async with Gateway(limits=EdgeLimits(unauthenticated_max=2)) as gateway:
        first, second = await gateway.connect(), await gateway.connect()
        assert gateway.driver.unauthenticated == 2
        assert await gateway.refusal() == 503
        await first.say(Hello(token="dev:alice"))
        await first.hear()
        third = await gateway.connect()
        assert await gateway.refusal() == 503
        await second.socket.close()
        await third.say(Hello(token="dev:bob"))
        await third.hear()
        assert gateway.driver.unauthenticated == 0
        await gateway.greet("carol")


async def test_frames_after_bye_are_dropped(play: Play) -> None:
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        await client.say(Bye())
        await client.say(Ping())
        await client.say("{")
        assert (await client.end())[0] == 1000
        assert gateway.machine.told(ClientSent)[-1] == ClientSent(connection, Bye())
        assert gateway.machine.told(ClientRefused) == []


@pytest.mark.parametrize(
    "protocols", [(), ("presence.v2.json",), ("phoenix",), ("PRESENCE.V1.JSON",)], ids=str
)
async def test_without_a_common_protocol_there_is_no_connection(
    play: Play, protocols: tuple[str, ...]
) -> None:
    """It is refused with 400 before the upgrade."""
    async with Gateway() as gateway:
        assert await gateway.refusal(protocols=protocols) == 400
        assert await gateway.refusal(protocols=(*protocols, "presence.v1.json")) == 101


@pytest.mark.parametrize(
    ("origin", "status"),
    [
        pytest.param("https://good.example", 101, id="on the list"),
        pytest.param("http://{host}", 101, id="our own page"),
        pytest.param("https://{host}", 101, id="our own page behind a proxy"),
        pytest.param("null", 403, id="null"),
        pytest.param("https://evil.example", 403, id="foreign"),
        pytest.param("https://good.example.evil.example", 403, id="a suffix"),
        pytest.param("https://evil-good.example", 403, id="a prefix"),
        pytest.param("https://GOOD.example", 403, id="other case"),
        pytest.param("https://good.example:8443", 403, id="other port"),
        pytest.param("http://good.example", 403, id="other scheme"),
        pytest.param("http://127.0.0.1", 403, id="our host at another port"),
    ],
)
async def test_s_cswsh_an_origin_must_match_exactly(play: Play, origin: str, status: int) -> None:
    """This prevents cross-site WebSocket hijacking."""
    async with Gateway(allowed_origins=["https://good.example"]) as gateway:
        headers = {"Origin": origin.format(host=f"127.0.0.1:{gateway.port}")}
        assert await gateway.refusal(headers=headers) == status
        assert gateway.driver.connections == (1 if status == 101 else 0)


async def test_s_cswsh_an_open_gateway_answers_to_loopback_names_only(play: Play) -> None:
    """After DNS rebinding, a page still sends its own host name."""
    async with Gateway() as gateway:
        evil = {"Host": f"evil.example:{gateway.port}"}
        assert await gateway.refusal(headers=evil) == 403
        origin = {**evil, "Origin": f"http://evil.example:{gateway.port}"}
        assert await gateway.refusal(headers=origin) == 403
        for path in ("/", "/readyz", "/v1/stats"):
            assert (await gateway.get(path, **evil))[0] == 403
        assert (await gateway.get("/healthz", Host="localhost:1"))[0] == 200


async def test_an_open_gateway_refuses_what_a_proxy_forwards_from_afar(play: Play) -> None:
    """A plain `proxy_pass` sends a loopback name as the host, whoever the client is."""
    token = {"Authorization": "Bearer dev-server:x"}
    async with Gateway() as gateway:
        for name, value, is_afar in (
            ("X-Forwarded-For", "192.0.2.7", True),
            ("X-Forwarded-For", "192.0.2.7, 127.0.0.1", True),
            ("X-Forwarded-For", "127.0.0.1, 192.0.2.7:4711", True),
            ("X-Real-IP", "2001:db8::7", True),
            ("Forwarded", 'proto=https;For="[2001:db8::7]:4711"', True),
            ("Forwarded", "for=unknown", True),
            ("X-Forwarded-For", "::ffff:127.0.0.1, ::1, unix:", False),
            ("Forwarded", 'for="[::1]";host=app.example', False),
        ):
            said = {name: value}
            assert await gateway.refusal(headers=said) == (403 if is_afar else 101), said
            assert (await gateway.get("/v1/stats", **token, **said))[0] == (403 if is_afar else 200)
            status, body, _ = await gateway.get("/readyz", **token, **said)
            assert (status, "machine" in body) == (200, not is_afar)


async def test_a_gateway_with_a_key_answers_to_any_name(play: Play) -> None:
    """Tokens protect such a gateway, and it does not know its public name."""
    async with Gateway(key=KEY) as gateway:
        assert await gateway.refusal(headers={"Host": "presence.example"}) == 101
        assert (await gateway.get("/healthz", Host="presence.example"))[0] == 200
        token = mint("alice", key=KEY)
        status, _, _ = await gateway.get("/v1/stats", Authorization=f"Bearer {token}")
        assert status == 200


async def test_a_plain_request_to_the_socket_path_gets_426(play: Play) -> None:
    """Opening the URL in a browser shows an explanation."""
    async with Gateway() as gateway:
        status, body, headers = await gateway.get("/ws")
        assert (status, headers["Upgrade"]) == (426, "websocket")
        assert "WebSocket" in body["message"]
        async with gateway.http.get(
            f"{gateway.url}/ws",
            headers={
                "Upgrade": "websocket",
                "Connection": "Upgrade",
                "Sec-WebSocket-Protocol": "presence.v1.json",
                "Sec-WebSocket-Version": "5",
            },
        ) as response:
            assert response.status == 426
        assert gateway.driver.connections == 0


def test_garbage_instead_of_http_is_refused(play: Play, caplog: pytest.LogCaptureFixture) -> None:
    """Other clients are unaffected, and no traceback is logged."""

    async def story() -> None:
        async with Gateway() as gateway, witness(gateway):
            reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port)
            writer.write(b"\x00\xff garbage\r\n\r\n")
            answer = await reader.read()
            assert b" 400 " in answer.splitlines()[0]
            writer.close()
            await writer.wait_closed()

    play(story)
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("POST", "/v1/heartbeat"),
        ("PUT", "/v1/users/bob/intent"),
        ("POST", "/realtime/v1/api/broadcast"),
    ],
)
def test_a_body_that_does_not_match_its_headers_is_a_bad_request(
    play: Play, caplog: pytest.LogCaptureFixture, method: str, path: str
) -> None:
    """It is not logged as a server error."""

    async def story() -> None:
        async with Gateway() as gateway, aiohttp.ClientSession() as session:
            bearer = "Bearer dev:alice" if method == "POST" else "Bearer dev-server:shop"
            headers = {"Authorization": bearer, "Content-Encoding": "gzip"}
            url = f"http://127.0.0.1:{gateway.port}{path}"
            async with session.request(method, url, data=b"0123456789", headers=headers) as answer:
                assert (answer.status, (await answer.json())["code"]) == (400, "bad_request")

    play(story)
    assert caplog.messages == ["ClientRefused code=bad_request count=1"]


def test_s_slow_an_incomplete_body_times_out(
    play: Play, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Neither the timeout nor a disconnect within the body is logged as a server error."""
    monkeypatch.setattr(calls, "_BODY_S", 0.1)
    head = (
        b"POST /v1/heartbeat HTTP/1.1\r\nHost: localhost\r\nContent-Length: 200\r\n"
        b"Authorization: Bearer dev:alice\r\n\r\n{"
    )

    async def story() -> None:
        async with Gateway() as gateway:
            _, gone = await asyncio.open_connection("127.0.0.1", gateway.port)
            gone.write(head)
            await gone.drain()
            gone.transport.abort()
            with contextlib.suppress(ConnectionError):
                await gone.wait_closed()
            reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port)
            writer.write(head)
            assert b" 408 " in await reader.readline()
            writer.close()
            await writer.wait_closed()

    play(story)
    assert caplog.messages == ["ClientRefused code=bad_request count=1"]
