"""Reads from a replica's maps what a webhook says about one user."""

from itertools import filterfalse
from typing import Final

from crdt import Row, VersionVector, epoch_resume
from crdt.hlc import stamp_wall
from presence_actors.core.entries import IntentStatus
from presence_actors.core.ids import NodeId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.rules import LAST_SEEN_PRIVATE, Markers
from presence_actors.core.shared.user_status import as_shared, fold_user, goodbye_of, intent_of
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    Goodbye,
    LeaveReason,
    NotifiedValue,
    decode_end,
    decode_entry,
    decode_intent,
    decode_last_seen,
    decode_notified,
    entry_intent,
    is_ephemeral,
)
from presence_actors.core.vocabulary import StatusFrame, UserStatus

#: A user's topic and name.
UserKey = tuple[str, str]

#: The states of a webhook record. Of two records with the same number, the greater state wins.
ANNOUNCED, ACCEPTED, DISPUTED = range(3)
_NEVER_NOTIFIED: Final = NotifiedValue(UserStatus.OFFLINE, ACCEPTED, UserStatus.OFFLINE, WallMs(0))
_NOTHING: Final = VersionVector()


def user_of(row: Row) -> UserKey | None:
    """Return the user of a row in that user's own topic, or None for any other row."""
    topic, user, _ = row.key
    return (topic, user) if Topic(topic).endswith(f"/user:{user}") else None


def last_contact(tombstone: Row) -> WallMs:
    """Return when the device of an ended entry was last heard there."""
    heard_at, ended_at = decode_end(tombstone.value).heard_at, stamp_wall(tombstone.stamp)
    return WallMs(min(heard_at, ended_at) if isinstance(heard_at, int) else ended_at)


