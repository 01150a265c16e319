"""Removes hidden users from the frames of one tick, for the subscribers that have blocks.

A room's frames are built once, as if there were no blocks. Subscribers with a `Mask` get them with
other cursors (`masked_cursors`). If a frame involves a user that is hidden from one, it gets its
own frame, or none if nothing that it may see has changed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import filterfalse

from msgspec.structs import replace

from crdt import Stamp, VersionVector
from presence_actors.core.client_entries import checksum_of, leave_of
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.blocks import Hidden
from presence_actors.core.gateway.room_view import RoomView
from presence_actors.core.gateway.subscriber_frames import filter_diff, filter_view, is_warned
from presence_actors.core.gateway.topic_reporter import TopicReporter
from presence_actors.core.gateway.topic_subscribers import Mask
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.shared.cursors import read_cursor, read_mark, write_cursor
from presence_actors.core.vocabulary import (
    Count,
    Diff,
    Quality,
    ServerMessage,
    Snap,
    ViewFrame,
)

__all__ = ["COUNT_INTERVAL_MS", "MaskedTick", "mask_subscriber", "new_mask"]

#: The minimum time between two counts of a room.
COUNT_INTERVAL_MS = 1_000


def new_mask(view: RoomView, hidden: Hidden, *, is_warned: bool) -> Mask:
    """Return the mask of a pending subscriber. A client takes a room as complete until warned."""
    return Mask(hidden, None if is_warned else ViewFrame(scope=view.name, quality=Quality.COMPLETE))


def mask_subscriber(view: RoomView, connection: ConnectionId, hidden: Hidden) -> bool:
    """Change the users that are hidden from a subscriber. Return whether the topic needs a tick."""
    subscribers, published = view.subscribers, view.published
    mask = subscribers.masks.get(connection)
    if connection in subscribers.paused:
        subscribers.paused[connection] = None  # Its snapshot is outdated.
    if mask is None:
        if connection in subscribers.paused or not hidden:
            return False
        mask = new_mask(view, {}, is_warned=is_warned(view, connection))
        if connection not in subscribers.pending:
            mask.count = published.count
            mask.view = _within_scope(view, connection, published.view)
        subscribers.masks[connection] = mask
    mask.hidden = hidden
    return True


def _within_scope(
    view: RoomView, connection: ConnectionId, frame: ViewFrame | None
) -> ViewFrame | None:
    """Return a view frame with only the refs that the subscriber has asked for."""
    subscribers = view.subscribers
    pending = subscribers.pending.get(connection)
    if frame is not None and (
        connection in subscribers.counts_only or (pending and pending.counts)
    ):
        return replace(frame, unreachable=[])
    return filter_view(frame, subscribers.ranges.get(connection), view.published.entries.values())


def _without_users(diff: Diff, hidden: Hidden) -> Diff:
    """Return a diff without the changes of these users."""
    return replace(
        diff,
        joins=[entry for entry in diff.joins if entry.key not in hidden],
        updates=[entry for entry in diff.updates if entry.key not in hidden],
        leaves=[leave for leave in diff.leaves if leave.key not in hidden],
    )


class MaskedTick:
    """One tick of a room that has masks. Create it before the tick changes what is published."""

    def __init__(
        self,
        view: RoomView,
        reporter: TopicReporter,
        now: Instant,
        floor: Stamp,
        *,
        may_count: bool,
    ) -> None:
        self._view = view
        self._reporter = reporter
        self._now = now
        self._floor = floor
        #: The cursors of this tick, decoded.
        self._vectors: dict[str, VersionVector] = {}
        self._may_count = may_count
        #: {subscriber with a count that has to wait: until when}.
        self.waiting_counts: dict[ConnectionId, Instant] = {}
        self._masks = view.subscribers.masks
        #: {subscriber with changed blocks: the users that were hidden from it until now}.
        self._changed: dict[ConnectionId, Hidden] = {}
        #: The subscribers that need no mask after this tick.
        self._lifted = [one for one, mask in self._masks.items() if not mask.hidden]
        for connection, mask in self._masks.items():
            if mask.applied is not mask.hidden:
                if connection in view.subscribers.live:
                    self._changed[connection] = mask.applied
                mask.applied = mask.hidden
        self._before = self._entries_of_changed()

    def apply(self, frames: Iterable[Deliver]) -> list[Deliver]:
        """Return the frames of the tick as each subscriber may see them."""
        masked = [part for frame in list(frames) for part in self._split(frame)]
        masked += self._own_frames()
        for connection in self._lifted:
            # A count may have to wait for a later tick.
            is_counted = self._may_count and connection not in self.waiting_counts
            if is_counted or connection not in self._view.subscribers.counts_only:
                del self._masks[connection]
        return masked

    def _with_cursors(self, masked: list[ConnectionId], frame: ServerMessage) -> Iterator[Deliver]:
        """Yield a frame for masked subscribers, grouped by their cursors. Most share theirs."""
        if not isinstance(frame, Diff | Snap) or frame.cursor is None:
            yield Deliver(masked, frame)
            return
        view, mark = self._view, read_mark(frame.cursor)
        if (vector := self._vectors.get(frame.cursor)) is None:
            vectors = read_cursor(frame.cursor, view.subscribers.ranges.get(masked[0]))
            vector = self._vectors[frame.cursor] = vectors.get(view.shard, VersionVector())
        newest = view.by_stamp().newest_users(vector)
        groups: dict[ConnectionId | None, list[ConnectionId]] = {}
        for connection in masked:
            hidden = self._masks[connection].hidden
            shares = hidden and hidden.keys().isdisjoint(newest)
            groups.setdefault(None if shares else connection, []).append(connection)
        for group in groups.values():
            own = view.masked(vector, self._masks[group[0]].hidden, self._floor)
            yield Deliver(group, replace(frame, cursor=write_cursor({view.shard: own}, mark=mark)))

    # The shared frames.

    def _split(self, frame: Deliver) -> Iterator[Deliver]:
        message, has_mask = frame.message, self._masks.__contains__
        if plain := [*filterfalse(has_mask, frame.connections)]:
            yield Deliver(plain, message)
        is_for_all = len(plain) + len(self._masks) == len(frame.connections)
        masked = [*(self._masks if is_for_all else filter(has_mask, frame.connections))]
        affected = self._affected_by(message)
        if rest := [one for one in masked if one not in affected]:
            yield from self._with_cursors(rest, message)
        for connection in filter(affected.__contains__, masked):
            for own in self._own_version(connection, self._masks[connection], message):
                yield from self._with_cursors([connection], own)

    def _affected_by(self, message: ServerMessage) -> dict[ConnectionId, None]:
        """Return the subscribers that may need their own version of a frame."""
        users: set[str]
        if isinstance(message, Diff) and message.check is None:
            users = {one.key for one in (*message.joins, *message.updates)}
            users.update(leave.key for leave in message.leaves)
        elif isinstance(message, Diff | Snap):
            users = set(self._devices)
        else:
            return dict.fromkeys(self._masks)
        touched = (one for one, mask in self._masks.items() if not users.isdisjoint(mask.hidden))
        return dict.fromkeys([*touched, *self._changed])

    def _own_version(
        self, connection: ConnectionId, mask: Mask, message: ServerMessage
    ) -> Iterable[ServerMessage]:
        match message:
            case Diff():
                return self._diff(connection, mask, message)
            case Snap() if message.last:
                keys = self._view.subscribers.ranges.get(connection)
                return self._view.snapshot(message.cursor, keys, mask.hidden)
            case ViewFrame():
                return self._view_frame(connection, mask)
            case Count():
                return self._count(connection, mask)
            case _:
                return ()  # An earlier part of a snapshot.

    def _diff(self, connection: ConnectionId, mask: Mask, diff: Diff) -> Iterator[Diff]:
        # A user that stops being hidden joins with `_change_of`, after the shared frames.
        hidden = {**self._changed.get(connection, {}), **mask.hidden}
        own = _without_users(diff, hidden)
        if diff.check is not None:
            if connection in self._changed:
                yield from self._change_of(connection, mask)
            keys = self._view.subscribers.ranges.get(connection)
            visible = self._view.visible_entries(mask.hidden)
            refs = (entry.ref for entry in visible if keys is None or entry.key in keys)
            yield replace(own, check=checksum_of(refs))
        elif own.resumed or own.joins or own.updates or own.leaves:
            yield own

    # Frames that depend on the mask. Each is sent only if it differs from the last one.

    def _own_frames(self) -> Iterator[Deliver]:
        subscribers = self._view.subscribers
        frames: list[ServerMessage]
        for connection, mask in self._masks.items():
            if connection in subscribers.counts_only:
                frames = [*self._view_frame(connection, mask), *self._count(connection, mask)]
            elif connection in self._changed:
                frames = [*self._change_of(connection, mask), *self._view_frame(connection, mask)]
            else:
                continue
            for frame in frames:
                yield from self._with_cursors([connection], frame)

    def _change_of(self, connection: ConnectionId, mask: Mask) -> Iterator[Diff]:
        """Yield the leaves of the users that became hidden, and the joins of the others, once."""
        before = self._changed[connection]
        self._changed[connection] = mask.hidden
        leaves = [
            leave_of(key, None)
            for key in self._before
            if key[1] in mask.hidden and key[1] not in before
        ]
        lifted = {user for user in before if user not in mask.hidden}
        entries = self._view.published.entries.values() if lifted else ()
        joins = [entry for entry in entries if entry.key in lifted]
        diff = Diff(topic=self._view.name, joins=joins, leaves=leaves)
        diff = filter_diff(diff, self._view.subscribers.ranges.get(connection))
        if diff.joins or diff.leaves:
            yield replace(diff, cursor=self._reporter.cursor_for(self._view, connection))

    def _view_frame(self, connection: ConnectionId, mask: Mask) -> Iterator[ViewFrame]:
        frame = self._view.published.view
        if frame is not None and frame.unreachable:
            frame = self._reporter.view_frame(self._view, mask.hidden)
            frame = _within_scope(self._view, connection, frame)
        if frame is not None and frame != mask.view:
            mask.view = frame
            yield frame

    def _count(self, connection: ConnectionId, mask: Mask) -> Iterator[Count]:
        devices = [self._devices[user] for user in mask.hidden if user in self._devices]
        count = Count(
            topic=self._view.name,
            users=len(self._devices) - len(devices),
            devices=len(self._view.published.entries) - sum(devices),
        )
        if count == mask.count:
            return
        if self._now < mask.count_rests_until:
            self.waiting_counts[connection] = mask.count_rests_until
        else:
            mask.count, mask.count_rests_until = count, Instant(self._now + COUNT_INTERVAL_MS)
            yield count

    # The room.

    @cached_property
    def _devices(self) -> Counter[str]:
        """The number of published entries of each user."""
        return Counter(key[1] for key in self._view.published.entries)

    def _entries_of_changed(self) -> list[tuple[str, str, str]]:
        """Return the published keys of the users that are hidden from a changed subscriber."""
        users = {user for connection in self._changed for user in self._masks[connection].hidden}
        return [key for key in self._view.published.entries if key[1] in users] if users else []
