"""What clients call the machine of a gateway."""

import pytest

from presence_actors.actors import ray_node
from presence_actors.config import ClusterConfig

EVERYWHERE = "0.0.0.0"  # noqa: S104  # a word here; nothing listens


@pytest.mark.parametrize(
    ("host", "in_ray", "outer", "told"),
    [
        ("127.0.0.1", "10.0.0.1", "10.0.0.4", "127.0.0.1"),
        (EVERYWHERE, "10.0.0.1", "10.0.0.4", "10.0.0.1"),
        (EVERYWHERE, "127.0.0.1", "10.0.0.4", "10.0.0.4"),
        (EVERYWHERE, "127.0.0.1", None, "127.0.0.1"),
        ("::", "10.0.0.1", "fd00::4", "fd00::4"),
        ("::", "10.0.0.1", None, "::1"),
    ],
)
def test_clients_are_told_an_address_that_other_machines_reach(
    monkeypatch: pytest.MonkeyPatch, host: str, in_ray: str, outer: str | None, told: str
) -> None:
    """A Ray of our own is on loopback, which leads clients of other machines to themselves."""
    monkeypatch.setattr(ray_node, "_node_address", lambda: in_ray)
    monkeypatch.setattr(ray_node, "outer_address", lambda _host: outer)
    assert ray_node.public_host(ClusterConfig(host=host)) == told
