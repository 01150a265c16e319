"""What an idle client costs with each preset. With `-s`, it prints the figures of the manual."""

import asyncio
import contextlib
import socket
import struct
import time
from urllib.parse import urlsplit

import pytest

from presence_actors import connect
from presence_actors.embedded import Server

pytestmark = [pytest.mark.sockets, pytest.mark.long]

CLIENTS, SPAN_S = 20, 80
#: In Linux's `tcp_info`: the bytes sent and received, then the segments.
_COUNTERS = struct.Struct("120xQQII")


async def per_hour(times):
    """Return an idle client's heartbeats, bytes and TCP segments per hour, as a relay sees them."""
    relays, clients_beats = [], []

    async def relay(reader, writer):
        relays.append(asyncio.current_task())
        clients_beats.append(beats := [])
        answers, onward = await asyncio.open_connection("127.0.0.1", urlsplit(server.url).port)

        def note():
            wire = writer.get_extra_info("socket")
            info = wire.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _COUNTERS.size)
            sent, received, segments_out, segments_in = _COUNTERS.unpack(info)
            beats.append(
                (time.monotonic(), len(beats), sent + received, segments_out + segments_in)
            )

        async def copy(source, sink, on_data):
            with contextlib.closing(sink), contextlib.suppress(ConnectionError):
                while data := await source.read(65_536):
                    on_data()
                    sink.write(data)

        await asyncio.gather(copy(reader, onward, note), copy(answers, writer, lambda: None))

    async with (
        Server(times=times) as server,
        await asyncio.start_server(relay, "127.0.0.1") as front,
    ):
        url = f"ws://127.0.0.1:{front.sockets[0].getsockname()[1]}"
        async with contextlib.AsyncExitStack() as stack:
            for index in range(CLIENTS):
                await stack.enter_async_context(connect(url, server.token(f"user{index}")))
            await asyncio.sleep(1)
            for beats in clients_beats:
                beats.clear()
            await asyncio.sleep(SPAN_S)
            seconds, *sums = (
                sum(one[-1][i] - one[0][i] for one in clients_beats) for i in range(4)
            )
        await asyncio.gather(*relays)
    assert len(relays) == CLIENTS, "a client has reconnected"
    return [round(3_600 * one / seconds) for one in sums]


async def test_quick_times_cost_an_idle_client_only_its_further_heartbeats():
    usual, quick = await asyncio.gather(per_hour("default"), per_hour("quick"))
    print(f"heartbeats, bytes and segments per hour: {usual=}, {quick=}")  # noqa: T201
    assert 3_600 / 25 <= usual[0] <= 3_600 / 20
    assert 3_600 / 3 <= quick[0] <= 3_600 / 2.4
    assert quick[1] / quick[0] == pytest.approx(usual[1] / usual[0], rel=0.05)
