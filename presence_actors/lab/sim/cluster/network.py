"""Simulates the network between processes, and measures its traffic.

A healthy link is ordered and lossless. An *impairment* is applied to directed pairs of processes
and removed later; one pair may have several. Each impairment counts the frames that it affects,
which shows whether it took effect.

=========  =====================================================================================
Cut        drops every frame, including frames in flight
Clog       queues every frame; on release they all arrive at once, in order
Disturbed  drops, duplicates, delays (and so reorders) or corrupts frames at given rates
Throttle   limits bytes per second; excess frames are queued, or dropped if the queue is full
=========  =====================================================================================
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import product
from random import Random
from typing import Final

from crdt import KeyHasher, Origin, PackedRows, Rows, VersionVector
from presence_actors.core.ids import NodeId, NodeName, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    BeatAck,
    GossipAck,
    GossipDelta,
    GossipPromise,
    PeerMessage,
    Segment,
)
from presence_actors.core.replica import ReplicaMachine
from presence_actors.errors import InvariantBroken
from presence_actors.wire.peer import decode_frame, encode_frame

_LATENCY_MS: Final = 1
_JITTER_MS: Final = 2
#: The longest backlog of a throttled link. Like a real bounded queue, it drops further frames.
_BACKLOG_MS_MAX: Final = 10_000

#: (sender, receiver).
Pair = tuple[NodeName, NodeName]


@dataclass(frozen=True, slots=True)
class Faults:
    """Per-frame fault probabilities, from 0 to 1."""

    loss: float = 0.0
    duplication: float = 0.0
    #: The probability that a frame is delayed by up to `delay_ms`, so later frames can overtake it.
    delay: float = 0.0
    delay_ms: int = 0
    #: The probability that one byte of a frame is changed.
    corruption: float = 0.0


@dataclass(slots=True, eq=False)
class Cut:
    """An impairment that drops every frame."""

    hits: int = 0


@dataclass(slots=True, eq=False)
class Clog:
    """An impairment that queues every frame until it is released."""

    hits: int = 0
    held: list[Callable[[], None]] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class Disturbed:
    """An impairment that applies random faults to frames."""

    faults: Faults
    hits: int = 0


@dataclass(slots=True, eq=False)
class Throttle:
    """An impairment that limits the bandwidth of each pair."""

    bytes_per_s: int
    hits: int = 0
    #: {pair: when the link is idle again}.
    free_at: dict[Pair, float] = field(default_factory=dict)
    #: Queued deliveries. Each runs only once, however often it is called.
    held: list[Callable[[], None]] = field(default_factory=list)

    def hold(self, arrive: Callable[[], None]) -> Callable[[], None]:
        """Queue a delivery, and return a function that dequeues and runs it at most once."""

        def deliver_once() -> None:
            if deliver_once in self.held:
                self.held.remove(deliver_once)
                arrive()

        self.held.append(deliver_once)
        return deliver_once


Impairment = Cut | Clog | Disturbed | Throttle


class Frame:
    """Carries messages between two processes, either encoded or, more cheaply, as objects.

    Args:
        messages: The contents. Sent messages are never mutated.
        sample: Whether to encode the messages.
        prove: Whether to verify that an encoded frame decodes to the same messages.
    """

    __slots__ = ("_data", "_messages", "_prove")

    def __init__(self, messages: list[PeerMessage], *, sample: bool, prove: bool) -> None:
        self._messages = messages
        self._prove = sample and prove
        self._data = encode_frame(messages) if sample else None

    @property
    def messages(self) -> list[PeerMessage]:
        """The messages as they were sent."""
        return self._messages

    @property
    def trace(self) -> bytes | int:
        """The value to record in the trace: the bytes if encoded, else the message count."""
        return len(self._messages) if self._data is None else self._data

    @property
    def size(self) -> int:
        """The encoded size in bytes."""
        return len(encode_frame(self._messages) if self._data is None else self._data)

    def read_damaged(self, damage: Callable[[bytes], bytes]) -> list[PeerMessage]:
        """Encode, damage and decode the messages. Errors of the decoder propagate."""
        return decode_frame(damage(encode_frame(self._messages)))

    def read(self) -> list[PeerMessage]:
        """Return the messages as the receiver gets them."""
        if self._data is None:
            return self._messages
        received = decode_frame(self._data)
        if self._prove and received != self._messages:
            raise InvariantBroken(f"{self._messages} were encoded, then decoded as {received}")
        return received


class Network:
    """Decides whether, when and in what state each frame between two processes arrives."""

    def __init__(self, random: Random) -> None:
        self._random = random
        #: {pair: its impairments, in the order applied}.
        self._impaired: dict[Pair, list[Impairment]] = {}
        #: The partitions that `cut` and `join` control.
        self._manual_cuts: dict[Pair, Cut] = {}
        #: The arrival time of each pair's last frame, which keeps links ordered.
        self._arrival: dict[Pair, Instant] = {}
        self.faults = Faults()
        #: Observes every sent frame that no clog queues.
        self.meter: TrafficMeter | None = None

    def passes_within(
        self, now: Instant, sender: NodeName, receiver: NodeName, messages: list[PeerMessage]
    ) -> bool:
        """Return whether messages within a node go by reference, since no fault is between them."""
        if self._impaired.get((sender, receiver)):
            return False
        if self.meter is not None:
            self.meter.note(now, sender, receiver, messages)
        return True

    # Impairments.

    @property
    def faults(self) -> Faults:
        """The fault rates that apply to every link."""
        return self._faults

    @faults.setter
    def faults(self, faults: Faults) -> None:
        self._faults = faults
        self._any_faults = faults != Faults()

    def impair(self, impairment: Impairment, pairs: Iterable[Pair]) -> None:
        """Apply an impairment to the given pairs."""
        for pair in pairs:
            self._impaired.setdefault(pair, []).append(impairment)

    def repair(self, impairment: Impairment) -> None:
        """Remove an impairment from all pairs."""
        for pair, impairments in list(self._impaired.items()):
            left = [one for one in impairments if one is not impairment]
            if left:
                self._impaired[pair] = left
            else:
                del self._impaired[pair]

    def cut(self, sender: NodeName, receiver: NodeName) -> None:
        """Drop all frames from the sender to the receiver."""
        pair = (sender, receiver)
        if pair not in self._manual_cuts:
            self._manual_cuts[pair] = cut = Cut()
            self.impair(cut, [pair])

    def join(self, sender: NodeName, receiver: NodeName) -> None:
        """Undo `cut` for one direction."""
        cut = self._manual_cuts.pop((sender, receiver), None)
        if cut is not None:
            self.repair(cut)

    def heal(self) -> None:
        """Remove all impairments. The creator of a clog must still deliver its queued frames."""
        self._impaired = {}
        self._manual_cuts = {}

    def is_cut(self, sender: NodeName, receiver: NodeName) -> bool:
        """Return whether all frames from the sender to the receiver are dropped."""
        return self._first(Cut, sender, receiver) is not None

    def is_impaired(self, sender: NodeName, receiver: NodeName) -> bool:
        """Return whether any impairment or fault rate applies to the pair."""
        return self._any_faults or (sender, receiver) in self._impaired

    @property
    def cuts(self) -> frozenset[Pair] | None:
        """The partitioned pairs; None if any pair is impaired in another way."""
        impairments = (one for several in self._impaired.values() for one in several)
        if self._any_faults or not all(isinstance(one, Cut) for one in impairments):
            return None
        return frozenset(self._impaired)

    # Delivery.

    def _first[Kind: Impairment](
        self, kind: type[Kind], sender: NodeName, receiver: NodeName
    ) -> Kind | None:
        for one in self._impaired.get((sender, receiver), ()) if self._impaired else ():
            if isinstance(one, kind):
                return one
        return None

    def drops(self, sender: NodeName, receiver: NodeName) -> bool:
        """Return whether a partition drops a frame at this moment, and count the hit."""
        if cut := self._first(Cut, sender, receiver):
            cut.hits += 1
        return cut is not None

    def holds(self, sender: NodeName, receiver: NodeName, arrive: Callable[[], None]) -> bool:
        """Queue a delivery if the link is clogged, and return whether it was queued."""
        if clog := self._first(Clog, sender, receiver):
            clog.hits += 1
            clog.held.append(arrive)
        return clog is not None

    def queued(
        self, sender: NodeName, receiver: NodeName, arrive: Callable[[], None]
    ) -> Callable[[], None]:
        """Return `arrive`, queued if the link is throttled so that a release can run it early."""
        throttle = self._first(Throttle, sender, receiver)
        return throttle.hold(arrive) if throttle else arrive

    def arrivals(
        self, sender: NodeName, receiver: NodeName, now: Instant, frame: Frame
    ) -> list[Instant]:
        """Return the arrival times of a frame sent at `now`: one, unless lost or duplicated."""
        if self.meter is not None:
            self.meter.note(now, sender, receiver, frame.messages)
        pair = (sender, receiver)
        latency = _LATENCY_MS + int(self._random.random() * _JITTER_MS)
        impairments = self._impaired.get(pair, ())
        if not impairments and not self._any_faults:
            arrival, last = Instant(now + latency), self._arrival.get(pair, now)
            arrival = max(arrival, last)
            self._arrival[pair] = arrival
            return [arrival]
        if self.drops(sender, receiver):
            return []
        arrivals = self._disturbed([Instant(now + latency)], self.faults, None)
        for one in impairments:
            match one:
                case Disturbed():
                    arrivals = self._disturbed(arrivals, one.faults, one)
                case Throttle():
                    waiting = [_throttled_arrival(one, pair, at, frame.size) for at in arrivals]
                    arrivals = [at for at in waiting if at is not None]
                case Cut() | Clog():
                    pass
        return arrivals

    def read(self, sender: NodeName, receiver: NodeName, frame: Frame) -> list[PeerMessage]:
        """Return the messages of an arriving frame.

        Raises:
            RemoteProtocolError: The frame was corrupted in transit and the decoder rejected it.
        """
        if not self._impaired and not self._any_faults:
            return frame.read()
        if self.faults.corruption and self._random.random() < self.faults.corruption:
            return frame.read_damaged(self._flipped)
        for one in self._impaired.get((sender, receiver), ()):
            if (
                isinstance(one, Disturbed)
                and one.faults.corruption
                and self._random.random() < one.faults.corruption
            ):
                one.hits += 1
                return frame.read_damaged(self._flipped)
        return frame.read()

    def _flipped(self, data: bytes) -> bytes:
        place = self._random.randrange(len(data))
        changed = data[place] ^ self._random.randrange(1, 256)
        return data[:place] + bytes([changed]) + data[place + 1 :]

    def _disturbed(
        self, arrivals: list[Instant], faults: Faults, cause: Disturbed | None
    ) -> list[Instant]:
        if faults == Faults():
            return arrivals
        result: list[Instant] = []
        for arrival in arrivals:
            copies = 1 + (self._random.random() < faults.duplication)
            kept = [
                Instant(arrival + self._delay(faults))
                for _ in range(copies)
                if self._random.random() >= faults.loss
            ]
            if cause is not None and kept != [arrival]:
                cause.hits += 1
            result.extend(kept)
        return result

    def _delay(self, faults: Faults) -> int:
        late = self._random.random() < faults.delay
        return int(self._random.random() * faults.delay_ms) if late else 0


def _throttled_arrival(
    throttle: Throttle, pair: Pair, arrival: Instant, size: int
) -> Instant | None:
    begins = max(float(arrival), throttle.free_at.get(pair, 0.0))
    if begins > arrival + _BACKLOG_MS_MAX:
        throttle.hits += 1
        return None
    ends = begins + size * 1000 / throttle.bytes_per_s
    throttle.free_at[pair] = ends
    if ends > arrival + 1:
        throttle.hits += 1
    return Instant(int(ends))


# Measuring the traffic of a repair.

#: Hash, stamp, epoch, status, and the indices of origin and holder.
_FIXED_BYTES: Final = 16 + 8 + 8 + 1 + 2 * 2

#: (worker incarnation, shard, map).
_Place = tuple[NodeId, int, int]
_Dot = tuple[str, int]
_HASHER: Final = KeyHasher()


def row_sizes(rows: PackedRows) -> list[int]:
    """Return the size in bytes of each row's own columns."""
    sizes = [_FIXED_BYTES] * len(rows)
    for column in (rows.ids, rows.values):
        if column is not None:
            for place, item in enumerate(column.tolist()):
                parts = (item,) if isinstance(item, bytes | None) else item
                sizes[place] += sum(len(part or b"") for part in parts)
    return sizes


