"""The subscribers of one room, by what each of them receives."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from crdt import Key, Origin, Row, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.core.entries import entry_ref
from presence_actors.core.gateway.topics.views import Hidden
from presence_actors.core.ids import ConnectionId, NodeName
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.shared.cursors import (
    after_changes,
    complete_until,
    departed_in,
    superseded_since,
    without_dead,
)
from presence_actors.core.vocabulary import Count, Diff, KeyRange, Leave, ViewFrame


class PendingSubscriber:
    """A subscriber that has not had its first frame."""

    __slots__ = (
        "counts",
        "cursor",
        "has_leaves",
        "is_new",
        "once",
        "takes_joins",
        "until",
        "warned",
    )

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
        #: Whether it then gets the entries too, because it can tell them from its earlier ones.
        self.takes_joins = False

    @property
    def has_joins(self) -> bool:
        """Whether the client follows the room's changes while it waits."""
        return self.takes_joins and self.has_leaves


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
        "totals",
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
        #: Those of them that also get the room's counts, and whether each has had its first.
        self.totals: dict[ConnectionId, bool] = {}
        #: The subscribers from which a user may be hidden in this topic.
        self.masks: dict[ConnectionId, Mask] = {}
        #: Connections that receive the room's broadcasts, whether they subscribe or not.
        self.listeners: dict[ConnectionId, None] = {}

    @property
    def total(self) -> int:
        """The number of subscribers, without mere listeners."""
        return len(self.pending) + len(self.live) + len(self.counts_only) + len(self.paused)

    @property
    def counting(self) -> list[ConnectionId]:
        """The subscribers that get each new count."""
        return [*self.counts_only, *(one for one, has_first in self.totals.items() if has_first)]

    def is_counting(self, connection: ConnectionId) -> bool:
        """Return whether a subscriber gets each new count."""
        return connection in self.counts_only or self.totals.get(connection, False)

    def drop(self, connection: ConnectionId) -> None:
        """Remove a subscriber. It goes on listening to broadcasts."""
        self.pending.pop(connection, None)
        self.live.pop(connection, None)
        self.counts_only.pop(connection, None)
        self.paused.pop(connection, None)
        self.warned.pop(connection, None)
        self.ranges.pop(connection, None)
        self.totals.pop(connection, None)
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


_NEVER: Final = WallMs(0)
_LAST: Final = Stamp(STAMP_MAX)
_NOTHING: Final = VersionVector()


