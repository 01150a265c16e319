"""Drives a `LinkMachine` from one TCP connection, incoming or outgoing."""

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Protocol, assert_never, cast

import msgspec

from presence_actors.core.instants import Instant
from presence_actors.errors import RemoteProtocolError
from presence_actors.links.faults import FaultGate, LinkFaults
from presence_actors.links.handshake import Channel
from presence_actors.links.link import (
    DATA,
    FrameArrived,
    LinkClosed,
    LinkEffect,
    LinkLimits,
    LinkMachine,
    LinkOpened,
    LinkPeer,
    LinkState,
    WriteBytes,
)
from presence_actors.links.patience import Patience
from presence_actors.links.tls import TLS_HANDSHAKE, TlsContexts, TlsSession
from presence_actors.runtime.clock import Clock
from presence_actors.runtime.tcp import is_loopback, limit_unacknowledged
from presence_actors.runtime.timers import Alarm

#: The time allowed after closing to flush unsent bytes, such as a refusal.
_LINGER_SECONDS = 1.0


class ConnectionOwner(Protocol):
    """Receives a connection's events. `LinkHub` implements it."""

    def connected(self, connection: LinkConnection) -> None:
        """Handle a new socket, before the handshake."""

    def link_opened(self, connection: LinkConnection, peer: LinkPeer) -> None:
        """Handle a completed handshake. This may close the connection immediately."""

    def frame_arrived(self, connection: LinkConnection, payload: bytes, kind: int) -> None:
        """Handle a frame received on an open link."""

    def link_closed(self, connection: LinkConnection, closed: LinkClosed) -> None:
        """Handle the end of a link, including a failed handshake."""

    def disconnected(self, connection: LinkConnection) -> None:
        """Handle a closed socket."""


