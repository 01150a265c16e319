"""Notices: when app servers are told of a user, by whom, how often, and under which name."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise

import pytest

from crdt import Row
from presence_actors.core.effects import Notify, Send
from presence_actors.core.events import DeadlineReached, NoticeAnswered, ReplicaEvent
from presence_actors.core.limits import (
    DEAD_NOTICES_MAX,
    NOTICE_ANSWER_MS_MAX,
    NOTICE_RETRY_MS_MAX,
    NOTICE_SPAN_MS_MAX,
)
from presence_actors.core.messages import Beat
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.values import EntryStatus
from tests.unit.core.builders import G0, SHARD, WALL, at, end, entry, intent, unstamped
from tests.unit.core.replica.replica_stage import KNOBS, Said, Stage, attach

OWN = "default/user:alice"
DEBOUNCE = KNOBS.webhook_debounce_ms
ALICE = unstamped(entry("alice", topic=OWN))


class Speaker(Stage):
    """The only replica of its shard, and what it tells app servers."""

    def __init__(self) -> None:
        #: How far its wall clock is wrong.
        self.ahead_ms = 0
        super().__init__(speaks=True)
        self.hears(G0, attach())

    def happens(self, event: ReplicaEvent, *, wall: int | None = None) -> Said:
        """One event, now."""
        assert wall is None
        return super().happens(event, wall=WALL + self.at + self.ahead_ms)

    def writes(self, *rows: Row) -> None:
        """A gateway writes; the time of gathering passes."""
        self.operates(*rows)

    def waits(self, span_ms: int) -> list[Notify]:
        """What is told within this time, while the gateway beats."""
        before = len(self.told)
        end_at = self.at + span_ms
        while self.at < end_at:
            self.hears(G0, Beat(G0, self.node, {SHARD: 1}))
            self.passes(min(end_at, self.at + KNOBS.gateway_beat_ms))
        return self.told[before:]

    def answers(self, notify: Notify, *, taken: bool = True, reason: str = "") -> None:
        """The receiver answers."""
        self.happens(NoticeAnswered(SHARD, notify.id, taken=taken, reason=reason))


def test_a_user_who_comes_and_stays_is_told_of_once() -> None:
    """After the time of debouncing; the answer settles it."""
    stage = Speaker()
    stage.writes(ALICE)
    assert stage.waits(DEBOUNCE - 100) == []
    (notice,) = stage.waits(200)
    assert (notice.user, notice.namespace, notice.status, notice.previous) == (
        "alice",
        "default",
        "online",
        "offline",
    )
    assert notice.number == notice.at // 1_000
    stage.answers(notice)
    assert stage.waits(60_000) == []


def test_who_flickers_is_not_told_of() -> None:
    """A return within the time of debouncing never happened; nor what does not change the fold."""
    stage = Speaker()
    stage.writes(ALICE)
    stage.writes(unstamped(end(ALICE, written=2)))
    assert stage.waits(3 * DEBOUNCE) == []


def test_each_change_that_lasts_has_a_number_of_its_own() -> None:
    """And says what was told before."""
    stage = Speaker()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    stage.answers(first)
    stage.operates(durable=[unstamped(intent("alice", status="dnd"))])
    (second,) = stage.waits(DEBOUNCE + 100)
    stage.answers(second)
    assert (second.previous, second.status) == ("online", "dnd")
    assert second.number > first.number
    assert first.id != second.id
    assert second.at >= first.at


@pytest.mark.parametrize("ahead_ms", [0, -1_500, 1_500])
def test_a_choice_that_ends_by_itself_is_told_of(ahead_ms: int) -> None:
    """Nobody writes anything then. It ends when the clock says so, also if that was set."""
    stage = Speaker()
    stage.writes(ALICE)
    until = stage.at + 20_000
    stage.operates(durable=[unstamped(intent("alice", status="dnd", until=until))])
    (first,) = stage.waits(DEBOUNCE + 100)
    stage.answers(first)
    stage.ahead_ms = ahead_ms
    assert stage.waits(until - ahead_ms - stage.at - 500) == []
    (second,) = stage.waits(DEBOUNCE + 1_000)
    assert (first.status, second.status) == ("dnd", "online")


def test_what_is_not_taken_is_tried_again_later_and_later() -> None:
    """Under the same id, with distances that double up to a limit."""
    stage = Speaker()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    times = []
    notice = first
    for _ in range(6):
        stage.answers(notice, taken=False, reason="503")
        began = stage.at
        while not (again := stage.waits(250)):
            pass
        (notice,) = again
        times.append(stage.at - began)
        assert notice.id == first.id
    assert all(later > 1.5 * earlier for earlier, later in pairwise(times))


def test_what_changed_meanwhile_is_told_in_its_place() -> None:
    """The old is not told any more, and the receiver can see by the number that it is one."""
    stage = Speaker()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    stage.answers(first, taken=False, reason="503")
    stage.writes(ALICE._replace(status=int(EntryStatus.AWAY)))
    while not (again := stage.waits(250)):
        pass
    (second,) = again
    assert second.number >= first.number
    assert second.status == "away"
    assert second.id != first.id
    stage.answers(second)
    assert stage.waits(60_000) == []


def test_an_answer_that_never_comes_counts_as_a_failure() -> None:
    """Whoever carries notices may lose one; a late answer to it changes nothing."""
    stage = Speaker()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    (again,) = stage.waits(NOTICE_ANSWER_MS_MAX + 2_000)
    assert again.id == first.id
    stage.answers(again)
    stage.answers(again, taken=False)
    assert stage.waits(60_000) == []


def test_a_receiver_that_is_slow_has_taken_it_all_the_same() -> None:
    """Its answer comes when the notice counts as lost, and is to be sent again a moment later."""
    stage = Speaker()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    assert stage.waits(NOTICE_ANSWER_MS_MAX + 100) == []
    stage.answers(first)
    assert stage.waits(60_000) == []


def test_what_is_never_taken_dies_after_days_and_is_kept_for_people_to_see() -> None:
    stage = Speaker()
    stage.writes(ALICE)
    (notice,) = stage.waits(DEBOUNCE + 100)
    attempts = 0
    first_at = stage.at
    while stage.machine.inspect().notices.dead_total == 0:
        attempts += 1
        stage.answers(notice, taken=False, reason="503")
        stage.at += 2 * NOTICE_RETRY_MS_MAX
        stage.happens(DeadlineReached())
    assert stage.at - first_at >= NOTICE_SPAN_MS_MAX
    view = stage.machine.inspect().notices
    assert (view.dead_total, view.failed, view.sent) == (1, attempts, 0)
    (dead,) = view.dead
    assert (dead.user, dead.status, dead.reason) == ("alice", "online", "503")
    assert len(view.dead) <= DEAD_NOTICES_MAX


def test_a_receiver_that_asks_for_time_is_left_alone_for_so_long() -> None:
    stage = Speaker()
    stage.writes(ALICE)
    (notice,) = stage.waits(DEBOUNCE + 100)
    stage.happens(NoticeAnswered(SHARD, notice.id, taken=False, retry_after_ms=60_000))
    stage.writes(unstamped(entry("bob", topic="default/user:bob")))
    assert stage.waits(59_000) == []
    assert {one.user for one in stage.waits(5_000)} == {"alice", "bob"}


def test_a_receiver_that_is_gone_hears_nothing_more() -> None:
    stage = Speaker()
    stage.writes(ALICE)
    (notice,) = stage.waits(DEBOUNCE + 100)
    stage.happens(NoticeAnswered(SHARD, notice.id, taken=False, reason="410", is_gone=True))
    stage.writes(unstamped(end(ALICE, written=2)))
    assert stage.waits(10 * NOTICE_ANSWER_MS_MAX) == []
    assert [dead.reason for dead in stage.machine.inspect().notices.dead] == ["410"]


def test_a_replica_that_is_not_asked_to_tells_nobody() -> None:
    """Nor writes any record."""
    stage = Stage()
    stage.hears(G0, attach())
    stage.operates(ALICE)
    assert stage.machine.inspect().notices is None
    assert _kinds(stage.machine, stage.at + 2 * DEBOUNCE) <= {Send}


def _kinds(machine: ReplicaMachine, until: int) -> set[type]:
    kinds: set[type] = set()
    woken: Callable[[], int] = machine.deadline
    while woken() <= until:
        kinds |= {type(effect) for effect in machine.handle(DeadlineReached(), at(woken()))}
    return kinds
