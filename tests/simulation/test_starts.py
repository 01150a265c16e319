"""Starts on any machines, and the witnesses that make them safe."""

import pytest

from presence_actors.core.commands import Choose
from presence_actors.core.effects import Save
from presence_actors.core.replica.roll import Roll
from presence_actors.core.vocabulary import Intent
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.plan_generator import Options
from presence_actors.lab.sim.promise.plans import plan_of
from presence_actors.lab.sim.run import run_seed
from presence_actors.lab.sim.starts import STARTS, Restartable

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def started(nodes: int) -> Restartable:
    world = Restartable(plan_of(nodes=nodes).config())
    world.run(3_000)
    assert confirms(world, "a/g0", "first")
    world.run(5_000)
    return world


def confirms(world: Restartable, gateway: str, user: str) -> bool:
    request = world.act(gateway, Choose(user, Intent(status="invisible")))
    return (
        world.run_until(lambda: request in world.acted, 3_000) and not world.acted[request].refusal
    )


@pytest.mark.parametrize("seed", [1, 2])
def test_no_start_shows_a_hidden_user(seed: int) -> None:
    verdict = run_seed(seed, Options(STARTS))
    assert (verdict.violation, verdict.looked["start"]) == (None, 3)


@pytest.mark.parametrize(("lacks", "rule"), [(False, "shown user"), (True, "closed shard")])
def test_the_scenario_fails_a_rule_that_is_careless_or_never_opens(
    lacks, rule, monkeypatch
) -> None:
    monkeypatch.setattr(Roll, "lacking", lambda roll, n, _: range(n * lacks * roll.has_claims))
    assert run_seed(1, Options(STARTS)).violation.invariant == rule


@pytest.mark.parametrize(
    ("nodes", "lost", "is_confirmed"), [(3, 1, True), (2, 1, True), (3, 2, False)]
)
def test_a_replica_confirms_alone_only_with_half_of_the_machines(nodes, lost, is_confirmed) -> None:
    world = started(nodes)
    for machine in world.sites[-lost:]:
        world.power_off(machine)
    world.run(4_000)
    assert {confirms(world, "a/g0", f"user{number}") for number in range(3)} == {is_confirmed}


def test_an_idle_zone_syncs_no_disk(monkeypatch) -> None:
    world, saves, carry_out = started(3), [], Disks.carry_out
    world.run(10_000)
    monkeypatch.setattr(Disks, "carry_out", lambda *one: (saves.append(one[2]), carry_out(*one)))
    world.run(30_000)
    assert saves
    assert not [one for one in saves if isinstance(one, Save) and one.syncs]
