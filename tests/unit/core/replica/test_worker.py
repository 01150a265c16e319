"""Tests how a worker hosts replicas, routes messages and discovers zones."""

import msgspec
import pytest

from crdt import Origin, Row, Rows
from presence_actors.config import Knobs
from presence_actors.core.effects import Dial, Report, Send
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    MessagesReceived,
    PeerLinked,
    Worker,
    WorkerEvent,
)
from presence_actors.core.ids import NodeId, ShardId, Topic, ZoneId, name_of
from presence_actors.core.limits import (
    RELAYED_BYTES_PER_SECOND_MAX,
    ROWS_PER_SEGMENT_MAX,
    SEGMENTS_UNACKNOWLEDGED_MAX,
)
from presence_actors.core.messages import (
    Attach,
    Beat,
    BeatAck,
    Body,
    Broadcasts,
    Changed,
    GossipAck,
    GossipDelta,
    GossipPromise,
    Operations,
    PeerMessage,
    Position,
    Said,
    Segment,
    Timing,
    ZoneReport,
)
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.placement import replicas_of
from presence_actors.errors import InvariantBroken
from tests.unit.core.builders import (
    G0,
    G1,
    HASHER,
    LOBBY,
    NOTHING,
    W0,
    W1,
    W2,
    WALL,
    at,
    entry,
    incarnation,
    stamp,
    unstamped,
)
from tests.unit.core.replica.replica_stage import gossip, promise

KNOBS = Knobs()
SHARDS = 4
ALL = [ShardId(shard) for shard in range(SHARDS)]
FAR_SHARD = ShardId(99)


def cluster(*nodes: NodeId) -> ClusterChanged:
    """Return a cluster of these workers, each on its own host."""
    return ClusterChanged([Worker(name_of(node), f"host of {node}") for node in nodes])


def worker(*, replicas: int = 1, first: bool = True, node: NodeId = W0) -> WorkerMachine:
    """Return a worker before its first `ClusterChanged`."""
    return WorkerMachine(
        node,
        shards=SHARDS,
        replicas=replicas,
        knobs=KNOBS,
        hasher=HASHER,
        first=first,
        now=at(0),
    )


def alone(*, first: bool = True) -> WorkerMachine:
    """Return the worker W0 with all shards, in a cluster of its own."""
    machine = worker(first=first)
    machine.handle(cluster(W0), at(0))
    return machine


def hear(
    machine: WorkerMachine, sender: NodeId, *messages: PeerMessage, now: int = 0
) -> list[Send]:
    """Deliver a frame and return the worker's sends."""
    sends = act(machine, MessagesReceived(sender, list(messages)), now)
    machine.check()
    return sends


def act(machine: WorkerMachine, event: WorkerEvent, now: int = 0) -> list[Send]:
    """Handle an event and return its effects, which must all be sends."""
    effects = machine.handle(event, at(now))
    sends = [effect for effect in effects if isinstance(effect, Send)]
    assert sends == effects
    return sends


def tick(machine: WorkerMachine, now: int = 0) -> list[PeerMessage]:
    """Tick, and return all messages."""
    return [one for send in act(machine, DeadlineReached(), now) for one in send.messages]


def attach(shard: ShardId, *rows: Row, number: int = 1, gateway: NodeId = G0) -> Attach:
    """Return an announcement of a gateway that watches the lobby."""
    announced = Rows.of(map(unstamped, rows))
    return Attach(shard, gateway, number, announced, [LOBBY], (NOTHING, NOTHING))


def write(shard: ShardId, *rows: Row) -> Operations:
    """Return a gateway's operations with these rows."""
    return Operations(shard, [*map(unstamped, rows)])


def segment(sequence: int, *bodies: Body, stream: int = 1, ack: int = 0) -> Segment:
    """Return a gateway's segment to W0, which asks for an acknowledgement if it has bodies."""
    return Segment(W0, stream, sequence, ack, list(bodies), urgent=bool(bodies))


def attached(*shards: ShardId) -> WorkerMachine:
    """Return W0 alone, after the first segment of G0 has attached it to these shards."""
    machine = alone()
    hear(machine, G0, segment(1, *map(attach, shards)))
    tick(machine)
    hear(machine, G0, segment(1, ack=1))
    return machine


