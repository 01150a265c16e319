"""Implements one end of a link without I/O: handshake, frames, keep-alives and timeouts.

    start ──> WAITS_FOR_HELLO ──hello──> WAITS_FOR_PROOF ──proof──> OPEN
                    │                          │                      │
                    └─ refusal, fault, late ───┴── refusal, silence ──┴──> CLOSED

Rules:

1. Bytes and times go in, effects come out, in order; equal inputs give equal effects.
2. Until its proof is verified, a peer is untrusted and limited to short frames.
3. A peer's protocol error never raises. The machine sends a refusal and closes the link.
4. A closed machine stays closed and ignores all input.

A keep-alive goes alone only after `keepalive_ms` without any frame. It carries two timestamps that
measure the round trip. So that this also happens under load, one goes out with the next data after
half that time, which costs neither process a wake-up.
"""

import struct
from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Final

import msgspec

from presence_actors.core.ids import NodeId, NodeName, name_of, zone_of
from presence_actors.core.instants import Instant
from presence_actors.errors import ConfigError, LocalProtocolError, RemoteProtocolError
from presence_actors.links.handshake import (
    PROTOCOL,
    Channel,
    Hello,
    LinkIdentity,
    Refusal,
    Role,
    Side,
    check_namesakes,
    read_hello,
    read_refusal,
)

_KIB = 1024
_MIB = 1024 * 1024


class LinkLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits of every link of one hub. Times in milliseconds, sizes in bytes."""

    #: The payload limit of one frame. The sender refuses a longer payload. If a peer announces one,
    #: the link closes before any of it is buffered.
    frame_bytes_max: int = 64 * _MIB
    #: The payload limit until the peer has authenticated.
    handshake_frame_bytes_max: int = 4 * _KIB
    #: The send queue of one link. Frames beyond it are dropped and counted.
    queue_bytes_max: int = 64 * _MIB
    #: The interval between keep-alives.
    keepalive_ms: int = 600
    #: The link closes after this much silence. Must exceed two keep-alive intervals.
    silence_ms: int = 1500
    #: The timeouts for connecting and for each handshake that follows: TLS, then the link's own.
    connect_ms: int = 500
    handshake_ms: int = 500
    #: The interval between attempts to reach a target, with +-20 % jitter.
    retry_ms: int = 200
    #: The retry interval after the peer reports a link to a newer incarnation of this node.
    superseded_retry_ms: int = 2000
    #: The retry interval for a seed that has been reached. Its peer may dial us by name meanwhile.
    seed_retry_ms: int = 1000
    #: The connection closes if TCP data stays unacknowledged for this long.
    unacknowledged_ms: int = 1500
    #: Accepted connections that are still in their handshake. Further ones are closed.
    handshakes_max: int = 256
    #: The interval at which the files of the certificate are read again.
    certificate_poll_ms: int = 2000

    def check(self) -> None:
        """Raise `ConfigError` for the first limit that breaks its constraint."""
        for name in self.__struct_fields__:
            value: int = getattr(self, name)
            if value <= 0:
                raise ConfigError(f"links.{name}", value, "must be positive")
        if self.silence_ms <= 2 * self.keepalive_ms:
            raise ConfigError(
                "links.silence_ms",
                self.silence_ms,
                f"must be more than 2 x keepalive_ms = {2 * self.keepalive_ms}",
            )
        if self.frame_bytes_max >= 1 << 32:
            raise ConfigError("links.frame_bytes_max", self.frame_bytes_max, "must be below 2^32")


# Frames: a four-byte length, a one-byte kind, and the payload.
#
# The length is the payload's, big-endian. It is checked as soon as its four bytes arrive, so that a
# peer cannot make this side buffer more than the limit.

HELLO: Final = 1
PROOF: Final = 2
REFUSAL: Final = 3
KEEP_ALIVE: Final = 4
DATA: Final = 5
#: Data on a shared link: from the sender's partner to the receiver, or to the receiver's partner.
FROM_PARTNER: Final = 6
TO_PARTNER: Final = 7
_KIND_LAST: Final = TO_PARTNER

_HEADER: Final = struct.Struct(">IB")
HEADER_SIZE: Final = _HEADER.size


def frame_header(kind: int, payload_size: int) -> bytes:
    """Return the five-byte header for a payload."""
    return _HEADER.pack(payload_size, kind)


def frame(kind: int, payload: bytes) -> bytes:
    """Return a frame with its header."""
    return _HEADER.pack(len(payload), kind) + payload


class FrameReader:
    """Reassembles frames from arbitrary chunks of bytes.

    Args:
        payload_bytes_max: The payload size limit. It may be raised between frames.
    """

    def __init__(self, payload_bytes_max: int) -> None:
        self.payload_bytes_max = payload_bytes_max
        #: Unread bytes start at `_at`. A chunk of whole frames is kept as received, so that small
        #: frames are copied once. Only a fragmented frame is collected in a bytearray.
        self._buffer: bytes | bytearray = b""
        self._at = 0

    def feed(self, data: bytes) -> None:
        """Add received bytes."""
        if not self._buffer:
            self._buffer = data
            return
        buffer = self._buffer
        if isinstance(buffer, bytearray):
            del buffer[: self._at]
        else:
            buffer = bytearray(memoryview(buffer)[self._at :])
        buffer += data
        self._buffer = buffer
        self._at = 0

    def take_frame(self) -> tuple[int, bytes] | None:
        """Return the next frame as (kind, payload), or None if it is incomplete.

        Raises:
            RemoteProtocolError: The length exceeds the limit or the kind is unknown. The rest of
                the stream is unreadable.
        """
        buffer = self._buffer
        start = self._at + HEADER_SIZE
        if len(buffer) < start:
            self._check_partial_header(buffer)
            return None
        payload_size, kind = _HEADER.unpack_from(buffer, self._at)
        if payload_size > self.payload_bytes_max or not HELLO <= kind <= _KIND_LAST:
            raise self._refusal(payload_size, kind)
        end = start + payload_size
        if len(buffer) < end:
            return None
        payload = (
            bytes(memoryview(buffer)[start:end])
            if isinstance(buffer, bytearray)
            else buffer[start:end]
        )
        if end == len(buffer):
            self._buffer = b""
            self._at = 0
        else:
            self._at = end
        return kind, payload

    def take_rest(self) -> bytes:
        """Remove and return all unread bytes."""
        rest = bytes(memoryview(self._buffer)[self._at :])
        self._buffer = b""
        self._at = 0
        return rest

    def _check_partial_header(self, buffer: bytes | bytearray) -> None:
        """Refuse an excessive length before the kind byte has arrived."""
        if len(buffer) - self._at == HEADER_SIZE - 1:
            payload_size = int.from_bytes(buffer[self._at :], "big")
            if payload_size > self.payload_bytes_max:
                raise self._refusal(payload_size, DATA)

    def _refusal(self, payload_size: int, kind: int) -> RemoteProtocolError:
        if not HELLO <= kind <= _KIND_LAST:
            return RemoteProtocolError(
                peer="peer",
                code="malformed",
                reason=f"sent a frame of the unknown kind {kind}",
                remedy="check that the address is that of a peer link",
            )
        return RemoteProtocolError(
            peer="peer",
            code="too_long",
            reason=f"announced a frame of {payload_size} bytes, above {self.payload_bytes_max}",
            remedy="send it in parts",
        )


#: A keep-alive, in ms: the sender's time, the time in the last keep-alive that it received, and how
#: long ago it received that one.
_KEEP_ALIVE: Final = struct.Struct(">QQQ")

#: Up to this size a payload is joined to its header. Above it, a second chunk is cheaper.
_COPIED_BYTES_MAX: Final = 4096


# The machine and its effects.


class LinkPeer(msgspec.Struct, frozen=True):
    """The authenticated peer of an open link."""

    node: NodeId
    role: Role
    #: The highest version of peer frames that both sides speak.
    version: int = PROTOCOL
    #: The fingerprints of the cluster's keys that both sides have; empty with the zone's secret.
    keys: tuple[str, ...] = ()
    #: The gateway in the peer's process, if the link is shared: both ends are nodes of one zone.
    partner: NodeId | None = None
    can_encrypt: bool = True
    #: As in `Hello`.
    launch: str = ""

    @property
    def name(self) -> NodeName:
        """The peer's name, which outlives its incarnations."""
        return name_of(self.node)


