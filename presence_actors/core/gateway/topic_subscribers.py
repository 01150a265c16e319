"""The subscribers of one room, by what each of them receives."""

from __future__ import annotations

from collections.abc import Iterable

from crdt import VersionVector
from presence_actors.core.gateway.blocks import Hidden
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.vocabulary import Count, KeyRange, ViewFrame

__all__ = ["Mask", "PendingSubscriber", "TopicSubscribers", "keep_pending", "take_pending"]


class PendingSubscriber:
    """A subscriber that has not had its first frame."""

    __slots__ = ("counts", "cursor", "has_leaves", "is_new", "once", "until", "warned")

    def __init__(
        self,
        cursor: VersionVector | None,
        until: Instant,
        *,
        counts: bool = False,
        once: bool = False,
        is_new: bool = False,
    ) -> None:
        self.cursor = cursor
        #: Whether the client cannot have earlier state of the topic, and so has no entries to lose.
        self.is_new = is_new
        #: Whether the client wants only counts.
        self.counts = counts
        #: Whether to pause the subscriber after its snapshot.
        self.once = once
        #: When to report that the topic is still loading. None once that is done.
        self.until: Instant | None = until
        #: Whether the client was sent an incomplete view, and needs a frame once it is complete.
        self.warned = False
        #: Whether the client was sent the leaves so far, while it waits for its snapshot.
        self.has_leaves = False


class Mask:
    """The users that are hidden from one subscriber, and the frames that it was last sent."""

    __slots__ = ("applied", "count", "count_rests_until", "hidden", "view")

    def __init__(self, hidden: Hidden, view: ViewFrame | None) -> None:
        self.hidden = hidden
        #: The hidden users as of the last tick.
        self.applied = hidden
        #: None stands for a frame that differs from every other.
        self.view = view
        self.count: Count | None = None
        #: Its own, since the room's counts also rest after the change of a hidden user.
        self.count_rests_until = Instant(0)


class TopicSubscribers:
    """Each subscriber is in exactly one of `pending`, `live`, `counts_only` and `paused`."""

    __slots__ = (
        "counts_only",
        "listeners",
        "live",
        "masks",
        "paused",
        "pending",
        "ranges",
        "warned",
    )

    def __init__(self) -> None:
        #: Subscribers that wait for their first frame.
        self.pending: dict[ConnectionId, PendingSubscriber] = {}
        #: Subscribers that receive every diff.
        self.live: dict[ConnectionId, None] = {}
        self.counts_only: dict[ConnectionId, None] = {}
        #: Slow subscribers, each with the `Published.version` of its last snapshot, or None.
        self.paused: dict[ConnectionId, int | None] = {}
        #: Paused subscribers that were last sent an incomplete view.
        self.warned: dict[ConnectionId, None] = {}
        #: The range of users, for subscribers to a part of the room.
        self.ranges: dict[ConnectionId, KeyRange] = {}
        #: The subscribers from which a user may be hidden in this topic.
        self.masks: dict[ConnectionId, Mask] = {}
        #: Connections that receive the room's broadcasts, whether they subscribe or not.
        self.listeners: dict[ConnectionId, None] = {}

    @property
    def total(self) -> int:
        """The number of subscribers, without mere listeners."""
        return len(self.pending) + len(self.live) + len(self.counts_only) + len(self.paused)

    def drop(self, connection: ConnectionId) -> None:
        """Remove a subscriber. It goes on listening to broadcasts."""
        self.pending.pop(connection, None)
        self.live.pop(connection, None)
        self.counts_only.pop(connection, None)
        self.paused.pop(connection, None)
        self.warned.pop(connection, None)
        self.ranges.pop(connection, None)
        self.masks.pop(connection, None)

    def by_range(
        self, connections: Iterable[ConnectionId]
    ) -> list[tuple[list[ConnectionId], KeyRange | None]]:
        """Group subscribers by their range of users."""
        if not self.ranges:
            ungrouped = list(connections)
            return [(ungrouped, None)] if ungrouped else []
        groups: dict[KeyRange | None, list[ConnectionId]] = {}
        for connection in connections:
            groups.setdefault(self.ranges.get(connection), []).append(connection)
        return [(group, keys) for keys, group in groups.items()]


def take_pending(
    pending: dict[ConnectionId, PendingSubscriber], now: Instant | None
) -> dict[ConnectionId, PendingSubscriber]:
    """Remove and return the subscribers that are due at `now`, or all if `now` is None."""
    taken = {
        connection: subscriber
        for connection, subscriber in pending.items()
        if now is None or (subscriber.until is not None and subscriber.until <= now)
    }
    for connection, subscriber in taken.items():
        del pending[connection]
        subscriber.until = None
    return taken


def keep_pending(
    pending: dict[ConnectionId, PendingSubscriber],
    warned: dict[ConnectionId, PendingSubscriber],
    *,
    is_synced: bool,
) -> dict[ConnectionId, PendingSubscriber]:
    """Put warned subscribers back without a deadline. Remove and return new ones, if synced.

    Args:
        pending: The other pending subscribers.
        warned: The subscribers that were just sent a `starting` view frame.
        is_synced: Whether the topic is loaded from a synced replica.
    """
    for connection, subscriber in warned.items():
        subscriber.warned = True
        pending[connection] = subscriber
    new = [one for one, subscriber in pending.items() if subscriber.is_new and is_synced]
    return {one: pending.pop(one) for one in new}
