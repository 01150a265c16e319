"""Tracks subscribers that resumed from a cursor and may be ahead of this gateway.

Such a subscriber may have received rows at another gateway that have not arrived here yet. It must
not receive them twice, and it needs the leaves of entries that this gateway never published.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from crdt import Key, Origin, Row, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import WallMs
from presence_actors.core.refs import entry_ref
from presence_actors.core.shared.cursors import (
    after_news,
    superseded_since,
    whole_until,
    without_dead,
)
from presence_actors.core.vocabulary import (
    Diff,
    Leave,
)

__all__ = ["ResumedSubscribers"]

_NEVER: Final = WallMs(0)
_LAST: Final = Stamp(STAMP_MAX)
_NOTHING: Final = VersionVector()


class ResumedSubscribers:
    """The subscribers of one topic that may be ahead."""

    __slots__ = (
        "_ahead",
        "_ended",
        "_latest",
        "_name",
        "_outlasts_ms",
        "_settled",
        "_unknown_leaves",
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

    def drop(self, connection: ConnectionId) -> None:
        """Remove a subscriber."""
        self._ahead.pop(connection, None)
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

    def by_cursor(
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

    def already_received(self, seen: VersionVector | None) -> set[str]:
        """Entries of the last difference that whoever had seen this knows so, or newer."""
        if seen is None:
            return set()
        return {
            ref
            for ref, row in self._latest.items()
            if seen.covers(row.origin, row.stamp) and not (row.live and ref in self._ended)
        }

    def advance(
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
        return hearers, Diff(topic=self._name, leaves=leaves)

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
