"""Tests how the scene records calm periods and separations for the checkers."""

from __future__ import annotations

import msgspec
import pytest

from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeName, name_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.lab.sim.plan import is_worker
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.run import Run
from presence_actors.lab.sim.swarm.justified_leaves import reaches_all_workers

pytestmark = pytest.mark.simulation


def test_a_gateway_stays_separated_while_its_new_home_is_partitioned() -> None:
    """A working link to a gateway does not mean that a worker receives messages from it.

    gateway --x-- worker A, worker B --x-- A          the gateway fails over to B
    gateway ----- worker A, worker B --x-- A          it stays there; A still receives nothing
    gateway ----- worker A, worker B ----- A          A receives B's reports

    A must end the gateway's sessions after `unreachable_ms_max`, which is not a violation.
    """
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway, before = NodeName("a/g0"), _homes(run, NodeName("a/g0"))
    others = [name for name in run.plan.hosts if is_worker(name) and name not in before]
    (old,) = before
    assert others
    run.world.cut([gateway, *others], [old])
    _pass(run, 4_000)
    (turned_to,) = _homes(run, gateway)
    assert turned_to in others
    separated = run.scene.periods.separated_since_ms
    since = separated[(gateway, old)]

    run.world.heal_between([gateway], [old])
    _pass(run, 10_000)
    assert _homes(run, gateway) == {turned_to}
    assert separated[(gateway, old)] == since

    run.world.heal()
    _pass(run, 10_000)
    assert (gateway, old) not in separated


