"""Tests a replica among its peers: gossip, readiness, orphans and reachability."""

import msgspec
import pytest

from crdt import KeyHasher, LWWMap, Origin, VersionVector
from presence_actors.core.events import ClusterChanged, DeadlineReached, Worker
from presence_actors.core.ids import NodeId, Topic, ZoneId, name_of, user_topic
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Broadcasts,
    GatewayReport,
    GossipAck,
    GossipDelta,
    GossipPromise,
    Reach,
)
from presence_actors.core.messages import Said as Word
from presence_actors.core.values import LastSeenValue, decode_end, decode_last_seen
from presence_actors.core.views import AttachedView, PeerLag
from presence_actors.errors import InvariantBroken
from tests.unit.core.builders import (
    G0,
    G1,
    LOBBY,
    NOTHING,
    SHARD,
    W0,
    W1,
    W2,
    WALL,
    at,
    delta_of,
    end,
    entry,
    incarnation,
    intent,
    last_seen,
    stamp,
)
from tests.unit.core.replica.replica_stage import (
    KNOBS,
    Said,
    Stage,
    attach,
    bodies,
    gossip,
    promise,
)

ALICE = user_topic("default", "alice")
HOME = entry(topic=ALICE)
W0_LATER = incarnation("a/w0", 2)
G0_LATER = incarnation("a/g0", 2)


def deltas(said: Said, which: int = PRESENCE) -> list[GossipDelta]:
    """Return the deltas sent to peers for one map."""
    return [
        message for _, message in said if isinstance(message, GossipDelta) and message.map == which
    ]


def acks(said: Said) -> list[GossipAck]:
    """Return the acknowledgements sent to peers."""
    return [message for _, message in said if isinstance(message, GossipAck)]


def promises(said: Said) -> list[GossipPromise]:
    """Return the promises and greetings sent to peers."""
    return [message for _, message in said if isinstance(message, GossipPromise)]


def reaches(stage: Stage, instant: int) -> list[Reach]:
    """Advance to `instant` while G0 beats, and return each `Reach` sent to G0."""
    said = [one for one in stage.passes(instant, beating=[G0]) if one[0] == name_of(G0)]
    return [body.reach for body in bodies(said) if body.reach is not None]


# --- gossip


def test_an_urgent_delta_is_merged_and_acknowledged_with_the_vector() -> None:
    stage = Stage(peers=[W1])
    theirs = entry(origin=W1)
    said = stage.replies(W1, gossip(theirs, transfer=4, urgent=True))
    seen = stage.machine.maps()[PRESENCE].vector
    assert seen.covers(Origin(W1), theirs.stamp)
    assert said[0] == (name_of(W1), GossipAck(SHARD, W1, PRESENCE, 4, accepted=True, seen=seen))
    assert stage.entry(theirs) == theirs


def test_an_ordinary_delta_is_acknowledged_only_by_our_own_gossip() -> None:
    """Our next delta and our next promise both carry its number."""
    stage = Stage(peers=[W1])
    stage.replies(W1, promise())
    stage.passes(100)
    theirs = entry("bob", origin=W1, holder=G1)
    assert stage.replies(W1, gossip(theirs, transfer=4)) == []
    assert stage.entry(theirs) == theirs
    (ours,) = deltas(stage.replies(G0, attach(HOME)))
    assert ours.accepted == 4
    later = stage.passes(KNOBS.gossip_idle_ms)
    assert acks(later) == []
    assert [one.shards[SHARD][PRESENCE].accepted for one in promises(later)] == [4]


def test_deltas_do_not_wait_for_the_answer_to_earlier_ones() -> None:
    """Each has only the new rows, and names the delta that it continues."""
    stage = Stage(peers=[W1])
    stage.hears(W1, promise())
    stage.hears(G0, attach())
    sent: list[GossipDelta] = []
    for user in ("alice", "bob", "carol"):
        stage.passes(stage.at + KNOBS.gossip_interval_ms)
        stage.operates(entry(user))
        sent += deltas(stage.ticks())
    assert [(one.transfer, one.follows, one.urgent) for one in sent if one.rows] == [
        (1, 0, False),
        (2, 1, False),
        (3, 2, False),
    ]
    assert [row.key[1] for one in sent for row in one.rows] == ["alice", "bob", "carol"]


