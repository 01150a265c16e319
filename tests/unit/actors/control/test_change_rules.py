"""Which changes of a running cluster are refused, and which actors they restart."""

import pytest
from msgspec.structs import replace

from presence_actors.actors.control.change_rules import (
    require_coexistence,
    require_nodes,
    require_same_tokens,
    require_stand_ins,
    require_upgradable,
)
from presence_actors.actors.control.sizes import resized
from presence_actors.actors.directory import Description, Directory, GatewayEntry, WorkerEntry
from presence_actors.actors.release import Release
from presence_actors.actors.settings import Order, Secret, Settings, generation_of
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.errors import PresenceError, UsageError

OPEN = Settings(config=ClusterConfig(), link_secret=Secret(b"s" * 32))
OLD, NEW = Secret(b"o" * 32), Secret(b"n" * 32)


def with_config(**fields: object) -> Settings:
    return replace(OPEN, config=ClusterConfig(**fields))


def with_keys(key: Secret, old: Secret | None = None) -> Settings:
    return replace(OPEN, token_key=key, old_token_key=old)


@pytest.mark.parametrize(
    ("before", "counts", "after"),
    [
        ({"nodes": 1}, {"nodes": 3}, {"nodes": 3, "replicas": 2}),
        ({"nodes": 3}, {"nodes": 1}, {"nodes": 1, "replicas": 1}),
        ({"nodes": 3}, {"replicas": 3}, {"nodes": 3, "replicas": 3}),
        ({"nodes": 3, "replicas": 1}, {"nodes": 4}, {"nodes": 4, "replicas": 1}),
    ],
)
def test_counts_that_are_not_given_stay(before, counts, after) -> None:
    assert resized(ClusterConfig(**before), **counts) == ClusterConfig(**after)


@pytest.mark.parametrize(
    ("counts", "message"),
    [
        ({"nodes": 0}, "nodes = 0: must be at least 1"),
        ({"nodes": 2}, "replicas = 3: must be at most nodes = 2"),
    ],
)
def test_impossible_counts_are_refused(counts, message) -> None:
    with pytest.raises(PresenceError, match=message):
        resized(ClusterConfig(nodes=3, replicas=3), **counts)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"shards": 8}, "--shards cannot change .* run presence down, then presence up"),
        ({"port": 5000}, "--port cannot change"),
        ({"data": "none"}, "--data cannot change"),
        ({"link_tls": "/tls"}, "--link-tls cannot change"),
        ({"knobs": Knobs(horizon_ms=7_200_000)}, "horizon_ms cannot change"),
        (
            {"knobs": Knobs(gateway_beat_ms=1_000, gateway_lease_ms=4_000)},
            "which needs 4000; change gateway_lease_ms first",
        ),
        (
            {"knobs": Knobs(gateway_beat_ms=100, gateway_lease_ms=400)},
            "which needs 2000; change gateway_beat_ms first",
        ),
    ],
)
def test_settings_that_cannot_run_side_by_side_are_refused(fields, message) -> None:
    with pytest.raises(UsageError, match=message):
        require_coexistence([OPEN], with_config(**fields))


def test_a_key_changes_in_two_restarts_and_a_halted_one_can_be_taken_back() -> None:
    require_same_tokens([with_keys(OLD)], with_keys(NEW, OLD))
    require_same_tokens([with_keys(NEW, OLD)], with_keys(NEW))
    require_same_tokens([with_keys(NEW, OLD), with_keys(OLD)], with_keys(OLD))
    for running in ([with_keys(OLD)], [with_keys(NEW, OLD), with_keys(OLD)], [OPEN]):
        with pytest.raises(UsageError, match="--refuse-old-tokens"):
            require_same_tokens(running, with_keys(NEW))


def test_a_restart_needs_a_second_node_before_or_after() -> None:
    single = Directory(
        workers=(WorkerEntry("a/w0", "", "", None),), gateways=(GatewayEntry("a/g0", "", ""),)
    )
    require_stand_ins(single, ClusterConfig(nodes=2))
    with pytest.raises(UsageError, match=r"one node.*presence scale --nodes 2"):
        require_stand_ins(single, ClusterConfig(nodes=1))


@pytest.mark.parametrize(("nodes", "actor"), [(0, "node-0"), (0, "worker-0"), (2, "worker-0")])
def test_separate_processes_are_refused_also_during_a_change_of_form(nodes, actor) -> None:
    described = Description("a/w0", "a/w0/01", "worker", "", 1, 1, None, None, None, actor=actor)
    require_nodes(ClusterConfig(), [replace(described, actor="node-0")])
    with pytest.raises(UsageError, match=r"presence scale --nodes N.*CHANGELOG.md#run-nodes"):
        require_nodes(ClusterConfig(nodes=nodes), [described])


def test_only_what_a_running_process_cannot_follow_makes_a_new_generation() -> None:
    same = [
        with_config(nodes=5, replicas=3),
        replace(OPEN, key_files={"secret_file": "/moved"}, order=Order(number=4, over_ms=1)),
    ]
    other = [
        OPEN,
        with_config(open=True, closed=False),
        with_keys(OLD),
        with_keys(NEW),
        replace(OPEN, release=Release(python="/new/bin/python")),
        replace(OPEN, order=Order(restarts=1)),
    ]
    assert {*map(generation_of, same)} == {generation_of(OPEN)}
    assert len({*map(generation_of, other)}) == len(other)


@pytest.mark.parametrize("version", ["0.1.0", "0.4.0", "0.5.0.dev0"])
def test_a_process_of_a_release_before_0_5_allows_no_rolling_restart(version: str) -> None:
    later = [replace(OPEN, release=Release(version=one)) for one in ("0.5.0", "0.10.0", "1.0.0")]
    require_upgradable(later)
    with pytest.raises(UsageError, match=f"release {version}, .*presence down.*#come-from-050"):
        require_upgradable([*later, replace(OPEN, release=Release(version=version))])
