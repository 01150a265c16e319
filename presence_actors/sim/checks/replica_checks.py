"""Checkers that look into replicas: what two of them hold, what they stamp, what they keep.

Each yields a sentence for everything that is wrong: what, and where.
"""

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

__all__ = ["ReplicaMemory", "canonical"]


#: A place of a map's log, and how many rows it had there: it had the same rows all the while, or
#: fewer of the ends that are too old to be compared.
_Edition = tuple[int, int]


def _edition(source: LWWMap) -> _Edition:
    return source.log_position, source.rows_total


@dataclass(slots=True)
class ReplicaMemory:
    """What these checkers remember from step to step."""

    #: {(shard, map and origin, stamp): what was written with it}.
    written: dict[tuple[str, int], Row] = field(default_factory=dict)
    #: Where two different rows had one dot: who held the second, and both.
    clashes: list[tuple[NodeName, Row, Row]] = field(default_factory=list)
    #: {(life of a worker, shard, map): how far its log was read}.
    read: dict[tuple[NodeId, int, int], int] = field(default_factory=dict)
    #: {(life of a worker, shard): its vector at the last step}.
    vectors: dict[tuple[NodeId, int], VersionVector] = field(default_factory=dict)
    #: {(life of a worker, shard, key): a session that said goodbye and was seen to be gone there}.
    buried: dict[tuple[NodeId, int, Key], None] = field(default_factory=dict)
    #: {(life of a worker, shard): the entries that changed there since the last step}.
    changed: dict[tuple[NodeId, int], Rows] = field(default_factory=dict)
    #: {number of a device that said goodbye: the key of its session}, and the users of these keys.
    left: dict[int, Key] = field(default_factory=dict)
    leavers: dict[Key, str] = field(default_factory=dict)
    #: {(life of a worker, another, shard): the rows of both when they were equal last}.
    alike: dict[tuple[NodeId, NodeId, int], tuple[_Edition, _Edition]] = field(default_factory=dict)
    #: {(life of a worker, shard): its rows when they were looked at last}.
    _rows: dict[tuple[NodeId, int], tuple[_Edition, Rows]] = field(default_factory=dict)

    def rows_of(self, replica: ReplicaMachine) -> Rows:
        """All rows that a replica holds."""
        presence, place = replica.maps()[PRESENCE], (replica.node, int(replica.shard))
        edition, rows = self._rows.get(place, (None, Rows.empty()))
        if edition != _edition(presence):
            rows = presence.all_rows()
            self._rows[place] = _edition(presence), rows
        return rows


def canonical(source: LWWMap, *, cut_ms: int) -> list[Row]:
    """The live rows, and the ends that are younger than a time given to all."""
    return [row for row in source.all_rows() if row.live or stamp_wall(row.stamp) >= cut_ms]


def cut_ms(scene: Scene) -> int:
    """Ends that are older may be gone at one replica and not yet at another.

    Ends are kept for longer than the horizon, but those of a dead life of a worker go with it, and
    how long that was not heard is known from two clocks.
    """
    knobs = scene.plan.knobs
    return scene.world.now.wall - knobs.horizon_ms + 2 * knobs.drift_ms_max


def i1_equal_vectors_mean_equal_rows(scene: Scene, memory: ReplicaMemory) -> Iterator[str]:
    """Strong convergence, at any time."""
    for group in scene.by_shard():
        for (its_name, it), (name, replica) in combinations(group, 2):
            ours, theirs = it.maps()[PRESENCE], replica.maps()[PRESENCE]
            if ours.vector != theirs.vector:
                continue
            scene.judged += 1
            pair = (it.node, replica.node, int(replica.shard))
            editions = (_edition(ours), _edition(theirs))
            # What was equal stays so while nothing changes: ends only grow too old to count.
            if memory.alike.get(pair) == editions:
                continue
            if ours.columns.uncovered_count() or theirs.columns.uncovered_count():
                continue
            if memory.rows_of(it) == memory.rows_of(replica):
                memory.alike[pair] = editions
                continue
            since = cut_ms(scene)
            its_rows, rows = canonical(ours, cut_ms=since), canonical(theirs, cut_ms=since)
            if its_rows == rows:
                memory.alike[pair] = editions
            else:
                yield (
                    f"shard {replica.shard}: {its_name} and {name} have seen the same and hold "
                    f"different rows: {difference(its_rows, rows)}"
                )


