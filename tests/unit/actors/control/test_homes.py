"""Levels a model of a zone whose clients have homes. Its gateways do as their orders say."""

import random
from collections import Counter
from collections.abc import Sequence

import pytest

from presence_actors.actors.control.levelling import ROUND_MS, Leveller, Shed
from presence_actors.actors.control.ways import find_routes
from presence_actors.actors.takeover_reports import SeatState
from presence_actors.core.homes import HOMES, Home, Way
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant

#: The rounds of five minutes.
ROUNDS = 20
SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 60))]
#: The share of the clients that a gateway finds fit to move within a round.
FIT = 0.8


def power_law(clients: int, exponent: float = 1.0, homes: int = 200) -> list[int]:
    weights = [rank**-exponent for rank in range(1, homes + 1)]
    return [max(1, round(clients * weight / sum(weights))) for weight in weights]


class Zone:
    """Clients of homes of these sizes have arrived anywhere, or all at the first gateway."""

    def __init__(self, sizes: Sequence[int], seed: int, *, nodes: int = 8, at_first: bool = False):
        self.rng, self.now, self.moves = random.Random(seed), 0, 0
        self.clients: dict[NodeName, Counter[Home]] = {}
        self.homeless: Counter[NodeName] = Counter()
        self.orders: list[Shed] = []
        self.grow(nodes)
        self.homes, self.sizes = [Home(self.rng.randrange(HOMES)) for _ in sizes], sizes
        for home, size in zip(self.homes, sizes, strict=True):
            for name in self.rng.choices([*self.clients][: 1 if at_first else nodes], k=size):
                self.clients[name][home] += 1

    def grow(self, nodes: int) -> None:
        """A change of size brings a new supervisor."""
        self.leveller = Leveller()
        for index in range(nodes):
            self.clients.setdefault(NodeName(f"a/g{index}"), Counter())

    def loads(self) -> dict[NodeName, int]:
        return {name: one.total() + self.homeless[name] for name, one in self.clients.items()}

    def run(self, rounds: int = ROUNDS, *, churn: float = 0) -> int:
        """Return the number of moves. `churn` is the share of clients that a round replaces."""
        before = self.moves
        for _ in range(rounds):
            self.now += ROUND_MS
            loads, urls = self.loads(), {name: name for name in self.clients}
            self.orders = self.leveller.plan(
                {name: SeatState(is_ready=True, connections=n) for name, n in loads.items()},
                urls,
                Instant(self.now),
                ways={name: Way(name) for name in urls},
                sizes={name: +homes for name, homes in self.clients.items()},
                moves_homeless=not self.homeless,
            )
            for order in self.orders:
                moves = order.homes.moves
                assert not order.clients
                assert sum(one.clients for one in moves) <= max(100, loads[order.gateway] / 10)
                for home, to, clients in moves:
                    there = self.clients[order.gateway][home]
                    count = min(clients, int(FIT * there + self.rng.random()))
                    self.clients[order.gateway][home] -= count
                    self.clients[to][home] += count
                    self.moves += count
            self.replace(int(churn * sum(self.sizes)))
        return self.moves - before

    def replace(self, count: int) -> None:
        if not count:
            return
        seats = [(name, home) for name, one in self.clients.items() for home in one.elements()]
        for name, home in self.rng.sample(seats, count):
            self.clients[name][home] -= 1
        names, places = [*self.clients], self.orders[0].homes.places
        for home in self.rng.choices(self.homes, self.sizes, k=count):
            landed, here = self.rng.choice(names), places.get(home, [names[home % len(names)]])
            self.clients[landed if landed in here else self.rng.choice(here)][home] += 1

    def excess(self) -> float:
        loads = self.loads().values()
        return max(loads) * len(loads) / sum(loads) - 1

    def gateways_of(self, rank: int) -> int:
        return sum(one[self.homes[rank]] > 0 for one in self.clients.values())

    def cut(self) -> int:
        """Return how many homes are at several gateways."""
        return sum(self.gateways_of(rank) > 1 for rank in range(len(self.homes)))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("exponent", [0.7, 1.0, 1.5])
def test_homes_meet_evenly_and_a_ninth_node_moves_few(exponent: float, seed: int) -> None:
    zone = Zone(power_law(8_000, exponent), seed)
    zone.run()
    assert zone.excess() < 0.25
    assert zone.cut() <= 4
    assert zone.run(2) == 0

    before = {name: +homes for name, homes in zone.clients.items()}
    zone.grow(9)
    assert 0 < zone.run() <= sum(zone.sizes) / 5
    moved = {home for name in before for home in before[name] - zone.clients[name]}
    # Under a steeper law most homes have a client or two, and their number says nothing.
    assert exponent > 1 or len(moved) <= len(zone.sizes) / 5
    assert zone.excess() < 0.25
    assert zone.loads()[NodeName("a/g8")] > 0.6 * sum(zone.sizes) / 9
    assert zone.cut() <= 4


