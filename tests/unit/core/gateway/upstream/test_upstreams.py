"""How a gateway chooses replicas, and when it fails over."""

from functools import partial

import pytest
from msgspec.structs import replace

from crdt import VersionVector
from presence_actors.core.ids import NodeId, ShardId, Topic, ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Beat, BeatAck, Layout, Reach, Segment
from presence_actors.core.shared.placement import serving_replicas, shard_of
from presence_actors.core.views import AttachmentView, ZoneView
from tests.unit.core.builders import (
    G0,
    G1,
    LOBBY,
    SHARD,
    W0,
    W1,
    W2,
    WALL,
    at,
    entry,
    incarnation,
    name,
)
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, KNOBS, NOT_READY, Stage
from tests.unit.core.gateway.upstream_stage import BEAT, RESEND, Trial, changed, standing

SILENCE = KNOBS.peer_silence_ms
B = ZoneId("b")


# -------------------------------------------------------------------------------------------- beats


def test_beats_go_to_all_workers_at_once_and_then_at_intervals() -> None:
    """A beat names no stream until a shard uses the worker."""
    trial = Trial()
    beat = Beat(0, [], lacks=(SHARD,), flags_slow=True)
    assert trial.runs(0) == {name(W0): [beat], name(W1): [beat]}
    assert trial.runs(BEAT - 1) == {}
    assert len(trial.runs(BEAT)) == 2
    assert trial.upstreams.deadline() == 2 * BEAT


def test_a_beat_names_the_stream_and_its_confirmed_attachments() -> None:
    """The worker thus detects a lost attachment. An unconfirmed one may still be in flight."""
    trial = standing()
    beat = partial(Beat, flags_slow=True, lacks=(SHARD,))
    assert trial.runs(BEAT) == {
        name(W0): [beat(1, [SHARD], BEAT)],
        name(W1): [beat(0, [], BEAT, relays={SHARD: (VersionVector(), 0)})],
    }
    trial.moves()
    assert trial.runs(2 * BEAT) == {
        name(W0): [beat(0, [], 2 * BEAT)],
        name(W1): [beat(2, [], 2 * BEAT)],
    }


def test_a_change_of_the_cluster_is_followed_by_beats_at_once() -> None:
    """A new worker is contacted without delay."""
    trial = standing()
    trial.cluster({"a/w0": "h0", "a/w1": "h1", "a/w2": "h2"})
    assert list(trial.runs(1)) == ["a/w0", "a/w1", "a/w2"]


# ----------------------------------------------------------------------------------------- choosing


def test_no_worker_is_chosen_before_it_has_answered() -> None:
    """An attempt without an answer would only waste an attachment number."""
    trial = Trial()
    trial.runs(0)
    assert trial.chosen() is None
    assert trial.segments(10) == []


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
    assert beats[name(W0)] == [
        Beat(1, [SHARD], 10_000, is_unanswered=True, lacks=(SHARD,), flags_slow=True)
    ]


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
    trial.receives()
    trial.looks_twice(SILENCE)
    assert trial.chosen() == W0
    for other in (incarnation("a/w0", 9), incarnation("a/w7")):
        trial.when(2 * SILENCE - 1).receive(other, Segment(G0, 1, 0, 0))
    trial.looks_twice(2 * SILENCE)
    assert trial.chosen() is None


