"""Keeps the watchers of each user, and sends them the changes of the user's status.

Watchers share one status and one frame. A watcher stands *apart* while it may see another status:
because the user is hidden from it, or because it arrived between a change and its tick.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Mapping

from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.blocks import NO_BLOCKS, Blocks
from presence_actors.core.gateway.topic_reporter import TopicReporter
from presence_actors.core.gateway.topic_view import Status, UserView
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Now
from presence_actors.core.vocabulary import StatusFrame, UserStatus

__all__ = ["Audiences", "frame_of", "remove_watcher", "set_apart"]


def frame_of(view: UserView, status: Status) -> StatusFrame:
    """Return the frame for a status of a user."""
    return status if isinstance(status, StatusFrame) else StatusFrame(user=view.user, status=status)


def _is_absent(status: Status) -> bool:
    word = status.status if isinstance(status, StatusFrame) else status
    return word in (UserStatus.OFFLINE, UserStatus.UNKNOWN)


def remove_watcher(view: UserView, connection: ConnectionId) -> Status | None:
    """Remove a connection. If it was a watcher, return the status that it was last sent."""
    watchers = view.watchers
    place = bisect_left(watchers, connection)
    if place < len(watchers) and watchers[place] == connection:
        del watchers[place]
        return view.status
    return view.apart.pop(connection, None) if view.apart else None


def set_apart(view: UserView, connection: ConnectionId, status: Status) -> None:
    """Add a watcher that gets its own status on the user's next tick."""
    view.apart = view.apart or {}
    view.apart[connection] = status


class Audiences:
    """Computes statuses for watchers. `blocks` has the current blocks of the connections."""

    def __init__(self, reporter: TopicReporter, blocks: Mapping[ConnectionId, Blocks]) -> None:
        self._reporter = reporter
        self._blocks = blocks

    def add(
        self, connection: ConnectionId, views: Iterable[UserView], now: Now, *, is_sweeping: bool
    ) -> list[Status]:
        """Make a connection a watcher of these users, and return their present statuses.

        While the gateway `is_sweeping`, any published status may be about to change.
        """
        hidden = self._blocks.get(connection, NO_BLOCKS).hidden
        statuses: list[Status] = []
        for view in views:
            status, is_apart = view.status, bool(hidden) and view.user in hidden
            if is_apart or is_sweeping or view.is_outdated or not view.watchers:
                status = self._reporter.brief_status(view, now, hidden)
                is_apart = is_apart or (bool(view.watchers) and status != view.status)
            if is_apart:
                set_apart(view, connection, status)
            else:
                view.status = status
                insort(view.watchers, connection)
            statuses.append(status)
        return statuses

    def publish(self, view: UserView, now: Now, *, is_early: bool) -> list[Deliver]:
        """Return the frames for the watchers that see a change of the user's status.

        A tick `is_early` if the user gets it ahead of others for having entries. It does not turn
        `offline` into `unknown` or back, which would tell a hidden user from an absent one.
        """
        view.is_outdated = False
        frames: list[Deliver] = []
        if not (view.watchers or view.apart):
            return frames
        before, status = view.status, self._reporter.brief_status(view, now)
        if is_early and view.watchers and _is_absent(before) and _is_absent(status):
            status = before
        if view.watchers and status != before:
            frames.append(Deliver([*view.watchers], frame_of(view, status)))
        apart, view.apart, view.status = view.apart, None, status
        for connection, sent in apart.items() if apart else ():
            own, hidden = status, self._blocks.get(connection, NO_BLOCKS).hidden
            if view.user in hidden:
                own = sent if is_early else self._reporter.brief_status(view, now, hidden)
                set_apart(view, connection, own)
            else:
                insort(view.watchers, connection)
            if own != sent:
                frames.append(Deliver([connection], frame_of(view, own)))
        return frames