@dataclass(frozen=True, slots=True)
class Sent:
    """A message that indicates that the cluster has not settled."""

    at: Instant
    sender: NodeName
    what: str


@dataclass(slots=True)
class TrafficMeter:
    """Observes all messages between `members`.

    Only a row's own columns count, because the message envelope is the same for any number of rows.
    A replica *needs* a row once if it lacked that write at the heal, or if it dropped the origin
    from its vector after a horizon of silence, which resends all rows of the origin. It needs a row
    once *per peer* in two cases:

    - Its vector does not cover its copy, as when a gateway forwarded it after all replicas
      restarted.
    - It was not synced at the heal, or was not synced according to its last message to some peer.
    """

    members: frozenset[NodeName]
    #: {place: stored writes that its vector covered at the heal}, and those that it did not cover.
    covered: dict[_Place, frozenset[_Dot]] = field(default_factory=dict)
    uncovered: dict[_Place, frozenset[_Dot]] = field(default_factory=dict)
    #: The places that were synced at the heal, also according to all of their peers.
    ready: set[_Place] = field(default_factory=set)
    #: {place: the origins in its vector at the heal}.
    origins: dict[_Place, frozenset[str]] = field(default_factory=dict)
    #: {place: those origins that were missing from a vector that it sent later}.
    lapsed: dict[_Place, set[str]] = field(default_factory=dict)
    #: {(shard, map): bytes of rows sent}, and bytes of rows needed.
    sent_bytes: dict[tuple[int, int], int] = field(default_factory=dict)
    needed_bytes: dict[tuple[int, int], int] = field(default_factory=dict)
    unsettled: list[Sent] = field(default_factory=list)
    #: The incarnations of the workers at the heal.
    _incarnations: dict[NodeName, NodeId] = field(default_factory=dict)
    #: (place, write, sender) already counted as needed. The sender is "" unless needed per peer.
    _counted: set[tuple[_Place, _Dot, str]] = field(default_factory=set)

    def note_stored(self, replicas: Iterable[tuple[NodeName, ReplicaMachine]]) -> None:
        """Record the rows that replicas already store, which a repair does not need to send."""
        machines = [replica for _, replica in replicas]
        incarnations = self._incarnations = {
            name_of(replica.node): replica.node for replica in machines
        }
        unready = {
            (peer.name, replica.shard)
            for replica in machines
            for peer in replica.inspect().peers
            if peer.node is not None
            and not (peer.ready and peer.node == incarnations.get(peer.name))
        }
        for replica in machines:
            for which, source in enumerate(replica.maps()):
                place = (replica.node, int(replica.shard), which)
                vector = source.vector
                dots = frozenset((row.origin, row.stamp) for row in source.all_rows())
                self.covered[place] = frozenset(dot for dot in dots if dot[1] <= vector[dot[0]])
                self.uncovered[place] = dots - self.covered[place]
                if replica.is_ready and (name_of(replica.node), replica.shard) not in unready:
                    self.ready.add(place)
                self.origins[place] = frozenset(vector.origins())

    def note(
        self, now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
    ) -> None:
        """Record the messages that one process sends to another."""
        if sender not in self.members or to not in self.members:
            return
        for message in messages:
            match message:
                case GossipDelta():
                    self._note_seen(sender, message.shard, message.map, message.seen)
                    self._note_rows(sender, message)
                case GossipPromise():
                    for shard, which in product(message.shards, (PRESENCE, DURABLE)):
                        self._note_seen(sender, shard, which, message.seen[which])
                case GossipAck():
                    self._note_seen(sender, message.shard, message.map, message.seen)
                    if not message.accepted:
                        what = f"refuses deltas of map {message.map} of shard {message.shard}"
                        self.unsettled.append(Sent(now, sender, what))
                case Segment() if any(isinstance(body, Attach) for body in message.bodies):
                    self.unsettled.append(Sent(now, sender, "sends Attach"))
                case BeatAck() if message.lost is not None:
                    self.unsettled.append(Sent(now, sender, "has lost an attachment"))
                case _:
                    pass

    def _note_seen(self, sender: NodeName, shard: int, which: int, seen: VersionVector) -> None:
        place = (self._incarnations.get(sender, NodeId("")), shard, which)
        origins = self.origins.get(place)
        if origins is not None:
            self.lapsed.setdefault(place, set()).update(origins.difference(seen.origins()))

    def _note_rows(self, sender: NodeName, message: GossipDelta) -> None:
        rows = message.packed or PackedRows.of(Rows.of(message.rows), _HASHER)
        group = (int(message.shard), message.map)
        place = (message.receiver, *group)
        covered, lapsed = self.covered.get(place, frozenset()), self.lapsed.get(place, set())
        uncovered = self.uncovered.get(place, frozenset())
        for size, stamp, number in zip(
            row_sizes(rows), rows.stamps.tolist(), rows.origin_of.tolist(), strict=True
        ):
            origin = Origin(rows.origins[number])
            dot = (origin, stamp)
            self.sent_bytes[group] = self.sent_bytes.get(group, 0) + size
            from_each = dot in uncovered or place not in self.ready
            needed = from_each or dot not in covered or origin in lapsed
            need = place, dot, sender if from_each else ""
            if needed and need not in self._counted:
                self._counted.add(need)
                self.needed_bytes[group] = self.needed_bytes.get(group, 0) + size
