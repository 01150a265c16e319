"""Which machines get nodes, and when a supervisor orders its successor. Uses no Ray."""

import pytest
from msgspec.structs import replace

from presence_actors.actors.control.fitness import Fitness
from presence_actors.actors.control.sizes import sized_for
from presence_actors.actors.control.spreading import Move
from presence_actors.actors.control.succession import Succession
from presence_actors.actors.directory import Machine
from presence_actors.actors.settings import Order, Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import Now
from tests.unit.actors.control.test_reconciler import CONFIG, Stage

X, Y, Z = (Machine(name) for name in "XYZ")
BROKEN = replace(Z, is_wanted=False, hindrance="it has no Python")
DRAINED = replace(X, is_wanted=False, ends_at=99_000)


def test_a_machine_gets_no_node_before_its_check_and_a_failed_one_is_repeated() -> None:
    fitness, machines = Fitness(["X"]), {"x": X, "y": Y, "z": Z}

    def usable(now: int) -> str:
        return "".join(
            at for at, one in fitness.judged(machines, ["Y"], now).items() if one.is_usable
        )

    assert (usable(0), fitness.take_due(machines, 0), fitness.take_due(machines, 1)) == (
        "xy",
        ["z"],
        [],
    )
    asked = [0]
    for now in range(0, 300_000, 1_000):
        if now == asked[-1]:
            fitness.note("Z", BROKEN.hindrance, now)
        elif fitness.take_due(machines, now):
            asked.append(now)
            fitness.note("Z", BROKEN.hindrance, now)
        assert fitness.judged(machines, (), now)["z"] == BROKEN
    assert [at // 1_000 for at in asked] == [0, 15, 45, 105, 165, 225, 285]
    fitness.note("Z", "", 1_000_000)
    assert usable(1_000_000) == "xyz"


def test_a_node_waits_only_briefly_for_the_check_of_its_own_machine() -> None:
    stage, fitness = Stage(), Fitness(["Y"])
    stage.order("old", is_ordered=False)
    machines = {"x": X, "y": Y}
    fitness.take_due(machines, 0)
    places = [
        stage.reconciler.place("node-0", fitness.judged(machines, (), now), [])
        for now in (9_999, 10_000)
    ]
    assert places == [None, "y"]


def test_a_node_of_a_drained_machine_goes_to_its_file_also_under_the_next_supervisor() -> None:
    stage, machines = Stage(), {"x": DRAINED, "a": Machine("A"), "y": Y, "z": BROKEN}
    stage.order("old", is_ordered=False)
    stage.round()
    stage.reconciler.note_machines(machines, may_move=False)
    assert stage.reconciler.take_urgent_moves(Now(0, 98_000)) == [Move("node-0", "y")]
    assert stage.reconciler.plan_removal("node-0") == (("x", "y"), [])
    del stage.nodes["node-0"]
    stage.order("old", is_ordered=False)
    stage.reconciler.note_machines(machines)
    stage.round()
    stage.supervision.add("node-0")
    assert stage.reconciler.place("node-0", machines, []) == "y"
    assert stage.directory.avoided == {"z": BROKEN.hindrance}


@pytest.mark.parametrize(
    ("machines", "known", "listed"),
    [
        pytest.param({"x": X, "y": Y, "z": BROKEN}, "XY", None, id="safe"),
        pytest.param({"x": DRAINED, "y": Y, "z": BROKEN}, "XY", ("Y",), id="drained"),
        pytest.param({"x": DRAINED, "z": BROKEN}, "XY", None, id="nowhere to go"),
        pytest.param({"x": X, "y": Y, "z": BROKEN}, "XW", ("X", "Y"), id="could restart on z"),
        pytest.param({"x": X, "y": Y}, "XW", None, id="could restart anywhere"),
    ],
)
def test_a_supervisor_hands_over_before_ray_ends_it(machines, known, listed) -> None:
    settings = Settings(config=CONFIG, link_secret=Secret(b"s"), order=Order(machines=(*known,)))
    successor = Succession(settings, Stage().supervision, 0).successor(
        machines, "x", 0, is_changing=False
    )
    assert (successor and successor.order) == (
        listed and Order(number=1, machines=listed, is_handover=True)
    )


@pytest.mark.parametrize(
    ("is_settled", "is_changing", "leaves"),
    [(True, False, True), (False, False, False), (True, True, False)],
)
def test_a_supervisor_leaves_an_unfit_machine_once_the_nodes_run(
    is_settled, is_changing, leaves, monkeypatch
) -> None:
    supervision = Stage().supervision
    monkeypatch.setattr(supervision, "is_settled", lambda: is_settled)
    settings = Settings(config=CONFIG, link_secret=Secret(b"s"), order=Order(machines=("Y", "Z")))
    successor = Succession(settings, supervision, 0).successor(
        {"y": Y, "z": BROKEN}, "z", 0, is_changing=is_changing
    )
    wanted = Order(number=1, machines=("Y",), is_handover=True) if leaves else None
    assert (successor and successor.order) == wanted


def test_a_pool_stops_growing_where_its_ports_would_meet_those_of_the_links() -> None:
    config = ClusterConfig(nodes_per_machine=4, link_port=4010, replicas=3)
    assert [sized_for(config, count).nodes for count in (0, 2, 3)] == [3, 8, 10]
