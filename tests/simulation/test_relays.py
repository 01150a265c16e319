"""Three or more zones: each row crosses once, and a third zone relays only what is missed."""

from functools import partial
from itertools import product

import pytest

from presence_actors.config import ClusterConfig
from presence_actors.core.effects import Dial, WorkerEffect
from presence_actors.core.ids import NodeName, ShardId, zone_of
from presence_actors.core.messages import PeerMessage
from presence_actors.core.vocabulary import Intent, Set, Sub
from presence_actors.lab.sim.cluster.network import Disturbed, Faults
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.world import Client, World
from tests.long_runs import long_cases
from tests.simulation.steering import statuses
from tests.simulation.zone_traffic import (
    Crossings,
    bytes_of_a_new_directory,
    repair,
    steady,
    zones_of,
)

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

B, C = ([NodeName(f"{zone}/w{index}") for index in (0, 1)] for zone in "bc")


def watching(world: World, zone: str, users: list[str]) -> Client:
    client = world.client(f"watcher in {zone}", gateways=[1], zone=zone)
    client.ask(Sub(users=users))
    world.run(1_000)
    return client


def replicas_agree(world: World) -> bool:
    replicas = [world.worker(n, zone).replica(ShardId(0)) for zone in world.zones for n in (0, 1)]
    rows = [[sorted(source.all_rows()) for source in one.maps()] for one in replicas]
    return all(one == rows[0] for one in rows)


def test_a_change_crosses_once_to_each_zone_and_a_pair_of_zones_costs_the_same() -> None:
    (_, of_two), (crossings, of_five) = (
        steady(zones, shards=1, users=10, span_ms=1_000) for zones in (2, 5)
    )
    assert crossings == 4
    assert of_five <= 1.2 * of_two


@pytest.mark.parametrize(("zones", "skew_ms"), [(2, 0), (3, 0), (2, 250)])
def test_a_repair_sends_each_row_once(zones: int, skew_ms: int) -> None:
    """With skewed clocks, the rounds differ in phase and another pair may connect first."""
    assert repair(zones, shards=1, users=10, skew_ms=skew_ms) == 1


def test_a_new_directory_costs_a_single_zone_no_bytes() -> None:
    assert bytes_of_a_new_directory(nodes=8, shards=8) == 0


@pytest.mark.parametrize("fault", ["cut", "deaf", "slow", *long_cases("one way")])
def test_a_third_zone_relays_between_two_that_lose_each_other(fault: str) -> None:
    """Carol changes before b notices the fault, so zone a at first withholds her rows."""
    world, clients = zones_of(3, shards=1, users=10)
    carol, cecil = [client for client in clients if client.name in ("c0", "c1")]
    bert, crossings = watching(world, "b", ["c0", "c1"]), Crossings(world)
    if fault == "slow":
        world.network.impair(Disturbed(Faults(delay=1.0, delay_ms=60_000)), product(C, B))
    else:
        world.cut(*((C, B) if fault == "deaf" else (B, C)), one_way=fault != "cut")
    carol.ask(Set(status="away"))
    cecil.ask(Intent(status="away"))
    world.run(5_000)
    assert statuses(bert, "c0") == statuses(bert, "c1") == ["online", "away"]
    assert replicas_agree(world)
    assert crossings.rows < 20, "the relay starts from the difference"
    world.heal()
    world.run(2_000)
    crossings = Crossings(world)
    carol.ask(Set(status="online"))
    world.run(1_000)
    assert (statuses(bert, "c0"), crossings.rows) == (["online", "away", "online"], 2)


def test_a_replica_that_only_a_third_zone_reaches_is_relayed() -> None:
    """Zone b still hears the other replica of zone c.

    c/w0 --- a --- b --- c/w1
    """
    world, clients = zones_of(3, shards=1, users=2)
    bert = watching(world, "b", ["c0", "c1"])
    world.cut(world.seats(C[0]), [*world.seats(C[1]), *B])
    world.cut([C[1]], [NodeName("a/w0"), NodeName("a/w1")])
    world.run(3_000)
    for client in clients:
        client.ask(Set(status="away"))
    world.run(3_000)
    assert statuses(bert, "c0") == statuses(bert, "c1") == ["online", "away"]
    assert replicas_agree(world)


def test_the_last_rows_of_a_lost_zone_get_from_the_zone_that_has_them_to_the_others() -> None:
    world, clients = zones_of(3, shards=1, users=1)
    bert = watching(world, "b", ["c0"])
    world.cut(B, C)
    clients[-1].ask(Set(status="away"))
    world.run(500)
    for name in C:
        world.kill(name, restart_after_ms=None)
    world.run(5_000)
    assert statuses(bert, "c0") == ["online", "away", "unreachable"]


class WithDialledLinks(World):
    """Frames cross between zones only on the seed's link, and on those that a worker dials."""

    def __init__(self, config: ClusterConfig) -> None:
        self.dialled: dict[NodeName, set[NodeName]] = {}
        super().__init__(config, seed=1, zones=("a", "b"), check_every=10**9, encode_every=1_000)

    def _carry_out_for_worker(self, process: Process, effect: WorkerEffect) -> None:
        if isinstance(effect, Dial):
            for name in sorted({*effect.targets} - self.dialled.get(process.name, set())):
                self.after(20, partial(self._introduce, process.name, name))
            self.dialled[process.name] = {*effect.targets}
        super()._carry_out_for_worker(process, effect)

    def _send(self, sender: Process, to: NodeName, messages: list[PeerMessage]) -> None:
        one, other = sorted((sender.name, to))
        is_seed = (one, other) == ("a/w0", "b/w0")
        if zone_of(one) == zone_of(other) or is_seed or other in self.dialled.get(one, ()):
            super()._send(sender, to, messages)


@pytest.mark.long
def test_large_zones_find_their_few_links_from_one_seed_and_after_scaling() -> None:
    world = WithDialledLinks(ClusterConfig(nodes=17, shards=8))
    world.run(3_000)
    users = [f"user{number}" for number in range(24)]
    clients = [world.client(user, gateways=[at % 4]) for at, user in enumerate(users)]
    world.run(1_000)
    watcher = watching(world, "b", users)
    before = {(one, other) for one, others in world.dialled.items() for other in others}
    rollout = world.rollout()
    rollout.scale(workers=14, gateways=14)
    assert world.run_until(lambda: rollout.step is None, 60_000), rollout.step
    for client in clients:
        client.ask(Set(status="away"))
    world.run(2_000)
    assert all(statuses(watcher, user) == ["online", "away"] for user in users)
    after = {(one, other) for one, others in world.dialled.items() for other in others}
    assert len(before) <= 8 * 2 * 2 + 17
    assert after - before, "some replica has moved to a worker that had no link for it"
