"""Tests a worker's directory of zones, and which workers it dials."""

from collections.abc import Iterable
from itertools import product

import pytest

from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId
from presence_actors.core.messages import Roster, Worker, ZoneReport
from presence_actors.core.replica.peers.zones import ZoneDirectory
from presence_actors.core.shared.placement import layout_of, members_of
from tests.unit.core.builders import G0, W0, name
from tests.unit.core.replica.replica_stage import KNOBS, Stage, attach, bodies

A, B, C = ZoneId("a"), ZoneId("b"), ZoneId("c")


def workers_of(zone: str, *ports: int) -> list[Worker]:
    """Return the workers of a zone, listening on these ports."""
    return [
        Worker(NodeName(f"{zone}/w{index}"), "1", ("127.0.0.1", port))
        for index, port in enumerate(ports)
    ]


def directory_of(
    node: str, *reports: ZoneReport, retired: tuple[ZoneId, ...] = ()
) -> ZoneDirectory:
    """Return the directory of a worker in a zone of two, after these reports."""
    directory = ZoneDirectory(NodeId(node), shards=4, replicas=2)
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
    directory = ZoneDirectory(NodeId("a/w0/01"), shards=4, replicas=2)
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
    assert directory_of(node, OF_B).dial.targets == dialled


def test_a_worker_that_moved_is_dialled_where_it_is_now() -> None:
    """Its zone has sent a newer report."""
    directory = directory_of("a/w0/01", OF_B, ZoneReport(B, 6, workers_of("b", 29, 22)))
    assert directory.dial.targets[NodeName("b/w0")] == ("127.0.0.1", 29)


def test_a_worker_without_an_address_is_not_dialled() -> None:
    """It does not listen yet."""
    report = ZoneReport(B, 5, [Worker(NodeName("b/w0"), "ray-node")])
    assert directory_of("a/w0/01", report).dial.targets == {}


def test_a_retired_zone_is_neither_dialled_nor_counted_until_it_is_restored() -> None:
    """Its report is still kept."""
    directory = directory_of("a/w0/01", OF_B, OF_C, retired=(B,))
    assert [zone for zone, _ in directory.others()] == [C]
    assert list(directory.dial.targets) == ["c/w0"]
    assert OF_B in directory.reports_of_others()
    directory.note_cluster(ClusterChanged(workers_of("a", 1, 2), version=2))
    assert [zone for zone, _ in directory.others()] == [B, C]


def test_a_new_incarnation_recovers_the_zones_from_the_supervisor() -> None:
    """A newer report from a peer wins, in either order of arrival."""
    newer = ZoneReport(B, 6, workers_of("b", 29, 22))
    event = ClusterChanged(workers_of("a", 1, 2), version=1, reports=[OF_B, OF_C])
    directory = ZoneDirectory(NodeId("a/w0/02"), shards=4, replicas=2)
    directory.note_cluster(event)
    assert [zone for zone, _ in directory.others()] == [B, C]
    assert directory.reports_of_others() == [OF_B, OF_C]
    assert directory.note_report(newer)
    directory.note_cluster(event)
    assert directory.reports_of_others() == [newer, OF_C]


def zones_sent(sends: Iterable[Send]) -> dict[str, list[str]]:
    """Return {recipient: the zones whose reports it gets}."""
    return {send.to: [report.zone for report in send.messages] for send in sends}


def test_a_report_goes_neither_to_its_own_zone_nor_to_its_source() -> None:
    directory = directory_of("a/w0/01", OF_B, OF_C)
    assert zones_sent(directory.announce()) == {"b/w0": [A], "b/w1": [A], "c/w0": [A]}
    forwarded = directory.forward([OF_B, OF_C], NodeId("b/w1/01"))
    assert zones_sent(forwarded) == {"a/w1": [B, C], "b/w0": [C], "c/w0": [B]}


