"""Tests the debouncing, numbering and retrying of webhook notifications."""

from collections.abc import Callable
from itertools import pairwise

import pytest
from msgspec.structs import replace

from crdt import Row
from presence_actors.core.effects import Notify, Send
from presence_actors.core.entries import EntryStatus
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    NoticeAnswered,
    ReplicaEvent,
)
from presence_actors.core.limits import (
    NOTIFICATION_ANSWER_MS_MAX,
    NOTIFICATION_RETRY_MS_MAX,
)
from presence_actors.core.messages import DURABLE, Worker
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.shared.rules import Marker, marker_row
from presence_actors.core.values import NOTIFIED_KEY, EndValue, decode_notified, encode_value
from tests.unit.core.builders import G0, SHARD, WALL, at, end, entry, intent, unstamped
from tests.unit.core.replica.replica_stage import BEAT, KNOBS, Said, Stage, attach

OWN = "default/user:alice"
DEBOUNCE = KNOBS.webhook_debounce_ms
ALICE = unstamped(entry("alice", topic=OWN))
ONLY_US = [Worker("a/w0", "host of a/w0")]


class Notifier(Stage):
    """The only replica of its shard, with webhooks enabled."""

    def __init__(self) -> None:
        #: How far its wall clock is ahead.
        self.ahead_ms = 0
        super().__init__(speaks=True)
        self.hears(G0, attach())

    def happens(self, event: ReplicaEvent, *, wall: int | None = None) -> Said:
        """Handle one event with the shifted wall clock."""
        assert wall is None
        return super().happens(event, wall=WALL + self.at + self.ahead_ms)

    def writes(self, *rows: Row) -> None:
        """Deliver rows from a gateway."""
        self.operates(*rows)

    def waits(self, span_ms: int) -> list[Notify]:
        """Advance the clock while the gateway beats, and return the notifications sent."""
        before = len(self.told)
        end_at = self.at + span_ms
        while self.at < end_at:
            self.hears(G0, BEAT)
            self.passes(min(end_at, self.at + KNOBS.gateway_beat_ms))
        return self.told[before:]

    def answers(self, notify: Notify, *, taken: bool = True, reason: str = "") -> None:
        """Deliver the receiver's answer."""
        self.happens(NoticeAnswered(SHARD, notify.id, taken=taken, reason=reason))


def test_a_lasting_status_is_notified_once_after_the_debounce() -> None:
    stage = Notifier()
    stage.writes(ALICE)
    assert stage.waits(DEBOUNCE - 100) == []
    (notification,) = stage.waits(200)
    assert (
        notification.user,
        notification.namespace,
        notification.status,
        notification.previous,
    ) == (
        "alice",
        "default",
        "online",
        "offline",
    )
    assert notification.number == notification.at // 1_000
    stage.answers(notification)
    assert stage.waits(60_000) == []


def test_a_change_undone_within_the_debounce_is_not_notified() -> None:
    stage = Notifier()
    stage.writes(ALICE)
    stage.writes(unstamped(end(ALICE, written=2)))
    assert stage.waits(3 * DEBOUNCE) == []


@pytest.mark.parametrize(("reason", "statuses"), [("left", ["offline"]), ("replaced", [])])
def test_an_ephemeral_user_that_has_moved_gets_time_to_reappear(reason, statuses) -> None:
    """No last-seen record has the reason."""
    stage = in_a_silence()
    stage.writes(ALICE._replace(status=0, value=encode_value(EndValue(reason, ephemeral=True))))
    assert [one.status for one in stage.waits(DEBOUNCE + 100)] == statuses


def test_each_change_that_lasts_has_a_number_of_its_own() -> None:
    """Each notification also carries the previous status."""
    stage = Notifier()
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
def test_the_expiry_of_an_intent_is_notified(ahead_ms: int) -> None:
    """No row is written at expiry. It follows the wall clock, even if that was set."""
    stage = Notifier()
    stage.writes(ALICE)
    until = stage.at + 20_000
    stage.operates(durable=[unstamped(intent("alice", status="dnd", until=until))])
    (first,) = stage.waits(DEBOUNCE + 100)
    stage.answers(first)
    stage.ahead_ms = ahead_ms
    assert stage.waits(until - ahead_ms - stage.at - 500) == []
    (second,) = stage.waits(DEBOUNCE + 1_000)
    assert (first.status, second.status) == ("dnd", "online")


def test_a_failed_notification_is_retried_with_backoff() -> None:
    """The id stays the same, and the delay doubles up to a limit."""
    stage = Notifier()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    times = []
    notification = first
    for _ in range(6):
        stage.answers(notification, taken=False, reason="503")
        began = stage.at
        while not (again := stage.waits(250)):
            pass
        (notification,) = again
        times.append(stage.at - began)
        assert notification.id == first.id
    assert all(later > 1.5 * earlier for earlier, later in pairwise(times))


def test_a_retry_carries_the_current_status() -> None:
    """The old notification is not resent, and the receiver can order the two by number."""
    stage = Notifier()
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
    """The driver may lose a notification. A late failure changes nothing."""
    stage = Notifier()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    (again,) = stage.waits(NOTIFICATION_ANSWER_MS_MAX + 2_000)
    assert again.id == first.id
    stage.answers(again)
    stage.answers(again, taken=False)
    assert stage.waits(60_000) == []


def test_a_late_acceptance_cancels_the_retry() -> None:
    """The answer arrives after the timeout, but before the retry."""
    stage = Notifier()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    assert stage.waits(NOTIFICATION_ANSWER_MS_MAX + 100) == []
    stage.answers(first)
    assert stage.waits(60_000) == []