@pytest.mark.parametrize(
    "later",
    [
        gossip(entry("carol", origin=W1, written=3), transfer=3, follows=2),
        promise(seen=VersionVector({Origin(W1): stamp(3)}), follows=2),
    ],
    ids=["delta", "promise"],
)
def test_gossip_that_follows_a_lost_delta_is_not_merged_and_reports_the_loss(
    later: GossipDelta | GossipPromise,
) -> None:
    """Otherwise our vector would cover the rows of the lost delta."""
    stage = Stage(peers=[W1])
    stage.hears(W1, gossip(entry(origin=W1, written=1)))
    (answer,) = acks(stage.replies(W1, later))
    assert (answer.transfer, answer.accepted, answer.lost) == (2, False, True)
    presence = stage.machine.maps()[PRESENCE]
    assert (len(presence), presence.vector[Origin(W1)]) == (1, stamp(1))


def test_a_late_delta_neither_lowers_the_acknowledgement_nor_reports_a_loss() -> None:
    """Otherwise each duplicate would make the peer send its rows again."""
    stage = Stage(peers=[W1])
    chain = [
        gossip(entry(f"u{number}", origin=W1, written=number), transfer=number, follows=number - 1)
        for number in (1, 2, 3, 4)
    ]
    assert acks(stage.replies(W1, *chain[:3], chain[1], chain[0], chain[3])) == []
    assert len(stage.machine.maps()[PRESENCE]) == 4


def test_a_reported_loss_is_repaired_without_waiting_for_the_resend() -> None:
    """The repeated rows ask for an answer."""
    stage = Stage(peers=[W1])
    stage.replies(W1, promise())
    stage.passes(100)
    (first,) = deltas(stage.replies(G0, attach(HOME)))
    loss = GossipAck(SHARD, W0, PRESENCE, first.transfer, accepted=False, seen=NOTHING, lost=True)
    stage.hears(W1, loss)
    (again,) = deltas(stage.passes(100 + KNOBS.gossip_interval_ms))
    assert (again.rows, again.follows, again.urgent) == (first.rows, 0, True)


def test_a_promise_is_answered_only_if_it_is_refused() -> None:
    """The peer must learn that our vector does not cover its base."""
    stage = Stage(peers=[W1])
    assert acks(stage.replies(W1, promise())) == []
    base = VersionVector({Origin(W1): stamp(5)})
    (answer,) = acks(stage.replies(W1, promise(base=base)))
    assert (answer.accepted, answer.transfer) == (False, 0)
    assert Origin(W1) not in answer.seen


def test_a_delta_for_another_incarnation_or_from_an_unknown_node_is_ignored() -> None:
    """An incarnation must not accept a late final part without the earlier parts."""
    stage = Stage(peers=[W1])
    stranger = gossip(entry(origin=W2), urgent=True)
    assert stage.replies(W2, stranger) == []
    for_another = gossip(entry(origin=W1), receiver=incarnation("a/w0", 9), urgent=True)
    assert acks(stage.replies(W1, for_another)) == []
    assert len(stage.machine.maps()[PRESENCE]) == 0


def test_a_write_reaches_the_peers_on_the_next_tick_and_once() -> None:
    """No rows are sent after the peer's promise has acknowledged them."""
    stage = Stage(peers=[W1])
    stage.hears(W1, promise())
    stage.passes(100)
    (sent,) = deltas(stage.replies(G0, attach(HOME)))
    assert [row.key for row in sent.rows] == [HOME.key]
    assert (sent.receiver, sent.ready) == (W1, True)
    for _ in range(8):
        stage.hears(W1, promise(accepted=sent.transfer))
        assert deltas(stage.passes(stage.at + KNOBS.gossip_idle_ms)) == []


def test_a_change_is_relayed_to_other_peers_but_not_back_to_its_sender() -> None:
    """The next delta covers the skipped range of our log, because a gap can force a restart."""
    stage = Stage(peers=[W1, W2])
    stage.hears(W1, promise())
    stage.hears(W2, promise())
    stage.passes(250)
    theirs = entry("bob", origin=W1, holder=incarnation("a/g7"))
    seen = stage.machine.maps()[PRESENCE].vector.with_component(theirs.origin, theirs.stamp)
    stage.hears(W1, gossip(theirs, seen=seen))
    assert [to for to, _ in stage.passes(stage.at + KNOBS.gossip_interval_ms)] == [name_of(W2)]
    sent, _ = deltas(stage.replies(G0, attach(HOME)))
    assert (sent.receiver, sent.stretch) == (W1, (0, 2))
    assert [row.key for row in sent.rows] == [HOME.key]


