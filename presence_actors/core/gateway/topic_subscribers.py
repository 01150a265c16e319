"""The subscribers of one topic, by what each of them receives."""

from __future__ import annotations

from collections.abc import Iterable

from crdt import VersionVector
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.vocabulary import (
    KeyRange,
)

__all__ = ["PendingSubscriber", "TopicSubscribers", "keep_pending", "take_pending"]


class PendingSubscriber:
    """A subscriber that has not had its first frame."""

    __slots__ = ("counts", "cursor", "is_new", "once", "until", "warned")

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
        #: Whether it cannot have seen the topic before, so that it misses nobody.
        self.is_new = is_new
        #: Whether it wants no more than counts.
        self.counts = counts
        #: Whether it is told nothing after that, until it is shown the topic again.
        self.once = once
        #: When it is told that it has to wait; None once it was.
        self.until: Instant | None = until
        #: Whether it was told that the view is not complete, and must hear when it is.
        self.warned = False


class TopicSubscribers:
    """Each subscriber is in exactly one of `pending`, `live`, `counts_only` and `paused`."""

    __slots__ = ("counts_only", "listeners", "live", "paused", "pending", "ranges", "warned")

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

    def by_range(
        self, connections: Iterable[ConnectionId]
    ) -> list[tuple[list[ConnectionId], KeyRange | None]]:
        """These subscribers, apart from each other where they want other parts of the room."""
        if not self.ranges:
            everybody = list(connections)
            return [(everybody, None)] if everybody else []
        groups: dict[KeyRange | None, list[ConnectionId]] = {}
        for connection in connections:
            groups.setdefault(self.ranges.get(connection), []).append(connection)
        return [(group, keys) for keys, group in groups.items()]


def take_pending(
    all_waiting: dict[ConnectionId, PendingSubscriber], now: Instant | None
) -> dict[ConnectionId, PendingSubscriber]:
    """Subscribers to be told something first: who has waited long enough by now, or else all."""
    taken = {
        connection: waiting
        for connection, waiting in all_waiting.items()
        if now is None or (waiting.until is not None and waiting.until <= now)
    }
    for connection, waiting in taken.items():
        del all_waiting[connection]
        waiting.until = None
    return taken


def keep_pending(
    all_waiting: dict[ConnectionId, PendingSubscriber],
    warned: dict[ConnectionId, PendingSubscriber],
    *,
    is_known: bool,
) -> dict[ConnectionId, PendingSubscriber]:
    """Let warned subscribers wait on without a second warning, and take the new ones out.

    Args:
        all_waiting: The others that wait.
        warned: Those that were told just now that the view is starting.
        is_known: Whether anything is known of the topic.
    """
    for connection, waiting in warned.items():
        waiting.warned = True
        all_waiting[connection] = waiting
    comers = [one for one, waiting in all_waiting.items() if waiting.is_new and is_known]
    return {one: all_waiting.pop(one) for one in comers}
