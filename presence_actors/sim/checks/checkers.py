"""All checkers by the invariant that each holds, and the violation that stops a run.

A checker is a function that yields a sentence for everything that is wrong. Some look at each step,
some once the healed core has had its time. Why the other invariants are not among them stands in
docs/testing.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec

from presence_actors.sim.checks import (
    command_checks,
    cost_checks,
    end_checks,
    event_checks,
    reachability_checks,
    replica_checks,
    subscriber_view_checks,
)
from presence_actors.sim.checks.command_checks import ActMemory
from presence_actors.sim.checks.event_checks import ReaderMemory
from presence_actors.sim.checks.reachability_checks import ReachMemory
from presence_actors.sim.checks.replica_checks import ReplicaMemory
from presence_actors.sim.scene import Scene

__all__ = ["COLUMNS", "Checkers", "Violation"]

#: The columns of the fault matrix, by the invariants in them.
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

_WRONG_MAX: Final = 5


class Violation(msgspec.Struct, frozen=True, kw_only=True):
    """A promise that was broken: which, when, and what is wrong."""

    invariant: str
    at_ms: int
    what: list[str]

    def __str__(self) -> str:
        return f"{self.invariant} at {self.at_ms} ms: " + "\n    ".join(self.what)


@dataclass(slots=True)
class Checkers:
    """The checkers of one run, with what they remember."""

    scene: Scene
    replicas: ReplicaMemory = field(default_factory=ReplicaMemory)
    readers: ReaderMemory = field(default_factory=ReaderMemory)
    acts: ActMemory = field(default_factory=ActMemory)
    reach: ReachMemory = field(default_factory=ReachMemory)
    #: {invariant: at how many steps there was something to judge by it}.
    looked: dict[str, int] = field(default_factory=dict)
    #: The same by the name of the checker: of two with one invariant one may never have any.
    judged_by: dict[str, int] = field(default_factory=dict)

    def step(self) -> Violation | None:
        """The first promise that is broken now."""
        scene, replicas, readers = self.scene, self.replicas, self.readers
        event_checks.read_news(scene, readers)
        at_replicas: list[tuple[str, Callable[[Scene, ReplicaMemory], Iterator[str]]]] = [
            ("I1", replica_checks.i1_equal_vectors_mean_equal_rows),
            ("I3", replica_checks.i3_a_stamp_names_one_value),
            ("I12", replica_checks.i12_no_two_updates_share_a_dot),
            ("I5", replica_checks.i5_who_said_goodbye_stays_gone),
            ("I11", replica_checks.i11_no_stamp_beyond_the_bound),
        ]
        at_readers: list[tuple[str, Callable[[Scene, ReaderMemory], Iterator[str]]]] = [
            ("I6", event_checks.i6_readers_never_go_back),
            ("I7", event_checks.i7_nobody_is_offline_who_is_there),
            ("I8", event_checks.i8_nobody_is_shown_long_after_going),
            ("I10", event_checks.i10_back_within_the_grace_is_no_event),
            ("I13", event_checks.i13_who_has_not_caught_up_says_nobody_is_offline),
            ("I16", event_checks.i16_operations_are_answered_in_time),
            ("I18", event_checks.i18_nobody_hears_of_the_invisible),
        ]
        found = self._first(
            [
                *((name, partial(check, scene, replicas)) for name, check in at_replicas),
                *((name, partial(check, scene, readers)) for name, check in at_readers),
                (
                    "I7",
                    partial(
                        reachability_checks.i7_nobody_is_in_doubt_who_can_be_heard,
                        scene,
                        self.reach,
                    ),
                ),
                (
                    "I8",
                    partial(
                        reachability_checks.i8_who_cannot_be_heard_is_in_doubt, scene, self.reach
                    ),
                ),
                ("I2", partial(end_checks.i2_the_core_agrees_soon, scene)),
                ("I14", partial(cost_checks.i14_ends_are_forgotten, scene)),
                *self._of_acts(),
            ]
        )
        event_checks.note_news(scene, readers)
        return found or self._first(
            [
                ("I4", partial(subscriber_view_checks.i4_rooms_show_what_is_so, scene, readers)),
                ("I4", partial(subscriber_view_checks.i4_users_show_what_is_so, scene)),
                (
                    "I8",
                    partial(subscriber_view_checks.i8_sessions_go_with_their_grace, scene, readers),
                ),
                ("I10", partial(subscriber_view_checks.i10_what_is_told_adds_up, scene, readers)),
            ]
        )

    def _of_acts(self) -> Iterator[tuple[str, Callable[[], Iterator[str]]]]:
        scene = self.scene
        if scene.plan.app is not None:
            spared = command_checks.i7_whoever_comes_after_a_kick_is_spared
            yield "I7", partial(spared, scene, self.acts)
            yield "I7", partial(command_checks.i7_who_posts_is_there, scene, self.readers)
            yield "I8", partial(command_checks.i8_who_posts_no_more_is_gone, scene)
            yield "I5", partial(command_checks.i5_who_is_kicked_goes_soon, scene)
            yield "webhooks", partial(command_checks.webhooks_tell_what_is_so, scene)
            yield "webhooks", partial(command_checks.webhooks_tell_what_is_shown, scene)

    def end(self) -> Violation | None:
        """The first promise that is broken after the healed core has had its time."""
        checks: list[tuple[str, Callable[[Scene], Iterator[str]]]] = [
            ("I23", end_checks.i23_the_core_serves),
            ("I2", end_checks.i2_the_core_agrees),
            ("I9", end_checks.i9_who_is_there_has_entries),
            ("I4", end_checks.i4_nothing_acknowledged_is_lost),
            ("I4", end_checks.i4_users_show_what_replicas_hold),
            ("I5", end_checks.i5_who_left_has_no_entry),
            ("I8", end_checks.i8_no_ghost_is_left),
            ("I8", end_checks.i8_who_went_was_last_seen_then),
            ("I18", end_checks.i18_the_invisible_are_hidden),
            ("I7", end_checks.i7_everybody_sees_who_is_there),
            ("I16", end_checks.i16_nothing_waits),
            ("I14", cost_checks.i14_nothing_is_kept_for_who_is_gone),
        ]
        at_end = [(name, partial(check, self.scene)) for name, check in checks]
        if self.scene.plan.app is not None:
            at_end.append(("I5", partial(command_checks.i5_who_was_kicked_is_gone, self.scene)))
            truth = command_checks.webhooks_end_with_the_truth
            at_end.append(("webhooks", partial(truth, self.scene)))
        meter = self.scene.world.network.meter
        if meter is not None:
            at_end.append(("I17", partial(cost_checks.i17_a_repair_costs_what_differs, meter)))
            at_end.append(("I21", partial(cost_checks.i21_the_storm_is_over, self.scene, meter)))
        # Here each looks at everything that there is.
        for name, check in at_end:
            self._note_judged(name, check)
        return self._first(at_end)

    def _first(self, checks: Iterable[tuple[str, Callable[[], Iterator[str]]]]) -> Violation | None:
        for name, check in checks:
            before = self.scene.judged
            wrong = [what for what, _ in zip(check(), range(_WRONG_MAX), strict=False)]
            if self.scene.judged > before:
                self._note_judged(name, check)
            if wrong:
                return Violation(invariant=name, at_ms=self.scene.now_ms, what=wrong)
        return None

    def _note_judged(self, invariant: str, check: Callable[[], Iterator[str]]) -> None:
        self.looked[invariant] = self.looked.get(invariant, 0) + 1
        checker = str(getattr(check, "func", check).__name__)
        self.judged_by[checker] = self.judged_by.get(checker, 0) + 1
