"""Streams of events over real sockets."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
import msgspec
import numpy as np
import pytest

from presence_actors.core.effects import CloseClient, Deliver, Mark
from presence_actors.core.events import ClientConnected, ClientDisconnected, ClientSent
from presence_actors.core.ids import ConnectionId, UserId
from presence_actors.core.limits import SUBSCRIPTIONS_PER_CONNECTION_MAX as MOST
from presence_actors.core.vocabulary import Snap, StatusFrame, Sub, UserStatus
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.runtime.tcp import TCP_USER_TIMEOUT
from presence_actors.signing.tokens import mint
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Gateway, Play

pytestmark = pytest.mark.sockets


class Stream:
    """A reader of events."""

    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self.response = response

    async def block(self) -> str:
        """Read the next block of lines, without the blank line that ends it."""
        lines: list[str] = []
        async with asyncio.timeout(STEP_SECONDS):
            while True:
                line = (await self.response.content.readline()).decode()
                if line in ("\n", ""):
                    return "".join(lines).rstrip("\n")
                lines.append(line)

    async def event(self) -> tuple[str, object]:
        """Read the next event, and return its name and data."""
        fields = dict(line.split(": ", 1) for line in (await self.block()).split("\n"))
        return fields["event"], msgspec.json.decode(fields["data"])


@asynccontextmanager
async def stream(gateway: Gateway, path: str, **headers: str) -> AsyncIterator[Stream]:
    """Open a stream."""
    names = {name.replace("_", "-"): value for name, value in headers.items()}
    async with gateway.http.get(gateway.url + path, headers=names) as response:
        assert response.status == 200
        assert response.headers["Content-Type"] == "text/event-stream; charset=utf-8"
        opened = Stream(response)
        assert await opened.block() == "retry: 2000"
        yield opened


async def watcher(gateway: Gateway) -> ConnectionId:
    """Wait for the stream's connection to reach the machine, and return its id."""
    return (await gateway.machine.until(ClientConnected)).connection


async def test_messages_arrive_as_events_followed_by_the_cursor(play: Play) -> None:
    """Each message is one event. The machine gets a watch-only connection and its subscription."""
    async with (
        Gateway() as gateway,
        stream(gateway, "/v1/events?topics=lobby,room:design&users=bob") as events,
    ):
        connection = await watcher(gateway)
        assert gateway.machine.told(ClientConnected)[0].watches_only
        wanted = Sub(topics=["room:lobby", "room:design"], users=["bob"])
        assert gateway.machine.told(ClientSent) == [ClientSent(connection, wanted)]
        bob = StatusFrame(user=UserId("bob"), status=UserStatus.ONLINE)
        gateway.perform(
            Deliver([connection], Snap(topic="room:lobby", state=[])),
            Deliver([connection], bob),
            Mark(connection, "gQA"),
        )
        assert await events.event() == (
            "snap",
            {"type": "snap", "topic": "room:lobby", "state": []},
        )
        status = {"type": "status", "user": "bob", "status": "online", "certain": True}
        assert await events.event() == ("status", status)
        assert await events.block() == "id: gQA\nevent: mark\ndata: {}"


@pytest.mark.parametrize(
    ("query", "header", "cursor"),
    [
        pytest.param("", "gQA", "gQA", id="the header that readers send"),
        pytest.param("&cursor=gQB", "", "gQB", id="a parameter for the first time"),
        pytest.param("&cursor=gQB", "gQA", "gQA", id="the header is the newer one"),
    ],
)
async def test_a_reader_resumes_from_its_cursor(
    play: Play, query: str, header: str, cursor: str
) -> None:
    """The cursor is enough to resume at any gateway."""
    headers = {"Last_Event_ID": header} if header else {}
    async with (
        Gateway() as gateway,
        stream(gateway, f"/v1/events?topics=lobby{query}", **headers),
    ):
        said = await gateway.machine.until(ClientSent)
        assert said.message == Sub(topics=["room:lobby"], cursor=cursor)


@pytest.mark.parametrize(
    ("query", "code"),
    [
        pytest.param("", "bad_frame", id="nothing to watch"),
        pytest.param("?topics=", "bad_frame", id="an empty name"),
        pytest.param("?topic=lobby", "bad_frame", id="an unknown parameter"),
        pytest.param("?topics=a&cursor=x&cursor=y", "bad_frame", id="a parameter twice"),
        pytest.param("?users=" + "x" * 129, "too_long", id="an over-long name"),
        pytest.param(
            # Short names, so that all fit into the request line.
            "?users=" + ",".join(np.base_repr(n, 36) for n in range(1 + MOST)),
            "too_many",
            id="too many",
        ),
    ],
)
async def test_an_invalid_stream_request_gets_an_error(play: Play, query: str, code: str) -> None:
    """The status is 400, so the reader does not reconnect."""
    async with Gateway() as gateway:
        status, body, _ = await gateway.get(f"/v1/events{query}")
        assert (status, body["code"]) == (400, code)
        assert body["message"]
        assert gateway.machine.told(ClientConnected) == []


async def test_a_stream_requires_a_token_if_there_is_a_key(play: Play) -> None:
    """The machine receives the token's expiry, so that it can end the stream."""
    async with Gateway(key=KEY) as gateway:
        status, body, _ = await gateway.get("/v1/events?topics=lobby")
        assert (status, body["code"]) == (401, "unauthorized")
        assert "token=TOKEN in the URL" in body["message"]
        token = f"Bearer {mint('app', key=KEY, namespace='shop')}"
        async with stream(gateway, "/v1/events?topics=lobby", Authorization=token):
            identity = (await gateway.machine.until(ClientConnected)).identity
            assert (identity.namespace, identity.user) == ("shop", "app")
            assert identity.expires is not None