class WriteBytes(msgspec.Struct, frozen=True, tag=True):
    """Send these bytes. Together, the writes from one call form whole frames."""

    data: bytes


class FrameArrived(msgspec.Struct, frozen=True, tag=True):
    """Hand this payload to the host."""

    payload: bytes
    kind: int = DATA


class LinkOpened(msgspec.Struct, frozen=True, tag=True):
    """The peer has authenticated, and the link can carry data."""

    peer: LinkPeer


class LinkClosed(msgspec.Struct, frozen=True, tag=True):
    """Close the connection. This is always a link's last effect.

    Local codes are `silence`, `gone` (the connection ended), `late` (handshake timeout), `closing`,
    `replaced`, `superseded` and `busy`. Refusal codes are `version`, `cluster`, `shards`,
    `horizon`, `name`, `namesake`, `self`, `zone`, `role`, `proof`, `plain`, `tls`, `certificate`,
    `malformed` and `too_long`. If `by_peer` is set, the peer closed the link and supplied the code
    and reason.
    """

    code: str
    reason: str
    by_peer: bool = False


LinkEffect = WriteBytes | FrameArrived | LinkOpened | LinkClosed


class LinkState(Enum):
    """The state of a link."""

    WAITS_FOR_HELLO = auto()
    WAITS_FOR_PROOF = auto()
    OPEN = auto()
    CLOSED = auto()


