"""One user's failing webhooks hold no place, and a receiver that is down is not flooded."""

from types import SimpleNamespace

import pytest

from presence_actors.core.events import NoticeAnswered
from presence_actors.core.limits import (
    NOTIFICATION_ANSWER_MS_MAX,
    NOTIFICATION_PROBE_MS,
    NOTIFICATION_RETRY_MS_MAX,
    NOTIFICATIONS_IN_FLIGHT_MAX,
    NOTIFICATIONS_PER_LANE_MAX,
)
from presence_actors.core.replica.webhooks.delivery import Deliveries
from presence_actors.core.replica.webhooks.lanes import Kind, Lanes

GUESTS = 600
TICK_MS = 100


class Sender:
    """Its receiver answers at once, accepts only the users in `known`, and hangs for `hung/...`."""

    def __init__(self) -> None:
        self.lanes, self.now, self.known = Lanes(), 0, set()
        self.deliveries = Deliveries(self.lanes, 0, Kind.STATUS)
        self.waiting, self.hanging, self.accepted = [], [], {}
        self.attempts, self.answer = 0, {}

    def _send(self, user: str) -> None:
        self.attempts += 1
        notify = SimpleNamespace(id=f"{self.attempts % 256:02x}{self.attempts}", user=user)
        self.deliveries.send(key_of(user), None, notify, self.now)

    def _take_turn(self, waiter) -> None:
        self.deliveries.take_turn(waiter.key)
        self._send(waiter.key[1])

    def run(self, span_ms: int) -> int:
        """Return the number of attempts in this time."""
        before = self.attempts
        for _ in range(span_ms // TICK_MS):
            self.now += TICK_MS
            self.deliveries.run_due(self.now)
            while self.waiting:
                if self.deliveries.claim(key_of(user := self.waiting.pop(0))):
                    self._send(user)
            self.lanes.run_due(self.now, self._take_turn)
            while started := self.lanes.take_started():
                for one in started:
                    self._answer(one)
                self.lanes.run_due(self.now, self._take_turn)
        return self.attempts - before

    def _answer(self, notify) -> None:
        if notify.user.startswith("hung"):
            self.hanging.append(notify)
            return
        answer = NoticeAnswered(0, notify.id, notify.user in self.known, **self.answer)
        self.lanes.note_answer(answer, self.now)
        self.deliveries.note_answer(answer, self.now)
        self.accepted |= {notify.user: self.now} if answer.taken else {}


def key_of(user: str) -> tuple[str, str]:
    """A user such as `hung-1/ann` has a tenant of her own."""
    return (user if "/" in user else f"default/{user}"), user


def test_guests_whom_the_app_refuses_delay_nobody_else() -> None:
    sender = Sender()
    sender.waiting += [f"guest-{index}" for index in range(GUESTS)]
    sender.run(20_000)
    sender.known.add("ann")
    sender.waiting.append("ann")
    sender.run(2 * TICK_MS)
    assert [*sender.accepted] == ["ann"]


def test_a_retry_of_a_known_user_goes_before_those_of_the_guests() -> None:
    sender = Sender()
    sender.waiting += [f"guest-{index}" for index in range(GUESTS)]
    sender.run(600_000)
    sender.waiting.append("ann")
    sender.run(2 * TICK_MS)
    sender.known.add("ann")
    sender.run(2_000)
    assert [*sender.accepted] == ["ann"]


def test_a_receiver_that_is_down_gets_few_attempts_and_all_once_it_is_back() -> None:
    sender, users = Sender(), [f"user-{index}" for index in range(GUESTS)]
    sender.waiting += users
    sender.run(5_000)
    assert sender.run(10_000) <= 10_000 // NOTIFICATION_PROBE_MS
    sender.known.update(users)
    sender.run(10_000)
    assert sender.accepted.keys() == {*users}


def test_tenants_that_hang_take_a_bounded_number_of_sockets_and_hold_up_no_other() -> None:
    sender, tenants = Sender(), 100
    sender.waiting += [f"hung-{one}/{user}" for one in range(tenants) for user in range(30)]
    sender.known.update(users := [f"user-{index}" for index in range(50)])
    sender.waiting += users
    sender.run(TICK_MS)
    assert sender.accepted.keys() == {*users}
    assert len({one.user.partition("/")[0] for one in sender.hanging}) == tenants
    assert len(sender.hanging) <= NOTIFICATIONS_IN_FLIGHT_MAX + tenants


def test_a_request_keeps_its_place_when_it_is_no_longer_wanted_but_not_for_ever() -> None:
    sender = Sender()
    sender.waiting += [f"hung/{user}" for user in range(3 * NOTIFICATIONS_PER_LANE_MAX)]
    assert sender.run(TICK_MS) == NOTIFICATIONS_PER_LANE_MAX
    for notify in sender.hanging:
        sender.deliveries.drop(key_of(notify.user))
    assert sender.run(NOTIFICATION_ANSWER_MS_MAX - TICK_MS) == 0
    assert sender.run(TICK_MS) == NOTIFICATIONS_PER_LANE_MAX


@pytest.mark.parametrize("asked_ms", [10_000, 86_400_000])
def test_retry_after_holds_back_one_webhook_and_at_most_for_the_longest_pause(asked_ms) -> None:
    sender, pause_ms = Sender(), min(asked_ms, NOTIFICATION_RETRY_MS_MAX)
    sender.answer = {"retry_after_ms": asked_ms}
    sender.waiting.append("ann")
    sender.run(TICK_MS)
    sender.answer, sender.known = {}, {"ann", "bob"}
    sender.waiting.append("bob")
    sender.run(pause_ms - TICK_MS)
    assert [*sender.accepted] == ["bob"]
    sender.run(pause_ms // 4 + TICK_MS)
    assert ([*sender.accepted], sender.lanes.deadline()) == (["bob", "ann"], None)


def test_a_stream_of_failing_guests_does_not_starve_a_webhook_that_has_failed_for_long() -> None:
    sender = Sender()
    sender.waiting.append("ann")
    sender.run(NOTIFICATION_RETRY_MS_MAX * 2)
    sender.waiting += [f"guest-{index}" for index in range(1_000)]
    sender.run(10_000)
    sender.known.add("ann")
    for second in range(2_000):
        sender.waiting.append(f"later-{second}")
        sender.run(1_000)
    assert [*sender.accepted] == ["ann"]


def test_a_webhook_that_is_no_longer_wanted_leaves_nothing_in_its_lane() -> None:
    sender, users = Sender(), [f"user-{index}" for index in range(GUESTS)]
    sender.waiting += users
    sender.run(10_000)
    for user in users:
        sender.deliveries.drop(key_of(user))
    assert (sender.run(10_000), sender.lanes.deadline()) == (0, None)
