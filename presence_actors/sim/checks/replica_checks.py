"""Checks the internal state of replicas: their rows, stamps and version vectors."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations

from crdt import LWWMap, Origin, Row, Rows, VersionVector
from crdt.hlc import stamp_wall
from crdt.rows import Key
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.values import LeaveReason, decode_end
from presence_actors.sim.history import Gone
from presence_actors.sim.scene import Scene

__all__ = ["ReplicaCheckState", "canonical"]


#: A map's (log position, row count). While it is unchanged, so are the rows, apart from tombstones
#: that are too old to compare.
_Revision = tuple[int, int]


def _revision(source: LWWMap) -> _Revision:
    return source.log_position, source.rows_total


@dataclass(slots=True)
class ReplicaCheckState:
    """The state that these checkers keep between steps."""

    #: {dot: the row written with it}. A dot is ("shard/map/origin", stamp).
    written: dict[tuple[str, int], Row] = field(default_factory=dict)
    #: Different rows with the same dot: (worker that stored the second, first row, second row).
    clashes: list[tuple[NodeName, Row, Row]] = field(default_factory=list)
    #: {(worker incarnation, shard, map): the log position read so far}.
    read: dict[tuple[NodeId, int, int], int] = field(default_factory=dict)
    #: {(worker incarnation, shard): its vector at the last step}.
    vectors: dict[tuple[NodeId, int], VersionVector] = field(default_factory=dict)
    #: The (worker incarnation, shard, key) of each tombstone observed after a `bye`.
    tombstoned: dict[tuple[NodeId, int, Key], None] = field(default_factory=dict)
    #: {(worker incarnation, shard): the entries that changed since the last step}.
    changed: dict[tuple[NodeId, int], Rows] = field(default_factory=dict)
    #: {number of a device that sent `bye`: its session's key}, and {key: user}.
    left: dict[int, Key] = field(default_factory=dict)
    leavers: dict[Key, str] = field(default_factory=dict)
    #: {(worker incarnation, peer, shard): their revisions when their rows were last equal}.
    last_equal: dict[tuple[NodeId, NodeId, int], tuple[_Revision, _Revision]] = field(
        default_factory=dict
    )
    #: Cache for `rows_of`, by (worker incarnation, shard).
    _rows: dict[tuple[NodeId, int], tuple[_Revision, Rows]] = field(default_factory=dict)

    def rows_of(self, replica: ReplicaMachine) -> Rows:
        """Return all presence rows of a replica."""
        presence, place = replica.maps()[PRESENCE], (replica.node, int(replica.shard))
        revision, rows = self._rows.get(place, (None, Rows.empty()))
        if revision != _revision(presence):
            rows = presence.all_rows()
            self._rows[place] = _revision(presence), rows
        return rows


def canonical(source: LWWMap, *, cutoff_ms: int) -> list[Row]:
    """Return the live rows, and the tombstones stamped at or after `cutoff_ms`."""
    return [row for row in source.all_rows() if row.live or stamp_wall(row.stamp) >= cutoff_ms]


def cutoff_ms(scene: Scene) -> int:
    """Return the wall time before which some replicas may already have dropped tombstones.

    Tombstones are kept beyond the horizon, but those of a dead incarnation are dropped with it. The
    length of its silence is measured with two clocks, hence the margin for drift.
    """
    knobs = scene.plan.knobs
    return scene.world.now.wall - knobs.horizon_ms + 2 * knobs.drift_ms_max


def i1_equal_vectors_mean_equal_rows(scene: Scene, state: ReplicaCheckState) -> Iterator[str]:
    """Check strong convergence: replicas with equal vectors store equal rows."""
    for group in scene.by_shard():
        for (its_name, it), (name, replica) in combinations(group, 2):
            ours, theirs = it.maps()[PRESENCE], replica.maps()[PRESENCE]
            if ours.vector != theirs.vector:
                continue
            scene.evaluated += 1
            pair = (it.node, replica.node, int(replica.shard))
            revisions = (_revision(ours), _revision(theirs))
            # Unchanged maps stay equal: tombstones only age out of the comparison.
            if state.last_equal.get(pair) == revisions:
                continue
            if ours.columns.uncovered_count() or theirs.columns.uncovered_count():
                continue
            if state.rows_of(it) == state.rows_of(replica):
                state.last_equal[pair] = revisions
                continue
            since = cutoff_ms(scene)
            its_rows, rows = canonical(ours, cutoff_ms=since), canonical(theirs, cutoff_ms=since)
            if its_rows == rows:
                state.last_equal[pair] = revisions
            else:
                yield (
                    f"shard {replica.shard}: {its_name} and {name} have equal vectors but "
                    f"different rows: {difference(its_rows, rows)}"
                )


def difference(ours: list[Row], theirs: list[Row]) -> str:
    """Describe the first three keys at which two lists of rows differ."""
    mine = {row.key: row for row in ours}
    other = {row.key: row for row in theirs}
    parts = [
        f"{key}: {mine.get(key)} / {other.get(key)}"
        for key in sorted({**mine, **other})
        if mine.get(key) != other.get(key)
    ]
    return "; ".join(parts[:3])


def i3_a_stamp_names_one_value(scene: Scene, state: ReplicaCheckState) -> Iterator[str]:
    """Check that two different values of a key never share a stamp."""
    _read_writes(scene, state)
    for name, one, other in state.clashes:
        if one.key == other.key:
            yield f"{name}: one stamp for {one} and {other}"


def i12_no_two_updates_share_a_dot(scene: Scene, state: ReplicaCheckState) -> Iterator[str]:
    """Check that a dot (origin and stamp) identifies one update for the whole run."""
    scene.evaluated += len(state.written)
    for name, one, other in state.clashes:
        if one.key != other.key:
            yield f"{name}: one dot for {one} and {other}"


def _read_writes(scene: Scene, state: ReplicaCheckState) -> None:
    """Read the new rows in each map's log, and record any that reuse a dot."""
    state.changed = {}
    for name, replica in scene.replicas():
        for which, source in enumerate(replica.maps()):
            place = (replica.node, int(replica.shard), which)
            after = state.read.get(place, 0)
            if source.log_position == after:
                continue
            rows, reached, _ = source.missing(VersionVector(), after=after)
            state.read[place] = reached
            if which == PRESENCE:
                state.changed[place[:2]] = rows
            scene.evaluated += 1
            for row in rows:
                dot = (f"{replica.shard}/{which}/{row.origin}", row.stamp)
                first = state.written.setdefault(dot, row)
                if first != row:
                    state.clashes.append((name, first, row))