@pytest.mark.slow
def test_a_notification_that_keeps_failing_is_never_given_up() -> None:
    stage = Notifier()
    stage.writes(ALICE)
    (notification,) = stage.waits(DEBOUNCE + 100)
    for _ in range(attempts := 1_000):
        stage.answers(notification, taken=False, reason="503")
        stage.at += 2 * NOTIFICATION_RETRY_MS_MAX
        stage.happens(DeadlineReached())
    stage.answers(notification)
    view = stage.machine.inspect().notices
    assert (view.failed, view.sent) == (attempts, 1)


def test_a_notification_that_keeps_failing_is_shown_with_its_cause_until_it_is_accepted() -> None:
    stage = Notifier()
    stage.writes(ALICE)
    (notification,) = stage.waits(DEBOUNCE + 100)
    stage.answers(notification, taken=False, reason="status 401")
    assert stage.machine.inspect().notices.failure is None
    stage.waits(5_500)
    assert stage.machine.inspect().notices.failure == "status 401"
    stage.answers(notification)
    assert stage.machine.inspect().notices.failure is None


def test_retry_after_pauses_only_its_notification() -> None:
    stage = Notifier()
    stage.writes(ALICE)
    (notification,) = stage.waits(DEBOUNCE + 100)
    stage.happens(NoticeAnswered(SHARD, notification.id, taken=False, retry_after_ms=60_000))
    stage.writes(unstamped(entry("bob", topic="default/user:bob")))
    (bobs,) = stage.waits(DEBOUNCE + 100)
    stage.answers(bobs)
    assert (bobs.user, stage.waits(55_000)) == ("bob", [])
    assert stage.waits(20_000) == [notification]


def test_a_replica_without_webhooks_sends_no_notifications() -> None:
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


@pytest.mark.parametrize("status", ["online", "offline"])
def test_a_number_that_a_file_has_for_another_status_is_followed_by_a_greater_one(status) -> None:
    stage = Notifier()
    stage.writes(ALICE)
    (first,) = stage.waits(DEBOUNCE + 100)
    stage.answers(first)
    stage.waits(100)
    ours = stage.machine.maps()[DURABLE].get((OWN, "alice", NOTIFIED_KEY))
    theirs = replace(decode_notified(ours.value), status=status, at=first.at - 1)
    filed = ours._replace(stamp=ours.stamp - 1, value=encode_value(theirs))
    stage.machine.adopt([filed], at(stage.at))
    again = [(one.status, one.number) for one in stage.waits(2 * DEBOUNCE + 100)]
    assert again == ([] if status == "online" else [("online", first.number + 1)])


def test_the_last_offline_of_a_forgotten_user_is_retried_and_leaves_no_record() -> None:
    stage = Notifier()
    stage.writes(ALICE)
    (online,) = stage.waits(DEBOUNCE + 100)
    stage.happens(NoticeAnswered(SHARD, online.id, taken=False, retry_after_ms=5_000))
    marker = Marker(WALL + stage.at, b"secret")
    stage.operates(durable=[marker_row("default", "alice", marker, kept_ms=10**9)])
    (last,) = stage.waits(DEBOUNCE + 1_200)
    assert (last.status, last.previous, last.at) == ("offline", "online", marker.at)
    assert last.number > online.number
    stage.answers(last, taken=False)
    assert stage.waits(2_000) == [last]
    stage.answers(last)
    assert stage.waits(3 * DEBOUNCE) == []
    assert not stage.machine.maps()[DURABLE].topic_rows(OWN)


# --- marks


def in_a_silence() -> Notifier:
    """Return a replica that has reported alice as online, and misses another zone."""
    stage = Notifier()
    stage.writes(ALICE)
    stage.answers(*stage.waits(DEBOUNCE + 100))
    stage.happens(ClusterChanged(ONLY_US, zones={"b": [Worker("b/w0", "far away")]}))
    stage.waits(2 * KNOBS.unreachable_after_ms)
    return stage


def leaves(stage: Notifier) -> None:
    stage.writes(unstamped(end(ALICE, written=2)))


def is_forgotten(stage: Notifier) -> None:
    marker = Marker(WALL + stage.at, b"secret")
    stage.operates(durable=[marker_row("default", "alice", marker, kept_ms=10**9)])


@pytest.mark.parametrize("goes", [leaves, is_forgotten])
def test_an_offline_with_a_mark_is_sent_once_and_confirmed_once(goes) -> None:
    stage = in_a_silence()
    goes(stage)
    (marked,) = stage.waits(DEBOUNCE + 100)
    stage.answers(marked)
    assert marked.as_of is not None
    assert stage.waits(5 * DEBOUNCE) == []
    stage.happens(ClusterChanged(ONLY_US))
    (certain,) = stage.waits(KNOBS.peer_silence_ms + 1_000)
    stage.answers(certain)
    assert certain == replace(marked, id=certain.id, number=marked.number + 1, as_of=None)
    assert certain.id != marked.id
    assert stage.waits(5 * DEBOUNCE) == []


def test_a_user_who_returns_before_the_confirmation_gets_none() -> None:
    stage = in_a_silence()
    leaves(stage)
    (marked,) = stage.waits(DEBOUNCE + 100)
    stage.answers(marked)
    stage.writes(unstamped(entry("alice", topic=OWN, session="s2")))
    stage.happens(ClusterChanged(ONLY_US))
    (online,) = stage.waits(2 * DEBOUNCE)
    assert (online.status, online.number > marked.number + 1) == ("online", True)
