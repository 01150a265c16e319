"""Injects partitions, delay and loss into a hub's own links, per peer and direction.

A partition is silent. It drops everything, including keep-alives and handshakes, and hides the end
of a connection. It is therefore detected like a real one: by silence, and by connection attempts
that time out. A partition in either direction prevents new connections.

Faults are for experiments. A hub accepts them only if it listens on loopback.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Sequence
from typing import Literal, get_args

import msgspec

from presence_actors.errors import RemoteProtocolError, UsageError
from presence_actors.links.handshake import name_in_hello
from presence_actors.links.link import HELLO, FrameReader, frame

Direction = Literal["in", "out", "both"]
OneWay = Literal["in", "out"]


class LinkFault(msgspec.Struct, frozen=True):
    """The faults in one direction of the links with one peer."""

    peer: str
    direction: OneWay
    cut: bool = False
    delay_ms: int = 0
    loss: float = 0.0


class LinkFaults:
    """The faults of one hub; they may be changed at any time.

    Args:
        seed: Decides which frames are lost.
    """

    def __init__(self, seed: int = 0) -> None:
        self._rng = random.Random(seed)  # noqa: S311  # repeatable on purpose
        self._faults: dict[tuple[str, OneWay], LinkFault] = {}
        #: Callbacks waiting for a partition to heal, by peer.
        self._waiting: dict[str, list[Callable[[], None]]] = {}
        #: The frames that were dropped or delayed, and the connection attempts that were blocked.
        self.hits = 0

    def cut(self, peer: str, direction: Direction = "both") -> None:
        """Drop everything that comes from ("in") or goes to ("out") the peer with this name."""
        for key in _keys(peer, direction):
            self._faults[key] = msgspec.structs.replace(self._fault(key), cut=True)

    def delay(self, peer: str, delay_ms: int, direction: Direction = "both") -> None:
        """Delay every frame, preserving their order."""
        if delay_ms < 0:
            raise UsageError(f"a delay of {delay_ms} ms is below 0")
        for key in _keys(peer, direction):
            self._faults[key] = msgspec.structs.replace(self._fault(key), delay_ms=delay_ms)

    def loss(self, peer: str, fraction: float, direction: Direction = "both") -> None:
        """Drop this fraction of the frames, chosen by the seeded generator."""
        if not 0.0 <= fraction <= 1.0:
            raise UsageError(f"a loss of {fraction} is not between 0 and 1")
        for key in _keys(peer, direction):
            self._faults[key] = msgspec.structs.replace(self._fault(key), loss=fraction)

    def heal(self, peer: str | None = None) -> None:
        """Remove all faults for this peer, or for all peers."""
        for key in [key for key in self._faults if peer in (None, key[0])]:
            del self._faults[key]
        for name in [name for name in self._waiting if peer in (None, name)]:
            for callback in self._waiting.pop(name):
                callback()

    def describe(self) -> list[LinkFault]:
        """Return the active faults, sorted by peer and direction."""
        return [self._faults[key] for key in sorted(self._faults)]

    def is_cut(self, peer: str | None, direction: OneWay) -> bool:
        """Return whether this direction is partitioned."""
        return peer is not None and self._fault((peer, direction)).cut

    def blocks_connecting(self, peer: str | None) -> bool:
        """Return whether a partition prevents new connections."""
        return self.is_cut(peer, "in") or self.is_cut(peer, "out")

    def delay_ms(self, peer: str | None, direction: OneWay) -> int:
        """Return the delay for a frame."""
        return 0 if peer is None else self._fault((peer, direction)).delay_ms

    def loses(self, peer: str | None, direction: OneWay) -> bool:
        """Decide at random whether the next frame is lost."""
        fraction = 0.0 if peer is None else self._fault((peer, direction)).loss
        return fraction > 0 and self._rng.random() < fraction

    def after_heal(self, peer: str, callback: Callable[[], None]) -> None:
        """Call back once the faults with this peer have ended."""
        self._waiting.setdefault(peer, []).append(callback)

    def _fault(self, key: tuple[str, OneWay]) -> LinkFault:
        return self._faults.get(key) or LinkFault(*key)


def _keys(peer: str, direction: Direction) -> list[tuple[str, OneWay]]:
    if direction not in get_args(Direction):
        raise UsageError(f"there is no direction {direction!r}", remedy="use in, out or both")
    both: list[OneWay] = ["in", "out"]
    return [(peer, one_way) for one_way in both if direction in ("both", one_way)]


class FaultGate:
    """Drops and delays the frames of one connection.

    The gate acts on whole frames, so that the stream stays readable. It takes the peer's name from
    the dialled target, or else from the peer's hello. A listener buffers its output until that
    hello arrives, since a partition might apply. A seed's dialer does not, because one side must
    send first.

    Args:
        faults: The current faults.
        peer: The dialled name, if any.
        buffer_output: Whether to buffer output until the peer's name is known.
        frame_bytes_max: The frame size limit. A larger frame passes, so the machine can refuse it.
        is_open: Returns whether the handshake is complete.
        deliver: Called with incoming bytes.
        write: Called with outgoing bytes.
    """

    def __init__(
        self,
        faults: LinkFaults,
        *,
        peer: str | None,
        buffer_output: bool,
        frame_bytes_max: int,
        is_open: Callable[[], bool],
        deliver: Callable[[bytes], None],
        write: Callable[[Sequence[bytes]], None],
    ) -> None:
        self._faults = faults
        self._peer = peer
        self._buffer_output = buffer_output
        self._is_open = is_open
        self._reader = FrameReader(frame_bytes_max)
        self._readable = True
        self._buffered: list[Sequence[bytes]] = []
        self._in = _DelayLine(deliver, lambda: self._is_cut("in"))
        self._out = _DelayLine(write, lambda: self._is_cut("out"))

    @property
    def peer(self) -> str | None:
        """The peer's name, once it is known."""
        return self._peer

    @property
    def delayed_bytes(self) -> int:
        """The number of outgoing bytes being delayed."""
        return self._out.waiting_bytes

    def hides_end(self) -> bool:
        """Return whether a partition hides the end of the connection from this side."""
        return self._is_cut("in")

    def incoming(self, data: bytes) -> None:
        """Process bytes received from the socket."""
        if not self._readable:
            self._in.put(data, len(data), 0)
            return
        self._reader.feed(data)
        while True:
            try:
                arrived = self._reader.take_frame()
            except RemoteProtocolError:
                self._readable = False
                rest = self._reader.take_rest()
                self._in.put(rest, len(rest), 0)
                return
            if arrived is None:
                return
            kind, payload = arrived
            if self._peer is None and kind == HELLO:
                self._peer = name_in_hello(payload)
                self._release_buffered()
            whole = frame(kind, payload)
            if self._passes("in"):
                self._in.put(whole, len(whole), self._delay_ms("in"))

    def outgoing(self, chunks: Sequence[bytes]) -> None:
        """Process whole frames that the machine sends."""
        if self._peer is None and self._buffer_output:
            self._buffered.append(chunks)
        elif self._passes("out"):
            size = sum(map(len, chunks))
            self._out.put(chunks, size, self._delay_ms("out"))

    def close(self) -> None:
        """Discard all delayed and buffered frames."""
        self._in.close()
        self._out.close()
        self._buffered.clear()

    def _release_buffered(self) -> None:
        buffered, self._buffered = self._buffered, []
        if self._peer is None:
            # The hello is unreadable. Let the output pass, so that both sides can report it.
            for chunks in buffered:
                self._out.put(chunks, 0, 0)
        else:
            for chunks in buffered:
                self.outgoing(chunks)

    def _passes(self, direction: OneWay) -> bool:
        is_dropped = self._is_cut(direction) or self._faults.loses(self._peer, direction)
        self._faults.hits += is_dropped
        return not is_dropped

    def _delay_ms(self, direction: OneWay) -> int:
        delay_ms = self._faults.delay_ms(self._peer, direction)
        self._faults.hits += delay_ms > 0
        return delay_ms

    def _is_cut(self, direction: OneWay) -> bool:
        if self._is_open():
            return self._faults.is_cut(self._peer, direction)
        return self._faults.blocks_connecting(self._peer)


