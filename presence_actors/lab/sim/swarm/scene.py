"""Gives checkers access to the world, the ground truth and the record of calm periods.

Invariants that hold only within a connected component or after a heal need to know how long the
cluster has been calm. The scene maintains `CalmPeriods` by inspecting the network and each process
directly, without relying on the system's own failure detection.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from crdt import Row
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, ZoneId, name_of, zone_of
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.vocabulary import Intent
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.history import Call, Device, History, Op
from presence_actors.lab.sim.nemesis import Nemesis
from presence_actors.lab.sim.plan import FaultKind, RunPlan, is_gateway, is_worker
from presence_actors.lab.sim.swarm.workload import AppServer
from presence_actors.lab.sim.verdict import Side, Tallies, Tally

__all__ = [
    "GIVEN_UP_MS",
    "NEVER",
    "PROPAGATION_MS",
    "SETTLES_MS",
    "STEP_MS",
    "Availability",
    "Scene",
]


#: A resumed session is announced within this time.
SETTLES_MS: Final = 1_500
#: In a calm period, a change reaches every process within this time.
PROPAGATION_MS: Final = 3_000
#: How long the leaves for a given-up gateway may keep arriving once the worker reaches all peers.
GIVEN_UP_MS: Final = 10_000
#: A time before every event of a run.
NEVER: Final = -(10**9)


@dataclass(slots=True)
class CalmPeriods:
    """The times of calm periods and of disruptions, as recorded by `Scene`."""

    calm_since_ms: int = 0
    #: Start of the current or last fault period. A short calm period does not end a fault period.
    faults_since_ms: int = 0
    #: (start, end) of each earlier calm period that lasted at least `PROPAGATION_MS`.
    calms: list[tuple[int, int]] = field(default_factory=list)
    #: The last time that some shard had no ready replica.
    blackout_ms: int = -1
    #: {zone: the last time that it had no ready replica of some shard, or None if it has had all
    #: since it first did}.
    zone_blackout_ms: dict[ZoneId, int | None] = field(default_factory=dict)
    #: {gateway: the last time that it lacked a synced replica for some shard}.
    unsynced_ms: dict[NodeName, int] = field(default_factory=dict)
    #: Whether every shard has had a ready replica yet.
    has_begun: bool = False
    #: {(process, worker): since when they are separated in at least one direction}.
    separated_since_ms: dict[tuple[NodeName, NodeName], int] = field(default_factory=dict)
    #: {gateway: workers that may have given it up and cannot reach all peers yet}, and {gateway:
    #: the last time that there was such a worker}.
    given_up_by: dict[NodeName, set[NodeName]] = field(default_factory=dict)
    given_up_ms: dict[NodeName, int] = field(default_factory=dict)
    #: The times of all worker deaths, and of the last death of a worker separated from all
    #: surviving replicas of a shard. The writes of such a worker may be lost.
    deaths_ms: list[int] = field(default_factory=list)
    isolated_death_ms: int = -1


#: Virtual time between two observations.
STEP_MS: Final = 500
#: The faults that lose a disk, or keep an incarnation from using it.
_DISK_LOSSES: Final = (FaultKind.CRASH, FaultKind.MOVE, FaultKind.OLD_DISK, FaultKind.ZOMBIE)


@dataclass(slots=True)
class Scene:
    """The current state of a run, and the earlier observations that checkers need."""

    plan: RunPlan
    world: World
    history: History
    nemesis: Nemesis
    app: AppServer
    periods: CalmPeriods = field(default_factory=CalmPeriods)
    #: When the second phase began; None during the first.
    healed_ms: int | None = None
    #: The number of observations so far.
    steps: int = 0
    #: The number of cases that checkers evaluated. A checker that evaluates none proves nothing.
    evaluated: int = 0
    #: {(process, worker): when the separated pair regained contact}.
    _joined_ms: dict[tuple[NodeName, NodeName], int] = field(default_factory=dict)
    _observed_ms: int = 0
    #: {(worker incarnation, shard): replica that was not synced at the last observation}. The
    #: replica is kept because it may sync and then die before the next one. A synced replica stays
    #: synced.
    _unready: dict[tuple[NodeId, int], ReplicaMachine] = field(default_factory=dict)
    #: {worker: its incarnation at the last observation; None if it was dead}.
    _incarnations: dict[NodeName, NodeId | None] = field(default_factory=dict)
    #: For each shard, the workers that had a replica at the last observation.
    _shard_workers: list[set[NodeName]] = field(default_factory=list)
    #: {device number: its latest gateway}.
    _last_gateway: dict[int, NodeName] = field(default_factory=dict)
    #: Cache for `homes_of`, valid at `_homes_ms`.
    _homes: dict[NodeName, set[NodeName]] = field(default_factory=dict)
    _homes_ms: int = -1
    #: {(gateway, worker): the last time that they were attached}.
    _attached_ms: dict[tuple[NodeName, NodeName], int] = field(default_factory=dict)
    #: {(gateway incarnation, worker, shard): the last time that the gateway used this replica}.
    _used_ms: dict[tuple[NodeId, NodeName, ShardId], int] = field(default_factory=dict)
    #: {seat of a node: the last time that the node was dead or paused, and so detected nothing}.
    _stopped_ms: dict[NodeName, int] = field(default_factory=dict)

    @property
    def now_ms(self) -> int:
        """Virtual milliseconds since the start."""
        return self.world.elapsed_ms

    @property
    def calm_ms(self) -> int:
        """The length of the current calm period."""
        return self.now_ms - self.periods.calm_since_ms

    # Replicas, gateways and devices.

    @property
    def hosts(self) -> list[NodeName]:
        """The plan's hosts, without those that scaling has removed."""
        return [*filter(self.world.is_listed, self.plan.hosts)]

    @property
    def core(self) -> list[NodeName]:
        """The plan's core, without the hosts that scaling has removed."""
        return [*filter(self.world.is_listed, self.plan.core)]

    def replicas(self, *, core: bool = False) -> Iterator[tuple[NodeName, ReplicaMachine]]:
        """Yield (worker name, replica) for all live workers, or only those in the core."""
        names = self.plan.core if core else self.plan.hosts
        for name in names:
            process = self.world.processes[name]
            if process.alive and isinstance(process.machine, WorkerMachine):
                for index in range(self.plan.shards):
                    replica = process.machine.replica(ShardId(index))
                    if replica is not None:
                        yield name, replica

    def by_shard(self, *, core: bool = False) -> list[list[tuple[NodeName, ReplicaMachine]]]:
        """Return the result of `replicas`, grouped by shard."""
        groups: dict[int, list[tuple[NodeName, ReplicaMachine]]] = {}
        for name, replica in self.replicas(core=core):
            groups.setdefault(replica.shard, []).append((name, replica))
        return list(groups.values())

    def leavers_of(self, worker: NodeName, replica: ReplicaMachine) -> dict[NodeId, int]:
        """Return the gateways that a replica still serves, each with the time since it has left."""
        in_use = {*self._replicas_in_use()}
        uses = [(one.gateway, worker, replica.shard) for one in replica.inspect().gateways]
        return {
            use[0]: self.now_ms - self._used_ms.get(use, 0) for use in uses if use not in in_use
        }

    def _replicas_in_use(self) -> Iterator[tuple[NodeId, NodeName, ShardId]]:
        for process in self.world.processes.values():
            if process.alive and not isinstance(process.machine, WorkerMachine):
                for one in process.machine.inspect().attachments:
                    if one.worker is not None:
                        yield process.node, one.worker, one.shard

    def gateway_of(self, device: Device) -> NodeName | None:
        """Return a device's current or last gateway."""
        return self._last_gateway.get(device.number)

    def watchers(self) -> Iterator[Device]:
        """Yield the watchers that are up; after the heal, only those in the core."""
        names = self.plan.hosts if self.healed_ms is None else self.plan.core
        for device in self.history.devices:
            if device.persona.watches and device.is_up and self.gateway_of(device) in names:
                yield device

    def shard_of(self, topic: str) -> ShardId:
        """Return the shard of a topic, given with its namespace."""
        return shard_of(Topic(topic), shards=self.plan.shards)

    def is_core_row(self, row: Row) -> bool:
        """Return whether a row's origin is a worker of the core."""
        return NodeName(row.origin.rpartition("/")[0]) in self.plan.core

    def has_wrong_clock(self, name: NodeName) -> bool:
        """Return whether a clock fault has ever affected a process."""
        return any(
            name in injected.fault.where
            for injected in self.nemesis.injected
            if injected.fault.kind in (FaultKind.CLOCK, FaultKind.DRIFT)
        )

    def unready_source(self, gateway: NodeName, topic: str, received_ms: int) -> NodeId | None:
        """Return the worker that served a topic to a gateway, if its replica is not synced.

        An attachment made at or after `received_ms` is ignored: the event came from an earlier one.
        """
        machine = self.world.processes[gateway].machine
        if isinstance(machine, WorkerMachine):
            return None
        shard = self.shard_of(topic)
        for attachment in machine.inspect().attachments:
            if attachment.shard != shard or attachment.node is None or attachment.since is None:
                continue
            if self.now_ms - (self.world.instant - attachment.since) >= received_ms:
                return None
            replica = self._unready.get((attachment.node, int(shard)))
            return None if replica is None or replica.is_ready else attachment.node
        return None

    def has_ready_core(self) -> bool:
        """Return whether each shard has a synced replica in the core."""
        groups = self.by_shard(core=True)
        return len(groups) == self.plan.shards and all(
            any(replica.is_ready for _, replica in group) for group in groups
        )

    # Calm periods.

    def observe(self) -> None:
        """Record the current state. Call once per step, before any checker."""
        now = self.now_ms
        self.steps += 1
        self.history.settle(now)
        self.app.settle(now)
        healthy = self._all_healthy()
        if self.nemesis.active or not healthy:
            if self.calm_ms > self.plan.quiet_ms // 4:
                self.periods.faults_since_ms = now
            if self.calm_ms >= PROPAGATION_MS:
                self.periods.calms.append((self.periods.calm_since_ms, now))
            self.periods.calm_since_ms = now
        self._note_zone_blackouts(now)
        self._note_deaths(now)
        self._note_separations(now)
        self._used_ms.update(dict.fromkeys(self._replicas_in_use(), now))
        self._observed_ms = now
        for device in self.history.devices:
            if device.gone_ms is not None:
                continue
            if device.client.link is not None:
                self._last_gateway[device.number] = device.client.link[0]

    def was_calm_between(self, since_ms: int, until_ms: int) -> bool:
        """Return whether the interval has a calm period long enough for changes to propagate."""
        spans = [*self.periods.calms, (self.periods.calm_since_ms, self.now_ms)]
        return any(
            min(end_ms, until_ms) - max(begin_ms, since_ms) >= PROPAGATION_MS
            for begin_ms, end_ms in spans
        )

    @property
    def last_zombie_ms(self) -> int:
        """The last time that a zombie worker was running, or -1."""
        ended = [
            self.now_ms if one.ended_ms is None else one.ended_ms
            for one in self.nemesis.injected
            if one.fault.kind is FaultKind.ZOMBIE
        ]
        return max(ended, default=-1)

    def had_zombie(self, at_ms: int, gateway: NodeName | None = None) -> bool:
        """Return whether a node had a zombie at a past time: this gateway's node, or any."""
        return any(
            one.fault.kind is FaultKind.ZOMBIE
            and one.began_ms <= at_ms <= (one.ended_ms or at_ms)
            and any(is_gateway(name) and gateway in (None, name) for name in one.fault.where)
            for one in self.nemesis.injected
        )

    def recently_separated(self, gateway: NodeName) -> list[NodeName]:
        """Return the workers separated from a gateway or its homes too recently to be detected."""
        near = {gateway, *self.homes_of(gateway)}
        # Worst case: the home detects the silence and is then separated from the gateway.
        detection_ms = 2 * self.plan.knobs.unreachable_after_ms + SETTLES_MS
        return [
            worker
            for (one, worker), since in self.periods.separated_since_ms.items()
            if one in near
            and self.now_ms - max(since, self._stopped_ms.get(one, NEVER)) <= detection_ms
        ]

    def are_long_apart(self, reader: Device, other: Device) -> bool:
        """Return whether the homes of two devices have been separated for `unreachable_ms_max`.

        A reader that comes from a side where the device was visible keeps the entry for that long,
        and then adopts the view of its new side.
        """
        gateways = self.gateway_of(reader), self.gateway_of(other)
        homes, others = (set() if one is None else self.homes_of(one) for one in gateways)
        return any(
            one in others and worker in homes
            for (one, worker), since in self.periods.separated_since_ms.items()
            if self.now_ms - since >= self.plan.knobs.unreachable_ms_max
        )

    def may_be_lost(self, call: Call) -> bool:
        """Return whether an acknowledged write may have been lost before it was replicated."""
        if self.plan.disks and isinstance(call.message, Intent) and self._is_on_a_disk(call):
            return False
        disrupted_ms = max(self.periods.blackout_ms, self.last_zombie_ms)
        return call.invoked_ms <= disrupted_ms or self.may_have_died(call)

    def _is_on_a_disk(self, call: Call) -> bool:
        """Return whether an intent was saved to a disk that has kept it."""
        # A death is observed up to one step late.
        answered_ms = call.answered_ms or self.now_ms
        if any(call.invoked_ms <= at <= answered_ms + 2 * STEP_MS for at in self.periods.deaths_ms):
            return False
        losses = [
            one
            for one in self.nemesis.injected
            if one.fault.kind in _DISK_LOSSES and (one.ended_ms or self.now_ms) >= call.invoked_ms
        ]
        if len(losses) == 1 and losses[0].fault.kind is FaultKind.OLD_DISK:
            return self.was_calm_between(answered_ms, losses[0].began_ms)
        return not losses

    def may_have_died(self, call: Call, *, since_ms: int = 0) -> bool:
        """Return whether the only replica with a write may have died since `since_ms`."""
        earliest_ms = max(call.invoked_ms, since_ms)
        if earliest_ms <= self.periods.isolated_death_ms:
            return True
        replicated_ms = (call.answered_ms or self.now_ms) + PROPAGATION_MS
        return any(earliest_ms <= died_ms <= replicated_ms for died_ms in self.periods.deaths_ms)

    def earliest_change_ms(self, received_ms: int, *, at_ms: int) -> int:
        """Return the earliest possible time of a change that a reader receives at `at_ms`.

        Args:
            received_ms: When the reader last received the previous state. In a fault period, that
                state may already have been stale.
            at_ms: When the reader receives the change. The delay is short after a calm period, but
                may be long in a fault period.
        """
        periods = self.periods
        if received_ms <= periods.calm_since_ms + self.plan.quiet_ms // 4:
            received_ms = min(received_ms, periods.faults_since_ms)
        latest_ms = at_ms - GIVEN_UP_MS
        if periods.calm_since_ms < latest_ms:
            received_ms = max(received_ms, latest_ms)
        return received_ms - SETTLES_MS

    def _all_healthy(self) -> bool:
        expected = self.hosts if self.healed_ms is None else self.core
        healthy = True
        #: The shards that have a synced replica.
        ready: set[int] = set()
        for name in expected:
            process = self.world.processes[name]
            if not process.alive:
                healthy = False
            elif isinstance(process.machine, WorkerMachine):
                for index in range(self.plan.shards):
                    replica = process.machine.replica(ShardId(index))
                    if replica is None:
                        continue
                    if replica.is_ready:
                        ready.add(index)
                        self._unready.pop((process.node, index), None)
                    else:
                        healthy = False
                        self._unready[process.node, index] = replica
            elif not process.machine.inspect().is_whole:
                healthy = False
        if len(ready) == self.plan.shards:
            self.periods.has_begun = True
        elif self.periods.has_begun:
            self.periods.blackout_ms = self.now_ms
        return healthy

    def _note_zone_blackouts(self, now: int) -> None:
        blackouts = self.periods.zone_blackout_ms
        for zone in map(ZoneId, self.plan.zones if self.plan.has_joint_deaths else ()):
            ready = {
                one.shard for name, one in self.replicas() if zone_of(name) == zone and one.is_ready
            }
            if len(ready) == self.plan.shards:
                blackouts.setdefault(zone, None)
            elif zone in blackouts:
                blackouts[zone] = now

    def _note_deaths(self, now: int) -> None:
        """Record worker deaths. Must run before dead workers are marked as separated."""
        before, separated = self._incarnations, self.periods.separated_since_ms
        self._incarnations = {
            name: process.node if process.alive else None
            for name, process in self.world.processes.items()
            if is_worker(name)
        }
        gone = [name for name, node in before.items() if node and node != self._incarnations[name]]
        stopped = [one.stopped for one in self.world.rollouts.values()]
        gone = [name for name in gone if not any(before[name] in nodes for nodes in stopped)]
        self.periods.deaths_ms += [now] * len(gone)
        for workers in self._shard_workers:
            left = workers.difference(gone)
            if any(
                all((other, name) in separated for other in left)
                for name in workers.difference(left)
            ):
                self.periods.isolated_death_ms = now
        self._shard_workers = [{name for name, _ in group} for group in self.by_shard()]

    def _note_separations(self, now: int) -> None:
        periods, limit = self.periods, self.plan.knobs.unreachable_ms_max
        network, processes = self.world.network, self.world.processes
        starting = {
            name
            for name, process in processes.items()
            if any((process.node, index) in self._unready for index in range(self.plan.shards))
        }
        for gateway in filter(is_gateway, self.plan.hosts):
            homes = self.homes_of(gateway)
            if not homes or homes & starting:
                periods.unsynced_ms[gateway] = now
            for worker in homes:
                self._attached_ms[gateway, worker] = now
        settles = 3 * self.plan.knobs.gateway_beat_ms + self.plan.knobs.resend_ms
        stuck = {
            name: not process.alive or process.inbox is not None
            for name, process in processes.items()
        }
        if self.plan.nodes:
            self._stopped_ms.update((name, now) for name, is_stuck in stuck.items() if is_stuck)
        for injected in self.nemesis.active:
            if injected.fault.kind is FaultKind.ZOMBIE:
                # Each peer reaches only one of the two incarnations.
                stuck.update(dict.fromkeys(injected.fault.where, True))
        for one in self.plan.hosts:
            for worker in filter(is_worker, self.plan.hosts):
                pair = (one, worker)
                separated = (
                    one != worker
                    and self.world.is_listed(one)
                    and self.world.is_listed(worker)
                    and (
                        stuck[one]
                        or stuck[worker]
                        or network.is_impaired(one, worker)
                        or network.is_impaired(worker, one)
                        or (
                            pair in periods.separated_since_ms
                            and is_gateway(one)
                            and not self._gets_reports_of(worker, one)
                        )
                    )
                )
                if separated:
                    # The separation may have begun right after the last observation.
                    since = periods.separated_since_ms.setdefault(pair, self._observed_ms)
                    self._joined_ms.pop(pair, None)
                    # Only a worker that the gateway was attached to can end its sessions.
                    last_ms = self._attached_ms.get(pair, NEVER)
                    if now - since >= limit and last_ms >= since - PROPAGATION_MS:
                        periods.given_up_by.setdefault(one, set()).add(worker)
                elif (
                    pair in periods.separated_since_ms
                    and now - self._joined_ms.setdefault(pair, now) >= settles
                ):
                    del periods.separated_since_ms[pair], self._joined_ms[pair]
        self._note_given_up(now)

    def _note_given_up(self, now: int) -> None:
        """Update `given_up_by`. A worker sends its tombstones once it reaches its peers again."""
        periods = self.periods
        separated = {name for pair in periods.separated_since_ms for name in pair}
        for gateway, given_up_by in periods.given_up_by.items():
            if given_up_by:
                periods.given_up_ms[gateway] = now
                given_up_by.intersection_update(separated)

    def _gets_reports_of(self, worker: NodeName, gateway: NodeName) -> bool:
        """Return whether a worker receives liveness reports from all homes of a gateway.

        A gateway that has failed over sends nothing to its former home, even if a staged heal has
        restored that link.
        """
        homes = self.homes_of(gateway) - {worker}
        return not any((home, worker) in self.periods.separated_since_ms for home in homes)

    def homes_of(self, gateway: NodeName) -> set[NodeName]:
        """Return the workers that a gateway is attached to."""
        if self._homes_ms != self.now_ms:
            self._homes, self._homes_ms = {}, self.now_ms
        homes = self._homes.get(gateway)
        if homes is None:
            machine = self.world.processes[gateway].machine
            attached = [] if isinstance(machine, WorkerMachine) else machine.inspect().attachments
            homes = {name_of(one.node) for one in attached if one.node is not None}
            self._homes[gateway] = homes
        return homes


