"""Drives the upstreams of a gateway, with the test in the role of the workers."""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from crdt import Origin, Row, VersionVector, epoch_resume
from presence_actors.core.epochs import entry_epoch
from presence_actors.core.events import ClusterChanged, Worker
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.gateway.upstream.upstreams import Upstreams
from presence_actors.core.ids import NodeId, NodeName, RequestId, ShardId, Topic
from presence_actors.core.messages import (
    Attach,
    BeatAck,
    Body,
    Changed,
    Operations,
    PeerMessage,
    Segment,
)
from tests.unit.core.builders import G0, G1, SHARD, W0, W1, at, entry, name, stamp, unstamped
from tests.unit.core.gateway.gateway_stage import KNOBS

BEAT: Final = KNOBS.gateway_beat_ms
RESEND: Final = KNOBS.resend_ms


class Trial:
    """Drives `Upstreams` as the gateway machine does."""

    def __init__(
        self,
        gateway: NodeId = G0,
        *,
        host: str = "",
        shards: int = 1,
        own_worker: NodeId | None = None,
    ) -> None:
        self.gateway = gateway
        self.context = Context(gateway, KNOBS, at(0))
        self.upstreams = Upstreams(
            self.context,
            host=host,
            shards=shards,
            replicas=2,
            own_worker=own_worker and name(own_worker),
        )
        #: What each announcement contains: live entries, loaded topics and unloaded topics.
        self.entries: list[Row] = []
        self.topics: tuple[list[Topic], list[Topic]] = ([], [])
        #: The newest segment that each worker was sent.
        self.newest: dict[NodeId, Segment] = {}
        self.cluster({"a/w0": "h0", "a/w1": "h1"})

    @property
    def at(self) -> int:
        """The instant of the gateway's clock."""
        return self.context.now.instant

    @at.setter
    def at(self, instant: int) -> None:
        self.context.now = at(instant)

    def when(self, instant: int) -> Upstreams:
        """Set the clock, and return the upstreams."""
        self.at = instant
        return self.upstreams

    @property
    def upstream(self) -> Upstream:
        """The upstream of the first shard."""
        return next(iter(self.upstreams))

    def chosen(self) -> NodeId | None:
        """Return the replica chosen for the first shard."""
        return self.upstream.node

    def cluster(self, hosts: dict[str, str]) -> None:
        """Set the cluster to these workers and hosts, with the gateways g0 and g1."""
        workers = [Worker(NodeName(worker), host) for worker, host in hosts.items()]
        gateways = {name(G0): "ws://g0", name(G1): "ws://g1"}
        self.upstreams.note_cluster(ClusterChanged(workers, gateways))

    # The gateway's ticks.

    def runs(self, instant: int, *, may_leave: bool = True) -> dict[NodeName, list[PeerMessage]]:
        """Return the due beats, undated, and queue an announcement for each lost upstream."""
        self.at = instant
        beats = self.upstreams.take_beats(may_leave=may_leave)
        for upstream in self.upstreams.take_lost():
            self.upstreams.announce(upstream, self.entries, *self.topics)
        return {to: [replace(beat, timing=None, runs_ms=0)] for to, (beat,) in beats.items()}

    def looks_twice(self, instant: int) -> None:
        """Call `runs` at this instant, and again at the second check for silence."""
        self.runs(instant)
        self.runs(instant + BEAT // 4)

    def segments(self, instant: int | None = None) -> list[Segment]:
        """Return the segments of a tick, for all workers."""
        self.at = self.at if instant is None else instant
        found = [one for _, some in self.upstreams.take_segments() for one in some]
        self.newest.update((one.receiver, one) for one in found)
        return found

    def sent(self, instant: int | None = None) -> list[Body]:
        """Return the bodies of a tick, for all workers."""
        return [body for segment in self.segments(instant) for body in segment.bodies]

    # The workers' answers.

    def acks(self, *nodes: NodeId, ready: tuple[NodeId, ...] = (W0, W1)) -> None:
        """Deliver a `BeatAck` from each worker. Those in `ready` are synced in all shards."""
        for node in nodes:
            shards = [upstream.shard for upstream in self.upstreams] if node in ready else []
            self.upstreams.note_beat_ack(BeatAck(node, shards, {}, self.at, at(self.at).wall))

    def receives(
        self, *bodies: Changed, sequence: int = 0, ack: int = 0, sender: NodeId | None = None
    ) -> tuple[list[Changed], list[RequestId]]:
        """Deliver a segment. Return the accepted changes and the finished requests."""
        newest = self.newest[sender or self.chosen()]
        segment = Segment(self.gateway, newest.stream, sequence, ack, list(bodies))
        changes, done = self.upstreams.receive(newest.receiver, segment)
        for upstream, _ in changes:
            upstream.attached, upstream.reach_received_at = True, self.at
        return [one for _, one in changes], done

    def confirms(self, sender: NodeId | None = None) -> list[RequestId]:
        """Acknowledge all segments so far, and return the finished requests."""
        return self.receives(ack=self.newest[sender or self.chosen()].sequence, sender=sender)[1]

    def attached(self, sender: NodeId | None = None) -> None:
        """Send the announcements, and deliver a worker's first changes for each of its shards."""
        self.segments()
        node = sender or self.chosen()
        first = [changed(shard=one.shard) for one in self.upstreams if one.node == node]
        self.receives(*first, sequence=1, ack=self.newest[node].sequence, sender=node)

    def ends_stream(self, *, ready: tuple[NodeId, ...] = (W1,)) -> None:
        """Let the chosen worker report the stream as lost. Those in `ready` are synced."""
        node = self.chosen()
        lost = (self.gateway, self.newest[node].stream)
        self.upstreams.note_beat_ack(BeatAck(node, [], lost=lost))
        self.acks(W0, W1, ready=ready)

    def moves(self, *entries: Row, to: NodeId = W1) -> tuple[Attach, Operations]:
        """End the stream of the only shard, and return the first bodies of the next stream."""
        self.entries = list(entries)
        self.ends_stream(ready=(to,))
        self.runs(self.at)
        attach, behind = self.sent()
        assert self.chosen() == to
        return attach, behind


def standing(node: NodeId = W0, *, shards: int = 1, own_worker: NodeId | None = None) -> Trial:
    """Return a gateway that is attached since instant 0, with one segment sent each way."""
    trial = Trial(shards=shards, own_worker=own_worker)
    trial.runs(0)
    trial.acks(W0, W1, ready=(node,))
    trial.runs(0)
    trial.attached()
    assert all(one.attached and one.node == node for one in trial.upstreams)
    return trial


def operations(*rows: Row, durable: Iterable[Row] = (), shard: int = SHARD) -> Operations:
    """Return operations with these rows."""
    return Operations(ShardId(shard), rows=list(rows), durable=list(durable))


def changed(*rows: Row, upto: int = 0, shard: ShardId = SHARD) -> Changed:
    """Return a replica's message with these changed rows."""
    seen = VersionVector({Origin(W0): stamp(upto)})
    return Changed(shard, (seen, seen), list(rows))


def moved(row: Row, attachment: int) -> Row:
    """Return the row with the epoch of a later attachment."""
    return row._replace(epoch=entry_epoch(resume=epoch_resume(row.epoch), attachment=attachment))


def crowd(count: int) -> list[Row]:
    """Return the entries of this many users, as a gateway sends them."""
    row = unstamped(entry())
    return [row._replace(key=(row.key[0], f"user-{number}", "s1")) for number in range(count)]
