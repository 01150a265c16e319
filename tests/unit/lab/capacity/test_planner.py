"""The search for a size, with made-up costs, so that a new calibration changes no result."""

import pytest
from msgspec.structs import replace

from presence_actors.lab.capacity.model import TERMS, Costs, Hardware, Largest, Workload
from presence_actors.lab.capacity.report import lines_of, report_on

MACHINE = Hardware(cores=4, memory_bytes=64e9, network_bits_per_s=1e9, headroom=0.5)
#: 1,000 heartbeats per second.
BEATING = Workload(users=10_000, heartbeat_s=10)


def report(workload, machine=MACHINE, *, zones=None, memory=(), client=(), **cpu_us):
    units = {resource: dict.fromkeys(terms, 0.0) for resource, terms in TERMS.items()}
    units["cpu_us"].update(cpu_us)
    units["memory_bytes"].update(memory)
    units["client_bytes"].update(client)
    largest = Largest(
        connections=10_000, connections_per_node=5_000, writes_per_s=100, nodes=5, shards=16
    )
    costs = Costs(
        machine="m",
        commit="c",
        date="d",
        largest=largest,
        ray_cores=0,
        ray_memory_bytes=0,
        units=units,
    )
    return report_on(workload, machine, costs, zones=zones, replicas=2)


def text_of(found) -> str:
    return " ".join(lines_of(found))


def test_a_small_service_gets_one_machine_for_each_replica():
    found = report(BEATING, heartbeat=1)
    assert (found.result.machines, found.result.bottleneck) == (2, "replicas")
    assert "within the measured" in text_of(found)


def test_a_node_uses_one_core_less_the_headroom():
    found = report(BEATING, heartbeat=12_400)
    result = found.result
    assert (result.processes, result.machines, result.bottleneck) == (25, 7, "cpu")
    assert (
        result.command
        == "presence up --address auto --machines 7 --nodes 25 --shards 32 --replicas 2"
    )
    assert "Its largest cost: heartbeats" in text_of(found)
    assert "has 5 times the nodes, 2 times the shards." in text_of(found)
    assert "delays changes by up to 125 ms" in text_of(found)


@pytest.mark.parametrize(("changes", "cores"), [(2, 0.01), (240, 0.7), (400, 0.1)])
def test_a_node_batches_only_as_much_as_keeps_its_load_at_the_threshold(changes, cores):
    result = report(Workload(users=changes, changes_per_s=1), tick=5_000).result
    assert (result.processes, result.busiest_node_cores) == (2, pytest.approx(cores, rel=0.02))


def test_cheap_clients_meet_the_limit_of_connections():
    result = report(Workload(users=1_000_000)).result
    assert (result.processes, result.bottleneck) == (20, "connections")


@pytest.mark.parametrize(
    ("costs", "bottleneck"),
    [({"memory": {"connection": 2.4e7}}, "memory"), ({"client": {"heartbeat": 5e5}}, "network")],
)
def test_a_machine_has_fewer_nodes_than_cores_if_it_lacks_something_else(costs, bottleneck):
    result = report(BEATING, heartbeat=9_900, **costs).result
    assert (result.processes, result.machines, result.bottleneck) == (20, 10, bottleneck)


@pytest.mark.slow
def test_a_mesh_that_outgrows_one_zone_leads_to_several():
    found = report(BEATING, heartbeat=20_000, beat=500, frame=2_500)
    assert (found.shortfall.limit, found.result.clusters, found.result.zones) == ("mesh", 1, 2)
    assert "10,000 users do not fit one zone." in text_of(found)
    assert "Bottleneck: the mesh." in text_of(found)


@pytest.mark.slow
def test_the_most_users_that_are_said_to_fit_do_and_a_few_more_do_not():
    most = report(BEATING, heartbeat=20_000, beat=500, frame=2_500).shortfall.users_max
    assert (
        report(replace(BEATING, users=most), heartbeat=20_000, beat=500, frame=2_500).shortfall
        is None
    )
    assert report(
        replace(BEATING, users=most * 21 // 20), heartbeat=20_000, beat=500, frame=2_500
    ).shortfall


@pytest.mark.slow
def test_users_that_fit_no_zones_are_split_among_clusters():
    found = report(replace(BEATING, users=1_000_000), heartbeat=20_000, beat=500, frame=2_500)
    result = found.result
    assert result.zones == 1
    assert result.clusters * found.shortfall.users_max >= 1_000_000
    assert result.machines == result.clusters * result.machines_per_zone
    assert "cannot see each other" in text_of(found)


@pytest.mark.slow
def test_separate_clusters_share_out_the_stored_users():
    many = replace(BEATING, users=1_000_000, stored_users=10**8)
    result = report(many, heartbeat=20_000, beat=500, frame=2_500, memory={"record": 100}).result
    assert result.clusters > 1
    assert result.memory_bytes * result.memory_shares["records"] == pytest.approx(2e10, rel=0.01)


def test_the_given_number_of_zones_is_kept():
    found = report(BEATING, zones=3, heartbeat=1)
    assert (found.shortfall, found.result.zones, found.result.machines) == (None, 3, 6)


@pytest.mark.slow
def test_one_room_that_is_too_busy_for_its_shard_has_no_plan():
    hall = Workload(users=100_000, rooms=1, room_size=100_000, changes_per_s=1)
    found = report(hall, merge=10, write=10)
    assert (found.result, found.shortfall.limit) == (None, "shard")
    assert "Splitting the users does not help" in text_of(found)


def test_the_shares_leave_out_no_term():
    every = {"memory": dict.fromkeys(TERMS["memory_bytes"], 10.0)}
    busy = Workload(users=500_000, rooms=2, changes_per_s=0.01, session_s=600, heartbeat_s=20)
    busy = replace(busy, offline_watched=5, offline_users=10**6, stored_users=10**6)
    result = report(busy, **every, **dict.fromkeys(TERMS["cpu_us"], 1.0)).result
    assert sum(result.cpu_shares.values()) == pytest.approx(1)
    assert sum(result.memory_shares.values()) == pytest.approx(1)
