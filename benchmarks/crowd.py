"""Minimal WebSocket clients, for the loads that the generator of `presence bench` cannot make.

A full client would spend more on a frame than the gateway does, so the load generator would measure
itself. These validate only as much as their counts require.
"""

import asyncio
import contextlib
import itertools
import random
import re
import struct
import time
from array import array
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from presence_actors.core.ids import DEFAULT_NAMESPACE, SessionId, UserId
from presence_actors.core.vocabulary import STATUSES_CAP, Bye, ClientMessage, Hello, Ping, Set, Sub
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL, encode_client

_TEXT, _CLOSE, _PING, _PONG = 0x81, 0x88, 0x89, 0x8A
_MASKED, _MEDIUM, _LARGE = 0x80, 126, 127
#: RFC 6455 requires clients to mask frames. A zero key leaves the payload unchanged, while the
#: server still does the same work.
_KEY: Final = bytes(4)
_RETRY_AFTER: Final = re.compile(rb"(?i)\r\nretry-after: *([0-9.]+)")
#: The time at which a ping was due, on the monotonic clock.
_STAMP: Final = re.compile(rb'"t":([0-9]{2,})')
_CONNECT_S: Final = 120.0
_FRAMES_S: Final = 30.0
#: As in our clients: the time for one attempt, and the spread of the next.
_GREETING_S, _JITTER_S = 5.0, 1.0
#: Each client beats in one of the steps of this interval.
_BEAT_S, _BEAT_STEPS = 25.0, 100


def frames_of(*messages: ClientMessage) -> bytes:
    """Return one WebSocket frame for each message."""
    return b"".join(_frame(_TEXT, encode_client(one).encode()) for one in messages)


def _frame(first: int, payload: bytes) -> bytes:
    if len(payload) < _MEDIUM:
        return bytes((first, _MASKED | len(payload))) + _KEY + payload
    return struct.pack("!BBH", first, _MASKED | _MEDIUM, len(payload)) + _KEY + payload


class Socket(asyncio.Protocol):
    """One connection to a server on loopback.

    Args:
        on_frame: Called with the payload of each text frame.
        on_lost: Called when the connection ends, with the close code, or 0 without a close frame.
    """

    transport: asyncio.Transport | None = None

    def __init__(self, on_frame: Callable[[bytes], None], on_lost: Callable[[int], None]) -> None:
        self._on_frame, self._on_lost = on_frame, on_lost
        self._buffer, self._code = b"", 0
        self._response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        #: The delay that the server asked for when it refused the client.
        self.retry_after_s = 0.0

    async def open(self, port: int, query: str = "") -> None:
        """Connect and upgrade, with as many headers as a browser sends, or raise `OSError`."""
        loop = asyncio.get_running_loop()
        self.transport, _ = await loop.create_connection(lambda: self, "127.0.0.1", port)
        self.send(
            f"GET /ws{query} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: Upgrade\r\n"
            "Pragma: no-cache\r\nCache-Control: no-cache\r\nUser-Agent: a browser, 1.0 (load)\r\n"
            "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            "Accept-Encoding: gzip, deflate, br\r\nAccept-Language: en-GB,en;q=0.9\r\n"
            f"Sec-WebSocket-Key: {'A' * 22}==\r\n"
            f"Sec-WebSocket-Protocol: {SUBPROTOCOL}\r\n\r\n".encode()
        )
        head = await self._response
        if not head.startswith(b"HTTP/1.1 101"):
            self.close()
            self.retry_after_s = float(found[1]) if (found := _RETRY_AFTER.search(head)) else 0.0
            raise ConnectionError(f"no upgrade: {head[:40]!r}")

    def send(self, data: bytes) -> None:
        """Send frames, unless the connection has ended."""
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(data)

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self.transport is not None:
            self.transport.close()

    def connection_lost(self, _error: Exception | None, /) -> None:
        """Fail a pending upgrade, and report the loss."""
        if not self._response.done():
            self._response.set_result(b"")
        self._on_lost(self._code)

    def data_received(self, data: bytes) -> None:
        """Parse the received data into frames."""
        data = self._buffer + data
        if not self._response.done():
            self._buffer, end, data = data.partition(b"\r\n\r\n")
            if not end:
                return
            self._response.set_result(self._buffer)
        position, size = 0, len(data)
        while size - position >= 2:
            length, start = data[position + 1], position + 2
            if length >= _MEDIUM:
                start += 8 if length == _LARGE else 2
                length = int.from_bytes(data[position + 2 : start])
            if size < start + length:
                break
            self._take(data[position], data[start : start + length])
            position = start + length
        self._buffer = data[position:]

    def _take(self, first: int, payload: bytes) -> None:
        if first == _TEXT:
            self._on_frame(payload)
        elif first == _PING:
            self.send(_frame(_PONG, payload))
        elif first == _CLOSE:
            self._code = int.from_bytes(payload[:2])
            self.send(_frame(_CLOSE, payload[:2]))
            self.close()


