"""How a gateway chooses replicas, and when it fails over."""

from __future__ import annotations

import pytest

from crdt import Rows
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged, Worker
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, ZoneId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import (
    Attach,
    Attached,
    Beat,
    BeatAck,
    Detached,
    Operations,
    PeerMessage,
    Segment,
)
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.views import AttachmentView, ZoneView
from tests.unit.core.builders import (
    G0,
    G1,
    LOBBY,
    SHARD,
    W0,
    W1,
    WALL,
    at,
    entry,
    incarnation,
    name,
)
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, KNOBS, NOT_READY, Stage

BEAT = KNOBS.gateway_beat_ms
SILENCE = KNOBS.peer_silence_ms
NO_NODE = NodeId("")


class Trial:
    """Drives `Upstreams` as the gateway machine does."""

    def __init__(self, gateway: NodeId = G0, *, host: str = "", shards: int = 1) -> None:
        self.gateway = gateway
        self.at = 0
        self.upstreams = Upstreams(
            gateway, host=host, shards=shards, replicas=2, knobs=KNOBS, now=at(0)
        )
        self.cluster({"a/w0": "h0", "a/w1": "h1"})

    def cluster(self, hosts: dict[str, str]) -> None:
        """Set the cluster to these workers and hosts, with the gateways g0 and g1."""
        workers = [Worker(NodeName(worker), host) for worker, host in hosts.items()]
        gateways = {name(G0): "ws://g0", name(G1): "ws://g1"}
        self.upstreams.note_cluster(ClusterChanged(workers, gateways), at(self.at))

    def runs(self, instant: int, *, may_leave: bool = True) -> list[Send]:
        """Return the due beats, and announce each lost upstream to its chosen replica."""
        self.at = instant
        beats = self.upstreams.take_beats(at(instant), may_leave=may_leave)
        for upstream in self.upstreams.take_lost(at(instant)):
            upstream.attach(self.gateway, [], [], [], Instant(instant + KNOBS.resend_ms))
        return beats

    def looks_twice(self, instant: int) -> list[Send]:
        """Call `runs` at this instant, and again at the second check for silence."""
        self.runs(instant)
        return self.runs(instant + BEAT // 4)

    def acks(self, *nodes: NodeId, ready: tuple[NodeId, ...] = (W0, W1)) -> None:
        """Deliver a `BeatAck` from each worker. Those in `ready` are synced."""
        for node in nodes:
            shards = [ShardId(0), ShardId(1)] if node in ready else []
            self.upstreams.note_beat_ack(BeatAck(node, shards), at(self.at))

    def attached(self, **fields: object) -> Upstream | None:
        """Deliver the chosen replica's `Attached`, with these fields overridden."""
        upstream = self.upstream
        true = {
            "shard": SHARD,
            "worker": upstream.node,
            "gateway": self.gateway,
            "number": upstream.number,
        }
        message = Attached(**(true | fields))  # type: ignore[arg-type]
        return self.upstreams.note_attached(message, at(self.at))

    def messages(self, instant: int) -> dict[NodeName, list[PeerMessage]]:
        """Return the messages for workers, other than beats."""
        self.at = instant
        return self.upstreams.take_messages(at(instant))

    @property
    def upstream(self) -> Upstream:
        """The upstream of the first shard."""
        return next(iter(self.upstreams))

    def chosen(self) -> NodeId | None:
        """Return the replica chosen for the first shard."""
        return self.upstream.node


B = ZoneId("b")


def standing(node: NodeId = W0) -> Trial:
    """Return a gateway that is attached since instant 0, with both workers answering."""
    trial = Trial()
    trial.runs(0)
    trial.acks(W0, W1, ready=(node,))
    trial.runs(0)
    assert trial.attached() is trial.upstream
    assert trial.chosen() == node
    return trial


# -------------------------------------------------------------------------------------------- beats


def test_beats_go_to_all_workers_at_once_and_then_at_intervals() -> None:
    """A worker with no known incarnation is addressed by name only."""
    trial = Trial()
    beat = Beat(G0, NO_NODE, {})
    assert trial.runs(0) == [Send(name(W0), [beat]), Send(name(W1), [beat])]
    assert trial.runs(BEAT - 1) == []
    assert len(trial.runs(BEAT)) == 2
    assert trial.upstreams.deadline() == 2 * BEAT


def test_a_beat_names_the_incarnation_and_its_attachments() -> None:
    """Either side thus detects when the other has lost an attachment."""
    trial = standing()
    assert trial.runs(BEAT) == [
        Send(name(W0), [Beat(G0, W0, {SHARD: 1}, 500)]),
        Send(name(W1), [Beat(G0, W1, {}, 500)]),
    ]


def test_a_change_of_the_cluster_is_followed_by_beats_at_once() -> None:
    """A new worker is contacted without delay."""
    trial = standing()
    trial.cluster({"a/w0": "h0", "a/w1": "h1", "a/w2": "h2"})
    assert [beat.to for beat in trial.runs(1)] == ["a/w0", "a/w1", "a/w2"]


# ----------------------------------------------------------------------------------------- choosing


def test_no_worker_is_chosen_before_it_has_answered() -> None:
    """An attempt without an answer would only waste an attachment number."""
    trial = Trial()
    trial.runs(0)
    assert trial.chosen() is None
    assert trial.messages(10) == {}


@pytest.mark.parametrize(("gateway", "first", "second"), [(G0, W0, W1), (G1, W1, W0)])
def test_each_gateway_begins_at_another_worker_and_waits_a_little_for_it(
    gateway: NodeId, first: NodeId, second: NodeId
) -> None:
    """Otherwise all gateways would attach to the first worker that answers. The wait is bounded."""
    trial = Trial(gateway)
    trial.runs(0)
    trial.acks(second)
    trial.runs(10)
    assert trial.chosen() is None
    trial.acks(first)
    trial.runs(20)
    assert trial.chosen() == first
    trial = Trial(gateway)
    trial.runs(0)
    trial.acks(second)
    trial.runs(SILENCE - 1)
    assert trial.chosen() is None
    trial.acks(second)
    trial.runs(SILENCE)
    assert trial.chosen() == second


def test_a_gateway_that_the_cluster_does_not_list_begins_at_the_first() -> None:
    """It may have been started a moment ago."""
    trial = Trial(incarnation("a/g9"))
    assert trial.upstream.candidates == ["a/w0", "a/w1"]


def test_a_replica_on_the_same_host_is_preferred() -> None:
    """Its traffic does not cross a network."""
    assert Trial(host="h1").upstream.candidates == ["a/w1", "a/w0"]


def test_a_synced_replica_is_preferred() -> None:
    """This overrides the ranking. An unsynced replica is still better than none."""
    for ready, chosen in (((W1,), W1), ((), W0)):
        trial = Trial()
        trial.runs(0)
        trial.acks(W0, W1, ready=ready)
        trial.runs(0)
        assert trial.chosen() == chosen


# ------------------------------------------------------------------------------------------ leaving


def test_a_silent_worker_is_left_for_one_that_answers() -> None:
    """The gateway fails over at the second check."""
    trial = standing()
    trial.runs(BEAT)
    trial.acks(W1)
    trial.runs(SILENCE - 1)
    assert trial.chosen() == W0
    trial.acks(W1)
    trial.looks_twice(SILENCE)
    assert (trial.chosen(), trial.upstream.number, trial.upstream.attached) == (W1, 2, False)


def test_a_worker_with_unread_messages_is_not_left() -> None:
    """After a stall, all workers look silent at the first check."""
    trial = standing()
    trial.runs(SILENCE)
    assert trial.chosen() == W0
    trial.acks(W0)
    trial.runs(SILENCE + BEAT // 4)
    trial.runs(2 * SILENCE)
    assert trial.chosen() == W0, "a new silence needs two checks again"
    trial.runs(2 * SILENCE + BEAT // 4)
    assert trial.chosen() is None


def test_no_worker_is_left_while_the_stall_guard_is_active() -> None:
    """After a stall, all workers look silent."""
    trial = standing()
    beats = trial.runs(10 * SILENCE, may_leave=False)
    assert trial.chosen() == W0
    assert beats[0] == Send(name(W0), [Beat(G0, W0, {SHARD: 1}, 10_000)])


def test_no_replica_is_chosen_while_all_are_silent() -> None:
    """Writes stay queued in the meantime."""
    trial = standing()
    trial.looks_twice(SILENCE)
    assert trial.chosen() is None
    trial.acks(W1)
    trial.runs(trial.at + 1)
    assert trial.chosen() == W1


def test_any_message_from_a_worker_counts_as_contact() -> None:
    """Messages from another incarnation or an unknown worker do not count."""
    trial = standing()
    trial.at = SILENCE - 1
    trial.upstreams.note_message(W0, at(trial.at))
    trial.runs(SILENCE)
    assert trial.chosen() == W0
    for other in (incarnation("a/w0", 9), incarnation("a/w7")):
        trial.upstreams.note_message(other, at(2 * SILENCE - 1))
    trial.looks_twice(2 * SILENCE)
    assert trial.chosen() is None


def test_a_replica_that_sends_changes_is_kept_although_its_beat_acks_are_lost() -> None:
    """Its segments are acknowledged within a flush."""
    stage = Stage()
    replica = stage.replica
    replica.is_there = False
    for _ in range(5):
        stage.passes(SILENCE // 2)
        stage.hears(replica.says())
    assert stage.replica is replica
    replica.is_there = True
    stage.hears(replica.says())
    stage.passes(KNOBS.flush_ms)
    assert replica.acknowledged == 7


def test_an_unsynced_replica_is_left_for_a_synced_one() -> None:
    """A better rank alone causes no failover."""
    trial = standing(W1)
    trial.acks(W0, W1)
    trial.runs(BEAT)
    assert trial.chosen() == W1
    trial.acks(W0, W1, ready=(W0,))
    trial.runs(2 * BEAT)
    assert trial.chosen() == W0


@pytest.mark.parametrize("denies", [False, True])
def test_a_restarted_worker_is_attached_to_again(*, denies: bool) -> None:
    """It has lost the attachment, even if it first sends `Detached` for an earlier one."""
    trial = standing()
    newer = incarnation("a/w0", 2)
    if denies:
        trial.upstreams.note_detached(Detached(SHARD, newer, G0, 0), at(1))
    trial.acks(newer, ready=(newer,))
    assert trial.chosen() is None
    trial.runs(1)
    assert (trial.chosen(), trial.upstream.number) == (newer, 2)


def test_an_older_incarnation_is_ignored_unless_the_newer_one_is_silent() -> None:
    """A worker that restarts on a host with a slow clock gets an id that looks older."""
    trial = Trial()
    trial.runs(0)
    newer, older = incarnation("a/w0", 2), incarnation("a/w0", 1)
    trial.acks(newer, W1, ready=(newer,))
    trial.runs(0)
    trial.acks(older)
    assert trial.chosen() == newer
    trial.at = SILENCE
    trial.acks(older)
    trial.runs(SILENCE)
    assert trial.chosen() == older


def test_a_worker_outside_the_cluster_is_ignored() -> None:
    """Its answer may have been in flight when it was removed."""
    trial = Trial()
    trial.acks(incarnation("a/w7"))
    trial.runs(0)
    assert trial.chosen() is None


def test_a_worker_that_leaves_the_cluster_is_left_at_once() -> None:
    """Its state is dropped. An attachment to a remaining worker is kept."""
    trial = standing()
    trial.cluster({"a/w0": "h0"})
    assert trial.chosen() == W0
    trial.cluster({"a/w1": "h1"})
    assert trial.chosen() is None
    trial.cluster({"a/w0": "h0"})
    trial.runs(1)
    assert trial.chosen() is None
    trial.cluster({})
    assert trial.upstream.candidates == []
    assert trial.runs(2) == []


# -------------------------------------------------------------------------------------- the answers


@pytest.mark.parametrize(
    "strange",
    [{"shard": 5}, {"shard": -1}, {"worker": W1}, {"gateway": G1}, {"number": 2}],
)
def test_an_answer_that_is_not_for_this_attempt_attaches_nothing(
    strange: dict[str, object],
) -> None:
    """The shard, the replica, the gateway or the attempt differs."""
    trial = Trial()
    trial.runs(0)
    trial.acks(W0)
    trial.runs(0)
    assert trial.attached(**strange) is None
    assert not trial.upstream.attached
    assert trial.attached() is trial.upstream
    assert trial.upstream.attached


@pytest.mark.parametrize("strange", [{"shard": 5}, {"gateway": G1}, {"number": 9}])
def test_an_attachment_ends_when_its_replica_does_not_know_it(strange: dict[str, object]) -> None:
    """The gateway attaches again. A `Detached` for another attachment changes nothing."""
    trial = standing()
    true: dict[str, object] = {"shard": SHARD, "worker": W0, "gateway": G0, "number": 1}
    off = Detached(**(true | strange))  # type: ignore[arg-type]
    trial.upstreams.note_detached(off, at(1))
    assert trial.upstream.attached
    trial.upstreams.note_detached(Detached(SHARD, W0, G0, 1), at(1))
    assert trial.chosen() is None
    trial.upstreams.note_detached(Detached(SHARD, W0, G0, 1), at(1))
    trial.runs(2)
    assert (trial.chosen(), trial.upstream.number) == (W0, 2)


def test_a_gateway_that_its_replica_does_not_know_attaches_again() -> None:
    """It announces all its entries under a new number."""
    stage = Stage()
    stage.enters()
    replica = stage.replica
    assert stage.hears(Detached(SHARD, replica.node, G0, replica.number)) == []
    again = stage.replica.attachments[-1]
    assert (again.number, len(again.rows)) == (2, 1)
    assert stage.machine.ready


def test_an_unanswered_announcement_is_repeated_and_a_segment_sent_when_it_is_answered() -> None:
    """Both go to the chosen worker. A segment soon after another message waits for the tick."""
    trial = Trial()
    trial.runs(0)
    trial.acks(W0)
    trial.runs(0)
    assert trial.messages(KNOBS.resend_ms - 1) == {}
    (repeated,) = trial.messages(KNOBS.resend_ms)[name(W0)]
    assert isinstance(repeated, Attach)
    assert repeated.number == 1
    assert trial.messages(KNOBS.resend_ms + 1) == {}
    trial.attached()
    for user in ("alice", "bob"):
        trial.upstream.write(entry(user), Instant(trial.at + KNOBS.flush_ms))
    tick = Instant(KNOBS.resend_ms + KNOBS.gateway_tick_ms)
    assert trial.messages(tick - 1) == {}
    sent = trial.messages(tick)
    body = Operations(Rows.of([entry(), entry("bob")]), Rows.empty(), [], [])
    assert sent == {name(W0): [Segment(SHARD, G0, W0, 1, 1, 0, body)]}
    trial.upstream.write(entry(), Instant(tick + 100))
    assert trial.messages(Instant(tick + 100))


# --------------------------------------------------------------------------------------- inspection


def test_an_upstream_is_cut_off_when_it_has_been_lost_for_too_long() -> None:
    """This is reported once, and again when a replica's `Reach` ends it.

    The last contact is that with the previous replica.
    """
    trial = standing()
    trial.upstream.note_reach(ALL_REACHABLE)
    trial.runs(BEAT)
    trial.at = BEAT
    trial.acks(W0)
    trial.looks_twice(BEAT + SILENCE)
    lost = trial.at
    assert trial.chosen() is None
    after = KNOBS.unreachable_after_ms
    assert trial.upstreams.take_reach_changes(at(lost + after - 1)) == []
    assert trial.upstreams.take_reach_changes(at(lost + after)) == [trial.upstream]
    assert trial.upstream.cut_off
    assert trial.upstream.last_contact_wall <= WALL + BEAT
    assert trial.upstreams.take_reach_changes(at(lost + after + 1)) == []
    trial.at = lost + after + 2
    trial.acks(W0)
    trial.runs(trial.at)
    assert trial.upstreams.take_reach_changes(at(trial.at)) == []
    trial.attached()
    assert trial.upstreams.take_reach_changes(at(trial.at)) == []
    trial.upstream.note_reach(NOT_READY)
    assert trial.upstreams.take_reach_changes(at(trial.at)) == [trial.upstream]
    assert not trial.upstream.cut_off


def test_the_last_contact_with_a_replica_is_kept_in_wall_time() -> None:
    """Clients receive it once the replica is silent."""
    trial = standing()
    trial.at = 300
    trial.acks(W0)
    trial.runs(BEAT)
    assert trial.upstream.last_contact_wall == WALL + 300


def test_a_topic_maps_to_the_upstream_of_its_shard() -> None:
    """A shard out of range has no upstream."""
    upstreams = Trial(shards=8).upstreams
    topics = [LOBBY, Topic("default/user:alice"), Topic("other/room:lobby")]
    assert [upstreams.of(topic).shard for topic in topics] == [
        shard_of(topic, shards=8) for topic in topics
    ]
    assert upstreams.at(ShardId(7)) is list(upstreams)[7]
    assert upstreams.at(ShardId(8)) is None
    assert upstreams.at(ShardId(-1)) is None


def test_all_shards_must_be_attached_to_ready_replicas_for_the_gateway_to_be_ready() -> None:
    """`inspect` lists each shard."""
    trial = Trial(shards=2)
    trial.runs(0)
    trial.acks(W0)
    trial.runs(0)
    trial.attached()
    first, second = trial.upstreams
    first.note_reach(ALL_REACHABLE)
    trial.attached(shard=ShardId(1), number=second.number)
    before = trial.upstreams.is_ready
    second.note_reach(ALL_REACHABLE)
    assert [before, trial.upstreams.is_ready] == [False, True]
    assert trial.upstreams.inspect() == [
        AttachmentView(ShardId(shard), name(W0), W0, 1, attached=True, ready=True)
        for shard in (0, 1)
    ]


def test_the_deadline_is_the_next_beat_or_flush() -> None:
    trial = standing()
    assert trial.messages(0) == {}
    assert trial.upstreams.deadline() == BEAT
    trial.upstream.write(entry(), Instant(7))
    assert trial.upstreams.deadline() == 7


# ---------------------------------------------------------------------------------- other zones


def test_the_lag_of_another_zone_is_that_of_the_worker_that_is_worst_off() -> None:
    """The lag grows while nothing arrives. After three seconds the zone counts as silent."""
    trial = standing()
    trial.at = 1_000
    for node, lag_ms in ((W0, 200), (W1, 700)):
        trial.upstreams.note_beat_ack(BeatAck(node, [], {B: lag_ms}), at(1_000))
    assert trial.upstreams.zones(at(1_100)) == [
        ZoneView(B, lag_ms=800, heard=WallMs(at(300).wall), silent=False)
    ]
    trial.upstreams.note_beat_ack(BeatAck(W0, [], {B: 2_600}), at(1_500))
    (view,) = trial.upstreams.zones(at(1_500 + KNOBS.unreachable_after_ms - 2_600))
    assert (view.lag_ms, view.silent) == (KNOBS.unreachable_after_ms, True)


def test_a_zone_that_a_worker_has_never_reached_is_silent() -> None:
    """There is no time of last contact."""
    trial = standing()
    trial.upstreams.note_beat_ack(BeatAck(W0, [], {B: 200}), at(0))
    trial.upstreams.note_beat_ack(BeatAck(W1, [], {B: None}), at(0))
    assert trial.upstreams.zones(at(0)) == [ZoneView(B, lag_ms=None, heard=None, silent=True)]


def test_the_zone_lags_of_a_silent_worker_are_ignored() -> None:
    """Otherwise its last report would age, and the zone would seem silent."""
    trial = standing()
    trial.upstreams.note_beat_ack(BeatAck(W0, [], {B: 100}), at(0))
    trial.upstreams.note_beat_ack(BeatAck(W1, [], {B: 100}), at(5_000))
    (view,) = trial.upstreams.zones(at(5_000))
    assert view.lag_ms == 100


def test_upstreams_are_settled_only_while_none_is_lost() -> None:
    """A lost upstream is checked after each event, since any event may make a replica available."""
    trial = standing()
    settled = [trial.upstreams.is_settled]
    trial.upstream.note_reach(ALL_REACHABLE)
    settled.append(trial.upstreams.is_settled)
    trial.looks_twice(BEAT + SILENCE)
    settled.append(trial.upstreams.is_settled)
    assert settled == [False, True, False]