# Answer rates and latencies in calm periods and on each side of a partition (I16).

_BY_GATEWAYS: Final = "operations"
_BY_REPLICAS: Final = "choices"


@dataclass(slots=True)
class Availability:
    """Classifies each operation at the first step after its request.

    An operation is classified by how many workers of the zone its gateway could reach, in both
    directions, at the time of the request. Operations that a gateway answers itself (rooms, status,
    meta) are counted separately from intents, which a replica must acknowledge. An operation is
    excluded if the device was down before the answer, because it was neither answered nor refused.
    """

    scene: Scene
    #: {device number: how many of its operations are classified}.
    _classified: dict[int, int] = field(default_factory=dict)
    _sides: list[tuple[Op, Side]] = field(default_factory=list)

    def observe(self) -> None:
        """Classify new operations. Call once per step, after `Scene.observe`."""
        for device in self.scene.history.devices:
            classified = self._classified.get(device.number, 0)
            if classified < len(device.ops):
                self._classified[device.number] = len(device.ops)
                for op in device.ops[classified:]:
                    self._sides.append((op, self._side(device, op)))

    def tallies(self) -> Tallies:
        """Return the tallies of all uninterrupted operations."""
        found: Tallies = {}
        for op, side in self._sides:
            if op.was_interrupted:
                continue
            what = _BY_REPLICAS if isinstance(op.message, Intent) else _BY_GATEWAYS
            found.setdefault(what, {}).setdefault(side, Tally(times={})).add(op)
        return found

    def _side(self, device: Device, op: Op) -> Side:
        if self.scene.calm_ms:
            return Side.CALM
        gateway = self.scene.gateway_of(device)
        if gateway is None:
            return Side.NONE
        workers = [
            name
            for name in self.scene.hosts
            if is_worker(name) and zone_of(name) == zone_of(gateway)
        ]
        reachable = [name for name in workers if self._can_reach(gateway, name)]
        shard = self.scene.shard_of(f"default/user:{device.persona.user}")
        if not any(
            isinstance(machine := self.scene.world.processes[name].machine, WorkerMachine)
            and (not isinstance(op.message, Intent) or machine.replica(shard) is not None)
            for name in reachable
        ):
            return Side.NONE
        return Side.MOST if 2 * len(reachable) > len(workers) else Side.FEW

    def _can_reach(self, gateway: NodeName, worker: NodeName) -> bool:
        world = self.scene.world
        if world.network.is_cut(gateway, worker) or world.network.is_cut(worker, gateway):
            return False
        if any(
            {gateway, worker} & set(injected.fault.where)
            for injected in self.scene.nemesis.active
            if injected.fault.kind is FaultKind.ZOMBIE
        ):
            return False  # The gateway may be linked to either incarnation.
        processes = [world.processes[name] for name in (gateway, worker)]
        return all(process.alive and process.inbox is None for process in processes)
