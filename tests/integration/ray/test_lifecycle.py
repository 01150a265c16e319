"""Killed actors restart at the same seat, and all other actors learn the new incarnation."""

import asyncio
import contextlib
import os
import signal
import urllib.request
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
import ray

from presence_actors import connect
from presence_actors.actors.cluster import Cluster
from presence_actors.actors.directory import Directory
from presence_actors.actors.ray import actor_factory
from presence_actors.actors.settings import Secret, Settings
from presence_actors.backend import backend_of
from presence_actors.core.explanation import Explanation
from presence_actors.core.ids import NodeId, NodeName, is_newer
from presence_actors.errors import Unavailable
from tests.integration.polling import until
from tests.integration.ray.conftest import wait_until_healthy
from tests.long_runs import long_cases

pytestmark = [pytest.mark.ray, pytest.mark.slow]

#: Time for Ray to detect a dead process and start another, on two busy cores.
COMES_BACK_S = 20


def node_at(directory: Directory, name: str) -> NodeId:
    """Return the incarnation that the directory lists at a seat."""
    nodes = {entry.name: entry.node for entry in directory.workers}
    nodes.update({entry.name: entry.node for entry in directory.gateways})
    return nodes[NodeName(name)]


def newer_incarnation(cluster: Cluster, name: str, than: NodeId) -> Directory | None:
    """Return the directory if it lists a newer incarnation than `than` at a seat."""
    directory = cluster.directory()
    return directory if is_newer(node_at(directory, name), than=than) else None


def test_a_backend_finds_the_cluster_through_ray_and_lists_its_users(cluster: Cluster) -> None:
    with backend_of(zone="a") as backend:
        assert {*backend.urls} == {url.replace("ws:", "http:") for url in cluster.gateway_urls}
        backend.publish("porter", "gate")
        online = backend.online()
        assert ("porter" in [one.user for one in online], online.complete) == (True, True)
        backend.withdraw("porter", "gate")


@pytest.mark.parametrize("hard", [False, *long_cases(True)], ids=["through Ray", "by signal 9"])
def test_a_killed_worker_restarts_and_all_actors_link_to_the_new_incarnation(
    cluster: Cluster, hard: bool
) -> None:
    """Ray restarts the worker, the supervisor distributes its address, and all links reopen.

    The worker is part of a node, so its gateway restarts too.
    """
    before = cluster.directory()
    old = node_at(before, "a/w0")
    cluster.kill_worker(0, hard=hard)
    after = until(
        lambda: newer_incarnation(cluster, "a/w0", old),
        within_s=COMES_BACK_S,
        what="a new incarnation of a/w0",
    )
    assert after.version > before.version
    assert node_at(after, "a/w1") == node_at(before, "a/w1")
    until(
        lambda: newer_incarnation(cluster, "a/g0", node_at(before, "a/g0")),
        within_s=COMES_BACK_S,
        what="a new incarnation of a/g0",
    )
    wait_until_healthy(cluster)
    linked = {
        link.node
        for inspection in cluster.inspect().values()
        if inspection is not None
        for link in inspection.links
    }
    assert node_at(after, "a/w0") in linked
    assert old not in linked


def test_a_worker_killed_without_restart_is_recreated(cluster: Cluster) -> None:
    """The supervisor re-creates an actor that Ray does not restart."""
    old = node_at(cluster.directory(), "a/w1")
    ray.kill(actor_factory.find_actor("node-1", "a"), no_restart=True)
    until(
        lambda: newer_incarnation(cluster, "a/w1", old),
        within_s=COMES_BACK_S,
        what="a new incarnation of a/w1",
    )
    wait_until_healthy(cluster)


def test_the_process_of_a_stalled_actor_ends_with_it(cluster: Cluster) -> None:
    before = next(
        one.description for one in cluster.inspect().values() if one.description.name == "a/w1"
    )
    settings = Settings(config=cluster.config, link_secret=Secret(b""))
    os.kill(before.process_id, signal.SIGSTOP)
    try:
        actor_factory.end_stalled_actor(before.actor, settings)
        until(
            lambda: newer_incarnation(cluster, "a/w1", before.node),
            within_s=COMES_BACK_S,
            what="a new incarnation",
        )
        assert not Path(f"/proc/{before.process_id}/fd/0").exists()
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(before.process_id, signal.SIGCONT)


