"""First frames, ticks, and the reported quality of views."""

import pytest
from msgspec.structs import replace

from crdt import Origin, Row, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Deliver, GatewayEffect
from presence_actors.core.entries import EntryStatus, entry_ref
from presence_actors.core.events import ClientCaughtUp, ClientLagging
from presence_actors.core.gateway.topics import statuses
from presence_actors.core.ids import ConnectionId, NodeId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import ENTRIES_PER_PART_MAX, LAG_BRIEF_MS, LAG_STATE_MS
from presence_actors.core.messages import Reach
from presence_actors.core.shared.cursors import read_cursor, write_cursor
from presence_actors.core.vocabulary import (
    Bye,
    Diff,
    Leave,
    Ok,
    Ping,
    Quality,
    Set,
    Snap,
    StatusFrame,
    Sub,
    Unsub,
    UserStatus,
    ViewFrame,
)
from tests.unit.core.builders import (
    G0,
    G1,
    LOBBY,
    SHARD,
    W0,
    W1,
    WALL,
    end,
    entry,
    incarnation,
    intent,
    name,
    stamp,
)
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, KNOBS, NOT_READY, Stage, only, told

ROOM = Sub(topics=["room:lobby"])
SILENT = WallMs(WALL + 7)


def written(stage: Stage, row: Row) -> list[GatewayEffect]:
    """Deliver a row from another gateway, and return the immediate effects."""
    return stage.hears(stage.replica.says(stage.replica.stamped(row._replace(holder=G1))))


def came(stage: Stage, user: str, **meta: object) -> Row:
    """Join a user to the lobby at another gateway, and wait until that is published."""
    written(stage, entry(user, meta=meta))
    stage.ticks()
    return stage.replica.rows[LOBBY, user, "s1"]


def watcher(stage: Stage, message: Sub = ROOM) -> ConnectionId:
    """Connect a subscriber that has received its first frames."""
    carol = stage.enters("carol", session=f"c{stage.connections}")
    stage.says(carol, message)
    stage.ticks()
    return carol


def ref(user: str) -> str:
    """Return the ref of a user's entry in the lobby."""
    return entry_ref((LOBBY, user, "s1"))


def keys(message: object) -> tuple[list[str], list[str], list[str]]:
    """Return the users in a diff's joins, updates and leaves."""
    assert isinstance(message, Diff)
    return (
        [one.key for one in message.joins],
        [one.key for one in message.updates],
        [one.key for one in message.leaves],
    )


def view(quality: Quality, **fields: object) -> ViewFrame:
    """Return a view frame of the lobby."""
    return ViewFrame(scope="room:lobby", quality=quality, **fields)  # type: ignore[arg-type]


# -------------------------------------------------------------------------------------------- rooms


def test_a_new_subscriber_gets_a_snapshot_and_then_net_changes() -> None:
    """Frames are sent only on ticks."""
    stage = Stage()
    carol = stage.enters("carol")
    assert stage.says(carol, Sub(id=1, topics=["room:lobby"])) == [Deliver([carol], Ok(id=1))]
    cursor = write_cursor({SHARD: stage.replica.vector})
    assert stage.ticks() == [Deliver([carol], Snap(topic="room:lobby", state=[], cursor=cursor))]
    assert written(stage, entry("bob")) == []
    assert written(stage, entry("bob", status=EntryStatus.AWAY, written=5)) == []
    written(stage, entry("alice"))
    written(stage, end(entry("alice"), written=9))
    assert keys(only(stage.ticks(), carol)) == (["bob"], [], [])
    written(stage, end(entry("bob"), written=9, reason="timeout"))
    gone = only(stage.ticks(), carol)
    assert isinstance(gone, Diff)
    assert gone.leaves == [Leave(ref=ref("bob"), key=UserId("bob"), reason="timeout")]


def test_all_subscribers_share_one_frame_and_a_new_one_continues_from_the_same_state() -> None:
    """Existing subscribers get the tick's diff, and then the new one gets a snapshot."""
    stage = Stage()
    first, second = watcher(stage), watcher(stage)
    third = stage.enters("dave")
    written(stage, entry("bob"))
    stage.says(third, ROOM)
    diff, snap = stage.ticks()
    assert isinstance(diff, Deliver)
    assert isinstance(snap, Deliver)
    assert (diff.connections, keys(diff.message)) == ([first, second], (["bob"], [], []))
    assert snap.connections == [third]
    assert isinstance(snap.message, Snap)
    assert [one.key for one in snap.message.state] == ["bob"]