def entries(machine: WorkerMachine) -> list[int]:
    """Return the number of live entries in each shard."""
    return [view.entries for view in machine.inspect().replicas]


def changes(messages: list[PeerMessage]) -> list[Changed]:
    """Return the changes in these segments."""
    bodies = [body for one in messages if isinstance(one, Segment) for body in one.bodies]
    return [body for body in bodies if isinstance(body, Changed)]


def lost(sends: list[Send]) -> tuple[NodeId, int] | None:
    """Return the stream that the only message, a `BeatAck`, reports as lost."""
    (answer,) = [one for send in sends for one in send.messages]
    assert isinstance(answer, BeatAck)
    return answer.lost


def test_a_worker_without_a_cluster_has_nothing_to_wait_for() -> None:
    """It has no replicas."""
    machine = worker()
    assert machine.deadline() is None
    assert machine.inspect().replicas == []
    assert machine.node == W0
    assert machine.replica(ShardId(0)) is None


def test_a_worker_has_exactly_the_shards_that_are_placed_on_it() -> None:
    """All workers of a cluster compute the same placement."""
    event = cluster(W0, W1, W2)
    machine = worker()
    machine.handle(event, at(0))
    mine = [shard for shard in ALL if name_of(W0) in replicas_of(shard, event.workers, replicas=1)]
    assert 0 < len(mine) < SHARDS
    assert [view.shard for view in machine.inspect().replicas] == mine
    assert [machine.replica(shard) is not None for shard in ALL] == [shard in mine for shard in ALL]


def test_a_shard_that_stays_keeps_its_replica() -> None:
    """A change of the cluster loses no state."""
    machine = alone()
    before = machine.replica(ALL[0])
    machine.handle(cluster(W0), at(5))
    assert machine.replica(ALL[0]) is before


def test_only_the_initial_replicas_of_a_cluster_start_synced() -> None:
    machine = worker()
    machine.handle(cluster(W0, W1, W2), at(0))
    first = [view.shard for view in machine.inspect().replicas]
    assert machine.inspect().ready
    machine.handle(cluster(W0), at(5))
    view = machine.inspect()
    assert not view.ready
    assert [one.shard for one in view.replicas if one.ready] == first
    assert len(view.replicas) == SHARDS


def test_a_late_worker_starts_unsynced_and_is_no_peer_until_it_arrives() -> None:
    """It is the first incarnation, but other workers have already accepted sessions."""
    early, late = Worker(name_of(W0), "x"), Worker(name_of(W1), "")
    served = worker(replicas=2)
    served.handle(ClusterChanged([early, late]), at(0))
    assert served.inspect().ready
    assert [view.peers for view in served.inspect().replicas] == [[]] * SHARDS
    come = msgspec.structs.replace(late, address=("127.0.0.1", 1))
    served.handle(ClusterChanged([early, come]), at(5))
    assert [len(view.peers) for view in served.inspect().replicas] == [1] * SHARDS
    newcomer = worker(replicas=2)
    newcomer.handle(ClusterChanged([msgspec.structs.replace(come, name=name_of(W0))]), at(5))
    assert not newcomer.inspect().ready


def test_a_beat_is_answered_with_the_incarnation_and_the_synced_shards() -> None:
    """The answer does not depend on attachments."""
    assert hear(alone(), G0, Beat(0, [])) == [
        Send(name_of(G0), [BeatAck(W0, ALL, wall=WALL, timing=Timing(0, WALL), runs_ms=0)])
    ]
    assert hear(alone(first=False), G0, Beat(0, [])) == [
        Send(name_of(G0), [BeatAck(W0, [], wall=WALL, timing=Timing(0, WALL), runs_ms=0)])
    ]


# Streams.


def test_each_body_reaches_the_replica_of_its_shard() -> None:
    """The answers of all shards share one segment on the next tick, which also acknowledges."""
    machine = alone()
    tick(machine)
    assert hear(machine, G0, segment(1, attach(ALL[1], entry()), attach(ALL[3])), now=10) == []
    assert entries(machine) == [0, 1, 0, 0]
    assert machine.deadline() == 10
    (answer,) = tick(machine, 10)
    assert isinstance(answer, Segment)
    assert (answer.receiver, answer.stream, answer.sequence, answer.ack) == (G0, 1, 1, 1)
    assert [body.shard for body in changes([answer])] == [ALL[1], ALL[3]]
    assert tick(machine, 10) == []
    assert machine.deadline() == KNOBS.gossip_idle_ms


