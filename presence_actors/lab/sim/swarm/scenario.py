"""Lists all checkers by invariant, and runs them until the first violation.

A checker is a function that yields one message per violation. Some run at every step, others once
the healed core has had time to converge. docs/internals/simulator.md explains why the remaining
invariants are not checked here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec

from presence_actors.lab.sim.swarm import (
    command_checks,
    end_checks,
    replica_checks,
    subscriber_view_checks,
    watcher_checks,
)
from presence_actors.lab.sim.swarm import end_checks as change_checks
from presence_actors.lab.sim.swarm import replica_checks as cost_checks
from presence_actors.lab.sim.swarm import replica_checks as disk_checks
from presence_actors.lab.sim.swarm.command_checks import CommandCheckState
from presence_actors.lab.sim.swarm.replica_checks import DiskCheckState, ReplicaCheckState
from presence_actors.lab.sim.swarm.scene import Scene
from presence_actors.lab.sim.swarm.watcher_checks import EventCheckState, ReachabilityCheckState

__all__ = ["COLUMNS", "Checkers", "Violation"]

#: {column of the fault matrix: its invariants}.
COLUMNS: Final[dict[str, tuple[str, ...]]] = {
    "I1-3": ("I1", "I2", "I3"),
    "I4-6": ("I4", "I5", "I6"),
    "I7-9": ("I7", "I8", "I9"),
    "I10": ("I10",),
    "I11-13": ("I11", "I12", "I13"),
    "I14-15": ("I14",),
    "I16-17": ("I16", "I17"),
    "I21-23": ("I21", "I23"),
}

_MESSAGES_MAX: Final = 5


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """A violated invariant, with the time and the checker's messages."""

    invariant: str
    at_ms: int
    what: list[str]

    def __str__(self) -> str:
        return f"{self.invariant} at {self.at_ms} ms: " + "\n    ".join(self.what)