def test_a_large_room_comes_in_parts() -> None:
    """The last part has the cursor."""
    stage = Stage()
    for number in range(ENTRIES_PER_PART_MAX + 1):
        stage.replica.stamped(entry(f"u{number}", holder=G1))
    carol = stage.enters("carol")
    stage.says(carol, ROOM)
    parts = told(stage.ticks(), carol)
    assert [(len(part.state), part.part, part.last, bool(part.cursor)) for part in parts] == [
        (ENTRIES_PER_PART_MAX, 0, False, False),
        (1, 1, True, True),
    ]


def test_each_diff_has_a_cursor_that_covers_it() -> None:
    """With an older cursor, a lagging replica would send the entries again in an older state."""
    stage = Stage()
    carol = watcher(stage)
    for number in range(3):
        written(stage, entry(f"u{number}"))
        diff = only(stage.passes(300), carol)
        assert isinstance(diff, Diff)
        (seen,) = read_cursor(diff.cursor).values()
        newest = max(stage.replica.vector.items(), key=lambda component: component[1])
        assert seen.covers(*newest)


def test_the_cursor_of_a_resumed_subscriber_does_not_go_back() -> None:
    """This gateway may be behind the cursor, and the next one must not repeat those rows."""
    stage = Stage()
    plain = watcher(stage)
    carol = stage.enters("carol")
    elsewhere = VersionVector({entry(origin=W1).origin: stamp(stage.at + 5)})
    shard = next(iter(read_cursor(cursor_of(0))))
    known = write_cursor({shard: elsewhere})
    stage.says(carol, Sub(topics=["room:lobby"], cursor=known))
    resumed = only(stage.ticks(), carol)
    assert isinstance(resumed, Diff)
    assert read_cursor(resumed.cursor)[shard].dominates(elsewhere)
    stage.replica.clock = stamp(stage.at + 6)
    written(stage, entry("bob"))
    diffs = {
        effect.connections[0]: effect.message
        for effect in stage.ticks()
        if isinstance(effect, Deliver) and isinstance(effect.message, Diff)
    }
    cursors = {client: read_cursor(diff.cursor)[shard] for client, diff in diffs.items()}
    assert cursors[carol].dominates(elsewhere)
    assert not cursors[plain].dominates(elsewhere)


def test_a_resumed_subscriber_gets_a_checksum_once_the_gateway_has_caught_up() -> None:
    """The gateway polls the replica's vectors, which otherwise come only with changes."""
    stage = Stage()
    written(stage, entry("bob"))
    carol = stage.enters("carol")
    stage.says(carol, Sub(topics=["room:lobby"], cursor=cursor_of(0)))
    stage.ticks()
    stage.replica.clock = stamp(stage.at + 2 * KNOBS.drift_ms_max)
    stage.passes(KNOBS.drift_ms_max + 2 * KNOBS.gossip_idle_ms + 2 * KNOBS.flush_ms)
    stage.hears(stage.replica.says())
    check = only(stage.ticks(), carol)
    assert check == Diff(topic="room:lobby", check=f"{int(ref('bob'), 16):x}")


def test_subscribing_again_sends_a_new_snapshot() -> None:
    """It counts as one subscription."""
    stage = Stage()
    carol = watcher(stage)
    written(stage, entry("bob"))
    stage.says(carol, ROOM)
    assert isinstance(only(stage.ticks(), carol), Snap)
    assert stage.machine.inspect().subscriptions == 1


def test_unsub_and_bye_stop_the_frames() -> None:
    """This holds for rooms and users. Unused topics are dropped after a while."""
    stage = Stage()
    bob, carol = stage.enters("bob"), stage.enters("carol")
    for one in (bob, carol):
        stage.says(one, Sub(topics=["room:lobby"], users=["alice"]))
    assert len(told(stage.ticks(), bob)) == 2
    off = Unsub(id=1, topics=["room:lobby", "room:never"], users=["alice"])
    assert only(stage.says(bob, off), bob) == Ok(id=1)
    stage.says(carol, Bye())
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    assert stage.ticks() == []
    assert stage.machine.inspect().subscriptions == 0
    stage.says(alice, Bye())
    stage.passes(KNOBS.interest_linger_ms + KNOBS.flush_ms)
    assert (stage.machine.inspect().topics, stage.machine.measure().kept_users) == (2, 1)
    assert sorted(stage.replica.topics) == ["default/user:alice", "default/user:bob"]


