"""The host at which clients reach a gateway."""

import pytest

from presence_actors.actors.ray import context

WILDCARD = "0.0.0.0"  # noqa: S104  # never bound


@pytest.mark.parametrize(
    ("host", "in_ray", "outer", "expected"),
    [
        ("127.0.0.1", "10.0.0.1", "10.0.0.4", "127.0.0.1"),
        (WILDCARD, "10.0.0.1", "10.0.0.4", "10.0.0.1"),
        (WILDCARD, "127.0.0.1", "10.0.0.4", "10.0.0.4"),
        (WILDCARD, "127.0.0.1", None, "127.0.0.1"),
        ("::", "10.0.0.1", "fd00::4", "fd00::4"),
        ("::", "10.0.0.1", None, "::1"),
    ],
)
def test_clients_receive_an_address_that_other_machines_can_reach(
    monkeypatch: pytest.MonkeyPatch, host: str, in_ray: str, outer: str | None, expected: str
) -> None:
    """A local Ray has a loopback address, which would point remote clients at themselves."""
    monkeypatch.setattr(context, "ray_node", lambda: in_ray)
    monkeypatch.setattr(context, "external_address", lambda _host: outer)
    assert context.public_host(host) == expected
