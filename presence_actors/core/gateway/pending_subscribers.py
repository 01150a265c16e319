"""Subscribers of a topic that have not had their first frame."""

from __future__ import annotations

from crdt import VersionVector
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant

__all__ = ["PendingSubscriber", "keep_pending", "take_pending"]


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