def test_a_topic_that_is_wanted_again_in_time_is_still_warm() -> None:
    """Its next subscriber gets the snapshot without the replica being asked."""
    stage = Stage()
    carol = watcher(stage)
    stage.says(carol, Unsub(topics=["room:lobby"]))
    stage.passes(KNOBS.interest_linger_ms - KNOBS.gateway_beat_ms)
    stage.replica.loads = False
    stage.says(carol, ROOM)
    assert isinstance(only(stage.passes(KNOBS.interest_linger_ms), carol), Snap)


def test_a_topic_that_is_not_watched_is_not_kept() -> None:
    """Its rows are ignored if they were already in flight."""
    stage = Stage()
    segment = stage.replica.says(entry("bob"), loaded=["default/room:other"])
    assert stage.hears(segment) == []
    assert stage.machine.inspect().topics == 0


def test_a_sparse_subscriber_gets_snapshots_and_no_diffs() -> None:
    """A snapshot is sent only if the room has changed."""
    stage = Stage()
    guest = stage.seats("gus")
    stage.says(guest, ROOM)
    stage.ticks()
    for _ in range(2):
        stage.happens(ClientLagging(guest))
        stage.passes(LAG_BRIEF_MS)
        stage.happens(ClientCaughtUp(guest))
    assert isinstance(only(stage.ticks(), guest), Snap)
    came(stage, "bob")
    assert told(stage.ticks(), guest) == []
    shown = told(stage.passes(LAG_STATE_MS), guest)
    assert [[one.key for one in snap.state] for snap in shown if isinstance(snap, Snap)] == [
        ["bob"]
    ]
    assert told(stage.passes(LAG_STATE_MS), guest) == []
    assert stage.machine.inspect().subscriptions == 1


# ----------------------------------------------------------------------------------------- resuming


def cursor_of(instant: int, origin: NodeId = W0) -> str:
    """Return a cursor that covers one origin up to an instant."""
    return write_cursor({SHARD: VersionVector({Origin(origin): stamp(instant)})})


def test_resuming_from_a_cursor_sends_the_missing_changes() -> None:
    """The diff carries the next cursor."""
    stage = Stage()
    watcher(stage)
    came(stage, "alice")
    seen = write_cursor({SHARD: stage.replica.vector})
    came(stage, "bob")
    carol = stage.enters("carol")
    stage.says(carol, Sub(topics=["room:lobby"], cursor=seen))
    diff = only(stage.ticks(), carol)
    assert isinstance(diff, Diff)
    assert (diff.resumed, keys(diff)) == (True, ([], ["bob"], []))
    assert read_cursor(diff.cursor) == {SHARD: stage.replica.vector}


@pytest.mark.parametrize(("age_ms", "first"), [(899_000, Diff), (901_000, Snap)])
def test_only_a_cursor_from_before_the_horizon_gets_a_snapshot(age_ms: int, first: type) -> None:
    """The tombstones that a diff would need may have been dropped."""
    stage = Stage(Knobs(horizon_ms=900_000))
    carol = stage.enters("carol")
    old = VersionVector({Origin(stage.replica.node): stamp(-age_ms)})
    stage.says(carol, Sub(topics=["room:lobby"], cursor=write_cursor({SHARD: old})))
    assert isinstance(only(stage.ticks(), carol), first)


@pytest.mark.parametrize("cursor", ["nonsense", write_cursor({}), cursor_of(0)[:-1]])
def test_a_cursor_without_the_shard_gets_a_snapshot(cursor: str) -> None:
    stage = Stage()
    carol = stage.enters("carol")
    stage.says(carol, Sub(topics=["room:lobby"], cursor=cursor))
    assert isinstance(only(stage.ticks(), carol), Snap)


