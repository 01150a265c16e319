"""Tests how the scene records calm periods and separations for the checkers."""

import msgspec
import pytest

from presence_actors.core.ids import NodeName
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.lab.sim.plan import is_worker
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.swarm.ground_truth import reaches_all_workers
from presence_actors.lab.sim.swarm.scenario import Swarm

pytestmark = pytest.mark.simulation


def _started(**options) -> Swarm:
    swarm = Swarm(draw_plan(2, Options(scenario="calm", people=4, **options)))
    swarm.workload.begin()
    _pass(swarm, 10_000)
    return swarm


def _pass(swarm: Swarm, span_ms: int) -> None:
    for _ in range(span_ms // 500):
        swarm.world.run(500)
        swarm.scene.observe()


@pytest.mark.slow
def test_a_gateway_stays_separated_while_its_new_home_is_partitioned() -> None:
    """A working link to a gateway does not mean that a worker receives messages from it.

    gateway --x-- worker A, worker B --x-- A          the gateway fails over to B
    gateway ----- worker A, worker B --x-- A          it stays there; A still receives nothing
    gateway ----- worker A, worker B ----- A          A receives B's reports

    A must end the gateway's sessions after `unreachable_ms_max`, which is not a violation.
    """
    swarm = _started()
    gateway, before = NodeName("a/g0"), swarm.scene.homes_of(NodeName("a/g0"))
    others = [name for name in swarm.plan.hosts if is_worker(name) and name not in before]
    (old,) = before
    assert others
    swarm.world.cut([gateway, *others], [old])
    _pass(swarm, 4_000)
    (turned_to,) = swarm.scene.homes_of(gateway)
    assert turned_to in others
    separated = swarm.scene.periods.separated_since_ms
    since = separated[(gateway, old)]

    swarm.world.heal_between([gateway], [old])
    _pass(swarm, 10_000)
    assert swarm.scene.homes_of(gateway) == {turned_to}
    assert separated[(gateway, old)] == since

    swarm.world.heal()
    _pass(swarm, 10_000)
    assert (gateway, old) not in separated


@pytest.mark.slow
def test_a_replica_that_synced_and_died_within_one_step_counts_as_synced() -> None:
    """The replica was synced when it published between the two observations."""
    swarm = _started()
    gateway, topic = NodeName("a/g0"), "default/user:nobody"
    (home,) = swarm.scene.homes_of(gateway)
    others = [name for name in swarm.plan.hosts if name not in (home, gateway)]
    swarm.world.cut([home, gateway], others)
    swarm.world.kill(home, restart_after_ms=100)
    _pass(swarm, 2_000)
    incarnation = swarm.world.processes[home].node
    assert swarm.scene.unready_source(gateway, topic, swarm.scene.now_ms) == incarnation
    swarm.world.heal_between([home], [name for name in others if is_worker(name)])
    swarm.world.relink(home)
    machine = swarm.world.processes[home].machine
    assert isinstance(machine, WorkerMachine)
    assert swarm.world.run_until(lambda: machine.inspect().ready, 5_000)
    assert swarm.scene.homes_of(gateway) == {home}
    swarm.world.kill(home, restart_after_ms=None)
    swarm.scene.observe()
    assert swarm.scene.unready_source(gateway, topic, swarm.scene.now_ms) is None


@pytest.mark.slow
def test_a_gateway_reaches_all_workers_only_if_its_home_does() -> None:
    """Both workers reach the gateways, but not each other.

    A device that reconnects through one worker still looks absent to the other.
    """
    swarm = _started()
    gateway = NodeName("a/g0")
    (home,) = swarm.scene.homes_of(gateway)
    assert reaches_all_workers(swarm.scene, gateway)
    others = [name for name in swarm.plan.hosts if is_worker(name) and name != home]
    swarm.world.cut([home], others)
    _pass(swarm, 500)
    assert not reaches_all_workers(swarm.scene, gateway)
    swarm.world.heal()
    _pass(swarm, 10_000)
    assert reaches_all_workers(swarm.scene, gateway)


@pytest.mark.slow
def test_a_gateway_does_not_reach_workers_that_refuse_its_homes_stamps() -> None:
    """A device that reconnects through that home still looks absent to other workers.

    After the clock is corrected, the home's stamps are refused until the time catches up.
    """
    swarm = _started()
    gateway, drift_ms = NodeName("a/g0"), swarm.plan.knobs.drift_ms_max
    (home,) = swarm.scene.homes_of(gateway)
    swarm.world.set_clock(home, ahead_ms=drift_ms)
    _pass(swarm, 500)
    assert reaches_all_workers(swarm.scene, gateway)
    swarm.world.set_clock(home, ahead_ms=3 * drift_ms)
    _pass(swarm, 2_000)
    assert swarm.scene.homes_of(gateway) == {home}
    assert not reaches_all_workers(swarm.scene, gateway)
    swarm.world.set_clock(home, ahead_ms=0)
    assert not reaches_all_workers(swarm.scene, gateway)
    _pass(swarm, 10_000)
    assert reaches_all_workers(swarm.scene, gateway)


def test_a_separation_counts_from_the_previous_observation() -> None:
    """Otherwise a separation would be measured up to one step too short."""
    swarm = _started()
    gateway = NodeName("a/g0")
    (home,) = swarm.scene.homes_of(gateway)
    looked_ms = swarm.world.elapsed_ms
    swarm.world.cut([gateway], [home])
    _pass(swarm, 500)
    assert swarm.scene.periods.separated_since_ms[(gateway, home)] == looked_ms


@pytest.mark.slow
def test_a_separation_counts_as_recent_until_it_can_be_detected() -> None:
    """Until the silence is detected, a reader may see an older version without a mark."""
    swarm = _started()
    gateway = NodeName("a/g0")
    (home,) = swarm.scene.homes_of(gateway)
    others = [name for name in swarm.plan.hosts if is_worker(name) and name != home]
    assert swarm.scene.recently_separated(gateway) == []
    swarm.world.cut([home], others)
    _pass(swarm, 500)
    assert swarm.scene.recently_separated(gateway) == others
    _pass(swarm, 2 * swarm.plan.knobs.unreachable_after_ms + 2_000)
    assert swarm.scene.recently_separated(gateway) == []


@pytest.mark.parametrize("alone", [False, True])
def test_the_writes_of_an_isolated_worker_die_with_it(*, alone: bool) -> None:
    """Nothing is lost if a surviving worker was in contact until the death."""
    swarm = Swarm(draw_plan(2, Options(scenario="calm", people=4)))
    _pass(swarm, 3_000)
    one, *others = filter(is_worker, swarm.plan.hosts)
    assert others
    if alone:
        swarm.world.cut([one], others)
    _pass(swarm, 3_000)
    assert swarm.scene.periods.isolated_death_ms < 0
    swarm.world.kill(one, restart_after_ms=1_000)
    _pass(swarm, 3_000)
    assert len(swarm.scene.periods.deaths_ms) == 1
    assert (swarm.scene.periods.isolated_death_ms >= 0) == alone


def test_a_dead_node_excuses_no_leave_of_a_client_that_has_moved() -> None:
    """A paused node does: it may end the client's former entries when it continues."""
    swarm = _started(nodes=True, hosts=4)
    swarm.world.pause(NodeName("a/w0"))
    _pass(swarm, 500)
    assert not reaches_all_workers(swarm.scene, NodeName("a/g1"))
    swarm.world.kill(NodeName("a/w0"), restart_after_ms=None)
    _pass(swarm, 500)
    assert reaches_all_workers(swarm.scene, NodeName("a/g1"))


@pytest.mark.slow
def test_a_node_detects_a_separation_only_while_it_runs() -> None:
    swarm = _started(nodes=True, hosts=4)
    gateway, near, far = NodeName("a/g0"), NodeName("a/w0"), NodeName("a/w1")
    detection_ms = 2 * swarm.plan.knobs.unreachable_after_ms + 3_000
    swarm.world.kill(far, restart_after_ms=None)
    _pass(swarm, detection_ms)
    assert far not in swarm.scene.recently_separated(gateway)
    swarm.world.kill(near, restart_after_ms=1_000)
    _pass(swarm, 2_000)
    assert far in swarm.scene.recently_separated(gateway)
    _pass(swarm, detection_ms)
    assert far not in swarm.scene.recently_separated(gateway)


def test_a_zone_has_a_blackout_if_it_loses_its_nodes_but_not_while_it_joins() -> None:
    plan = draw_plan(2, Options(scenario="calm", people=4, nodes=True, hosts=4))
    swarm = Swarm(msgspec.structs.replace(plan, zones=["a", "b"]))
    swarm.scene.observe()
    _pass(swarm, 5_000)
    assert swarm.scene.periods.zone_blackout_ms == {"a": None, "b": None}
    for name in ("b/w0", "b/w1"):
        swarm.world.kill(NodeName(name), restart_after_ms=None)
    _pass(swarm, 500)
    assert swarm.scene.periods.zone_blackout_ms == {"a": None, "b": 5_500}
