"""Keeps a client's local state of watched rooms and users, and derives events from its changes.

The state outlives connections. After a reconnect the gateway sends either the changes since the
cursor or a snapshot. Either way, only the net difference produces events: a room that is the same
before and after an interruption produces no join, update or leave.

The events of a topic add up: joins minus leaves equals `entries`.

State that no gateway confirms is *stale*, and `as_of` in views and statuses gives its time. All is
stale while the link is not live, and each room and user until a new connection has sent it again.
`core.session.certainty` decides when that is, and when the application gets events for it.

A new gateway may never have had some of the entries, and so cannot name them as unreachable. Those
that it has not confirmed, in a silence or while a room is starting, are added to the view here.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from presence_actors.core.entries import checksum_of
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import SUBSCRIPTIONS_PER_CONNECTION_MAX
from presence_actors.core.session.interface import (
    CountHappened,
    JoinHappened,
    LagHappened,
    LeaveHappened,
    Presence,
    SnapshotCame,
    StatusHappened,
    UpdateHappened,
    ViewHappened,
)
from presence_actors.core.vocabulary import (
    Count,
    Diff,
    Doubt,
    Entry,
    KeyRange,
    Lag,
    Quality,
    Snap,
    StatusFrame,
    UserStatus,
    ViewFrame,
)

_USER: Final = "user:"

#: The leave reason of an entry that is missing from a snapshot. The entry ended while this client
#: was disconnected, and snapshots carry no reasons.
REASON_UNKNOWN: Final = ""


class _Lapse(NamedTuple):
    """A gateway has confirmed nothing after this time."""

    since: WallMs
    gateway: str


@dataclass(slots=True)
class _RoomState:
    """The local state of one room."""

    entries: dict[str, Entry] = field(default_factory=dict)
    #: The opaque position from which a gateway can resume.
    cursor: str | None = None
    #: The entries of an incomplete snapshot, and the number of parts received.
    partial_snapshot: dict[str, Entry] = field(default_factory=dict)
    parts: int = 0
    #: The subscription's options: only counts, only a range of users, or both.
    counts: bool = False
    keys: KeyRange | None = None
    #: The gateway's last count of the whole room, unless entries have replaced it.
    count: Count | None = None
    #: The count before the room began to start. Those who are missing may be on their way back.
    floor: Count | None = None
    #: The size of `entries`, until they change.
    size: Count | None = None
    #: Whether the gateway sends counts in place of the entries that were asked for.
    is_thinned: bool = False
    #: Whether a snapshot or a resumed diff arrived on the current connection. Until then other
    #: diffs have no base.
    is_synced: bool = False
    #: Of an earlier connection, until a later one has sent the room.
    lapse: _Lapse | None = None
    #: The id of the latest `sub`, until it is answered. Frames that arrive before the answer belong
    #: to an earlier subscription.
    pending_sub: int | None = None
    #: The refs of the entries for which only an earlier gateway has vouched.
    unconfirmed: set[str] = field(default_factory=set)

    @property
    def counts_only(self) -> bool:
        return self.counts and self.keys is None

    @property
    def total(self) -> Count | None:
        """The gateway's count, without a fall while the room is starting."""
        count, floor = self.count, self.floor
        if count is None or floor is None:
            return count
        users, devices = max(count.users, floor.users), max(count.devices, floor.devices)
        return Count(topic=count.topic, users=users, devices=devices)