def test_a_subscriber_that_is_ahead_gets_leaves_of_unpublished_entries() -> None:
    """This stops once the gateway has caught up. Other subscribers never get these leaves."""
    stage = Stage()
    watcher(stage)
    carol = stage.enters("carol")
    stage.says(carol, Sub(topics=["room:lobby"], cursor=cursor_of(0)))
    diff = only(stage.ticks(), carol)
    assert keys(diff) == ([], [], [])
    written(stage, end(entry("bob"), written=1))
    (unknown,) = stage.ticks()
    assert unknown == Deliver(
        [carol],
        Diff(
            topic="room:lobby",
            leaves=[Leave(ref=ref("bob"), key=UserId("bob"), reason="left")],
        ),
    )
    stage.replica.clock = stamp(stage.at + KNOBS.drift_ms_max)
    came(stage, "dave")
    written(stage, end(entry("eve"), written=1))
    assert stage.ticks() == []


# ------------------------------------------------------------------------------------- view quality


def test_a_room_is_starting_until_it_has_loaded() -> None:
    """Subscribers get one `starting` frame and one `complete` frame."""
    stage = Stage()
    carol = stage.enters("carol")
    stage.replica.loads = False
    stage.says(carol, ROOM)
    assert stage.passes(KNOBS.snapshot_wait_ms - 1) == []
    assert stage.passes(1) == [Deliver([carol], view(Quality.STARTING))]
    assert stage.passes(3 * KNOBS.snapshot_wait_ms) == []
    stage.hears(stage.replica.says(loaded=[LOBBY]))
    complete, snap = told(stage.ticks(), carol)
    assert complete == view(Quality.COMPLETE)
    assert isinstance(snap, Snap)


def test_each_subscriber_of_a_starting_room_is_warned_after_its_own_wait() -> None:
    stage = Stage()
    stage.replica.loads = False
    carol, dave = stage.enters("carol"), stage.enters("dave")
    stage.says(carol, ROOM)
    stage.passes(400)
    stage.says(dave, ROOM)
    assert stage.passes(KNOBS.snapshot_wait_ms - 400) == [Deliver([carol], view(Quality.STARTING))]
    assert stage.passes(400) == [Deliver([dave], view(Quality.STARTING))]


def test_no_snapshot_is_sent_from_an_unsynced_replica() -> None:
    """A client that resumes would treat the missing entries as gone."""
    stage = Stage(ready=False)
    carol = stage.enters("carol")
    stage.says(carol, ROOM)
    assert stage.passes(KNOBS.snapshot_wait_ms) == [Deliver([carol], view(Quality.STARTING))]
    stage.hears(stage.replica.says(reach=ALL_REACHABLE))
    assert [type(message) for message in told(stage.ticks(), carol)] == [ViewFrame, Snap]


def test_subscribers_get_a_frame_when_a_view_is_starting_again() -> None:
    """The gateway has attached to a replica that has just started."""
    stage = Stage()
    carol = watcher(stage)
    stage.hears(stage.replica.says(reach=NOT_READY))
    assert stage.ticks() == [Deliver([carol], view(Quality.STARTING))]


def test_a_view_is_partial_while_an_origin_is_silent() -> None:
    """The origin's entries are listed as unreachable, as of the last contact."""
    stage = Stage()
    carol = watcher(stage)
    bob = entry("bob", origin=W1, holder=G1, written=3)
    stage.hears(stage.replica.says(bob))
    came(stage, "alice")
    stage.hears(
        stage.replica.says(reach=Reach(ready=True, origins={W1: SILENT}, holders={}, zones={}))
    )
    doubted = view(Quality.PARTIAL, silent=[name(W1)], as_of=SILENT, unreachable=[ref("bob")])
    assert stage.ticks() == [Deliver([carol], doubted)]
    dave = stage.enters("dave")
    stage.says(dave, ROOM)
    first, second = told(stage.ticks(), dave)
    assert first == doubted
    assert isinstance(second, Snap)
    stage.hears(stage.replica.says(reach=ALL_REACHABLE))
    assert stage.ticks() == [Deliver([carol, dave], replace(doubted, unreachable=[]))]
    assert stage.passes(KNOBS.peer_silence_ms) == [Deliver([carol, dave], view(Quality.COMPLETE))]