def difference(ours: list[Row], theirs: list[Row]) -> str:
    """The first rows that only one side holds."""
    mine = {row.key: row for row in ours}
    other = {row.key: row for row in theirs}
    words = [
        f"{key}: {mine.get(key)} / {other.get(key)}"
        for key in sorted({**mine, **other})
        if mine.get(key) != other.get(key)
    ]
    return "; ".join(words[:3])


def i3_a_stamp_names_one_value(scene: Scene, memory: ReplicaMemory) -> Iterator[str]:
    """Two different values of a key never share a stamp."""
    _read_writes(scene, memory)
    for name, one, other in memory.clashes:
        if one.key == other.key:
            yield f"{name}: one stamp for {one} and {other}"


def i12_no_two_updates_share_a_dot(scene: Scene, memory: ReplicaMemory) -> Iterator[str]:
    """What names an update, its origin and its stamp, names no other for the whole run."""
    scene.judged += len(memory.written)
    for name, one, other in memory.clashes:
        if one.key != other.key:
            yield f"{name}: one dot for {one} and {other}"


def _read_writes(scene: Scene, memory: ReplicaMemory) -> None:
    """Reads on in the log of each map, and notes what has the dot of something else."""
    memory.changed = {}
    for name, replica in scene.replicas():
        for which, source in enumerate(replica.maps()):
            place = (replica.node, int(replica.shard), which)
            after = memory.read.get(place, 0)
            if source.log_position == after:
                continue
            rows, reached, _ = source.missing(VersionVector(), after=after)
            memory.read[place] = reached
            if which == PRESENCE:
                memory.changed[place[:2]] = rows
            scene.judged += 1
            for row in rows:
                dot = (f"{replica.shard}/{which}/{row.origin}", row.stamp)
                known = memory.written.setdefault(dot, row)
                if known != row:
                    memory.clashes.append((name, known, row))


def i5_who_said_goodbye_stays_gone(scene: Scene, memory: ReplicaMemory) -> Iterator[str]:
    """Once a replica holds the end of a session that said goodbye, it never shows it again."""
    newly_left: list[Key] = []
    for life in scene.history.lives:
        if life.gone is Gone.BYE and life.number not in memory.left and life.session is not None:
            user = life.persona.user
            key = memory.left[life.number] = (f"default/user:{user}", user, life.session)
            memory.leavers[key] = user
            newly_left.append(key)
    for name, replica in scene.replicas():
        place, presence = (replica.node, int(replica.shard)), replica.maps()[PRESENCE]
        rows = [row for row in memory.changed.get(place, ()) if row.key in memory.leavers]
        rows += [row for key in newly_left if (row := presence.get(key)) is not None]
        for row in rows:
            scene.judged += 1
            if not row.live:
                # A gateway that is taken for lost may say that its people are there.
                if decode_end(row.value).reason == LeaveReason.LEFT:
                    memory.buried[(*place, row.key)] = None
            elif (*place, row.key) in memory.buried:
                yield f"{name}: {memory.leavers[row.key]} said goodbye and is back: {row}"


def i11_no_stamp_beyond_the_bound(scene: Scene, memory: ReplicaMemory) -> Iterator[str]:
    """Nothing is accepted from too far ahead, and nobody's component ever goes back."""
    drift = scene.plan.knobs.drift_ms_max
    for name, replica in scene.replicas():
        vector = replica.maps()[PRESENCE].vector
        place = (replica.node, int(replica.shard))
        before = memory.vectors.get(place)
        memory.vectors[place] = vector
        if before is None or vector == before:
            continue
        scene.judged += 1
        wall = scene.world.now_at(name).wall
        for origin, stamp in vector.pairs():
            if stamp > before[origin]:
                ahead = stamp_wall(stamp) - wall
                if ahead > drift + 1 and not scene.has_wrong_clock(name):
                    yield f"{name} took in a stamp of {origin} that is {ahead} ms ahead"
        mine = Origin(replica.node)
        if vector[mine] < before[mine]:
            yield f"{name}: its own component went back"
