"""Parts of large rooms: what of a frame is about the users that a subscriber wants to see.

Who looks at a long list sees a screen of it, and wants to hear of no more. A user's name does not
change, so an entry is in a range for as long as it is there, and every frame can be cut by itself:
what is cut out of two frames that add up adds up, too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

import msgspec

from crdt import VersionVector
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.topic_subscribers import PendingSubscriber
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.messages import PRESENCE
from presence_actors.core.refs import check_of
from presence_actors.core.vocabulary import Diff, Entry, KeyRange, Quality, ViewFrame

__all__ = [
    "checksum_frames",
    "diffs_by_cursor",
    "filter_diff",
    "filter_view",
    "first_counts",
    "frames_for_resumed",
    "is_warned",
    "view_frames",
    "view_frames_for_counts",
]


def filter_diff(diff: Diff, keys: KeyRange | None) -> Diff:
    """The part of a difference; all of it without a range."""
    if keys is None:
        return diff
    return msgspec.structs.replace(
        diff,
        joins=[entry for entry in diff.joins if entry.key in keys],
        updates=[entry for entry in diff.updates if entry.key in keys],
        leaves=[leave for leave in diff.leaves if leave.key in keys],
    )


def filter_view(
    frame: ViewFrame | None, keys: KeyRange | None, shown: Iterable[Entry]
) -> ViewFrame | None:
    """The part of a judgement: without entries in doubt that the subscriber does not see.

    One that has gone since is in doubt no more, which is news to whoever saw it.
    """
    if frame is None or keys is None or not frame.unreachable:
        return frame
    unseen = {entry.ref for entry in shown if entry.key not in keys}
    unreachable = [ref for ref in frame.unreachable if ref not in unseen]
    return msgspec.structs.replace(frame, unreachable=unreachable)


def diffs_by_range(
    view: TopicView, told: list[ConnectionId], diff: Diff
) -> Iterator[tuple[list[ConnectionId], Diff]]:
    """To each what of the difference it wants to see, if anything."""
    for group, keys in view.subscribers.by_range(told):
        part = filter_diff(diff, keys)
        if part.joins or part.updates or part.leaves:
            yield group, part


def diffs_by_cursor(
    view: TopicView, told: list[ConnectionId], diff: Diff, ours: VersionVector
) -> Iterator[tuple[list[ConnectionId], VersionVector | None, Diff]]:
    """To each the part that is news to it, and what it has seen then that we may not have."""
    for everybody, part in diffs_by_range(view, told, diff):
        for group, seen in view.resumed.by_cursor(everybody):
            known = view.resumed.already_received(seen)
            news = part if not known else _without(part, known)
            if news.joins or news.updates or news.leaves:
                yield group, view.resumed.advance(group, seen, ours), news


def _without(diff: Diff, refs: Collection[str]) -> Diff:
    return msgspec.structs.replace(
        diff,
        joins=[entry for entry in diff.joins if entry.ref not in refs],
        updates=[entry for entry in diff.updates if entry.ref not in refs],
        leaves=[leave for leave in diff.leaves if leave.ref not in refs],
    )


def view_frames(
    view: TopicView,
    told: list[ConnectionId],
    frame: ViewFrame,
    *,
    before: ViewFrame | None = None,
) -> Iterator[Deliver]:
    """To each the judgement, unless it is for what it sees the one of before."""
    for group, keys in view.subscribers.by_range(told):
        part = filter_view(frame, keys, view.published.entries.values())
        if part is not None and part != filter_view(before, keys, view.published.entries.values()):
            yield Deliver(group, part)


def view_frames_for_counts(
    view: TopicView, frame: ViewFrame, *, before: ViewFrame | None
) -> Iterator[Deliver]:
    """To those who get counts the judgement without the entries, which they do not know."""
    brief = msgspec.structs.replace(frame, unreachable=[])
    if view.subscribers.counts_only and (
        before is None or brief != msgspec.structs.replace(before, unreachable=[])
    ):
        yield Deliver(list(view.subscribers.counts_only), brief)


def first_counts(
    view: TopicView, fresh: dict[ConnectionId, PendingSubscriber]
) -> Iterator[Deliver]:
    """The first frame of new subscribers that want counts; they are fresh no more."""
    counting = [connection for connection, waiting in fresh.items() if waiting.counts]
    if not counting:
        return
    count = view.count()
    yield Deliver(counting, count)
    if count != view.published.count:
        # The next count is news to these, though others may have heard it last.
        view.published.count = None
    for connection in counting:
        del fresh[connection]
        view.subscribers.counts_only[connection] = None


def frames_for_resumed(
    view: TopicView, link: Upstream, now: Now, wait_ms: int
) -> Iterator[Deliver]:
    """To those who may have seen more elsewhere what they lack, and to those who no longer may.

    Who has been here for so long does not wait for replicas of which there was no sign since.
    """
    if view.resumed.is_ahead:
        before = WallMs(now.wall - wait_ms)
        ahead = view.resumed.take_unknown_leaves(
            link.progress.vectors[PRESENCE], link.given_up(before), before
        )
        if ahead is not None:
            yield from (Deliver(group, part) for group, part in diffs_by_range(view, *ahead))
    yield from checksum_frames(view)


def checksum_frames(view: TopicView) -> Iterator[Deliver]:
    """To those who are no longer ahead what their pictures must be equal to."""
    for group, keys in view.subscribers.by_range(view.resumed.take_settled()):
        shown = view.published.entries.values()
        refs = (entry.ref for entry in shown if keys is None or entry.key in keys)
        yield Deliver(group, Diff(topic=view.name, check=check_of(refs)))


def is_warned(view: TopicView, connection: ConnectionId) -> bool:
    """Whether the client was told last that the view is not complete."""
    if connection in view.subscribers.pending:
        return view.subscribers.pending[connection].warned
    if connection in view.subscribers.paused:
        return connection in view.subscribers.warned  # It has not heard of what has changed since.
    is_told = connection in view.subscribers.live or connection in view.subscribers.counts_only
    told = view.published.view if is_told else None
    return told is not None and told.quality != Quality.COMPLETE