def _pass(run: Run, span_ms: int) -> None:
    for _ in range(span_ms // 500):
        run.world.run(500)
        run.scene.observe()


def _homes(run: Run, gateway: NodeName) -> set[NodeName]:
    machine = run.world.processes[gateway].machine
    assert isinstance(machine, GatewayMachine)
    return {name_of(one.node) for one in machine.inspect().attachments if one.node is not None}


def test_a_replica_that_synced_and_died_within_one_step_counts_as_synced() -> None:
    """The replica was synced when it published between the two observations."""
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway, topic = NodeName("a/g0"), "default/user:nobody"
    (home,) = _homes(run, gateway)
    others = [name for name in run.plan.hosts if name not in (home, gateway)]
    run.world.cut([home, gateway], others)
    run.world.kill(home, restart_after_ms=100)
    _pass(run, 2_000)
    incarnation = run.world.processes[home].node
    assert run.scene.unready_source(gateway, topic, run.scene.now_ms) == incarnation
    run.world.heal_between([home], [name for name in others if is_worker(name)])
    run.world.relink(home)
    machine = run.world.processes[home].machine
    assert isinstance(machine, WorkerMachine)
    assert run.world.run_until(lambda: machine.inspect().ready, 5_000)
    assert _homes(run, gateway) == {home}
    run.world.kill(home, restart_after_ms=None)
    run.scene.observe()
    assert run.scene.unready_source(gateway, topic, run.scene.now_ms) is None


def test_a_gateway_reaches_all_workers_only_if_its_home_does() -> None:
    """Both workers reach the gateways, but not each other.

    A device that reconnects through one worker still looks absent to the other.
    """
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway = NodeName("a/g0")
    (home,) = _homes(run, gateway)
    assert reaches_all_workers(run.scene, gateway)
    others = [name for name in run.plan.hosts if is_worker(name) and name != home]
    run.world.cut([home], others)
    _pass(run, 500)
    assert not reaches_all_workers(run.scene, gateway)
    run.world.heal()
    _pass(run, 10_000)
    assert reaches_all_workers(run.scene, gateway)


def test_a_gateway_does_not_reach_workers_that_refuse_its_homes_stamps() -> None:
    """A device that reconnects through that home still looks absent to other workers.

    After the clock is corrected, the home's stamps are refused until the time catches up.
    """
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway, drift_ms = NodeName("a/g0"), run.plan.knobs.drift_ms_max
    (home,) = _homes(run, gateway)
    run.world.set_clock(home, ahead_ms=drift_ms)
    _pass(run, 500)
    assert reaches_all_workers(run.scene, gateway)
    run.world.set_clock(home, ahead_ms=3 * drift_ms)
    _pass(run, 2_000)
    assert _homes(run, gateway) == {home}
    assert not reaches_all_workers(run.scene, gateway)
    run.world.set_clock(home, ahead_ms=0)
    assert not reaches_all_workers(run.scene, gateway)
    _pass(run, 10_000)
    assert reaches_all_workers(run.scene, gateway)


def test_a_separation_counts_from_the_previous_observation() -> None:
    """Otherwise a separation would be measured up to one step too short."""
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway = NodeName("a/g0")
    (home,) = _homes(run, gateway)
    looked_ms = run.world.elapsed_ms
    run.world.cut([gateway], [home])
    _pass(run, 500)
    assert run.scene.periods.separated_since_ms[(gateway, home)] == looked_ms


def test_a_separation_counts_as_recent_until_it_can_be_detected() -> None:
    """Until the silence is detected, a reader may see an older version without a mark."""
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway = NodeName("a/g0")
    (home,) = _homes(run, gateway)
    others = [name for name in run.plan.hosts if is_worker(name) and name != home]
    assert run.scene.recently_separated(gateway) == []
    run.world.cut([home], others)
    _pass(run, 500)
    assert run.scene.recently_separated(gateway) == others
    _pass(run, 2 * run.plan.knobs.unreachable_after_ms + 2_000)
    assert run.scene.recently_separated(gateway) == []


@pytest.mark.parametrize("alone", [False, True])
def test_the_writes_of_an_isolated_worker_die_with_it(*, alone: bool) -> None:
    """Nothing is lost if a surviving worker was in contact until the death."""
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    _pass(run, 3_000)
    one, *others = filter(is_worker, run.plan.hosts)
    assert others
    if alone:
        run.world.cut([one], others)
    _pass(run, 3_000)
    assert run.scene.periods.isolated_death_ms < 0
    run.world.kill(one, restart_after_ms=1_000)
    _pass(run, 3_000)
    assert len(run.scene.periods.deaths_ms) == 1
    assert (run.scene.periods.isolated_death_ms >= 0) == alone


def _two_nodes() -> Run:
    run = Run(draw_plan(2, Options(scenario="calm", people=4, nodes=True, hosts=4)))
    run.workload.begin()
    _pass(run, 10_000)
    return run


def test_a_dead_node_excuses_no_leave_of_a_client_that_has_moved() -> None:
    """A paused node does: it may end the client's former entries when it continues."""
    run = _two_nodes()
    run.world.pause(NodeName("a/w0"))
    _pass(run, 500)
    assert not reaches_all_workers(run.scene, NodeName("a/g1"))
    run.world.kill(NodeName("a/w0"), restart_after_ms=None)
    _pass(run, 500)
    assert reaches_all_workers(run.scene, NodeName("a/g1"))


def test_a_node_detects_a_separation_only_while_it_runs() -> None:
    run = _two_nodes()
    gateway, near, far = NodeName("a/g0"), NodeName("a/w0"), NodeName("a/w1")
    detection_ms = 2 * run.plan.knobs.unreachable_after_ms + 3_000
    run.world.kill(far, restart_after_ms=None)
    _pass(run, detection_ms)
    assert far not in run.scene.recently_separated(gateway)
    run.world.kill(near, restart_after_ms=1_000)
    _pass(run, 2_000)
    assert far in run.scene.recently_separated(gateway)
    _pass(run, detection_ms)
    assert far not in run.scene.recently_separated(gateway)


def test_a_zone_has_a_blackout_if_it_loses_its_nodes_but_not_while_it_joins() -> None:
    plan = draw_plan(2, Options(scenario="calm", people=4, nodes=True, hosts=4))
    run = Run(msgspec.structs.replace(plan, zones=["a", "b"]))
    run.scene.observe()
    _pass(run, 5_000)
    assert run.scene.periods.zone_blackout_ms == {"a": None, "b": None}
    for name in ("b/w0", "b/w1"):
        run.world.kill(NodeName(name), restart_after_ms=None)
    _pass(run, 500)
    assert run.scene.periods.zone_blackout_ms == {"a": None, "b": 5_500}