def test_two_silent_incarnations_of_a_worker_are_listed_once() -> None:
    """Clients see the names of workers, not their incarnations."""
    stage = Stage()
    carol = watcher(stage)
    silent = {W1: SILENT, incarnation("a/w1", 2): SILENT}
    stage.hears(stage.replica.says(reach=Reach(ready=True, origins=silent, holders={}, zones={})))
    assert only(stage.ticks(), carol) == view(Quality.PARTIAL, silent=[name(W1)], as_of=SILENT)


def test_entries_of_a_silent_gateway_are_unreachable_except_our_own() -> None:
    """This gateway is alive, whatever the replica reports about it."""
    stage = Stage()
    carol = watcher(stage)
    stage.says(carol, Set(topic="room:lobby"))
    came(stage, "bob")
    silent = {G0: SILENT, G1: SILENT}
    stage.hears(stage.replica.says(reach=Reach(ready=True, origins={}, holders=silent, zones={})))
    assert only(stage.ticks(), carol) == view(
        Quality.PARTIAL, as_of=SILENT, unreachable=[ref("bob")]
    )


@pytest.mark.parametrize(("origins", "holders"), [({W1: SILENT}, {}), ({}, {G1: SILENT})])
def test_a_silence_costs_no_status_of_the_users_elsewhere(monkeypatch, origins, holders):
    stage = Stage()
    carol = watcher(stage, Sub(users=["bob", "dave"]))
    stage.enters("dave")
    bob = entry("bob", topic="default/user:bob", origin=W1, holder=G1, written=3)
    stage.hears(stage.replica.says(bob))
    stage.ticks()
    folded, fold_user = set(), statuses.fold_user

    def fold(user, *rows, **options):
        folded.add(user)
        return fold_user(user, *rows, **options)

    monkeypatch.setattr(statuses, "fold_user", fold)
    silence = Reach(ready=True, origins=origins, holders=holders, zones={})
    for reach, status in ((silence, "unreachable"), (ALL_REACHABLE, "online")):
        stage.hears(stage.replica.says(reach=reach))
        assert only(stage.ticks(), carol).status == status
    assert folded == {"bob"}


def test_as_of_is_the_oldest_last_contact() -> None:
    """An origin and a gateway fell silent at different times."""
    stage = Stage()
    carol = watcher(stage)
    stage.hears(stage.replica.says(entry("bob", origin=W1, holder=G1, written=3)))
    came(stage, "dave")
    silent = Reach(ready=True, origins={W1: WallMs(SILENT + 5)}, holders={G1: SILENT}, zones={})
    stage.hears(stage.replica.says(reach=silent))
    shown = only(stage.ticks(), carol)
    assert isinstance(shown, ViewFrame)
    assert shown.unreachable == sorted([ref("bob"), ref("dave")])
    assert shown.as_of == SILENT


def test_an_unchanged_reach_sends_no_frame() -> None:
    """The same holds for a change that does not affect the room."""
    stage = Stage()
    watcher(stage)
    stage.hears(stage.replica.says(reach=ALL_REACHABLE))
    elsewhere = Reach(ready=True, origins={}, holders={G1: SILENT}, zones={})
    stage.hears(stage.replica.says(reach=elsewhere))
    assert stage.ticks() == []


def test_a_partitioned_gateway_reports_the_entries_of_others_as_unreachable() -> None:
    """All its replicas are silent. When one returns, the view is complete again."""
    stage = Stage()
    carol = watcher(stage, Sub(topics=["room:lobby"], users=["bob"]))
    came(stage, "bob")
    for replica in stage.replicas.values():
        replica.is_there = False
    effects = stage.passes(KNOBS.peer_silence_ms + KNOBS.unreachable_after_ms + 1_000)
    messages = told(effects, carol)
    (partial,) = [one for one in messages if isinstance(one, ViewFrame)]
    assert (partial.quality, partial.silent) == (Quality.PARTIAL, [name(W0), name(W1)])
    assert partial.unreachable == [ref("bob")]
    assert partial.as_of is not None
    assert partial.as_of <= WALL + stage.at - KNOBS.unreachable_after_ms
    assert [one.status for one in messages if isinstance(one, StatusFrame)][-1] == "unknown"
    for replica in stage.replicas.values():
        replica.is_there = True
    back = told(stage.passes(2 * KNOBS.gateway_beat_ms + KNOBS.peer_silence_ms), carol)
    assert view(Quality.COMPLETE) in back


