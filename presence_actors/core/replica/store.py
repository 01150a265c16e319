"""Stores the two maps of a shard, the clock that stamps both, and the liveness of origins.

Local writes and deltas from peers go through the same merge, and only the changes that it returns
have an effect. A few rows are merged as a list, and large or unusual deltas in columns. Rows are
dropped by the rules of `crdt.horizon`, and only from the presence map. Intents and last-seen
records have no tombstones; `records.erasure` drops them.

A *bare* origin has live rows here but no component in the version vector. Its rows came from an
unfinished transfer or were forwarded by a gateway.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crdt import (
    BaseNotSeen,
    CrdtError,
    HybridClock,
    KeyHasher,
    KeysUnknown,
    LWWMap,
    Merged,
    Origin,
    PackedDelta,
    PackedRows,
    Row,
    Rows,
    Stamp,
    VersionVector,
)
from crdt.hlc import STAMP_MAX, pack_stamp, stamp_wall
from crdt.horizon import Horizon, OriginLiveness
from presence_actors.core.ids import NodeId, NodeName, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import DROPPED_ROWS_MAX
from presence_actors.core.messages import DURABLE, PRESENCE, GossipDelta, GossipPromise
from presence_actors.core.shared.cursors import has_other_incarnation, is_departed, is_stale
from presence_actors.errors import InvariantBroken

_EMPTY_VECTOR: Final = VersionVector()
_ALL: Final = Stamp(STAMP_MAX)
_DURABLE_PERIOD: Final = pack_stamp(5_000, 0)


class ShardStore:
    """The presence map and the durable map of one shard."""

    def __init__(self, node: NodeId, *, horizon: Horizon, hasher: KeyHasher) -> None:
        self._origin = Origin(node)
        self._horizon = horizon
        self._drift_ms_max = drift_ms_max = horizon.drift_ms_max
        self.clock = HybridClock(drift_ms_max=drift_ms_max)
        self.maps = (
            LWWMap(drift_ms_max=drift_ms_max, hasher=hasher),
            LWWMap(drift_ms_max=drift_ms_max, hasher=hasher),
        )
        #: The map of entries, and that of intents and last-seen records.
        self.presence, self.durable = self.maps
        self._liveness = OriginLiveness(horizon)
        #: {origin: count of its live presence rows}.
        self._live_by_origin: Counter[str] = Counter()
        #: Those origins at the last call of `take_new_origins`.
        self._taken_origins: set[str] = set()
        #: {bare origin: when it was last active, according to the sender of its first rows}.
        self._bare: dict[Origin, Instant] = {}
        #: {origin: until when it stays in the durable vector, even without a record}.
        self._kept: dict[Origin, int] = {}
        #: Bare origins for which that sender had no component either.
        self._undated: set[Origin] = set()
        #: No origin is beyond the horizon before this instant, while there are this many origins.
        self._all_trusted = (0, 0)
        #: The number of deltas refused for a cause that a retry cannot fix, and the last cause: a
        #: clock too far ahead of ours, keys hashed under another secret, or a hash collision.
        self.deltas_refused = 0
        self.refusal: CrdtError | None = None
        #: The workers with a replica of the shard.
        self.members: Collection[NodeName] = ()
        #: The stamp of the latest row that we wrote to either map.
        self.last_write = Stamp(0)

    @property
    def vectors(self) -> tuple[VersionVector, VersionVector]:
        """The version vectors of both maps."""
        return (self.maps[PRESENCE].columns.vector, self.maps[DURABLE].columns.vector)

    def origins(self) -> list[Origin]:
        """Return the origins with live entries, sorted."""
        return [Origin(origin) for origin in sorted(self._live_by_origin)]

    def take_new_origins(self) -> list[Origin]:
        """Return the origins that have live entries, and had none at the last call."""
        if self._live_by_origin.keys() == self._taken_origins:
            return []
        before, self._taken_origins = self._taken_origins, {*self._live_by_origin}
        return [origin for origin in self.origins() if origin not in before]

    def holders_of(self, origin: Origin) -> list[NodeId]:
        """Return the holders of the live entries that an origin stamped."""
        columns = self.presence.columns
        table, rows = columns.entries.table, columns.origin_rows((origin,))
        numbers = np.unique(table.holders.take(rows[table.statuses.take(rows) > 0]))
        return [NodeId(columns.entries.holders[number]) for number in numbers.tolist()]

    def some_entries(
        self,
        holder: NodeId,
        origins: Collection[Origin],
        count: int,
        where: Callable[[Row], bool] | None = None,
    ) -> list[Row]:
        """Return up to `count` live entries of a gateway with one of these origins, and `where`."""
        entries = self.presence.columns.entries
        names, origin_at = entries.origins.names, entries.table.origins_at
        rows = filter(lambda row: names[origin_at[row]] in origins, entries.holder_rows(holder))
        return sorted(islice(filter(where, map(entries.row, rows)), count))

    def has_entries(self, holder: NodeId) -> bool:
        """Return whether a gateway holds any live entry."""
        return self.presence.columns.entries.holds_any(holder)

    def may_have(self, topic: str) -> bool:
        """Return False if neither map has a row of the topic."""
        presence, durable = self.presence.columns, self.durable.columns
        word = presence.hasher.topic_word(topic)
        return presence.entries.topics.has(word) or durable.entries.topics.has(word)

    def is_clock_usable(self, now: Now) -> bool:
        """Return whether our wall clock is close enough to the newest observed stamp to stamp.

        There is a margin of one millisecond, because the counter of a new stamp may carry into the
        next millisecond and the stamp must stay within the drift bound.
        """
        return stamp_wall(self.clock.last) < now.wall + self._drift_ms_max

    def is_silent(self, origin: Origin, now: Now, *, after_ms: int) -> bool:
        """Return whether an origin has been silent for `after_ms`."""
        return self._liveness.is_silent(origin, instant_ms=now.instant, after_ms=after_ms)

    def oldest_activity(self, peers: Collection[NodeId]) -> int:
        """Return the earliest last activity of us, these peers and the origins of live entries."""
        origins = map(Origin, (self._origin, *peers, *self._live_by_origin))
        return self._liveness.first(origins, default=-STAMP_MAX)

    def is_over(self, origin: Origin, now: Now, *, after_ms: int) -> bool:
        """Return `is_silent`, but measure a bare origin's silence from its reported activity."""
        if origin in self.presence.vector or origin not in self._bare:
            return self.is_silent(origin, now, after_ms=after_ms)
        return now.instant - self._bare[origin] >= after_ms

    # The horizon.

    def beyond(self, which: int, now: Now) -> list[Origin]:
        """Return the presence map's origins, except ours, that have been silent for the horizon.

        Bare origins are included. Their last activity comes from the sender of their first rows.
        """
        if which != PRESENCE:
            return []
        vector, (until, count) = self.presence.columns.vector, self._all_trusted
        if now.instant < until and len(vector) == count and not self._bare:
            return []
        oldest = self._liveness.first(vector.origins(), default=-STAMP_MAX)
        self._all_trusted = oldest + self._horizon.horizon_ms, len(vector)
        beyond = self._liveness.beyond(vector, instant_ms=now.instant)
        if self._bare:
            limit = now.instant - self._horizon.horizon_ms
            bare = [o for o in self.bare_origins() if self._bare[o] <= limit]
            beyond = sorted([*beyond, *bare])
        return [origin for origin in beyond if origin != self._origin] if beyond else beyond

    def bare_origins(self) -> list[Origin]:
        """Return the origins that have live entries but no component in the vector."""
        vector = self.presence.vector
        return [o for o in self._bare if o not in vector and o in self._live_by_origin]

    def _note_bare(self, which: int, sender_seen: VersionVector, now: Now) -> None:
        """Date each new bare origin by the sender's vector, or else by its oldest row."""
        vector = self.maps[PRESENCE].columns.vector
        if which != PRESENCE or (
            not self._bare and self._live_by_origin.keys() <= vector.origins()
        ):
            return
        bare: dict[Origin, Instant] = {}
        for name in self._live_by_origin:
            origin = Origin(name)
            if origin in vector:
                continue
            active_at = self._bare.get(origin)
            if active_at is None:
                if not (stamp := sender_seen[origin]):
                    self._undated.add(origin)
                    stamp = min(row.stamp for row in self.presence.origin_rows(origin))
                active_at = Instant(now.instant - max(0, now.wall - stamp_wall(stamp)))
            bare[origin] = active_at
        self._bare = bare
        self._undated.intersection_update(bare)

    def trusted(self, which: int, now: Now) -> VersionVector:
        """Return the vector to report to peers, which omits origins beyond the horizon."""
        vector = self.maps[which].columns.vector
        beyond = self.beyond(which, now)
        return vector.without(beyond) if beyond else vector

    def withheld(self, which: int, now: Now) -> VersionVector:
        """Return, for each origin beyond the horizon, the stamp up to which peers get no rows.

        Rows above the origin's component age by their own stamps, so that a row older than the
        horizon does not hold back newer ones.
        """
        beyond = self.beyond(which, now)
        if not beyond:
            return _EMPTY_VECTOR
        over, vector = self._horizon.over_at(now.wall), self.maps[which].vector
        old = {one: max(over, vector[one]) for one in beyond}
        dated_bare = [one for one in beyond if one not in vector and one not in self._undated]
        return VersionVector({**old, **dict.fromkeys(dated_bare, _ALL)})

    def is_stale(self, cursor: VersionVector, now: Now) -> bool:
        """Return whether the cursor is too old for a diff, since it may lack dropped tombstones."""
        return is_stale(
            cursor, self.presence.vector, wall=now.wall, horizon_ms=self._horizon.horizon_ms
        )

    def is_too_old_to_forward(self, row: Row, now: Now) -> bool:
        """Return whether a forwarded row is so old that its tombstone may have been dropped."""
        return row.stamp <= self._horizon.over_at(now.wall)

    def forget(
        self,
        now: Now,
        *,
        peers: Collection[NodeId],
        retired: Collection[ZoneId],
        awaits_clients: bool = False,
    ) -> tuple[list[Row], bool]:
        """Drop a batch of expired rows. Return the live ones, and whether more may remain.

        An origin beyond the horizon is dead if its worker has another active incarnation or no
        replica, or if its zone is retired. Its component is dropped with its last row. While
        the replica `awaits_clients`, it keeps the rows of origins that it knows only from gateways.
        """
        dropped = self.presence.columns.drop_tombstones(
            self._horizon.drop_before(now.wall), limit=DROPPED_ROWS_MAX
        )
        withheld = self.withheld(PRESENCE, now)
        vector, gone = self.trusted(PRESENCE, now), list[Row]()
        for origin, old in withheld.items():
            is_awaited = awaits_clients and origin not in self.presence.vector
            if is_awaited or not (self._has_ended(origin, vector) or zone_of(origin) in retired):
                continue
            rows = self.presence.drop_origin(origin, up_to=old, limit=DROPPED_ROWS_MAX - dropped)
            dropped += len(rows)
            gone += [row for row in rows if row.live]
            for row in rows:
                self._uncount(row)
            self.presence.columns.forget_origins([origin])
            if dropped >= DROPPED_ROWS_MAX:
                break
        presence, durable = self.vectors
        self._all_trusted = (0, 0)
        over = self._horizon.over_at(now.wall)
        self._kept = {origin: at for origin, at in self._kept.items() if at > now.instant}
        self.durable.columns.forget_origins(
            [
                origin
                for origin, stamp in durable.pairs()
                if origin not in presence
                and origin not in self._kept
                and stamp <= over
                and (
                    self._has_ended(origin, presence)
                    or zone_of(origin) in retired
                    or any(is_newer(other, origin) for other in durable.origins())
                )
            ]
        )
        self.track_only(peers)
        return gone, dropped >= DROPPED_ROWS_MAX

    def keep_origins(self, dropped: Iterable[Row], now: Now) -> None:
        """Keep the origins of expired records in the vector, until peers have dropped these too.

        Otherwise each replica would get an origin's last record back from the other, for ever.
        """
        until = now.instant + self._horizon.horizon_ms
        self._kept.update((row.origin, until) for row in dropped)

    def track_only(self, peers: Iterable[NodeId]) -> None:
        """Stop measuring the silence of origins that are neither peers nor in the vector."""
        origins = self.presence.vector.origins()
        self._liveness.keep_only(dict.fromkeys([*origins, *map(Origin, peers)]))

    def _has_ended(self, origin: Origin, vector: VersionVector) -> bool:
        return has_other_incarnation(origin, vector) or is_departed(origin, self.members)

    def _forgotten(
        self, vector: VersionVector, base: VersionVector, new: VersionVector, clock: Stamp, now: Now
    ) -> list[Origin]:
        """Return the dead origins in a delta that this replica has already forgotten.

        A peer that forgets them slightly later would otherwise reintroduce them, or use a base that
        we cannot accept. A sender with a clock beyond the horizon counts as dead too. Otherwise its
        rows could supersede others here, and leave a gap when they are dropped.
        """
        origins = vector.origins()
        if new.origins() <= origins and base.origins() <= origins:
            return []
        limit = now.wall - self._horizon.horizon_ms
        return [
            origin
            for origin, stamp in base.merge(new).pairs()
            if origin not in vector
            and stamp_wall(stamp) <= limit
            and (stamp_wall(clock) <= limit or self._has_ended(origin, vector))
        ]

    def _without_forgotten(
        self, which: int, delta: PackedDelta, forgotten: list[Origin]
    ) -> PackedDelta:
        """Return the delta without the forgotten origins."""
        rows = delta.rows
        is_theirs = np.array([Origin(name) in forgotten for name in rows.origins], dtype=np.bool_)
        theirs = is_theirs.take(rows.origin_of)
        if which == PRESENCE:
            rows = rows.take(np.flatnonzero(~theirs))
        else:
            # Durable records outlive origins. Only a component without records is removed.
            with_records = {
                rows.origins[number] for number in np.unique(rows.origin_of[theirs]).tolist()
            }
            # Its records may have arrived in an earlier part.
            stored = self.durable.columns.entries.origins
            forgotten = [o for o in forgotten if o not in with_records and not stored.find(o)]
        base, new = delta.base.without(forgotten), delta.new.without(forgotten)
        return PackedDelta(base, new, rows, delta.clock)

    # Silence.

    def silent_origins(
        self, peers: Collection[NodeId], now: Now, *, after_ms: int
    ) -> dict[NodeId, WallMs]:
        """Return the silent peers and origins of live entries, each with its last activity.

        A silent peer counts even without entries here, because it may have accepted some since.
        """
        for node in peers:
            self._liveness.meet(Origin(node), instant_ms=now.instant)
        all_origins = [*self._live_by_origin, *peers]
        if not any(self.is_silent(Origin(one), now, after_ms=after_ms) for one in all_origins):
            return {}
        vector = self.presence.vector
        active = {
            name_of(origin)
            for origin in vector.origins()
            if not self.is_silent(origin, now, after_ms=after_ms)
        }
        # Ignore a peer's old incarnation if a new one is active, even if only seen through others.
        expected = [Origin(node) for node in peers if name_of(node) not in active]
        candidates = sorted({*self.origins(), *expected} - {self._origin})
        silent = (one for one in candidates if self.is_silent(one, now, after_ms=after_ms))
        return {NodeId(origin): self.last_activity(origin, now) for origin in silent}

    def last_activity(self, origin: Origin, now: Now) -> WallMs:
        """Return the wall time at which an origin last wrote or promised."""
        active_at = self._bare.get(origin)
        if origin in self.presence.vector or active_at is None:
            return WallMs(stamp_wall(self.presence.vector[origin]))
        return WallMs(now.wall - (now.instant - active_at))

    def silent_zones(
        self, zones: Iterable[ZoneId], now: Now, *, after_ms: int, since: WallMs
    ) -> dict[ZoneId, WallMs]:
        """Return the zones with only silent origins, each with its last activity or `since`."""
        silent: dict[ZoneId, WallMs] = {}
        for zone in zones:
            stamps = {o: stamp for o, stamp in self.presence.vector.pairs() if zone_of(o) == zone}
            if all(self.is_silent(origin, now, after_ms=after_ms) for origin in stamps):
                silent[zone] = WallMs(max(map(stamp_wall, stamps.values()), default=since))
        return silent

    def last_message_age_ms(self, name: NodeName, now: Now) -> int | None:
        """Return how outdated our copy of a replica's writes may be, or None if never seen.

        The newest incarnation counts. Its stamp may have arrived through other replicas.
        """
        stamps = {o: stamp for o, stamp in self.presence.vector.pairs() if name_of(o) == name}
        if not stamps:
            return None
        return max(0, now.wall - stamp_wall(stamps[max(stamps)]))

    # Writing and merging.

    def load(self, records: Rows, vector: VersionVector, now: Now) -> bool:
        """Fill the empty durable map from disk. Return False if it is stamped ahead of our clock.

        Components without records are left out. Otherwise each restart would add one for good.
        """
        vector = vector.without(vector.origins() - set(records.origins))
        newest = Stamp(max([int(records.stamps.max(initial=0)), *vector.stamps()]))
        if stamp_wall(newest) >= now.wall + self._drift_ms_max:
            return False
        self.clock.observe(newest, now.wall)
        self.durable.load(records, vector, wall_ms=now.wall)
        return True

    def write(self, which: int, rows: Iterable[Row], now: Now) -> MergeResult | None:
        """Stamp the last row of each key with our origin, merge them, and return the changes.

        Return None if there are no rows, or if our clock is too far behind to stamp.
        """
        newest: dict[tuple[str, str, str], Row] = {}
        for row in rows:
            newest.pop(row.key, None)
            newest[row.key] = row
        if not newest or not self.is_clock_usable(now):
            return None
        origin, stamps = self._origin, self.clock.tick_many(now.wall, len(newest))
        stamped = [
            Row(key, stamp, origin, epoch, status, holder, value)
            for stamp, (key, _, _, epoch, status, holder, value) in zip(
                stamps, newest.values(), strict=True
            )
        ]
        own, self.last_write = VersionVector.at(origin, stamps[-1]), stamps[-1]
        return self._apply_rows(which, stamped, _EMPTY_VECTOR, own, now)

    def write_records(
        self, records: Sequence[Row], now: Now, interest: Interest | None
    ) -> MergeResult | None:
        """Write many durable records with distinct keys, like `write` but in columns."""
        if not self.is_clock_usable(now):
            return None
        rows, stamps = Rows.of(records), self.clock.tick_many(now.wall, len(records))
        rows.stamps, rows.origins = np.array(stamps, dtype=np.uint64), [self._origin] * len(rows)
        packed, own = PackedRows.of(rows, self.durable.columns.hasher), stamps[-1]
        self.last_write = own
        delta = PackedDelta(_EMPTY_VECTOR, VersionVector.at(self._origin, own), packed, own)
        merged = self.durable.columns.apply(delta, wall_ms=now.wall, tell_replaced=True)
        return result_of_batch(self.durable, packed, merged, interest)

    def merge_forwarded(self, which: int, rows: Sequence[Row], now: Now) -> MergeResult | None:
        """Merge rows without advancing the vector. Return None if they are refused."""
        try:
            result = self._apply_rows(which, rows, _EMPTY_VECTOR, _EMPTY_VECTOR, now)
            self._note_bare(which, _EMPTY_VECTOR, now)
        except CrdtError as error:
            self._refuse(error)
            return None
        return result

    def merge(
        self,
        delta: GossipDelta,
        now: Now,
        *,
        resync: OriginResync,
        interest: Callable[[], Interest | None],
    ) -> MergeResult | None:
        """Merge a peer's delta. If it is refused, change no rows and return None.

        For an origin beyond our horizon, the sender's rows replace ours unless its component is
        older. A refusal that a retry from another base can fix is not counted in `deltas_refused`.
        An example is an unknown entry that arrives without its full key.

        Args:
            delta: The peer's delta.
            now: The current time.
            resync: The earlier parts received for origins beyond our horizon.
            interest: Returns which changes of a large delta to report; None for all.
        """
        which, base, seen, after = delta.map, delta.base, delta.seen, delta.stretch[0]
        new, vector = base if delta.more else seen, self.maps[which].columns.vector
        full_resync = self.beyond(which, now)
        if full_resync:
            # An origin without news needs no resync. Otherwise each dead one would stall gossip.
            if any(one in base and seen[one] > vector[one] for one in full_resync):
                return None  # The delta omits rows of an origin that we have stopped trusting.
            full_resync = [
                one for one in full_resync if one not in base and seen[one] >= max(1, vector[one])
            ]
        forgotten = self._forgotten(vector, base, new, delta.clock, now)
        if not resync.continues(
            after, full_resync, now.instant, expires_ms=self._horizon.horizon_ms
        ) or resync.lacks_rows(after, (base, new), vector, forgotten):
            return None
        try:
            self.clock.observe(delta.clock, now.wall)
            if delta.packed is None and not full_resync and not forgotten:
                result = self._apply_rows(which, delta.rows, base, new, now)
                resync.note_range(delta.stretch, (), now.instant)
            else:
                hasher = self.maps[which].columns.hasher
                rows = delta.packed or PackedRows.of(Rows.of(delta.rows), hasher)
                packed = PackedDelta(base, new, rows, delta.clock)
                if forgotten:
                    packed = self._without_forgotten(which, packed, forgotten)
                merged = self._apply_batch(delta, packed, full_resync, resync, now)
                result = result_of_batch(self.maps[which], packed.rows, merged, interest())
            if delta.transfer:
                self._note_bare(which, seen, now)
        except BaseNotSeen, KeysUnknown:
            return None
        except CrdtError as error:
            self._refuse(error)
            return None
        return result

    def take_promise(self, which: int, promise: GossipPromise, now: Now) -> bool:
        """Merge a promise that only advances trusted origins. Return False if it needs `merge`."""
        columns, seen = self.maps[which].columns, promise.seen[which]
        before = columns.vector
        if self.beyond(which, now) or not seen.origins() <= before.origins():
            return False
        try:
            self.clock.observe(promise.clock, now.wall)
            columns.take_promise(promise.bases[which], seen, promise.clock, now.wall)
        except CrdtError:
            return False
        if which == PRESENCE:
            self._liveness.note(before, seen, instant_ms=now.instant, wall_ms=now.wall)
        return True

    def observe(self, clock: Stamp, now: Now) -> bool:
        """Advance our clock to a peer's. Return False if that is refused as too far ahead."""
        try:
            self.clock.observe(clock, now.wall)
        except CrdtError as error:
            self._refuse(error)
            return False
        return True

    def _refuse(self, error: CrdtError) -> None:
        self.deltas_refused += 1
        self.refusal = error

    def promise(self, now: Now, *, both_maps: bool = False) -> Stamp | None:
        """Advance our component without a write, so that peers can tell idle from unreachable.

        Return its new stamp, or None if our clock is too far behind.
        """
        if not self.is_clock_usable(now):
            return None
        stamp = self.clock.promise(now.wall)
        own = VersionVector.at(self._origin, stamp)
        presence, durable = self.presence.columns, self.durable.columns
        self._liveness.note(presence.vector, own, instant_ms=now.instant, wall_ms=now.wall)
        presence.cover(own)
        # Silence is measured on the presence map. The other gets a promise once in each period, at
        # the same time in all shards, so that their vectors become equal.
        if both_maps or stamp // _DURABLE_PERIOD > durable.vector[self._origin] // _DURABLE_PERIOD:
            durable.cover(own)
        return stamp

    def is_current(self, seen: VersionVector) -> bool:
        """Return whether a peer's durable vector has one of our latest promises."""
        return seen[self._origin] + 2 * _DURABLE_PERIOD >= self.durable.vector[self._origin]

    def _apply_rows(
        self, which: int, rows: Sequence[Row], base: VersionVector, new: VersionVector, now: Now
    ) -> MergeResult:
        """Merge a delta that has a few rows, or none."""
        source = self.maps[which]
        before = source.columns.vector
        changed = source.apply_rows(rows, base=base, new=new, wall_ms=now.wall)
        if which == PRESENCE:
            self._liveness.note(before, new, instant_ms=now.instant, wall_ms=now.wall)
        if not changed:
            return NOTHING_MERGED
        result: list[tuple[Row, str]] = []
        for row, previous in changed:
            result.append((row, previous.holder if previous and previous.status else ""))
            if which == PRESENCE:
                if row.status:
                    self._live_by_origin[row.origin] += 1
                if previous:
                    self._uncount(previous)
        return MergeResult(result, has_changed=True, versions=changed)

    def _apply_batch(
        self,
        delta: GossipDelta,
        packed: PackedDelta,
        full_resync: list[Origin],
        resync: OriginResync,
        now: Now,
    ) -> Merged:
        """Merge the rows of a delta in columns, without creating a Python object per row."""
        source, new, after = self.maps[delta.map].columns, packed.new, delta.stretch[0]
        before = source.vector
        whole = [
            origin for origin in full_resync if origin in new and new[origin] >= before[origin]
        ]
        merged = source.apply(
            packed,
            wall_ms=now.wall,
            whole=whole,
            anew=VersionVector({origin: delta.seen[origin] for origin in full_resync}),
            kept=resync.kept(after, whole),
            tell_replaced=True,
        )
        resync.note_range(delta.stretch, full_resync, now.instant)
        resync.note_rows(after, packed.rows, merged.lost)
        if delta.map == PRESENCE:
            self._liveness.note(before, new, instant_ms=now.instant, wall_ms=now.wall)
            self._live_by_origin += live_counts(packed.rows, merged)
            for row in merged.dropped or ():
                self._uncount(row)
        return merged

    def _uncount(self, row: Row) -> None:
        if row.status:
            self._live_by_origin[row.origin] -= 1
            if not self._live_by_origin[row.origin]:
                del self._live_by_origin[row.origin]

    def check(self) -> None:
        """Raise `InvariantBroken` if the state is inconsistent."""
        entries = self.presence.columns.entries
        numbers = entries.table.origins.take(entries.table.live_rows()).tolist()
        live = {entries.origins[number]: count for number, count in Counter(numbers).items()}
        if live != self._live_by_origin:
            raise InvariantBroken(
                f"{self._origin}: wrong count of live rows by origin: {live} stored"
            )
        if self.clock.last < self.presence.vector[self._origin]:
            raise InvariantBroken(f"{self._origin}: the clock is behind its own stamps")


