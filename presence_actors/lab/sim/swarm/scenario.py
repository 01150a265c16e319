"""Plays a plan in two phases, and lists all checkers by invariant.

In the first phase, faults and users follow the plan, and the checkers run at every step. In the
second, a core of processes is healed, the rest stay broken, and users stop acting. After
`RunPlan.quiet_ms` the core's state must match the ground truth exactly.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from presence_actors.config import FOREVER_MS
from presence_actors.core.gateway import GatewayMachine
from presence_actors.lab.sim.cluster.network import Cut, TrafficMeter
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.nemesis import Nemesis
from presence_actors.lab.sim.plan import Change, FaultKind, RunPlan
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.swarm import command_checks, end_checks, replica_checks, watcher_checks
from presence_actors.lab.sim.swarm.command_checks import CommandCheckState
from presence_actors.lab.sim.swarm.replica_checks import DiskCheckState, ReplicaCheckState
from presence_actors.lab.sim.swarm.scene import STEP_MS, Availability, Scene
from presence_actors.lab.sim.swarm.watcher_checks import EventCheckState
from presence_actors.lab.sim.swarm.workload import AppServer, Workload
from presence_actors.lab.sim.verdict import Tallies, Violation

__all__ = ["Swarm"]


_MESSAGES_MAX: Final = 5
#: A gateway that was sick is ready this long after its probation.
_READY_MS: Final = 5_000


#: An invariant, and one of its checkers with its arguments.
_Check = tuple[str, partial[Iterator[str]]]


class Swarm(Scenario):
    """Random users and faults, and checkers that see the inside of every process."""

    def __init__(self, plan: RunPlan) -> None:
        late = [name for one in plan.faults if one.kind is FaultKind.LATE for name in one.where]
        config = plan.config()
        if plan.lost or plan.dead:
            # The core is checked whatever its size, so it must serve without the rest.
            config = replace(config, knobs=replace(config.knobs, lease_ms=FOREVER_MS))
        world = World(config, seed=plan.seed, zones=tuple(plan.zones), late=late, disks=plan.disks)
        world.input_ms *= 1 + plan.seed % 4  # Otherwise so few users would rarely cause a batch.
        super().__init__(plan, world)
        self.nemesis = Nemesis(world, self.log)
        self.workload = Workload(world, plan, self.history)
        self.app = AppServer(world, plan, self.history)
        self.scene = Scene(plan, world, self.history, self.nemesis, self.app)
        self.checkers = Checkers(self.scene)
        self.availability = Availability(self.scene)

    def steps(self) -> Iterator[int]:
        """Play the faults and changes, then heal the core and let it converge."""
        self.workload.begin()
        self.app.begin()
        self.nemesis.schedule(self.plan.faults)
        for change in self.plan.changes:
            self.world.after(change.at_ms, partial(self._change, change))
        yield from self._until(self.plan.span_ms)
        if self.plan.changes:
            yield from self._finish_changes()
        yield from self._sync_core()
        self._heal()
        yield from self._rest()

    def check_step(self) -> Violation | None:
        """Observe the world, and run the checkers of each step."""
        self.scene.observe()
        self.availability.observe()
        return self.checkers.step()

    def check_end(self) -> Violation | None:
        """Run the final checkers."""
        return self.checkers.end()

    def effects(self) -> list[tuple[str, int]]:
        """Return those of the nemesis."""
        return self.nemesis.effects()

    def cases(self) -> dict[str, int]:
        """Return the cases of the checkers."""
        return self.checkers.by_invariant

    def operations(self) -> Tallies:
        """Return the tallies for each side of a partition."""
        return self.availability.tallies()

    def _until(self, end_ms: int) -> Iterator[int]:
        while self.world.elapsed_ms < end_ms:
            yield min(STEP_MS, end_ms - self.world.elapsed_ms)

    def _rest(self) -> Iterator[int]:
        """Let the core converge. As in the promise, a sick gateway's fault ends once it is steady.

        If that takes longer than promised, the run ends there, and I23 fails.
        """
        world, plan = self.world, self.plan
        steady_ms = world.elapsed_ms + 2 * plan.knobs.relapse_ms + _READY_MS
        end_ms = world.elapsed_ms + plan.quiet_ms
        while world.elapsed_ms < end_ms:
            yield min(STEP_MS, end_ms - world.elapsed_ms)
            core = (world.processes[name].machine for name in self.scene.core)
            if any(isinstance(one, GatewayMachine) and one.unready == "unsteady" for one in core):
                if world.elapsed_ms > steady_ms:
                    return
                end_ms = world.elapsed_ms + plan.quiet_ms

    def _change(self, change: Change) -> None:
        self.log(f"! {change}")
        rollout = self.world.rollout(change.zone)
        rollout.scale(workers=change.workers, gateways=change.gateways, replicas=change.replicas)
        if change.restarts:
            rollout.restart()

    def _finish_changes(self) -> Iterator[int]:
        """End the faults, and give each process the time for a drain and a restart."""
        self._end_faults()
        end_ms = self.world.elapsed_ms + len(self.plan.hosts) * self.plan.quiet_ms
        while self.world.elapsed_ms < end_ms and self._is_changing():
            if self.nemesis.injected:  # Crashes may have taken all files of a shard.
                self.world.open_shards()
            yield STEP_MS

    def _is_changing(self) -> bool:
        return any(one.step is not None for one in self.world.rollouts.values())

    def _sync_core(self) -> Iterator[int]:
        """End the faults and let the core sync, or the heal could remove its only source."""
        self._end_faults()
        end_ms = self.world.elapsed_ms + self.plan.quiet_ms
        while self.world.elapsed_ms < end_ms and not self.scene.has_ready_core():
            self.world.open_shards()
            yield STEP_MS

    def _end_faults(self) -> None:
        self.nemesis.heal()
        self.world.network.heal()
        self.world.relink(*self.plan.hosts)
        meter = self.world.network.meter = TrafficMeter(frozenset(self.plan.core))
        meter.note_stored(self.scene.replicas(core=True))

    def _heal(self) -> None:
        world, plan = self.world, self.plan
        for name in plan.dead:
            if world.processes[name].alive:
                world.kill(name, restart_after_ms=None)
        rest = Cut()
        pairs = [(one, other) for one in plan.lost for other in plan.core]
        world.network.impair(rest, [*pairs, *((other, one) for one, other in pairs)])
        world.relink(*plan.core)
        self.workload.quiesce()
        self.app.quiesce()
        self.scene.healed_ms = world.elapsed_ms
        losses = f"; dead: {', '.join(plan.dead)}" if plan.dead else ""
        losses += f"; cut off: {', '.join(plan.lost)}" if plan.lost else ""
        self.log(f"! the core heals{losses}")


@dataclass(slots=True)
class Checkers:
    """Runs the checkers of one run and keeps their state."""

    scene: Scene
    replicas: ReplicaCheckState = field(default_factory=ReplicaCheckState)
    readers: EventCheckState = field(default_factory=EventCheckState)
    commands: CommandCheckState = field(default_factory=CommandCheckState)
    disks: DiskCheckState = field(default_factory=DiskCheckState)
    #: {invariant: how often one of its checkers had something to evaluate}.
    by_invariant: dict[str, int] = field(default_factory=dict)
    #: The same count by checker name, because one of an invariant's checkers may always be idle.
    by_checker: dict[str, int] = field(default_factory=dict)

    def step(self) -> Violation | None:
        """Run the per-step checkers, and return the first violation, if any."""
        watcher_checks.read_events(self.scene, self.readers)
        found = self._first(self._step_checks())
        watcher_checks.apply_events(self.scene, self.readers)
        return found or self._first(self._view_checks())

    def end(self) -> Violation | None:
        """Run the final checkers, and return the first violation, if any."""
        checks = list(self._end_checks())
        # Final checkers scan the whole state, so each counts as evaluated.
        for invariant, check in checks:
            self._note_evaluated(invariant, check.func.__name__)
        return self._first(checks)

    def _step_checks(self) -> Iterator[_Check]:
        scene, replicas, readers = self.scene, self.replicas, self.readers
        yield "I1", partial(replica_checks.i1_equal_vectors_mean_equal_rows, scene, replicas)
        yield "I3", partial(replica_checks.i3_a_stamp_names_one_value, scene, replicas)
        yield "I12", partial(replica_checks.i12_no_two_updates_share_a_dot, scene, replicas)
        yield "I5", partial(replica_checks.i5_goodbye_is_final, scene, replicas)
        yield "I11", partial(replica_checks.i11_no_stamp_beyond_the_bound, scene, replicas)
        yield "I6", partial(watcher_checks.i6_readers_never_go_back, scene, readers)
        yield "I7", partial(watcher_checks.i7_leaves_are_justified, scene, readers)
        yield "I8", partial(watcher_checks.i8_departed_users_disappear, scene, readers)
        yield "I10", partial(watcher_checks.i10_no_duplicate_events, scene, readers)
        yield "I13", partial(watcher_checks.i13_no_offline_from_unsynced_replicas, scene, readers)
        yield "I16", partial(watcher_checks.i16_operations_are_answered_in_time, scene, readers)
        yield "I18", partial(watcher_checks.i18_no_events_for_invisible_users, scene, readers)
        yield "I2", partial(end_checks.i2_the_core_agrees_soon, scene)
        yield "I14", partial(replica_checks.i14_tombstones_are_dropped, scene)
        if scene.plan.app is not None:
            yield "I7", partial(command_checks.i7_kicks_spare_later_sessions, scene, self.commands)
            yield "I7", partial(command_checks.i7_http_sessions_last_their_lease, scene, readers)
            yield "I8", partial(command_checks.i8_http_sessions_expire, scene)
            yield "I5", partial(command_checks.i5_kicks_take_effect_soon, scene)
            yield "webhooks", partial(command_checks.webhooks_match_presence, scene)
            yield "webhooks", partial(command_checks.webhooks_match_status, scene)
        if scene.plan.disks:
            yield "disks", partial(replica_checks.intents_are_saved_in_time, scene, self.disks)
            yield "disks", partial(replica_checks.synced_replicas_have_all_files, scene, self.disks)
        if scene.plan.changes:
            yield "changes", partial(end_checks.changes_cause_no_doubt, scene)

    def _view_checks(self) -> Iterator[_Check]:
        """Yield the checks that need the events of this step applied."""
        scene, readers = self.scene, self.readers
        yield "I4", partial(watcher_checks.i4_rooms_match_ground_truth, scene, readers)
        yield "I4", partial(watcher_checks.i4_statuses_match_ground_truth, scene)
        yield "I8", partial(watcher_checks.i8_expired_sessions_leave_rooms, scene, readers)
        yield "I10", partial(watcher_checks.i10_events_match_local_state, scene, readers)

    def _end_checks(self) -> Iterator[_Check]:
        scene = self.scene
        if scene.plan.changes:
            yield "changes", partial(end_checks.changes_are_complete, scene)
        yield "I23", partial(end_checks.i23_the_core_serves, scene)
        yield "I2", partial(end_checks.i2_the_core_agrees, scene)
        yield "I9", partial(end_checks.i9_present_devices_have_entries, scene)
        yield "I4", partial(end_checks.i4_nothing_acknowledged_is_lost, scene)
        yield "I4", partial(end_checks.i4_statuses_match_replicas, scene)
        yield "I5", partial(end_checks.i5_no_entry_after_leaving, scene)
        yield "I8", partial(end_checks.i8_no_ghost_is_left, scene)
        yield "I8", partial(end_checks.i8_last_seen_matches_departure, scene)
        yield "I18", partial(end_checks.i18_invisible_users_look_offline, scene)
        yield "I7", partial(end_checks.i7_watchers_see_present_devices, scene)
        yield "I16", partial(end_checks.i16_nothing_waits, scene)
        yield "I14", partial(replica_checks.i14_unused_state_is_released, scene)
        if scene.plan.app is not None:
            yield "I5", partial(command_checks.i5_kicked_sessions_are_ended, scene)
            yield "webhooks", partial(command_checks.webhooks_converge, scene)
            yield "webhooks", partial(command_checks.webhooks_end_without_marks, scene)
        if scene.plan.disks:
            yield "disks", partial(replica_checks.files_match_replicas, scene)
        meter = scene.world.network.meter
        if meter is not None:
            yield "I17", partial(replica_checks.i17_repair_traffic_is_bounded, meter)
            yield "I21", partial(replica_checks.i21_the_cluster_settles, scene, meter)

    def _first(self, checks: Iterable[_Check]) -> Violation | None:
        for invariant, check in checks:
            before = self.scene.evaluated
            messages = [what for what, _ in zip(check(), range(_MESSAGES_MAX), strict=False)]
            if self.scene.evaluated > before:
                self._note_evaluated(invariant, check.func.__name__)
            if messages:
                return Violation(invariant=invariant, at_ms=self.scene.now_ms, what=messages)
        return None

    def _note_evaluated(self, invariant: str, checker: str) -> None:
        self.by_invariant[invariant] = self.by_invariant.get(invariant, 0) + 1
        self.by_checker[checker] = self.by_checker.get(checker, 0) + 1