class _DelayLine[T]:
    """Delivers items in order after their delay, or drops them if partitioned by then."""

    def __init__(self, deliver: Callable[[T], None], is_cut: Callable[[], bool]) -> None:
        self._deliver = deliver
        self._is_cut = is_cut
        self._waiting: deque[tuple[float, T, int]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self.waiting_bytes = 0

    def put(self, item: T, size: int, delay_ms: int) -> None:
        if not self._waiting and not delay_ms:
            self._deliver(item)
            return
        loop = asyncio.get_running_loop()
        due = loop.time() + delay_ms / 1000
        if self._waiting:
            due = max(due, self._waiting[-1][0])
        self._waiting.append((due, item, size))
        self.waiting_bytes += size
        if self._timer is None:
            self._timer = loop.call_at(due, self._on_timer)

    def close(self) -> None:
        self._waiting.clear()
        self.waiting_bytes = 0
        if self._timer is not None:
            self._timer.cancel()

    def _on_timer(self) -> None:
        self._timer = None
        loop = asyncio.get_running_loop()
        # The first item is due even if the timer fired slightly early by the loop's clock.
        due = max(loop.time(), self._waiting[0][0] if self._waiting else 0.0)
        while self._waiting and self._waiting[0][0] <= due:
            _, item, size = self._waiting.popleft()
            self.waiting_bytes -= size
            if not self._is_cut():
                self._deliver(item)
        if self._waiting:
            self._timer = loop.call_at(self._waiting[0][0], self._on_timer)