class Interest(NamedTuple):
    """The topics and gateways for which a replica extracts rows from a batch."""

    #: The hashes of the watched topics, ascending.
    topics: NDArray[np.uint64]
    #: The attached gateways, and `FOR_ALL`, the holder that stands for every gateway (see
    #: `core.gateway.topics.table`).
    gateways: frozenset[str]


class MergeResult(NamedTuple):
    """The changes of a merge that concern gateways."""

    #: Each changed row, with the holder of the live version that it replaced or "".
    rows: Sequence[tuple[Row, str]]
    #: Whether any row changed, including those omitted from `rows`.
    has_changed: bool
    #: Live rows that were dropped without a tombstone.
    gone: Sequence[Row] = ()
    #: Each changed row with the version that it replaced. Empty after a merge in columns.
    versions: Sequence[tuple[Row, Row | None]] = ()


NOTHING_MERGED: Final = MergeResult((), has_changed=False)


def result_of_batch(
    source: LWWMap, rows: PackedRows, merged: Merged, interest: Interest | None
) -> MergeResult:
    """Return the changes of a batch that `source` has just merged: all, or those of interest.

    A row is of interest if an attached gateway watches its topic, holds it, or held the row that it
    replaced. No `Row` is built for the others.
    """
    gone = [row for row in merged.dropped or () if row.live]
    replaced, places = merged.replaced, merged.places
    if replaced is None:
        return MergeResult((), has_changed=False, gone=gone)
    chosen = np.arange(len(places))
    if interest is not None:
        wanted = _contained(rows.keys[:, 0].take(places), interest.topics)
        is_attached = _among(rows.holders, interest.gateways).take(rows.holder_of.take(places))
        wanted |= is_attached & (rows.statuses.take(places) > 0)
        lost = _among(replaced.holders, interest.gateways).take(replaced.holder_of)
        chosen = np.flatnonzero(wanted | lost & (replaced.statuses > 0))
    holder_of = np.where(replaced.statuses > 0, replaced.holder_of, -1).take(chosen)
    holders = [replaced.holders[place] if place >= 0 else "" for place in holder_of.tolist()]
    changed = zip(source.rows_at(merged.rows.take(chosen)), holders, strict=True)
    return MergeResult(list(changed), has_changed=True, gone=gone)


