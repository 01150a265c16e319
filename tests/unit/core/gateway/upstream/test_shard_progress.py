"""A gateway's progress in a shard, when one replica may be behind another."""

from crdt import Origin, Row, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.gateway.upstream.shard import ShardProgress
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Changed
from presence_actors.core.vocabulary import Quality, Snap, Sub, ViewFrame
from tests.unit.core.builders import LOBBY, SHARD, W0, entry, stamp
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, told

OTHER = Topic("default/room:other")
WRITTEN = WallMs(stamp_wall(stamp(5)))


def changes(
    *origins: Origin,
    upto: int = 5,
    rows: tuple[Row, ...] = (),
    full_resync: bool = False,
    more: bool = False,
) -> Changed:
    """Return a message with vectors that cover these origins up to `upto`."""
    progress = VersionVector(dict.fromkeys(origins or (Origin(W0),), stamp(upto)))
    topics = [LOBBY] if full_resync else []
    return Changed(SHARD, (progress, progress), list(rows), full_resync=topics, more=more)


def taken(*messages: Changed) -> ShardProgress:
    """Return the progress after these messages from the first replica."""
    progress = ShardProgress()
    progress.begin(1)
    for changed in messages:
        progress.take(changed)
    return progress


def test_vectors_hold_when_the_last_part_has_come() -> None:
    """A client that resumed from an earlier part would miss the rest forever."""
    progress = taken(changes(upto=3), changes(upto=5, more=True))
    assert progress.vectors[0] == progress.vectors[1] == VersionVector({Origin(W0): stamp(3)})
    progress.take(changes(upto=5))
    assert progress.vectors[0] == progress.vectors[1] == VersionVector({Origin(W0): stamp(5)})


def test_the_keys_of_all_parts_count_together() -> None:
    """The next batch or a new attachment resets the keys."""
    alice, bob, carol = (entry(user) for user in ("alice", "bob", "carol"))
    progress = taken(changes(rows=(alice,), more=True), changes(rows=(bob,), full_resync=True))
    assert progress.received_keys == {alice.key, bob.key}
    progress.take(changes(rows=(carol,), more=True))
    assert progress.received_keys == {carol.key}
    progress.begin(2)
    progress.take(changes(rows=(bob,), full_resync=True))
    assert progress.received_keys == {bob.key}


def test_a_topic_from_a_replica_that_is_behind_is_partial_until_that_has_caught_up() -> None:
    """The vectors come from a replica that was further ahead, but never sent this topic."""
    progress = taken(changes(upto=5))
    progress.note_loaded(LOBBY, incremental=False)
    progress.begin(2)
    progress.take(changes(upto=3))
    for topic, incremental in ((LOBBY, True), (OTHER, False)):
        progress.note_loaded(topic, incremental=incremental)
    assert [progress.is_partial(topic) for topic in (LOBBY, OTHER)] == [False, True]
    progress.take(changes(upto=5))
    assert not progress.is_partial(OTHER)


def test_a_topic_that_came_before_the_last_part_may_be_partial_too() -> None:
    """Each part has the replica's vectors, even though they are not merged yet."""
    progress = taken(changes(upto=5))
    progress.begin(2)
    progress.take(changes(upto=3, more=True))
    progress.note_loaded(OTHER, incremental=False)
    assert progress.is_partial(OTHER)
    progress.take(changes(upto=5, more=True))
    assert progress.is_partial(OTHER)
    progress.take(changes(upto=5))
    assert not progress.is_partial(OTHER)


def test_a_topic_stays_partial_until_the_next_replica_has_sent_it() -> None:
    """An up-to-date replica completes only the topics that were requested from it."""
    progress = taken(changes(upto=5))
    progress.begin(2)
    progress.take(changes(upto=3))
    progress.note_loaded(OTHER, incremental=False)
    progress.begin(3)
    progress.take(changes(upto=6))
    assert progress.is_partial(OTHER)
    progress.note_loaded(OTHER, incremental=True)
    assert not progress.is_partial(OTHER)


def test_a_dead_incarnation_that_the_replica_lacks_is_forgotten_after_a_time() -> None:
    """It is kept if the replica learns of it in the meantime, or if it may be alive."""
    old, new, far = Origin("a/w1/1"), Origin("a/w1/2"), Origin("b/w0/1")
    progress = taken(changes(old, far), changes(new))
    assert progress.take_forgotten(WallMs(WRITTEN - 1)) == []
    progress.take(changes(new))
    assert progress.take_forgotten(WRITTEN) == [old]
    assert progress.take_forgotten(WRITTEN) == []
    for said in (changes(old, new), changes(new), changes(old, new)):
        progress.take(said)
    assert progress.take_forgotten(WRITTEN) == []


def test_a_dead_incarnation_that_no_vector_has_is_forgotten_with_its_forwarded_entries() -> None:
    old, new, far = Origin("a/w1/1"), Origin("a/w1/2"), Origin("b/w0/1")
    progress = taken(changes(new))
    rows = [entry()._replace(origin=origin, stamp=stamp(5)) for origin in (old, far)]
    progress.note_uncovered(rows, progress.vectors[0])
    assert progress.take_forgotten(WallMs(WRITTEN - 1)) == []
    assert progress.take_forgotten(WRITTEN) == [old]


def test_a_partial_room_has_no_snapshot_until_the_next_replica_has_sent_it() -> None:
    """The snapshot could be older than the subscriber's state."""
    stage, watchers = Stage(), list[ConnectionId]()
    for loads in (True, False):  # The second replica lacks the writes of the first.
        stage.passes(KNOBS.gateway_beat_ms)
        stage.other.is_there, stage.other.loads, stage.replica.is_there = True, loads, False
        stage.passes(3 * KNOBS.peer_silence_ms)
        watchers.append(stage.enters(f"carol{len(watchers)}"))
        stage.says(watchers[-1], Sub(topics=["room:lobby"]))
    (waiting,) = told(stage.passes(KNOBS.snapshot_wait_ms), watchers[-1])
    assert isinstance(waiting, ViewFrame)
    assert waiting.quality == Quality.STARTING
    stage.hears(stage.replica.says(loaded=[LOBBY, "default/user:carol1"]))
    assert [type(message) for message in told(stage.ticks(), watchers[-1])] == [ViewFrame, Snap]
