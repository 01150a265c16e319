"""What the supervisor makes of its actors' reports during a change. Uses no Ray."""

import pytest
from msgspec.structs import replace

from presence_actors.actors.control.reconciler import (
    BROKEN_AFTER_MS,
    DRAIN_REASON,
    STALL_MS,
    START_ERROR_MS,
    Reconciler,
)
from presence_actors.actors.control.stalls import unheard
from presence_actors.actors.control.succession import Succession
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import (
    Description,
    Inspection,
    LeaseAnswer,
    Machine,
    actors_of,
)
from presence_actors.actors.settings import Order, Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.rollout import Drain, Rest, Start, Stop, Undrain, Wait
from presence_actors.core.shared import doubt_lease
from presence_actors.core.shared.placement import Progress
from presence_actors.core.views import GatewayView, HttpSessionsView
from presence_actors.links.connection import LinkInfo

CONFIG = ClusterConfig(nodes=2, shards=1)
COUNTERS = ("queued_bytes", "bytes_in", "bytes_out", "frames_in", "frames_out", "dropped")


def open_link(name: str) -> LinkInfo:
    unknown = dict.fromkeys(("node", "role", "rtt_ms", "since", "trouble"))
    return LinkInfo(name=name, open=True, direction="out", **unknown, **dict.fromkeys(COUNTERS, 0))


class Node:
    """What a node reports. Tests set the attributes."""

    def __init__(self, generation: str, host: str) -> None:
        self.generation, self.host = generation, host
        self.answers, self.trouble = True, None
        self.syncing, self.released, self.is_clearing = (), (), False
        self.draining, self.sessions, self.http_sessions = None, 0, None


class Stage:
    """Two nodes of the generation `old`, and the rounds of their supervisor."""

    def __init__(self) -> None:
        self.nodes = {"node-0": Node("old", "x"), "node-1": Node("old", "y")}
        self.now = 0
        self.supervision = Supervision(CONFIG, started=0)
        self._report()
        self.supervision.renew_directory(instant=0, wall=1)

    def order(self, generation: str, *, is_ordered: bool = True) -> None:
        """Replace the supervisor."""
        directory, self.supervision = self.supervision.directory, Supervision(CONFIG, started=0)
        self.supervision.adopt(["supervisor-1", *self.nodes])
        self.supervision.recover(directory)
        settings = Settings(config=CONFIG, link_secret=Secret(b"s"), generation=generation)
        self.reconciler = Reconciler(settings, self.supervision, is_ordered=is_ordered)

    def round(self, after_ms: int = 1):
        self.now += after_ms
        step = self.reconciler.plan(self._report(), self.now)
        self.supervision.renew_directory(instant=self.now, wall=1)
        return step

    def restart_first_node(self, generation: str) -> Node:
        """Take the steps up to the start of the next `node-0`, and return that."""
        old = self.nodes["node-0"]
        assert isinstance(self.round(), Drain)
        old.draining = DRAIN_REASON
        assert isinstance(self.round(), Rest)
        old.released = (0,)
        assert isinstance(self.round(), Stop)
        self.supervision.note_ended(["a/g0/1", "a/w0/1"])
        self.supervision.remove("node-0")
        del self.nodes["node-0"]
        assert isinstance(self.round(), Start)
        assert self.directory.change.starting == ("node-0",)
        self.supervision.add("node-0")
        self.nodes["node-0"] = Node(generation, old.host)
        return self.nodes["node-0"]

    @property
    def directory(self):
        return self.supervision.directory

    def _report(self) -> list[Inspection]:
        inspections, layout = [], self.directory.layout
        for name, node in self.nodes.items():
            self.supervision.note_answer(name, self.now, has_answered=node.answers)
            if not node.answers:
                continue
            worker, gateway = (
                Description(
                    *(seat.node_name, f"{seat.node_name}/1", seat.role, node.host, 1, 0),
                    *(("h", 1), "ws://h", node.trouble),
                    actor=name,
                    generation=node.generation,
                )
                for seat in actors_of(CONFIG)[name]
            )
            progress = Progress(
                layout.version if layout else 0, node.syncing, node.released, node.is_clearing
            )
            self.supervision.learn(replace(worker, progress=progress))
            self.supervision.learn(gateway)
            view = GatewayView(
                *(gateway.node, True, 0, node.sessions, 0, 0, 0, [], [], 0, 0, 0, 0),
                draining=node.draining,
            )
            links = [*map(open_link, ("a/w0", "a/w1"))]
            inspections.append(
                Inspection(gateway, view, links, [], http_sessions=node.http_sessions)
            )
        return inspections


def test_a_worker_rests_until_its_successor_has_synced_even_if_the_supervisor_restarts() -> None:
    stage = Stage()
    stage.order("new")
    successor = stage.restart_first_node("new")
    assert stage.reconciler.machine_for(actors_of(CONFIG)["node-0"][0]) == "x"
    successor.syncing = (0,)
    stage.order("new", is_ordered=False)
    assert stage.round() == Wait("a/w0 syncs 1 shard")
    assert stage.directory.layout.resting == ("a/w0",)
    successor.syncing = ()
    assert stage.round().actor.name == "node-1"
    assert stage.directory.layout.resting == ()


def test_a_node_that_was_lost_with_the_supervisor_is_not_down_on_purpose() -> None:
    stage = Stage()
    del stage.nodes["node-1"]
    stage.order("old", is_ordered=False)
    stage.reconciler.note_machines({"x": Machine("x")})
    assert [actor.name for actor in stage.round().actors] == ["node-1"]
    assert stage.directory.change.starting == ()


