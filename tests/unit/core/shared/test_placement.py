"""Tests the placement of topics on shards, and of shards on workers."""

from collections import Counter

import pytest

from presence_actors.core.events import Worker
from presence_actors.core.ids import NodeName, ShardId, Topic
from presence_actors.core.messages import Layout
from presence_actors.core.shared.placement import (
    Wish,
    dealt,
    layout_of,
    next_layout,
    placed_on,
    rank,
    replicas_of,
    serving_replicas,
    shard_of,
)

SHARDS = 64


def workers(*hosts: str) -> list[Worker]:
    """Return the workers a/w0, a/w1, ... on these hosts."""
    return [Worker(NodeName(f"a/w{index}"), host) for index, host in enumerate(hosts)]


def placed(found: list[Worker], replicas: int) -> dict[int, list[NodeName]]:
    """Return the workers of each shard."""
    return {shard: replicas_of(ShardId(shard), found, replicas=replicas) for shard in range(SHARDS)}


def test_a_topic_stays_where_it_is_for_ever() -> None:
    """Running clusters depend on these values. Another hash would misplace every topic."""
    topics = [Topic(f"default/room:{number}") for number in range(8)]
    assert [shard_of(topic, shards=16) for topic in topics] == [9, 6, 15, 5, 0, 0, 15, 11]
    assert shard_of(Topic("default/room:lobby"), shards=16) == 8


def test_topics_spread_over_all_shards() -> None:
    """The spread is even, up to random variation."""
    counts = Counter(shard_of(Topic(f"default/user:{n}"), shards=16) for n in range(16_000))
    assert len(counts) == 16
    assert max(counts.values()) < 1.2 * 1_000


def test_the_order_of_workers_makes_no_difference() -> None:
    """Processes may list them in different orders."""
    found = workers("x", "y", "z", "x")
    assert placed(found, 2) == placed(found[::-1], 2)


@pytest.mark.parametrize("replicas", [1, 2, 3])
def test_replicas_are_on_different_hosts_where_there_are_so_many(replicas: int) -> None:
    """Losing one host loses only one replica."""
    found = workers("x", "x", "y", "y", "z", "z")
    hosts = {worker.name: worker.host for worker in found}
    for names in placed(found, replicas).values():
        assert len(names) == replicas
        assert len({hosts[name] for name in names}) == replicas


def test_one_host_gets_two_replicas_only_if_it_must() -> None:
    """A laptop has one host and still two replicas."""
    for names in placed(workers("x", "x", "x"), 2).values():
        assert len(set(names)) == 2
    for names in placed(workers("x", "x", "y"), 3).values():
        assert len(set(names)) == 3


def test_late_workers_count_as_being_on_hosts_of_their_own() -> None:
    """Their hosts are not yet known."""
    found = workers("x", "x", "", "")
    for names in placed(found, 3).values():
        assert {"a/w2", "a/w3"} <= set(names)


def test_with_too_few_workers_each_has_all() -> None:
    """No worker gets two replicas of a shard."""
    assert placed(workers("x"), 3)[0] == ["a/w0"]
    assert placed([], 2)[0] == []


def test_only_the_shards_of_a_worker_that_comes_or_goes_move() -> None:
    many = workers("x", "y", "z", "v")
    before, after = placed(many, 1), placed(many[:-1], 1)
    for shard in range(SHARDS):
        if before[shard] != ["a/w3"]:
            assert after[shard] == before[shard]
    counts = Counter(names[0] for names in before.values())
    assert len(counts) == 4


def test_ranks_of_different_seeds_are_unrelated() -> None:
    """Gateways spread over replicas without coordination."""
    first = sum(
        rank(f"a/g{n}|0", NodeName("a/w0")) < rank(f"a/g{n}|0", NodeName("a/w1"))
        for n in range(400)
    )
    assert 150 < first < 250


