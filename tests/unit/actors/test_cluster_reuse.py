"""A running cluster is reused only if it has the requested options."""

from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.cluster_reuse import differences
from presence_actors.actors.directory import Seat
from presence_actors.actors.settings import Secret, Settings
from presence_actors.actors.state_folder import ClusterState, StateFolder
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.errors import UsageError
from tests.key_pairs import provider

RUNNING = Settings(
    config=ClusterConfig(port=5000),
    link_secret=Secret(b"s" * 32),
    token_key=Secret(b"k" * 32),
    allowed_origins=("https://a.example", "https://b.example"),
)


def asked(**changes: object) -> Settings:
    return msgspec.structs.replace(RUNNING, **{"link_secret": Secret(b""), **changes})


class Older(Cluster):
    """A cluster with a supervisor that has no `settings`, and actors that have no `ask`."""

    def _require(self, _name):
        return object()


def test_the_actors_of_a_release_without_nodes_are_asked_directly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They have no `ask`, and `presence status` must still inspect them."""
    state = ClusterState(config=ClusterConfig(workers=1), address="", local_ray=None)
    actor = SimpleNamespace(inspect=SimpleNamespace(remote=lambda: "inspection"))
    monkeypatch.setattr(Cluster, "_find", lambda _self, _name: actor)
    monkeypatch.setattr("ray.get", lambda call, **_: call)
    inspections = Cluster(state, StateFolder(tmp_path)).inspect()
    assert inspections == dict.fromkeys(("worker-0", "gateway-0", "gateway-1"), "inspection")


def test_a_cluster_of_an_older_release_is_refused_with_a_remedy(tmp_path: Path) -> None:
    state = ClusterState(config=ClusterConfig(zone="b"), address="", local_ray=None)
    with pytest.raises(UsageError, match=r"older release.*; stop it with: presence down --zone b"):
        Older(state, StateFolder(tmp_path)).settings()
    with pytest.raises(UsageError, match="older release"):
        Older(state, StateFolder(tmp_path)).ask(Seat("b", "gateway", 0), "drain", 1)


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        (asked(), []),
        (asked(allowed_origins=("https://b.example", "https://a.example")), []),
        (asked(config=ClusterConfig()), ["--port"]),
        (asked(config=ClusterConfig(port=5000, nodes=2)), []),
        (asked(config=ClusterConfig(port=5000, nodes=3)), ["--nodes"]),
        (asked(config=ClusterConfig(port=5000, workers=2)), ["--nodes"]),
        (asked(config=ClusterConfig(port=5000, workers=3)), ["--nodes", "--workers"]),
        (
            asked(config=ClusterConfig(port=5000, knobs=Knobs(flush_ms=6), proxies=["::1"])),
            ["--proxy", "--knob"],
        ),
        (asked(link_secret=Secret(b"t" * 32)), ["--secret-file"]),
        (asked(token_key=None, allowed_origins=()), ["--jwt-key-file", "--origin"]),
        (asked(old_token_key=Secret(b"o" * 32)), ["--jwt-old-key-file"]),
        (
            asked(config=ClusterConfig(port=5000, closed=True, idp=provider("keys"))),
            ["--closed", "--idp-*"],
        ),
        (asked(webhook_keys=(Secret(b"w" * 32),)), ["--webhook-key-file"]),
    ],
)
def test_each_option_that_differs_is_named(settings: Settings, options: list[str]) -> None:
    assert differences(settings, RUNNING) == options