# -------------------------------------------------------------------------------------------- users


def user_row(user: str = "bob", **fields: object) -> Row:
    """Return an entry in a user's own topic."""
    return entry(user, topic=f"default/user:{user}", **fields)  # type: ignore[arg-type]


def test_a_status_is_sent_on_subscribing_and_when_it_changes() -> None:
    """A row that leaves the status unchanged sends no frame."""
    stage = Stage()
    carol = stage.enters("carol")
    stage.says(carol, Sub(users=["bob"]))
    offline = StatusFrame(user=UserId("bob"), status=UserStatus.OFFLINE)
    assert stage.ticks() == [Deliver([carol], offline)]
    written(stage, user_row())
    online = only(stage.ticks(), carol)
    assert isinstance(online, StatusFrame)
    assert online.status == UserStatus.ONLINE
    written(stage, user_row(meta={"not": "shown"}, written=9))
    assert stage.ticks() == []
    dave = stage.enters("dave")
    assert stage.says(dave, Sub(users=["bob"])) == [Deliver([dave], online)]
    assert stage.ticks() == []


def test_a_user_is_unknown_if_the_topic_does_not_load_in_time() -> None:
    """The real status follows as a change."""
    stage = Stage()
    carol = stage.enters("carol")
    stage.replica.loads = False
    stage.says(carol, Sub(users=["bob"]))
    unknown = StatusFrame(user=UserId("bob"), status=UserStatus.UNKNOWN)
    assert stage.passes(KNOBS.snapshot_wait_ms - 1) == []
    assert stage.passes(1) == [Deliver([carol], unknown)]
    stage.hears(stage.replica.says(loaded=["default/user:bob"]))
    offline = StatusFrame(user=UserId("bob"), status=UserStatus.OFFLINE)
    assert stage.ticks() == [Deliver([carol], offline)]


def test_the_expiry_of_an_intent_is_published() -> None:
    """It is published on time, although no message arrives then."""
    stage = Stage()
    stage.replica.stamped(user_row(), durable=False)
    until = stage.at + 5_000
    stage.replica.stamped(intent("bob", status="dnd", until=until), durable=True)
    carol = stage.enters("carol")
    stage.says(carol, Sub(users=["bob"]))
    shown = only(stage.ticks(), carol)
    assert isinstance(shown, StatusFrame)
    assert shown.status == UserStatus.DND
    assert stage.passes(until - 1 - stage.at) == []
    after = only(stage.ticks(), carol)
    assert isinstance(after, StatusFrame)
    assert after.status == UserStatus.ONLINE


def test_the_expiry_of_an_intent_of_an_unwatched_user_sends_nothing() -> None:
    """The deadline was dropped with the topic."""
    stage = Stage()
    until = stage.at + KNOBS.interest_linger_ms + 1_000
    stage.replica.stamped(intent("bob", status="dnd", until=until), durable=True)
    carol = watcher(stage, Sub(users=["bob"]))
    stage.says(carol, Unsub(users=["bob"]))
    stage.passes(KNOBS.interest_linger_ms)
    stage.says(carol, Ping())
    assert stage.passes(5_000) == []


def test_a_user_who_is_watched_again_during_a_change_of_replica_is_not_offline() -> None:
    """The new replica answers late, and only with the rows that the gateway lacked."""
    stage, bob = Stage(), "default/user:bob"
    stage.replica.stamped(user_row())
    carol = watcher(stage, Sub(users=["bob", "dan"]))  # Only the later one can be kept.
    stage.says(carol, Unsub(users=["bob", "dan"]))
    stage.other.loads = stage.replica.is_there = False
    stage.passes(KNOBS.interest_linger_ms + 1_000)
    effects = stage.says(carol, Sub(users=["bob"]))
    effects += stage.hears(stage.replica.says(loaded=[bob])) + stage.ticks()
    shown = [frame.status for frame in told(effects, carol) if isinstance(frame, StatusFrame)]
    assert shown == [UserStatus.ONLINE]
    stage.says(carol, Sub(users=["dan"]))
    stage.says(carol, Unsub(users=["bob", "dan"]))
    stage.passes(KNOBS.interest_linger_ms + 1_000)
    assert bob not in stage.replica.topics