def live_counts(rows: PackedRows, merged: Merged) -> Counter[str]:
    """Return the change in the number of live rows that a batch caused, by origin."""
    counts = Counter[str]()
    if (old := merged.replaced) is not None:
        live = merged.places[rows.statuses.take(merged.places) > 0]
        counts.update(_counted(rows.origins, rows.origin_of.take(live)))
        counts.subtract(_counted(old.origins, old.origin_of[old.statuses > 0]))
    return counts


def _counted(names: tuple[str, ...], numbers: NDArray[np.int64]) -> dict[str, int]:
    return {names[one]: count for one, count in enumerate(np.bincount(numbers).tolist()) if count}


def _among(names: tuple[str, ...], chosen: frozenset[str]) -> NDArray[np.bool_]:
    return np.array([name in chosen for name in names], dtype=np.bool_)


def _contained(hashes: NDArray[np.uint64], ascending: NDArray[np.uint64]) -> NDArray[np.bool_]:
    """Return a mask of the hashes that occur in `ascending`."""
    if not len(ascending):
        return np.zeros(len(hashes), dtype=np.bool_)
    places = np.searchsorted(ascending, hashes)
    places[places == len(ascending)] = 0
    found: NDArray[np.bool_] = ascending.take(places) == hashes
    return found


_NO_KEYS: Final = np.empty((0, 2), dtype=np.uint64)