class LinkMachine:
    """Implements the protocol for one end of one connection.

    Args:
        identity: This node's identity.
        side: Whether this node is the dialer or the listener.
        expected: The node name that a dialer expects.
        nonce: 32 random bytes, never reused.
        limits: Timeouts and size limits.
        linked: Returns the peers in other zones that this node has open links with.
    """

    def __init__(
        self,
        *,
        identity: LinkIdentity,
        side: Side,
        expected: NodeName | None,
        nonce: bytes,
        limits: LinkLimits,
        linked: Callable[[], Iterable[LinkPeer]] = tuple,
    ) -> None:
        self._linked = linked
        self._identity = identity
        self._side = side
        self._expected = expected
        self._limits = limits
        self._hello = identity.hello(nonce)
        self._their_hello: Hello | None = None
        self._is_shared = False
        self._channel = Channel()
        self._state = LinkState.WAITS_FOR_HELLO
        self._frames = FrameReader(limits.handshake_frame_bytes_max)
        #: The handshake's deadline, and when bytes were last received.
        self._handshake_end = Instant(0)
        self._received_at = Instant(0)
        #: Set when the silence timeout is extended after a local stall. Cleared by received bytes.
        self._timeout_extended = False
        #: Added to the timeouts (`links.patience`).
        self.extra_ms = 0
        #: When a keep-alive has to go alone, and when the last one was sent.
        self._next_keepalive = self._keepalive_sent = Instant(0)
        #: The peer's latest keep-alive: its timestamp and its arrival time.
        self._echo: tuple[int, Instant] = (0, Instant(0))
        self._opened = Instant(0)
        self._rtt_ms: int | None = None

    @property
    def state(self) -> LinkState:
        """The current state."""
        return self._state

    @property
    def rtt_ms(self) -> int | None:
        """The latest measured round trip; None before the first."""
        return self._rtt_ms

    def start(self, now_ms: Instant, channel: Channel | None = None) -> list[LinkEffect]:
        """Send the hello."""
        if self._state is LinkState.CLOSED:
            return []
        self._channel = channel or Channel()
        self._handshake_end = Instant(now_ms + self._limits.handshake_ms)
        return [WriteBytes(frame(HELLO, msgspec.msgpack.encode(self._hello)))]

    def receive_bytes(self, data: bytes, now_ms: Instant) -> list[LinkEffect]:
        """Process received bytes."""
        if self._state is LinkState.CLOSED:
            return []
        self._received_at, self._timeout_extended = now_ms, False
        self._frames.feed(data)
        effects: list[LinkEffect] = []
        try:
            while (arrived := self._frames.take_frame()) is not None:
                kind, payload = arrived
                if kind == DATA and self._state is LinkState.OPEN:
                    effects.append(FrameArrived(payload))
                    continue
                effects += self._on_frame(kind, payload, now_ms)
                if self.state is LinkState.CLOSED:
                    break
        except RemoteProtocolError as error:
            effects += self.close(error.code, str(error))
        return effects

    def send(self, payload: bytes, kind: int = DATA) -> list[LinkEffect]:
        """Return the writes for one data frame.

        Raises:
            LocalProtocolError: The link is not open, or the payload is above the limit.
        """
        if self._state is not LinkState.OPEN:
            raise LocalProtocolError("a frame was sent on a link that is not open")
        size = len(payload)
        if size > self._limits.frame_bytes_max:
            raise LocalProtocolError(
                f"a frame of {size} bytes is above the limit of {self._limits.frame_bytes_max}",
                remedy="send it in parts",
            )
        header = frame_header(kind, size)
        if size > _COPIED_BYTES_MAX:
            return [WriteBytes(header), WriteBytes(payload)]
        return [WriteBytes(header + payload)]

    def deadline(self) -> Instant | None:
        """Return when to call `deadline_reached`."""
        match self._state:
            case LinkState.WAITS_FOR_HELLO | LinkState.WAITS_FOR_PROOF:
                return Instant(self._handshake_end + self.extra_ms)
            case LinkState.OPEN:
                return min(
                    self._next_keepalive,
                    Instant(self._received_at + self._limits.silence_ms + self.extra_ms),
                )
            case LinkState.CLOSED:
                return None

    def deadline_reached(self, now_ms: Instant) -> list[LinkEffect]:
        """Send a keep-alive or close the link on a timeout, if either is due."""
        match self._state:
            case LinkState.CLOSED:
                return []
            case LinkState.WAITS_FOR_HELLO | LinkState.WAITS_FOR_PROOF:
                if now_ms < self._handshake_end + self.extra_ms:
                    return []
                missing = "hello" if self._their_hello is None else "proof"
                return self.close(
                    "late",
                    f"no {missing} within {self._limits.handshake_ms} ms; check that the address "
                    "is that of a peer link, and the network",
                )
            case LinkState.OPEN:
                if now_ms >= self._received_at + self._limits.silence_ms + self.extra_ms:
                    if (
                        self._timeout_extended
                        or now_ms < self._next_keepalive + self._limits.keepalive_ms
                    ):
                        return self.close(
                            "silence", f"nothing received for {now_ms - self._received_at} ms"
                        )
                    # This process stalled, so the peer's data may still be unread.
                    self._timeout_extended = True
                    span_ms = self._limits.silence_ms - self._limits.keepalive_ms
                    self._received_at = Instant(now_ms - span_ms)
                if now_ms < self._next_keepalive:
                    return []
                return self._keep_alive(now_ms)

    def keep_alive_with_data(self, now_ms: Instant) -> list[LinkEffect]:
        """Record a data frame, and return a keep-alive to send along with it, if one is due."""
        if now_ms >= self._next_keepalive:
            return []  # After a stall, `deadline_reached` must still find the keep-alive overdue.
        self._next_keepalive = Instant(now_ms + self._limits.keepalive_ms)
        is_due = 2 * (now_ms - self._keepalive_sent) >= self._limits.keepalive_ms
        return self._keep_alive(now_ms) if is_due else []

    def _keep_alive(self, now_ms: Instant) -> list[LinkEffect]:
        self._keepalive_sent = now_ms
        self._next_keepalive = Instant(now_ms + self._limits.keepalive_ms)
        their_ms, arrived = self._echo
        echo_delay_ms = now_ms - arrived if their_ms else 0
        return [WriteBytes(frame(KEEP_ALIVE, _KEEP_ALIVE.pack(now_ms, their_ms, echo_delay_ms)))]

    def connection_lost(self, reason: str) -> list[LinkEffect]:
        """Record that the peer or the operating system ended the connection."""
        if self._state is LinkState.CLOSED:
            return []
        self._state = LinkState.CLOSED
        return [LinkClosed("gone", reason)]

    def close(self, code: str, reason: str) -> list[LinkEffect]:
        """Close the link and send the reason to the peer."""
        if self._state is LinkState.CLOSED:
            return []
        self._state = LinkState.CLOSED
        refusal = Refusal(code=code, reason=reason)
        return [
            WriteBytes(frame(REFUSAL, msgspec.msgpack.encode(refusal))),
            LinkClosed(code, reason),
        ]

    def _on_frame(self, kind: int, payload: bytes, now_ms: Instant) -> list[LinkEffect]:
        match self._state, kind:
            case (_, k) if k == REFUSAL:
                refusal = read_refusal(payload)
                self._state = LinkState.CLOSED
                return [LinkClosed(refusal.code, refusal.reason, by_peer=True)]
            case (LinkState.WAITS_FOR_HELLO, k) if k == HELLO:
                return self._on_hello(payload)
            case (LinkState.WAITS_FOR_PROOF, k) if k == PROOF and self._their_hello is not None:
                return self._on_proof(payload, self._their_hello, now_ms)
            case (LinkState.OPEN, k) if k == KEEP_ALIVE:
                self._on_keepalive(payload, now_ms)
                return []
            case (LinkState.OPEN, k) if k in (FROM_PARTNER, TO_PARTNER) and self._is_shared:
                return [FrameArrived(payload, k)]
        raise RemoteProtocolError(
            peer=self._their_hello.node if self._their_hello else "peer",
            code="malformed",
            reason=f"sent a frame of kind {kind} in state {self._state.name.lower()}",
            remedy="check that both sides run this software",
        )

    def _on_hello(self, payload: bytes) -> list[LinkEffect]:
        theirs = read_hello(payload, self._identity.versions)
        is_seed = self._side is Side.DIALER and self._expected is None
        self._identity.check_hello(theirs, expected=self._expected, is_seed=is_seed)
        self._identity.check_channel(theirs, self._channel)
        check_namesakes(theirs, ((peer.node, peer.launch) for peer in self._linked()))
        self._their_hello = theirs
        self._state = LinkState.WAITS_FOR_PROOF
        dialer, listener = self._hellos(theirs)
        proof = self._identity.proof(
            self._side, dialer=dialer, listener=listener, binding=self._channel.binding
        )
        return [WriteBytes(frame(PROOF, proof))]

    def _on_proof(self, proof: bytes, theirs: Hello, now_ms: Instant) -> list[LinkEffect]:
        dialer, listener = self._hellos(theirs)
        keys = self._identity.check_proof(
            proof, self._side.other, dialer=dialer, listener=listener, binding=self._channel.binding
        )
        self._state = LinkState.OPEN
        self._frames.payload_bytes_max = self._limits.frame_bytes_max
        self._opened = self._keepalive_sent = now_ms
        self._next_keepalive = Instant(now_ms + self._limits.keepalive_ms)
        version = min(theirs.protocol, self._hello.protocol)
        # A peer of another zone must not speak for a gateway of this one, or reach ours.
        seats = (self._hello.node, theirs.node, theirs.partner or "")
        self._is_shared = self._hello.partner is not None and len({*map(zone_of, seats)}) == 1
        partner = NodeId(theirs.partner) if self._is_shared and theirs.partner else None
        peer = LinkPeer(
            NodeId(theirs.node),
            theirs.role,
            version,
            keys,
            partner,
            theirs.can_encrypt,
            theirs.launch,
        )
        return [LinkOpened(peer)]

    def _hellos(self, theirs: Hello) -> tuple[Hello, Hello]:
        """Return the dialer's and the listener's hello."""
        return (self._hello, theirs) if self._side is Side.DIALER else (theirs, self._hello)

    def _on_keepalive(self, payload: bytes, now_ms: Instant) -> None:
        if len(payload) != _KEEP_ALIVE.size:
            raise RemoteProtocolError(
                peer=self._their_hello.node if self._their_hello else "peer",
                code="malformed",
                reason=f"sent a keep-alive of {len(payload)} bytes instead of {_KEEP_ALIVE.size}",
            )
        their_ms, my_ms, echo_delay_ms = _KEEP_ALIVE.unpack(payload)
        self._echo = (their_ms, now_ms)
        rtt_ms = now_ms - my_ms - echo_delay_ms
        # Ignore an echoed time that predates this link or lies in the future.
        if my_ms >= self._opened and rtt_ms >= 0:
            self._rtt_ms = rtt_ms