def test_sessions_are_waited_for_however_long_and_a_stalled_handover_halts() -> None:
    stage = Stage()
    stage.order("new")
    node = stage.nodes["node-0"]
    node.draining, node.sessions = DRAIN_REASON, 1
    for _ in range(3):
        assert stage.round(STALL_MS).is_bounded
        assert not stage.directory.change.is_halted
    node.sessions = 0
    assert isinstance(stage.round(), Rest)
    stage.round(STALL_MS - 1)
    assert not stage.directory.change.is_halted
    stage.round()
    assert stage.directory.change.is_halted


def test_the_wait_for_an_http_session_says_which_and_until_when() -> None:
    stage = Stage()
    stage.order("new")
    node = stage.nodes["node-0"]
    node.draining, node.sessions = DRAIN_REASON, 1
    node.http_sessions = HttpSessionsView(1, "default", "ann", "door", 1_764_000_065_000)
    assert stage.round().is_bounded
    assert stage.directory.change.step == (
        "a/g0 still has HTTP session 'door' of 'ann' in namespace default, "
        "until it is renewed elsewhere or ends at 16:01:05 UTC"
    )
    node.sessions, node.http_sessions = 3, replace(node.http_sessions, count=3)
    assert "and 2 more, until they" in stage.round().reason


def test_a_lasting_start_error_halts_the_change_until_it_is_mended() -> None:
    stage = Stage()
    stage.order("new")
    successor = stage.restart_first_node("new")
    successor.trouble = "port in use"
    stage.round()
    assert not stage.directory.change.is_halted
    assert stage.round(START_ERROR_MS) == Wait("a/w0 cannot start: port in use")
    assert stage.directory.change.is_halted
    successor.trouble = None
    assert isinstance(stage.round(), Drain)
    assert not stage.directory.change.is_halted


def test_a_new_actor_that_crashes_before_it_reports_is_replaced_by_a_rollback() -> None:
    stage = Stage()
    stage.order("new")
    stage.restart_first_node("new").answers = False
    assert stage.round() == Wait("node-0 is starting")
    stage.order("old")
    assert [actor.name for actor in stage.round().actors] == ["node-0"]


def test_an_old_actor_that_falls_silent_is_given_time_to_return() -> None:
    stage = Stage()
    stage.order("new")
    stage.round()
    stage.nodes["node-1"].answers = False
    assert stage.round() == stage.round(BROKEN_AFTER_MS - 1) == Wait("node-1 does not answer")
    assert isinstance(stage.round(), Stop)


def test_a_rollback_ends_its_own_drain_and_leaves_that_of_an_operator() -> None:
    stage = Stage()
    stage.nodes["node-0"].draining, stage.nodes["node-1"].draining = DRAIN_REASON, "by hand"
    stage.order("old")
    step = stage.round()
    assert (type(step), step.actor.name) == (Undrain, "node-0")
    stage.nodes["node-0"].draining = None
    assert stage.round() is None
    assert not stage.reconciler.is_changing


def test_a_node_moves_only_after_a_fetched_file_has_been_handed_over() -> None:
    stage = Stage()
    stage.order("old")
    stage.nodes["node-1"].host, stage.nodes["node-1"].is_clearing = "x", True
    assert stage.round() is None
    for name in stage.directory.seat_names():
        stage.supervision.note_version(name, stage.directory.version)
    stage.reconciler.note_machines(dict.fromkeys("xy", Machine("")))
    assert stage.round() == Wait("a/w1 hands over records")
    stage.nodes["node-1"].is_clearing = False
    assert isinstance(stage.round(), Drain)


def test_an_actor_leaves_a_lost_machine_on_evidence_and_returns_to_one_that_is_back():
    stage = Stage()
    stage.order("old", is_ordered=False)
    stage.round()
    place, rest = stage.reconciler.place, {"x": Machine("")}
    assert place("node-1", rest, []) is None
    assert place("node-1", rest | {"y": Machine("rebooted")}, []) == "y"
    stage.supervision.remove_machine("y", 1)
    assert place("node-1", rest | {"new": Machine("")}, []) == "new"


@pytest.mark.parametrize(("earlier", "goes_back"), [("old", True), ("older", False)])
def test_a_release_is_taken_back_only_while_the_one_before_still_runs(earlier, goes_back) -> None:
    stage = Stage()
    stage.order("new")
    fallback = Settings(config=CONFIG, link_secret=Secret(b"s"), generation=earlier)
    settings = replace(fallback, generation="new", fallback=fallback, order=Order(number=4))
    succession = Succession(settings, stage.supervision, 0)
    stage.restart_first_node("new").trouble = "a bad build"
    stage.round()
    assert succession.fallback() is None
    stage.round(START_ERROR_MS)
    assert succession.fallback() == (
        replace(fallback, order=Order(number=5)) if goes_back else None
    )


def test_a_node_hangs_only_if_its_peers_miss_it_too() -> None:
    stage = Stage()

    def hangs(unheard_ms: int) -> bool:
        answer = LeaseAnswer("y", doubt_lease.Testimony(99_000, {"a/g0/1": unheard_ms}))
        return unheard("node-0", stage.supervision, [answer])

    assert (hangs(500), hangs(20_000)) == (False, True)
    assert not unheard("node-0", stage.supervision, [])
