"""A pool on somebody else's Ray follows its machines, and lives beside other people's work.

The tests share the pool, and the neighbours come in the ten minutes before it shrinks. Each test
also runs alone. Run with `-s` to see the figures.
"""

import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest

from presence_actors.lab.sim.promise.judge import FRESH_MS
from tests.integration.machines.crowd import CLIENTS, Crowd
from tests.integration.machines.shared_ray import (
    Actor,
    RayHost,
    SharedRay,
    report,
    seconds_since,
    shared_ray,
    within,
)

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(1_200)]

LEVEL_S, SHRINKS_S, BUSY_S = 300, 600, 120


@pytest.fixture(scope="module")
def ray(disks: Path, wheels: Path, only_ray: Path) -> Iterator[SharedRay]:
    with shared_ray(Path(mkdtemp(dir=disks)), wheels, only_ray) as ray:
        ray.join(3)
        ray.prepare()
        ray.start()
        yield ray


@pytest.fixture(scope="module")
def crowd(ray: SharedRay) -> Iterator[Crowd]:
    with ray.crowd() as crowd:
        yield crowd


@pytest.fixture(scope="module")
def grown_at(ray: SharedRay, crowd: Crowd) -> float:
    """Add two machines, wait for their nodes, and return when they were added."""
    began = time.monotonic()
    ray.join(2)
    ray.wait_until_on(ray.workers, within_s=LEVEL_S)
    report(f"the pool has grown to 5 after {seconds_since(began)}, with {crowd.marks} marks")
    return began


@pytest.fixture(scope="module")
def drained_at(ray: SharedRay, crowd: Crowd, grown_at: float) -> float:
    """Drain two of the first machines, switch them off once they are empty, and return when."""
    leaving, marks = ray.workers[1:3], crowd.marks
    began = time.monotonic()
    deadline = ray.drain(leaving, 120)

    def have_left() -> bool:
        return {*leaving}.isdisjoint(one.host for one in ray.actors().values())

    within(deadline - time.monotonic(), have_left, "the drained machines are empty")
    report(f"two drained machines are empty after {seconds_since(began)}")
    for host in leaving:
        host.machine.power_off()
    within(120, lambda: len(ray.nodes()) == len(ray.workers), "their nodes have doubled up")
    crowd.check()
    report(f"the drain has shown {crowd.marks - marks} marks")
    return began


def scrape(host: RayHost, metric: str) -> dict[str, float]:
    """Return a metric by seat, from one scrape of a machine."""
    key = (host.machine.disk.parents[1] / "laptop/disk/ray/presence/metrics.key").read_text()
    header = f"-H 'Authorization: Bearer {key.strip()}'"
    text = host.machine.run(f"curl -fsS {header} http://{host.address}:9479/metrics").stdout
    found = re.findall(rf'(?m)^{metric}{{.*seat="(\w+)".*}} (\S+)$', text)
    return {seat: float(value) for seat, value in found}


def shards_of_workers(ray: SharedRay) -> dict[str, set[int]]:
    """Return the shards of each worker that answers."""
    output = ray.presence("status --address auto --json").stdout
    seats, _ = json.JSONDecoder().raw_decode(output, re.search(r"(?m)^{", output).start())
    return {
        name: {replica["shard"] for replica in seat["view"]["replicas"]}
        for name, seat in seats.items()
        if seat and name.startswith("worker")
    }


def test_clients_level_out_after_growing_and_then_stay(ray, crowd, grown_at) -> None:
    def is_level() -> bool:
        counts = crowd.gateways()
        return len(counts) == 5 and max(counts.values()) <= 1.25 * counts.total() / 5

    within(LEVEL_S, is_level, "the clients are level", since=grown_at)
    report(f"level after {seconds_since(grown_at)}: {dict(crowd.gateways())}")

    def is_at_rest() -> bool:
        before = crowd.interruptions
        time.sleep(20)
        return crowd.interruptions == before

    within(LEVEL_S, is_at_rest, "the levelling ends", since=grown_at)
    moves = crowd.interruptions
    time.sleep(45)
    report(f"{moves} moves have led to {dict(crowd.gateways())}")
    assert crowd.interruptions == moves
    assert is_level()
    assert crowd.gateways().total() == len(crowd.clients) > CLIENTS
    crowd.check()


