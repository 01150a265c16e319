"""How the shards of a gateway share one stream to each worker."""

from presence_actors.core.ids import RequestId
from presence_actors.core.limits import PARTS_UNACKNOWLEDGED_MAX, ROWS_PER_SEGMENT_MAX
from presence_actors.core.messages import Attach, BeatAck
from tests.unit.core.builders import W0, W1, end, entry, incarnation, intent, unstamped
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, KNOBS, NOT_READY
from tests.unit.core.gateway.upstream_stage import (
    Trial,
    changed,
    crowd,
    moved,
    operations,
    standing,
)

ALICE = unstamped(entry("alice"))
GONE = unstamped(end(ALICE, written=0))
INTENT = unstamped(intent("alice", status="dnd"))


def split() -> Trial:
    """Return a gateway with shards 0 and 1 at W0, and shard 2 at W1."""
    trial = Trial(shards=3)
    trial.when(0).note_beat_ack(BeatAck(W0, [0, 1]))
    trial.when(0).note_beat_ack(BeatAck(W1, [2]))
    trial.runs(0)
    for node in (W0, W1):
        trial.attached(node)
    return trial


def test_a_tick_sends_each_worker_one_segment_for_all_its_shards() -> None:
    trial = split()
    for upstream in trial.upstreams:
        upstream.queue.write(ALICE)
    assert [(segment.receiver, segment.bodies) for segment in trial.segments()] == [
        (W0, [operations(ALICE, shard=0), operations(ALICE, shard=1)]),
        (W1, [operations(ALICE, shard=2)]),
    ]


def test_an_acknowledgement_answers_only_the_requests_of_its_segments() -> None:
    trial = split()
    for request, shard in enumerate((1, 2, 0, 1)):
        trial.upstreams.at(shard).queue.confirm(RequestId(request))
        trial.segments()
    assert [trial.receives(ack=ack, sender=W0)[1] for ack in (2, 4)] == [[0], [2, 3]]
    assert trial.confirms(W1) == [1]


def test_each_change_in_a_segment_goes_to_its_shard() -> None:
    trial = standing(shards=3)
    trial.ends_stream()
    trial.runs(0)
    trial.segments()
    trial.receives(changed(shard=2), changed(shard=0), sequence=1)
    assert [upstream.attached for upstream in trial.upstreams] == [True, False, True]


def test_the_end_of_a_stream_requeues_the_writes_of_all_its_shards_and_of_no_other() -> None:
    trial = split()
    for upstream in trial.upstreams:
        upstream.queue.write(GONE)
        upstream.queue.write_durable(INTENT)
        upstream.queue.confirm(RequestId(upstream.shard))
    trial.segments()
    trial.ends_stream()
    trial.runs(0)
    (segment,) = trial.segments()
    assert (segment.receiver, segment.sequence) == (W1, 3)
    assert [(body.shard, list(body.rows)) for body in segment.bodies[:2]] == [
        (shard, [moved(GONE, 2)]) for shard in (0, 1)
    ]
    assert segment.bodies[2:] == [operations(durable=[INTENT], shard=shard) for shard in (0, 1)]
    assert [upstream.number for upstream in trial.upstreams] == [2, 2, 1]
    assert trial.confirms(W1) == [2, 0, 1]


# ------------------------------------------------------------------------------------ large updates


def with_large_updates(shards: int, *, parts: int) -> Trial:
    """Return a gateway with a large update in each of these shards, and one idle shard."""
    trial = standing(shards=shards + 1)
    rows = crowd(parts * ROWS_PER_SEGMENT_MAX)
    for upstream in list(trial.upstreams)[:shards]:
        for row in rows:
            upstream.queue.write(row)
    return trial


def test_large_updates_take_turns() -> None:
    """Otherwise the last shards would wait until the first ones have sent all their parts."""
    shards = PARTS_UNACKNOWLEDGED_MAX + 2
    trial = with_large_updates(shards, parts=shards + 2)
    trial.segments()
    served: list[int] = []
    for _ in range(shards):
        trial.confirms()
        served += [body.shard for body in trial.sent()]
    assert sorted(served) == sorted(PARTS_UNACKNOWLEDGED_MAX * list(range(shards)))


def test_a_small_update_does_not_wait_for_a_large_one() -> None:
    trial = with_large_updates(1, parts=PARTS_UNACKNOWLEDGED_MAX + 2)
    counts = [len(trial.sent()) for _ in range(PARTS_UNACKNOWLEDGED_MAX + 1)]
    assert counts == [*PARTS_UNACKNOWLEDGED_MAX * [1], 0]
    trial.upstreams.at(1).queue.write(ALICE)
    assert trial.sent() == [operations(ALICE, shard=1)]


# ------------------------------------------------------------------ a replica that has just started


def at_young_replica() -> Trial:
    """Return a gateway that has just moved from a synced worker to its unsynced successor."""
    trial = standing(shards=2)
    trial.upstream.note_reach(ALL_REACHABLE)
    trial.at = 10 * KNOBS.startup_grace_ms
    trial.upstream.queue.write_durable(INTENT)
    trial.upstream.queue.confirm(RequestId(7))
    trial.acks(incarnation("a/w0", 2))
    trial.runs(trial.at)
    assert [type(body) for body in trial.sent() if body.shard == 0] == [Attach]
    return trial


def test_an_intent_waits_until_a_beat_ack_says_that_a_young_replica_is_synced() -> None:
    """The intent needs the turn of its predecessor, which the replica may still lack."""
    trial = at_young_replica()
    assert (trial.confirms(), trial.sent()) == ([], [])
    trial.acks(trial.chosen(), ready=(trial.chosen(),))
    assert (trial.sent(), trial.confirms()) == ([operations(durable=[INTENT])], [7])


def test_an_intent_waits_until_a_young_replica_reports_that_it_is_synced() -> None:
    trial = at_young_replica()
    trial.attached()
    trial.upstream.note_reach(NOT_READY)
    assert trial.sent() == []
    trial.upstream.note_reach(ALL_REACHABLE)
    assert trial.sent() == [operations(durable=[INTENT])]


def test_the_report_of_the_previous_replica_releases_no_intent() -> None:
    """Large first changes come in parts, and only the last one has the replica's own report."""
    trial = at_young_replica()
    trial.attached()
    assert trial.sent() == []


def test_an_intent_waits_no_longer_than_the_startup_grace() -> None:
    """A replica without a synced peer would otherwise take no intent."""
    trial = at_young_replica()
    trial.confirms()
    assert trial.sent(trial.at + KNOBS.startup_grace_ms - 1) == []
    assert trial.sent(trial.at + 1) == [operations(durable=[INTENT])]


def test_a_waiting_intent_holds_back_the_rows_of_its_shard_only() -> None:
    """The rows may result from the intent, and must not reach the replica before it."""
    trial = at_young_replica()
    for upstream in trial.upstreams:
        upstream.queue.write(ALICE)
    assert trial.sent() == [operations(ALICE, shard=1)]
