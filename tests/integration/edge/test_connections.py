"""The life cycle of the connections of well-behaved clients."""

import asyncio
import gc

import aiohttp
import pytest

from presence_actors.core.effects import CloseClient, Deliver, Send
from presence_actors.core.events import ClientConnected, ClientDisconnected, ClientSent
from presence_actors.core.ids import NodeName
from presence_actors.core.limits import UNSENT_BYTES_MAX
from presence_actors.core.vocabulary import Bye, Hello, Identity, Ok, Ping
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.sockets.aiohttp_connection import AiohttpConn
from presence_actors.edge.sockets.picows_connection import PicowsConn
from presence_actors.signing.tokens import mint
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Gateway, Play

pytestmark = pytest.mark.sockets


async def test_an_authenticated_client_is_served(play: Play) -> None:
    """The machine receives the identity, then the hello without the token."""
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        assert gateway.machine.events == [
            ClientConnected(connection, Identity("default", "alice"), hello=Hello()),
            ClientSent(connection, Hello()),
        ]
        assert client.socket.protocol == "presence.v1.json"
        assert await client.is_served()


async def test_a_token_may_come_in_the_header(play: Play) -> None:
    """Server programs use the header. A token in the hello takes precedence."""
    async with Gateway(key=KEY) as gateway:
        headers = {"Authorization": f"Bearer {mint('bob', key=KEY, namespace='shop')}"}
        for hello, user in ((Hello(), "bob"), (Hello(token=mint("eve", key=KEY)), "eve")):
            client = await gateway.connect(headers=headers)
            await client.say(hello)
            assert (await client.hear())["type"] == "welcome"
            assert gateway.machine.told(ClientConnected)[-1].identity.user == user


@pytest.mark.parametrize("size", [1, 125, 126, 65_535, 65_536, 300_000])
async def test_a_frame_of_any_length_arrives_whole(play: Play, size: int) -> None:
    """The header has three forms, by length."""
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        gateway.perform(Deliver([connection], Ok(id="x" * size)), Deliver([connection], Ok(id=1)))
        assert (await client.hear())["id"] == "x" * size
        assert (await client.hear())["id"] == 1


async def test_peer_messages_go_to_the_links(play: Play) -> None:
    """The driver does not inspect them."""
    async with Gateway() as gateway:
        gateway.perform(Send(NodeName("a/w0"), []))
        assert gateway.sent == [("a/w0", [])]


async def test_bye_is_an_orderly_disconnect(play: Play) -> None:
    """The disconnect is reported at once, and the socket closes normally."""
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        await client.say(Bye())
        assert await client.end() == (1000, "bye")
        assert gateway.machine.events[-2:] == [
            ClientSent(connection, Bye()),
            ClientDisconnected(connection, orderly=True),
        ]


@pytest.mark.parametrize("how", ["closes", "vanishes"])
async def test_a_disconnect_without_bye_is_not_orderly(play: Play, how: str) -> None:
    """It is reported to the machine once. The client may come back."""
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        if how == "closes":
            await client.socket.close(code=1001)
        else:
            transport = client.socket.get_extra_info("socket")
            assert transport is not None
            client.socket._response.connection.transport.abort()  # type: ignore[union-attr]
        await gateway.machine.until(ClientDisconnected)
        assert gateway.machine.told(ClientDisconnected) == [ClientDisconnected(connection)]
        assert gateway.driver.connections == 0


async def test_the_machine_may_close_a_connection(play: Play) -> None:
    """The code and reason follow the earlier messages. The disconnect is then reported."""
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        gateway.perform(
            Deliver([connection], Ok(id=1)),
            CloseClient(connection, 4508, "idle"),
            Deliver([connection], Ok(id=2)),
        )
        assert (await client.hear())["id"] == 1
        assert await client.end() == (4508, "idle")
        await gateway.machine.until(ClientDisconnected)
        assert gateway.machine.told(ClientDisconnected) == [ClientDisconnected(connection)]


async def test_a_reason_that_is_too_long_for_a_closing_frame_is_cut(play: Play) -> None:
    """The reason is truncated to 123 bytes, at a character boundary."""
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        gateway.perform(CloseClient(connection, 4508, "ä" * 200))
        assert await client.end() == (4508, "ä" * 61)


async def test_s_slow_a_client_that_does_not_read_is_closed_and_the_others_get_all(
    play: Play,
) -> None:
    """The slow client gets close 4513 after its backlog, and delays no other client.

    Guarantee G13.

    slow   . . . . . (does not read) . . . . . reads ... 4513
    quick  1 2 3 4 ...                           n

    Invariant A13.
    """
    async with Gateway() as gateway:
        slow, lagging = await gateway.greet("slow")
        quick, keeping_up = await gateway.greet("quick")
        count = 0
        while not gateway.machine.told(ClientDisconnected):
            count += 1
            assert count < 1_000
            gateway.perform(Deliver([lagging, keeping_up], Ok(id="x" * 60_000)))
            await quick.hear()
        assert gateway.machine.told(ClientDisconnected) == [ClientDisconnected(lagging)]
        assert count * 60_000 > UNSENT_BYTES_MAX
        assert gateway.driver.counts["too_slow"] == 1
        assert await slow.end() == (4513, "too slow to read")
        assert await quick.is_served()