def test_a_repeated_segment_is_acknowledged_again_but_not_applied() -> None:
    """An acknowledgement without changes takes no sequence number."""
    machine = alone()
    first = segment(1, attach(ALL[0]), Operations(ALL[0], unwatch=[LOBBY]))
    second = segment(2, write(ALL[0], entry()), ack=1)
    hear(machine, G0, first)
    tick(machine)
    hear(machine, G0, second)
    assert tick(machine) == [Segment(G0, 1, 1, 2)]
    digest = machine.inspect().replicas[0].digest
    assert hear(machine, G0, first, second) == []
    assert tick(machine) == [Segment(G0, 1, 1, 2)]
    assert machine.inspect().replicas[0].digest == digest


def test_a_segment_after_a_gap_is_neither_applied_nor_acknowledged() -> None:
    """The gateway resends it after the missing one."""
    machine = attached(ALL[0])
    hear(machine, G0, segment(3, write(ALL[0], entry())))
    assert (sum(entries(machine)), tick(machine, KNOBS.resend_ms)) == (0, [])


def test_a_segment_for_another_incarnation_is_ignored() -> None:
    """Its sequence number belongs to a stream that this incarnation never had."""
    machine = alone()
    first = segment(1, attach(ALL[0], entry()))
    assert hear(machine, G0, msgspec.structs.replace(first, receiver=incarnation("a/w0", 9))) == []
    assert (sum(entries(machine)), tick(machine)) == (0, [])


def test_changes_are_resent_until_they_are_acknowledged() -> None:
    machine = alone()
    hear(machine, G0, segment(1, attach(ALL[0])))
    first = changes(tick(machine))
    assert changes(tick(machine, KNOBS.resend_ms)) == first != []
    hear(machine, G0, segment(1, ack=1), now=KNOBS.resend_ms)
    assert tick(machine, 3 * KNOBS.resend_ms) == []


def test_a_full_window_buffers_the_net_change_until_an_acknowledgement() -> None:
    """A slow gateway costs at most the rows of its topics, and does not keep the worker ticking."""
    machine, count = attached(ALL[0]), SEGMENTS_UNACKNOWLEDGED_MAX + 3
    sent: list[Changed] = []
    for number in range(count):
        hear(machine, G0, segment(2 + number, write(ALL[0], entry(since=number))))
        sent += changes(tick(machine))
    assert len(sent) == SEGMENTS_UNACKNOWLEDGED_MAX
    assert machine.deadline() == KNOBS.gossip_idle_ms
    hear(machine, G0, segment(1 + count, ack=2))
    (last,) = changes(tick(machine))
    assert [row.value for row in last.rows] == [entry(since=count - 1).value]


def test_large_updates_of_several_shards_all_complete_as_their_parts_are_acknowledged() -> None:
    """Each part asks for its acknowledgement, which triggers the tick for the next one."""
    machine = attached(*ALL[:2])
    crowd = [entry(f"user{number}") for number in range(2 * ROWS_PER_SEGMENT_MAX + 1)]
    hear(machine, G0, segment(2, *(write(shard, *crowd) for shard in ALL[:2])))
    for more in (True, True, False):
        assert machine.deadline() == 0
        (part,) = tick(machine)
        assert isinstance(part, Segment)
        assert (part.urgent, [body.more for body in changes([part])]) == (more, [more, more])
        hear(machine, G0, segment(2, ack=part.sequence))
    assert tick(machine) == []


