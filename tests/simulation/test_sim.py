"""Tests random runs of whole clusters, and that such runs detect a broken machine."""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import pytest
from msgspec.structs import replace

from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.values import LeaveReason
from presence_actors.lab.sim.command import read_seeds
from presence_actors.lab.sim.history import Gone
from presence_actors.lab.sim.partitions import TOPOLOGIES
from presence_actors.lab.sim.plan import (
    MATRIX,
    Behaviour,
    FaultKind,
    PlannedFault,
    matrix_rows,
    node_seats,
)
from presence_actors.lab.sim.plan_generator import (
    SCENARIOS,
    SPAN_MS_MIN,
    Options,
    _with_most_clocks_right,
    draw_plan,
)
from presence_actors.lab.sim.run import Run, run_seed
from presence_actors.lab.sim.shrink import shrink
from presence_actors.lab.sim.swarm import command_checks, end_checks, replica_checks, watcher_checks
from presence_actors.lab.sim.swarm.scenario import Swarm
from presence_actors.lab.sim.swarm.workload import has_app_server
from presence_actors.lab.sim.verdict import Outcome

if TYPE_CHECKING:
    from presence_actors.core.gateway.sessions.session import Session

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

REGRESSIONS = Path(__file__).with_name("regressions.txt")


# One seed runs apart and one as nodes. `make sim` adds fresh seeds and the regression seeds.
# The gate has a shorter run, in `test_a_seed_gives_one_trace_in_every_process`.
@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 0])
def test_no_invariant_is_violated_in_a_run(seed: int) -> None:
    """No checker reports a violation under the drawn faults."""
    verdict = run_seed(seed, Options())
    assert verdict.violation is None, f"presence sim --seed {seed}: {verdict.violation}"
    assert verdict.virtual_ms >= 300_000


@pytest.mark.long
@pytest.mark.parametrize(("seed", "nodes"), [(27, True), (83, True), (200856792, False)])
def test_a_node_with_the_right_time_accepts_no_stamp_from_the_future(seed, nodes) -> None:
    assert run_seed(seed, Options(nodes=nodes)).violation is None


@pytest.mark.long
def test_replicas_agree_though_workers_come_late_and_change_machines() -> None:
    verdict = run_seed(8, Options(scenario="moves"))
    assert verdict.violation is None, f"presence sim --scenario moves --seed 8: {verdict.violation}"
    assert set(verdict.faults) == {"late-start", "move"}


@pytest.mark.long
def test_every_checker_has_cases_to_evaluate() -> None:
    """A checker without cases to evaluate cannot detect anything.

    For example, if `bye` were recorded as `Gone.ENDED`, I5 would never check a departed device.
    """
    evaluated: dict[str, int] = {}
    for seed in (132, 110):
        swarm = Swarm(draw_plan(seed, Options(app=True)))
        assert Run(swarm).execute().violation is None
        evaluated |= swarm.checkers.by_checker
        assert {device.gone for device in swarm.history.devices} == {*Gone, None}
    # These have a case only when something is wrong or late. Broken worlds show that they report.
    evaluated |= {"i7_http_sessions_last_their_lease": 0, "i18_no_events_for_invisible_users": 0}
    modules = (command_checks, end_checks, replica_checks, watcher_checks)
    names = {name for module in modules for name in vars(module)}
    assert set(evaluated) == {name for name in names if re.match(r"(i\d+|webhooks)_", name)}


@pytest.fixture
def gateways_without_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    """Seed a bug: a session ends as soon as its connection is lost."""

    def linger(self: SessionRegistry, session: Session, *_: object) -> None:
        self.end(session, LeaveReason.TIMEOUT)

    monkeypatch.setattr(SessionRegistry, "start_grace", linger)


