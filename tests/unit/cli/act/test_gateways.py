"""Which gateway a command connects to, and with which key."""

import time
from pathlib import Path

import pytest

from presence_actors.actors.local.local_ray import LocalRay
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.cli.act.gateways import (
    KEY_VARIABLE,
    URL_VARIABLE,
    find_gateways,
    find_key,
    token_factory,
)
from presence_actors.config import ClusterConfig
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import ConfigError, UsageError

KEY = b"k" * 32
ELSEWHERE = "ws://presence.example"


@pytest.fixture(autouse=True)
def _clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Zone a has a key, and zone b has none."""
    monkeypatch.setenv("PRESENCE_STATE_DIR", str(tmp_path))
    monkeypatch.delenv(URL_VARIABLE, raising=False)
    monkeypatch.delenv(KEY_VARIABLE, raising=False)
    for zone, port, host in (("a", 5000, "127.0.0.1"), ("b", 6000, "::")):
        config = ClusterConfig(zone=zone, port=port, host=host)
        ray = LocalRay("127.0.0.1:1", 0, "")
        folder = StateFolder(tmp_path / zone)
        folder.write(ClusterState(config=config, address=ray.address, local_ray=ray))
    StateFolder(tmp_path / "a").write_client_key(KEY)


def test_the_cluster_of_this_machine_is_found_with_its_port_and_its_key() -> None:
    found = find_gateways(None, None)
    assert (found.urls, found.key) == (["ws://127.0.0.1:5000", "ws://127.0.0.1:5001"], KEY)
    found = find_gateways(None, None, "b")
    assert (found.urls, found.key) == (["ws://[::1]:6000", "ws://[::1]:6001"], None)
    assert (find_key(None, None), find_key(None, "b")) == (KEY, None)


def test_gateways_elsewhere_get_no_token_that_is_signed_with_a_key_of_this_machine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found = find_gateways([ELSEWHERE], None)
    assert (found.urls, found.key) == ([ELSEWHERE], None)
    monkeypatch.setenv(URL_VARIABLE, ELSEWHERE)
    found = find_gateways(None, None)
    assert (found.urls, found.key) == ([ELSEWHERE], None)
    assert find_key(None, None) is None
    # The command-line option overrides the environment.
    assert find_gateways(None, None, "a").urls[0] == "ws://127.0.0.1:5000"
    assert find_gateways([ELSEWHERE], None, "a").key == KEY


def test_a_zone_that_is_named_must_be_there() -> None:
    with pytest.raises(UsageError, match="no cluster zz is running here; start it: presence up"):
        find_gateways(None, None, "zz")
    with pytest.raises(ConfigError, match="must be 1 to 16 of a-z"):
        find_gateways(None, None, "../a")


def test_a_long_running_command_signs_fresh_tokens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A token lasts an hour. An empty user name is refused before connecting."""
    make = token_factory("alice", KEY, "default")
    later = time.time() + 100_000
    monkeypatch.setattr("time.time", lambda: later)
    assert TokenVerifier(KEY).verify(make()).user == "alice"
    with pytest.raises(UsageError):
        token_factory("", KEY, "default")