class PresenceState:
    """Tracks the watched rooms and users, and their last known state."""

    def __init__(self) -> None:
        self._rooms: dict[str, _RoomState] = {}
        self._statuses: dict[str, StatusFrame | None] = {}
        #: The last view received for each room.
        self._views: dict[str, ViewFrame] = {}
        #: The rooms for which a view arrived on the current connection.
        self._views_received: set[str] = set()
        #: The marks of the current connection: for offline users, and for all while it is silent.
        self._doubt: WallMs | None = None
        self._lapse: _Lapse | None = None
        #: Whether the current connection gets only counts, because it has read too slowly.
        self._is_slow = False
        self._statuses_published: dict[str, StatusFrame] = {}
        #: The last view passed to the application. A missing one counts as complete.
        self._views_published: dict[str, ViewFrame] = {}

    @property
    def topics(self) -> list[str]:
        """The watched rooms, in order of subscription."""
        return list(self._rooms)

    @property
    def users(self) -> list[str]:
        """The watched users, in order of subscription."""
        return list(self._statuses)

    @property
    def statuses(self) -> dict[str, StatusFrame]:
        """The statuses of the watched users, where known."""
        return {user: self._marked(frame) for user, frame in self._statuses.items() if frame}

    def status(self, user: str) -> StatusFrame | None:
        """Return the status of one watched user, if it is known."""
        return (frame := self._statuses.get(user)) and self._marked(frame)

    def _marked(self, frame: StatusFrame) -> StatusFrame:
        doubt = self._doubt if frame.status is UserStatus.OFFLINE else None
        as_of = frame.as_of or doubt or (self._lapse.since if self._lapse else None)
        return frame if as_of == frame.as_of else msgspec.structs.replace(frame, as_of=as_of)

    def watches(self, topic: str) -> bool:
        """Return whether a room or a user, given as a topic, is watched."""
        if topic.startswith(_USER):
            return topic.removeprefix(_USER) in self._statuses
        return topic in self._rooms

    def drop_topic(self, topic: str) -> None:
        """Stop watching a room or a user, given as a topic."""
        self.drop([topic], [topic.removeprefix(_USER)] if topic.startswith(_USER) else [])

    def suspend(self, topic: str, reason: str) -> list[Presence]:
        """Show nothing of a room or a user that stays watched, until a gateway sends it again."""
        if topic.startswith(_USER):
            user = UserId(topic.removeprefix(_USER))
            return self.take_status(
                StatusFrame(user=user, status=UserStatus.UNKNOWN, reason=reason)
            )
        room = self._rooms[topic]
        self._rooms[topic] = _RoomState(counts=room.counts, keys=room.keys)
        self._views[topic] = ViewFrame(scope=topic, quality=Quality.STARTING)
        self._views_received.discard(topic)
        leaves = [LeaveHappened(topic, entry, REASON_UNKNOWN) for entry in room.entries.values()]
        return [*self._publish_view(topic, self.view(topic)), *leaves]

    def cursor(self, topic: str) -> str | None:
        """Return the cursor from which a gateway can resume this room."""
        return self._rooms[topic].cursor

    def is_synced(self, topic: str) -> bool:
        """Return whether the room's state was confirmed on the current connection."""
        room = self._rooms.get(topic)
        return room is not None and room.is_synced

    def entries(self, topic: str) -> dict[str, Entry]:
        """Return the entries of a room by ref; empty if the room is not watched."""
        room = self._rooms.get(topic)
        return {} if room is None else dict(room.entries)

    def count(self, topic: str) -> Count | None:
        """Return the size of a whole room from the gateway or its entries, if it is known."""
        room = self._rooms.get(topic)
        if room is None or room.count is not None or room.counts or room.keys:
            return None if room is None else room.total
        return self.size(topic)

    def size(self, topic: str) -> Count | None:
        """Return the size of the entries of a watched room, which may be those of a range."""
        room = self._rooms.get(topic)
        if room is not None and room.size is None:
            users = {entry.key for entry in room.entries.values()}
            room.size = Count(topic=topic, users=len(users), devices=len(room.entries))
        return None if room is None else room.size

    def has_user(self, topic: str, user: str) -> bool:
        """Return whether a user has an entry in a watched room."""
        return any(entry.key == user for entry in self._rooms[topic].entries.values())

    def entries_count(self) -> int:
        """Return the number of entries in all rooms."""
        return sum(len(room.entries) for room in self._rooms.values())

    def who(self, topic: str) -> dict[UserId, list[Entry]]:
        """Return the users in a room, sorted by name, each with their devices, oldest first."""
        users: dict[UserId, list[Entry]] = {}
        for entry in sorted(
            self.entries(topic).values(), key=lambda entry: (entry.key, entry.since, entry.ref)
        ):
            users.setdefault(entry.key, []).append(entry)
        return users

    def view(self, topic: str) -> ViewFrame:
        """Return the view of a room. That of a watched one is complete by default."""
        view, room = self._views.get(topic) or _complete(topic), self._rooms.get(topic)
        if room is None or room.is_thinned:
            # Nothing keeps its entries current: it was left or refused, or its reader is slow.
            view = msgspec.structs.replace(view, quality=Quality.PARTIAL)
        if room is not None and (lapse := room.lapse or self._lapse):
            view = msgspec.structs.replace(
                view, quality=Quality.PARTIAL, silent=[lapse.gateway], as_of=lapse.since
            )
        return self._with_unconfirmed(view)

    def _with_unconfirmed(self, view: ViewFrame) -> ViewFrame:
        if (room := self._rooms.get(view.scope)) is None or not room.unconfirmed:
            return view
        # The room stays as it was until the snapshot or the checksum that follows a complete view.
        before = self._views_published.get(view.scope, view)
        return msgspec.structs.replace(
            view,
            quality=(before if view.quality == Quality.COMPLETE else view).quality,
            unreachable=sorted(room.unconfirmed.union(view.unreachable)),
        )

    def has_space(self, topics: list[str], users: list[str]) -> bool:
        """Return whether adding these subscriptions stays within the limit of a connection."""
        count = len(self._rooms.keys() | topics) + len(self._statuses.keys() | users)
        return count <= SUBSCRIPTIONS_PER_CONNECTION_MAX

    def add(self, topics: list[str], users: list[str]) -> tuple[list[str], list[str]]:
        """Watch these rooms and users, and return the ones that are new."""
        new_topics = [topic for topic in dict.fromkeys(topics) if topic not in self._rooms]
        new_users = [user for user in dict.fromkeys(users) if user not in self._statuses]
        self._rooms.update({topic: _RoomState() for topic in new_topics})
        self._statuses.update(dict.fromkeys(new_users))
        return new_topics, new_users

    def set_options(
        self, topics: list[str], *, request: int | None, counts: bool, keys: KeyRange | None = None
    ) -> None:
        """Set the subscription options of rooms.

        Args:
            topics: The rooms, which must be watched already.
            request: The id of the `sub` on the current connection; None while disconnected.
            counts: Whether to receive counts: beside a range, or else in place of the entries.
            keys: The range of users; None for all.
        """
        for topic in topics:
            room = self._rooms[topic]
            if counts and not room.counts:
                room.count = self.count(topic) if room.is_synced else room.count
            if room.keys != keys or (counts and keys is None):
                # The cursor is valid only for the old range. The new range needs a snapshot.
                room.cursor, room.is_synced = None, False
            if not room.is_synced:
                room.pending_sub = request
            room.counts, room.keys = counts, keys
            room.is_thinned = room.count is not None and not (room.is_synced or room.counts_only)

    def note_answer(self, topics: list[str], request: int) -> None:
        """Record that a `sub` was answered. Later frames for these rooms match its options."""
        for topic in topics:
            room = self._rooms.get(topic)
            if room is not None and room.pending_sub == request:
                room.pending_sub = None

    def _room_for_frame(self, topic: str) -> _RoomState | None:
        """Return the room for a frame, or None if the frame is for an earlier subscription."""
        room = self._rooms.get(topic)
        return None if room is None or room.pending_sub is not None else room

    def wants_counts(self, topic: str) -> bool:
        """Return whether counts are requested for this room."""
        return self._rooms[topic].counts

    def keys(self, topic: str) -> KeyRange | None:
        """Return the range of users requested for this room."""
        return self._rooms[topic].keys

    def drop(self, topics: list[str], users: list[str]) -> None:
        """Stop watching these rooms and users, and discard their state."""
        for topic in topics:
            self._rooms.pop(topic, None)
            self._views.pop(topic, None)
            self._views_published.pop(topic, None)
        for user in users:
            self._statuses.pop(user, None)
            self._statuses_published.pop(user, None)

    def note_disconnected(self) -> None:
        """Record that the connection was lost. Each mark stays until its subject is sent again."""
        self._statuses.update(self.statuses)
        for room in self._rooms.values():
            room.is_synced, room.lapse = False, room.lapse or self._lapse
            room.partial_snapshot = {}
            room.parts = 0
            room.pending_sub = None
        self._views_received.clear()
        self._doubt = self._lapse = None
        self._is_slow = False

    def mark_stale(self, since: WallMs, gateway: str) -> None:
        """Mark all state as stale, because `gateway` has confirmed nothing after `since`."""
        self._lapse = self._lapse or _Lapse(since, gateway)

    def clear_stale(self) -> None:
        """Clear the stale marks of all that the connection has loaded, since it answers again."""
        self._lapse = None

    @property
    def has_untold(self) -> bool:
        """Whether the application still takes something for certain that is stale."""
        views, statuses = self._views_published, self._statuses_published
        return any(
            room.lapse and views.get(topic, _complete(topic)).quality == Quality.COMPLETE
            for topic, room in self._rooms.items()
        ) or any(
            frame and frame.as_of and user in statuses and not statuses[user].as_of
            for user, frame in self._statuses.items()
        )

    def publish(self) -> list[Presence]:
        """Return the events for the marks that have come or gone."""
        views = [
            one for topic in self._rooms for one in self._publish_view(topic, self.view(topic))
        ]
        return views + self._publish_statuses(filter(None, self._statuses.values()))

    def _publish_statuses(self, frames: Iterable[StatusFrame]) -> list[Presence]:
        events: list[Presence] = []
        for frame in map(self._marked, frames):
            before = self._statuses_published.get(frame.user)
            self._statuses_published[frame.user] = frame
            if before is None or _status_fields(before) != _status_fields(frame):
                events.append(StatusHappened(frame, None if before is None else before.status))
        return events

    def _publish_view(self, topic: str, view: ViewFrame) -> list[Presence]:
        before = self._views_published.get(topic) or _complete(topic)
        self._views_published[topic] = view
        return [] if _view_fields(before) == _view_fields(view) else [_view_event(view)]

    def take(self, message: Snap | Diff | Count | Lag | StatusFrame | ViewFrame) -> list[Presence]:
        """Apply a frame and return the events for its net changes."""
        match message:
            case Snap():
                return self.take_snap(message)
            case Diff():
                return self.take_diff(message)
            case Count():
                return self.take_count(message)
            case Lag(step=step, behind_ms=behind_ms):
                self._is_slow = self._is_slow if step == "snapshot" else step == "counts"
                return [LagHappened(step, behind_ms)]
            case StatusFrame():
                return self.take_status(message)
            case ViewFrame():
                return self.take_view(message)

    def has_gap(self, snap: Snap) -> bool:
        """Return whether an earlier part of this snapshot is missing."""
        room = self._room_for_frame(snap.topic)
        return room is not None and snap.part not in (0, room.parts)

    def take_snap(self, snap: Snap) -> list[Presence]:
        """Collect a part of a snapshot. After the last part, return the net changes."""
        room = self._room_for_frame(snap.topic)
        if room is None:
            return []
        if snap.part == 0:
            room.partial_snapshot = {}
        room.partial_snapshot.update({entry.ref: entry for entry in snap.state})
        room.parts = snap.part + 1
        if not snap.last:
            return []
        snapshot, room.partial_snapshot, room.parts = room.partial_snapshot, {}, 0
        events: list[Presence] = []
        for ref in [ref for ref in room.entries if ref not in snapshot]:
            events.extend(_removed(snap.topic, room, ref, REASON_UNKNOWN))
        for entry in snapshot.values():
            events.extend(_upserted(snap.topic, room, entry))
        room.cursor = snap.cursor
        return [*events, *self._mark_synced(snap.topic, room)]

    def take_diff(self, diff: Diff) -> list[Presence]:
        """Apply a diff and return its net changes. Applying it again changes nothing."""
        room = self._room_for_frame(diff.topic)
        if room is None or not (room.is_synced or diff.resumed):
            return []
        events: list[Presence] = []
        had_unconfirmed = bool(room.unconfirmed)
        for leave in diff.leaves:
            events.extend(_removed(diff.topic, room, leave.ref, leave.reason))
        for entry in (*diff.joins, *diff.updates):
            events.extend(_upserted(diff.topic, room, entry))
        if diff.cursor is not None:
            room.cursor = diff.cursor
        if diff.confirmed is not None:
            room.unconfirmed = room.entries.keys() - diff.confirmed
        elif had_unconfirmed and self._confirms_all(diff):
            room.unconfirmed.clear()
        if diff.resumed:
            events.extend(self._mark_synced(diff.topic, room))
        elif had_unconfirmed or room.unconfirmed:
            events.extend(self._publish_view(diff.topic, self.view(diff.topic)))
        return events

    def _confirms_all(self, diff: Diff) -> bool:
        """Return whether a diff has the right checksum, or resumes a room without a silence."""
        if diff.check is not None:
            return not self.fails_checksum(diff)
        view = self._views.get(diff.topic) if diff.topic in self._views_received else None
        return diff.resumed and diff.cursor is not None and not (view and view.silent)

    def take_count(self, count: Count) -> list[Presence]:
        """Return the events for a count. Unless it goes with a range, it replaces the entries."""
        topic, room = count.topic, self._room_for_frame(count.topic)
        if room is None:
            return []
        if topic not in self._views_received:
            room.floor = None
        room.count = count
        if room.counts and room.keys and not self._is_slow:
            return _count_events(room)
        room.is_synced, room.is_thinned = False, not room.counts_only
        gone = [*room.entries] if room.counts_only else []
        leaves = [one for ref in gone for one in _removed(topic, room, ref, REASON_UNKNOWN)]
        return [*leaves, *_count_events(room), *self._confirm(topic)]

    def fails_checksum(self, diff: Diff) -> bool:
        """Return whether the room fails the checksum of `diff`, which is already applied."""
        room = self._rooms.get(diff.topic)
        if room is None or diff.check is None or not room.is_synced:
            return False
        try:
            return checksum_of(room.entries) != diff.check
        except ValueError:
            return True

    def take_status(self, frame: StatusFrame) -> list[Presence]:
        """Store a status, and return an event if it differs visibly from the last one."""
        if frame.user not in self._statuses:
            return []
        self._statuses[frame.user] = frame
        return self._publish_statuses([frame])

    def take_doubt(self, doubt: Doubt) -> list[Presence]:
        """Apply the connection's doubt, and return an event for each mark that comes or goes."""
        self._doubt = doubt.as_of
        # Skip the statuses of earlier connections. Otherwise a quick reconnect would cause events.
        frames = filter(None, self._statuses.values())
        return self._publish_statuses(frame for frame in frames if frame.as_of is None)

    def take_view(self, frame: ViewFrame) -> list[Presence]:
        """Store a view, and return an event if it differs from the last one."""
        if (room := self._room_for_frame(frame.scope)) is None:
            return []  # It was in flight when the subscription ended or changed.
        self._views_received.add(frame.scope)
        self._views[frame.scope] = frame
        total = room.total
        room.floor = total if frame.quality == Quality.STARTING and room.counts else None
        counts = [] if room.total == total else _count_events(room)
        if frame.quality == Quality.STARTING and not room.is_synced:
            room.unconfirmed, room.lapse = {*room.entries}, None
        if room.lapse and frame.quality == Quality.COMPLETE:
            return counts  # It says nothing of the entries that we have.
        view = self._with_unconfirmed(frame) if room.lapse else self.view(frame.scope)
        return [*counts, *self._publish_view(frame.scope, view)]

    def _mark_synced(self, topic: str, room: _RoomState) -> list[Presence]:
        room.is_synced, room.is_thinned = True, False
        if not (room.counts and room.keys):
            room.count = None
        return [SnapshotCame(topic=topic), *self._confirm(topic)]

    def _confirm(self, topic: str) -> list[Presence]:
        """Clear a room's stale mark, and return the event if that changes its view."""
        self._rooms[topic].lapse = None
        if topic not in self._views_received:
            # The view of an earlier gateway does not apply. This gateway would have sent its own
            # view before an incomplete snapshot.
            self._views.pop(topic, None)
        return self._publish_view(topic, self.view(topic))


