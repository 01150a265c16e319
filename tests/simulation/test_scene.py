"""What the weather is, as checkers are told it."""

from __future__ import annotations

import pytest

from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeName, name_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.sim.checks.justified_leaves import is_heard_everywhere
from presence_actors.sim.plan import is_worker
from presence_actors.sim.run import Run
from presence_actors.sim.swarm import Options, draw_plan

pytestmark = pytest.mark.simulation


def test_a_worker_does_not_hear_of_a_gateway_that_has_turned_to_one_behind_a_cut() -> None:
    """Whom a worker can hear is not only whom it has a link to.

    gateway --x-- worker A, worker B --x-- A          it turns to B
    gateway ----- worker A, worker B --x-- A          it stays there, and A still hears nothing
    gateway ----- worker A, worker B ----- A          now A does

    Found by seed 6391 of `presence sim` (plan version 2), 2026-11-24: A ended what it had not heard
    of for `unreachable_ms_max`, as it must, and was blamed for it.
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
    parted = run.scene.weather.parted_since_ms
    since = parted[(gateway, old)]

    run.world.heal_between([gateway], [old])
    _pass(run, 10_000)
    assert _homes(run, gateway) == {turned_to}
    assert parted[(gateway, old)] == since

    run.world.heal()
    _pass(run, 10_000)
    assert (gateway, old) not in parted


def _pass(run: Run, span_ms: int) -> None:
    for _ in range(span_ms // 500):
        run.world.run(500)
        run.scene.look()


def _homes(run: Run, gateway: NodeName) -> set[NodeName]:
    machine = run.world.processes[gateway].machine
    assert isinstance(machine, GatewayMachine)
    return {name_of(one.node) for one in machine.inspect().attachments if one.node is not None}


def test_a_replica_that_caught_up_and_died_between_two_looks_is_not_blamed() -> None:
    """What it told in between it could vouch for.

    Found by seed 10447 of `presence sim` (plan version 3), 2026-11-25.
    """
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway, topic = NodeName("a/g0"), "default/user:nobody"
    (home,) = _homes(run, gateway)
    others = [name for name in run.plan.hosts if name not in (home, gateway)]
    run.world.cut([home, gateway], others)
    run.world.kill(home, restart_after_ms=100)
    _pass(run, 2_000)
    new_life = run.world.processes[home].node
    assert run.scene.unready_source(gateway, topic, run.scene.now_ms) == new_life
    run.world.heal_between([home], [name for name in others if is_worker(name)])
    run.world.relink(home)
    machine = run.world.processes[home].machine
    assert isinstance(machine, WorkerMachine)
    assert run.world.run_until(lambda: machine.inspect().ready, 5_000)
    assert _homes(run, gateway) == {home}
    run.world.kill(home, restart_after_ms=None)
    run.scene.look()
    assert run.scene.unready_source(gateway, topic, run.scene.now_ms) is None


def test_a_gateway_is_heard_everywhere_only_if_its_home_is() -> None:
    """Found by seed 2662 of `presence sim` (plan version 2), 2026-11-24.

    Both workers hear the gateways, and not each other: who comes back at one home is not known to
    be back at the other one.
    """
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway = NodeName("a/g0")
    (home,) = _homes(run, gateway)
    assert is_heard_everywhere(run.scene, gateway)
    others = [name for name in run.plan.hosts if is_worker(name) and name != home]
    run.world.cut([home], others)
    _pass(run, 500)
    assert not is_heard_everywhere(run.scene, gateway)
    run.world.heal()
    _pass(run, 10_000)
    assert is_heard_everywhere(run.scene, gateway)


def test_a_gateway_is_not_heard_everywhere_if_the_clock_of_its_home_is_refused() -> None:
    """Who comes back there is not known to be back elsewhere (seed 7811, 2026-12-21).

    With the clock set right, what the home has stamped is still ahead, and refused for as long.
    """
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway, drift_ms = NodeName("a/g0"), run.plan.knobs.drift_ms_max
    (home,) = _homes(run, gateway)
    run.world.set_clock(home, ahead_ms=drift_ms)
    _pass(run, 500)
    assert is_heard_everywhere(run.scene, gateway)
    run.world.set_clock(home, ahead_ms=3 * drift_ms)
    _pass(run, 2_000)
    assert _homes(run, gateway) == {home}
    assert not is_heard_everywhere(run.scene, gateway)
    run.world.set_clock(home, ahead_ms=0)
    assert not is_heard_everywhere(run.scene, gateway)
    _pass(run, 10_000)
    assert is_heard_everywhere(run.scene, gateway)


def test_what_is_parted_may_have_been_so_since_the_last_look() -> None:
    """A bound was over by 41 ms (seed 2743 of `presence sim`, plan version 2, 2026-11-24)."""
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway = NodeName("a/g0")
    (home,) = _homes(run, gateway)
    looked_ms = run.world.elapsed_ms
    run.world.cut([gateway], [home])
    _pass(run, 500)
    assert run.scene.weather.parted_since_ms[(gateway, home)] == looked_ms


def test_who_is_parted_from_the_home_of_a_gateway_is_not_said_to_be_silent_at_once() -> None:
    """Until then a reader there may see what is older, without a mark (seed 2243, 2026-12-20)."""
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    run.workload.begin()
    _pass(run, 10_000)
    gateway = NodeName("a/g0")
    (home,) = _homes(run, gateway)
    others = [name for name in run.plan.hosts if is_worker(name) and name != home]
    assert run.scene.lately_parted(gateway) == []
    run.world.cut([home], others)
    _pass(run, 500)
    assert run.scene.lately_parted(gateway) == others
    _pass(run, 2 * run.plan.knobs.unreachable_after_ms + 2_000)
    assert run.scene.lately_parted(gateway) == []


@pytest.mark.parametrize("alone", [False, True])
def test_what_a_worker_did_alone_is_lost_with_it(*, alone: bool) -> None:
    """Not if another one that lives on has heard it until then."""
    run = Run(draw_plan(2, Options(scenario="calm", people=4)))
    _pass(run, 3_000)
    one, *others = filter(is_worker, run.plan.hosts)
    assert others
    if alone:
        run.world.cut([one], others)
    _pass(run, 3_000)
    assert run.scene.weather.loner_died_ms < 0
    run.world.kill(one, restart_after_ms=1_000)
    _pass(run, 3_000)
    assert len(run.scene.weather.deaths_ms) == 1
    assert (run.scene.weather.loner_died_ms >= 0) == alone
