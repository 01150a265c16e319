"""Tracks which users are invisible.

Replicas send the intents of invisible users to every attached gateway, whatever it watches. Only
the holder ends an entry, and a dead or partitioned holder never receives the intent. Each gateway
therefore filters invisible users out of its rooms, whichever gateway holds their entries.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from crdt import REMOVED, Row
from presence_actors.core.instants import Instant, Now, WallClock
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.user_status import intent_of
from presence_actors.core.values import FOR_ALL, INTENT_KEY, Goodbye, IntentStatus

__all__ = ["InvisibleUsers"]

#: The minimum time between two scans for the entries of users. Each scan visits all entries.
_SCAN_INTERVAL_MS: Final = 250


class InvisibleUsers:
    """Tracks the invisible users of each namespace."""

    __slots__ = ("_changed", "_clock", "_expiries", "_intents", "_next_scan_at", "_users")

    def __init__(self) -> None:
        #: The newest intent of each user that is or was invisible, by the user's topic.
        self._intents: dict[str, Row] = {}
        self._users: dict[str, dict[str, int]] = {}
        #: When each intent expires, if it does.
        self._expiries: LeaseTable[str] = LeaseTable()
        self._clock = WallClock()
        #: Per namespace, the users that changed visibility since the last scan.
        self._changed: dict[str, dict[str, None]] = {}
        self._next_scan_at = Instant(0)

    def of(self, namespace: str) -> Mapping[str, int]:
        """Return the invisible users of a namespace with their last seen. It stays up to date."""
        return self._users.setdefault(namespace, {})

    def merge(self, row: Row, now: Now) -> None:
        """Store a durable record, if it affects visibility and is newer than the stored one."""
        stored = self._intents.get(row.key[0])
        is_intent = row.holder == FOR_ALL and row.key[2] == INTENT_KEY
        if is_intent and (stored is None or stored.order < row.order):
            self._intents[row.key[0]] = row
            self._update_visibility(row, now)

    def drop(self, intent: Row, now: Now) -> None:
        """Remove a stored intent, as if the user had never had one."""
        del self._intents[intent.key[0]]
        self._update_visibility(intent._replace(status=REMOVED), now)

    @property
    def intents(self) -> Iterable[Row]:
        """The newest intent of each user that is or was invisible."""
        return self._intents.values()

    def deadline(self) -> Instant | None:
        """Return when the next intent expires or the next scan is due."""
        expiry = self._expiries.deadline()
        if not self._changed:
            return expiry
        return self._next_scan_at if expiry is None else min(expiry, self._next_scan_at)

    def take_changed(self, now: Now) -> dict[str, dict[str, None]]:
        """Return the users of each namespace that changed visibility, if a scan is due."""
        expired = self._expiries.take_expired(now.instant)
        for topic in self._intents if self._clock.was_set(now) else expired:
            self._update_visibility(self._intents[topic], now)
        if not self._changed or now.instant < self._next_scan_at:
            return {}
        self._next_scan_at = Instant(now.instant + _SCAN_INTERVAL_MS)
        changed, self._changed = self._changed, {}
        return changed

    def _update_visibility(self, row: Row, now: Now) -> None:
        topic, user, _ = row.key
        namespace = topic.partition("/")[0]
        users = self._users.setdefault(namespace, {})
        intent = intent_of([row], now.wall)
        if intent.until is None:
            self._expiries.release(topic)
        else:
            self._expiries.renew(topic, Instant(now.instant + max(1, intent.until - now.wall)))
        is_invisible = intent.status == IntentStatus.INVISIBLE
        was_invisible = users.pop(user, None) is not None
        if is_invisible:
            users[user] = (intent.instead or Goodbye()).last_seen or 0
        if is_invisible != was_invisible:
            self._changed.setdefault(namespace, {})[user] = None
