"""Validation of cluster configurations. Each error names the offending setting."""

import copy
import pickle
from typing import Any

import msgspec
import pytest

from crdt import CrdtError
from presence_actors.config import ClusterConfig, Knobs, load_knobs, parse_address
from presence_actors.errors import ConfigError, UsageError


def counts_of(config: ClusterConfig) -> tuple[int, int]:
    """Return the numbers of nodes and replicas."""
    return config.nodes, config.replicas


@pytest.mark.parametrize(
    ("given", "counts"),
    [
        ({}, (2, 2)),
        ({"nodes": 1}, (1, 1)),
        ({"nodes": 3}, (3, 2)),
        ({"nodes": 3, "replicas": 3}, (3, 3)),
    ],
    ids=str,
)
def test_the_counts_are_derived_and_survive_every_copy(
    given: dict[str, Any], counts: tuple[int, int]
) -> None:
    """The state file uses JSON, and Ray and `ClusterProcess` use pickle."""
    config = ClusterConfig(**given).check()
    assert counts_of(config) == counts
    assert msgspec.json.decode(msgspec.json.encode(config), type=ClusterConfig) == config
    assert pickle.loads(pickle.dumps(config)) == config  # noqa: S301  # our own bytes
    assert copy.deepcopy(config) == config
    assert counts_of(msgspec.structs.replace(config, port=5000)) == counts


@pytest.mark.parametrize("name", ["workers", "gateways"])
def test_a_count_of_separate_processes_is_refused_with_the_step(name: str) -> None:
    with pytest.raises(UsageError, match=f"{name} is gone.*CHANGELOG.md#run-nodes"):
        ClusterConfig(**{name: 2})


def test_impossible_counts_of_nodes_are_refused() -> None:
    with pytest.raises(ConfigError, match=r"nodes = 0.*at least 1"):
        ClusterConfig(nodes=0).check()
    with pytest.raises(ConfigError, match="at most nodes = 1"):
        ClusterConfig(nodes=1, replicas=2).check()


@pytest.mark.parametrize(
    "text", ["", "4050", ":4050", "host", "host:", "host:0", "host:65536", "host:-1", "host:4050x"]
)
def test_an_address_without_a_host_or_a_port_is_refused(text: str) -> None:
    """The error includes an example."""
    with pytest.raises(ConfigError, match=r"join = .*must be HOST:PORT, such as 127\.0\.0\.1:4050"):
        parse_address("join", text)


def test_an_invalid_join_address_is_refused() -> None:
    """The address is checked at the start, not on each attempt to dial it."""
    with pytest.raises(ConfigError, match="join = 'b:x'"):
        ClusterConfig(join=["127.0.0.1:4050", "b:x"]).check()


@pytest.mark.parametrize("port", [-1, 65_535, 70_000])
def test_link_ports_must_fit_below_65536(port: int) -> None:
    """Each worker needs one port; 0 picks free ports."""
    with pytest.raises(ConfigError, match="leave room for 2 workers"):
        ClusterConfig(link_port=port).check()


@pytest.mark.parametrize(
    ("port", "clear"), [(3998, True), (3999, False), (4001, False), (4002, True)]
)
def test_link_ports_keep_clear_of_the_gateways(port: int, clear: bool) -> None:
    """There are two workers, and two gateways on ports 4000 and 4001."""
    config = ClusterConfig(link_port=port, port=4000)
    if clear:
        assert config.check() is config
        return
    with pytest.raises(ConfigError, match="not overlap the gateways' ports 4000 to 4001"):
        config.check()


def test_free_link_ports_are_the_default() -> None:
    """This keeps the link ports of two clusters on one machine from colliding."""
    assert ClusterConfig().check().link_port == 0


def test_the_minimum_horizon_matches_that_of_the_crdt() -> None:
    """`Knobs.check` and `crdt.horizon` both accept the minimum, and both refuse 1 ms less."""
    knobs = Knobs(unreachable_ms_max=120_000)
    least = (
        knobs.client_lease_ms
        + knobs.gateway_lease_ms
        + knobs.graces_ms
        + knobs.unreachable_ms_max
        + 2 * knobs.drift_ms_max
        + knobs.margin_ms
    )
    horizon = Knobs(horizon_ms=least, unreachable_ms_max=120_000).check().horizon
    assert horizon.retention_ms == 2 * least - knobs.gateway_lease_ms
    short = Knobs(horizon_ms=least - 1, unreachable_ms_max=120_000)
    with pytest.raises(ConfigError, match=rf"horizon_ms.*{least - 1}.*= {least}"):
        short.check()
    with pytest.raises(CrdtError, match=f"{least - 1} ms is less"):
        _ = short.horizon


@pytest.mark.parametrize(
    ("settings", "doubt_ms"),
    [
        ({}, 1_800_000),
        ({"horizon_ms": 7_200_000}, 3_600_000),
        ({"horizon_ms": 235_500}, 117_750),
        ({"client_lease_ms": 3_000_000}, 544_500),
        ({"unreachable_ms_max": 120_000}, 120_000),
    ],
)
def test_a_doubt_lasts_half_the_horizon_or_what_the_other_settings_leave(settings, doubt_ms):
    assert Knobs(**settings).check().unreachable_ms_max == doubt_ms


def test_a_copy_of_the_default_settings_may_have_a_short_horizon():
    assert (
        msgspec.structs.replace(Knobs(), horizon_ms=600_000).check().unreachable_ms_max == 300_000
    )


@pytest.mark.parametrize("name", ["last_seen_ms", "ended_intent_ms"])
def test_records_are_kept_for_at_least_the_horizon(name: str) -> None:
    with pytest.raises(ConfigError, match=f"{name}.*at least horizon_ms"):
        Knobs(**{name: 60_000}).check()


def test_knobs_are_loaded_from_the_variables_with_the_prefix_and_checked() -> None:
    variables = {"PRESENCE_KNOB_CLIENT_LEASE": "70s", "APP_CLIENT_LEASE_MS": "80s", "TERM": "xterm"}
    assert load_knobs(variables) == Knobs(client_lease_ms=70_000)
    assert load_knobs(variables, prefix="APP_") == Knobs(client_lease_ms=80_000)
    with pytest.raises(ConfigError, match="client_lease_ms"):
        load_knobs({"PRESENCE_KNOB_CLIENT_LEASE": "1ms"})


def test_io_uring_is_refused_with_its_step_and_skipped_where_it_is_stored() -> None:
    with pytest.raises(UsageError, match=r"io_uring is gone.*CHANGELOG.md#leave-out-io_uring"):
        ClusterConfig(io_uring=False)
    assert msgspec.convert({"nodes": 3, "io_uring": False}, ClusterConfig).nodes == 3
