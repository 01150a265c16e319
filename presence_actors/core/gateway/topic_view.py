"""A topic as one gateway sees it: the rows, what subscribers have been told, and what is due.

Rows merge by the same order as in the map, so it does not matter which replica they came from or
how often. On each tick the difference between the rows and what was told is the frame: net by
construction, whatever happened in between. New subscribers get their snapshot on the tick, too,
behind the diff for the old ones, so both continue from the same state.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Final

from crdt import Key, Origin, Row, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.core.gateway.pending_subscribers import PendingSubscriber
from presence_actors.core.gateway.snapshots import is_short, ranges_max, snapshot
from presence_actors.core.ids import ConnectionId, ShardId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import TOMBSTONES_PER_TOPIC_VIEW_MAX
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.refs import check_of, entry_of, entry_ref, leave_of
from presence_actors.core.shared.cursors import (
    after_news,
    superseded_since,
    whole_until,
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

__all__ = ["TopicView", "check_of", "entry_ref"]

Doubt = Callable[[Row], WallMs | None]
_NEVER: Final = WallMs(0)
_LAST: Final = Stamp(STAMP_MAX)
#: Most topics have seen no more than this of what these vectors are for: one for all.
_NOTHING: Final = VersionVector()
Users = Mapping[str, None]
_NOBODY: Final[Users] = MappingProxyType({})


class TopicView:
    """One topic: `namespace/room:lobby` as topic, `room:lobby` as name."""

    __slots__ = (
        "_ahead",
        "_dirty",
        "_dropped",
        "_ended",
        "_invisible",
        "_latest",
        "_outlasts_ms",
        "_removed",
        "_settled",
        "_unknown_leaves",
        "changes",
        "counted",
        "doubtful",
        "held",
        "listeners",
        "loaded",
        "name",
        "parts",
        "pins",
        "rows",
        "shard",
        "shown",
        "shown_count",
        "shown_status",
        "shown_view",
        "subscribers",
        "told",
        "topic",
        "waiting",
        "warned",
    )

    def __init__(
        self, topic: Topic, shard: ShardId, *, outlasts_ms: int = 0, invisible: Users = _NOBODY
    ) -> None:
        self.topic = topic
        #: Users who chose to be invisible. Their entries are not shown, whoever holds them.
        self._invisible = invisible
        self._outlasts_ms = outlasts_ms
        self.name = topic.partition("/")[2]
        self.shard = shard
        #: Per map {key: newest version}, removed ones among them.
        self.rows: tuple[dict[Key, Row], dict[Key, Row]] = ({}, {})
        #: Removed rows in the order of their coming.
        self._removed: dict[Key, None] = {}
        #: Per origin, the newest removed row that was forgotten: a cursor must cover it.
        self._dropped = _NOTHING
        self.loaded = False
        #: What had been seen of the shard before the news that wait for a tick.
        self.told = _NOTHING
        self.subscribers: dict[ConnectionId, None] = {}
        #: Of which users those subscribers hear, and wait to hear, that want a part of the room.
        self.parts: dict[ConnectionId, KeyRange] = {}
        #: Subscribers that get counts only.
        self.counted: dict[ConnectionId, None] = {}
        #: Those that are told nothing for now: `changes` when they were shown all, None if never.
        self.held: dict[ConnectionId, int | None] = {}
        #: Those of them that were told last that the view is not complete.
        self.warned: dict[ConnectionId, None] = {}
        #: How many differences there were.
        self.changes = 0
        self.shown_count: Count | None = None
        #: Those that hear what others say in the room; each may be a subscriber, too.
        self.listeners: dict[ConnectionId, None] = {}
        #: Subscribers that may have seen more elsewhere than we have: until which time they can
        #: have done so, what of it they show as newest, and all that their cursors ever covered.
        #: They may know entries that we never did, and must hear of their ends, too.
        self._ahead: dict[ConnectionId, tuple[WallMs, VersionVector, VersionVector]] = {}
        self._unknown_leaves: list[Leave] = []
        #: Entries whose end such a subscriber was told. A version that it saw before may beat that
        #: end by its epoch, however old its stamp is, and is news to it then.
        self._ended: dict[str, None] = {}
        #: {ref: row} of the last difference, if somebody is ahead.
        self._latest: dict[str, Row] = {}
        #: Subscribers that have just ceased to be ahead.
        self._settled: list[ConnectionId] = []
        self.waiting: dict[ConnectionId, PendingSubscriber] = {}
        #: Sessions of this gateway that need the topic themselves.
        self.pins = 0
        self._dirty: dict[Key, None] = {}
        #: Whether the reach of its rows has to be judged again.
        self.doubtful = False
        #: What subscribers have been told.
        self.shown: dict[Key, Entry] = {}
        self.shown_view: ViewFrame | None = None
        self.shown_status: StatusFrame | None = None

    @property
    def user(self) -> UserId | None:
        """Whom the topic is about, if it is a user's."""
        kind, _, rest = self.name.partition(":")
        return UserId(rest) if kind == "user" else None

    @property
    def audience(self) -> int:
        """How many clients watch it, or will when it is there, or are held."""
        return len(self.subscribers) + len(self.waiting) + len(self.counted) + len(self.held)

    @property
    def is_wanted(self) -> bool:
        """Whether anybody at this gateway needs the topic."""
        return bool(
            self.subscribers
            or self.waiting
            or self.pins
            or self.counted
            or self.held
            or self.listeners
        )

    def enter(self, shown: dict[ConnectionId, PendingSubscriber]) -> None:
        """These have had their first frame: from now on they hear of changes, or are held."""
        for connection, waiting in shown.items():
            if waiting.once:
                self.held[connection] = self.changes
                if self.shown_view is not None and self.shown_view.quality != Quality.COMPLETE:
                    self.warned[connection] = None
            else:
                self.subscribers[connection] = None

    def drop(self, connection: ConnectionId) -> None:
        """The client hears no more of the topic."""
        self.subscribers.pop(connection, None)
        self.counted.pop(connection, None)
        self.held.pop(connection, None)
        self.warned.pop(connection, None)
        self.waiting.pop(connection, None)
        self.parts.pop(connection, None)
        self._ahead.pop(connection, None)
        self._ended = self._ended if self._ahead else {}
        if connection in self._settled:
            self._settled.remove(connection)

    def note_resumed(
        self,
        connection: ConnectionId,
        seen: VersionVector,
        until: WallMs,
        leaves: Iterable[Leave] = (),
        *,
        knows: VersionVector = _NOTHING,
    ) -> None:
        """A subscriber continues from a cursor, and is told these ends.

        What it `knows` may be more than what counts as seen of it. It may be newer than any cursor,
        since not every frame has one, and all of it may be news to us. But it is not newer than
        `until`.
        """
        self._ended.update(dict.fromkeys(leave.ref for leave in leaves))
        before = self._ahead.get(connection)
        knows = seen.merge(knows if before is None else before[2].merge(knows))
        self._ahead[connection] = (until, seen, knows)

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
            if key in self.shown:
                return  # Its leave is not told yet.
            del self._removed[key]
            row = self.rows[PRESENCE].pop(key)
            self._dirty.pop(key, None)
            self._dropped = self._dropped.with_component(row.origin, row.stamp)

    def by_seen(
        self, connections: Iterable[ConnectionId]
    ) -> Iterator[tuple[list[ConnectionId], VersionVector | None]]:
        """These subscribers, apart from each other where they had seen different things elsewhere.

        Their cursors must not fall behind that, or what they saw could be told to them again.
        """
        if not self._ahead:
            everybody = list(connections)
            if everybody:
                yield everybody, None
            return
        groups: dict[VersionVector | None, list[ConnectionId]] = {}
        for connection in connections:
            ahead = self._ahead.get(connection)
            groups.setdefault(None if ahead is None else ahead[1], []).append(connection)
        for seen, group in groups.items():
            yield group, seen

    def by_part(
        self, connections: Iterable[ConnectionId]
    ) -> list[tuple[list[ConnectionId], KeyRange | None]]:
        """These subscribers, apart from each other where they want other parts of the room."""
        if not self.parts:
            everybody = list(connections)
            return [(everybody, None)] if everybody else []
        groups: dict[KeyRange | None, list[ConnectionId]] = {}
        for connection in connections:
            groups.setdefault(self.parts.get(connection), []).append(connection)
        return [(group, keys) for keys, group in groups.items()]

    def put_off(self, fresh: dict[ConnectionId, PendingSubscriber]) -> bool:
        """Has those wait on whose range of users is one too many for a turn; whether any do."""
        if not self.parts:
            return False
        wanted = dict.fromkeys(self.parts[one] for one in fresh if one in self.parts)
        late = set(list(wanted)[ranges_max(len(self.shown)) :])
        for one in [one for one in fresh if self.parts.get(one) in late]:
            self.waiting[one] = fresh.pop(one)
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
            old = self.shown.get(key)
            new = self._visible(row, ref=None if old is None else old.ref)
            if new == old:
                if row is not None and not row.live and self._ahead:
                    leave = leave_of(key, row)
                    # A client that resumed since the user became invisible was told of this end.
                    if key[1] not in self._invisible or leave.ref not in self._ended:
                        self._unknown_leaves.append(leave)
                continue
            if new is None:
                del self.shown[key]
                leaves.append(leave_of(key, row))
            else:
                self.shown[key] = new
                (joins if old is None else updates).append(new)
        dirty, self._dirty = self._dirty, {}
        if not (joins or updates or leaves):
            return None
        latest = dirty if self._ahead else ()
        self._ended.update(dict.fromkeys(leave.ref for leave in leaves if self._ahead))
        self._latest = {entry_ref(key): rows[key] for key in latest if key in rows}
        self.changes += 1
        return Diff(topic=self.name, joins=joins, updates=updates, leaves=leaves)

    def told_before(self, seen: VersionVector | None) -> set[str]:
        """Entries of the last difference that whoever had seen this knows so, or newer."""
        if seen is None:
            return set()
        return {
            ref
            for ref, row in self._latest.items()
            if seen.covers(row.origin, row.stamp) and not (row.live and ref in self._ended)
        }

    def note_news(
        self, connections: list[ConnectionId], seen: VersionVector | None, ours: VersionVector
    ) -> VersionVector | None:
        """What these have seen, who are told the last difference and had seen this elsewhere."""
        if seen is None:
            return None
        fresh = (row for row in self._latest.values() if not seen.covers(row.origin, row.stamp))
        oldest = min((superseded_since(row, self._outlasts_ms) for row in fresh), default=_LAST)
        left = after_news(seen, ours, oldest)
        if left != seen:
            for connection in connections:
                until, _, covered = self._ahead[connection]
                self._ahead[connection] = (until, left, covered)
        return left

    def take_unknown_leaves(
        self,
        ours: VersionVector,
        given_up: Collection[Origin] = (),
        before: WallMs = _NEVER,
    ) -> tuple[list[ConnectionId], Diff] | None:
        """Ends of entries that we never showed, for subscribers that may have seen them elsewhere.

        Nobody is ahead any more once we have seen all that they can have seen. For what they saw of
        replicas that are `given_up` those do not wait who came `before`.
        """
        if not self._ahead:
            return None
        hearers, leaves = list(self._ahead), self._unknown_leaves
        self._unknown_leaves = []
        self._settle(ours, (), whole_until(ours))
        if given_up:
            self._settle(ours, given_up, min(whole_until(ours.without(given_up)), before))
        if not (hearers and leaves):
            return None
        self._ended.update(dict.fromkeys(leave.ref for leave in leaves if self._ahead))
        return hearers, Diff(topic=self.name, leaves=leaves)

    def _settle(self, ours: VersionVector, given_up: Collection[Origin], whole: WallMs) -> None:
        """Those are no longer ahead whose own cursors we cover: others' may be of any nonsense."""
        covers: dict[VersionVector, bool] = {}
        for who, (until, _, seen) in list(self._ahead.items()):
            if until > whole:
                continue
            covered = covers.get(seen)
            if covered is None:
                covered = ours.dominates(without_dead(seen, ours).without(given_up))
                covers[seen] = covered
            if covered:
                del self._ahead[who]
                self._settled.append(who)
        self._ended = self._ended if self._ahead else {}

    def take_settled(self) -> list[ConnectionId]:
        """Those who are no longer ahead, to be told what their picture must be equal to.

        Otherwise a client would keep an entry of which a replica that is gone was the only witness.
        """
        settled, self._settled = self._settled, []
        return settled

    @property
    def is_ahead(self) -> bool:
        """Whether a subscriber may have seen more elsewhere than we have."""
        return bool(self._ahead)

    def snapshot(self, cursor: str | None, keys: KeyRange | None = None) -> list[Snap]:
        """What is shown, in parts; of a range of users by their names."""
        return snapshot(self.name, self.shown, self.rows[PRESENCE], cursor=cursor, keys=keys)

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
            entry = self.shown.get(key)
            if entry is not None:
                updates.append(entry)
            elif not row.live:
                leaves.append(leave_of(key, row))
            else:
                continue
            oldest = min(oldest, superseded_since(row, self._outlasts_ms))
        is_long = not is_short(len(updates) + len(leaves), shown=len(self.shown))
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
        users = len({entry.key for entry in self.shown.values()})
        return Count(topic=self.name, users=users, devices=len(self.shown))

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
        for key, entry in self.shown.items() if doubt is not None else ():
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
