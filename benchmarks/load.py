"""The load generator in Python: many clients in a separate process, controlled through a pipe.

The load is an open loop: changes and heartbeats follow a fixed schedule, and latency counts from
the scheduled time. A service therefore cannot hide a stall by slowing the load down. The generator
also reports its own lag and CPU time. `c_load` sends the same changes at higher rates.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import signal
import time
from array import array
from collections.abc import AsyncIterator, Callable
from multiprocessing.connection import Connection
from typing import Any, Final, assert_never

import msgspec
import uvloop

from benchmarks.websocket_client import Socket, client_frame, open_plain, open_websocket
from presence_actors.core.vocabulary import Hello, Patch, Set, Sub
from presence_actors.lab.bench.commands import (
    ChangeLoad,
    Command,
    Connect,
    HeartbeatLoad,
    Idle,
    Result,
    Saturate,
)
from presence_actors.lab.bench.errors import InvalidRun
from presence_actors.wire.native import SUBPROTOCOL, encode_client

__all__ = ["Load"]

#: The most concurrent connects. A gateway allows 100 unauthenticated clients per address.
_CONNECTING_MAX: Final = 40
_CONNECT_S: Final = 120.0
#: How long to wait for deliveries after the last change. An overloaded service needs seconds.
_DELIVERY_S: Final = 30.0
_POLL_S: Final = 0.005
#: A client sends a heartbeat after this much silence. Otherwise its lease of 60 s would expire.
_SILENCE_S_MAX: Final = 40.0
#: How long the replies in flight may take after saturation.
_DRAIN_S: Final = 0.25
_ANSWER_S: Final = 300.0


class _Meta(msgspec.Struct):
    sequence: int = 0


class _Entry(msgspec.Struct):
    meta: _Meta


class _Entries(msgspec.Struct):
    """The entries of a `diff` or a `snap`."""

    joins: list[_Entry] = []
    updates: list[_Entry] = []
    state: list[_Entry] = []


_ENTRIES: Final = msgspec.json.Decoder(_Entries)
_DIFF_START: Final = b'{"type":"diff"'
_PONG_START: Final = b'{"type":"pong"'
_PING_START: Final = b'{"type":"ping"'
_SNAP_START: Final = b'{"type":"snap"'
_ERR_START: Final = b'{"type":"err"'
_PING: Final = client_frame(b'{"type":"ping","t":1}')
_QUIET_PING: Final = client_frame(b'{"type":"ping","quiet":true}')


def _frame(message: Hello | Set | Sub | Patch) -> bytes:
    return client_frame(encode_client(message).encode())


class _Changes:
    """Records the deliveries of one `ChangeLoad`."""

    def __init__(self, load: ChangeLoad, *, room_size: int, first_sequence: int) -> None:
        self.first_sequence = first_sequence
        self.due_ns: list[int] = []
        self.latencies = array("q", [0]) * (len(load.senders) * room_size)
        self._room_size = room_size
        self._senders = load.senders
        self._last_change = {sender: change for change, sender in enumerate(load.senders)}
        self.expected = len(self._last_change) * room_size
        self.received = 0

    def record(self, client: _Client, sequence: int, now: int) -> None:
        """Record the first arrival of a change. Ignore joins and earlier sections."""
        change = sequence - self.first_sequence
        if change < 0:
            return
        sender = self._senders[change]
        room, member = divmod(client.index, self._room_size)
        cell = change * self._room_size + member
        if room != sender // self._room_size:
            client.crowd.fail(f"client {client.index} received a change of another room")
        elif not self.latencies[cell]:
            self.latencies[cell] = now - self.due_ns[change]
            self.received += change == self._last_change[sender]


class _Client:
    """One connection, and the room it is in."""

    __slots__ = ("crowd", "index", "port", "ready", "sent_at", "socket", "topic")

    def __init__(self, crowd: _Crowd, *, index: int, port: int, topic: str | None) -> None:
        self.crowd = crowd
        self.index = index
        self.sent_at = 0.0
        self.port = port
        self.topic = topic
        self.socket: Socket | None = None
        self.ready = asyncio.Event()

    async def connect(self, *, plain: bool) -> None:
        opened = (
            open_plain(self.port, on_frame=self._on_frame, on_lost=self._on_lost)
            if plain
            else open_websocket(
                self.port,
                subprotocol=SUBPROTOCOL,
                on_frame=self._on_frame,
                on_lost=self._on_lost,
            )
        )
        self.socket = await opened
        if self.topic is None:
            return
        self.send(_frame(Hello(token=f"dev:user-{self.index}")))
        self.send(_frame(Set(topic=self.topic, meta={"mood": "measured", "sequence": 0})))
        self.send(_frame(Sub(topics=[self.topic])))
        await self.ready.wait()

    def send(self, frame: bytes) -> None:
        assert self.socket is not None
        self.socket.send(frame)
        self.sent_at = time.monotonic()

    def _on_frame(self, payload: bytes) -> None:
        crowd = self.crowd
        if payload.startswith((_PONG_START, _PING_START)):
            crowd.on_answer(self)
        elif payload.startswith(_DIFF_START):
            crowd.on_entries(self, payload)
        elif payload.startswith(_SNAP_START):
            crowd.on_entries(self, payload)
            self.ready.set()
        elif payload.startswith(_ERR_START):
            self.crowd.fail(payload.decode())

    def _on_lost(self, reason: str) -> None:
        if not self.crowd.is_closing:
            self.crowd.fail(f"a connection to port {self.port}: {reason}")


class _Crowd:
    """All clients of this process."""

    def __init__(self) -> None:
        self.clients: list[_Client] = []
        self._changes: _Changes | None = None
        #: Joins carry the sequence number 0.
        self._next_sequence = 1
        self.answers = 0
        self.is_closing = False
        #: While saturating: the time until which each reply triggers the next heartbeat.
        self._until_ns = 0
        self._room_size = 0
        self._failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def execute(self, command: Command) -> Result:
        """Run a command. A lost connection or an error frame aborts the run."""
        task = asyncio.create_task(self._execute(command))
        waiting: list[asyncio.Future[Any]] = [task, self._failed]
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        if self._failed.done():
            task.cancel()
            self._failed.result()
        return task.result()

    def fail(self, reason: str) -> None:
        """Abort the run, because figures measured with a missing client would be misleading."""
        if not self._failed.done():
            self._failed.set_exception(RuntimeError(reason))

    def on_entries(self, client: _Client, payload: bytes) -> None:
        """Record the changes in a frame."""
        if self._changes is not None:
            now, frame = time.monotonic_ns(), _ENTRIES.decode(payload)
            for entry in (*frame.joins, *frame.updates, *frame.state):
                self._changes.record(client, entry.meta.sequence, now)

    def on_answer(self, client: _Client) -> None:
        """Record the reply to a heartbeat."""
        self.answers += 1
        if self._until_ns and time.monotonic_ns() < self._until_ns:
            client.send(_PING)

    async def renew_leases(self) -> None:
        """Send a heartbeat for each session that has been silent for long, until cancelled."""
        while True:
            await asyncio.sleep(1)
            limit = time.monotonic() - _SILENCE_S_MAX
            for client in self.clients:
                if client.ready.is_set() and client.sent_at < limit:
                    client.send(_QUIET_PING)

    def close(self) -> None:
        """Close all connections."""
        self.is_closing = True
        for client in self.clients:
            if client.socket is not None:
                client.socket.close()

    async def _execute(self, command: Command) -> Result:
        lags, latencies = array("q"), b""
        self.answers = sent = received = expected = 0
        started, cpu = time.monotonic(), time.process_time()
        match command:
            case Connect():
                await self._connect(command)
                sent = received = expected = command.clients
            case Idle(seconds=seconds):
                await asyncio.sleep(seconds)
            case ChangeLoad():
                changes = await self._change(command, lags)
                sent, received, expected = len(command.senders), changes.received, changes.expected
                latencies = changes.latencies.tobytes()
            case HeartbeatLoad():
                sent = expected = await self._beat(command, lags)
                received = self.answers
            case Saturate():
                sent = received = expected = await self._saturate(command)
            case never:
                assert_never(never)
        return Result(
            seconds=time.monotonic() - started,
            cpu_s=time.process_time() - cpu,
            sent=sent,
            received=received,
            expected=expected,
            latencies=latencies,
            lags=lags.tobytes(),
        )

    async def _connect(self, command: Connect) -> None:
        size = self._room_size = command.room_size
        gate = asyncio.Semaphore(_CONNECTING_MAX)
        for index in range(command.first, command.first + command.clients):
            # Consecutive members of a room connect to different gateways.
            topic = f"room:bench-{index // size}" if size else None
            port = command.ports[index % len(command.ports)]
            self.clients.append(_Client(self, index=index, port=port, topic=topic))

        async def one(client: _Client) -> None:
            async with gate:
                await client.connect(plain=command.plain)

        async with asyncio.timeout(_CONNECT_S):
            await asyncio.gather(*map(one, self.clients))

    async def _change(self, load: ChangeLoad, lags: array[int]) -> _Changes:
        changes = _Changes(load, room_size=self._room_size, first_sequence=self._next_sequence)
        self._changes = changes
        async for due in _schedule(load.rate, len(load.senders), lags):
            client = self.clients[load.senders[len(changes.due_ns)]]
            assert client.topic is not None
            changes.due_ns.append(due)
            client.send(_frame(Patch(topic=client.topic, meta={"sequence": self._next_sequence})))
            self._next_sequence += 1
        await _wait_until(lambda: changes.received >= changes.expected)
        self._changes = None
        return changes

    async def _beat(self, load: HeartbeatLoad, lags: array[int]) -> int:
        clients = [client for client in self.clients if client.port == load.port]
        sent = 0
        async for due in _schedule(load.rate, max(1, round(load.rate * load.seconds)), lags):
            client = clients[sent % len(clients)]
            client.send(client_frame(b'{"type":"ping","t":%d}' % due))
            sent += 1
        await _wait_until(lambda: self.answers >= sent)
        return sent

    async def _saturate(self, command: Saturate) -> int:
        self._until_ns = time.monotonic_ns() + round(command.seconds * 1e9)
        for client in self.clients:
            if client.port == command.port:
                client.send(_PING)
        await asyncio.sleep(command.seconds)
        answers = self.answers
        # Let the replies in flight arrive before the next measurement.
        await asyncio.sleep(_DRAIN_S)
        self._until_ns = 0
        return answers


async def _wait_until(is_done: Callable[[], bool]) -> None:
    """Wait for the outstanding deliveries or replies, for `_DELIVERY_S` at most."""
    deadline = time.monotonic() + _DELIVERY_S
    while not is_done() and time.monotonic() < deadline:  # noqa: ASYNC110  # keeps frames cheap
        await asyncio.sleep(_POLL_S)


async def _schedule(rate: float, count: int, lags: array[int]) -> AsyncIterator[int]:
    """Yield each scheduled send time as soon as it is due, and end one interval after the last."""
    start = time.monotonic_ns()
    for index in range(count + 1):
        due = start + round(index * 1e9 / rate)
        while (left := due - time.monotonic_ns()) > 0:  # noqa: ASYNC110  # waits for the clock
            await asyncio.sleep(left / 1e9)
        if index < count:
            lags.append(time.monotonic_ns() - due)
            yield due


def _serve(pipe: Connection) -> None:
    """Execute commands in the load generator's process until the pipe closes."""
    # The parent process handles Ctrl-C, and stops this one.
    signal.signal(signal.SIGINT, signal.SIG_IGN)

    async def serve() -> None:
        crowd = _Crowd()
        renewing = asyncio.create_task(crowd.renew_leases())
        while True:
            try:
                command: Command = await asyncio.to_thread(pipe.recv)
            except EOFError:
                break
            try:
                pipe.send(await crowd.execute(command))
            except Exception as error:  # noqa: BLE001  # sent to the parent process
                pipe.send(error)
                break
        renewing.cancel()
        crowd.close()

    uvloop.run(serve())


def _duration_s(command: Command) -> float:
    if isinstance(command, ChangeLoad):
        return len(command.senders) / command.rate
    return 0.0 if isinstance(command, Connect) else command.seconds


class Load:
    """A handle to the load generator's process."""

    def __init__(self) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_serve, args=(theirs,), daemon=True)
        self._process.start()
        theirs.close()

    def __call__(self, command: Command) -> Result:
        """Run a command, and return its result.

        Raises:
            InvalidRun: A client was disconnected or refused, or the process did not respond.
        """
        self._pipe.send(command)
        if not self._pipe.poll(_ANSWER_S + _duration_s(command)):
            raise InvalidRun(f"the load generator did not respond to {type(command).__name__}")
        answer: Result | Exception = self._pipe.recv()
        if isinstance(answer, Result):
            return answer
        raise InvalidRun(f"the load generator failed: {answer!r}") from answer

    def close(self) -> None:
        """Stop the process, even during a command."""
        self._process.kill()
        self._process.join()
        self._pipe.close()