def test_a_restored_zone_acknowledges_no_new_delta_with_a_number_from_before() -> None:
    """Its replica kept running while the zone was retired, and still reports that number."""
    far = incarnation("b/w0")
    stage, ours = Stage(), [Worker(name_of(W0), "host")]
    both = ClusterChanged(ours, zones={ZoneId("b"): [Worker(name_of(far), "far host")]})
    stage.hears(G0, attach())

    def next_round(accepted: int) -> list[GossipDelta]:
        stage.hears(far, promise(accepted=accepted, bridges=["a"]))
        return deltas(stage.passes(stage.at + KNOBS.gossip_idle_ms))

    stage.happens(both)
    stage.operates(entry("alice"))
    (first,) = next_round(0)
    stage.happens(ClusterChanged(ours, retired=[ZoneId("b")]))
    stage.operates(entry("bob"))
    stage.happens(both)
    (lost,) = next_round(first.transfer)
    again = [delta for _ in range(2) for delta in next_round(first.transfer)]
    assert [delta.rows for delta in again] == [lost.rows]


def test_a_change_from_a_peer_reaches_the_watching_gateways() -> None:
    """This applies to both entries and intents."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(topics=[LOBBY, ALICE]))
    stage.flushes()
    theirs = entry(origin=W1, holder=incarnation("a/g7"))
    stage.hears(W1, gossip(theirs), gossip(intent(origin=W1), which=DURABLE))
    (told,) = stage.flushes()
    assert (list(told.rows), list(told.durable)) == ([theirs], [intent(origin=W1)])


def without_keys(message: GossipDelta) -> GossipDelta:
    """Remove the full keys, as a peer does for entries that it expects us to have."""
    assert message.packed is not None
    message.packed.ids = None
    return message


def test_an_unknown_entry_without_its_full_key_is_refused() -> None:
    """The sender then restarts with full keys. This is not reported as an error."""
    stage = Stage(peers=[W1])
    theirs = entry(origin=W1, holder=incarnation("a/g7"))
    (answer,) = acks(stage.replies(W1, without_keys(gossip(theirs, packed=True))))
    assert (answer.accepted, W1 in answer.seen) == (False, False)
    assert stage.machine.maps()[PRESENCE].rows_total == 0
    (answer,) = acks(stage.replies(W1, gossip(theirs, packed=True, urgent=True)))
    assert answer.accepted
    newer = theirs._replace(stamp=stamp(5))
    (answer,) = acks(stage.replies(W1, without_keys(gossip(newer, packed=True, urgent=True))))
    assert answer.accepted
    assert stage.entry(theirs) == newer
    assert (stage.reports, stage.machine.inspect().deltas_refused) == ([], 0)


def test_a_gateway_receives_only_its_topics_from_a_large_batch() -> None:
    """It also receives the rows that superseded its entries. The replica stores the whole batch."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(HOME, topics=[LOBBY]))
    stage.flushes()
    crowd = [
        entry(f"user{number}", topic=f"default/room:{number}", origin=W1, written=2 + number)
        for number in range(100)
    ]
    strangers = [row._replace(holder=incarnation("a/g7")) for row in crowd]
    bob = entry("bob", origin=W1, written=200, holder=incarnation("a/g7"))
    resumed = HOME._replace(
        stamp=stamp(201),
        origin=Origin(W1),
        holder=incarnation("a/g7"),
        epoch=HOME.epoch + (1 << 32),
    )
    stage.hears(W1, gossip(*strangers, bob, resumed, packed=True))
    (told,) = stage.flushes()
    assert list(told.rows) == [bob]
    assert list(told.superseding) == [resumed]
    assert len(stage.machine.maps()[PRESENCE]) == 102


