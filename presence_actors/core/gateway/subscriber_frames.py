"""Builds the frames for each group of subscribers, filtered by range of users and by cursor.

A client that displays one screen of a large room subscribes to only that range. User names never
change, so an entry stays in its range. Each frame can thus be filtered on its own, and the filtered
frames add up to the filtered room.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

import msgspec

from crdt import VersionVector
from presence_actors.core.client_entries import checksum_of
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.room_view import RoomView
from presence_actors.core.gateway.topic_subscribers import PendingSubscriber
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.vocabulary import Diff, Entry, KeyRange, Quality, ViewFrame

__all__ = [
    "checksum_frames",
    "diffs_by_cursor",
    "filter_diff",
    "filter_view",
    "first_counts",
    "frames_for_resumed",
    "is_warned",
    "leaves_for_waiting",
    "view_frames",
    "view_frames_for_counts",
]


def filter_diff(diff: Diff, keys: KeyRange | None) -> Diff:
    """Return the part of a diff within a range, or all of it if there is no range."""
    if keys is None:
        return diff
    return msgspec.structs.replace(
        diff,
        joins=[entry for entry in diff.joins if entry.key in keys],
        updates=[entry for entry in diff.updates if entry.key in keys],
        leaves=[leave for leave in diff.leaves if leave.key in keys],
    )


def filter_view(
    frame: ViewFrame | None, keys: KeyRange | None, published: Iterable[Entry]
) -> ViewFrame | None:
    """Return a view frame without the unreachable entries outside a range.

    The refs of entries that have left are kept, so that their removal counts as a change.
    """
    if frame is None or keys is None or not frame.unreachable:
        return frame
    outside = {entry.ref for entry in published if entry.key not in keys}
    unreachable = [ref for ref in frame.unreachable if ref not in outside]
    return msgspec.structs.replace(frame, unreachable=unreachable)


def diffs_by_range(
    view: RoomView, recipients: list[ConnectionId], diff: Diff
) -> Iterator[tuple[list[ConnectionId], Diff]]:
    """Yield each group of subscribers with its part of the diff, unless that is empty."""
    for group, keys in view.subscribers.by_range(recipients):
        part = filter_diff(diff, keys)
        if part.joins or part.updates or part.leaves:
            yield group, part


def diffs_by_cursor(
    view: RoomView, recipients: list[ConnectionId], diff: Diff, ours: VersionVector
) -> Iterator[tuple[list[ConnectionId], VersionVector | None, Diff]]:
    """Yield each group, its vector if it is ahead, and the part of the diff that it lacks."""
    for in_range, part in diffs_by_range(view, recipients, diff):
        for group, theirs in view.resumed.by_cursor(in_range):
            received = view.resumed.already_received(theirs)
            missing = part if not received else _without(part, received)
            if missing.joins or missing.updates or missing.leaves:
                yield group, view.resumed.advance(group, theirs, ours), missing


def _without(diff: Diff, refs: Collection[str]) -> Diff:
    return msgspec.structs.replace(
        diff,
        joins=[entry for entry in diff.joins if entry.ref not in refs],
        updates=[entry for entry in diff.updates if entry.ref not in refs],
        leaves=[leave for leave in diff.leaves if leave.ref not in refs],
    )


def view_frames(
    view: RoomView,
    recipients: list[ConnectionId],
    frame: ViewFrame,
    *,
    before: ViewFrame | None = None,
) -> Iterator[Deliver]:
    """Yield the view frame for each range in which it differs from `before`."""
    for group, keys in view.subscribers.by_range(recipients):
        part = filter_view(frame, keys, view.published.entries.values())
        if part is not None and part != filter_view(before, keys, view.published.entries.values()):
            yield Deliver(group, part)


def view_frames_for_counts(
    view: RoomView, frame: ViewFrame, *, before: ViewFrame | None
) -> Iterator[Deliver]:
    """Yield a changed view frame for counts-only subscribers, without the refs of entries."""
    brief = msgspec.structs.replace(frame, unreachable=[])
    if view.subscribers.counts_only and (
        before is None or brief != msgspec.structs.replace(before, unreachable=[])
    ):
        yield Deliver(list(view.subscribers.counts_only), brief)


def first_counts(view: RoomView, fresh: dict[ConnectionId, PendingSubscriber]) -> Iterator[Deliver]:
    """Yield the first frame for new counts-only subscribers, and remove them from `fresh`."""
    counting = [connection for connection, pending in fresh.items() if pending.counts]
    if not counting:
        return
    count = view.count()
    yield Deliver(counting, count)
    if count != view.published.count:
        # These subscribers need the next count, even if it equals the last published one.
        view.published.count = None
    for connection in counting:
        del fresh[connection]
        view.subscribers.counts_only[connection] = None


def frames_for_resumed(
    view: RoomView, upstream: Upstream, ours: VersionVector, now: Now, silent_ms: int, wait_ms: int
) -> Iterator[Deliver]:
    """Yield missing leaves for subscribers that are ahead, and checksums for settled ones.

    After `wait_ms`, a subscriber stops waiting for replicas that were silent for `silent_ms`.
    """
    if view.resumed.is_ahead:
        before, progress = WallMs(now.wall - wait_ms), upstream.progress
        given_up = upstream.given_up(WallMs(now.wall - silent_ms))
        ahead = view.resumed.take_unknown_leaves(ours, given_up, before, members=progress.members)
        if ahead is not None:
            yield from (Deliver(group, part) for group, part in diffs_by_range(view, *ahead))
    yield from checksum_frames(view)


def leaves_for_waiting(view: RoomView, diff: Diff | None) -> Iterator[Deliver]:
    """Yield the leaves for resumed subscribers that get no snapshot while the room is starting.

    Otherwise they would keep showing a user who has signed off or turned invisible.
    """
    waiting = [(c, its) for c, its in view.subscribers.pending.items() if its.cursor and its.warned]
    new, old = ([c for c, its in waiting if its.has_leaves is has] for has in (False, True))
    for _, pending in waiting:
        pending.has_leaves = True
    for group, leaves in (
        (new, view.all_leaves() if new else []),
        (old, diff.leaves if diff else []),
    ):
        frame = Diff(topic=view.name, leaves=leaves, resumed=True)
        yield from (Deliver(*part) for part in diffs_by_range(view, group, frame))


def checksum_frames(view: RoomView) -> Iterator[Deliver]:
    """Yield a checksum of the room for the subscribers that this gateway has caught up with."""
    for group, keys in view.subscribers.by_range(view.resumed.take_settled()):
        published = view.published.entries.values()
        refs = (entry.ref for entry in published if keys is None or entry.key in keys)
        yield Deliver(group, Diff(topic=view.name, check=checksum_of(refs)))


def is_warned(view: RoomView, connection: ConnectionId) -> bool:
    """Return whether the last view frame sent to the client reported an incomplete view."""
    if connection in view.subscribers.pending:
        return view.subscribers.pending[connection].warned
    if connection in view.subscribers.paused:
        return connection in view.subscribers.warned  # It has missed all later view frames.
    is_active = connection in view.subscribers.live or connection in view.subscribers.counts_only
    frame = view.published.view if is_active else None
    return frame is not None and frame.quality != Quality.COMPLETE
