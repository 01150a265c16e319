"""When the changes of a topic are published, and the delay after a burst."""

import pytest

from crdt import Row
from presence_actors.config import Knobs
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.schedule import PublishSchedule
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.limits import BURST_DELAY_MS, BURST_ENTRIES
from presence_actors.core.shared.lease import NEVER
from presence_actors.core.vocabulary import Diff, Leave, Snap, Sub
from tests.unit.core.builders import G0, G1, LOBBY, at, entry
from tests.unit.core.gateway.gateway_stage import Stage, only

OFFICE = Topic("default/room:office")
DELAY_MS = 20


class Schedule(PublishSchedule):
    """A schedule with the default settings, and the views of two rooms."""

    def __init__(self) -> None:
        super().__init__(Context(G0, Knobs(gateway_tick_ms=DELAY_MS), at(0)))
        self.lobby, self.office = RoomView(LOBBY, 0), RoomView(OFFICE, 0)

    def when(self, instant: int) -> Schedule:
        self._context.now = at(instant)
        return self


def leaves(count: int) -> Diff:
    """Return a diff with this many leaves."""
    return Diff(topic="room:lobby", leaves=[Leave(ref="0", key="bob", reason="left")] * count)


def test_joins_and_updates_are_published_together_on_the_next_tick() -> None:
    """Each topic appears once, in the order of its first change."""
    schedule = Schedule()
    assert [*schedule.when(0).take()] == []
    schedule.when(1).add(schedule.office, soon=True)
    schedule.when(3).add(schedule.lobby, soon=True)
    schedule.when(4).add(schedule.office, soon=True)
    assert (schedule.timer.at, OFFICE in schedule.due) == (1, True)
    assert ([*schedule.when(4).take()], schedule.timer.at) == ([OFFICE, LOBBY], NEVER)
    assert OFFICE not in schedule.due


def test_a_delayed_topic_does_not_delay_another_one() -> None:
    schedule = Schedule()
    schedule.when(1).add(schedule.lobby)
    schedule.when(2).add(schedule.office, soon=True)
    assert ([*schedule.when(2).take()], schedule.timer.at) == ([OFFICE], 1 + DELAY_MS)


@pytest.mark.parametrize("join_at", [None, 1_000, 1_002])
def test_a_leave_waits_even_with_a_join_before_or_after_it(join_at: int | None) -> None:
    """A change that undoes it may be in flight, and then neither is published."""
    schedule = Schedule()
    for instant in sorted({1_001, join_at or 1_001}):
        schedule.when(instant).add(schedule.lobby, soon=instant == join_at)
    assert [*schedule.when(1_000 + DELAY_MS).take()] == []
    assert [*schedule.when(1_001 + DELAY_MS).take()] == [LOBBY]


def test_a_room_with_constant_leaves_is_still_published() -> None:
    """Only the first leave after a publication delays the room."""
    schedule = Schedule()
    published: list[int] = []
    for now in range(3 * DELAY_MS + 1):
        published += [now for _ in schedule.when(now).take()]
        schedule.when(now).add(schedule.lobby)
    assert published == [DELAY_MS, 2 * DELAY_MS, 3 * DELAY_MS]


@pytest.mark.parametrize(
    ("entries", "changed_at", "due"),
    [
        (BURST_ENTRIES - 1, 1, DELAY_MS),
        (BURST_ENTRIES - 1, DELAY_MS + 1, DELAY_MS + 1),
        (BURST_ENTRIES, 1, BURST_DELAY_MS),
        (BURST_ENTRIES, BURST_DELAY_MS + 1, BURST_DELAY_MS + 1),
    ],
)
def test_a_room_rests_after_a_diff_and_longer_after_a_burst(
    entries: int, changed_at: int, due: int
) -> None:
    schedule = Schedule()
    schedule.when(0).note_published(schedule.lobby, leaves(entries))
    schedule.when(changed_at).add(schedule.lobby, soon=True)
    assert ([*schedule.when(due - 1).take()], [*schedule.when(due).take()]) == ([], [LOBBY])


def test_a_dropped_topic_is_not_published_and_leaves_no_deadline() -> None:
    schedule = Schedule()
    schedule.when(1).add(schedule.lobby)
    schedule.drop(LOBBY)
    assert ([*schedule.when(1 + DELAY_MS).take()], schedule.timer.at) == ([], NEVER)


def test_an_overdue_subscriber_does_not_wait_for_the_cooldown() -> None:
    """Otherwise it would get no frame that explains the delay."""
    schedule = Schedule()
    schedule.when(0).note_published(schedule.lobby, leaves(BURST_ENTRIES))
    schedule.when(1).add(schedule.lobby)
    assert ([*schedule.when(1 + DELAY_MS).take()], schedule.timer.at) == ([], BURST_DELAY_MS)
    schedule.when(50).hurry(LOBBY)
    schedule.when(50).add(schedule.lobby)
    assert [*schedule.when(50).take()] == [LOBBY]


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
    assert joined(only(stage.passes(0), carol)) == BURST_ENTRIES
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
    stage.passes(0)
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