def test_a_single_zone_sends_reports_only_to_a_worker_of_another() -> None:
    directory = directory_of("a/w0/01")
    assert [*directory.announce(), *directory.greet(NodeId("a/w1/01"))] == []
    assert zones_sent(directory.greet(NodeId("b/w0/01"))) == {"b/w0": [A]}


def large_directory(index: int, *, shards: int) -> ZoneDirectory:
    """Return the directory of a worker in zone a, where both a and b have 40 workers."""
    directory = ZoneDirectory(NodeId(f"a/w{index}/01"), shards=shards, replicas=2)
    directory.note_cluster(ClusterChanged(workers_of("a", *range(40)), version=1))
    directory.note_report(ZoneReport(B, 1, workers_of("b", *range(40))))
    return directory


@pytest.mark.parametrize("first", ["a/w0", "a/w17", "a/w9"])
def test_a_report_gets_from_any_worker_to_all_even_if_few_share_a_shard_and_one_is_down(
    first: str,
) -> None:
    """A zone joins at one worker. The others must learn of it before they can dial it."""
    reached = [first]
    for worker in reached:
        sends = large_directory(int(worker[3:]), shards=1).forward([OF_B], NodeId("b/w0/01"))
        reached += [send.to for send in sends if send.to not in (*reached, "a/w1")]
    assert len(reached) == 39


def test_in_large_zones_a_new_link_carries_reports_only_between_neighbours() -> None:
    directory = large_directory(0, shards=40)
    ours, theirs = (layout_of(workers_of(zone, *range(40)), replicas=2) for zone in "ab")
    shards = [shard for shard in map(ShardId, range(40)) if "a/w0" in members_of(shard, ours)]
    sharing = {name for shard in shards for name in members_of(shard, theirs)}
    greeted = {send.to for n in range(41) for send in directory.greet(NodeId(f"b/w{n}/01"))}
    assert sharing
    assert greeted == {*sharing, "b/w0", "b/w40"}


@pytest.mark.slow
@pytest.mark.parametrize("sizes", [(40, 40), (40, 3), (17, 50)])
def test_of_large_zones_few_pairs_have_a_link_and_both_ends_expect_it(sizes) -> None:
    workers = {
        zone: workers_of(zone, *range(1, n + 1)) for zone, n in zip((A, B), sizes, strict=True)
    }
    dials = {}
    for zone, other in ((A, B), (B, A)):
        for worker in workers[zone]:
            directory = ZoneDirectory(NodeId(f"{worker.name}/01"), shards=8, replicas=2)
            directory.note_cluster(ClusterChanged(workers[zone], version=1))
            directory.note_report(ZoneReport(other, 1, workers[other]))
            dials[worker.name] = directory.dial
    links = {(name, far) for name, dial in dials.items() for far in dial.targets}
    assert links == {(far, name) for name, dial in dials.items() for far in dial.awaited}
    layouts = [layout_of(one, replicas=2) for one in workers.values()]
    for shard in map(ShardId, range(8)):
        assert links.issuperset(product(*(members_of(shard, layout) for layout in layouts)))
    assert ("a/w0", "b/w0") in links, "a takeover asks over this link"
    assert len(links) <= 8 * 2 * 2 + max(sizes)


def test_a_report_has_short_names_for_hosts_and_the_same_placement() -> None:
    hosts = ["x" * 56, "x" * 56, "", "y" * 56, "z" * 56]
    workers = [Worker(NodeName(f"a/w{index}"), host) for index, host in enumerate(hosts)]
    layout, directory = layout_of(workers, replicas=2), directory_of("a/w0/01")
    directory.note_cluster(ClusterChanged(workers, layout=layout, roster=Roster({G0: hosts[3]})))
    (report,) = directory.reports()
    assert [worker.host for worker in report.workers] == ["1", "1", "", "2", "3"]
    assert (report.layout, report.roster) == (
        layout_of(report.workers, replicas=2),
        Roster({G0: "2"}),
    )
    for shard in map(ShardId, range(32)):
        assert members_of(shard, report.layout) == members_of(shard, layout)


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