class OriginResync:
    """Tracks the parts of a full resync, for one map and one incarnation of a peer.

    When an origin has been silent for the horizon, its rows are replaced at the next contact with a
    peer that still trusts it (`crdt.horizon`). The last part drops the stored rows that did not
    arrive. The receiver must therefore remember the keys of all earlier parts, and verify that no
    part is missing. Each part carries its range in the sender's change log, and the first starts at
    0.

    An interrupted transfer resumes, but only within the horizon. After that, a row of an early part
    may have ended and lost its tombstone, and would be kept as live.

    >>> resync, origins, now = OriginResync(), [Origin("a/w0/1")], Instant(0)
    >>> [resync.continues(after, origins, now, expires_ms=9) for after in (5, 0)]
    [False, True]
    """

    __slots__ = ("_began", "_reached", "_received", "_skipped")

    def __init__(self) -> None:
        #: {origin to replace: {start of a part: hashed keys of the origin's rows in that part}}.
        #: The parts are contiguous from position 0.
        self._received: dict[Origin, dict[int, NDArray[np.uint64]]] = {}
        #: The position reached in the sender's log.
        self._reached = 0
        #: When the first part arrived.
        self._began = Instant(0)
        #: Origins that had rows skipped here because they were considered dead and forgotten.
        self._skipped: set[Origin] = set()

    def is_idle(self) -> bool:
        """Return whether no origin is being replaced or was skipped, so that no range matters."""
        return not (self._received or self._skipped)

    def continues(
        self, after: int, origins: Collection[Origin], now: Instant, *, expires_ms: int
    ) -> bool:
        """Return whether a part that starts at `after` leaves no gap for these origins."""
        if after == 0 or not origins:
            return True
        if now - self._began >= expires_ms:
            return False
        return after <= self._reached and all(origin in self._received for origin in origins)

    def lacks_rows(
        self,
        after: int,
        vectors: tuple[VersionVector, VersionVector],
        seen: VersionVector,
        forgotten: Collection[Origin],
    ) -> bool:
        """Return whether a delta between `vectors` depends on skipped rows. Skip `forgotten`.

        An incarnation that started with its clock far behind looks dead until the clock is
        corrected. A transfer from the start of the sender's log delivers the skipped rows again.
        """
        if after == 0:
            self._skipped.clear()
        if not self._skipped and not forgotten:
            return False
        base, new = vectors
        lacking = self._skipped.difference(forgotten, seen.origins(), base.origins())
        self._skipped.update(forgotten)
        return not lacking.isdisjoint(new.origins())

    def kept(self, after: int, origins: Collection[Origin]) -> NDArray[np.uint64]:
        """Return the hashed keys of these origins' rows in earlier parts of the same transfer."""
        if after == 0:
            return _NO_KEYS  # The transfer restarts, so every row arrives again.
        parts = [keys for origin in origins for keys in self._received.get(origin, {}).values()]
        return np.concatenate([_NO_KEYS, *parts])

    def note_range(
        self, stretch: tuple[int, int], origins: Collection[Origin], now: Instant
    ) -> None:
        """Record the range of a merged part that passed `continues`."""
        after, reached = stretch
        if after == 0:
            self._received, self._reached = {origin: {} for origin in origins}, reached
            self._began = now
        elif after > self._reached:
            self._received, self._reached = {}, reached
        else:
            self._received = {origin: self._received[origin] for origin in origins}
            self._reached = max(self._reached, reached)

    def note_rows(self, after: int, rows: PackedRows, lost: NDArray[np.int64]) -> None:
        """Record the rows of the part that starts at `after`. Its `lost` rows do not count."""
        if not self._received:
            return
        origin_of = rows.origin_of.copy()
        origin_of[lost] = -1
        for number, name in enumerate(rows.origins):
            parts = self._received.get(Origin(name))
            if parts is None:
                continue
            keys = rows.keys[origin_of == number]
            # A part may be retransmitted many times.
            if after in parts:
                keys = np.unique(np.concatenate([parts[after], keys]), axis=0)
            parts[after] = keys
