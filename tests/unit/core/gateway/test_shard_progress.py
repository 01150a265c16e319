"""What a gateway has seen of a shard, from replicas of which one may be behind another."""

from __future__ import annotations

from crdt import Origin, Row, Rows, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.gateway.shard_progress import ShardProgress
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Changed
from presence_actors.core.vocabulary import Quality, Snap, Sub, ViewFrame
from tests.unit.core.builders import LOBBY, W0, entry, stamp
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, told

OTHER = Topic("default/room:other")
EMPTY = Rows.empty()
WRITTEN = WallMs(stamp_wall(stamp(5)))


def news(
    *origins: Origin,
    upto: int = 5,
    rows: tuple[Row, ...] = (),
    anew: bool = False,
    more: bool = False,
) -> Changed:
    """A replica has seen this much of these."""
    seen = VersionVector(dict.fromkeys(origins or (Origin(W0),), stamp(upto)))
    topics = [LOBBY] if anew else []
    return Changed(
        Rows.of(rows), EMPTY, (seen, seen), [], EMPTY, None, full_resync=topics, more=more
    )


def taken(*told: Changed) -> ShardProgress:
    """The first replica has told all this."""
    seen = ShardProgress()
    seen.begin(1)
    for changed in told:
        seen.take(changed)
    return seen


def test_vectors_hold_when_the_last_part_has_come() -> None:
    """Whoever went on from an earlier one would miss the rest for ever."""
    seen = taken(news(upto=3), news(upto=5, more=True))
    assert seen.vectors[0] == seen.vectors[1] == VersionVector({Origin(W0): stamp(3)})
    seen.take(news(upto=5))
    assert seen.vectors[0] == seen.vectors[1] == VersionVector({Origin(W0): stamp(5)})


def test_the_keys_of_all_parts_count_together() -> None:
    """Until the first of the next ones, or another replica speaks."""
    alice, bob, carol = (entry(user) for user in ("alice", "bob", "carol"))
    seen = taken(news(rows=(alice,), more=True), news(rows=(bob,), anew=True))
    assert seen.received_keys == {alice.key, bob.key}
    seen.take(news(rows=(carol,), more=True))
    assert seen.received_keys == {carol.key}
    seen.begin(2)
    seen.take(news(rows=(bob,), anew=True))
    assert seen.received_keys == {bob.key}


def test_a_topic_from_a_replica_that_is_behind_is_partial_until_that_has_caught_up() -> None:
    """Another one showed us to have seen more, of topics that we did not ask it for."""
    seen = taken(news(upto=5))
    seen.note_loaded(LOBBY, known=False)
    seen.begin(2)
    seen.take(news(upto=3))
    for topic, known in ((LOBBY, True), (OTHER, False)):
        seen.note_loaded(topic, known=known)
    assert [seen.is_partial(topic) for topic in (LOBBY, OTHER)] == [False, True]
    seen.take(news(upto=5))
    assert not seen.is_partial(OTHER)


def test_a_topic_that_came_before_the_last_part_may_be_partial_too() -> None:
    """Each part says how far the replica is, even if that does not hold for us yet."""
    seen = taken(news(upto=5))
    seen.begin(2)
    seen.take(news(upto=3, more=True))
    seen.note_loaded(OTHER, known=False)
    assert seen.is_partial(OTHER)
    seen.take(news(upto=5, more=True))
    assert seen.is_partial(OTHER)
    seen.take(news(upto=5))
    assert not seen.is_partial(OTHER)


def test_a_partial_topic_stays_so_until_the_next_replica_has_told_all_of_it() -> None:
    """That it has caught up says nothing of a topic that it has not been asked for yet."""
    seen = taken(news(upto=5))
    seen.begin(2)
    seen.take(news(upto=3))
    seen.note_loaded(OTHER, known=False)
    seen.begin(3)
    seen.take(news(upto=6))
    assert seen.is_partial(OTHER)
    seen.note_loaded(OTHER, known=True)
    assert not seen.is_partial(OTHER)


def test_a_dead_life_that_the_replica_does_not_know_is_forgotten_after_a_time() -> None:
    """Not before, and not if the replica has heard of it meanwhile; nor one that may live."""
    old, new, far = Origin("a/w1/1"), Origin("a/w1/2"), Origin("b/w0/1")
    seen = taken(news(old, far), news(new))
    assert seen.take_forgotten(WallMs(WRITTEN - 1)) == []
    seen.take(news(new))
    assert seen.take_forgotten(WRITTEN) == [old]
    assert seen.take_forgotten(WRITTEN) == []
    for said in (news(old, new), news(new), news(old, new)):
        seen.take(said)
    assert seen.take_forgotten(WRITTEN) == []


def test_nobody_is_shown_a_partial_room_before_the_next_replica_has_told_it() -> None:
    """It could be older than what its watcher had seen."""
    stage, watchers = Stage(), list[ConnectionId]()
    for loads in (True, False):  # The second one has yet to hear what the first one wrote.
        stage.passes(KNOBS.gateway_beat_ms)
        stage.other.is_there, stage.other.loads, stage.replica.is_there = True, loads, False
        stage.passes(3 * KNOBS.peer_silence_ms)
        watchers.append(stage.enters(f"carol{len(watchers)}"))
        stage.says(watchers[-1], Sub(topics=["room:lobby"]))
    (waiting,) = told(stage.passes(KNOBS.snapshot_wait_ms), watchers[-1])
    assert isinstance(waiting, ViewFrame)
    assert waiting.quality == Quality.STARTING
    stage.hears(stage.replica.says(loaded=[LOBBY]))
    assert [type(message) for message in told(stage.ticks(), watchers[-1])] == [ViewFrame, Snap]