class ResumedSubscribers:
    """The subscribers of one room that resumed from a cursor, and may be ahead of this gateway.

    Such a subscriber may have received rows at another gateway that have not arrived here yet. It
    must not receive them twice, and it needs the leaves of entries that this gateway never
    published.
    """

    __slots__ = (
        "_ahead",
        "_ended",
        "_latest",
        "_name",
        "_outlasts_ms",
        "_settled",
        "_unknown_leaves",
        "unconfirmed",
    )

    def __init__(self, name: str, outlasts_ms: int) -> None:
        self._name = name
        self._outlasts_ms = outlasts_ms
        #: Per subscriber: the latest time of a row that it can have received elsewhere, the vector
        #: of what it shows as newest, and the vector of all that its cursors ever covered.
        self._ahead: dict[ConnectionId, tuple[WallMs, VersionVector, VersionVector]] = {}
        #: Unsent leaves of entries that were never published here.
        self._unknown_leaves: list[Leave] = []
        #: Refs of the leaves sent to these subscribers. A row that a cursor covers may supersede
        #: such a leave by its epoch, however old its stamp is, and must then be sent again.
        self._ended: dict[str, None] = {}
        #: The rows of the last diff by ref, while a subscriber is ahead.
        self._latest: dict[str, Row] = {}
        #: Subscribers that this gateway has just caught up with.
        self._settled: list[ConnectionId] = []
        #: Those that are ahead, and are to be told which entries this gateway has: in a silence,
        #: or at once if the value is true.
        self.unconfirmed: dict[ConnectionId, bool] = {}

    def drop(self, connection: ConnectionId) -> None:
        """Remove a subscriber."""
        self._ahead.pop(connection, None)
        self.unconfirmed.pop(connection, None)
        self._ended = self._ended if self._ahead else {}
        if connection in self._settled:
            self._settled.remove(connection)

    def note_unknown_leave(self, leave: Leave, *, is_invisible: bool) -> None:
        """Record the leave of an entry that is not published here."""
        # A client that resumed after the user became invisible has received this leave already.
        if not is_invisible or leave.ref not in self._ended:
            self._unknown_leaves.append(leave)

    def note_diff(self, keys: Iterable[Key], rows: Mapping[Key, Row], leaves: list[Leave]) -> None:
        """Record the changed keys and the leaves of the diff that is about to be published."""
        if self._ahead:
            self._ended.update(dict.fromkeys(leave.ref for leave in leaves))
            self._latest = {entry_ref(key): rows[key] for key in keys if key in rows}
        else:
            self._latest.clear()

    def add(
        self,
        connection: ConnectionId,
        theirs: VersionVector,
        until: WallMs,
        leaves: Iterable[Leave] = (),
        *,
        covered: VersionVector = _NOTHING,
    ) -> None:
        """Add a subscriber that resumes from the vector `theirs` and is sent `leaves`.

        Its original cursor, `covered`, may be ahead of `theirs`. The subscriber may even have rows
        beyond any cursor, since not every frame carries one, but none newer than `until`.
        """
        self._ended.update(dict.fromkeys(leave.ref for leave in leaves))
        before = self._ahead.get(connection)
        covered = theirs.merge(covered if before is None else before[2].merge(covered))
        self._ahead[connection] = (until, theirs, covered)
        self.unconfirmed[connection] = False

    def by_cursor(
        self, connections: Iterable[ConnectionId]
    ) -> Iterator[tuple[list[ConnectionId], VersionVector | None]]:
        """Group subscribers by the vector of what they received at other gateways.

        Their cursors must not fall behind that vector. Otherwise they could receive rows twice.
        """
        if not self._ahead:
            ungrouped = list(connections)
            if ungrouped:
                yield ungrouped, None
            return
        groups: dict[VersionVector | None, list[ConnectionId]] = {}
        for connection in connections:
            ahead = self._ahead.get(connection)
            groups.setdefault(None if ahead is None else ahead[1], []).append(connection)
        for theirs, group in groups.items():
            yield group, theirs

    def already_received(self, theirs: VersionVector | None) -> set[str]:
        """Return the refs in the last diff that a subscriber with this vector already has."""
        if theirs is None:
            return set()
        return {
            ref
            for ref, row in self._latest.items()
            if theirs.covers(row.origin, row.stamp) and not (row.live and ref in self._ended)
        }

    def advance(
        self, connections: list[ConnectionId], theirs: VersionVector | None, ours: VersionVector
    ) -> VersionVector | None:
        """Update and return the vector of subscribers that are sent the last diff."""
        if theirs is None:
            return None
        fresh = (row for row in self._latest.values() if not theirs.covers(row.origin, row.stamp))
        oldest = min((superseded_since(row, self._outlasts_ms) for row in fresh), default=_LAST)
        advanced = after_changes(theirs, ours, oldest)
        if advanced != theirs:
            for connection in connections:
                until, _, covered = self._ahead[connection]
                self._ahead[connection] = (until, advanced, covered)
        return advanced

    def take_unknown_leaves(
        self,
        ours: VersionVector,
        given_up: Collection[Origin] = (),
        before: WallMs = _NEVER,
        *,
        members: Collection[NodeName] = (),
        may_settle: bool = True,
    ) -> tuple[list[ConnectionId], Diff] | None:
        """Return the subscribers that are ahead, with the leaves of entries never published here.

        A subscriber stops being ahead once `ours` covers all that it can have received. If it
        resumed earlier than `before`, the rows of the replicas in `given_up` do not count. The
        origins of workers outside the shard's `members` promise nothing more.
        """
        if not self._ahead:
            return None
        recipients, leaves = list(self._ahead), self._unknown_leaves
        self._unknown_leaves = []
        departed = departed_in(ours, members)
        running = ours.without(departed)
        if may_settle:
            self._settle(ours, (), complete_until(running), members, before)
        if may_settle and (given_up or departed):
            complete_at = min(complete_until(running.without(given_up)), before)
            self._settle(ours, [*given_up, *departed], complete_at, members, before)
        if not (recipients and leaves):
            return None
        self._ended.update(dict.fromkeys(leave.ref for leave in leaves if self._ahead))
        return recipients, Diff(topic=self._name, leaves=leaves)

    def _settle(
        self,
        ours: VersionVector,
        given_up: Collection[Origin],
        complete_at: WallMs,
        members: Collection[NodeName],
        before: WallMs,
    ) -> None:
        """Stop counting subscribers as ahead once `ours` covers their cursors.

        Each cursor is checked separately, so that a bogus one delays no other subscriber.
        """
        covers: dict[VersionVector, bool] = {}
        for connection, (until, _, theirs) in list(self._ahead.items()):
            is_lost = until <= before and any(theirs[one] > ours[one] for one in given_up)
            if until > complete_at and not is_lost:
                continue
            covered = covers.get(theirs)
            if covered is None:
                covered = ours.dominates(without_dead(theirs, ours, members).without(given_up))
                covers[theirs] = covered
            if covered:
                del self._ahead[connection]
                self.unconfirmed.pop(connection, None)
                self._settled.append(connection)
        self._ended = self._ended if self._ahead else {}

    def take_unconfirmed(self, *, is_silent: bool) -> list[ConnectionId]:
        """Return the subscribers that are to be told now which entries this gateway has."""
        owed = [one for one, is_urgent in self.unconfirmed.items() if is_silent or is_urgent]
        for connection in owed:
            del self.unconfirmed[connection]
        return owed

    def take_settled(self) -> list[ConnectionId]:
        """Return the subscribers that this gateway has caught up with. They need a checksum.

        Otherwise a client would keep an entry that only a lost replica ever stored.
        """
        settled, self._settled = self._settled, []
        return settled

    @property
    def is_idle(self) -> bool:
        """Whether a diff needs no attention here."""
        return not (
            self._ahead or self.unconfirmed or self._latest or self._settled or self._unknown_leaves
        )

    @property
    def is_ahead(self) -> bool:
        """Whether any subscriber may have rows that this gateway lacks."""
        return bool(self._ahead)