@pytest.mark.parametrize(
    "body",
    [attach(FAR_SHARD), write(ALL[1], entry()), attach(ALL[0])],
    ids=["a shard that is not here", "not attached", "an outdated announcement"],
)
def test_a_body_without_an_attachment_ends_the_stream_unacknowledged(body: Body) -> None:
    """The gateway learns it at once and with each beat, and sends its writes again elsewhere."""
    machine = attached(ALL[0])
    refused = segment(2, body, write(ALL[0], entry()))
    assert lost(hear(machine, G0, refused)) == (G0, 1)
    assert hear(machine, G0, refused, segment(3, write(ALL[0], entry()))) == []
    assert (sum(entries(machine)), tick(machine, KNOBS.resend_ms)) == (0, [])
    assert lost(hear(machine, G0, Beat(1, [ALL[0]]), now=KNOBS.resend_ms)) == (G0, 1)


def test_a_new_stream_replaces_the_old_one_and_its_attachments() -> None:
    """A late segment or beat of the old stream has no effect."""
    machine = attached(*ALL[:2])
    hear(machine, G0, segment(1, attach(ALL[0], number=2), stream=2))
    hear(machine, G1, segment(1, attach(ALL[1], entry(holder=G1), gateway=G1)))
    assert hear(machine, G0, segment(2, write(ALL[0], entry()))) == []
    assert lost(hear(machine, G0, Beat(1, ALL))) is None
    assert entries(machine) == [0, 1, 0, 0]
    (answer,) = [one for one in tick(machine) if isinstance(one, Segment) and one.receiver == G0]
    assert (answer.stream, [body.shard for body in answer.bodies]) == (2, [ALL[0]])
    assert lost(hear(machine, G0, Beat(2, ALL[:1]))) is None
    assert lost(hear(machine, G0, Beat(2, ALL[:2]))) == (G0, 2)


@pytest.mark.parametrize("shards", [[ALL[1], ALL[0]], [FAR_SHARD]])
def test_a_beat_that_names_a_shard_without_an_attachment_ends_the_stream(
    shards: list[ShardId],
) -> None:
    """The gateway thereby detects a lost attachment."""
    assert lost(hear(attached(ALL[0]), G0, Beat(1, shards))) == (G0, 1)


def test_a_beat_renews_the_lease_at_each_replica_that_it_names() -> None:
    machine = attached(*ALL[:3])
    for now in range(0, KNOBS.gateway_lease_ms + 1, KNOBS.gossip_idle_ms):
        assert lost(hear(machine, G0, Beat(1, [ALL[0], ALL[2]]), now=now)) is None
        tick(machine, now)
    reports = [report for view in machine.inspect().replicas for report in view.gateways]
    assert [report.silent_since for report in reports] == [None, WALL, None]


def test_a_worker_with_its_clock_far_behind_acknowledges_no_operations() -> None:
    """Otherwise they would be lost. They are applied when the gateway resends them."""
    machine = attached(*ALL[:2])
    hear(machine, G0, segment(2, write(ALL[1], entry("bob"))), now=5_000)
    tick(machine, 5_000)
    hear(machine, G0, segment(2, ack=2), now=5_000)
    later, behind = segment(3, write(ALL[0], entry()), write(ALL[1], entry())), at(5_001, wall=WALL)
    assert machine.handle(MessagesReceived(G0, [later]), behind) == []
    assert machine.handle(DeadlineReached(), behind) == []
    assert entries(machine) == [0, 1, 0, 0]
    hear(machine, G0, later, now=5_002)
    assert entries(machine) == [1, 2, 0, 0]


# Gossip.


def test_gossip_for_a_shard_that_is_not_hosted_here_is_ignored() -> None:
    """The peer temporarily has a different view of the cluster."""
    machine = alone()
    delta = msgspec.structs.replace(gossip(entry(origin=W1), urgent=True), shard=FAR_SHARD)
    answer = GossipAck(FAR_SHARD, W0, 0, 1, accepted=True, seen=NOTHING)
    empty = msgspec.structs.replace(promise(), shards={FAR_SHARD: (Position(0), Position(0))})
    assert hear(machine, W1, delta, answer, empty) == []
    assert tick(machine) == []


def test_messages_for_a_gateway_do_no_harm() -> None:
    """A frame may have been misrouted."""
    assert hear(alone(), W1, BeatAck(W1, ALL), Changed(ALL[0], (NOTHING, NOTHING))) == []


