"""A topic as one gateway sees it: the rows, what subscribers have been told, and what is due.

Rows merge by the same order as in the map, so it does not matter which replica they came from or
how often. On each tick the difference between the rows and what was told is the frame: net by
construction, whatever happened in between. New subscribers get their snapshot on the tick, too,
behind the diff for the old ones, so both continue from the same state.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from types import MappingProxyType
from typing import Final

from crdt import Key, Origin, Row, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.core.gateway.resumed_subscribers import ResumedSubscribers
from presence_actors.core.gateway.snapshots import is_short, ranges_max, snapshot
from presence_actors.core.gateway.topic_subscribers import PendingSubscriber, TopicSubscribers
from presence_actors.core.ids import ConnectionId, ShardId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import TOMBSTONES_PER_TOPIC_VIEW_MAX
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.refs import entry_of, leave_of
from presence_actors.core.shared.cursors import (
    after_news,
    superseded_since,
    without_dead,
)
from presence_actors.core.values import IntentStatus
from presence_actors.core.vocabulary import (
    Count,
    Diff,
    Entry,
    KeyRange,
    Leave,
    Quality,
    Snap,
    StatusFrame,
    ViewFrame,
)

__all__ = ["Published", "TopicView"]

Doubt = Callable[[Row], WallMs | None]
_LAST: Final = Stamp(STAMP_MAX)
#: Most topics have seen no more than this of what these vectors are for: one for all.
_NOTHING: Final = VersionVector()
Users = Mapping[str, None]
_NOBODY: Final[Users] = MappingProxyType({})


class Published:
    """What subscribers have been sent of one topic."""

    __slots__ = ("count", "entries", "status", "vector", "version", "view")

    def __init__(self) -> None:
        self.entries: dict[Key, Entry] = {}
        #: The number of diffs so far.
        self.version = 0
        #: The shard's vector without the changes that wait for a tick. Stale while none wait.
        self.vector = _NOTHING
        self.count: Count | None = None
        self.view: ViewFrame | None = None
        self.status: StatusFrame | None = None


class TopicView:
    """One topic: `namespace/room:lobby` as topic, `room:lobby` as name."""

    __slots__ = (
        "_dirty",
        "_dropped",
        "_invisible",
        "_outlasts_ms",
        "_removed",
        "doubtful",
        "loaded",
        "name",
        "pins",
        "published",
        "resumed",
        "rows",
        "shard",
        "subscribers",
        "topic",
    )

    def __init__(
        self, topic: Topic, shard: ShardId, *, outlasts_ms: int = 0, invisible: Users = _NOBODY
    ) -> None:
        self.topic = topic
        self.name = topic.partition("/")[2]
        self.shard = shard
        #: Invisible users. Their entries are never published, whichever gateway holds them.
        self._invisible = invisible
        self._outlasts_ms = outlasts_ms
        #: Per map, the newest row of each key, including tombstones.
        self.rows: tuple[dict[Key, Row], dict[Key, Row]] = ({}, {})
        #: Keys that changed since the last diff.
        self._dirty: dict[Key, None] = {}
        #: Keys of tombstones, in order of arrival.
        self._removed: dict[Key, None] = {}
        #: Per origin, the newest dropped tombstone. A cursor must cover it to resume.
        self._dropped = _NOTHING
        #: Set when a replica has sent the whole topic; cleared if it must be requested again.
        self.loaded = False
        #: Set when the reachability of the rows may have changed; cleared by the next tick.
        self.doubtful = False
        #: The number of sessions, queries and commands that need the topic.
        self.pins = 0
        self.published = Published()
        self.subscribers = TopicSubscribers()
        self.resumed = ResumedSubscribers(self.name, outlasts_ms)

    @property
    def user(self) -> UserId | None:
        """Whom the topic is about, if it is a user's."""
        kind, _, rest = self.name.partition(":")
        return UserId(rest) if kind == "user" else None

    @property
    def is_wanted(self) -> bool:
        """Whether this gateway needs the topic."""
        return bool(self.pins or self.subscribers.total or self.subscribers.listeners)

    def enter(self, served: dict[ConnectionId, PendingSubscriber]) -> None:
        """Make subscribers live, or pause them, after their first frame."""
        view = self.published.view
        for connection, pending in served.items():
            if pending.once:
                self.subscribers.paused[connection] = self.published.version
                if view is not None and view.quality != Quality.COMPLETE:
                    self.subscribers.warned[connection] = None
            else:
                self.subscribers.live[connection] = None

    def drop(self, connection: ConnectionId) -> None:
        """Remove a subscriber."""
        self.subscribers.drop(connection)
        self.resumed.drop(connection)

    def merge(self, which: int, row: Row) -> bool:
        """Takes a row in; whether it was news."""
        rows = self.rows[which]
        held = rows.get(row.key)
        if held is not None and held.order >= row.order:
            return False
        rows[row.key] = row
        self._dirty[row.key] = None
        if which == PRESENCE:
            self._removed.pop(row.key, None)
            if not row.live:
                self._removed[row.key] = None
                self._drop_oldest()
        return True

    def forget(self, row: Row) -> bool:
        """A row is gone without an end; whether we had that or an older one."""
        held = self.rows[PRESENCE].get(row.key)
        if held is None or held.order > row.order:
            return False
        self._forget(row.key)
        return True

    def forget_origins(self, origins: Collection[Origin]) -> bool:
        """All rows that these stamped are gone without an end; whether there were any."""
        keys = [key for key, row in self.rows[PRESENCE].items() if row.origin in origins]
        for key in keys:
            self._forget(key)
        return bool(keys)

    def full_resync(self, came: set[Key], seen: VersionVector) -> None:
        """Only these rows count, and those that whoever has seen this has not seen."""
        for key, row in list(self.rows[PRESENCE].items()):
            if key not in came and seen.covers(row.origin, row.stamp):
                self._forget(key)

    def _forget(self, key: Key) -> None:
        del self.rows[PRESENCE][key]
        self._removed.pop(key, None)
        self._dirty[key] = None

    def _drop_oldest(self) -> None:
        while len(self._removed) > TOMBSTONES_PER_TOPIC_VIEW_MAX:
            key = next(iter(self._removed))
            if key in self.published.entries:
                return  # Its leave is not told yet.
            del self._removed[key]
            row = self.rows[PRESENCE].pop(key)
            self._dirty.pop(key, None)
            self._dropped = self._dropped.with_component(row.origin, row.stamp)

    def put_off(self, fresh: dict[ConnectionId, PendingSubscriber]) -> bool:
        """Has those wait on whose range of users is one too many for a turn; whether any do."""
        if not self.subscribers.ranges:
            return False
        wanted = dict.fromkeys(
            self.subscribers.ranges[one] for one in fresh if one in self.subscribers.ranges
        )
        late = set(list(wanted)[ranges_max(len(self.published.entries)) :])
        for one in [one for one in fresh if self.subscribers.ranges.get(one) in late]:
            self.subscribers.pending[one] = fresh.pop(one)
        return bool(late)

    # What is told.

    def take_diff(self) -> Diff | None:
        """The net change since it was last asked for, and it counts as told."""
        joins: list[Entry] = []
        updates: list[Entry] = []
        leaves: list[Leave] = []
        rows = self.rows[PRESENCE]
        for key in self._dirty:
            row = rows.get(key)
            old = self.published.entries.get(key)
            new = self._visible(row, ref=None if old is None else old.ref)
            if new == old:
                if row is not None and not row.live and self.resumed.is_ahead:
                    is_invisible = key[1] in self._invisible
                    self.resumed.note_unknown_leave(leave_of(key, row), is_invisible=is_invisible)
                continue
            if new is None:
                del self.published.entries[key]
                leaves.append(leave_of(key, row))
            else:
                self.published.entries[key] = new
                (joins if old is None else updates).append(new)
        dirty, self._dirty = self._dirty, {}
        if not (joins or updates or leaves):
            return None
        self.resumed.note_diff(dirty, rows, leaves)
        self.published.version += 1
        return Diff(topic=self.name, joins=joins, updates=updates, leaves=leaves)

    def snapshot(self, cursor: str | None, keys: KeyRange | None = None) -> list[Snap]:
        """What is shown, in parts; of a range of users by their names."""
        return snapshot(
            self.name, self.published.entries, self.rows[PRESENCE], cursor=cursor, keys=keys
        )

    def resumption(
        self, seen: VersionVector, *, ours: VersionVector
    ) -> tuple[Diff, VersionVector] | None:
        """What somebody who has seen this lacks, and what it has seen then; see `after_news`.

        None if only a snapshot can tell. `ours` is what we have seen of the shard.
        """
        if not self.loaded or not seen.dominates(without_dead(self._dropped, ours)):
            return None
        if not seen and self.rows[PRESENCE]:
            return None  # All of it: a snapshot says so shorter.
        updates: list[Entry] = []
        leaves: list[Leave] = []
        oldest = _LAST
        for key, row in self.rows[PRESENCE].items():
            if seen.covers(row.origin, row.stamp):
                continue
            entry = self.published.entries.get(key)
            if entry is not None:
                updates.append(entry)
            elif not row.live:
                leaves.append(leave_of(key, row))
            else:
                continue
            oldest = min(oldest, superseded_since(row, self._outlasts_ms))
        is_long = not is_short(len(updates) + len(leaves), shown=len(self.published.entries))
        if is_long and ours.dominates(without_dead(seen, ours)):
            return None  # Who has seen more than we have would take it for gone.
        diff = Diff(topic=self.name, updates=updates, leaves=leaves, resumed=True)
        return diff, after_news(seen, ours, oldest)

    def mark_users(self, users: Collection[str]) -> bool:
        """Has the entries of these users looked at again; whether there are any."""
        keys = [key for key, row in self.rows[PRESENCE].items() if key[1] in users and row.live]
        self._dirty.update(dict.fromkeys(keys))
        return bool(keys)

    def invisible_leaves(self) -> list[Leave]:
        """Leaves of live entries of hidden users, sorted by ref.

        Their holder has yet to end them. A client that comes with a cursor may show them.
        """
        rows = self.rows[PRESENCE].items() if self._invisible else ()
        keys = (key for key, row in rows if row.live and key[1] in self._invisible)
        return sorted((leave_of(key, None) for key in keys), key=lambda leave: leave.ref)

    def _visible(self, row: Row | None, *, ref: str | None) -> Entry | None:
        """The entry that subscribers see of a row, if any; `ref`, if it is known."""
        if row is None or not row.live or row.key[1] in self._invisible:
            return None
        entry = entry_of(row, ref=ref)
        return None if entry.intent == IntentStatus.INVISIBLE else entry

    def count(self) -> Count:
        """How many are shown."""
        users = len({entry.key for entry in self.published.entries.values()})
        return Count(topic=self.name, users=users, devices=len(self.published.entries))

    def view_frame(
        self,
        doubt: Doubt | None,
        silent: list[str],
        *,
        is_synced: bool,
        silent_since: WallMs | None = None,
    ) -> ViewFrame:
        """How much of the truth this view holds; `silent_since`: also of who is not in it.

        Without a `doubt` nobody is looked at: a room may be large, and told of at each tick.
        """
        unreachable: list[str] = []
        as_of: list[WallMs] = [] if silent_since is None else [silent_since]
        for key, entry in self.published.entries.items() if doubt is not None else ():
            row = self.rows[PRESENCE].get(key)
            since = None if row is None or doubt is None else doubt(row)
            if since is not None:
                unreachable.append(entry.ref)
                as_of.append(since)
        if not (self.loaded and is_synced):
            quality = Quality.STARTING
        else:
            quality = Quality.PARTIAL if silent or unreachable else Quality.COMPLETE
        return ViewFrame(
            scope=self.name,
            quality=quality,
            silent=silent,
            as_of=min(as_of, default=None),
            unreachable=sorted(unreachable),
        )

    def user_rows(self) -> tuple[list[Row], list[Row]]:
        """Entries and durable records of a user's topic."""
        self._dirty = {}
        return list(self.rows[PRESENCE].values()), list(self.rows[DURABLE].values())