def test_a_replica_that_sends_changes_is_kept_although_a_beat_ack_is_lost() -> None:
    """Its segments are acknowledged within half the resend interval."""
    stage = Stage()
    replica = stage.replica
    stage.hears(replica.says())
    stage.passes(RESEND // 2)
    assert replica.acknowledged == 2
    stage.passes(KNOBS.gateway_beat_ms - stage.at)
    replica.is_there = False
    for _ in range(2):
        stage.passes(SILENCE * 2 // 3)
        stage.hears(replica.says())
    assert stage.replica is replica


def test_an_unsynced_replica_is_left_for_a_synced_one() -> None:
    """A better rank alone causes no failover."""
    trial = standing(W1)
    trial.acks(W0, W1)
    trial.runs(BEAT)
    assert trial.chosen() == W1
    trial.acks(W0, W1, ready=(W0,))
    trial.runs(2 * BEAT)
    assert trial.chosen() == W0


def test_a_restarted_worker_is_attached_to_again() -> None:
    """It has lost the attachment and the stream."""
    trial = standing()
    newer = incarnation("a/w0", 2)
    trial.acks(newer, ready=(newer,))
    assert trial.chosen() is None
    trial.runs(1)
    assert (trial.chosen(), trial.upstream.number) == (newer, 2)
    assert [(one.receiver, one.stream, one.sequence) for one in trial.segments()] == [(newer, 2, 1)]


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
    assert trial.runs(2) == {}


# -------------------------------------------------------------------------------------- own worker


def nodes_of(trial: Trial) -> list[NodeId | None]:
    """Return the replica chosen for each shard."""
    return [upstream.node for upstream in trial.upstreams]


def streams_after(trial: Trial, beats: int, ready: dict[NodeId, list[int]]) -> set[int]:
    """Let workers with these synced shards answer some beats. Return the streams at the end."""
    for _ in range(beats):
        for node, shards in ready.items():
            trial.upstreams.note_beat_ack(BeatAck(node, shards, {}, trial.at, WALL))
        sent = trial.runs(trial.at + BEAT)
    return {beat.stream for (beat,) in sent.values()} - {0}


def test_the_worker_of_the_same_node_is_preferred() -> None:
    """This overrides the ranking and the host."""
    trial = Trial(host="h0", shards=2, own_worker=W1)
    trial.runs(0)
    trial.acks(W0, W1)
    trial.runs(0)
    assert nodes_of(trial) == [W1, W1]


def test_a_gateway_returns_to_its_own_worker_once_that_is_synced_and_stays() -> None:
    trial = standing(W0, own_worker=W1)
    assert streams_after(trial, 5, {W0: [0], W1: []}) == {1}
    streams_after(trial, 1, {W0: [0], W1: [0]})
    assert trial.chosen() == W1
    assert streams_after(trial, 20, {W0: [0], W1: [0]}) == {2}
    assert (trial.chosen(), trial.upstream.number) == (W1, 2)


def test_a_shard_counts_as_moving_only_at_the_start_of_a_planned_change() -> None:
    """`presence status` calls the other missing shards a trouble. W1 never confirms the move."""
    trial = standing(W0, own_worker=W1)
    health = trial.upstreams.health
    streams_after(trial, 1, {W0: [0], W1: [0]})
    assert (trial.chosen(), health.shards_missing, health.shards_moving) == (W1, 1, 1)
    streams_after(trial, 2 * SILENCE // BEAT, {W0: [0], W1: [0]})
    assert (health.shards_missing, health.shards_moving) == (1, 0)

    trial = standing()
    trial.moves()
    assert (trial.upstreams.health.shards_missing, trial.upstreams.health.shards_moving) == (1, 0)


def test_a_gateway_does_not_return_to_a_silent_own_worker() -> None:
    """The last answer of that worker still says that it is synced."""
    trial = standing(W1, own_worker=W1)
    assert streams_after(trial, 20, {W0: [0]}) == {2}
    assert (trial.chosen(), trial.upstream.number) == (W0, 2)


def test_a_gateway_returns_to_a_worker_that_was_out_once_that_has_heard_the_others() -> None:
    """Until then it reports them as silent, which would put a mark on all their users."""
    trial = standing(W1, own_worker=W1)
    streams_after(trial, 20, {W0: [0]})
    trial.attached()
    streams_after(trial, 1, {W0: [0], W1: [0]})
    assert trial.chosen() == W0
    streams_after(trial, SILENCE // BEAT + 1, {W0: [0], W1: [0]})
    assert trial.chosen() == W1


def test_an_unsynced_own_worker_is_left_only_for_a_synced_replica() -> None:
    trial = standing(W1, own_worker=W1)
    assert streams_after(trial, 5, {W0: [], W1: []}) == {1}
    assert streams_after(trial, 5, {W0: [0], W1: []}) == {2}
    assert trial.chosen() == W0


def test_an_own_worker_that_is_synced_in_some_shards_causes_one_move() -> None:
    """The other shards stay where they are."""
    trial = standing(W0, shards=3, own_worker=W1)
    assert streams_after(trial, 20, {W0: [0, 1, 2], W1: [1]}) == {1, 2}
    assert nodes_of(trial) == [W0, W1, W0]
    assert [upstream.number for upstream in trial.upstreams] == [1, 2, 1]


@pytest.mark.parametrize("own", [W0, W1, W2])
def test_every_gateway_uses_the_serving_replica_even_beside_its_own(own: NodeId) -> None:
    trial = Trial(shards=8, own_worker=own)
    trial.cluster({"a/w0": "h0", "a/w1": "h1", "a/w2": "h2"})
    streams_after(trial, 20, {node: list(range(8)) for node in (W0, W1, W2)})
    layout = Layout({"a/w0": "h0", "a/w1": "h1", "a/w2": "h2"}, 2)
    assert (*map(name, nodes_of(trial)),) == serving_replicas(layout, shards=8)
    assert any(name(own) in one.candidates[1:] for one in trial.upstreams)
    assert {upstream.number for upstream in trial.upstreams} == {1}


# -------------------------------------------------------------------------------------- the answers


@pytest.mark.parametrize(
    ("sender", "receiver", "stream"),
    [(W1, G0, 1), (incarnation("a/w0", 9), G0, 1), (W0, G1, 1), (W0, G0, 2)],
)
def test_an_answer_that_is_not_for_this_stream_is_ignored(
    sender: NodeId, receiver: NodeId, stream: int
) -> None:
    """The worker, its incarnation, the gateway or the stream differs."""
    trial = Trial()
    trial.acks(W0, W1)
    trial.upstream.queue.confirm(7)
    trial.runs(0)
    trial.segments()
    strange = Segment(receiver, stream, 1, 1, [changed()])
    assert trial.when(0).receive(sender, strange) == ([], [])
    assert trial.receives(changed(), sequence=1, ack=1) == ([changed()], [7])


@pytest.mark.parametrize(("worker", "lost"), [(W1, (G0, 1)), (W0, (G1, 1)), (W0, (G0, 9))])
def test_a_stream_ends_when_its_worker_has_lost_an_attachment(
    worker: NodeId, lost: tuple[NodeId, int]
) -> None:
    """The gateway attaches again. A report on another stream changes nothing."""
    trial = standing()
    trial.when(1).note_beat_ack(BeatAck(worker, [SHARD], lost=lost))
    assert trial.upstream.attached
    report = BeatAck(W0, [SHARD], lost=(G0, 1))
    trial.when(1).note_beat_ack(report)
    assert trial.chosen() is None
    for _ in range(2):
        trial.when(2).note_beat_ack(report)
        trial.runs(2)
        assert (trial.chosen(), trial.upstream.number) == (W0, 2)


def test_a_gateway_that_its_replica_does_not_know_attaches_again() -> None:
    """It announces all its entries under a new number."""
    stage = Stage()
    stage.enters()
    replica = stage.replica
    assert stage.hears(BeatAck(replica.node, [SHARD], lost=(G0, replica.stream))) == []
    assert stage.machine.inspect().shards_missing
    assert stage.passes(0) == []
    again = stage.replica.attachments[-1]
    assert (again.number, len(again.rows)) == (2, 1)
    assert stage.machine.inspect().is_whole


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
    lost = BEAT + SILENCE
    assert trial.chosen() is None
    after = KNOBS.unreachable_after_ms
    assert trial.when(lost + after - 1).health.take_changes() == []
    assert trial.when(lost + after).health.take_changes() == [trial.upstream]
    assert trial.upstream.health.cut_off
    assert trial.upstream.health.last_contact_wall <= WALL + BEAT
    assert trial.when(lost + after + 1).health.take_changes() == []
    trial.at = lost + after + 2
    trial.acks(W0)
    trial.runs(trial.at)
    assert trial.upstreams.health.take_changes() == []
    trial.attached()
    assert trial.upstreams.health.take_changes() == []
    trial.upstream.note_reach(NOT_READY)
    assert trial.upstreams.health.take_changes() == []
    trial.upstream.note_reach(ALL_REACHABLE)
    assert trial.upstreams.health.take_changes() == [trial.upstream]
    assert not trial.upstream.health.cut_off


def test_a_silence_ends_only_when_every_shard_has_a_synced_replica() -> None:
    """The replicas of a silent zone are not listed separately."""
    trial, silent = standing(), WallMs(7)
    upstreams, origins = trial.upstreams, {NodeId("b/w0/1"): silent, NodeId("a/w9/1"): silent}
    trial.upstream.note_reach(Reach(True, origins, {}, {ZoneId("b"): silent}))
    trial.when(0).health.note_silences()
    assert upstreams.health.silence.names == ["a/w9", "b"]
    trial.upstream.note_reach(ALL_REACHABLE)
    trial.when(1).health.note_silences()
    trial.moves()
    trial.when(1 + KNOBS.peer_silence_ms).health.note_silences()
    silence = upstreams.health.silence
    assert (silence.names, silence.since) == (["a/w0", "a/w1"], silent)


def test_the_last_contact_with_a_replica_is_kept_in_wall_time() -> None:
    """Clients receive it once the replica is silent."""
    trial = standing()
    trial.upstream.note_reach(ALL_REACHABLE)
    trial.at = 300
    trial.acks(W0)
    trial.runs(BEAT)
    trial.looks_twice(BEAT + SILENCE)
    assert trial.upstream.health.last_contact_wall == WALL + 300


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


def test_a_new_gateway_is_not_ready_while_shards_are_attaching() -> None:
    """`inspect` lists each shard."""
    trial = Trial(shards=2)
    trial.runs(0)
    trial.acks(W0)
    trial.runs(0)
    trial.attached()
    first, second = trial.upstreams
    first.note_reach(ALL_REACHABLE)
    before = trial.upstreams.health.unready
    second.note_reach(ALL_REACHABLE)
    assert [before, trial.upstreams.health.unready] == ["starting", None]
    assert trial.upstreams.inspect() == [
        AttachmentView(ShardId(shard), name(W0), W0, 1, attached=True, ready=True, since=trial.at)
        for shard in (0, 1)
    ]


def test_the_deadline_is_the_next_beat_acknowledgement_or_retransmission() -> None:
    trial = standing()
    assert trial.upstreams.deadline() == RESEND // 2
    trial.upstream.queue.write(entry())
    trial.segments(7)
    assert trial.upstreams.deadline() == BEAT
    trial.runs(BEAT)
    assert trial.upstreams.deadline() == 7 + RESEND


# ---------------------------------------------------------------------------------- other zones


def test_the_lag_of_another_zone_is_that_of_the_worker_that_is_worst_off() -> None:
    """The lag grows while nothing arrives. After three seconds the zone counts as silent."""
    trial = standing()
    trial.at = 1_000
    for node, lag_ms in ((W0, 200), (W1, 700)):
        trial.when(1_000).note_beat_ack(BeatAck(node, [], {B: lag_ms}))
    assert trial.when(1_100).workers.zones() == [
        ZoneView(B, lag_ms=800, heard=WallMs(at(300).wall), silent=False)
    ]
    trial.when(1_500).note_beat_ack(BeatAck(W0, [], {B: 2_600}))
    (view,) = trial.when(1_500 + KNOBS.unreachable_after_ms - 2_600).workers.zones()
    assert (view.lag_ms, view.silent) == (KNOBS.unreachable_after_ms, True)


def test_a_zone_that_a_worker_has_never_reached_is_silent() -> None:
    """There is no time of last contact."""
    trial = standing()
    trial.when(0).note_beat_ack(BeatAck(W0, [], {B: 200}))
    trial.when(0).note_beat_ack(BeatAck(W1, [], {B: None}))
    assert trial.when(0).workers.zones() == [ZoneView(B, lag_ms=None, heard=None, silent=True)]


def test_the_zone_lags_of_a_silent_worker_are_ignored() -> None:
    """Otherwise its last report would age, and the zone would seem silent."""
    trial = standing()
    trial.when(0).note_beat_ack(BeatAck(W0, [], {B: 100}))
    trial.when(5_000).note_beat_ack(BeatAck(W1, [], {B: 100}))
    (view,) = trial.when(5_000).workers.zones()
    assert view.lag_ms == 100


def test_a_shard_that_left_a_stream_takes_nothing_of_its_earlier_attachment() -> None:
    """Even after it has returned to that stream, which the other shard has kept open."""
    trial = standing(W0, shards=2, own_worker=W1)
    trial.receives(replace(changed(), opens=1), sequence=2)
    trial.upstream.queue.confirm(7)
    (old,) = trial.segments()
    trial.acks(W0, W1)
    trial.runs(BEAT)
    trial.segments()
    assert [(one.node, one.number) for one in trial.upstreams] == [(W1, 2), (W0, 1)]
    trial.ends_stream(ready=(W0,))
    trial.runs(BEAT)
    assert [one.stream for one in trial.segments()] == [old.stream]
    assert trial.receives(changed(entry()), sequence=3, ack=old.sequence) == ([], [])
    assert trial.upstream.queue.awaits(trial.newest[W0].bodies[0])
    new = [replace(changed(), opens=3), changed(entry())]
    assert trial.receives(*new, sequence=4, ack=old.sequence + 1) == (new, [7])