@dataclass(slots=True)
class Checkers:
    """Runs the checkers of one run and keeps their state."""

    scene: Scene
    replicas: ReplicaCheckState = field(default_factory=ReplicaCheckState)
    readers: EventCheckState = field(default_factory=EventCheckState)
    commands: CommandCheckState = field(default_factory=CommandCheckState)
    reach: ReachabilityCheckState = field(default_factory=ReachabilityCheckState)
    disks: DiskCheckState = field(default_factory=DiskCheckState)
    #: {invariant: how often one of its checkers had something to evaluate}.
    by_invariant: dict[str, int] = field(default_factory=dict)
    #: The same count by checker name, because one of an invariant's checkers may always be idle.
    by_checker: dict[str, int] = field(default_factory=dict)

    def step(self) -> Violation | None:
        """Run the per-step checkers, and return the first violation, if any."""
        scene, replicas, readers = self.scene, self.replicas, self.readers
        watcher_checks.read_events(scene, readers)
        at_replicas: list[tuple[str, Callable[[Scene, ReplicaCheckState], Iterator[str]]]] = [
            ("I1", replica_checks.i1_equal_vectors_mean_equal_rows),
            ("I3", replica_checks.i3_a_stamp_names_one_value),
            ("I12", replica_checks.i12_no_two_updates_share_a_dot),
            ("I5", replica_checks.i5_goodbye_is_final),
            ("I11", replica_checks.i11_no_stamp_beyond_the_bound),
        ]
        at_readers: list[tuple[str, Callable[[Scene, EventCheckState], Iterator[str]]]] = [
            ("I6", watcher_checks.i6_readers_never_go_back),
            ("I7", watcher_checks.i7_leaves_are_justified),
            ("I8", watcher_checks.i8_departed_users_disappear),
            ("I10", watcher_checks.i10_no_duplicate_events),
            ("I13", watcher_checks.i13_no_offline_from_unsynced_replicas),
            ("I16", watcher_checks.i16_operations_are_answered_in_time),
            ("I18", watcher_checks.i18_no_events_for_invisible_users),
        ]
        found = self._first(
            [
                *((name, partial(check, scene, replicas)) for name, check in at_replicas),
                *((name, partial(check, scene, readers)) for name, check in at_readers),
                (
                    "I7",
                    partial(
                        watcher_checks.i7_connected_users_are_reachable,
                        scene,
                        self.reach,
                    ),
                ),
                (
                    "I8",
                    partial(watcher_checks.i8_partitions_are_reported, scene, self.reach),
                ),
                ("I2", partial(end_checks.i2_the_core_agrees_soon, scene)),
                ("I14", partial(cost_checks.i14_tombstones_are_dropped, scene)),
                *self._app_server_checks(),
                *self._disk_checks(),
                *self._change_checks(),
            ]
        )
        watcher_checks.apply_events(scene, readers)
        return found or self._first(
            [
                ("I4", partial(subscriber_view_checks.i4_rooms_match_ground_truth, scene, readers)),
                ("I4", partial(subscriber_view_checks.i4_statuses_match_ground_truth, scene)),
                (
                    "I8",
                    partial(subscriber_view_checks.i8_expired_sessions_leave_rooms, scene, readers),
                ),
                (
                    "I10",
                    partial(subscriber_view_checks.i10_events_match_local_state, scene, readers),
                ),
            ]
        )

    def _app_server_checks(self) -> Iterator[tuple[str, Callable[[], Iterator[str]]]]:
        scene = self.scene
        if scene.plan.app is not None:
            spared = command_checks.i7_kicks_spare_later_sessions
            yield "I7", partial(spared, scene, self.commands)
            yield (
                "I7",
                partial(command_checks.i7_http_sessions_last_their_lease, scene, self.readers),
            )
            yield "I8", partial(command_checks.i8_http_sessions_expire, scene)
            yield "I5", partial(command_checks.i5_kicks_take_effect_soon, scene)
            yield "webhooks", partial(command_checks.webhooks_match_presence, scene)
            yield "webhooks", partial(command_checks.webhooks_match_status, scene)

    def _disk_checks(self) -> Iterator[tuple[str, Callable[[], Iterator[str]]]]:
        scene = self.scene
        if scene.plan.disks:
            yield "disks", partial(disk_checks.intents_are_saved_in_time, scene, self.disks)
            yield "disks", partial(disk_checks.synced_replicas_have_all_files, scene, self.disks)

    def _change_checks(self) -> Iterator[tuple[str, Callable[[], Iterator[str]]]]:
        if self.scene.plan.changes:
            yield "changes", partial(change_checks.changes_cause_no_doubt, self.scene)

    def end(self) -> Violation | None:
        """Run the final checkers, and return the first violation, if any."""
        checks: list[tuple[str, Callable[[Scene], Iterator[str]]]] = [
            ("I23", end_checks.i23_the_core_serves),
            ("I2", end_checks.i2_the_core_agrees),
            ("I9", end_checks.i9_present_devices_have_entries),
            ("I4", end_checks.i4_nothing_acknowledged_is_lost),
            ("I4", end_checks.i4_statuses_match_replicas),
            ("I5", end_checks.i5_no_entry_after_leaving),
            ("I8", end_checks.i8_no_ghost_is_left),
            ("I8", end_checks.i8_last_seen_matches_departure),
            ("I18", end_checks.i18_invisible_users_look_offline),
            ("I7", end_checks.i7_watchers_see_present_devices),
            ("I16", end_checks.i16_nothing_waits),
            ("I14", cost_checks.i14_unused_state_is_released),
        ]
        at_end = [(name, partial(check, self.scene)) for name, check in checks]
        if self.scene.plan.app is not None:
            at_end.append(("I5", partial(command_checks.i5_kicked_sessions_are_ended, self.scene)))
            truth = command_checks.webhooks_converge
            at_end.append(("webhooks", partial(truth, self.scene)))
        if self.scene.plan.disks:
            at_end.append(("disks", partial(disk_checks.files_match_replicas, self.scene)))
        if self.scene.plan.changes:
            at_end.insert(0, ("changes", partial(change_checks.changes_are_complete, self.scene)))
        meter = self.scene.world.network.meter
        if meter is not None:
            at_end.append(("I17", partial(cost_checks.i17_repair_traffic_is_bounded, meter)))
            at_end.append(("I21", partial(cost_checks.i21_the_cluster_settles, self.scene, meter)))
        # Final checkers scan the whole state, so each counts as evaluated.
        for name, check in at_end:
            self._note_evaluated(name, check)
        return self._first(at_end)

    def _first(self, checks: Iterable[tuple[str, Callable[[], Iterator[str]]]]) -> Violation | None:
        for name, check in checks:
            before = self.scene.evaluated
            messages = [what for what, _ in zip(check(), range(_MESSAGES_MAX), strict=False)]
            if self.scene.evaluated > before:
                self._note_evaluated(name, check)
            if messages:
                return Violation(invariant=name, at_ms=self.scene.now_ms, what=messages)
        return None

    def _note_evaluated(self, invariant: str, check: Callable[[], Iterator[str]]) -> None:
        self.by_invariant[invariant] = self.by_invariant.get(invariant, 0) + 1
        checker = str(getattr(check, "func", check).__name__)
        self.by_checker[checker] = self.by_checker.get(checker, 0) + 1
