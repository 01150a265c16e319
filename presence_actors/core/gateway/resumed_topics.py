"""Tracks the topics with resumed subscribers that may be ahead of this gateway."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from crdt import VersionVector
from crdt.hlc import pack_stamp
from presence_actors.config import Knobs
from presence_actors.core.gateway.room_view import RoomView
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import ShardId, Topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.shared.cursors import is_stale, replaced_origins, with_forgotten
from presence_actors.core.shared.lease import Agenda, LeaseTable, earliest_deadline

__all__ = ["ResumedTopics"]

#: The pause between two looks at the topics of a shard, for each of them.
_REST_MS: Final = 20
_REST_MS_MAX: Final = 2_000


class ResumedTopics:
    """Polls replicas for their vectors, which they otherwise send only with changes."""

    __slots__ = ("_knobs", "_looks", "_polled", "_polls", "_rests", "_rooms", "_upstreams")

    def __init__(self, upstreams: Upstreams, knobs: Knobs, agenda: Agenda) -> None:
        self._upstreams = upstreams
        self._knobs = knobs
        self._rooms: dict[ShardId, dict[Topic, RoomView]] = {}
        #: When each shard's replica is asked for its vectors.
        self._polls: LeaseTable[ShardId] = LeaseTable(agenda)
        #: The time up to which the answer to each shard's last poll should be complete.
        self._polled: dict[ShardId, int] = {}
        #: When the topics of each shard are compared with its vector, and the earliest next time.
        self._looks: LeaseTable[ShardId] = LeaseTable(agenda)
        self._rests: dict[ShardId, Instant] = {}

    def waits_ms(self) -> tuple[int, int]:
        """Return how long a replica must be silent, and a subscriber wait, to give up its rows."""
        knobs = self._knobs
        if self._upstreams.silence.lasts:
            return knobs.unreachable_ms_max, knobs.unreachable_ms_max
        return knobs.unreachable_after_ms, -knobs.drift_ms_max

    def usable(
        self, theirs: VersionVector | None, ours: VersionVector, now: Now, *, checked: bool
    ) -> VersionVector | None:
        """Return a client's cursor, unless it is too old or has rows that died with a replica."""
        if theirs is None:
            return None
        span_ms = self._knobs.horizon_ms
        theirs = with_forgotten(theirs, ours, WallMs(now.wall - span_ms))
        before = WallMs(now.wall - self._knobs.unreachable_after_ms)
        lost = () if self._upstreams.silence.lasts else replaced_origins(ours, before)
        is_old = is_stale(theirs, ours, wall=now.wall, horizon_ms=span_ms, checked=checked)
        return None if is_old or any(theirs[one] > ours[one] for one in lost) else theirs

    def note(self, view: RoomView, now: Now) -> None:
        """Record that a subscriber of the room has resumed."""
        self._rooms.setdefault(view.shard, {})[view.topic] = view
        if view.shard not in self._polls:
            self._polls.renew(view.shard, self._next(now))

    def note_vectors(self, shard: ShardId, now: Now) -> None:
        """Record that the vectors of a shard may have advanced."""
        if shard in self._rooms and shard not in self._looks:
            self._looks.renew(shard, self._rests.get(shard, now.instant))

    def caught_up(self, view: RoomView, ours: VersionVector) -> VersionVector:
        """Return the vector that decides which subscribers get their checksum.

        In a room with masks, only polls advance it. Otherwise a hidden user's write would.
        """
        if not (view.subscribers.masks and view.resumed.is_ahead):
            return ours
        polled = pack_stamp(self._polled.get(view.shard, 1), 0)
        return ours.meet(VersionVector(dict.fromkeys(ours.origins(), polled)))

    def is_still_ahead(self, view: RoomView) -> bool:
        """Return whether a subscriber still counts as ahead. If not, stop tracking the room."""
        rooms = self._rooms.get(view.shard, {})
        if not view.resumed.is_ahead and rooms.get(view.topic) is view:
            del rooms[view.topic]
        return view.resumed.is_ahead

    def deadline(self) -> Instant | None:
        """Return when the next poll or look is due."""
        return earliest_deadline(self._looks, self._polls)

    def take_due(self, now: Now) -> Iterator[tuple[ShardId, Collection[RoomView]]]:
        """Yield the rooms to look at, and request the replicas' vectors if a poll is due."""
        for shard in self._looks.take_expired(now.instant):
            if rooms := self._rooms.get(shard):
                self._rests[shard] = Instant(now.instant + min(_REST_MS * len(rooms), _REST_MS_MAX))
                yield shard, rooms.values()
        for shard in self._polls.take_expired(now.instant):
            if any(view.resumed.is_ahead for view in self._rooms[shard].values()):
                self._upstreams.by_shard[shard].request_vectors()
                self._polled[shard] = now.wall - 2 * self._knobs.gossip_idle_ms
                self._polls.renew(shard, self._next(now))
            else:
                del self._rooms[shard]

    def _next(self, now: Now) -> Instant:
        # Idle replicas have promised by then that they write no older stamps.
        return Instant(now.instant + self._knobs.drift_ms_max + 2 * self._knobs.gossip_idle_ms)
