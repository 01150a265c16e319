"""Reads from a replica's maps whether a trigger's user is there, or how she left."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from crdt import Key, Row, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.entries import IntentStatus
from presence_actors.core.ids import unseen_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.replica.webhooks.user_rows import UserRows, last_contact
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.rules import ALL, Markers
from presence_actors.core.shared.user_status import is_in_use
from presence_actors.core.values import decode_end, entry_intent

#: What a trigger looks at: a room or a user's own topic, and a user or `ALL`.
Target = tuple[str, str]

_NOTHING: Final = VersionVector()
#: A room with more rows gets an index by user. Otherwise its triggers would cost quadratic time.
_SMALL_ROOM: Final = 32


class Leave(NamedTuple):
    """The last leave that the maps know of."""

    #: When her last entry ended, which may be a timeout and a grace period after `left_at`.
    ended_at: WallMs = WallMs(0)
    reason: str | None = None
    #: The last contact.
    left_at: WallMs | None = None


def is_of_status(target: Target) -> bool:
    """Return whether a target is a user's own topic, and not a room."""
    return target[0].partition("/")[2].startswith("user:")


@dataclass(slots=True)
class _Index:
    keys: dict[str, dict[Key, None]]
    #: The keys that it may yet take. The map drops tombstones unnoticed, so it must start over.
    room: int


class Absences:
    """Answers for the triggers of one replica."""

    def __init__(self, store: ShardStore, markers: Markers) -> None:
        self._presence = store.presence
        self._users = UserRows(store, markers)
        self._markers = markers
        self._indexes: dict[str, _Index] = {}

    def note(self, row: Row) -> None:
        """Take a changed row of a room that has triggers."""
        if (index := self._indexes.get(row.key[0])) is None:
            return
        keys = index.keys.setdefault(row.key[1], {})
        index.room -= row.key not in keys
        keys[row.key] = None
        if index.room < 0:
            del self._indexes[row.key[0]]

    def forget(self, room: str) -> None:
        """Record that a room has no more triggers, so that `note` will not get its rows."""
        for topic in (room, unseen_topic(room)):
            self._indexes.pop(topic, None)

    def is_hidden(self, target: Target, wall: WallMs) -> bool:
        """Return whether the rows of a target must have no effect, which would tell of them."""
        return is_of_status(target) and self._users.is_hidden(target, wall)

    def look(self, target: Target, wall: WallMs, *, was_there: bool) -> Row | Leave:
        """Return an entry by which she, or anybody of `ALL`, is there. Otherwise the last leave."""
        if is_of_status(target):
            return self._of_user(target, wall, was_there=was_there)
        room, user = target
        rows = [*self._rows(room, user), *self._rows(unseen_topic(room), user)]
        if live := [row for row in rows if row.live and not self._markers.ends(row)]:
            return max(live, key=lambda row: row.stamp)
        return _last_leave(rows)

    def arrivals(self, target: Target) -> list[Row]:
        """Return the entries by which she is in a room, or uses a device. `keep` gives none.

        In her own topic they count only unless she `is_hidden`.
        """
        live = [row for row in self._rows(*target) if row.live and not self._markers.ends(row)]
        if not is_of_status(target):
            return live
        shown = (row for row in live if entry_intent(row.status) != IntentStatus.INVISIBLE)
        return [*filter(is_in_use, shown)]

    def _of_user(self, target: Target, wall: WallMs, *, was_there: bool) -> Row | Leave:
        """Look at her status. Hiding is a goodbye, and a hidden session leaves no trace."""
        users = self._users
        if (entry := users.visible_entry(target, wall)) is not None:
            return entry
        reason, last_seen = users.goodbye(target, wall)
        leave = Leave(last_seen or WallMs(0), reason, last_seen)
        chosen_at = users.visibility_chosen_at(target, wall)
        if users.is_hidden(target, wall):
            # The replica that dated her goodbye may not have had her session.
            return leave._replace(ended_at=max(leave.ended_at, chosen_at)) if was_there else leave
        rows = users.session_rows(target)
        seen = _last_leave(row for row in rows if stamp_wall(row.stamp) > chosen_at)
        is_last = seen.left_at is not None and seen.left_at >= (last_seen or 0)
        # Her entries can say that she hides before her intent has arrived.
        newest = max((stamp_wall(row.stamp) for row in rows if was_there), default=0)
        ended_at = WallMs(max(seen.ended_at, leave.ended_at, newest))
        return (seen if is_last else leave)._replace(ended_at=ended_at)

    def _rows(self, topic: str, user: str) -> Iterable[Row]:
        if user != ALL and (index := self._indexes.get(topic)) is not None:
            return filter(None, map(self._presence.get, index.keys.get(user, ())))
        rows = self._presence.topic_rows(topic, beyond=_NOTHING)
        if user == ALL:
            return rows
        if len(rows) > _SMALL_ROOM:
            self._indexes[topic] = _Index({}, 2 * len(rows))
            for row in rows:
                self.note(row)
        return [row for row in rows if row.key[1] == user]


def _last_leave(rows: Iterable[Row]) -> Leave:
    """Return the leave among tombstones. As for `last_seen`, the last contact gives the reason."""
    ended = [row for row in rows if not (row.live or is_end_request(row))]
    if not ended:
        return Leave()
    last = max(ended, key=lambda row: (last_contact(row), row.stamp))
    ended_at = stamp_wall(max(row.stamp for row in ended))
    return Leave(WallMs(ended_at), decode_end(last.value).reason, last_contact(last))