async def test_one_batch_may_exceed_the_backlog_limit(play: Play) -> None:
    """A large snapshot does not mark an up-to-date client as slow."""
    async with Gateway() as gateway:
        client, connection = await gateway.greet()
        gateway.perform(*(Deliver([connection], Ok(id="x" * 200_000)) for _ in range(20)))
        for _ in range(20):
            assert len((await client.hear())["id"]) == 200_000
        assert await client.is_served()


async def test_a_client_that_reads_nothing_at_all_does_not_hold_its_socket(play: Play) -> None:
    """The connection is aborted if the close frame is not answered in time."""
    async with Gateway(limits=EdgeLimits(close_ms=100)) as gateway:
        _reading_nothing, connection = await gateway.greet()
        gateway.perform(*(Deliver([connection], Ok(id="x" * 200_000)) for _ in range(40)))
        gateway.perform(CloseClient(connection, 4508, "idle"))
        await gateway.machine.until(ClientDisconnected)
        assert gateway.driver.connections == 0


async def test_s_slow_a_silent_socket_is_pinged_and_dropped(play: Play) -> None:
    """Pings detect a dead peer. A live one answers and stays."""
    async with Gateway(lease_ms=150) as gateway:
        _mute, dead = await gateway.greet("dead", autoping=False)
        alive, _ = await gateway.greet("alive")
        reading = asyncio.create_task(alive.socket.receive())
        assert (await gateway.machine.until(ClientDisconnected)).connection == dead
        assert not reading.done()
        reading.cancel()


async def test_stopping_sends_all_clients_elsewhere(play: Play) -> None:
    """Clients get `goaway` and close 1012, and the port is released."""
    gateway = Gateway()
    async with gateway:
        client, _ = await gateway.greet()
        silent = await gateway.connect()
        stopping = asyncio.create_task(gateway.server.stop("restart"))
        assert await client.hear() == {"type": "goaway", "reason": "restart"}
        assert await client.end() == (1012, "restart")
        assert await silent.end() == (1012, "restart")
        await stopping
        with pytest.raises(aiohttp.ClientConnectorError):
            await gateway.connect()


async def test_a_gateway_that_is_drained_refuses_before_the_upgrade(play: Play) -> None:
    """It accepts connections again once the drain is cancelled."""
    async with Gateway() as gateway:
        client, _ = await gateway.greet()
        gateway.driver.drain("deploy", spread_ms=1_000)
        assert await gateway.refusal() == 503
        assert await client.is_served()
        gateway.driver.end_drain()
        assert await gateway.refusal() == 101


async def test_a_gateway_with_a_failed_machine_refuses_connections(play: Play) -> None:
    """The driver reports the failure once, and new connections get 503."""
    async with Gateway() as gateway:
        client, _ = await gateway.greet()
        gateway.machine.broken = True
        await client.say(Ping())
        error = await asyncio.wait_for(gateway.broke.get(), STEP_SECONDS)
        assert isinstance(error, ZeroDivisionError)
        assert gateway.broke.empty()
        assert (await gateway.get("/healthz"))[0] == 503
        assert await gateway.refusal() == 503


async def test_the_total_number_of_connections_is_limited(play: Play) -> None:
    """Beyond the limit, an upgrade gets 503."""
    async with Gateway(limits=EdgeLimits(connections_max=1)) as gateway:
        client, _ = await gateway.greet()
        assert await gateway.refusal() == 503
        await client.socket.close()
        await gateway.machine.until(ClientDisconnected)
        await gateway.greet()


@pytest.mark.slow
async def test_a_connection_that_is_over_leaves_nothing_in_memory(play: Play) -> None:
    """Reference counting must suffice, since the garbage collector skips long-lived objects."""
    async with Gateway() as gateway:
        others = _connections()
        client, _ = await gateway.greet()
        gc.collect()
        gc.disable()
        try:
            (ours,) = _connections() - others
            await client.socket.close()
            async with asyncio.timeout(STEP_SECONDS):
                while gateway.machine.told(ClientDisconnected) == []:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
                while ours in _connections():  # noqa: ASYNC110  # pending callbacks refer to it
                    await asyncio.sleep(0.01)
        finally:
            gc.enable()


def _connections() -> set[int]:
    return {id(one) for one in gc.get_objects() if type(one) in (PicowsConn, AiohttpConn)}