def test_greetings_of_all_shards_to_one_peer_go_in_one_message() -> None:
    machine = worker(replicas=2)
    act(machine, cluster(W0, W1))
    (sent,) = act(machine, DeadlineReached())
    (greeting,) = sent.messages
    assert isinstance(greeting, GossipPromise)
    assert (sent.to, greeting.receiver, list(greeting.shards)) == (name_of(W1), None, ALL)


class Pair:
    """The workers W0 and W1 with all shards, on a link without delay."""

    def __init__(self) -> None:
        self.workers = {node: worker(replicas=2, node=node) for node in (W0, W1)}
        for machine in self.workers.values():
            act(machine, cluster(W0, W1))
        self.passes(0, 1_000)

    def passes(self, start: int, end: int) -> list[list[PeerMessage]]:
        """Tick whenever a worker is due, and return the frames that went between the two."""
        frames: list[list[PeerMessage]] = []
        for now in range(start, end, 5):
            for node, other in ((W0, W1), (W1, W0)):
                due = self.workers[node].deadline()
                if due is None or due > now:
                    continue
                for send in act(self.workers[node], DeadlineReached(), now):
                    if send.to == name_of(other):
                        frames.append(send.messages)
                        assert hear(self.workers[other], node, *send.messages, now=now) == []
        return frames


def test_an_idle_worker_sends_one_promise_for_all_shards() -> None:
    """The promise advances the vectors in each shard, those of the durable map every 5 s."""
    pair = Pair()
    frames = pair.passes(1_000, 1_000 + KNOBS.gossip_idle_ms)
    assert [[type(one) for one in frame] for frame in frames] == [[GossipPromise]] * 2
    pair.passes(1_000 + KNOBS.gossip_idle_ms, 7_000)
    for shard in ALL:
        replica = pair.workers[W1].replica(shard)
        assert replica is not None
        assert [one.vector[Origin(W0)] >= stamp(1_000) for one in replica.maps()] == [True, True]


def test_a_change_costs_one_delta_and_its_shard_soon_shares_the_promise_again() -> None:
    """No `GossipAck` is sent, and nothing is sent twice or back."""
    pair = Pair()
    hear(pair.workers[W0], G0, segment(1, *map(attach, ALL)), now=1_000)
    pair.passes(1_000, 1_100)
    hear(pair.workers[W0], G0, segment(2, write(ALL[2], entry())), now=1_100)
    frames = pair.passes(1_100, 1_500)
    hear(pair.workers[W0], G0, Beat(1, ALL, at(1_500).instant), now=1_500)
    frames += pair.passes(1_500, 3_000)
    assert entries(pair.workers[W1]) == [0, 0, 1, 0]
    others = [one for frame in frames for one in frame if not isinstance(one, GossipPromise)]
    assert [type(one) for one in others] == [GossipDelta]
    assert [len(frame) for frame in frames[-2:]] == [1, 1]


def test_shards_with_different_reports_do_not_share_a_promise() -> None:
    """Otherwise one shard's vectors or gateways would count for another."""
    pair = Pair()
    hear(pair.workers[W0], G0, segment(1, attach(ALL[1])), now=1_000)
    promises = [one for one in tick(pair.workers[W0], 1_000) if isinstance(one, GossipPromise)]
    assert [(list(one.shards), len(one.holders)) for one in promises] == [
        ([ALL[0], *ALL[2:]], 0),
        ([ALL[1]], 1),
    ]


def test_the_check_of_a_worker_covers_its_replicas() -> None:
    """The process then exits, and a new incarnation replaces it."""
    machine = alone()
    hear(machine, G0, segment(1, attach(ALL[0], entry())))
    replica = machine.replica(ALL[0])
    assert replica is not None
    replica._store._live_by_origin.clear()
    with pytest.raises(InvariantBroken):
        machine.check()


# Other zones.

FAR = NodeId("b/w0/01")
OF_B = ZoneReport(ZoneId("b"), 3, [Worker(name_of(FAR), "far host", ("127.0.0.1", 7))])


def test_linked_workers_exchange_the_reports_of_other_zones() -> None:
    """The other worker may be a new incarnation, or belong to a new zone."""
    machine = worker()
    machine.handle(cluster(W0, W1), at(0))
    machine.handle(MessagesReceived(FAR, [OF_B]), at(0))
    (sent,) = act(machine, PeerLinked(W1))
    assert sent.to == name_of(W1)
    assert [message.zone for message in sent.messages if isinstance(message, ZoneReport)] == ["b"]


