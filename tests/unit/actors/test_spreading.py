"""Which actor moves to which machine."""

from itertools import product

import pytest

from presence_actors.actors.directory import Description
from presence_actors.actors.spreading import Move, next_move

HOMES = {"a/w0": "x", "a/w1": "y", "a/w2": "z"}


def seat(name, host, actor):
    role = "worker" if "/w" in name else "gateway"
    return Description(name, f"{name}/0", role, host, 1, 1, None, None, None, actor=actor)


def nodes(hosts):
    """Describe one node for each letter, on the machine of that name."""
    return [
        seat(f"a/{role}{index}", host, f"node-{index}")
        for role in "wg"
        for index, host in enumerate(hosts)
    ]


@pytest.mark.parametrize(
    ("hosts", "machines", "move"),
    [
        ("xyz", "xyz", None),
        ("xyx", "xy", None),
        ("xxx", "x", None),
        ("xyx", "xyz", Move("node-2", "z")),
        ("zyz", "xyz", Move("node-0", "x")),
        ("zyz", "nyz", Move("node-0", "n")),
        ("zyz", "nxyz", Move("node-0", "x")),
        ("xxx", "xy", Move("node-1", "y")),
    ],
)
def test_a_node_that_shares_its_machine_moves_home_or_else_to_a_free_machine(hosts, machines, move):
    assert next_move(nodes(hosts), list(machines), HOMES) == move


def test_nothing_moves_while_an_actor_was_last_seen_on_a_lost_machine():
    assert next_move(nodes("xxz"), ["x", "y"], HOMES) is None


def test_separate_gateways_are_spread_too():
    workers = [seat("a/w0", "x", "worker-0"), seat("a/w1", "y", "worker-1")]
    gateways = [seat("a/g0", "x", "gateway-0"), seat("a/g1", "x", "gateway-1")]
    assert next_move(workers + gateways, ["x", "y"], HOMES) == Move("gateway-1", "y")


@pytest.mark.parametrize("machines", ["xy", "xyz", "nxyz"])
def test_moves_end_with_an_even_spread_and_move_no_actor_twice(machines):
    for start in product(machines, repeat=4):
        hosts, moved = list(start), set()
        while move := next_move(nodes(hosts), list(machines), HOMES):
            assert move.actor not in moved, start
            moved.add(move.actor)
            hosts[int(move.actor[-1])] = move.machine
        loads = [hosts.count(machine) for machine in machines]
        assert max(loads) - min(loads) <= 1, start
