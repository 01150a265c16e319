"""Checks the inside of servers: rows, stamps and version vectors, files, and use of resources.

Bounds on memory and traffic are invariants too. Unbounded growth or endless retransmission causes
failures later and elsewhere.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import combinations
from typing import Final

from crdt import Key, LWWMap, Origin, Row, Rows, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.ids import NodeId, NodeName, ShardId
from presence_actors.core.limits import SAVE_INTERVAL_MS
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.rules import ends_at, is_rule
from presence_actors.core.stored import ShardKey
from presence_actors.core.values import INTENT_KEY, LeaveReason, decode_end
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.history import Gone
from presence_actors.lab.sim.plan import Behaviour, is_gateway
from presence_actors.lab.sim.swarm.scene import SETTLES_MS, STEP_MS, Scene

__all__ = ["SETTLED_MS", "DiskCheckState", "ReplicaCheckState", "canonical"]

# Rows, stamps and version vectors.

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


# Disks: records reach them in time, and come back after a restart.

#: The promise to users: a crash loses no intent that was acknowledged earlier than this.
_SAVED_MS: Final = 100


@dataclass(slots=True)
class DiskCheckState:
    """The state that these checkers keep between steps."""

    #: {worker incarnation: since when it has been running, and able to save}.
    saving_since_ms: dict[NodeId, int] = field(default_factory=dict)
    #: {(worker incarnation, shard): what its file had at a step at which no replica was synced}.
    found: dict[tuple[NodeId, ShardId], list[Row]] = field(default_factory=dict)


def _on_disk(scene: Scene, name: NodeName, shard: ShardId) -> dict[Key, Row]:
    file = scene.world.disks.files.get(name)
    return {} if file is None else file.records(ShardKey(scene.plan.shards, shard))


def _missing(replica: ReplicaMachine, records: Iterable[Row]) -> Iterator[Row]:
    """Yield the records of which a replica has neither this version nor a greater one.

    Rules that end and erased records do not count, since each replica drops them at its own time.
    """
    for row in records:
        if (is_rule(row) and ends_at(row) is not None) or replica.erasure.markers.erases(row):
            continue
        stored = replica.maps()[DURABLE].get(row.key)
        if stored is None or stored.epoch < row.epoch:
            yield row


def intents_are_saved_in_time(scene: Scene, state: DiskCheckState) -> Iterator[str]:
    """Check that a worker's file has every intent that the worker accepted 100 ms ago.

    A worker is exempt if it is paused or has had a wrong clock, or if a zombie has its file.
    """
    world, before = scene.world, state.saving_since_ms
    state.saving_since_ms = {
        process.node: before.get(process.node, scene.now_ms)
        for process in world.processes.values()
        if process.alive and process.inbox is None and world.disks.is_saving(process)
    }
    for name, replica in scene.replicas():
        since_ms = state.saving_since_ms.get(replica.node, scene.now_ms)
        if scene.now_ms - since_ms < STEP_MS or scene.has_wrong_clock(name):
            continue
        saved = _on_disk(scene, name, replica.shard)
        for row in replica.maps()[DURABLE].origin_rows(Origin(replica.node)):
            if row.key[2] == INTENT_KEY and stamp_wall(row.stamp) <= world.now.wall - _SAVED_MS:
                scene.evaluated += 1
                if row.key not in saved or saved[row.key].epoch < row.epoch:
                    yield f"{name} has not saved {row}"


def synced_replicas_have_all_files(scene: Scene, state: DiskCheckState) -> Iterator[str]:
    """Check that the first replica to sync after a restart has the records of all files.

    Otherwise a replica with an older copy of its file could reveal an invisible user. Zones do
    not wait for each other's files, so only runs with one zone are checked.

    A file that a zombie had at the start is exempt.
    """
    for group in scene.by_shard() if len(scene.plan.zones) == 1 else ():
        synced = [(name, replica) for name, replica in group if replica.is_ready]
        for name, replica in group:
            place = (replica.node, replica.shard)
            if not synced and replica.node not in scene.world.disks.locked_out:
                state.found.setdefault(place, [*_on_disk(scene, name, replica.shard).values()])
            found = state.found.pop(place, []) if synced else []
            for other_name, other in synced if found else ():
                scene.evaluated += 1
                for row in _missing(other, found):
                    yield f"{other_name} is synced without {row} from the file of {name}"


def files_match_replicas(scene: Scene) -> Iterator[str]:
    """Check that each file in the core and its replicas have the same records, except new ones."""
    settled = scene.world.now.wall - 2 * SAVE_INTERVAL_MS - scene.plan.knobs.drift_ms_max
    for name, replica in scene.replicas(core=True):
        saved = _on_disk(scene, name, replica.shard)
        for row in _missing(replica, saved.values()):
            yield f"{name} has {row} only in its file"
        for row in replica.maps()[DURABLE].live_rows():
            is_saved = row.key in saved and saved[row.key].epoch == row.epoch
            if not is_saved and stamp_wall(row.stamp) <= settled:
                yield f"{name} has not saved {row}"


# Resources: retained state, repair traffic, and activity after faults have ended.

#: Bytes of rows that a repair may send without needing to, for each peer of a replica. All replicas
#: start their rounds at the same moment, so the same few rows can cross on every link.
SLACK_BYTES: Final = 512
#: A repair may send at most this multiple of the difference.
_TIMES_MAX: Final = 3
#: The final part of the quiet phase, in which the cluster must be stable.
SETTLED_MS: Final = 5_000
#: A retry loop repeats this many times in `SETTLED_MS`, as machines retry in a second or less.
_LOOP_REPEATS: Final = 6
#: Steps between the checks that scan all rows.
_EACH_STEPS: Final = 20
_SPREAD_MS: Final = 5_000


def i14_tombstones_are_dropped(scene: Scene) -> Iterator[str]:
    """Check that no replica keeps a tombstone beyond its retention time plus a margin."""
    knobs = scene.plan.knobs
    spread = 2 * knobs.drift_ms_max + knobs.forget_interval_ms + _SPREAD_MS
    # A paused process drops no tombstones.
    if scene.steps % _EACH_STEPS or scene.calm_ms < spread:
        return
    limit = knobs.horizon.retention_ms + spread
    wall = scene.world.now.wall
    scene.evaluated += 1
    for name, replica in scene.replicas():
        if scene.has_wrong_clock(name):
            continue
        for row in replica.maps()[PRESENCE].all_rows():
            age = wall - stamp_wall(row.stamp)
            if not row.live and age > limit:
                yield f"{name}, shard {replica.shard}: keeps a tombstone for {age} ms: {row}"


def i14_unused_state_is_released(scene: Scene) -> Iterator[str]:
    """Check that, after all grace periods, gateways keep only sessions and topics in use.

    Beside those, they may keep as many users as they need. Replicas publish no more than that.
    """
    topics = 0
    for name in filter(is_gateway, scene.core):
        machine = scene.world.processes[name].machine
        if isinstance(machine, WorkerMachine):
            continue
        view = machine.inspect()
        if view.lingering or view.sessions > view.connections:
            yield (
                f"{name}: holds {view.sessions} sessions, {view.lingering} in their grace period, "
                f"for {view.connections} connections"
            )
        topics += view.topics
        wanted = _wanted_at(scene, name)
        kept = min(machine.measure().kept_users, sum(one.startswith("user:") for one in wanted))
        if view.topics - kept > len(wanted) and scene.plan.app is None:
            yield f"{name}: keeps {view.topics} topics, but needs only: {sorted(wanted)}"
    if not scene.plan.dead and not scene.plan.lost:
        yield from _needless_publishing(scene, topics)


def _needless_publishing(scene: Scene, topics: int) -> Iterator[str]:
    """Report replicas that publish for gateways that left long ago, or more than `topics`.

    A gateway may return to a serving replica long after a fault, and does not tell the one that it
    leaves. That one keeps its topics for a lease and a grace period, and looks in each idle round.
    """
    knobs, published = scene.plan.knobs, 0
    limit_ms = knobs.gateway_lease_ms + knobs.grace_gateway_ms + knobs.gossip_idle_ms + SETTLES_MS
    for name, replica in scene.replicas(core=True):
        leavers = scene.leavers_of(name, replica)
        published += 0 if leavers else replica.inspect().topics_watched
        for gateway, left_ms in leavers.items():
            if left_ms > limit_ms:
                yield f"{name}, shard {replica.shard}: serves {gateway}, {left_ms} ms after it left"
    if published > topics:
        yield f"replicas publish {published} topics, but gateways keep {topics}"


def _wanted_at(scene: Scene, gateway: NodeName) -> set[str]:
    """Return the topics that a gateway's devices watch, and their own user topics."""
    wanted: set[str] = set()
    for device in scene.history.devices:
        if device.is_up and scene.gateway_of(device) == gateway:
            persona = device.persona
            wanted.update(f"user:{user}" for user in (persona.user, *persona.watches))
            wanted.update(persona.rooms if persona.behaviour is Behaviour.WATCHER else ())
    return wanted


