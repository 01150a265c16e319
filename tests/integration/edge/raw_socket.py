"""A WebSocket client that sends exact bytes, valid or not."""

import asyncio
import base64
import contextlib
import hashlib
import socket
import struct
from typing import NamedTuple, Self

from tests.integration.edge.scripted import STEP_SECONDS, Gateway

CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0x0, 0x1, 0x2, 0x8, 0x9, 0xA
FINAL = 0x80
#: RFC 6455 requires only that a key is 16 bytes in base64.
KEY = base64.b64encode(bytes(16)).decode()
MASK = b"\x01\x02\x03\x04"


class Frame(NamedTuple):
    """A received frame."""

    first: int
    payload: bytes

    @property
    def code(self) -> int | None:
        """The code of a close frame."""
        return int.from_bytes(self.payload[:2], "big") if self.payload else None


def frame(first: int, payload: bytes = b"", *, mask: bytes = MASK) -> bytes:
    """Build a client frame. `first` is the whole first byte; an empty mask makes it invalid."""
    bit = 0x80 if mask else 0
    if len(payload) < 126:
        head = bytes((first, bit | len(payload)))
    elif len(payload) < 65_536:
        head = struct.pack("!BBH", first, bit | 126, len(payload))
    else:
        head = struct.pack("!BBQ", first, bit | 127, len(payload))
    if not mask:
        return head + payload
    key = (mask * (len(payload) // 4 + 1))[: len(payload)]
    masked = int.from_bytes(payload, "big") ^ int.from_bytes(key, "big")
    return head + mask + masked.to_bytes(len(payload), "big")


def text(words: str) -> bytes:
    """Build an unfragmented text frame."""
    return frame(FINAL | TEXT, words.encode())


def upgrade(gateway: Gateway, path: str = "/ws", /, **headers: str | None) -> bytes:
    """Build an upgrade request. `headers` add to or replace the defaults; None removes one."""
    given: dict[str, str | None] = {
        "Host": f"127.0.0.1:{gateway.port}",
        "Upgrade": "websocket",
        "Connection": "Upgrade",
        "Sec-WebSocket-Key": KEY,
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Protocol": "presence.v1.json",
    }
    given |= {name.replace("_", "-"): value for name, value in headers.items()}
    lines = [f"{name}: {value}" for name, value in given.items() if value is not None]
    return "\r\n".join([f"GET {path} HTTP/1.1", *lines, "", ""]).encode()


class RawSocket:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def connect(cls, gateway: Gateway) -> Self:
        """Connect without sending anything."""
        reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port)
        writer.transport.get_extra_info("socket").setsockopt(
            socket.IPPROTO_TCP, socket.TCP_NODELAY, 1
        )
        gateway.leftovers.callback(writer.close)
        return cls(reader, writer)

    @classmethod
    async def open(cls, gateway: Gateway, *, greeted: bool = True) -> Self:
        """Connect and upgrade. If `greeted`, also send hello and wait for the welcome."""
        raw = await cls.connect(gateway)
        raw.send(upgrade(gateway))
        status, headers = await raw.response()
        assert status == 101, headers
        if greeted:
            raw.send(text('{"type":"hello","token":"dev:raw"}'))
            assert b'"welcome"' in (await raw.frame()).payload
        return raw

    def send(self, data: bytes) -> None:
        """Send raw bytes."""
        self._writer.write(data)

    async def send_slowly(self, data: bytes) -> None:
        """Send each byte in its own packet."""
        for index in range(len(data)):
            self.send(data[index : index + 1])
            await self._writer.drain()
            await asyncio.sleep(0)

    async def response(self) -> tuple[int, dict[str, str]]:
        """Read the status and headers of an HTTP response, with lower-case names."""
        async with asyncio.timeout(STEP_SECONDS):
            head = (await self._reader.readuntil(b"\r\n\r\n")).decode()
        line, *lines = head.rstrip("\r\n").split("\r\n")
        pairs = (one.partition(":") for one in lines)
        return int(line.split()[1]), {name.lower(): value.strip() for name, _, value in pairs}

    async def body(self, size: int) -> bytes:
        """Read exactly `size` bytes."""
        async with asyncio.timeout(STEP_SECONDS):
            return await self._reader.readexactly(size)

    async def frame(self) -> Frame:
        """Read the next frame, and check that it is unmasked."""
        first, second = await self.body(2)
        assert not second & 0x80, "a server's frame is never masked"
        size = second
        if second == 126:
            size = int.from_bytes(await self.body(2), "big")
        elif second == 127:
            size = int.from_bytes(await self.body(8), "big")
        return Frame(first, await self.body(size))

    async def is_served(self) -> bool:
        """Send a ping, and return whether the next frame is its reply."""
        self.send(text('{"type":"ping","t":77}'))
        return b'"t":77' in (await self.frame()).payload

    async def end(self) -> int | None:
        """Complete the server's closing handshake, and return its close code.

        Earlier frames are skipped. Return None if the stream ends without a close frame.
        """
        try:
            while True:
                one = await self.frame()
                if one.first == FINAL | CLOSE:
                    break
        except asyncio.IncompleteReadError, ConnectionError:
            return None
        self.send(frame(FINAL | CLOSE, one.payload[:2]))
        async with asyncio.timeout(STEP_SECONDS):
            # The server may disconnect before it reads the reply.
            with contextlib.suppress(ConnectionError):
                assert await self._reader.read() == b""
        return one.code

    def hear_nothing(self) -> None:
        """Stop reading, so that a backlog builds up at the server."""
        self._writer.transport.pause_reading()  # type: ignore[attr-defined]

    def say_no_more(self) -> None:
        """Half-close the connection."""
        self._writer.write_eof()

    def close(self) -> None:
        """Flush and close, without waiting for a reply."""
        self._writer.close()

    def vanish(self) -> None:
        """Reset the connection."""
        self._writer.transport.get_extra_info("socket").setsockopt(
            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
        )
        self._writer.transport.abort()


def accept_of(key: str) -> str:
    """Return the accept key for this key (RFC 6455, section 4.2.2)."""
    digest = hashlib.sha1(
        (key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").encode(), usedforsecurity=False
    )
    return base64.b64encode(digest.digest()).decode()
