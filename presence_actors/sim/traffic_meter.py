"""Measures traffic within the healed core: the cost of the repair, and signs of instability.

Only a row's own columns count, because the message envelope is the same for any number of rows. A
replica *needs* a row once if it lacked that write at the heal, or if it dropped the origin from its
vector after a horizon of silence, which resends all rows of the origin. It needs a row once *per
peer* in two cases:

- Its vector does not cover its copy, as when a gateway forwarded it after all replicas restarted.
- It was not synced at the heal, or was not synced according to its last message to some peer.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import product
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

__all__ = ["Sent", "TrafficMeter", "row_sizes"]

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
    """Observes all messages between `members`."""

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