def i17_repair_traffic_is_bounded(meter: TrafficMeter) -> Iterator[str]:
    """Check that after the heal the core sends at most three times the bytes that were needed.

    Each peer of a replica may add 512 bytes. `TrafficMeter` defines what is needed.
    """
    for (shard, which), sent in sorted(meter.sent_bytes.items()):
        needed = meter.needed_bytes.get((shard, which), 0)
        peers = max(1, sum(place[1:] == (shard, which) for place in meter.covered) - 1)
        if sent > _TIMES_MAX * needed + SLACK_BYTES * peers:
            kind = "entries" if which == PRESENCE else "intents"
            yield f"shard {shard}: {sent} bytes of {kind} were sent, but {needed} were needed"


def i21_the_cluster_settles(scene: Scene, meter: TrafficMeter) -> Iterator[str]:
    """Check that attachments, refusals and reconnects do not continue after faults end.

    A single refusal is valid: a replica refuses a delta that omits rows of an origin which has been
    silent for the horizon.
    """
    since = scene.now_ms - SETTLED_MS
    late = Counter(
        f"{sent.sender}: {sent.what}"
        for sent in meter.unsettled
        if scene.world.instant - sent.at <= SETTLED_MS
    )
    for what, count in late.items():
        if count >= _LOOP_REPEATS:
            yield f"{what}, {count} times in the last {SETTLED_MS} ms"
    for device in scene.history.devices:
        if device.is_up and (device.up_since_ms or 0) >= since:
            yield f"{device.name} connected at {device.up_since_ms}, long after the heal"