def test_a_new_zone_report_is_forwarded_and_its_workers_are_dialled() -> None:
    """A repeated report has no effect."""
    machine = worker()
    machine.handle(cluster(W0, W1), at(0))
    effects = machine.handle(MessagesReceived(FAR, [OF_B]), at(0))
    assert Send(name_of(W1), [OF_B]) in effects
    assert effects[-1] == Dial({name_of(FAR): ("127.0.0.1", 7)})
    assert hear(machine, W1, OF_B) == []


def test_two_zones_that_join_simultaneously_learn_of_each_other() -> None:
    """We linked to both before either had sent its report."""
    machine, other = alone(), NodeId("c/w0/01")
    of_c = ZoneReport(ZoneId("c"), 3, [Worker(name_of(other), "third host", ("127.0.0.1", 8))])
    for node in (FAR, other):
        act(machine, PeerLinked(node))
    heard: dict[str, set[str]] = {}
    for node, report in ((FAR, OF_B), (other, of_c)):
        for effect in machine.handle(MessagesReceived(node, [report]), at(0)):
            if isinstance(effect, Send):
                zones = {one.zone for one in effect.messages if isinstance(one, ZoneReport)}
                heard.setdefault(effect.to, set()).update(zones)
    assert "c" in heard[name_of(FAR)]
    assert "b" in heard[name_of(other)]
    assert hear(machine, other, of_c) == []


def test_a_worker_greets_the_replicas_of_another_zone() -> None:
    """They are replicas of the same shards."""
    machine = alone()
    effects = machine.handle(MessagesReceived(FAR, [OF_B]), at(0))
    effects += machine.handle(DeadlineReached(), at(KNOBS.gossip_idle_ms))
    greeted = {
        shard
        for effect in effects
        if isinstance(effect, Send) and effect.to == name_of(FAR)
        for message in effect.messages
        if isinstance(message, GossipPromise)
        for shard in message.shards
    }
    assert greeted == set(ALL)


def test_the_workers_of_a_retired_zone_are_dialled_no_more() -> None:
    """They are dialled again when the zone is restored."""
    machine = alone()
    machine.handle(MessagesReceived(FAR, [OF_B]), at(0))
    retired = msgspec.structs.replace(cluster(W0), version=1, retired=[ZoneId("b")])
    assert machine.handle(retired, at(1))[-1] == Dial({})
    restored = msgspec.structs.replace(cluster(W0), version=2)
    assert machine.handle(restored, at(2))[-1] == Dial({name_of(FAR): ("127.0.0.1", 7)})


def test_the_reports_of_a_replica_reach_the_operator() -> None:
    """They follow the sends in the list of effects."""
    machine = worker(replicas=2)
    machine.handle(cluster(W0, W1), at(0))
    hear(machine, W1, gossip(clock=stamp(1_000_000)))
    *sends, report = machine.handle(DeadlineReached(), at(0))
    assert all(isinstance(effect, Send) for effect in sends)
    assert isinstance(report, Report)
    assert (report.event, report.peer) == ("DeltaRefused", W1)
    assert "synchronise the clocks" in report.reason


def test_broadcasts_are_rate_limited_per_link() -> None:
    """The excess is dropped, and the budget refills in a second. Presence is not limited."""
    machine = worker(replicas=2)
    machine.handle(cluster(W0, W1), at(0))
    hear(machine, G0, segment(1, attach(ALL[0])))
    large = Broadcasts(ALL[0], [Said(Topic("default/room:a"), "e", b"x" * 65_536)])

    def relayed(now: int) -> int:
        effects = machine.handle(MessagesReceived(G0, [large] * 200), at(now))
        return sum(
            isinstance(message, Broadcasts)
            for effect in effects
            if isinstance(effect, Send) and effect.to == name_of(W1)
            for message in effect.messages
        )

    most = RELAYED_BYTES_PER_SECOND_MAX // 65_536
    assert most * 0.9 < relayed(1) <= most
    assert relayed(1) == 0
    assert most * 0.9 < relayed(1_001) <= most