@pytest.mark.parametrize("hard", [*long_cases(False), True], ids=["through Ray", "by signal 9"])
def test_a_killed_gateway_comes_back_on_the_same_port(cluster: Cluster, hard: bool) -> None:
    old = node_at(cluster.directory(), "a/g1")
    urls = cluster.gateway_urls
    cluster.kill_gateway(1, hard=hard)
    until(
        lambda: newer_incarnation(cluster, "a/g1", old),
        within_s=COMES_BACK_S,
        what="a new incarnation of a/g1",
    )
    cluster.wait_ready()
    assert cluster.gateway_urls == urls
    address = "http" + urls[1].removeprefix("ws")
    with urllib.request.urlopen(f"{address}/readyz", timeout=5) as answer:  # noqa: S310
        assert answer.status == 200


def explanation_at(url: str, user: str) -> Explanation:
    address = f"http{url.removeprefix('ws')}/v1/explain?user={user}"
    request = urllib.request.Request(address, headers={"Authorization": "Bearer dev-server:x"})  # noqa: S310
    with urllib.request.urlopen(request, timeout=10) as answer:  # noqa: S310
        return msgspec.json.decode(answer.read(), type=Explanation)


def test_an_explanation_asks_the_holding_gateway_and_outlives_it(cluster: Cluster) -> None:
    asked, holding = cluster.gateway_urls

    def until_explained(what: str, condition: Callable[[Explanation], object]) -> Explanation:
        def attempt() -> Explanation | None:
            found = explanation_at(asked, "erin")
            return found if not found.unanswered and condition(found) else None

        return until(attempt, within_s=COMES_BACK_S, what=what)

    async def visit() -> Explanation:
        async with connect(holding, "dev:erin") as erin:
            await erin.join("lobby")
            return await asyncio.to_thread(
                until_explained, "erin's entry", lambda found: found.rule == "device"
            )

    (entry,) = asyncio.run(visit()).entries
    assert (entry.gateway, entry.state, entry.rooms) == ("a/g1", "connected", ["room:lobby"])
    assert entry.last_heard is not None
    before = until_explained("erin's goodbye", lambda found: not found.entries)
    assert before.transitions[-1].reason == "bye"

    cluster.kill_gateway(1, hard=True)
    after = until_explained("a new ring", lambda found: (found.complete_since or 0) > before.at)
    assert [one.reason for one in after.transitions] == ["connected", "ended"]


def test_a_killed_supervisor_restarts_and_recovers_its_directory(cluster: Cluster) -> None:
    """It recovers the incarnations from the actors, and the faults from their directory."""
    cluster.cut("w0", "w1")
    before = cluster.directory()
    old = cluster.supervisor_process_id()
    cluster.faults.kill_supervisor()

    def restarted() -> Directory | None:
        try:
            if cluster.supervisor_process_id() == old:
                return None
            directory = cluster.directory()
        except Unavailable:
            return None
        return directory if directory.workers else None

    after = until(restarted, within_s=COMES_BACK_S, what="a directory of a new supervisor")
    assert after.faults == before.faults
    assert [entry.node for entry in after.workers] == [entry.node for entry in before.workers]


def test_a_partition_outlives_the_restart_of_a_worker(cluster: Cluster) -> None:
    """The new incarnation stays partitioned until the links are healed."""
    cluster.cut("w0", "w1")
    old = node_at(cluster.directory(), "a/w0")
    cluster.kill_worker(0)
    until(
        lambda: newer_incarnation(cluster, "a/w0", old),
        within_s=COMES_BACK_S,
        what="a new incarnation of a/w0",
    )

    def link_to_peer_is_open() -> bool:
        inspection = cluster.inspect()["worker-0"]
        assert inspection is not None
        return any(link.open for link in inspection.links if link.name == "a/w1")

    def has_faults() -> bool:
        inspection = cluster.inspect()["worker-0"]
        return inspection is not None and len(inspection.faults) == 2

    until(lambda: has_faults() or None, within_s=10, what="the new incarnation knows its faults")
    assert not link_to_peer_is_open()
    cluster.heal()
    until(lambda: link_to_peer_is_open() or None, within_s=10, what="the link is open again")
