"""Starts on any machines, and the witnesses that make them safe."""

import pytest
from msgspec.structs import replace

from presence_actors.config import ClusterConfig
from presence_actors.core.commands import Choose
from presence_actors.core.effects import Save
from presence_actors.core.messages import Memory
from presence_actors.core.replica.roll import Roll
from presence_actors.core.vocabulary import Intent
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.plan import is_gateway, plan_of
from presence_actors.lab.sim.seeds import run_seed
from presence_actors.lab.sim.starts import STARTS, Restartable
from tests.simulation.steering import watch

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def started(nodes: int, **knobs: int) -> Restartable:
    config = plan_of(nodes=nodes).config()
    world = Restartable(replace(config, knobs=replace(config.knobs, **knobs)))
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
    verdict = run_seed(seed, Options(STARTS, nodes=True))  # As in the line that replays it.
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


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_start_needs_a_replaced_machine_that_may_have_gone_on_confirming(is_removed) -> None:
    def is_open() -> bool:
        workers = (one.worker for one in world.running if not is_gateway(one.name))
        return any(one and one.is_ready for one in (worker.replica(0) for worker in workers))

    world = started(2)
    here, apart = world.sites
    world.impair("cut b for 200s")
    world.run(70_000)
    assert confirms(world, "a/g0", "here")
    if is_removed:
        world.remove_machine(apart)
        world.run(10_000)
    for machine in world.sites:
        world.power_off(machine)
    world.run(150_000)
    world.start_on([here], shards=world.config.shards)
    assert world.run_until(is_open, 30_000) == is_removed
    world.join(apart)
    assert world.run_until(is_open, 60_000)


@pytest.mark.parametrize("opener", ["machines", "operator"])
def test_clients_get_their_time_to_return_from_when_the_shards_open(opener) -> None:
    def verdicts() -> set[Memory]:
        workers = (one.worker for one in world.running if not is_gateway(one.name))
        replicas = (one.replica(shard) for one in workers for shard in range(world.config.shards))
        return {one._context.reach.memory for one in replicas if one is not None and one.is_ready}

    world = started(3, unreachable_ms_max=120_000)
    for machine in world.sites:
        world.power_off(machine)
    world.start_on(world.sites[:1], shards=world.config.shards)
    world.run(240_000)  # Beyond the limit of all waits.
    assert not verdicts()
    if opener == "operator":
        world.open_shards()
    else:
        for machine in world.sites[1:]:
            world.join(machine)
    assert world.run_until(verdicts, 60_000)
    assert not world.run_until(lambda: Memory.WHOLE in verdicts(), 70_000)
    assert world.run_until(lambda: verdicts() == {Memory.WHOLE}, 30_000)


@pytest.mark.parametrize("is_retired", [False, True])
def test_a_zone_that_starts_behind_a_cut_remembers_the_others(is_retired) -> None:
    world = World(ClusterConfig(shards=2), seed=1, zones=("a", "b"), disks=True)
    world.run(3_000)
    assert confirms(world, "a/g0", "first")
    world.cut(*([name for name in world.processes if name[0] == zone] for zone in "ab"))
    if is_retired:
        world.retire("b")
    world.run(10_000)
    world.zones = ("a",)
    world.replace_cluster(world.config)
    world.run(100_000)
    watcher = watch(world, [0], users=["absent"])
    world.run(2_000)
    assert watcher.machine.status("absent").certain == is_retired


def test_an_idle_zone_syncs_no_disk(monkeypatch) -> None:
    world, saves, carry_out = started(3), [], Disks.carry_out
    world.run(10_000)
    monkeypatch.setattr(Disks, "carry_out", lambda *one: (saves.append(one[2]), carry_out(*one)))
    world.run(30_000)
    assert saves
    assert not [one for one in saves if isinstance(one, Save) and one.syncs]