def test_a_reboot_moves_no_shard(ray, crowd, grown_at) -> None:
    before, host = shards_of_workers(ray), ray.workers[-1]
    assert len(before) == len(ray.workers)
    assert all(before.values())

    def has_moved_none() -> bool:
        time.sleep(5)  # Each job costs seconds of CPU time.
        found = shards_of_workers(ray)
        assert all(shards <= before[name] for name, shards in found.items()), (before, found)
        return found == before

    began = time.monotonic()
    host.reboot()
    # A slow boot, so that Ray gives the machine up, and its node runs elsewhere for a while.
    within(180, lambda: has_moved_none() and len(ray.nodes()) == len(before), "a node doubles up")
    report(f"the node of a machine that boots runs elsewhere after {seconds_since(began)}")
    host.start_ray()
    within(180, lambda: has_moved_none() and ray.runs_on(ray.workers), "the node is back home")
    ray.wait_until_on(ray.workers, within_s=60)
    report(f"the pool is whole {seconds_since(began)} after the reboot")
    crowd.check()
    assert has_moved_none()


def test_one_scrape_has_all_nodes_of_a_machine(ray, crowd, drained_at) -> None:
    seats: dict[RayHost, set[str]] = {}
    for name, node in ray.nodes().items():
        seats.setdefault(node.host, set()).add(name.replace("node-", "g"))
    assert max(map(len, seats.values())) > 1
    for host, gateways in 3 * [*seats.items()]:  # Any of its nodes may answer.
        assert scrape(host, "presence_connections").keys() == gateways


def test_tasks_that_fill_every_core_cause_no_mark(ray, crowd) -> None:
    crowd.check()
    nodes, marks = ray.nodes(), crowd.marks
    for node in nodes.values():
        assert node.host.machine.run(f"ps -o user= {node.process_id}").stdout.strip() == "ray"
    seconds = ray.head.shell(f"python neighbours.py compute {BUSY_S}").splitlines()[-1].split()
    time.sleep(FRESH_MS / 1_000)
    report(f"beside tasks with {' + '.join(seconds)} s of CPU time: {crowd.marks - marks} marks")
    assert all(map(int, seconds))
    assert crowd.marks == marks
    assert ray.nodes().keys() == nodes.keys()
    crowd.check()


def processes(ray: SharedRay) -> dict[str, tuple[RayHost, int]]:
    return {name: (one.host, one.process_id) for name, one in ray.actors().items()}


def restart(ray: SharedRay, crowd: Crowd, name: str, node: Actor) -> None:
    node.host.run(f"kill -KILL {node.process_id}")
    within(60, lambda: ray.nodes().get(name, node).process_id != node.process_id, "it is back")
    assert ray.nodes()[name].host is node.host
    crowd.check()


@pytest.mark.parametrize("older", ["node", "neighbour"])
def test_a_neighbour_that_fills_the_memory_dies_and_the_node_lives(ray, crowd, older) -> None:
    """Ray kills the newest first, whatever its size. Such a node must be started again.

    Before all others it kills the supervisor, whose wait to shrink the pool would then begin anew.
    """
    supervised = {one.host for name, one in ray.actors().items() if name.startswith("supervisor")}
    name, node = min(pair for pair in ray.nodes().items() if pair[1].host not in supervised)
    host = node.host
    ray.head.shell(f"python neighbours.py move-in {ray.ray_node(host)}")
    if older == "neighbour":
        restart(ray, crowd, name, node)
    before = processes(ray)
    host.run(
        "venv/bin/python ray/neighbours.py mock-memory 1500 >mock.log 2>&1 &",
        "until mountpoint -q /proc/meminfo; do kill -0 $!; sleep 0.1; done",
    )
    try:
        outcome = ray.head.shell("python neighbours.py grow").splitlines()[-1]
        time.sleep(FRESH_MS / 1_000)
    finally:
        host.run("umount --lazy /proc/meminfo")
    report(f"the {older} is older, and the neighbour has ended so: {outcome}")
    assert outcome.startswith("OutOfMemoryError")
    if older == "neighbour":
        within(60, lambda: name in ray.nodes(), "the node runs")
        report(f"the newer node was killed too: {processes(ray)[name] != before[name]}")
    else:
        assert processes(ray) == before
    crowd.check()


def test_the_pool_shrinks_ten_minutes_after_a_drain(ray, crowd, drained_at) -> None:
    staying = [one for one in ray.workers if one.machine.is_on]
    within(SHRINKS_S + 240, lambda: len(ray.nodes()) <= 3, "the pool shrinks", since=drained_at)
    assert time.monotonic() - drained_at >= SHRINKS_S
    ray.wait_until_on(staying, within_s=120)
    report(f"the pool has 3 nodes {seconds_since(drained_at)} after the drain")
    crowd.check()
    assert len(shards_of_workers(ray)) == len(crowd.gateways()) == 3
