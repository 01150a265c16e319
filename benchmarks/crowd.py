"""Runs thousands of minimal clients in one process, on epoll without an event loop.

`Crowd` receives commands through a pipe and replies when each is done, so that none of its work
runs in the measured process. A frame costs it about three microseconds. It validates only as much
as its counts require.
"""

from __future__ import annotations

import errno
import random
import re
import select
import signal
import socket
import struct
import time
from array import array
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any, Final

import msgspec

from benchmarks.own_process import OwnProcess
from benchmarks.websocket_client import client_frame
from presence_actors.core.ids import SessionId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Hello, Patch, Ping, Set, Sub
from presence_actors.wire.native import SUBPROTOCOL, encode_client

__all__ = ["Clients", "Crowd", "Done"]

_READ_BYTES: Final = 262_144
_PONG: Final = 0x8A
_PING: Final = 0x89
_CLOSE: Final = 0x88
_AT: Final = b'"at":'
_RETRY_AFTER: Final = re.compile(rb"(?i)\r\nretry-after: *([0-9.]+)")


class Done(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a command."""

    seconds: float
    #: CPU time of the crowd's process. If it is close to `seconds`, the crowd is the bottleneck.
    cpu_s: float
    frames: int = 0
    #: How many of the frames were room diffs.
    diffs: int = 0
    frame_bytes: int = 0
    #: How late the last change was sent, in nanoseconds.
    late: int = 0
    opened: int = 0
    failed: int = 0
    #: {close code: number of connections}
    codes: dict[int, int] = {}
    #: Latencies in nanoseconds, packed as signed 64-bit integers.
    times: bytes = b""


class _Peer:
    """One client."""

    __slots__ = (
        "attempts",
        "buffer",
        "index",
        "port",
        "retry_after_s",
        "session",
        "since",
        "socket",
        "started_ns",
        "up",
    )

    def __init__(self, index: int, port: int, sock: socket.socket) -> None:
        self.index = index
        self.port = port
        self.socket = sock
        self.buffer = b""
        self.up = False
        self.started_ns = time.monotonic_ns()
        self.session: SessionId | None = None
        #: When the client joined its room.
        self.since: WallMs | None = None
        #: The retry delay that the gateway requested.
        self.retry_after_s = 0.0
        #: The number of reconnects.
        self.attempts = 0


class Crowd:
    """Runs the clients, and executes the commands that `Clients` sends from another process."""

    def __init__(self) -> None:
        self._poll = select.epoll()
        self._peers: dict[int, _Peer] = {}
        self._by_index: list[_Peer] = []
        self._times = array("q")
        self._frames = self._frame_bytes = self._opened = self._failed = 0
        self._sends_hello = False
        self._ready = b""
        self._first_frames: Callable[[_Peer], bytes] = lambda _peer: b""
        self._reconnects: list[tuple[float, int, int, SessionId | None]] = []
        #: The port and jitter with which disconnected clients reconnect, or None if they do not.
        self._reconnect_to: tuple[int, float] | None = None

    # --- commands -------------------------------------------------------------------------------

    def open(  # noqa: PLR0913  # keyword-only options
        self,
        *,
        ports: list[int],
        count: int,
        hello: bool = True,
        room_size: int = 0,
        topic: str = "",
        joins: bool = True,
        watches: bool = True,
        at_once: int = 400,
        prefix: str = "user",
        within_s: float = 120.0,
    ) -> None:
        """Connect `count` clients; wait until each is welcomed and its room, if any, is synced."""
        first = len(self._by_index)
        self._sends_hello = hello
        waits = bool(topic or room_size) and watches

        def first_frames(peer: _Peer) -> bytes:
            if not hello:
                return b""
            room = topic or (f"room:bench-{peer.index // room_size}" if room_size else "")
            hi = Hello(
                token=f"dev:{prefix}-{peer.index}", session=peer.session, resume=peer.attempts
            )
            data = _frame(hi)
            if room and joins:
                meta: dict[str, object] = {"mood": "measured", "at": 0}
                data += _frame(Set(id=1, topic=room, meta=meta, since=peer.since))
            if room and watches:
                data += _frame(Sub(topics=[room]))
            return data

        self._first_frames = first_frames
        self._ready = b'{"type":"snap"' if waits else b'{"type":"welcome"'
        deadline = time.monotonic() + within_s
        started = 0
        # Clients that the gateway asks to retry later do so.
        self._reconnect_to = (ports[0], 1.0)
        while self._opened < count and time.monotonic() < deadline:
            while started < count and started - self._opened < at_once:
                self._connect(first + started, ports[started % len(ports)])
                started += 1
            self._reconnect_due()
            self._pump(0.02)
        self._reconnect_to = None

    def gather(self, *, frames: int, within_s: float = 30.0) -> None:
        """Wait until `frames` frames have arrived, including those of the previous command."""
        deadline = time.monotonic() + within_s
        while self._frames < frames and time.monotonic() < deadline:
            self._pump(0.05)

    def change(
        self,
        *,
        topic: str,
        authors: int = 1,
        frames: int,
        filler: int = 0,
        within_s: float = 30.0,
    ) -> None:
        """Send a change from the first `authors` clients at once, and wait for `frames` frames."""
        meta: dict[str, object] = {"at": time.monotonic_ns()}
        if filler:
            meta["filler"] = "x" * filler
        for peer in self._by_index[:authors]:
            self._send(peer, _frame(Patch(topic=topic, meta=meta)))
        self.gather(frames=frames, within_s=within_s)

    def beat(self, *, rounds: int, answered: bool) -> None:
        """Send one heartbeat per client and round. If `answered`, request and await the replies.

        The frames are the same as our real clients send.
        """
        ping = client_frame(encode_client(Ping(t=1) if answered else Ping(quiet=True)).encode())
        for number in range(rounds):
            for index, peer in enumerate(self._by_index):
                self._send(peer, ping)
                if index % 256 == 0:
                    self._pump(0.0)
            if answered:
                self.gather(frames=(number + 1) * len(self._by_index))

    def ask(self, *, seconds: float, rate: float) -> None:
        """Send pings round-robin at `rate` per second, and record each round-trip time."""
        start = time.monotonic_ns()
        for number in range(round(seconds * rate)):
            due = start + round(number * 1e9 / rate)
            while (left := due - time.monotonic_ns()) > 0:
                self._pump(left / 1e9)
            peer = self._by_index[number % len(self._by_index)]
            self._send(peer, client_frame(b'{"type":"ping","t":%d}' % due))
        self._pump(0.5)

    def change_rooms(self, *, seconds: float, rate: float, room_size: int) -> None:
        """Send room changes round-robin at `rate` per second."""
        due = start = time.monotonic_ns()
        for number in range(round(seconds * rate)):
            due = start + round(number * 1e9 / rate)
            while (left := due - time.monotonic_ns()) > 0:
                self._pump(left / 1e9)
            # Send consecutive changes to different rooms, so that as few as possible are batched.
            turn, place = divmod(number * room_size, len(self._by_index))
            peer = self._by_index[place + turn % room_size]
            topic = f"room:bench-{peer.index // room_size}"
            self._send(peer, _frame(Patch(topic=topic, meta={"at": due})))
        self._late = time.monotonic_ns() - due
        self.listen(seconds=1.0)

    def listen(self, *, seconds: float) -> None:
        """Receive frames for `seconds`."""
        until = time.monotonic() + seconds
        while (left := until - time.monotonic()) > 0:
            self._pump(min(left, 0.05))

    def keep_listening(self, *, seconds: float) -> None:
        """Receive frames like `listen`, but keep the counts of the previous command."""
        self.listen(seconds=seconds)

    def reconnect(self, *, port: int, jitter_s: float, count: int, within_s: float) -> None:
        """Resume every disconnected client on `port`, and wait until `count` have reconnected."""
        self._opened = 0
        self._reconnect_to = (port, jitter_s)
        self._ready = b'{"type":"welcome"'
        for peer in [peer for peer in self._by_index if peer.socket.fileno() < 0]:
            self._schedule_reconnect(peer)
        deadline = time.monotonic() + within_s
        while self._opened < count and time.monotonic() < deadline:
            self._reconnect_due()
            self._pump(0.02)
        self._reconnect_to = None

    def cut(self) -> None:
        """Drop all connections without a close frame."""
        for peer in self._by_index:
            self._drop(peer)

    def stop_reading(self, *, index: int) -> None:
        """Stop reading from the socket of one client."""
        self._poll.unregister(self._by_index[index].socket)

    def close(self) -> None:
        """Disconnect and forget all clients."""
        self.cut()
        self._by_index.clear()

    # --- execution ------------------------------------------------------------------------------

    def execute(self, command: str, arguments: dict[str, Any]) -> Done:
        """Run one command to completion, and return its result."""
        if command not in ("gather", "keep_listening"):
            # Those two keep the counts, because their frames may arrive between two commands.
            self._times = array("q")
            self._frames = self._frame_bytes = self._opened = self._failed = 0
            self._codes: dict[int, int] = {}
            self._diffs = self._late = 0
        started, cpu = time.monotonic(), time.process_time()
        getattr(self, command)(**arguments)
        return Done(
            seconds=time.monotonic() - started,
            cpu_s=time.process_time() - cpu,
            frames=self._frames,
            diffs=self._diffs,
            frame_bytes=self._frame_bytes,
            late=self._late,
            opened=self._opened,
            failed=self._failed,
            codes=dict(self._codes),
            times=self._times.tobytes(),
        )

    def idle(self) -> None:
        """Reply to pings while no command is running."""
        self._pump(0.02)

    def _connect(self, index: int, port: int, session: SessionId | None = None) -> _Peer:
        sock = socket.socket()
        sock.settimeout(0)
        peer = _Peer(index, port, sock)
        peer.session = session
        self._peers[sock.fileno()] = peer
        if index < len(self._by_index):
            peer.attempts = self._by_index[index].attempts + 1
            peer.since = self._by_index[index].since
            self._by_index[index] = peer
        else:
            self._by_index.append(peer)
        found = sock.connect_ex(("127.0.0.1", port))
        if found not in (0, errno.EINPROGRESS):
            self._drop(peer)
            self._failed += 1
            return peer
        self._poll.register(sock, select.EPOLLOUT)
        return peer

    def _pump(self, wait_s: float) -> None:
        for number, events in self._poll.poll(wait_s, 4_096):
            peer = self._peers.get(number)
            if peer is None:
                continue
            if events & select.EPOLLOUT and not peer.up:
                self._poll.modify(number, select.EPOLLIN)
                self._send(peer, _request(peer.port))
            elif events & (select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR):
                self._read(peer)

    def _read(self, peer: _Peer) -> None:
        try:
            data = peer.socket.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except ConnectionError:
            data = b""
        if not data:
            self._lost(peer)
            return
        if peer.buffer:
            data = peer.buffer + data
        if not peer.up:
            head, end, data = data.partition(b"\r\n\r\n")
            if not end:
                peer.buffer = head
                return
            if not head.startswith(b"HTTP/1.1 101"):
                found = _RETRY_AFTER.search(head)
                self._lost(peer, retry_after_s=float(found[1]) if found else 0.0)
                return
            peer.up = True
            if self._sends_hello:
                self._send(peer, self._first_frames(peer))
            else:
                self._open(peer)
        peer.buffer = self._frames_of(peer, data) if data else b""

    def _frames_of(self, peer: _Peer, data: bytes) -> bytes:
        at, size = 0, len(data)
        while size - at >= 2:
            length, start = data[at + 1], at + 2
            if length == 126 and size >= start + 2:
                length = data[start] << 8 | data[start + 1]
                start += 2
            elif length == 127 and size >= start + 8:
                (length,) = struct.unpack_from("!Q", data, start)
                start += 8
            elif length > 125:
                break
            if size < start + length:
                break
            at = start + length
            if data[start - (2 if length < 126 else 4 if length < 65_536 else 10)] & 0x8 == 0:
                self._take(peer, data[start:at])
            elif data[start - 2] == _PING:
                self._send(peer, client_frame(data[start:at], first=_PONG))
            elif data[start - 2] == _CLOSE:
                code = int.from_bytes(data[start : start + 2], "big")
                self._codes[code] = self._codes.get(code, 0) + 1
                self._send(peer, client_frame(data[start : start + 2], first=_CLOSE))
        return data[at:]

    def _take(self, peer: _Peer, payload: bytes) -> None:
        self._frames += 1
        self._frame_bytes += len(payload)
        if payload.startswith(b'{"type":"diff"'):
            self._diffs += 1
            self._record_latencies(payload, _AT)
        elif payload.startswith(b'{"type":"pong"'):
            self._record_latencies(payload, b'"t":')
        elif payload.startswith(b'{"type":"ok"') and peer.since is None:
            # Resend `since` after a reconnect, so that the entry does not change.
            peer.since = msgspec.json.decode(payload).get("since")
        elif payload.startswith(b'{"type":"err"'):
            peer.retry_after_s = msgspec.json.decode(payload).get("retry_after_ms", 0) / 1_000
        elif payload.startswith(b'{"type":"welcome"'):
            peer.session = msgspec.json.decode(payload)["session"]
            if self._ready.startswith(b'{"type":"welcome"'):
                self._open(peer)
        elif payload.startswith(b'{"type":"snap"') and self._ready.startswith(b'{"type":"snap"'):
            self._open(peer)

    def _record_latencies(self, payload: bytes, mark: bytes) -> None:
        """Record the age of each timestamp that follows `mark` in the payload."""
        now = time.monotonic_ns()
        start = payload.find(mark)
        while start >= 0:
            start += len(mark)
            end = start
            while payload[end : end + 1].isdigit():
                end += 1
            stamp = int(payload[start:end] or b"0")
            if stamp > 1:
                self._times.append(now - stamp)
            start = payload.find(mark, end)

    def _open(self, peer: _Peer) -> None:
        if peer.started_ns:
            self._opened += 1
            if self._ready != b"":
                self._times.append(time.monotonic_ns() - peer.started_ns)
            peer.started_ns = 0

    def _send(self, peer: _Peer, data: bytes) -> None:
        try:
            peer.socket.sendall(data)
        except OSError:
            self._lost(peer)

    def _lost(self, peer: _Peer, *, retry_after_s: float = 0.0) -> None:
        if peer.started_ns:
            self._failed += 1
        self._drop(peer)
        if self._reconnect_to is not None:
            self._schedule_reconnect(peer, retry_after_s=retry_after_s or peer.retry_after_s)

    def _drop(self, peer: _Peer) -> None:
        if peer.socket.fileno() >= 0:
            self._peers.pop(peer.socket.fileno(), None)
            peer.socket.close()

    def _schedule_reconnect(self, peer: _Peer, *, retry_after_s: float = 0.0) -> None:
        """Schedule a reconnect after the requested delay, or with full jitter like our clients."""
        assert self._reconnect_to is not None
        port, jitter_s = self._reconnect_to
        wait_s = retry_after_s or random.random() * jitter_s
        due = time.monotonic() + wait_s
        self._reconnects.append((due, peer.index, port, peer.session))

    def _reconnect_due(self) -> None:
        now = time.monotonic()
        due = [one for one in self._reconnects if one[0] <= now]
        self._reconnects = [one for one in self._reconnects if one[0] > now]
        for _, index, port, session in due:
            self._connect(index, port, session)


def _frame(message: Hello | Set | Sub | Patch) -> bytes:
    return client_frame(encode_client(message).encode())


def _request(port: int) -> bytes:
    """Return an upgrade request with as many headers as a browser sends."""
    return (
        f"GET /ws HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: Upgrade\r\n"
        f"Pragma: no-cache\r\nCache-Control: no-cache\r\nUser-Agent: a browser, 1.0 (load)\r\n"
        f"Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nAccept-Encoding: gzip, deflate, br\r\n"
        f"Accept-Language: en-GB,en;q=0.9\r\nSec-WebSocket-Key: {'A' * 22}==\r\n"
        f"Sec-WebSocket-Protocol: {SUBPROTOCOL}\r\n\r\n"
    ).encode()


def _serve(pipe: Connection) -> None:
    """Execute commands in the crowd's process until the pipe closes."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    crowd = Crowd()
    while True:
        try:
            if not pipe.poll(0):
                crowd.idle()
                continue
            command, arguments = pipe.recv()
        except (EOFError, OSError):
            return
        try:
            pipe.send(crowd.execute(command, arguments))
        except Exception as error:  # noqa: BLE001  # sent to the parent process
            pipe.send(error)


class Clients(OwnProcess):
    """A handle to the crowd's process. See `Crowd` for the commands."""

    def __init__(self) -> None:
        super().__init__(_serve, "crowd")

    def finish(self) -> Done:
        """Wait for the result of the running command; see `OwnProcess.finish` for errors."""
        done: Done = super().finish()
        return done

    def __call__(self, command: str, **arguments: Any) -> Done:  # noqa: ANN401  # varies by command
        """Run a command, and return its result."""
        self.start(command, **arguments)
        return self.finish()
