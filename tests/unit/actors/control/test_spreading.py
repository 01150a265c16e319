"""Which actor moves to which machine."""

from itertools import product

import pytest

from presence_actors.actors.control.spreading import (
    AWAY_MS_MAX,
    LAST_CALL_MS,
    UNHEARD_MS,
    Homes,
    Move,
    is_lost_to_most,
    next_move,
    urgent_moves,
)
from presence_actors.actors.directory import (
    Description,
    Directory,
    LeaseAnswer,
    Machine,
    WorkerEntry,
)
from presence_actors.core.messages import Roster
from presence_actors.core.shared import doubt_lease
from tests.long_runs import variants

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
        ("zyy", "xyz", Move("node-0", "x")),
        ("xzy", "xyz", Move("node-1", "y")),
        ("xxx", "xy", Move("node-1", "y")),
    ],
)
def test_a_node_that_shares_its_machine_moves_home_or_else_to_a_free_machine(hosts, machines, move):
    assert next_move(nodes(hosts), list(machines), HOMES) == move


def test_nothing_moves_while_an_actor_was_last_seen_on_a_lost_machine():
    assert next_move(nodes("xxz"), ["x", "y"], HOMES) is None


def test_a_node_leaves_an_unwanted_machine_if_there_is_another():
    assert next_move(nodes("xxz"), ["x", "y"], HOMES, ["z"]) == Move("node-2", "y")
    assert next_move(nodes("zz"), [], HOMES, ["z"]) is None


@pytest.mark.parametrize(
    ("ends_at", "silent", "moves"),
    [
        pytest.param(LAST_CALL_MS + 1, [], [], id="a drain has time"),
        pytest.param(LAST_CALL_MS, [], [Move("node-3", "w")], id="late"),
        pytest.param(LAST_CALL_MS, ["node-0"], [Move("node-3", "x")], id="one machine is silent"),
        pytest.param(LAST_CALL_MS, ["node-0", "node-1", "node-2"], [], id="all others are"),
    ],
)
def test_the_supervisor_beats_the_deadline_of_a_drain(ends_at, silent, moves):
    machines = dict.fromkeys("wxy", Machine("")) | {"z": Machine("", False, ends_at)}
    assert urgent_moves(nodes("wxyz"), machines, silent=silent, wall=0) == moves


@pytest.mark.parametrize(
    ("live", "witnesses", "runs_ms", "unheard_ms", "is_lost"),
    [
        pytest.param("wxy", "wxy", UNHEARD_MS, UNHEARD_MS, True, id="most"),
        pytest.param("wx", "wx", UNHEARD_MS, UNHEARD_MS, True, id="half"),
        pytest.param("wxy", "w", UNHEARD_MS, UNHEARD_MS, False, id="the head alone"),
        pytest.param("wmn", "w", UNHEARD_MS, UNHEARD_MS, True, id="with new machines"),
        pytest.param("wxy", "wxy", UNHEARD_MS, 500, False, id="heard"),
        pytest.param("wxy", "wxy", 500, UNHEARD_MS, False, id="young workers"),
    ],
)
def test_a_machine_is_lost_if_half_of_all_are_reached_and_none_hears_it(
    live, witnesses, runs_ms, unheard_ms, is_lost
):
    workers, gateways = nodes("wxyz")[:4], nodes("wxyz")[4:]
    directory = Directory(
        workers=tuple(WorkerEntry(one.name, one.node, one.host, None) for one in workers),
        files=Roster({one.node: one.host for one in workers}),
        roster=Roster({one.node: one.host for one in gateways}),
    )
    testimony = doubt_lease.Testimony(runs_ms, {"a/g3/0": unheard_ms})
    answers = [LeaseAnswer(at, testimony=testimony) for at in witnesses]
    assert is_lost_to_most("z", live, directory, answers) == is_lost


def test_separate_gateways_are_spread_too():
    workers = [seat("a/w0", "x", "worker-0"), seat("a/w1", "y", "worker-1")]
    gateways = [seat("a/g0", "x", "gateway-0"), seat("a/g1", "x", "gateway-1")]
    assert next_move(workers + gateways, ["x", "y"], HOMES) == Move("gateway-1", "y")


def test_a_machine_that_returns_after_a_long_time_gets_the_node_that_it_had():
    homes = {"a/w0": "y", "a/w1": "y", "a/w2": "z"}
    assert next_move(nodes("yyz"), ["x", "y", "z"], homes) == Move("node-0", "x")


def settled(start, machines, homes):
    """Return the hosts after all moves."""
    hosts = list(start)
    by_name = {f"a/w{index}": home for index, home in enumerate(homes)}
    for _ in range(2 * len(hosts)):
        move = next_move(nodes(hosts), list(machines), by_name)
        if move is None:
            return "".join(hosts)
        hosts[int(move.actor[-1])] = move.machine
    pytest.fail(f"the moves from {start} to the homes {homes} do not end")


@pytest.mark.slow
@pytest.mark.parametrize("machines", variants("xy", "xyz"))
def test_moves_end_with_an_even_spread_whatever_the_homes_are(machines):
    for start, homes in product(product(machines, repeat=4), product("xyz", repeat=4)):
        loads = [settled(start, machines, homes).count(machine) for machine in machines]
        assert max(loads) - min(loads) <= 1, (start, homes)


@pytest.mark.parametrize("homes", ["xyz", "xyzx", "xyzxy"])
def test_all_nodes_return_home_from_anywhere(homes):
    for start in product("xyz", repeat=len(homes)):
        assert settled(start, "xyz", homes) == homes, start


def test_another_machine_becomes_the_home_of_a_worker_that_stays_there():
    homes, away = Homes(), {**HOMES, "a/w2": "x"}
    assert homes.renew(HOMES, away, 0) == HOMES
    assert homes.renew(HOMES, away, AWAY_MS_MAX - 1) == HOMES
    assert homes.renew(HOMES, away, AWAY_MS_MAX) == away


def test_a_return_home_starts_the_time_again():
    homes, away = Homes(), {**HOMES, "a/w2": "x"}
    homes.renew(HOMES, away, 0)
    homes.renew(HOMES, HOMES, 1)
    assert homes.renew(HOMES, away, AWAY_MS_MAX) == HOMES


def test_a_worker_without_a_home_takes_its_machine_at_once():
    assert Homes().renew({"a/w0": ""}, HOMES, 0) == HOMES