def dealt_on(nodes: int, hosts: int, replicas: int = 2, shards: int = SHARDS) -> Layout:
    found = workers(*(f"host {index % hosts}" for index in range(nodes)))
    return dealt(layout_of(found, replicas=replicas), shards=shards)


@pytest.mark.parametrize("replicas", [1, 2, 3])
@pytest.mark.parametrize(
    ("nodes", "hosts", "shards"),
    [(3, 3, 16), (7, 1, 16), (8, 4, 4), (12, 2, 32), (16, 16, 16), (40, 5, 16), (116, 8, 128)],
)
def test_a_deal_is_even_and_uses_distinct_hosts(nodes, hosts, shards, replicas) -> None:
    layout = dealt_on(nodes, hosts, replicas, shards)
    table = [placed_on(shard, layout) for shard in range(shards)]
    counts = [sum(name in names for names in table) for name in layout.hosts]
    assert max(counts) - min(counts) <= 1
    for names in table:
        assert len(set(names)) == replicas
        assert len({layout.hosts[name] for name in names}) == min(hosts, replicas)


def test_the_loss_of_a_rack_leaves_a_replica_of_every_shard_of_an_even_deal() -> None:
    racks = {f"host {index}": f"rack {index % 3}" for index in range(8)}
    layout = dealt(dealt_on(40, 8), shards=SHARDS, racks=racks)
    table = layout.table.values()
    assert {len({racks[layout.hosts[name]] for name in names}) for names in table} == {2}
    assert {*Counter(name for names in table for name in names).values()} == {3, 4}


def test_distinct_hosts_outrank_an_even_deal() -> None:
    layout = dealt(layout_of(workers("x", "x", "x", "y"), replicas=2), shards=SHARDS)
    counts = Counter(name for shard in range(SHARDS) for name in placed_on(shard, layout))
    assert sorted(counts.values()) == [21, 21, 22, SHARDS]


def test_a_deal_is_the_same_in_every_release_and_order() -> None:
    """Otherwise a restart would have to move records between the workers' files."""
    layout = dealt_on(4, 4, shards=8)
    backwards = Layout(dict(reversed(layout.hosts.items())), 2)
    assert dealt(backwards, shards=8).table == layout.table
    assert (
        " ".join(one[-1] + other[-1] for one, other in layout.table.values())
        == "23 31 23 13 20 10 10 02"
    )


def test_a_cluster_that_hashing_fills_evenly_has_no_table() -> None:
    assert dealt_on(2, 2).table == {}


def test_a_hashed_cluster_is_dealt_when_it_is_scaled() -> None:
    hosts = {worker.name: worker.host for worker in workers(*"uvwxyz")}
    hashed = Layout(dict([*hosts.items()][:4]), 2)

    def after(layout: Layout, nodes: int) -> Layout:
        wish = Wish([*hosts][:nodes], 2, SHARDS)
        return next_layout(layout, wish, hosts=hosts, progress={})

    assert after(hashed, 4) is hashed
    even = after(hashed, 5)
    assert even.table == dealt_on(5, 5).table != {}
    assert after(even, 6).table == dealt_on(6, 6).table


@pytest.mark.parametrize("shards", [16, 64])
@pytest.mark.parametrize(("nodes", "replicas"), [(3, 2), (4, 2), (4, 3), (8, 2), (9, 2), (16, 2)])
def test_workers_serve_equally_many_shards(nodes, replicas, shards) -> None:
    hosts = {NodeName(f"a/w{index}"): f"h{index}" for index in range(nodes)}
    layout = dealt(Layout(hosts, replicas), shards=shards)
    serving = serving_replicas(layout, shards=shards)
    assert all(name in placed_on(ShardId(shard), layout) for shard, name in enumerate(serving))
    assert {serving.count(name) for name in hosts} <= {shards // nodes, -(-shards // nodes)}
    backwards = Layout(dict(reversed(hosts.items())), replicas, table=layout.table)
    assert serving_replicas(backwards, shards=shards) == serving