@pytest.mark.parametrize("seed", SEEDS)
def test_a_home_with_half_of_all_users_spills_over_and_overloads_no_node(seed: int) -> None:
    zone = Zone([4_000, *power_law(4_000)], seed)
    for _ in range(ROUNDS):
        zone.run(1)
        assert zone.excess() < 0.25
    assert zone.gateways_of(0) in (4, 5)
    zone.grow(9)
    assert zone.run() <= sum(zone.sizes) / 5
    assert zone.excess() < 0.25


@pytest.mark.parametrize(
    ("nodes", "sizes"),
    [(2, [700] * 3), (8, [900] * 9), (8, [5_600, 2_400]), (3, power_law(3_000)), (4, [4_000])],
)
def test_a_few_large_homes_that_all_came_to_one_gateway_are_levelled(nodes, sizes) -> None:
    zone = Zone(sizes, 0, nodes=nodes, at_first=True)
    zone.run(2 * ROUNDS)
    assert zone.excess() < 0.25
    assert zone.run(3) == 0


@pytest.mark.parametrize("nodes", [2, 3, 8, 16])
def test_the_clients_of_a_single_tenant_stay_wherever_they_land(nodes: int) -> None:
    zone = Zone([400 * nodes], 0, nodes=nodes)
    assert zone.run(4, churn=0.05) == 0
    assert sorted(zone.orders[0].homes.places[zone.homes[0]]) == sorted(zone.clients)


def test_a_small_home_meets_although_that_leaves_gateways_empty() -> None:
    zone = Zone([40], 0)
    zone.run(5)
    assert zone.gateways_of(0) == 1


@pytest.mark.parametrize("seed", SEEDS[:1] + SEEDS[3:20])
@pytest.mark.parametrize("sizes", [power_law(8_000), [900] * 9], ids=["power law", "nine equal"])
def test_clients_that_come_and_go_move_few_others(sizes: list[int], seed: int) -> None:
    zone = Zone(sizes, seed)
    zone.run()
    for _ in range(ROUNDS):
        zone.run(1, churn=0.05)
        assert zone.excess() < 0.25
    assert zone.run(churn=0.05) < 0.1 * sum(sizes)


def test_a_new_supervisor_moves_nobody() -> None:
    zone = Zone(power_law(8_000, 1.5), 0)
    zone.run()
    zone.grow(8)
    assert zone.run(2) == 0


def test_homes_give_way_to_clients_who_cannot_move() -> None:
    zone = Zone(power_law(3_000), 0, nodes=4)
    zone.homeless[NodeName("a/g0")] = 900
    zone.run()
    assert zone.excess() < 0.25


def test_a_gateway_without_a_way_gets_no_plan_and_no_home() -> None:
    names = [NodeName(f"a/g{index}") for index in range(3)]
    orders = Leveller().plan(
        dict.fromkeys(names, SeatState(is_ready=True, connections=9)),
        dict.fromkeys(names, "wss://proxy"),
        Instant(0),
        ways=dict.fromkeys(names[:2], Way("wss://proxy", [1])),
        sizes={name: {Home(7): 9} for name in names},
    )
    assert [one.gateway for one in orders] == names[:2]
    assert all([*one.homes.ways] == names[:2] for one in orders)


@pytest.mark.parametrize("balancer", ["hash", "roundrobin", "random", "one address"])
@pytest.mark.parametrize("machines", [2, 3, 8])
def test_only_a_proxy_that_hashes_routes_gives_ways(balancer: str, machines: int) -> None:
    rng, turns = random.Random(0), iter(range(10**6))
    entries = {NodeName(f"a/g{index}"): f"m{index // 2}" for index in range(2 * machines)}

    def machine_for(route: int) -> int:
        choices = {"hash": random.Random(route).randrange(machines), "roundrobin": next(turns)}
        return (choices | {"random": rng.randrange(machines)}).get(balancer, 0) % machines

    def ask(route: int) -> NodeName:
        return NodeName(f"a/g{2 * machine_for(route) + rng.randrange(2)}")

    routes = find_routes(entries, ask)
    assert len(routes) == (machines if balancer == "hash" else 0)
    assert all(at == f"m{machine_for(one)}" for at, found in routes.items() for one in found)
