"""Tests a worker's directory of zones, and which workers it dials."""

from __future__ import annotations

import pytest

from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ZoneId
from presence_actors.core.messages import Worker, ZoneReport
from presence_actors.core.replica.peers.zones import ZoneDirectory
from tests.unit.core.builders import G0, W0, name
from tests.unit.core.replica.replica_stage import KNOBS, Stage, attach, bodies

A, B, C = ZoneId("a"), ZoneId("b"), ZoneId("c")


def workers_of(zone: str, *ports: int) -> list[Worker]:
    """Return the workers of a zone, listening on these ports."""
    return [
        Worker(NodeName(f"{zone}/w{index}"), "ray-node", ("127.0.0.1", port))
        for index, port in enumerate(ports)
    ]


def directory_of(
    node: str, *reports: ZoneReport, retired: tuple[ZoneId, ...] = ()
) -> ZoneDirectory:
    """Return the directory of a worker in a zone of two, after these reports."""
    directory = ZoneDirectory(NodeId(node))
    zone = node.partition("/")[0]
    directory.note_cluster(ClusterChanged(workers_of(zone, 1, 2), version=1, retired=list(retired)))
    for report in reports:
        directory.note_report(report)
    return directory


OF_A = ZoneReport(A, 5, workers_of("a", 11, 12))
OF_B = ZoneReport(B, 5, workers_of("b", 21, 22))
OF_C = ZoneReport(C, 5, workers_of("c", 31))


def test_of_two_reports_of_a_zone_the_newer_one_counts() -> None:
    """The order of arrival is irrelevant, and a duplicate is not new."""
    newer = ZoneReport(B, 6, workers_of("b", 23))
    directory = directory_of("a/w0/01")
    assert directory.note_report(OF_B)
    assert not directory.note_report(OF_B)
    assert directory.note_report(newer)
    assert not directory.note_report(OF_B)
    assert dict(directory.others()) == {B: newer.workers}


def test_a_report_of_our_own_zone_is_ignored() -> None:
    """It may be outdated, or come from another cluster with the same name."""
    directory = directory_of("a/w0/01")
    assert not directory.note_report(ZoneReport(A, 99, workers_of("a", 99)))
    assert directory.reports() == [ZoneReport(A, 1, workers_of("a", 1, 2))]


def test_reports_include_our_own_zone_and_all_others() -> None:
    """A third zone therefore needs the address of only one worker."""
    directory = directory_of("b/w0/01", OF_C, OF_A)
    assert directory.reports() == [OF_A, ZoneReport(B, 1, workers_of("b", 1, 2)), OF_C]


def test_an_unchanged_cluster_is_not_reported_as_changed() -> None:
    """The supervisor sends its directory repeatedly."""
    directory = ZoneDirectory(NodeId("a/w0/01"))
    event = ClusterChanged(workers_of("a", 1), version=7)
    assert directory.note_cluster(event)
    assert not directory.note_cluster(event)


@pytest.mark.parametrize(
    ("node", "dialled"),
    [
        ("a/w1/01", {"b/w0": ("127.0.0.1", 21), "b/w1": ("127.0.0.1", 22)}),
        ("c/w0/01", {}),
    ],
)
def test_of_two_zones_the_smaller_name_dials(
    node: str, dialled: dict[str, tuple[str, int]]
) -> None:
    """Each pair has one link, regardless of which zone joined the other."""
    assert directory_of(node, OF_B).targets == dialled


def test_a_worker_that_moved_is_dialled_where_it_is_now() -> None:
    """Its zone has sent a newer report."""
    directory = directory_of("a/w0/01", OF_B, ZoneReport(B, 6, workers_of("b", 29, 22)))
    assert directory.targets[NodeName("b/w0")] == ("127.0.0.1", 29)


def test_a_worker_without_an_address_is_not_dialled() -> None:
    """It does not listen yet."""
    report = ZoneReport(B, 5, [Worker(NodeName("b/w0"), "ray-node")])
    assert directory_of("a/w0/01", report).targets == {}


def test_a_retired_zone_is_neither_dialled_nor_counted_until_it_is_restored() -> None:
    """Its report is still kept."""
    directory = directory_of("a/w0/01", OF_B, OF_C, retired=(B,))
    assert [zone for zone, _ in directory.others()] == [C]
    assert list(directory.targets) == ["c/w0"]
    assert directory.retired == [B]
    assert OF_B in directory.reports_of_others()
    directory.note_cluster(ClusterChanged(workers_of("a", 1, 2), version=2))
    assert [zone for zone, _ in directory.others()] == [B, C]


def test_a_new_incarnation_recovers_the_zones_from_the_supervisor() -> None:
    """A newer report from a peer wins, in either order of arrival."""
    newer = ZoneReport(B, 6, workers_of("b", 29, 22))
    event = ClusterChanged(workers_of("a", 1, 2), version=1, reports=[OF_B, OF_C])
    directory = ZoneDirectory(NodeId("a/w0/02"))
    directory.note_cluster(event)
    assert [zone for zone, _ in directory.others()] == [B, C]
    assert directory.reports_of_others() == [OF_B, OF_C]
    assert directory.note_report(newer)
    directory.note_cluster(event)
    assert directory.reports_of_others() == [newer, OF_C]


def test_reports_are_forwarded_to_all_other_workers_except_their_source() -> None:
    """This includes other zones. A worker does not forward a report that it already has."""
    directory = directory_of("a/w0/01", OF_B, OF_C)
    assert directory.neighbours(NodeId("b/w1/01")) == ["a/w1", "b/w0", "c/w0"]


def test_a_retired_zone_is_not_passed_on_to_a_zone_that_joins_later() -> None:
    """That zone would never hear from it, and would show all rooms as partial."""
    directory = directory_of("b/w0/01", OF_A, OF_C, retired=(A,))
    assert [report.zone for report in directory.reports()] == [B, C]
    assert directory.reports_of_others() == [OF_A, OF_C]


def test_a_zone_that_joins_counts_as_silent_only_after_the_usual_time() -> None:
    """Otherwise every room would be partial until the first gossip of that zone."""
    stage = Stage()
    stage.replies(G0, attach())
    stage.passes(1_000, beating=[G0])
    stage.happens(ClusterChanged([Worker(name(W0), "host")], zones={B: OF_B.workers}))

    def silent_zones(until: int) -> set[str]:
        changes = bodies(stage.passes(until, beating=[G0]))
        return {zone for one in changes if one.reach is not None for zone in one.reach.zones}

    assert silent_zones(1_000 + KNOBS.unreachable_after_ms - 1) == set()
    assert silent_zones(2_000 + KNOBS.unreachable_after_ms) == {B}
