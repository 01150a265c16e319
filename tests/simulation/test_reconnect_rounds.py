"""Clients return to a cluster that has restarted with fewer gateways, under default settings."""

from collections import Counter

import pytest

from presence_actors.config import ClusterConfig, backoff_ms
from presence_actors.core.session.interface import WelcomeHappened
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.steering import statuses, watch

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

USERS = [f"user{number}" for number in range(300)]


def back_ms(client: Client) -> int:
    return max(at_ms for at_ms, event in client.told if isinstance(event, WelcomeHappened))


@pytest.mark.long
@pytest.mark.parametrize(
    ("outage_ms", "busiest_share"), [(3_000, 0.6), (10_000, 0.25), (27_000, 0.12), (120_000, 0.08)]
)
def test_all_clients_return_in_time_when_one_of_three_gateways_is_gone(
    outage_ms: int, busiest_share: float
) -> None:
    """Nobody is reported offline, and the clients arrive spread over time."""
    world = World(ClusterConfig(nodes=3, shards=2), seed=1, check_every=1_000)
    world.run(3_000)
    clients = [world.client(user, gateways=[number % 3]) for number, user in enumerate(USERS)]
    world.run(1_000)
    watcher = watch(world, [0], users=USERS)
    for name in list(world.processes):
        world.kill(name, restart_after_ms=None)
    world.run(outage_ms)
    world.replace_cluster(ClusterConfig(nodes=2, shards=2))
    up_ms = world.elapsed_ms
    world.run(backoff_ms(world.config.knobs, outage_ms) + world.config.knobs.startup_grace_ms)
    assert [client.name for client in clients if back_ms(client) < up_ms] == []
    per_second = Counter(back_ms(client) // 1_000 for client in clients)
    assert max(per_second.values()) <= busiest_share * len(clients)
    world.run(5_000)
    assert [user for user in USERS if "offline" in statuses(watcher, user)] == []
