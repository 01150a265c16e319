"""When subscribers are told: together, and less often of rooms into which many come at once."""

from __future__ import annotations

import pytest

from crdt import Row
from presence_actors.core.gateway.publish_schedule import PublishSchedule
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import CROWD_ENTRIES, CROWD_REST_MS
from presence_actors.core.vocabulary import Diff, Snap, Sub
from tests.unit.core.builders import G1, LOBBY, entry
from tests.unit.core.gateway.gateway_stage import Stage, only

OFFICE = Topic("default/room:office")
GATHER_MS = 5
REST_MS = 20


def new_ticks() -> PublishSchedule:
    """Ticks as by default."""
    return PublishSchedule(gather_ms=GATHER_MS, rest_ms=REST_MS)


def test_topics_with_news_are_told_of_together_after_a_moment() -> None:
    """The first that has some says when."""
    ticks = new_ticks()
    assert ticks.take(Instant(0)) == []
    ticks.add(OFFICE, Instant(0), soon=True)
    ticks.add(LOBBY, Instant(3), soon=True)
    ticks.add(OFFICE, Instant(4), soon=True)
    assert (ticks.at, ticks.take(Instant(GATHER_MS - 1))) == (GATHER_MS, [])
    assert (ticks.take(Instant(GATHER_MS)), ticks.at) == ([OFFICE, LOBBY], None)


def test_a_busy_topic_gathers_between_its_frames_and_a_quiet_one_does_not_wait_for_it() -> None:
    """Each frame goes to all who watch the topic, however many changes are in it."""
    ticks = new_ticks()
    told: list[tuple[int, Topic]] = []
    for now in range(3 * REST_MS):
        told += [(now, topic) for topic in ticks.take(Instant(now))]
        ticks.add(LOBBY, Instant(now), soon=True)
        if now == REST_MS + GATHER_MS + 2:
            ticks.add(OFFICE, Instant(now), soon=True)
    assert [now for now, topic in told if topic == LOBBY] == [5, 25, 45]
    assert [now for now, topic in told if topic == OFFICE] == [REST_MS + 2 * GATHER_MS + 2]


@pytest.mark.parametrize("told_at", [None, 0, 990])
def test_an_end_is_not_told_at_once(told_at: int | None) -> None:
    """What takes it back may be on its way, and neither is told then."""
    ticks = new_ticks()
    if told_at is not None:
        ticks.add(LOBBY, Instant(told_at - GATHER_MS), soon=True)
        assert ticks.take(Instant(told_at)) == [LOBBY]
    ticks.add(LOBBY, Instant(1_000), soon=True)
    ticks.add(LOBBY, Instant(1_001))
    due = 1_001 + REST_MS if told_at != 990 else 990 + REST_MS
    assert ticks.take(Instant(due - 1)) == []
    assert ticks.take(Instant(due)) == [LOBBY]


def test_a_gateway_that_is_late_gathers_longer() -> None:
    """Topics that are told of together cost less, and it has no time for more."""
    ticks = new_ticks()
    ticks.add(LOBBY, Instant(0), soon=True)
    assert ticks.take(Instant(2 * GATHER_MS)) == [LOBBY]
    ticks.add(OFFICE, Instant(100), soon=True)
    assert ticks.at == 100 + REST_MS
    assert ticks.take(Instant(100 + REST_MS)) == [OFFICE]
    ticks.add(OFFICE, Instant(200), soon=True)
    assert ticks.at == 200 + GATHER_MS


def test_who_has_waited_long_enough_does_not_wait_for_a_busy_room() -> None:
    """It would not know why nothing comes."""
    ticks = new_ticks()
    ticks.note_published(LOBBY, CROWD_ENTRIES, Instant(0))
    ticks.add(LOBBY, Instant(1))
    assert (ticks.take(Instant(GATHER_MS + 1)), ticks.at) == ([], CROWD_REST_MS)
    ticks.hurry(LOBBY, Instant(50))
    assert ticks.take(Instant(50)) == [LOBBY]


def watcher(stage: Stage, *rooms: str) -> ConnectionId:
    """Somebody who has seen that nobody is there."""
    carol = stage.enters("carol", session=f"c{stage.connections}")
    stage.says(carol, Sub(topics=[f"room:{room}" for room in rooms]))
    stage.ticks()
    return carol


def come(stage: Stage, *rows: Row) -> None:
    """These come at another gateway, all at once."""
    stage.hears(stage.replica.says(*(stage.replica.stamped(row) for row in rows)))


def crowd(count: int, *, first: int = 0, mood: int = 0) -> list[Row]:
    """People in the lobby."""
    numbers = range(first, first + count)
    return [entry(f"u{number}", holder=G1, meta={"mood": mood}) for number in numbers]


def joined(message: object) -> int:
    """How many a diff has join."""
    assert isinstance(message, Diff)
    return len(message.joins)


def test_a_room_into_which_many_come_gathers_longer_before_its_next_frame() -> None:
    """With 300 who come within a moment, each frame of a tick would go to hundreds."""
    stage = Stage()
    carol = watcher(stage, "lobby")
    come(stage, *crowd(CROWD_ENTRIES))
    assert joined(only(stage.ticks(), carol)) == CROWD_ENTRIES
    come(stage, *crowd(1, first=100))
    assert stage.passes(CROWD_REST_MS // 2) == []
    come(stage, *crowd(1, first=101))
    assert joined(only(stage.passes(CROWD_REST_MS // 2), carol)) == 2
    # And as ever, once few come.
    come(stage, *crowd(1, first=102))
    assert joined(only(stage.ticks(), carol)) == 1


def test_a_room_in_which_many_change_is_told_of_at_each_tick() -> None:
    """Nobody waits for a status because others have one, too; found by `make bench`."""
    stage = Stage()
    carol = watcher(stage, "lobby")
    come(stage, *crowd(CROWD_ENTRIES))
    stage.ticks()
    stage.passes(CROWD_REST_MS)
    for mood in (1, 2):
        come(stage, *crowd(CROWD_ENTRIES, mood=mood))
        told = only(stage.ticks(), carol)
        assert isinstance(told, Diff)
        assert len(told.updates) == CROWD_ENTRIES


def test_other_rooms_do_not_wait_for_a_busy_one() -> None:
    """Each has its own time."""
    stage = Stage()
    carol = watcher(stage, "lobby", "office")
    come(stage, *crowd(CROWD_ENTRIES))
    stage.ticks()
    come(stage, *crowd(1, first=100))
    come(stage, entry("bob", topic=OFFICE, holder=G1))
    told = only(stage.ticks(), carol)
    assert isinstance(told, Diff)
    assert (told.topic, joined(told)) == ("room:office", 1)


def test_who_opens_a_busy_room_sees_it_with_its_next_frame() -> None:
    """All who watch a room go on from the same picture."""
    stage = Stage()
    watcher(stage, "lobby")
    come(stage, *crowd(CROWD_ENTRIES))
    stage.ticks()
    dave = stage.enters("dave")
    stage.says(dave, Sub(topics=["room:lobby"]))
    assert isinstance(only(stage.passes(CROWD_REST_MS), dave), Snap)
