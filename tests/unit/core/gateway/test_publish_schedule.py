"""Batching of changes into ticks, and the cooldown of busy rooms."""

from __future__ import annotations

import pytest

from crdt import Row
from presence_actors.core.gateway.publish_schedule import PublishSchedule
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import BURST_DELAY_MS, BURST_ENTRIES
from presence_actors.core.vocabulary import Diff, Snap, Sub
from tests.unit.core.builders import G1, LOBBY, entry
from tests.unit.core.gateway.gateway_stage import Stage, only

OFFICE = Topic("default/room:office")
BATCH_MS = 5
COOLDOWN_MS = 20


def new_schedule() -> PublishSchedule:
    """Return a schedule with the default settings."""
    return PublishSchedule(batch_ms=BATCH_MS, cooldown_ms=COOLDOWN_MS)


def test_changed_topics_tick_together() -> None:
    """The first change sets the time."""
    schedule = new_schedule()
    assert schedule.take(Instant(0)) == []
    schedule.add(OFFICE, Instant(0), soon=True)
    schedule.add(LOBBY, Instant(3), soon=True)
    schedule.add(OFFICE, Instant(4), soon=True)
    assert (schedule.at, schedule.take(Instant(BATCH_MS - 1))) == (BATCH_MS, [])
    assert (schedule.take(Instant(BATCH_MS)), schedule.at) == ([OFFICE, LOBBY], None)


def test_a_busy_topic_is_batched_without_delaying_a_quiet_one() -> None:
    """Each frame goes to all subscribers, however many changes it contains."""
    schedule = new_schedule()
    told: list[tuple[int, Topic]] = []
    for now in range(3 * COOLDOWN_MS):
        told += [(now, topic) for topic in schedule.take(Instant(now))]
        schedule.add(LOBBY, Instant(now), soon=True)
        if now == COOLDOWN_MS + BATCH_MS + 2:
            schedule.add(OFFICE, Instant(now), soon=True)
    assert [now for now, topic in told if topic == LOBBY] == [5, 25, 45]
    assert [now for now, topic in told if topic == OFFICE] == [COOLDOWN_MS + 2 * BATCH_MS + 2]


@pytest.mark.parametrize("told_at", [None, 0, 990])
def test_a_leave_waits_for_the_cooldown(told_at: int | None) -> None:
    """A change that undoes it may be in flight, and then neither is published."""
    schedule = new_schedule()
    if told_at is not None:
        schedule.add(LOBBY, Instant(told_at - BATCH_MS), soon=True)
        assert schedule.take(Instant(told_at)) == [LOBBY]
    schedule.add(LOBBY, Instant(1_000), soon=True)
    schedule.add(LOBBY, Instant(1_001))
    due = 1_001 + COOLDOWN_MS if told_at != 990 else 990 + COOLDOWN_MS
    assert schedule.take(Instant(due - 1)) == []
    assert schedule.take(Instant(due)) == [LOBBY]


def test_a_late_gateway_batches_for_longer() -> None:
    """Topics cost less when they tick together."""
    schedule = new_schedule()
    schedule.add(LOBBY, Instant(0), soon=True)
    assert schedule.take(Instant(2 * BATCH_MS)) == [LOBBY]
    schedule.add(OFFICE, Instant(100), soon=True)
    assert schedule.at == 100 + COOLDOWN_MS
    assert schedule.take(Instant(100 + COOLDOWN_MS)) == [OFFICE]
    schedule.add(OFFICE, Instant(200), soon=True)
    assert schedule.at == 200 + BATCH_MS


def test_an_overdue_subscriber_does_not_wait_for_the_cooldown() -> None:
    """Otherwise it would get no frame that explains the delay."""
    schedule = new_schedule()
    schedule.note_published(LOBBY, BURST_ENTRIES, Instant(0))
    schedule.add(LOBBY, Instant(1))
    assert (schedule.take(Instant(BATCH_MS + 1)), schedule.at) == ([], BURST_DELAY_MS)
    schedule.hurry(LOBBY, Instant(50))
    assert schedule.take(Instant(50)) == [LOBBY]


def watcher(stage: Stage, *rooms: str) -> ConnectionId:
    """Connect a subscriber that has received the snapshots of these rooms."""
    carol = stage.enters("carol", session=f"c{stage.connections}")
    stage.says(carol, Sub(topics=[f"room:{room}" for room in rooms]))
    stage.ticks()
    return carol


def come(stage: Stage, *rows: Row) -> None:
    """Deliver rows from another gateway in one segment."""
    stage.hears(stage.replica.says(*(stage.replica.stamped(row) for row in rows)))


def crowd(count: int, *, first: int = 0, mood: int = 0) -> list[Row]:
    """Return entries in the lobby."""
    numbers = range(first, first + count)
    return [entry(f"u{number}", holder=G1, meta={"mood": mood}) for number in numbers]


def joined(message: object) -> int:
    """Return the number of joins in a diff."""
    assert isinstance(message, Diff)
    return len(message.joins)


def test_many_joins_start_a_long_cooldown() -> None:
    """If 300 users join within a moment, every tick would send a frame to hundreds of them."""
    stage = Stage()
    carol = watcher(stage, "lobby")
    come(stage, *crowd(BURST_ENTRIES))
    assert joined(only(stage.ticks(), carol)) == BURST_ENTRIES
    come(stage, *crowd(1, first=100))
    assert stage.passes(BURST_DELAY_MS // 2) == []
    come(stage, *crowd(1, first=101))
    assert joined(only(stage.passes(BURST_DELAY_MS // 2), carol)) == 2
    # The cooldown is short again once few users join.
    come(stage, *crowd(1, first=102))
    assert joined(only(stage.ticks(), carol)) == 1


def test_many_updates_start_no_long_cooldown() -> None:
    """A status change is not delayed because many others happen with it."""
    stage = Stage()
    carol = watcher(stage, "lobby")
    come(stage, *crowd(BURST_ENTRIES))
    stage.ticks()
    stage.passes(BURST_DELAY_MS)
    for mood in (1, 2):
        come(stage, *crowd(BURST_ENTRIES, mood=mood))
        told = only(stage.ticks(), carol)
        assert isinstance(told, Diff)
        assert len(told.updates) == BURST_ENTRIES


def test_other_rooms_do_not_wait_for_a_busy_one() -> None:
    """Each room has its own cooldown."""
    stage = Stage()
    carol = watcher(stage, "lobby", "office")
    come(stage, *crowd(BURST_ENTRIES))
    stage.ticks()
    come(stage, *crowd(1, first=100))
    come(stage, entry("bob", topic=OFFICE, holder=G1))
    told = only(stage.ticks(), carol)
    assert isinstance(told, Diff)
    assert (told.topic, joined(told)) == ("room:office", 1)


def test_a_new_subscriber_of_a_busy_room_is_served_on_its_next_tick() -> None:
    """All subscribers of a room continue from the same state."""
    stage = Stage()
    watcher(stage, "lobby")
    come(stage, *crowd(BURST_ENTRIES))
    stage.ticks()
    dave = stage.enters("dave")
    stage.says(dave, Sub(topics=["room:lobby"]))
    assert isinstance(only(stage.passes(BURST_DELAY_MS), dave), Snap)
