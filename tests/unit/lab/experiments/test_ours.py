"""The translation between a schedule and our service."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import StatusFrame, UserStatus
from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.ours import (
    Recorder,
    Route,
    cluster_config,
    impaired_pairs,
    read_status,
    zones_of,
)
from presence_actors.lab.experiments.schedule import (
    Form,
    Layout,
    Schedule,
    SiteFault,
    SiteFaultKind,
    Status,
)
from presence_actors.lab.experiments.workload import draw_schedule
from presence_actors.lab.sim.shape import SimConfig


def _frame(status: str, user: str = "u0", *, as_of: int | None = None) -> StatusFrame:
    since = None if as_of is None else WallMs(as_of)
    return StatusFrame(user=UserId(user), status=UserStatus(status), as_of=since)


@pytest.mark.parametrize(
    ("layout", "zones", "counts"),
    [
        (Layout(sites=3, form=Form.ZONES, nodes=2), ("a", "b", "c"), (2, 2, 2)),
        (Layout(sites=3, form=Form.NODES), ("a",), (3, 3, 3)),
        (Layout(sites=3, form=Form.GATEWAYS), ("a",), (0, 3, 3)),
    ],
)
def test_every_worker_of_a_layout_has_every_shard(layout, zones, counts) -> None:
    """The counts are those of nodes, workers and replicas in each zone."""
    config = SimConfig.of(cluster_config(layout, Knobs()))
    assert (zones_of(layout), (config.nodes, config.workers, config.replicas)) == (zones, counts)


def test_a_link_stands_for_all_processes_of_its_sites_in_one_direction() -> None:
    """Node 1 sends nothing to node 0."""
    fault = SiteFault(kind=SiteFaultKind.CUT, start_ms=0, end_ms=None, links=((1, 0),))
    assert sorted(impaired_pairs(Layout(sites=2, form=Form.NODES), fault)) == [
        ("a/g1", "a/g0"),
        ("a/g1", "a/w0"),
        ("a/w1", "a/g0"),
        ("a/w1", "a/w0"),
    ]


def test_a_gateway_cut_includes_the_worker_of_its_own_site_and_spares_gossip() -> None:
    """The fault's links, which are for the other strategies, do not count."""
    fault = SiteFault(
        kind=SiteFaultKind.GATEWAY_CUT, start_ms=0, end_ms=None, links=((0, 1),), site=1
    )
    assert sorted(impaired_pairs(Layout(sites=2, form=Form.GATEWAYS), fault)) == [
        ("a/g1", "a/w0"),
        ("a/g1", "a/w1"),
        ("a/w0", "a/g1"),
        ("a/w1", "a/g1"),
    ]


@pytest.mark.parametrize(
    ("frame", "shown"),
    [
        (_frame("away"), Status.AWAY),
        (_frame("offline"), Status.OFFLINE),
        (_frame("unknown"), Status.DOUBT),
        (_frame("unreachable", as_of=5), Status.DOUBT),
        (_frame("offline", as_of=5), Status.MARKED_OFFLINE),
        (_frame("online", as_of=5), Status.DOUBT),
    ],
)
def test_a_status_is_a_doubt_only_if_the_frame_says_so(frame: StatusFrame, shown: Status) -> None:
    """An app sees the same marks."""
    assert read_status(frame)[0] is shown


def test_the_recorder_keeps_only_changes_after_the_start() -> None:
    """Two kinds of doubt in a row are one belief."""
    layout = Layout(sites=1, form=Form.ZONES)
    recorder = Recorder(
        Schedule(
            seed=0,
            layout=layout,
            clocks_ms=(0,),
            faults=(),
            end_ms=9,
            initial=(0, None),
            bulk_users=0,
            actions=(),
        )
    )
    recorder.note(0, 0, _frame("online"))
    assert not recorder.shows_initial
    recorder.note_all(0, 0, {"u1": _frame("offline", "u1")})
    assert recorder.shows_initial
    recorder.start()
    for at_ms, status in enumerate(["online", "unreachable", "unknown", "dnd"]):
        recorder.note(at_ms, 0, _frame(status))
    assert [(one.at_ms, one.shown) for one in recorder.beliefs] == [
        (1, Status.DOUBT),
        (3, Status.DND),
    ]


def test_a_device_tries_one_site_after_the_other_only_once_it_was_sent_away():
    schedule = draw_schedule(Experiment(topology="islands", users=1), 0)
    route = Route(schedule, 1)
    assert [route.dial(), route.dial()] == [1, 1]
    route.note_sent_away()
    assert [route.dial(), route.dial()] == [2, 0]
    route.move(2)
    assert route.dial() == 2
    pinned = Route(draw_schedule(Experiment(topology="islands", users=1, pinned=True), 0), 1)
    pinned.note_sent_away()
    assert pinned.dial() == 1
