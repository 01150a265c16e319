"""Messages between machines. They carry batches and are independent of the transport.

* Replica and replica: `GossipDelta` carries an interval of writes to one map of one shard, or the
  promise that there are none. `GossipPromise` carries that promise for both maps. `GossipAck`
  returns the receiver's version vector and requests repair.
* Gateway and replica: one *attachment* per shard. `Attach` opens it with all rows that the gateway
  holds. Both sides then send numbered `Segment`s and repeat them until acknowledged: the gateway's
  carry `Operations`, the replica's `Changed`. `Detached` ends the attachment.
* Gateway and worker: `Beat` and `BeatAck`, one per pair for any number of shards and sessions.
* Gateway and replica, replica and replica: `Broadcasts` relays messages between clients. They are
  sent once, and neither stored nor repeated.
* Workers of different zones: `ZoneReport` lists the workers of a zone.

Messages that one step sends to the same node travel in one frame (`wire.peer`).
"""

from __future__ import annotations

from typing import Final

import msgspec

from crdt import PackedDelta, PackedRows, Rows, Stamp, VersionVector
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, ZoneId
from presence_actors.core.instants import Instant, WallMs

__all__ = [
    "DURABLE",
    "PRESENCE",
    "Attach",
    "Attached",
    "Beat",
    "BeatAck",
    "Broadcasts",
    "Changed",
    "Detached",
    "GatewayReport",
    "GossipAck",
    "GossipDelta",
    "GossipPromise",
    "Operations",
    "PeerMessage",
    "Reach",
    "Said",
    "Segment",
    "Worker",
    "ZoneReport",
]

#: The two maps of a shard, by their number on the wire.
PRESENCE = 0
DURABLE = 1
#: The object shared by all empty batches, so that the encoder recognises the default and omits it.
NO_ROWS: Final = Rows.empty()


class Worker(msgspec.Struct, frozen=True, array_like=True):
    """A worker of a zone: a process that owns replicas of several shards."""

    name: NodeName
    #: The worker's Ray node when the cluster started. Replicas of a shard go to different hosts.
    #: Unchanged when the worker moves, since shards do not move. Empty for a worker added later.
    host: str
    #: Where its peer links listen, for workers of other zones.
    address: tuple[str, int] | None = None

    @property
    def is_late(self) -> bool:
        """Whether the worker was added to a running cluster, and so has to catch up."""
        return not self.host

    @property
    def has_started(self) -> bool:
        """Whether the worker has ever run. Until then it cannot have accepted any session."""
        return bool(self.host or self.address)


class ZoneReport(msgspec.Struct, frozen=True, tag=True):
    """The workers of a zone, according to its supervisor. A greater version is newer."""

    zone: ZoneId
    version: int
    workers: list[Worker]


class GatewayReport(msgspec.Struct, frozen=True, array_like=True):
    """A replica's report on the liveness of an attached gateway."""

    gateway: NodeId
    #: None while the gateway sends beats; otherwise the wall time of its last message.
    silent_since: WallMs | None


class GossipDelta(msgspec.Struct, frozen=True, tag=True):
    """An interval of one map of one shard. Each part of a transfer is acknowledged.

    `receiver` is the intended incarnation. A later incarnation lacks the preceding parts and must
    ignore this one. A greeting (first contact) has no receiver and no rows.
    """

    shard: ShardId
    sender: NodeId
    receiver: NodeId | None
    map: int
    delta: PackedDelta
    #: Grows with every delta that needs an acknowledgement; 0 for a promise, which needs none.
    transfer: int
    #: The sender's version vector, without origins beyond the horizon. Also an acknowledgement.
    seen: VersionVector
    #: Whether the sender has synced since it started. Until then a missing row proves nothing.
    ready: bool
    holders: list[GatewayReport]
    #: The range of the sender's change log that the rows come from. Contiguous parts that start at
    #: 0 contain all rows of an origin.
    stretch: tuple[int, int] = (0, 0)
    #: The other zones to which the sender is its zone's bridge.
    bridges: tuple[ZoneId, ...] = ()


class GossipPromise(msgspec.Struct, frozen=True, tag=True):
    """Two empty deltas, one per map, that need no answer. An idle replica sends only these.

    Without a receiver, this is a greeting. Otherwise each delta leads up to the sender's vector,
    which is sent only once, in `seen`.
    """

    shard: ShardId
    sender: NodeId
    receiver: NodeId | None
    clock: Stamp
    #: One per map, as in `GossipDelta`. A greeting has no bases.
    bases: tuple[VersionVector, VersionVector]
    seen: tuple[VersionVector, VersionVector]
    stretches: tuple[tuple[int, int], tuple[int, int]]
    ready: bool
    holders: list[GatewayReport]
    bridges: tuple[ZoneId, ...] = ()

    def of(self, which: int) -> GossipDelta:
        """Return the delta for one map."""
        seen = self.seen[which]
        return GossipDelta(
            shard=self.shard,
            sender=self.sender,
            receiver=self.receiver,
            map=which,
            delta=PackedDelta.nothing(self.clock)
            if self.receiver is None
            else PackedDelta(self.bases[which], seen, PackedRows.empty(), self.clock),
            transfer=0,
            seen=seen,
            ready=self.ready,
            holders=self.holders,
            stretch=self.stretches[which],
        )


class GossipAck(msgspec.Struct, frozen=True, tag=True):
    """The receiver's version vector after a delta. `accepted=False` requests another base."""

    shard: ShardId
    sender: NodeId
    receiver: NodeId
    map: int
    transfer: int
    accepted: bool
    seen: VersionVector