def test_a_large_batch_of_entries_that_their_gateway_did_not_announce_is_ended() -> None:
    stage = Stage(peers=[W1])
    stage.hears(G0, attach())
    crowd = [
        entry(f"user{number}", topic=f"default/room:{number}", origin=W1, written=2 + number)
        for number in range(50)
    ]
    stage.hears(W1, gossip(*crowd, packed=True))
    assert all(stage.ended(row) for row in crowd)


def test_hashes_under_another_secret_are_refused_and_reported_once() -> None:
    """The report names the peer and the remedy. Nothing changes, and a valid delta is accepted."""
    stage = Stage(peers=[W1])
    foreign = LWWMap(drift_ms_max=0, hasher=KeyHasher(b"of another cluster"))
    bad = msgspec.structs.replace(
        gossip(entry(origin=W1), packed=True), packed=foreign.pack(delta_of(entry(origin=W1))).rows
    )
    for _ in range(3):
        (answer,) = acks(stage.replies(W1, bad))
        assert not answer.accepted
    (report,) = stage.reports
    assert (report.event, report.peer) == ("DeltaRefused", W1)
    assert "give every zone of the cluster the same secret" in report.reason
    assert stage.machine.inspect().deltas_refused == 3
    assert stage.machine.maps()[PRESENCE].rows_total == 0
    stage.hears(W1, gossip(entry(origin=W1, holder=incarnation("a/g7"))))
    stage.replies(W1, bad)
    assert len(stage.reports) == 2


def test_a_greeting_advances_our_clock_unless_it_is_too_far_ahead() -> None:
    """The operator learns of a wrong clock even before any rows are exchanged."""
    stage = Stage(peers=[W1])
    for ahead in (100, 1_000_000):
        stage.replies(W1, promise(receiver=None, seen=VersionVector({Origin(W1): stamp(ahead)})))
        assert stage.machine.latest_stamp() == stamp(100)
    assert {(report.event, report.peer) for report in stage.reports} == {("DeltaRefused", W1)}


# --- readiness


def ready_after(*messages: GossipDelta | GossipPromise) -> bool:
    """Return whether a new replica is synced after these messages."""
    stage = Stage(first=False, peers=[W1])
    for message in messages:
        stage.hears(W1, message)
    return stage.machine.is_ready


def test_a_new_replica_is_ready_when_it_has_both_maps_of_a_ready_peer() -> None:
    """One of them is not enough."""
    entries, records = gossip(entry(origin=W1)), gossip(which=DURABLE)
    assert not ready_after(entries)
    assert not ready_after(records, records)
    assert ready_after(entries, records)
    assert ready_after(entries, records, entries)


@pytest.mark.parametrize(
    "entries",
    [
        promise(receiver=None),
        gossip(ready=False),
        gossip(entry(origin=W2), more=True),
        gossip(follows=1),
        gossip(base=VersionVector({Origin(W1): stamp(9)})),
    ],
    ids=["a greeting", "of an unready peer", "with parts to come", "after a loss", "refused"],
)
def test_an_incomplete_sync_does_not_make_a_new_replica_ready(
    entries: GossipDelta | GossipPromise,
) -> None:
    """Missing data must never appear as offline."""
    assert not ready_after(entries, gossip(which=DURABLE))


def test_replicas_that_all_restarted_are_ready_after_the_startup_grace_period() -> None:
    """No replica has more data, and the gateways have announced their entries."""
    stage = Stage(first=False, peers=[W1])
    stage.hears(W1, gossip(ready=False))
    stage.passes(KNOBS.startup_grace_ms - 1)
    early = stage.machine.is_ready
    stage.passes(KNOBS.startup_grace_ms + KNOBS.gossip_idle_ms)
    assert (early, stage.machine.is_ready) == (False, True)


def test_a_new_replica_that_reaches_no_peer_is_never_ready() -> None:
    """The peer may be alive behind a partition, with rows that we lack."""
    stage = Stage(first=False, peers=[W1])
    stage.passes(10 * KNOBS.startup_grace_ms)
    assert not stage.machine.is_ready


def test_gateways_are_notified_when_their_replica_is_synced() -> None:
    """Unknown users then become offline or online."""
    stage = Stage(first=False, peers=[W1])
    stage.hears(G0, attach())
    assert [reach.ready for reach in reaches(stage, 300)] == [False]
    stage.hears(W1, gossip(), gossip(which=DURABLE))
    assert not any(one.ready for one in reaches(stage, 600)), (
        "it has yet to learn which gateways are silent"
    )
    stage.hears(W1, promise())
    assert [reach.ready for reach in reaches(stage, 900)] == [True]


