"""A gateway moves some of its clients to another, and nobody else notices."""

import pytest

from presence_actors.actors.control.levelling import Leveller
from presence_actors.actors.takeover_reports import SeatState
from presence_actors.config import Knobs
from presence_actors.core.events import ShedRequested
from presence_actors.core.homes import Way
from presence_actors.core.vocabulary import Set
from tests.simulation.steering import ROOM, G, in_room, small_world, watch

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("to", [2, 0], ids=["to another gateway", "back to the same, by a proxy"])
def test_watchers_see_nothing_of_a_move(to: int) -> None:
    world = small_world(gateways=3, knobs=Knobs())
    users = [f"user{number:02}" for number in range(20)]
    clients = [world.client(user, gateways=[0]) for user in users]
    for client in clients:
        client.ask(Set(topic=ROOM, meta={}))
    watchers = [watch(world, [index], users=users, name=f"watcher{index}") for index in (0, 1, 2)]
    world.run(2_000)
    assert all(in_room(watcher) == users for watcher in watchers)
    told = [len(watcher.told) for watcher in watchers]
    links = [client.link for client in clients]

    world.tell(G[0], ShedRequested(8, 4_000, [world.gateway(0)._gateway.urls[G[to]]]))
    world.run(4_000 + 2 * Knobs().grace_connection_ms)

    moved = [client.link for client, old in zip(clients, links, strict=True) if client.link != old]
    assert [link and link[0] for link in moved] == [G[to]] * 8
    assert [len(watcher.told) for watcher in watchers] == told
    assert sum(world.gateway(index).inspect().sessions for index in range(3)) == 23


def test_watchers_see_nothing_while_homes_meet() -> None:
    world = small_world(gateways=3, knobs=Knobs())
    users = [f"user{number:02}" for number in range(12)]
    clients = [
        world.newcomer(user, gateways=[G[number % 3]], device="web", home=f"team{number // 6}")
        for number, user in enumerate(users)
    ]
    for client in clients:
        client.ask(Set(topic=ROOM, meta={}))
    watchers = [watch(world, [index], users=users, name=f"watcher{index}") for index in (0, 1, 2)]
    world.run(2_000)
    told = [len(watcher.told) for watcher in watchers]
    names, leveller = G[:3], Leveller()
    machines = {name: world.gateway(index) for index, name in enumerate(names)}
    urls = {name: world.url_of(name) for name in names}

    for order in leveller.plan(
        {
            n: SeatState(is_ready=True, connections=m.inspect().connections)
            for n, m in machines.items()
        },
        urls,
        world.instant,
        ways={name: Way(url) for name, url in urls.items()},
        sizes={name: machine.home_sizes() for name, machine in machines.items()},
    ):
        world.tell(order.gateway, ShedRequested(0, 4_000, homes=order.homes))
    world.run(4_000 + 2 * Knobs().grace_connection_ms)

    for team in (clients[:6], clients[6:]):
        assert len({client.link and client.link[0] for client in team}) == 1
    assert all(in_room(watcher) == users for watcher in watchers)
    assert [len(watcher.told) for watcher in watchers] == told