class Beat(msgspec.Struct, frozen=True, tag=True):
    """A gateway's heartbeat to one worker, for all shards attached there.

    `worker` is the incarnation that the gateway attached to. `attachments` maps shards to
    attachment numbers, so that each side detects when the other has lost an attachment.
    """

    gateway: NodeId
    worker: NodeId
    attachments: dict[ShardId, int]
    #: The gateway's monotonic time, which the answer echoes.
    sent: Instant = Instant(0)


class BeatAck(msgspec.Struct, frozen=True, tag=True):
    """The answer to a `Beat`: the worker's incarnation and its synced shards.

    `lags` maps each other zone to the age in milliseconds of the newest stamp from it, on the shard
    that lags most. The age is None if a shard has never received a stamp from that zone.
    """

    worker: NodeId
    ready: list[ShardId]
    lags: dict[ZoneId, int | None] = {}
    #: `Beat.sent`, and the worker's time when it answered; see `core.gateway.cluster_clock`.
    beat_sent: Instant = Instant(0)
    wall: WallMs | None = None


class Attach(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """Opens an attachment and announces all rows that the gateway holds in this shard.

    The rows have stamp 0; the replica stamps them. If `more` is set, the remaining rows follow in
    `Operations`, the last of which has `whole` set.
    """

    shard: ShardId
    gateway: NodeId
    number: int
    rows: Rows
    topics: list[Topic]
    #: The gateway's version vectors for this shard. The replica sends only the difference.
    cursors: tuple[VersionVector, VersionVector]
    #: Stamped rows of sessions that resumed elsewhere. These sessions are missing from `rows`, but
    #: have not ended.
    beaten: Rows = NO_ROWS
    more: bool = False


class Attached(msgspec.Struct, frozen=True, tag=True):
    """Confirms an attachment. Here and in `Detached`, `gateway` is the intended incarnation."""

    shard: ShardId
    worker: NodeId
    gateway: NodeId
    number: int


class Detached(msgspec.Struct, frozen=True, tag=True):
    """Reports that the replica does not have this attachment. The gateway must attach again."""

    shard: ShardId
    worker: NodeId
    gateway: NodeId
    number: int


class Operations(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A gateway's requests to a replica, in order: rows to stamp, topics to watch or unwatch.

    `forwarded` are stamped rows that the gateway received from another replica, and that this
    replica lacked when the gateway attached. Their origin may have died before it gossiped them.
    """

    rows: Rows
    durable: Rows
    watch: list[Topic]
    unwatch: list[Topic]
    forwarded: Rows = NO_ROWS
    #: Forwarded intents. Otherwise the gateway would forever apply an intent that no replica has.
    forwarded_durable: Rows = NO_ROWS
    #: Tombstones that ask holders to end sessions (`core.shared.end_requests`).
    end_requests: Rows = NO_ROWS
    #: Whether the replica must send its vectors even if no watched topic has changed.
    wants_vectors: bool = False
    #: Whether this completes the announcement. The gateway's rows that it omits have ended.
    whole: bool = False


class Reach(msgspec.Struct, frozen=True, array_like=True):
    """All nodes and zones that are silent to a replica, with the wall times of last contact."""

    ready: bool
    origins: dict[NodeId, WallMs]
    holders: dict[NodeId, WallMs]
    #: Zones that are entirely silent. This zone cannot determine that a user is absent there.
    zones: dict[ZoneId, WallMs]


class Changed(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """The changes on a replica in the topics that the gateway watches.

    Large changes come in parts. While `more` is set, the gateway must not adopt the vectors.
    """

    rows: Rows
    durable: Rows
    vectors: tuple[VersionVector, VersionVector]
    #: Topics that are fully loaded: all their rows are in this message or in earlier ones.
    loaded: list[Topic]
    #: Rows that supersede rows of this gateway. It must refute them or give up the session.
    superseding: Rows
    #: None if unchanged.
    reach: Reach | None
    #: Live rows that were dropped without a tombstone, because their origin was replaced or died.
    gone: Rows = NO_ROWS
    #: Loaded topics for which the cursor was too old. All their earlier rows are invalid.
    full_resync: list[Topic] = []
    more: bool = False


class Segment(msgspec.Struct, frozen=True, tag=True):
    """One numbered piece of an attachment's stream in either direction; `ack` is cumulative.

    A segment without a body only acknowledges, and repeats the last sequence number. `receiver` is
    needed because frames are routed by name, and each incarnation numbers its attachments from 1.
    """

    shard: ShardId
    sender: NodeId
    receiver: NodeId
    number: int
    sequence: int
    ack: int
    body: Operations | Changed | None


class Said(msgspec.Struct, frozen=True, array_like=True):
    """One broadcast in a room. The payload is verbatim JSON, or any bytes if `binary`."""

    topic: Topic
    event: str
    payload: bytes
    binary: bool = False


class Broadcasts(msgspec.Struct, frozen=True, tag=True):
    """Broadcasts in rooms of a shard. A gateway sends them to its replica, which relays them.

    They are neither acknowledged nor repeated, and so may be lost.
    """

    shard: ShardId
    said: list[Said]


PeerMessage = (
    GossipDelta
    | GossipPromise
    | GossipAck
    | Beat
    | BeatAck
    | Attach
    | Attached
    | Detached
    | Segment
    | Broadcasts
    | ZoneReport
)