# --- entries of old incarnations


def left_behind(*, first: bool = True, origin: NodeId = W0) -> Stage:
    """Return W0's second incarnation, with an entry from W1 that no gateway has announced."""
    stage = Stage(node=W0_LATER, first=first, peers=[W1])
    stage.hears(W1, gossip(HOME._replace(origin=Origin(origin)), receiver=W0_LATER))
    return stage


#: When the clients of a gateway are overdue that is dead, or only silent, since instant 0.
GRACE_ENDS = KNOBS.unreachable_after_ms + KNOBS.lost_grace_ms
DOUBT_ENDS = KNOBS.unreachable_ms_max


def hear_of(stage: Stage, instant: int, *, silent_since: int | None = None) -> None:
    """Advance the clock while W1 reports every 500 ms that a gateway beats or is silent."""
    since = None if silent_since is None else at(silent_since).wall
    while stage.at < instant:
        report = GatewayReport(G0, since, beat=1 + stage.at)
        stage.hears(W1, promise(receiver=W0_LATER, holders=[report]))
        stage.passes(min(stage.at + 500, instant))


@pytest.mark.slow
def test_an_orphan_ends_after_the_grace_period_if_its_gateway_restarted() -> None:
    """Its client has had time to resume."""
    stage = left_behind()
    stage.hears(G0_LATER, attach(gateway=G0_LATER))
    stage.learns_of_restart(G0_LATER)
    stage.passes(GRACE_ENDS - 1, beating=[G0_LATER])
    assert not stage.ended(HOME)
    stage.passes(GRACE_ENDS + 2 * KNOBS.gossip_idle_ms, beating=[G0_LATER])
    assert stage.ended(HOME)
    held = stage.entry(HOME)
    assert held is not None
    assert decode_end(held.value).reason == "gateway_lost"


@pytest.mark.slow
def test_an_orphan_ends_after_the_unreachable_timeout_if_its_gateway_is_silent() -> None:
    """The grace period is not enough, because the gateway may be partitioned."""
    stage = left_behind()
    hear_of(stage, DOUBT_ENDS - 1, silent_since=0)
    assert not stage.ended(HOME)
    hear_of(stage, DOUBT_ENDS + KNOBS.gossip_idle_ms, silent_since=0)
    assert stage.ended(HOME)


@pytest.mark.slow
def test_an_orphan_stays_while_its_gateway_beats_at_any_replica() -> None:
    """Its holder will announce it again or end it."""
    stage = left_behind()
    hear_of(stage, KNOBS.unreachable_ms_max + 5_000)
    assert not stage.ended(HOME)


@pytest.mark.slow
def test_an_old_incarnation_with_a_fast_clock_is_recognised_by_its_silence() -> None:
    """Its incarnation compares greater than ours."""
    stage = left_behind(origin=incarnation("a/w0", 9))
    hear_of(stage, DOUBT_ENDS + KNOBS.gossip_idle_ms, silent_since=0)
    assert stage.ended(HOME)


@pytest.mark.slow
def test_orphans_of_other_workers_are_not_ended() -> None:
    """Those workers end them after their restart."""
    stage = left_behind(origin=W1)
    hear_of(stage, KNOBS.unreachable_ms_max + 5_000, silent_since=0)
    assert not stage.ended(HOME)


@pytest.mark.slow
def test_an_unsynced_replica_ends_no_orphans() -> None:
    """It does not know yet what was announced elsewhere."""
    stage = left_behind(first=False)
    stage.hears(G0_LATER, attach(gateway=G0_LATER))
    stage.learns_of_restart(G0_LATER)
    stage.passes(GRACE_ENDS + 5_000, beating=[G0_LATER])
    assert not stage.machine.is_ready
    assert not stage.ended(HOME)


# --- a restarted node


