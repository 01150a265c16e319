"""Reads from a replica's maps whether a trigger's user is gone, and how she left."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from crdt import Key, Row, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.ids import started_wall, unseen_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.replica.webhooks.user_rows import UserRows
from presence_actors.core.shared.rules import ALL, Markers
from presence_actors.core.values import LeaveReason, decode_end

__all__ = ["Absence", "Absences", "Target"]

#: What a trigger looks at: a room or a user's own topic, and a user or `ALL`.
Target = tuple[str, str]

_NOTHING: Final = VersionVector()
#: A room with more rows gets an index by user. Otherwise its triggers would cost quadratic time.
_SMALL_ROOM: Final = 32


class Absence(NamedTuple):
    """The last leave since a trigger was set, as far as it is known."""

    reason: str | None = None
    left_at: WallMs | None = None

    @property
    def is_traced(self) -> bool:
        """Whether she was seen to leave. Otherwise her join may be at a gateway without news."""
        return self.left_at is not None and self.reason != LeaveReason.REPLACED


@dataclass(slots=True)
class _Index:
    keys: dict[str, dict[Key, None]]
    #: The keys that it may yet take. The map drops tombstones unnoticed, so it must start over.
    room: int


class Absences:
    """Answers for the triggers of one replica."""

    def __init__(self, store: ShardStore, users: UserRows, markers: Markers) -> None:
        self._presence = store.presence
        self._users = users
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

    def of_user(self, target: Target, set_at: WallMs, wall: WallMs) -> Absence | None:
        """Return how a user went `offline`, or None if she has not. Hiding is a goodbye."""
        users = self._users
        if users.is_visible(target, wall):
            return None
        reason, at = users.goodbye(target, wall)
        is_since = at is not None and (at >= set_at or users.has_ended_since(target, set_at, wall))
        return Absence(reason, at) if is_since else Absence()

    def in_room(self, target: Target, set_at: WallMs) -> Absence | None:
        """Return how a user, or the last of all, left a room; None if somebody is there."""
        room, user = target
        rows = [*self._rows(room, user), *self._rows(unseen_topic(room), user)]
        if any(row.live and not self._markers.ends(row) for row in rows):
            return None
        last = max((row for row in rows if not row.live), key=lambda row: row.stamp, default=None)
        if last is not None and stamp_wall(last.stamp) >= set_at:
            return Absence(decode_end(last.value).reason, WallMs(stamp_wall(last.stamp)))
        began = min(map(started_wall, self._presence.vector.origins()), default=0)
        return Absence(LeaveReason.GATEWAY_LOST if set_at < began else None)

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
