"""Levels a model of a pool, in which a balancer decides where a client lands."""

import random
from collections import deque

import pytest

from presence_actors.actors.control.levelling import ROUND_MS, Leveller, Shed
from presence_actors.actors.takeover_reports import SeatState
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS


class Pool:
    """The balancer chooses a machine, and the machine's kernel one of its gateways at random."""

    def __init__(self, balancer: str, clients: int, *, nodes: int = 1, seed: int = 0) -> None:
        self.balancer, self.nodes, self.rng = balancer, nodes, random.Random(seed)
        self.machines: list[list[NodeName]] = []
        self.clients: dict[NodeName, deque[int]] = {}
        self.leveller, self.now, self.turn, self.moves = Leveller(), 0, 0, 0
        self.grow(3)
        for client in range(clients):
            self.land(client)

    def grow(self, machines: int, *, in_proxy: int | None = None) -> None:
        while len(self.machines) < machines:
            names = [NodeName(f"a/g{len(self.clients) + index}") for index in range(self.nodes)]
            self.machines.append(names)
            self.clients |= {name: deque() for name in names}
        self.in_proxy = self.machines[:in_proxy]

    def land(self, client: int, url: str | None = None) -> None:
        self.turn += 1
        match self.balancer:
            case "none" if url:
                names = [NodeName(url)]
            case "roundrobin":
                names = self.in_proxy[self.turn % len(self.in_proxy)]
            case "leastconn":
                names = min(self.in_proxy, key=lambda all_: sum(len(self.clients[n]) for n in all_))
            case "one address":
                names = self.in_proxy[0]
            case "hash":
                names = self.in_proxy[client % len(self.in_proxy)]
            case _:
                names = self.rng.choice(self.in_proxy)
        self.clients[self.rng.choice(names)].append(client)

    def states(self) -> dict[NodeName, SeatState | None]:
        loads = {name: len(clients) for name, clients in self.clients.items()}
        return {name: SeatState(is_ready=True, connections=load) for name, load in loads.items()}

    def plan(self, states: dict[NodeName, SeatState | None]) -> list[Shed]:
        self.now += ROUND_MS
        return self.leveller.plan(states, {name: name for name in states}, Instant(self.now))

    def run(self, span_ms: int) -> int:
        """Return the number of moves."""
        before = self.moves
        for _ in range(span_ms // ROUND_MS):
            orders = self.plan(self.states())
            for order in orders:
                assert 0 < order.clients <= len(self.clients[order.gateway]) / 10 + 1
            moves = [
                (turn / one.clients, turn, one) for one in orders for turn in range(one.clients)
            ]
            for _, turn, order in sorted(moves, key=lambda move: move[0]):
                self.land(self.clients[order.gateway].popleft(), order.to[turn % len(order.to)])
            self.moves += len(moves)
        return self.moves - before

    def excess(self) -> float:
        loads = [len(clients) for clients in self.clients.values()]
        return max(loads) * len(loads) / sum(loads) - 1


@pytest.mark.parametrize("balancer", ["roundrobin", "leastconn", "hash", "none"])
@pytest.mark.parametrize("nodes", [1, 2, 4])
@pytest.mark.parametrize("clients", [1_000, pytest.param(100_000, marks=pytest.mark.long)])
def test_a_grown_pool_is_level_in_four_minutes(balancer: str, nodes: int, clients: int) -> None:
    """That leaves the new nodes a minute to start."""
    for seed in range(5 if clients == 1_000 else 1):
        pool = Pool(balancer, clients, nodes=nodes, seed=seed)
        pool.grow(5)
        pool.run(4 * MINUTE_MS)
        assert pool.excess() < 0.25, seed
        pool.run(4 * MINUTE_MS)
        assert pool.moves < (0.45 if balancer == "none" else 1.6) * clients, seed
        assert pool.run(10 * MINUTE_MS) == 0, seed


@pytest.mark.parametrize("clients", [0, 1, 7, 30, 100, 300, 1_000])
@pytest.mark.parametrize("nodes", [1, 4])
def test_nobody_is_moved_because_of_chance(clients: int, nodes: int) -> None:
    for seed in range(20):
        assert Pool("random", clients, nodes=nodes, seed=seed).run(MINUTE_MS) == 0, seed


@pytest.mark.parametrize(("balancer", "in_proxy"), [("roundrobin", 3), ("one address", 5)])
def test_gateways_out_of_reach_cost_ever_fewer_moves(balancer: str, in_proxy: int) -> None:
    pool = Pool(balancer, 1_000)
    pool.grow(5, in_proxy=in_proxy)
    assert 0 < pool.run(HOUR_MS) < 1_300
    pool.run(7 * HOUR_MS)
    assert 0 < pool.run(24 * HOUR_MS) < 1_000


def test_levelling_goes_on_once_the_proxy_has_the_new_machines() -> None:
    pool = Pool("roundrobin", 1_000)
    pool.grow(5, in_proxy=3)
    pool.run(3 * MINUTE_MS)
    pool.grow(5)
    pool.run(8 * MINUTE_MS)
    assert pool.excess() < 0.25


def test_a_new_machine_ends_a_pause() -> None:
    pool = Pool("roundrobin", 1_000)
    pool.grow(4, in_proxy=3)
    pool.run(2 * HOUR_MS)
    pool.grow(5)
    pool.run(4 * MINUTE_MS)
    assert pool.excess() < 0.25


@pytest.mark.parametrize(
    "state",
    [None, SeatState(is_ready=False), SeatState(is_ready=False, is_draining=True, connections=1)],
)
def test_nobody_is_moved_while_a_gateway_is_in_trouble(state: SeatState | None) -> None:
    pool = Pool("roundrobin", 1_000)
    pool.grow(5)
    assert pool.run(MINUTE_MS)
    assert pool.plan(pool.states() | {NodeName("a/g4"): state}) == []


def test_a_drained_gateway_neither_gets_clients_nor_holds_up_the_others() -> None:
    pool = Pool("none", 1_000)
    pool.grow(5)
    states = pool.states() | {NodeName("a/g4"): SeatState(is_ready=False, is_draining=True)}
    assert pool.plan(states) == [], "one count may be a passing state"
    assert {url for order in pool.plan(states) for url in order.to} == {"a/g3"}