def _complete(topic: str) -> ViewFrame:
    return ViewFrame(scope=topic, quality=Quality.COMPLETE)


def _count_events(room: _RoomState) -> list[Presence]:
    return [CountHappened(one.topic, one.users, one.devices) for one in filter(None, [room.total])]


def _upserted(topic: str, room: _RoomState, entry: Entry) -> list[Presence]:
    before = room.entries.get(entry.ref)
    room.entries[entry.ref] = entry
    room.unconfirmed.discard(entry.ref)
    if before is None:
        room.size = None
        return [JoinHappened(topic=topic, entry=entry)]
    # Another gateway dates the same profile by a newer token, and a reconnect must go unnoticed.
    if before == entry or msgspec.structs.replace(before, profile_at=entry.profile_at) == entry:
        return []
    return [UpdateHappened(topic=topic, entry=entry, previous=before)]


def _removed(topic: str, room: _RoomState, ref: str, reason: str) -> list[Presence]:
    entry, room.size = room.entries.pop(ref, None), None
    room.unconfirmed.discard(ref)
    return [] if entry is None else [LeaveHappened(topic=topic, entry=entry, reason=reason)]


def _status_fields(frame: StatusFrame) -> tuple[StatusFrame, bool]:
    # Omits the time in `as_of`, which advances without a visible change, and `reason`, which is
    # unknown to a gateway that did not see the user leave. Any other field makes an event.
    return msgspec.structs.replace(frame, as_of=None, reason=None), frame.as_of is None


def _view_fields(frame: ViewFrame) -> tuple[object, ...]:
    return (frame.quality, frame.silent, frame.unreachable)


def _view_event(frame: ViewFrame) -> ViewHappened:
    return ViewHappened(
        topic=frame.scope,
        quality=frame.quality,
        silent=frame.silent,
        as_of=frame.as_of,
        unreachable=frame.unreachable,
    )
