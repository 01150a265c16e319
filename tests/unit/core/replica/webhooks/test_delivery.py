"""One user's failing webhooks hold no place, and a receiver that is down is not flooded."""

from presence_actors.core.events import NoticeAnswered
from presence_actors.core.limits import NOTIFICATION_PROBE_MS, NOTIFICATIONS_IN_FLIGHT_MAX
from presence_actors.core.replica.webhooks.delivery import Deliveries, Stage

GUESTS = 600
TICK_MS = 100


class Sender:
    """Its receiver answers at each tick, and accepts only the users in `known`."""

    def __init__(self) -> None:
        self.deliveries, self.now, self.known = Deliveries(), 0, set()
        self.waiting, self.sent, self.accepted = [], [], {}
        self.attempts = 0

    def _send(self, user: str) -> None:
        self.attempts += 1
        self.sent.append((user, f"{self.attempts % 256:02x}{self.attempts}"))
        self.deliveries.send((user,), None, self.sent[-1][1], self.now)

    def run(self, span_ms: int) -> int:
        """Return the number of attempts in this time."""
        before = self.attempts
        for _ in range(span_ms // TICK_MS):
            self.now += TICK_MS
            for user, sent_id in self.sent:
                self.deliveries.note_answer(
                    NoticeAnswered(0, sent_id, user in self.known), self.now
                )
                self.accepted |= {user: self.now} if user in self.known else {}
            self.sent = []
            for due in self.deliveries.take_due(self.now):
                if due.stage is Stage.DUE:
                    self._send(*due.key)
            while self.waiting and self.deliveries.room(self.now):
                self._send(self.waiting.pop(0))
            assert len(self.sent) <= NOTIFICATIONS_IN_FLIGHT_MAX
        return self.attempts - before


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