@dataclass
class Done:
    """What the clients have seen during a command."""

    frames: int = 0
    #: From when each ping was due until its reply arrived.
    latencies_ms: array[float] = field(default_factory=lambda: array("d"))


@dataclass
class _Client:
    port: int
    user: str
    token: str
    session: SessionId | None = None
    attempts: int = 0
    socket: Socket = field(default_factory=lambda: Socket(lambda _: None, lambda _: None))


class Crowd:
    """The clients of one server. Run them in an `OwnProcess`, apart from the measured one.

    Args:
        key: Signs their tokens. Without one, the server must be in development mode.
        namespace: Their tenant.
    """

    def __init__(self, key: bytes | None = None, namespace: str = DEFAULT_NAMESPACE) -> None:
        self._key, self._namespace = key, namespace
        self._clients: list[_Client] = []
        self._done = Done()
        self._beating: asyncio.Task[None] | None = None

    async def keep_alive(self) -> None:
        """From now on, send the quiet heartbeats of all clients, as evenly as real ones come."""

        async def beat_for_ever() -> None:
            ping = frames_of(Ping(quiet=True))
            for step in itertools.cycle(range(_BEAT_STEPS)):
                await asyncio.sleep(_BEAT_S / _BEAT_STEPS)
                for client in self._clients[step::_BEAT_STEPS]:
                    if client.session is not None:
                        client.socket.send(ping)

        self._beating = asyncio.create_task(beat_for_ever())

    async def add(self, *, port: int, count: int, prefix: str = "user") -> None:
        """Make more clients, and connect none."""
        for number in range(len(self._clients), len(self._clients) + count):
            user = f"{prefix}-{number}"
            token = f"dev:{user}"
            if self._key is not None:
                token = mint(user, key=self._key, namespace=self._namespace)
            self._clients.append(_Client(port, user, token))

    async def rush(self, *, friends: int) -> float:
        """Break all connections, and let all clients come within a second and watch their friends.

        Return the seconds until the last one is welcomed.
        """
        began, users = time.monotonic(), [UserId(client.user) for client in self._clients]

        async def come(client: _Client) -> None:
            pause_s, is_in = 0.0, False
            while not is_in:
                client.socket.close()
                await asyncio.sleep(pause_s + _JITTER_S * random.random())
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_GREETING_S):
                        is_in = await self._attempt(client)
                pause_s = client.socket.retry_after_s
            client.socket.send(frames_of(Sub(users=random.sample(users, friends))))

        async with asyncio.timeout(2 * _CONNECT_S):
            await asyncio.gather(*map(come, self._clients))
        return time.monotonic() - began

    async def open(self, *, port: int, count: int, at_once: int, prefix: str = "user") -> None:
        """Connect more clients, and wait until each is welcomed."""
        await self.add(port=port, count=count, prefix=prefix)
        new = self._clients[len(self._clients) - count :]
        waiting = iter(new)

        async def connect_in_turn() -> None:
            for client in waiting:
                while not await self._attempt(client):
                    pause_s = client.socket.retry_after_s or random.random()
                    await asyncio.sleep(pause_s)

        async with asyncio.timeout(_CONNECT_S):
            await asyncio.gather(*(connect_in_turn() for _ in new[:at_once]))

    async def enter(self, *, rooms: int, hall: str) -> None:
        """Let each client join one of the rooms `ticket-N`, and the hall, without watching them."""
        self._done = Done()
        for index, client in enumerate(self._clients):
            ticket = Set(topic=f"room:ticket-{index % rooms}")
            client.socket.send(frames_of(ticket, Set(id=1, topic=f"room:{hall}")))
            if index % 100 == 0:
                await self.gather(frames=index)
        await self.gather(frames=len(self._clients))

    async def sign_off(self, *, count: int) -> list[str]:
        """Say goodbye for the oldest clients, and return their users."""
        leaving, self._clients = self._clients[:count], self._clients[count:]
        for client in leaving:
            client.socket.send(frames_of(Bye()))
        return [client.user for client in leaving]

    async def gather(self, *, frames: int) -> Done:
        """Wait until `frames` frames have arrived since the start of the previous command."""
        deadline = time.monotonic() + _FRAMES_S
        while self._done.frames < frames:
            if time.monotonic() > deadline:
                raise InvalidRun(f"only {self._done.frames:,} of {frames:,} frames arrived")
            await asyncio.sleep(0.001)
        return self._done

    async def beat(self) -> None:
        """Send one heartbeat per client, and await the replies."""
        ping = frames_of(Ping(t=1))
        self._done = Done()
        for index, client in enumerate(self._clients):
            client.socket.send(ping)
            if index % 256 == 0:
                await asyncio.sleep(0)
        await self.gather(frames=len(self._clients))

    async def ask(self, *, seconds: float, rate: float) -> Done:
        """Send pings round-robin at `rate` per second, and await the replies."""
        start, count = time.monotonic_ns(), round(seconds * rate)
        self._done = Done()
        for number in range(count):
            due = start + round(number * 1e9 / rate)
            await asyncio.sleep((due - time.monotonic_ns()) / 1e9)
            self._clients[number % len(self._clients)].socket.send(frames_of(Ping(t=due)))
        return await self.gather(frames=count)

    async def _attempt(self, client: _Client) -> bool:
        """Connect once, and return whether the client was welcomed."""
        ready: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        def on_frame(payload: bytes) -> None:
            self._take(client, payload)
            if not ready.done() and payload.startswith(b'{"type":"welcome"'):
                ready.set_result(True)

        def on_lost(_code: int) -> None:
            if not ready.done():
                ready.set_result(False)

        client.socket = Socket(on_frame, on_lost)
        try:
            query = "" if self._namespace == DEFAULT_NAMESPACE else f"?ns={self._namespace}"
            await client.socket.open(client.port, query)
        except OSError:
            return False
        hello = Hello(
            token=client.token, session=client.session, resume=client.attempts, caps=[STATUSES_CAP]
        )
        client.attempts += 1
        client.socket.send(frames_of(hello))
        return await ready

    def _take(self, client: _Client, payload: bytes) -> None:
        done = self._done
        done.frames += 1
        if payload.startswith(b'{"type":"pong"'):
            now = time.monotonic_ns()
            done.latencies_ms.extend((now - int(due)) / 1e6 for due in _STAMP.findall(payload))
        elif payload.startswith(b'{"type":"welcome"'):
            client.session = msgspec.json.decode(payload)["session"]
        elif payload.startswith(b'{"type":"err"'):
            retry_after_ms = msgspec.json.decode(payload).get("retry_after_ms", 0)
            client.socket.retry_after_s = retry_after_ms / 1_000