class LinkConnection(asyncio.Protocol):
    """Passes bytes between a socket and a machine, and batches small frames into one write.

    A dialer uses TLS if `encrypts` is set, or if the peer is beyond loopback and the network is not
    trusted. A listener follows the dialer's first byte. The machine starts after any TLS handshake.
    """

    def __init__(  # noqa: PLR0913  # the parts of a connection
        self,
        *,
        machine: LinkMachine,
        owner: ConnectionOwner,
        clock: Clock,
        limits: LinkLimits,
        patience: Patience,
        dialled: str | None,
        incoming: bool,
        faults: LinkFaults | None,
        contexts: Callable[[], TlsContexts],
        encrypts: bool,
        trusts_network: bool,
    ) -> None:
        self._machine = machine
        #: None on a plain connection.
        self.tls: TlsSession | None = None
        self._contexts, self._encrypts, self._trusts_network = contexts, encrypts, trusts_network
        #: Whether the connection crosses a network that is not trusted.
        self._is_exposed = False
        self._awaits_first_byte = incoming
        self._owner = owner
        self._clock = clock
        self._limits, self._patience = limits, patience
        #: When the TLS handshake, or a listener's wait for the first byte, times out.
        self._tls_due = Instant(0)
        self._alarm = Alarm(clock, self._on_due)
        self._transport: asyncio.Transport | None = None
        self._pending: list[bytes] = []
        self._pending_size = 0
        #: The writes to the socket so far, keep-alives included.
        self.writes = 0
        self._linger: asyncio.TimerHandle | None = None
        self._gate: FaultGate | None = None
        if faults is not None:
            self._gate = FaultGate(
                faults,
                peer=dialled,
                buffer_output=incoming,
                frame_bytes_max=limits.frame_bytes_max,
                is_open=lambda: self.peer is not None,
                deliver=self._deliver,
                write=self._write,
            )
        self._faults = faults
        #: The authenticated peer. Set when the link opens and kept after it closes.
        self.peer: LinkPeer | None = None
        #: Whether the peer dialled this node.
        self.incoming = incoming
        self.remote_address = "?"
        #: Set when the link ends, which may be before the socket closes.
        self.ended = asyncio.Event()
        self.closed: LinkClosed | None = None
        #: Set when the socket has closed.
        self.gone = asyncio.Event()

    @property
    def rtt_ms(self) -> int | None:
        """The latest measured round trip."""
        return self._machine.rtt_ms

    @property
    def queued_bytes(self) -> int:
        """The number of bytes waiting to be sent."""
        size = self._pending_size
        if self._transport is not None:
            size += self._transport.get_write_buffer_size()
        if self._gate is not None:
            size += self._gate.delayed_bytes
        return size

    def send(self, payload: bytes, kind: int = DATA) -> bool:
        """Queue one frame. Return False if it does not fit or the link is not open."""
        size = len(payload)
        if (
            self._machine.state is not LinkState.OPEN
            or size > self._limits.frame_bytes_max
            or self.queued_bytes + size > self._limits.queue_bytes_max
        ):
            return False
        keep_alive = self._machine.keep_alive_with_data(self._clock.now().instant)
        self._carry_out(self._machine.send(payload, kind) + keep_alive)
        return True

    def close(self, code: str, reason: str) -> None:
        """Close the link and send the reason to the peer."""
        self._carry_out(self._machine.close(code, reason))

    def abort(self) -> None:
        """Close the socket and discard unsent data."""
        if self._transport is not None:
            self._transport.abort()

    async def connect(self, host: str, port: int) -> None:
        """Open the socket, or raise `TimeoutError` or whatever the event loop does."""
        now = self._clock.now().instant
        within_ms = self._limits.connect_ms + self._patience.extra_ms(now)
        try:
            async with asyncio.timeout(within_ms / 1000):
                await asyncio.get_running_loop().create_connection(lambda: self, host, port)
        finally:
            self._patience.note(due=now + within_ms, now=self._clock.now().instant)

    def abandon(self) -> None:
        """End a connection whose dial was cancelled, perhaps just after it had succeeded.

        uvloop then closes the socket without `connection_lost`, and raises on each write.
        """
        self.abort()
        self.connection_lost(None)

    # asyncio.Protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Configure the socket and start the handshake."""
        self._transport = cast("asyncio.Transport", transport)
        self.remote_address = _address(transport.get_extra_info("peername"))
        _tune(transport.get_extra_info("socket"), self._limits)
        is_local = is_loopback(self.remote_address.rpartition(":")[0])
        self._is_exposed = not (is_local or self._trusts_network)
        if not self.incoming and (self._encrypts or self._is_exposed):
            self.tls = TlsSession(self._contexts(), is_listener=False)
        self._owner.connected(self)
        now = self._clock.now().instant
        if self.tls is None and not self.incoming:
            self._carry_out(self._machine.start(now))
        else:
            self._tls_due = Instant(now + self._limits.handshake_ms + self._patience.extra_ms(now))
            self._alarm.set(self._tls_due)
            self._flush()

    def data_received(self, data: bytes) -> None:
        """Pass received bytes to the machine, through TLS and the fault gate if there are any."""
        if self._awaits_first_byte:
            self._follow_dialer(data[0])
        if self.tls is not None and not (data := self._decrypt(self.tls, data)):
            return
        if self._gate is None:
            self._deliver(data)
        else:
            self._gate.incoming(data)

    def eof_received(self) -> bool:
        """Let the transport close, unless an injected partition hides the EOF."""
        return self._gate is not None and self._gate.hides_end()

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the closed socket to the owner and, unless partitioned, to the machine."""
        if self._transport is None:
            return
        hidden = self._gate is not None and self._gate.hides_end()
        self._transport = None
        if self._linger is not None:
            self._linger.cancel()
        if not hidden:
            self._carry_out(self._machine.connection_lost(str(exc or "closed by the peer")))
        self.gone.set()
        self._owner.disconnected(self)

    # Internals.

    def _follow_dialer(self, first_byte: int) -> None:
        self._awaits_first_byte = False
        if first_byte == TLS_HANDSHAKE:
            self.tls = TlsSession(self._contexts(), is_listener=True)
        else:
            channel = Channel(is_exposed=self._is_exposed)
            self._carry_out(self._machine.start(self._clock.now().instant, channel))

    def _decrypt(self, tls: TlsSession, data: bytes) -> bytes:
        if self.closed is not None:
            return b""
        was_established = tls.is_established
        try:
            plaintext = tls.decrypt(data)
        except RemoteProtocolError as error:
            self.close(error.code, str(error))
            return b""
        if not was_established:
            if tls.is_established:
                channel = Channel(None if tls.peer is None else tls.peer.zones, tls.binding)
                self._carry_out(self._machine.start(self._clock.now().instant, channel))
            self._flush()
        return plaintext

    def _deliver(self, data: bytes) -> None:
        self._carry_out(self._machine.receive_bytes(data, self._clock.now().instant))

    def _on_due(self) -> None:
        now = self._clock.now().instant
        self._patience.note(due=self._machine.deadline() or self._tls_due or now, now=now)
        self._machine.extra_ms = self._patience.extra_ms(now)
        self._carry_out(self._machine.deadline_reached(now))

    def _carry_out(self, effects: list[LinkEffect]) -> None:
        writes: list[bytes] = []
        for effect in effects:
            match effect:
                case FrameArrived(payload, kind):
                    # The hub may have closed this link in `link_opened`, earlier in this batch.
                    if self.closed is None:
                        self._owner.frame_arrived(self, payload, kind)
                case WriteBytes(data):
                    writes.append(data)
                case LinkOpened(peer):
                    # The owner may send from `link_opened`, and our proof must precede that data.
                    self._send_out(writes)
                    writes = []
                    self.peer = peer
                    self._owner.link_opened(self, peer)
                case LinkClosed():
                    self._send_out(writes)
                    writes = []
                    self._end(effect)
                case _:
                    assert_never(effect)
        self._send_out(writes)
        self._alarm.set(self._machine.deadline())

    def _send_out(self, writes: list[bytes]) -> None:
        if not writes:
            return
        if self._gate is None:
            self._write(writes)
        else:
            self._gate.outgoing(writes)

    def _write(self, chunks: Sequence[bytes]) -> None:
        if not self._pending:
            asyncio.get_running_loop().call_soon(self._flush)
        self._pending += chunks
        self._pending_size += sum(map(len, chunks))

    def _flush(self) -> None:
        pending = self._pending
        self._pending = []
        self._pending_size = 0
        if self.tls is not None:
            self.tls.encrypt(pending)
            pending = [encrypted] if (encrypted := self.tls.take_output()) else []
        elif self._awaits_first_byte and (self._encrypts or self._is_exposed):
            pending = []  # The dialer would take a plain refusal for a listener without TLS.
        if pending and self._transport is not None and not self._transport.is_closing():
            self.writes += 1
            self._transport.writelines(pending)

    def _end(self, closed: LinkClosed) -> None:
        self.closed = closed
        self._alarm.close()
        self._flush()
        self._close_socket(at_once=closed.code == "silence")
        if self._gate is not None:
            self._gate.close()
        self.ended.set()
        self._owner.link_closed(self, closed)

    def _close_socket(self, *, at_once: bool) -> None:
        if self._transport is None:
            return
        peer = self._gate.peer if self._gate is not None else None
        if self._faults is not None and peer is not None and self._faults.is_cut(peer, "out"):
            # The peer must not see the connection close until the partition heals.
            self._faults.after_heal(peer, self.abort)
        elif at_once:
            self._transport.abort()
        else:
            self._transport.close()
            loop = asyncio.get_running_loop()
            self._linger = loop.call_later(_LINGER_SECONDS, self.abort)


class SeedInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a seed: an address that a hub dials without knowing the peer's name."""

    address: tuple[str, int]
    #: The name of the current or last peer; None until a peer has been reached.
    name: str | None
    #: Whether a link with that name is open, in either direction.
    open: bool
    #: The error code and message if there is no link; otherwise empty.
    code: str = ""
    trouble: str = ""


class LinkInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A hub's view of one peer. Counters cover the payloads of all links with this name."""

    name: str
    node: str | None
    role: str | None
    open: bool
    #: "out" if we dial it, "in" if it dials us.
    direction: str
    rtt_ms: int | None
    queued_bytes: int
    bytes_in: int
    bytes_out: int
    frames_in: int
    frames_out: int
    #: Frames that `send` refused: no open link, queue full, or too long.
    dropped: int
    #: When the link last opened or closed, in Unix milliseconds; None if it never opened.
    since: int | None
    #: Why there is no link, when there is none.
    trouble: str | None
    #: Whether the open link uses TLS.
    encrypted: bool = False
    #: Whether both of its ends could.
    can_encrypt: bool = False
    #: The version of the peer frames on the open link.
    version: int | None = None
    #: The fingerprints of the cluster's keys that both ends of the open link have.
    keys: tuple[str, ...] = ()
    #: The payloads of the frames in `dropped`.
    bytes_dropped: int = 0
    #: The writes to the socket of the open link. Those of a shared link count at its worker.
    writes: int = 0


def _tune(sock: socket.socket | None, limits: LinkLimits) -> None:
    if sock is None:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    limit_unacknowledged(sock, limits.unacknowledged_ms)


def _address(peername: object) -> str:
    if isinstance(peername, tuple):
        return f"{peername[0]}:{peername[1]}"
    return "?"