class UserRows:
    """Answers questions about the rows and records in a user's own topic."""

    def __init__(self, store: ShardStore, markers: Markers) -> None:
        self._store = store
        self._markers = markers

    def status(self, key: UserKey, reach: Reach, wall: WallMs) -> StatusFrame:
        """Return the user's status at a synced replica."""

        def doubt(row: Row) -> WallMs | None:
            return reach.origins.get(NodeId(row.origin)) or reach.holders.get(NodeId(row.holder))

        topic, user = key
        return fold_user(
            UserId(user),
            filterfalse(self._markers.ends, self._store.presence.topic_rows(topic)),
            [*filterfalse(self._markers.erases, self._store.durable.topic_rows(topic))],
            doubt=doubt,
            is_synced=True,
            wall=wall,
        )

    def _status_records(self, key: UserKey) -> list[Row]:
        """Return a user's intent and last-seen time, without a look at her many rules."""
        stored = (self._store.durable.get((*key, kind)) for kind in (INTENT_KEY, LAST_SEEN_KEY))
        return [row for row in stored if row is not None and not self._markers.erases(row)]

    def is_hidden(self, key: UserKey, wall: WallMs) -> bool:
        """Return whether the user has chosen `invisible`."""
        return intent_of(self._status_records(key), wall).status == IntentStatus.INVISIBLE

    def visibility_chosen_at(self, key: UserKey, wall: WallMs) -> WallMs:
        """Return since when a user who has ever been invisible is as she is now; otherwise 0."""
        record = self._store.durable.get((*key, INTENT_KEY))
        if record is None or record.holder != FOR_ALL:
            return WallMs(0)
        until = decode_intent(record.value).until or 0
        return WallMs(max(stamp_wall(record.stamp), until if until <= wall else 0))

    def visible_entry(self, key: UserKey, wall: WallMs) -> Row | None:
        """Return an entry of the user that watchers see, if only as `unreachable`."""
        rows = filterfalse(self._markers.ends, self._store.presence.topic_rows(key[0]))
        shown = (row for row in rows if entry_intent(row.status) != IntentStatus.INVISIBLE)
        entry = next(shown, None)
        return None if entry is None or self.is_hidden(key, wall) else entry

    def goodbye(self, key: UserKey, wall: WallMs) -> tuple[str | None, WallMs | None]:
        """Return why and when an `offline` user left, if known. Hiding is a sign-off."""
        goodbye = goodbye_of((), self._status_records(key), wall)
        if self.is_hidden(key, wall):
            return goodbye.reason or LeaveReason.LEFT, goodbye.last_seen
        return self._ephemeral_end(key) or (goodbye.reason, goodbye.last_seen)

    def if_shared(self, key: UserKey, last_seen: WallMs | None) -> WallMs | None:
        """Return a time of `goodbye`, unless her status has none, because she keeps it private."""
        rule = self._store.durable.get((*key, LAST_SEEN_PRIVATE))
        rules = [] if rule is None or self._markers.erases(rule) else [rule]
        return as_shared(Goodbye(last_seen), rules).last_seen

    def has_moved(self, key: UserKey, offline: StatusFrame) -> bool:
        """Return whether the user's last session has gone on at a gateway of which we lack news."""
        return LeaveReason.REPLACED in (offline.reason, *(self._ephemeral_end(key) or ()))

    def is_forgotten(self, key: UserKey) -> bool:
        """Return whether the user is forgotten, and has not returned."""
        if self._markers.forgotten_at(*key) is None or self.last_notified(key)[1]:
            return False
        return all(map(self._markers.ends, self._store.presence.topic_rows(key[0])))

    def last_seen(self, key: UserKey) -> WallMs | None:
        """Return the time in the user's last-seen record."""
        record = self._store.durable.get((*key, LAST_SEEN_KEY))
        return None if record is None else decode_last_seen(record.value).at

    def session_rows(self, key: UserKey) -> list[Row]:
        """Return the user's entries and their tombstones."""
        rows = self._store.presence.topic_rows(key[0], beyond=_NOTHING)
        return [*filterfalse(is_end_request, rows)]

    def signed_in_at(self, key: UserKey) -> WallMs:
        """Return when the newest of the user's sessions began, or 0 without one."""
        live = (row for row in self.session_rows(key) if row.live)
        return max((decode_entry(row.value).since for row in live), default=WallMs(0))

    def _ephemeral_end(self, key: UserKey) -> tuple[str, WallMs] | None:
        """Return why and when the user's last session ended, if no last-seen record says so."""
        last = max(self.session_rows(key), key=lambda row: row.stamp, default=None)
        if last is None or last.live or not is_ephemeral(last):
            return None
        return decode_end(last.value).reason, last_contact(last)

    def is_ephemeral(self, key: UserKey) -> bool:
        """Return whether the user has had only ephemeral sessions."""
        rows = self.session_rows(key)
        return all(map(is_ephemeral, rows)) if rows else self.last_notified(key)[0].ephemeral

    def last_notified(self, key: UserKey) -> tuple[NotifiedValue, int]:
        """Return the user's webhook record and its number, which is 0 without one."""
        row = self._store.durable.get((*key, NOTIFIED_KEY))
        if row is None or self._markers.erases(row):
            return _NEVER_NOTIFIED, 0
        return decode_notified(row.value), epoch_resume(row.epoch)

    def has_rows(self, key: UserKey) -> bool:
        """Return whether the user has an entry, or a tombstone since the last notification.

        An older tombstone does not show that the session of that notification has ended.
        """
        rows, since = (
            self._store.presence.topic_rows(key[0], beyond=_NOTHING),
            self.last_notified(key)[0].at,
        )
        return any(row.live or stamp_wall(row.stamp) >= since for row in rows)

    def changed_at(self, key: UserKey) -> WallMs:
        """Return the wall time of the user's newest row, ignoring rules and notifications.

        A user that did not return after a restart has no entry, and left when last seen.
        """
        last_seen = self.last_seen(key)
        if last_seen is not None and not self.has_rows(key):
            return last_seen
        newest = [
            stamp_wall(row.stamp)
            for source in self._store.maps
            for row in source.topic_rows(key[0], beyond=_NOTHING)
            if source is self._store.presence or row.key[2] in (INTENT_KEY, LAST_SEEN_KEY)
        ]
        return WallMs(max(newest, default=0))
