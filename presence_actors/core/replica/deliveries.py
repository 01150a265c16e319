"""Builds a webhook notification, and keeps the state of its delivery."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass

from presence_actors.core.effects import Notify
from presence_actors.core.ids import ShardId, UserId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import NOTIFICATION_RETRY_MS_MAX, NOTIFICATION_RETRY_MS_MIN
from presence_actors.core.values import NotifiedValue
from presence_actors.core.views import DeadNotice
from presence_actors.core.vocabulary import UserStatus

__all__ = ["Delivery", "notification"]

#: Enough to reach the longest backoff.
_DOUBLINGS_MAX = NOTIFICATION_RETRY_MS_MAX.bit_length()


def notification(shard: ShardId, key: tuple[str, str], number: int, value: NotifiedValue) -> Notify:
    """Return the notification for a user's topic and name. Its id is equal at all replicas."""
    topic, user = key
    identity = "\x00".join((topic, user, str(number), value.status))
    return Notify(
        shard=shard,
        id=hashlib.blake2b(identity.encode(), digest_size=16).hexdigest(),
        namespace=topic.partition("/")[0],
        user=UserId(user),
        status=UserStatus(value.status),
        previous=UserStatus(value.previous),
        number=number,
        at=value.at,
    )


@dataclass(slots=True)
class Delivery:
    """A notification that is in flight or waiting for a retry."""

    notify: Notify
    began: Instant
    #: Whether its user is forgotten, so that it never changes and leaves no record.
    is_farewell: bool = False
    attempts: int = 0
    #: Set by a failed attempt, cleared by the next one.
    is_waiting: bool = False

    def back_off(self, start: Instant) -> Instant:
        """Begin to wait, and return when to retry: with exponential backoff and jitter."""
        self.is_waiting = True
        doublings = min(self.attempts - 1, _DOUBLINGS_MAX)
        wait_ms = min(NOTIFICATION_RETRY_MS_MIN << doublings, NOTIFICATION_RETRY_MS_MAX)
        # The jitter derives from the id, so that runs are deterministic.
        return Instant(start + wait_ms + wait_ms * int(self.notify.id[:2], 16) // 1_024)

    def as_dead(self, reason: str) -> DeadNotice:
        """Return what operators see of an abandoned delivery."""
        notify = self.notify
        return DeadNotice(
            id=notify.id,
            namespace=notify.namespace,
            user=notify.user,
            status=notify.status,
            at=notify.at,
            reason=reason,
        )
