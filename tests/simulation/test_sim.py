"""What the seeds of `presence sim` draw, and that a run finds, repeats and shrinks a failure."""

from functools import cache
from itertools import combinations

import pytest
from msgspec.structs import replace

from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.values import LeaveReason
from presence_actors.lab.sim.cuts import TOPOLOGIES
from presence_actors.lab.sim.draw import BRIEF, SCENARIOS, Options, draw_plan
from presence_actors.lab.sim.plan import Behaviour, ends_ms, machines_of
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.seeds import run_seed
from presence_actors.lab.sim.shrink import shrink
from tests.long_runs import seeds

pytestmark = pytest.mark.simulation


@cache
def plans(scenario="swarm", count=300):
    return [draw_plan(seed, Options(scenario)) for seed in range(count)]


def verbs(drawn):
    return {line.verb for plan in drawn for line in plan.schedule}


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(0, fresh=10))
def test_no_rule_is_broken_in_a_drawn_plan(seed):
    """Guarantee G1."""
    assert run_seed(seed, Options()).violation is None


def test_plans_have_every_fault_behaviour_and_size():
    real = {"cut", "cut-gateway", "delay", "loss", "pause", "power-off", "clock", "overload"}
    real |= {"kill", "kill-gateway", "kill-worker", "join", "drain"}
    unreal = {"corrupt", "duplicate", "reorder", "poison", "garbage", "cut-devices", "upgrade"}
    assert (verbs(plans("promise")), verbs(plans()) - real) == (real, unreal)
    assert {persona.behaviour for plan in plans() for persona in plan.people} == {*Behaviour}
    assert {plan.workers for plan in plans()} >= {2, 3, 4, 5, 8}
    assert {(plan.nodes, plan.guests > 0, plan.knobs.pulse_ms > 0) for plan in plans()} == {
        (a, b, c) for a in (True, False) for b in (True, False) for c in (True, False)
    }


def test_most_plans_strike_the_head_and_have_faults_that_overlap_or_follow_at_once():
    def strikes_head(plan):
        machines = machines_of(plan)
        named = (min(line.groups, key=len) for line in plan.schedule)
        return any(machines[site].endswith("/w0") for sites in named for site in sites)

    def is_dense(plan):
        pairs = combinations(plan.schedule, 2)
        return any(second.at_ms < ends_ms(first) + 10_000 for first, second in pairs)

    assert sum(map(strikes_head, plans("promise"))) > 0.7 * 300
    assert sum(map(is_dense, plans("promise"))) > 0.7 * 300


def test_some_cuts_outlast_the_horizon():
    brief = [plan for plan in plans(count=1_000) if plan.knobs.horizon_ms == BRIEF.horizon_ms]
    cuts = [line for plan in brief for line in plan.schedule if line.verb == "cut"]
    assert any(line.end_ms - line.at_ms > BRIEF.horizon_ms for line in cuts)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_each_scenario_draws_plans_with_its_faults(scenario):
    wanted = {"partition": "cut", "slow": "delay", "lossy": "corrupt", "storm": "cut-devices"}
    wanted |= {"changes": "upgrade", "clocks": "clock", "gateways": "kill-gateway"}
    drawn = plans(scenario, 20)
    assert all(bool(plan.schedule) == (scenario != "calm") for plan in drawn)
    assert scenario not in wanted or wanted[scenario] in verbs(drawn)
    assert scenario != "permissions" or all(plan.guests for plan in drawn)


@pytest.mark.parametrize(
    ("topology", "cut_links"),
    [*zip([*TOPOLOGIES, "islands(4)"], [8, 12, 4, 6, 8, 10, 2, 2, 4, 8, 12], strict=True)],
)
def test_each_topology_cuts_its_links(topology, cut_links):
    plan = draw_plan(0, Options("partition", topology))
    first = [line for line in plan.schedule if line.at_ms == plan.schedule[0].at_ms]
    assert len({link for line in first for link in line.links(len(machines_of(plan)))}) == cut_links


def test_a_smaller_plan_is_a_part_of_the_whole_one():
    whole = next(plan for plan in plans() if len(plan.schedule) > 2)
    part = draw_plan(whole.seed, Options(faults=(0, 2), people=4))
    assert [line.text for line in part.schedule] == [whole.schedule[at].text for at in (0, 2)]
    assert replace(part, schedule=[]) == replace(whole, schedule=[], people=whole.people[:4])


def test_faults_keep_coming_for_as_long_as_asked():
    plan = draw_plan(0, Options("partition", span_ms=900_000))
    assert 700_000 < max(map(ends_ms, plan.schedule)) <= 900_000


@pytest.mark.long
def test_a_bug_is_found_by_a_seed_that_repeats_and_shrinks(monkeypatch):
    def end_at_once(registry, session, *_):
        registry.end(session, LeaveReason.TIMEOUT)

    monkeypatch.setattr(SessionRegistry, "start_grace", end_at_once)
    plan = draw_plan(0, Options("storm"))
    verdict = Scenario(plan).execute()
    assert verdict.violation is not None
    assert Scenario(plan).execute() == verdict
    small = shrink(plan, verdict.violation, also_users=True)
    assert Scenario(small).execute().violation.invariant == verdict.violation.invariant
    assert len(small.schedule) < len(plan.schedule)
    assert len(small.people) < len(plan.people)


def test_an_exception_in_a_machine_is_a_violation(monkeypatch):
    """The exception becomes a verdict with a traceback, so a batch of seeds can continue."""
    monkeypatch.setattr(ReplicaMachine, "_on_operations", lambda *_: 1 / 0)
    violation = run_seed(0, Options("calm", people=2)).violation
    assert violation.invariant == "no machine raises"
    assert "ZeroDivisionError" in str(violation)