@pytest.mark.long
@pytest.mark.usefixtures("gateways_without_grace")
@pytest.mark.parametrize("nodes", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_bug_is_found_by_a_seed_that_repeats_and_shrinks(*, nodes: bool) -> None:
    """A failure is found, reproduced and minimised.

    ```
    gateway without a grace period --storm--> leave despite an immediate reconnect --> I7
    ```
    """
    options = Options(scenario="storm", span_ms=140_000, people=12, nodes=nodes)
    verdict = next(
        found for seed in range(20) if (found := run_seed(seed, options)).violation is not None
    )
    assert verdict.outcome is Outcome.INVALID
    assert verdict.violation is not None
    assert verdict.violation.invariant == "I7"
    assert run_seed(verdict.seed, options) == verdict
    smaller = shrink(verdict, options)
    again = run_seed(verdict.seed, smaller)
    assert again.violation is not None
    assert again.violation.invariant == "I7"
    before, after = draw_plan(verdict.seed, options), draw_plan(verdict.seed, smaller)
    assert len(after.faults) < len(before.faults)
    assert len(after.people) <= len(before.people)
    assert len(after.hosts) < len(before.hosts)


def test_an_exception_in_a_machine_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """The exception becomes a verdict with a traceback, so a batch of seeds can continue."""

    def stumble(self: ReplicaMachine, *_: object) -> None:
        raise ZeroDivisionError(self.shard)

    monkeypatch.setattr(ReplicaMachine, "_on_operations", stumble)
    verdict = run_seed(0, Options(scenario="calm", people=2))
    assert verdict.outcome is Outcome.INVALID
    assert verdict.violation is not None
    assert verdict.violation.invariant == "no machine raises"
    assert verdict.violation.what[-1] == "ZeroDivisionError: 0"
    assert any("in stumble" in line for line in verdict.violation.what)


@pytest.mark.long
def test_a_run_without_effective_faults_proves_nothing() -> None:
    """A reconnect storm without clients tests nothing, so the outcome is `unknown`."""
    plan = draw_plan(1, Options(scenario="calm"))
    idle = PlannedFault(kind=FaultKind.STORM, at_ms=1, span_ms=1, where=[plan.hosts[-1]])
    empty = msgspec.structs.replace(plan, faults=[idle], people=[])
    assert Run(Swarm(empty)).execute().outcome is Outcome.UNKNOWN
    assert Run(Swarm(msgspec.structs.replace(empty, faults=[]))).execute().outcome is Outcome.VALID


def test_each_run_crosses_its_leases_and_its_horizon() -> None:
    """All of them are short enough to expire within five minutes."""
    for seed in range(50):
        plan = draw_plan(seed)
        assert plan.span_ms + plan.quiet_ms == 300_000
        assert plan.knobs.horizon.retention_ms < 300_000
        plan.knobs.check()


def test_the_shortest_run_that_may_be_asked_for_has_time_for_faults() -> None:
    """The run also lasts exactly as long as requested."""
    for seed in range(200):
        plan = draw_plan(seed, Options(span_ms=SPAN_MS_MIN))
        assert plan.span_ms + plan.quiet_ms == SPAN_MS_MIN
        assert plan.faults


def test_each_kind_of_fault_is_drawn_and_has_a_row_of_the_matrix() -> None:
    drawn = {fault.kind for seed in range(120) for fault in draw_plan(seed).faults}
    assert drawn == set(FaultKind) == set(MATRIX)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_scenario_draws_its_own_faults_only(scenario: str) -> None:
    """`presence sim --scenario NAME` injects one family of faults."""
    options = Options(scenario=scenario)
    kinds = {fault.kind for seed in range(20) for fault in draw_plan(seed, options).faults}
    assert kinds <= set(SCENARIOS[scenario])
    assert bool(kinds) == bool(SCENARIOS[scenario])


@pytest.mark.parametrize(
    "fewer",
    [
        pytest.param(lambda options: replace(options, faults=(0, 2)), id="faults"),
        pytest.param(lambda options: replace(options, people=4), id="people"),
        pytest.param(lambda options: replace(options, hosts=len(draw_plan(3).hosts)), id="hosts"),
    ],
)
def test_a_smaller_plan_is_a_part_of_the_whole_one(fewer: Callable[[Options], Options]) -> None:
    """The remainder is unchanged. Otherwise shrinking would be a new search."""
    whole, part = draw_plan(3), draw_plan(3, fewer(Options()))
    assert all(fault in whole.faults for fault in part.faults)
    assert part.people == whole.people[: len(part.people)]
    assert part.knobs == whole.knobs


@pytest.mark.parametrize("seed", range(20))
def test_a_plan_with_fewer_hosts_does_not_use_the_removed_ones(seed: int) -> None:
    """No device or fault refers to a removed host, and the core keeps a worker and a gateway."""
    whole = draw_plan(seed)
    for count in range(2 * len(whole.zones), len(whole.hosts)):
        part = draw_plan(seed, Options(hosts=count))
        left = part.hosts
        assert len(left) <= count
        assert set(left) < set(whole.hosts)
        assert {name for persona in part.people for name in persona.gateways} <= set(left)
        assert all(persona.gateways for persona in part.people)
        assert {name for fault in part.faults for name in fault.where} <= set(left)
        assert {name for fault in part.faults for pair in fault.pairs for name in pair} <= set(left)
        assert {name[2] for name in part.core} == {"w", "g"}
        assert bool(part.config().nodes) == whole.nodes


def test_a_partition_beyond_the_horizon_is_drawn_and_counts_as_long_isolation() -> None:
    """Covers the matrix rows for a long partition and for permanent loss."""
    plans = [draw_plan(seed) for seed in range(120)]
    cuts = [
        fault.span_ms >= plan.knobs.horizon_ms
        for plan in plans
        for fault in plan.faults
        if fault.kind is FaultKind.CUT
    ]
    assert any(cuts)
    plan = next(plan for plan in plans if not plan.dead and not plan.lost)
    long = [(FaultKind.CUT, plan.knobs.horizon_ms)]
    assert matrix_rows(plan, long) == ["long isolation", "partition"]
    assert matrix_rows(plan, [(FaultKind.CUT, plan.knobs.horizon_ms - 1)]) == ["partition"]
    lost = msgspec.structs.replace(plan, lost=plan.hosts[-1:])
    assert "permanent loss, staged heal" in matrix_rows(lost, long)
    assert matrix_rows(lost, []) == []


def test_an_app_server_changes_nothing_else_of_a_plan() -> None:
    """The app server has its own random generator, and only some seeds have one."""
    for seed in range(40):
        drawn = draw_plan(seed)
        alone, beside = draw_plan(seed, Options(app=False)), draw_plan(seed, Options(app=True))
        assert alone.app is None
        assert beside.app is not None
        assert msgspec.structs.replace(beside, app=None) == alone
        assert drawn == (beside if has_app_server(seed) else alone)
    assert 5 < sum(map(has_app_server, range(40))) < 35


def test_workers_that_move_change_nothing_else_of_a_plan() -> None:
    """Apart from the moves, a seed with few shards draws the same plan with and without them."""
    for seed in range(40):
        moving = draw_plan(seed, Options(disks=False, pulse=False))
        if moving.shards > 2:
            continue
        still = draw_plan(seed, Options(scenario="still", nodes=moving.nodes))
        moves = moving.faults[len(still.faults) :]
        assert moves in ([], draw_plan(seed, Options(scenario="moves")).faults)
        assert msgspec.structs.replace(moving, faults=still.faults) == still
        assert moving.faults[: len(still.faults)] == _with_most_clocks_right(still, still.faults)


def test_disks_only_add_restarts_to_a_plan() -> None:
    added = set()
    for seed in range(20):
        without, plan = (draw_plan(seed, Options(disks=disks)) for disks in (False, True))
        assert plan.faults[: len(without.faults)] == without.faults
        assert msgspec.structs.replace(plan, faults=without.faults, disks=False) == without
        added.update(fault.kind.value for fault in plan.faults[len(without.faults) :])
    assert added == {"restart-with-disk", "restart-with-old-disk"}


def test_regression_seeds_of_plan_version_2_have_no_app_server() -> None:
    """Version 3 of plans differs from version 2 by the app server alone."""
    before = [2018, 2652, 2662]
    assert set(before) <= set(read_seeds(REGRESSIONS))
    assert not any(map(has_app_server, before))


def test_regression_seeds_keep_their_plans() -> None:
    """The digest covers the shape, users and faults of these seeds in version 4 of plans."""
    plans = [draw_plan(seed, Options(scenario="still")) for seed in range(40)]
    parts = [
        (plan.hosts, plan.shards, plan.people, [str(one) for one in plan.faults], plan.core)
        for plan in plans
    ]
    assert not any(plan.nodes for plan in plans)
    encoded = msgspec.json.encode(parts).replace(b',"visible_in":[]', b"")  # A later field.
    assert zlib.crc32(encoded) == 2_025_408_914


def test_both_forms_are_drawn_with_one_to_four_shards() -> None:
    plans = [draw_plan(seed) for seed in range(60)]
    assert sum(plan.nodes for plan in plans) == 30
    assert {(plan.nodes, plan.shards) for plan in plans} == {*product([True, False], range(1, 5))}
    assert all(bool(plan.config().nodes) == plan.nodes for plan in plans)


def test_faults_hit_whole_nodes_but_some_plans_cut_single_seats() -> None:
    """No partition comes between the seats of a node, and they fail only together."""
    of_processes = {*SCENARIOS["crash"], *SCENARIOS["clocks"], *SCENARIOS["moves"]}
    of_processes |= {FaultKind.ZOMBIE, FaultKind.PAUSE, FaultKind.GATEWAY_CRASH}
    cuts_whole_nodes = []
    for seed in range(60):
        plan = draw_plan(seed, Options(nodes=True))
        targets = [fault.where for fault in plan.faults if fault.kind in of_processes]
        for names in (*targets, plan.dead, plan.lost):
            assert {seat for name in names for seat in node_seats(name)} == set(names)
        if pairs := {pair for fault in plan.faults if fault.topology for pair in fault.pairs}:
            assert not any(other in node_seats(one) for one, other in pairs)
            whole = {both for pair in pairs for both in product(*map(node_seats, pair))}
            cuts_whole_nodes.append(pairs == whole)
    assert len(cuts_whole_nodes) / 2 < sum(cuts_whole_nodes) < len(cuts_whole_nodes)


@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_each_topology_can_be_drawn_for_three_nodes(topology: str) -> None:
    plan = draw_plan(0, Options(scenario="partition", topology=topology, nodes=True))
    assert plan.faults
    assert all(fault.pairs for fault in plan.faults)


def test_each_behaviour_is_drawn() -> None:
    drawn = {persona.behaviour for seed in range(60) for persona in draw_plan(seed).people}
    assert drawn == set(Behaviour)


def test_twins_write_at_different_gateways() -> None:
    """This lets a partition put one user on both sides."""
    twins = [
        [
            persona.gateways[0]
            for persona in draw_plan(seed).people
            if persona.behaviour is Behaviour.TWIN
        ]
        for seed in range(60)
    ]
    assert any(twins)
    assert all(
        one != other or len([name for name in draw_plan(seed).hosts if "/g" in name]) == 1
        for seed, pair in enumerate(twins)
        if pair
        for one, other in [pair]
    )


@pytest.mark.long
def test_a_visit_too_short_to_be_announced_need_not_move_last_seen() -> None:
    """The last device of user4 sends `bye` 9 ms after it arrives."""
    verdict = run_seed(932, Options(scenario="moves", pulse=False))
    assert verdict.violation is None, verdict.violation
