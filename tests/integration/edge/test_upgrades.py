"""The opening handshake of RFC 6455, and sharing the port with HTTP."""

import pytest

from presence_actors.config import SocketLibrary
from presence_actors.edge.sockets.aiohttp_connection import AiohttpConn
from presence_actors.edge.sockets.picows_connection import PicowsConn
from tests.integration.edge.raw_socket import (
    KEY,
    RawSocket,
    accept_of,
    text,
    upgrade,
)
from tests.integration.edge.scripted import Gateway, Play

pytestmark = pytest.mark.sockets

QUESTION = b'{"type":"ping","t":5}'


async def test_the_configured_socket_library_is_used(play: Play, sockets: SocketLibrary) -> None:
    """Otherwise this suite would run twice against the same library."""
    async with Gateway() as gateway:
        await RawSocket.open(gateway)
        (client,) = gateway.driver._clients.values()
        assert type(client.conn) is (
            AiohttpConn if sockets is SocketLibrary.AIOHTTP else PicowsConn
        )


async def test_the_upgrade_response_conforms_to_the_rfc(play: Play) -> None:
    """Checks the status, the accept key, the selected subprotocol, and that no extension is on."""
    async with Gateway() as gateway:
        raw = await RawSocket.connect(gateway)
        raw.send(
            upgrade(
                gateway,
                Sec_WebSocket_Protocol="other.v1, presence.v1.json",
                Sec_WebSocket_Extensions="permessage-deflate",
            )
        )
        status, headers = await raw.response()
        assert status == 101
        assert headers["upgrade"] == "websocket"
        assert headers["connection"].lower() == "upgrade"
        assert headers["sec-websocket-accept"] == accept_of(KEY)
        assert headers["sec-websocket-protocol"] == "presence.v1.json"
        assert "sec-websocket-extensions" not in headers
        assert "server" not in headers


async def test_firefox_gets_its_socket(play: Play) -> None:
    """Firefox adds `keep-alive` to the Connection header."""
    async with Gateway() as gateway:
        raw = await RawSocket.connect(gateway)
        raw.send(upgrade(gateway, Connection="keep-alive, Upgrade") + text(QUESTION.decode()))
        status, _ = await raw.response()
        assert status == 101


@pytest.mark.parametrize(
    ("change", "status"),
    [
        pytest.param({"Sec_WebSocket_Protocol": "other.v1"}, 400, id="no protocol of ours"),
        pytest.param({"Sec_WebSocket_Key": None}, 400, id="no key"),
        pytest.param({"Sec_WebSocket_Key": "short"}, 400, id="a key that is none"),
        pytest.param({"Sec_WebSocket_Version": "8"}, 426, id="a draft"),
        pytest.param({"Upgrade": None}, 426, id="no upgrade"),
        pytest.param({"Origin": "http://evil.example"}, 403, id="a foreign page"),
        pytest.param({"Host": "rebound.example"}, 403, id="a foreign name"),
    ],
)
async def test_a_request_that_is_refused_gets_a_status(
    play: Play, change: dict[str, str | None], status: int
) -> None:
    """No connection reaches the driver."""
    async with Gateway() as gateway:
        raw = await RawSocket.connect(gateway)
        raw.send(upgrade(gateway, **change))
        assert (await raw.response())[0] == status
        assert gateway.driver.connections == 0


async def test_a_request_that_comes_in_single_bytes_is_understood(play: Play) -> None:
    """TCP may split data at any byte."""
    async with Gateway() as gateway:
        raw = await RawSocket.connect(gateway)
        await raw.send_slowly(upgrade(gateway))
        assert (await raw.response())[0] == 101
        await raw.send_slowly(text('{"type":"hello","token":"dev:raw"}'))
        assert b'"welcome"' in (await raw.frame()).payload


async def test_frames_sent_with_the_request_are_not_lost(play: Play) -> None:
    """This holds even if they exceed the initial read buffer."""
    async with Gateway() as gateway:
        raw = await RawSocket.connect(gateway)
        hello = text('{"type":"hello","token":"dev:raw"}')
        raw.send(upgrade(gateway, X_Filler="x" * 4_000) + hello + 100 * text(QUESTION.decode()))
        assert (await raw.response())[0] == 101
        assert b'"welcome"' in (await raw.frame()).payload
        for _ in range(100):
            assert b'"t":5' in (await raw.frame()).payload


async def test_s_size_a_head_without_end_gets_no_socket(play: Play) -> None:
    """The request is refused instead of being buffered without limit."""
    async with Gateway() as gateway:
        raw = await RawSocket.connect(gateway)
        raw.send(upgrade(gateway)[:-2] + b"X-Filler: " + b"x" * 100_000)
        assert (await raw.response())[0] == 400
        assert gateway.driver.connections == 0


async def test_http_and_sockets_share_the_port(play: Play) -> None:
    """One connection can send HTTP requests, including a body, and then upgrade."""
    async with Gateway() as gateway:
        raw = await RawSocket.connect(gateway)
        for request, wanted in (
            (f"GET /v1/stats HTTP/1.1\r\nHost: localhost:{gateway.port}\r\n\r\n", 200),
            ("POST /ws HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{}", 405),
        ):
            raw.send(request.encode())
            status, headers = await raw.response()
            await raw.body(int(headers["content-length"]))
            assert status == wanted
        raw.send(upgrade(gateway))
        assert (await raw.response())[0] == 101
        raw.send(text('{"type":"hello","token":"dev:raw"}'))
        assert b'"welcome"' in (await raw.frame()).payload