@pytest.mark.slow
def test_a_restarted_node_hides_no_session_and_its_user_was_last_seen_at_its_death() -> None:
    """The worker and its gateway died together at 1,000, and the client never returned."""
    stage = Stage(node=W0_LATER, peers=[W1])
    stage.passes(2_000)
    stage.hears(
        W1, gossip(HOME, receiver=W0_LATER, seen=VersionVector({HOME.origin: stamp(1_000)}))
    )
    stage.hears(G0_LATER, attach(gateway=G0_LATER))
    stage.learns_of_restart(G0_LATER)
    said = stage.passes(1_000 + GRACE_ENDS - 1, beating=[G0_LATER])
    assert not stage.ended(HOME)
    assert {one for body in bodies(said) if body.reach for one in body.reach.origins} == {W1}
    stage.passes(stage.at + 1_500, beating=[G0_LATER])
    assert stage.ended(HOME)
    record = stage.record(last_seen(when=0))
    assert record is not None
    assert decode_last_seen(record.value) == LastSeenValue(at(1_000).wall, "gateway_lost")


# --- reachability


def test_gateways_are_notified_when_a_peer_falls_silent_and_returns() -> None:
    """The time of its last activity bounds how outdated their data may be."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach())
    stage.hears(W1, gossip(entry(origin=W1, written=100)))
    found = reaches(stage, KNOBS.unreachable_after_ms + 500)
    stage.hears(W1, gossip(entry(origin=W1, written=stage.at, session="s2")))
    found += reaches(stage, stage.at + 500)
    silent = {W1: WALL + 100}
    assert [reach.origins for reach in found] == [{}, silent, {}]


@pytest.mark.parametrize(("beat", "age_ms", "is_ready"), [(7, 0, 1), (0, 0, 0), (7, 60_000, 0)])
def test_a_new_replica_vouches_for_entries_only_with_recent_news_of_their_gateway(
    beat: int, age_ms: int, is_ready: bool
) -> None:
    """Its peer may be new itself, or have stood still."""
    stage = Stage(peers=[W1], first=False)
    stage.hears(G0, attach())
    stage.hears(W1, gossip(entry(origin=W1, holder=G1)))
    stage.hears(W1, gossip(which=DURABLE))
    news = promise(holders=[GatewayReport(G1, None, beat)])
    stage.hears(W1, msgspec.structs.replace(news, late_ms={G1: age_ms}))
    assert any(reach.ready for reach in reaches(stage, 1_000)) == is_ready


def test_gateways_are_notified_of_a_silent_gateway_after_its_lease() -> None:
    """A short silence has no effect."""
    stage = Stage(node=W0_LATER, peers=[W1])
    stage.hears(G0, attach(gateway=G0))
    other = incarnation("a/g1")
    stage.hears(other, attach(gateway=other))
    until = KNOBS.gateway_lease_ms
    early = reaches(stage, until - 1)
    late = reaches(stage, until + 2 * KNOBS.gossip_idle_ms)
    assert [reach.holders for reach in early if reach.holders] == []
    assert late[-1].holders == {other: WALL}


@pytest.mark.parametrize("leaves", [False, True], ids=["falls silent", "leaves the cluster"])
def test_the_report_of_an_absent_peer_keeps_no_gateway_alive(*, leaves: bool) -> None:
    """Its last report has the gateway beating, and would never be corrected."""
    stage = Stage(peers=[W1])
    other = incarnation("a/g1")
    stage.hears(G0, attach())
    stage.hears(other, attach(gateway=other))
    stage.hears(W1, promise(holders=[GatewayReport(other, None, 1)]))
    if leaves:
        stage.happens(ClusterChanged([Worker(name_of(W0), "host")]))
    found = reaches(stage, KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms + 500)
    assert found[-1].holders == {other: WALL}


# --- a clock that is far behind


def clock_ahead(written: int) -> GossipDelta:
    """Return a peer's delta with an entry stamped at this instant."""
    return gossip(entry(session="s9", origin=W1, written=written, holder=incarnation("a/g7")))


def test_a_replica_with_its_clock_far_behind_accepts_no_attachment() -> None:
    """The gateway retries, and succeeds once the clock is correct."""
    stage = Stage(peers=[W1])
    stage.hears(W1, clock_ahead(1_500))
    behind = WALL - 600
    assert not stage.machine.may_serve(at(0, wall=behind))
    assert not stage.accepts(G0, attach(HOME), wall=behind)
    assert stage.machine.may_serve(at(0))
    assert stage.accepts(G0, attach(HOME))