def i5_goodbye_is_final(scene: Scene, state: ReplicaCheckState) -> Iterator[str]:
    """Check that a replica never revives a session after storing the tombstone of its `bye`."""
    newly_left: list[Key] = []
    for device in scene.history.devices:
        if (
            device.gone is Gone.BYE
            and device.number not in state.left
            and device.session is not None
        ):
            user = device.persona.user
            key = state.left[device.number] = (f"default/user:{user}", user, device.session)
            state.leavers[key] = user
            newly_left.append(key)
    for name, replica in scene.replicas():
        place, presence = (replica.node, int(replica.shard)), replica.maps()[PRESENCE]
        rows = [row for row in state.changed.get(place, ()) if row.key in state.leavers]
        rows += [row for key in newly_left if (row := presence.get(key)) is not None]
        for row in rows:
            scene.evaluated += 1
            if not row.live:
                # Other tombstones are not final: a gateway presumed lost may announce the session.
                if decode_end(row.value).reason == LeaveReason.LEFT:
                    state.tombstoned[(*place, row.key)] = None
            elif (*place, row.key) in state.tombstoned:
                yield f"{name}: {state.leavers[row.key]} said goodbye and is back: {row}"


def i11_no_stamp_beyond_the_bound(scene: Scene, state: ReplicaCheckState) -> Iterator[str]:
    """Check that a replica accepts no stamp too far ahead, and its own never decreases."""
    drift = scene.plan.knobs.drift_ms_max
    for name, replica in scene.replicas():
        vector = replica.maps()[PRESENCE].vector
        place = (replica.node, int(replica.shard))
        before = state.vectors.get(place)
        state.vectors[place] = vector
        if before is None or vector == before:
            continue
        scene.evaluated += 1
        wall = scene.world.now_at(name).wall
        for origin, stamp in vector.pairs():
            if stamp > before[origin]:
                ahead = stamp_wall(stamp) - wall
                if ahead > drift + 1 and not scene.has_wrong_clock(name):
                    yield f"{name} accepted a stamp of {origin} that is {ahead} ms ahead"
        mine = Origin(replica.node)
        if vector[mine] < before[mine]:
            yield f"{name}: its own vector component decreased"
