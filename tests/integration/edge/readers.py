"""Plain aiohttp clients of a real gateway that can stop reading."""

import socket
from typing import Any

import aiohttp
import msgspec

from presence_actors.core.vocabulary import Hello
from presence_actors.wire.native import SUBPROTOCOL, encode_client


async def connect(
    http: aiohttp.ClientSession, url: str, name: str
) -> aiohttp.ClientWebSocketResponse:
    """Connect and send hello."""
    found = await http.ws_connect(f"{url}/ws", protocols=(SUBPROTOCOL,), max_msg_size=0)
    await found.send_str(encode_client(Hello(token=f"dev:{name}")))
    return found


async def hear(client: aiohttp.ClientWebSocketResponse, kind: str) -> dict[str, Any]:
    """Return the next frame of this type."""
    while True:
        frame = msgspec.json.decode((await client.receive(20)).data)
        if frame["type"] == kind:
            assert isinstance(frame, dict)
            return frame


def small_socket(info: tuple[Any, ...]) -> socket.socket:
    """Return a socket with a small receive buffer, so that a backlog shows early."""
    family, kind, protocol, *_ = info
    made = socket.socket(family, kind, protocol)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
    made.setblocking(False)
    return made