@pytest.mark.slow
def test_a_replica_with_its_clock_far_behind_defers_tombstones() -> None:
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(HOME))
    until = KNOBS.gateway_lease_ms + KNOBS.unreachable_ms_max
    stage.passes(until - 1)
    stage.hears(W1, clock_ahead(until + 1_500))
    stage.at = until + KNOBS.gossip_idle_ms
    stage.happens(DeadlineReached(), wall=WALL)
    assert not stage.ended(HOME)
    stage.passes(until + 3 * KNOBS.gossip_idle_ms)
    assert stage.ended(HOME)


# --- inspection and invariants


def test_inspect_reports_rows_gateways_and_peers() -> None:
    stage = Stage(peers=[W1, W2])
    stage.hears(G0, attach(HOME, entry(session="s2"), topics=[LOBBY]))
    stage.operates(end(HOME, written=2))
    stage.hears(W1, promise(ready=False))
    stage.hears(W1, gossip(entry(session="s9", origin=W1, written=50_000)))
    stage.hears(W1, clock_ahead(100))
    stage.at = 300
    stage.happens(DeadlineReached())
    view = stage.machine.inspect()
    assert (view.shard, view.ready, view.deltas_refused) == (SHARD, True, 1)
    assert (view.entries, view.rows, view.durable, view.topics_watched) == (2, 3, 1, 1)
    assert view.gateways == [AttachedView(G0, None)]
    assert view.peers == [
        PeerLag(name=name_of(W1), node=W1, ready=True, lag_ms=200),
        PeerLag(name=name_of(W2), node=None, ready=False, lag_ms=None),
    ]
    assert view.digest == stage.machine.maps()[PRESENCE].digest_of_live().hex()


def test_check_detects_an_announced_key_that_is_not_in_the_map() -> None:
    """Such an entry could be neither published nor ended."""
    stage = Stage()
    stage.hears(G0, attach())
    attachment = stage.machine._attached.get(G0)
    assert attachment is not None
    attachment.keys[HOME.key] = True
    with pytest.raises(InvariantBroken, match="is not in the map"):
        stage.machine.check()


# --- broadcasts

BROADCASTS = Broadcasts(
    SHARD, [Word(LOBBY, "hello", b"1"), Word(Topic("default/room:den"), "ho", b"2")]
)


def forwarded(stage, sender):
    return [(send.to, *send.messages) for send in stage.machine.forward(sender, BROADCASTS)]


def test_broadcasts_from_a_gateway_go_to_all_peers_and_to_watching_gateways() -> None:
    """A gateway receives only those for its rooms, and the sender receives none."""
    stage = Stage(peers=[W1, W2])
    stage.hears(G0, attach(topics=[LOBBY]))
    stage.hears(G1, attach(gateway=G1, topics=[LOBBY]))
    stage.ticks()
    before = stage.machine.maps()[PRESENCE].log_position
    assert forwarded(stage, G0) == [
        (name_of(W1), Broadcasts(SHARD, BROADCASTS.said, source=G0)),
        (name_of(W2), Broadcasts(SHARD, BROADCASTS.said, source=G0)),
        (name_of(G1), Broadcasts(SHARD, BROADCASTS.said[:1])),
    ]
    assert stage.machine.maps()[PRESENCE].log_position == before


def test_broadcasts_from_a_peer_go_only_to_gateways() -> None:
    """Otherwise they would circulate forever."""
    stage = Stage(peers=[W1, W2])
    stage.replies(G0, attach(topics=[LOBBY]))
    assert forwarded(stage, W1) == [(name_of(G0), Broadcasts(SHARD, BROADCASTS.said[:1]))]


def test_broadcasts_from_an_unattached_gateway_are_ignored() -> None:
    """Its own replica forwards them."""
    stage = Stage(peers=[W1])
    stage.replies(G0, attach(topics=[LOBBY]))
    assert forwarded(stage, G1) == []


def test_broadcasts_are_not_sent_to_a_silent_gateway() -> None:
    """They would be lost, since broadcasts are not resent."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(topics=[LOBBY]))
    stage.passes(KNOBS.gateway_lease_ms + 500)
    assert forwarded(stage, W1) == []