async def test_a_full_gateway_opens_no_stream(play: Play) -> None:
    """A stream counts as a connection."""
    async with (
        Gateway(limits=EdgeLimits(connections_max=1)) as gateway,
        stream(gateway, "/v1/events?topics=lobby"),
    ):
        status, body, headers = await gateway.get("/v1/events?topics=lobby")
        assert (status, body["code"], headers["Retry-After"]) == (503, "unavailable", "5")


async def test_a_refused_event_source_gets_a_stream_with_a_retry_delay(play: Play) -> None:
    """An `EventSource` never reconnects after a status other than 200."""
    async with Gateway() as gateway:
        gateway.driver.drain("as the test has it")
        path = "/v1/events?topics=lobby"
        told = [await gateway.get(path, Accept="text/event-stream") for _ in range(2)]
        for status, _, headers in told:
            assert status == 200
            assert headers["Content-Type"].startswith("text/event-stream")
        bodies = [body.decode() for _, body, _ in told]
        assert all('event: close\ndata: {"code":1013,' in body for body in bodies)
        assert all(body.startswith("retry: 50") for body in bodies)


async def test_a_stream_accepts_a_token_in_the_url(play: Play) -> None:
    """The token must be short-lived, and other routes do not accept it there."""
    async with Gateway(key=KEY) as gateway:
        brief = mint("alice", key=KEY, namespace="shop", ttl_ms=3_600_000)
        async with stream(gateway, f"/v1/events?topics=lobby&token={brief}"):
            assert (await gateway.machine.until(ClientConnected)).identity.user == "alice"
        lasting = mint("alice", key=KEY, ttl_ms=7_200_000)
        status, body, _ = await gateway.get(f"/v1/events?topics=lobby&token={lasting}")
        assert (status, "within an hour" in body["message"]) == (401, True)
        assert (await gateway.get(f"/v1/stats?token={brief}"))[0] == 401


async def test_a_gateway_that_stops_sends_its_readers_elsewhere(play: Play) -> None:
    """The stream gets `goaway` and ends, without delaying the stop."""
    async with Gateway() as gateway, stream(gateway, "/v1/events?topics=lobby") as events:
        await watcher(gateway)
        stopping = asyncio.ensure_future(gateway.server.stop("restart"))
        assert (await events.event())[0] == "goaway"
        assert (await events.event())[0] == "beat"
        assert await events.event() == ("close", {"code": 1012, "reason": "restart"})
        assert await events.response.content.read() == b""
        await stopping


async def test_the_disconnect_of_a_reader_reaches_the_machine(play: Play) -> None:
    async with Gateway() as gateway:
        async with stream(gateway, "/v1/events?topics=lobby"):
            connection = await watcher(gateway)
        assert (await gateway.machine.until(ClientDisconnected)).connection == connection


async def test_the_kernel_waits_for_a_silent_client_as_long_as_its_lease(play: Play) -> None:
    """Otherwise the kernel would end the connection, and the leave would come too early."""
    async with (
        Gateway(lease_ms=3_600_000) as gateway,
        stream(gateway, "/v1/events?topics=lobby"),
    ):
        (client,) = gateway.driver._clients.values()
        accepted = client.conn._transport.get_extra_info("socket")
        patience = accepted.getsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT)
        assert patience == 3_600_000


@pytest.mark.slow
async def test_a_stream_gets_a_named_heartbeat_within_five_seconds(play: Play) -> None:
    """A reader can then notice a cut network, however rarely sessions send their heartbeats."""
    async with (
        Gateway(beat_ms=25_000) as gateway,
        stream(gateway, "/v1/events?topics=lobby") as events,
    ):
        clock = asyncio.get_running_loop().time
        began = clock()
        assert await events.event() == ("beat", {})
        assert clock() - began < 5


async def test_a_stalled_reader_is_disconnected_without_blocking_the_gateway(play: Play) -> None:
    """Its backlog is bounded, as on a WebSocket."""
    limits = EdgeLimits(unsent_bytes_max=64 * 1024, close_ms=100)
    async with Gateway(limits=limits) as gateway:
        reader = socket.create_connection(("127.0.0.1", gateway.port))
        reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        reader.sendall(b"GET /v1/events?topics=lobby HTTP/1.1\r\nHost: localhost\r\n\r\n")
        connection = await watcher(gateway)
        goes_on = Snap(topic="room:" + "x" * 100_000, state=[])
        for _ in range(100):
            gateway.perform(Deliver([connection], goes_on))
            await asyncio.sleep(0)
        gone = await gateway.machine.until(ClientDisconnected)
        assert gone.connection == connection
        assert gateway.driver.counts["too_slow"] == 1
        assert (await gateway.get("/healthz"))[0] == 200
        reader.close()


async def test_an_old_reader_gets_its_events_without_chunks(play: Play) -> None:
    """HTTP/1.0 has no chunked encoding."""
    async with Gateway() as gateway:
        reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port)
        writer.write(b"GET /v1/events?topics=lobby HTTP/1.0\r\nHost: localhost\r\n\r\n")
        connection = await watcher(gateway)
        gateway.perform(CloseClient(connection, 1012, "restart"))
        async with asyncio.timeout(STEP_SECONDS):
            _, _, body = (await reader.read()).partition(b"\r\n\r\n")
        end = b'event: close\ndata: {"code":1012,"reason":"restart"}\n\n'
        assert body == b"retry: 2000\n\nevent: beat\ndata: {}\n\n" + end
        writer.close()


async def test_head_is_not_allowed_for_streams(play: Play) -> None:
    """The response would have no body and never end."""
    async with (
        Gateway() as gateway,
        gateway.http.head(f"{gateway.url}/v1/events?topics=lobby") as answer,
    ):
        assert answer.status == 405
