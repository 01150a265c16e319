"""Whose word counts for where a client is."""

import pytest

from presence_actors.edge.sockets.proxies import Proxies
from presence_actors.errors import ConfigError

PROXIES = Proxies(["10.0.0.0/8", "2001:db8:1::/48"])


@pytest.mark.parametrize(
    ("peer", "forwarded", "client"),
    [
        pytest.param("192.0.2.7", [], "192.0.2.7", id="nobody between"),
        pytest.param("192.0.2.7", ["198.51.100.1"], "192.0.2.7", id="no proxy of ours"),
        pytest.param("10.0.0.5", ["192.0.2.7"], "192.0.2.7", id="a proxy"),
        pytest.param("10.0.0.5", ["1.1.1.1, 192.0.2.7"], "192.0.2.7", id="what was invented"),
        pytest.param("10.0.0.5", ["192.0.2.7, 10.1.1.1"], "192.0.2.7", id="two proxies"),
        pytest.param("10.0.0.5", ["1.1.1.1", "192.0.2.7"], "192.0.2.7", id="two headers"),
        pytest.param("10.0.0.5", ["192.0.2.7:5123"], "192.0.2.7", id="with a port"),
        pytest.param("2001:db8:1::1", ["[2001:db8:2::7]:80"], "2001:db8:2::7", id="of version 6"),
        pytest.param("::ffff:10.0.0.5", ["192.0.2.7"], "192.0.2.7", id="4 in 6"),
        pytest.param("127.0.0.1", ["192.0.2.7"], "192.0.2.7", id="a proxy on this machine"),
        pytest.param("10.0.0.5", [], "", id="a proxy that says nothing"),
        pytest.param("10.0.0.5", ["unknown"], "", id="a proxy that knows nothing"),
        pytest.param("10.0.0.5", ["10.0.0.9"], "", id="a proxy for itself"),
        pytest.param(None, ["192.0.2.7"], "", id="a connection that is gone"),
    ],
)
def test_a_client_is_who_the_last_proxy_was_called_by(
    peer: str | None, forwarded: list[str], client: str
) -> None:
    """Empty is nobody in particular."""
    assert PROXIES.client(peer, forwarded) == client


def test_what_is_no_network_is_refused() -> None:
    """With its name and an example."""
    with pytest.raises(ConfigError, match=r"proxies = '10\.0\.0\.1/8'.* such as 10\.0\.0\.0/8"):
        Proxies(["10.0.0.1/8"])
