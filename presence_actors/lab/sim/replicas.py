"""Checks the inside of servers: rows, stamps and version vectors, files, memory and traffic.

A wrong row may stay unseen by every watcher until a later fault, and unbounded growth or endless
retransmission causes failures later and elsewhere. Each checker yields a message for each
violation, changes nothing, and is named after the rule that a failure prints.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from msgspec.structs import replace

from crdt import Key, LWWMap, Origin, Row, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.ids import NodeId, ShardId, UserId, user_topic, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import SAVE_INTERVAL_MS
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.shared.placement import placed_on, shard_of
from presence_actors.core.shared.rules import ends_at, has_ended, is_progress, is_rule
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.stored import ShardKey
from presence_actors.core.values import INTENT_KEY
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.plan import RunPlan, is_gateway
from presence_actors.lab.sim.verdict import Violation

#: The time between two looks at all replicas.
_ROUND_MS: Final = 1_000
#: Without a fault, a change is everywhere after this time.
_SPREAD_MS: Final = 5_000
#: A crash loses no intent that a replica has accepted earlier than this.
_SAVED_MS: Final = 100
#: Bytes of rows that a repair may send without needing to, for each peer of a replica. All replicas
#: start their rounds at the same moment, so the same few rows can cross on every link.
_SLACK_BYTES: Final = 512
#: A repair may send at most this multiple of the difference.
_TIMES_MAX: Final = 3
#: A loop of retries repeats this often in `_SPREAD_MS`, since machines retry in a second or less.
_LOOP_REPEATS: Final = 6

_Checker = Callable[[], Iterator[str]]
#: (worker incarnation, shard).
_Place = tuple[NodeId, ShardId]


class _Replica(NamedTuple):
    worker: Process
    machine: ReplicaMachine

    @property
    def place(self) -> _Place:
        return self.machine.node, self.machine.shard

    def __str__(self) -> str:
        return f"{self.worker.name}, shard {self.machine.shard}"


class ReplicaChecks:
    """Follows all replicas through a run."""

    def __init__(self, world: Machines, plan: RunPlan) -> None:
        self._world, self._plan, self._knobs = world, plan, plan.knobs
        #: {rule: how often it had something to evaluate}.
        self.cases: Counter[str] = Counter()
        self._round_ms = 0
        self._replicas: list[_Replica] = []
        #: {(shard, map, origin, stamp): the row written with it}.
        self._written: dict[tuple[ShardId, int, Origin, int], Row] = {}
        #: {(replica, map): the position in its log that has been read}.
        self._read: dict[tuple[_Place, int], int] = {}
        self._vectors: dict[_Place, VersionVector] = {}
        #: {two replicas: their log positions and sizes when their rows were last equal}.
        self._last_equal: dict[tuple[_Place, _Place], tuple[int, ...]] = {}
        #: {incarnation: when it was last seen to run}.
        self._alive_ms: dict[NodeId, int] = {}
        #: The workers that could save at the last round.
        self._saving: set[Process] = set()
        self._were_only_in_file: set[tuple[_Place, Row]] = set()

    def check_step(self) -> Violation | None:
        """Return a violation of what must hold at all times. Most steps are skipped."""
        if self._world.elapsed_ms < self._round_ms:
            return None
        self._round_ms = self._world.elapsed_ms + _ROUND_MS
        return self._first(
            self._equal_vectors_mean_equal_rows,
            self._a_stamp_names_one_write,
            self._no_stamp_is_from_the_future,
            self._intents_are_saved_at_once,
        )

    def measure_traffic(self) -> None:
        """Begin to count what repairs send. Call it as the last fault ends."""
        meter = self._world.network.meter = TrafficMeter(frozenset(self._world.processes))
        meter.note_stored((worker.name, machine) for worker, machine in self._find_replicas())

    def look_at_files(self) -> None:
        """Find the records that the next saves must delete. Call it 5 s before `check_calm`."""
        self._were_only_in_file = {
            (replica.place, row)
            for replica in self._find_replicas()
            for row in self._only_in_file(replica)
        }

    def check_calm(self, watchers: Sequence[Client]) -> Violation | None:
        """Return a violation of what must hold once the faults have settled."""

        def _statuses_match_replicas() -> Iterator[str]:
            for watcher in watchers:
                yield from self._wrong_statuses(watcher)

        return self._first(
            self._changes_are_complete,
            self._replicas_agree,
            _statuses_match_replicas,
            self._files_match_replicas,
            self._tombstones_are_dropped,
            self._unused_state_is_released,
            self._repairs_send_little,
            self._retries_end,
        )

    def _first(self, *checkers: _Checker) -> Violation | None:
        self._replicas = self._find_replicas()
        self._alive_ms |= {seat.node: self._world.elapsed_ms for seat in self._world.running}
        for checker in checkers:
            rule = checker.__name__.replace("_", " ").strip()
            self.cases[rule] += 1
            if what := [*checker()]:
                return Violation(invariant=rule, at_ms=self._world.elapsed_ms, what=what)
        return None

    def _find_replicas(self) -> list[_Replica]:
        workers = [seat for seat in self._world.running if not is_gateway(seat.name)]
        return [
            _Replica(worker, machine)
            for shard in map(ShardId, range(self._plan.shards))
            for worker in workers
            if (machine := worker.worker.replica(shard)) is not None
        ]

    def _pairs(self) -> Iterator[tuple[_Replica, _Replica]]:
        pairs = combinations(self._replicas, 2)
        return (pair for pair in pairs if pair[0].machine.shard == pair[1].machine.shard)

    def _has_wrong_clock(self, worker: Process) -> bool:
        site = self._world.sites.index(self._world.place_of(worker))
        return any(line.verb == "clock" and site in line.sites for line in self._plan.schedule)

    def _comparable(self, source: LWWMap, *, spread_ms: int = 0) -> dict[Key, Row]:
        """Return the rows that no replica may have dropped yet.

        Tombstones are kept beyond the horizon, but those of a dead incarnation are dropped with it.
        The length of its silence is measured with two clocks, hence the margin for drift.
        """
        knobs, wall = self._knobs, self._world.now.wall
        cutoff = wall - knobs.horizon_ms + 2 * knobs.drift_ms_max + spread_ms
        rows = source.all_rows()
        return {row.key: row for row in rows if row.live or stamp_wall(row.stamp) >= cutoff}

    # At all times.

    def _equal_vectors_mean_equal_rows(self) -> Iterator[str]:
        for first, second in self._pairs():
            ours, theirs = first.machine.maps()[PRESENCE], second.machine.maps()[PRESENCE]
            pair = first.place, second.place
            revision = ours.log_position, ours.rows_total, theirs.log_position, theirs.rows_total
            if ours.vector != theirs.vector or self._last_equal.get(pair) == revision:
                continue
            if not (ours.columns.uncovered_count() or theirs.columns.uncovered_count()):
                self._last_equal[pair] = revision
                for what in _differences(self._comparable(ours), self._comparable(theirs)):
                    yield f"{first} and {second.worker.name}: {what}"

    def _a_stamp_names_one_write(self) -> Iterator[str]:
        for replica in self._replicas:
            for which, source in enumerate(replica.machine.maps()):
                after = self._read.get((replica.place, which), 0)
                if source.log_position == after:
                    continue
                rows, reached, _ = source.missing(VersionVector(), after=after)
                self._read[replica.place, which] = reached
                for row in rows:
                    dot = replica.machine.shard, which, row.origin, row.stamp
                    if (first := self._written.setdefault(dot, row)) != row:
                        yield f"{replica}: one stamp for {first} and {row}"

    def _no_stamp_is_from_the_future(self) -> Iterator[str]:
        """Also check that a replica's own part of its vector never decreases."""
        latest = self._world.now.wall + self._knobs.drift_ms_max + 1
        for replica in self._replicas:
            vector, own = replica.machine.maps()[PRESENCE].vector, Origin(replica.machine.node)
            before, self._vectors[replica.place] = self._vectors.get(replica.place, vector), vector
            if vector[own] < before[own]:
                yield f"{replica}: its own part of the vector has decreased"
            for origin, stamp in () if self._has_wrong_clock(replica.worker) else vector.pairs():
                if stamp > before[origin] and stamp_wall(stamp) > latest:
                    yield f"{replica} has a stamp of {origin} from {stamp_wall(stamp)}"

    def _intents_are_saved_at_once(self) -> Iterator[str]:
        """Exempt a worker that is paused, has a wrong clock, or has only just got its file."""
        world, before = self._world, self._saving
        awake = (worker for worker, _ in self._replicas if world.is_awake(worker))
        self._saving = {worker for worker in awake if world.disks_of(worker).is_saving(worker)}
        for replica in self._replicas:
            if replica.worker in before & self._saving and not self._plan.has_wrong_clock:
                own = replica.machine.maps()[DURABLE].origin_rows(Origin(replica.machine.node))
                intents = (row for row in own if row.key[2] == INTENT_KEY)
                yield from self._unsaved(replica, intents, world.now.wall - _SAVED_MS)

    def _saved(self, replica: _Replica) -> dict[Key, Row]:
        file = self._world.disks_of(replica.worker).files.get(replica.worker.name)
        return file.records(ShardKey(self._plan.shards, replica.machine.shard)) if file else {}

    def _unsaved(self, replica: _Replica, records: Iterable[Row], until: int) -> Iterator[str]:
        saved = self._saved(replica)
        for row in records:
            is_saved = row.key in saved and saved[row.key].epoch >= row.epoch
            if not is_saved and stamp_wall(row.stamp) <= until:
                yield f"{replica} has not saved {row}"

    # Once the faults have settled.

    def _changes_are_complete(self) -> Iterator[str]:
        """Check that rolling restarts have ended, and that no worker keeps a shard that moved."""
        world = self._world
        for zone, supervisor in world.rollouts.items():
            if supervisor.step is not None:
                yield f"zone {zone} is still changing: {supervisor.step}"
        for replica in self._replicas:
            supervisor = world.supervisors[zone_of(replica.worker.name)]
            placed = placed_on(replica.machine.shard, supervisor.layout)
            if supervisor.step is None and replica.worker.name not in placed:
                yield f"{replica} stays, although the shard is placed on {placed}"

    def _replicas_agree(self) -> Iterator[str]:
        """Leave out recent writes, and what each replica drops in its own time."""
        wall = self._world.now.wall
        ended = WallMs(wall + self._knobs.drift_ms_max)
        for first, second in self._pairs():
            for maps in zip(first.machine.maps(), second.machine.maps(), strict=True):
                ours, theirs = (self._comparable(source, spread_ms=_SPREAD_MS) for source in maps)
                for row in (*ours.values(), *theirs.values()):
                    is_dropped = is_progress(row) and not (row.key in ours and row.key in theirs)
                    is_recent = stamp_wall(row.stamp) >= wall - _SPREAD_MS
                    if is_recent or is_dropped or has_ended(row, ended):
                        ours.pop(row.key, None)
                        theirs.pop(row.key, None)
                for what in _differences(ours, theirs):
                    yield f"{first} and {second.worker.name}: {what}"

    def _wrong_statuses(self, watcher: Client) -> Iterator[str]:
        """Compare every field of the statuses that show a device. The judge has the others."""
        wall = self._world.now.wall
        for user, shown in watcher.machine.statuses.items():
            topic = user_topic("default", user)
            shard = shard_of(topic, shards=self._plan.shards)
            for replica in self._replicas if shown.devices and shown.certain else ():
                if replica.machine.shard != shard:
                    continue
                entries, records = (source.topic_rows(topic) for source in replica.machine.maps())
                intents = (row for row in records if row.key[2] == INTENT_KEY)
                if any(stamp_wall(row.stamp) > wall - _SPREAD_MS for row in (*entries, *intents)):
                    break
                folds = [
                    fold_user(
                        UserId(user),
                        entries,
                        records,
                        doubt=lambda _: None,
                        is_synced=True,
                        wall=at,
                    )
                    for at in (wall, WallMs(wall - _SPREAD_MS))  # An activity may have just ended.
                ]
                if replace(shown, as_of=None) not in folds:
                    yield f"{watcher.name} has {shown}, and {replica} has {folds[0]}"

    def _files_match_replicas(self) -> Iterator[str]:
        until = self._world.now.wall - 2 * SAVE_INTERVAL_MS - self._knobs.drift_ms_max
        for replica in self._replicas:
            yield from self._unsaved(replica, replica.machine.maps()[DURABLE].live_rows(), until)
            for row in self._only_in_file(replica):
                if (replica.place, row) in self._were_only_in_file:
                    yield f"{replica} has {row} only in its file"

    def _only_in_file(self, replica: _Replica) -> Iterator[Row]:
        """Leave out rules that end and erased records, which each replica drops in its own time."""
        durable, markers = replica.machine.maps()[DURABLE], replica.machine.erasure.markers
        for row in self._saved(replica).values():
            if not ((is_rule(row) and ends_at(row) is not None) or markers.erases(row)):
                stored = durable.get(row.key)
                if stored is None or stored.epoch < row.epoch:
                    yield row

    def _tombstones_are_dropped(self) -> Iterator[str]:
        knobs = self._knobs
        limit_ms = knobs.horizon.retention_ms + knobs.forget_interval_ms
        limit_ms += 2 * knobs.drift_ms_max + _SPREAD_MS
        for replica in () if self._plan.has_wrong_clock else self._replicas:
            for row in replica.machine.maps()[PRESENCE].all_rows():
                age_ms = self._world.now.wall - stamp_wall(row.stamp)
                if not row.live and age_ms > limit_ms:
                    yield f"{replica} keeps a tombstone for {age_ms} ms: {row}"

    def _unused_state_is_released(self) -> Iterator[str]:
        """Check that no replica publishes to a gateway that has long been dead."""
        limit_ms = self._knobs.gateway_lease_ms + self._knobs.grace_gateway_ms + _SPREAD_MS
        for replica in self._replicas:
            for served in replica.machine.inspect().gateways:
                dead_ms = self._world.elapsed_ms - self._alive_ms.get(served.gateway, 0)
                if dead_ms > limit_ms:
                    yield f"{replica} serves {served.gateway}, {dead_ms} ms after its end"

    def _repairs_send_little(self) -> Iterator[str]:
        """Check that the rows sent since the last fault are at most three times those needed."""
        meter = self._world.network.meter
        for (shard, which), sent in sorted(meter.sent_bytes.items()) if meter else ():
            needed = meter.needed_bytes.get((shard, which), 0) if meter else 0
            peers = max(1, sum(machine.shard == shard for _, machine in self._replicas) - 1)
            if sent > _TIMES_MAX * needed + _SLACK_BYTES * peers:
                kind = "entries" if which == PRESENCE else "records"
                yield f"shard {shard}: {sent} bytes of {kind} were sent, but {needed} were needed"

    def _retries_end(self) -> Iterator[str]:
        """Allow single refusals, as of a delta that omits an origin beyond the horizon."""
        world = self._world
        unsettled = world.network.meter.unsettled if world.network.meter else []
        late = (sent for sent in unsettled if world.instant - sent.at <= _SPREAD_MS)
        for what, count in Counter(f"{sent.sender} {sent.what}" for sent in late).items():
            if count >= _LOOP_REPEATS:
                yield f"{what}, {count} times in the last {_SPREAD_MS} ms"


def _differences(ours: dict[Key, Row], theirs: dict[Key, Row]) -> list[str]:
    keys = sorted(key for key in ours | theirs if ours.get(key) != theirs.get(key))
    return [f"{ours.get(key)} against {theirs.get(key)}" for key in keys]
