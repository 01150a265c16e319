"""Keeps the last `offline` that app servers are owed for a forgotten user."""

from collections.abc import Callable
from dataclasses import dataclass

from presence_actors.core.instants import Instant
from presence_actors.core.replica.webhooks.user_rows import UserKey
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.values import NotifiedValue


@dataclass(slots=True)
class Farewell:
    """The notification that follows an erased record."""

    number: int
    notified: NotifiedValue
    #: Whether this replica sent the erased notification, of which the sender may never hear.
    is_own: bool
    is_sent: bool = False


class Farewells:
    """The farewells of one replica.

    No record may name that user, so each replica derives the *farewell* from the erased webhook
    record, and keeps it in memory for the horizon. Replicas cannot tell each other of its delivery.
    One that becomes the sender in that time sends it again, under the same id.
    """

    def __init__(self, kept_ms: int) -> None:
        self._kept_ms = kept_ms
        self._by_user: dict[UserKey, Farewell] = {}
        self._ends: LeaseTable[UserKey] = LeaseTable()
        self._is_sender = False

    def add(self, key: UserKey, farewell: Farewell, now: Instant) -> None:
        """Keep a farewell, unless the user has one with at least its number."""
        if farewell.number > self.number_of(key):
            self._by_user[key] = farewell
            self._ends.renew(key, Instant(now + self._kept_ms))

    def number_of(self, key: UserKey) -> int:
        """Return the number that must be passed if the user signs up again."""
        return self._by_user[key].number if key in self._by_user else 0

    def owed(self, key: UserKey) -> Farewell | None:
        """Return a user's farewell, if this replica has to send it."""
        found = self._by_user.get(key)
        return found if found and not found.is_sent and (self._is_sender or found.is_own) else None

    def note_role(self, *, is_sender: bool) -> list[UserKey]:
        """Return the users with a farewell, if this replica has just become the sender."""
        is_new, self._is_sender = is_sender and not self._is_sender, is_sender
        return list(self._by_user) if is_new else []

    def note_unconfirmed(self, key: UserKey) -> None:
        """Owe a farewell again, because it was delivered with a mark."""
        if key in self._by_user:
            self._by_user[key].is_sent = False

    def drop_ended(self, now: Instant, *, is_waiting: Callable[[UserKey], bool]) -> None:
        """Drop the farewells that have been kept long enough, unless they wait to be sent."""
        for key in self._ends.take_expired(now):
            if is_waiting(key) and self.owed(key):
                self._ends.renew(key, Instant(now + self._kept_ms))
            else:
                del self._by_user[key]
