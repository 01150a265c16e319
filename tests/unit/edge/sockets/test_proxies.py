"""Finding the client's address behind trusted proxies."""

import pytest

from presence_actors.edge.sockets.listener import Proxies
from presence_actors.errors import ConfigError

PROXIES = Proxies(["10.0.0.0/8", "2001:db8:1::/48"])


@pytest.mark.parametrize(
    ("peer", "forwarded", "client"),
    [
        pytest.param("192.0.2.7", [], "192.0.2.7", id="no proxy"),
        pytest.param("192.0.2.7", ["198.51.100.1"], "192.0.2.7", id="an untrusted proxy"),
        pytest.param("10.0.0.5", ["192.0.2.7"], "192.0.2.7", id="a proxy"),
        pytest.param("10.0.0.5", ["1.1.1.1, 192.0.2.7"], "192.0.2.7", id="a forged entry"),
        pytest.param("10.0.0.5", ["192.0.2.7, 10.1.1.1"], "192.0.2.7", id="two proxies"),
        pytest.param("10.0.0.5", ["1.1.1.1", "192.0.2.7"], "192.0.2.7", id="two headers"),
        pytest.param("10.0.0.5", ["192.0.2.7:5123"], "192.0.2.7", id="with a port"),
        pytest.param("2001:db8:1::1", ["[2001:db8:2::7]:80"], "2001:db8:2::/64", id="of version 6"),
        pytest.param("::ffff:192.0.2.7", [], "192.0.2.7", id="a client of version 4 in 6"),
        pytest.param("::ffff:10.0.0.5", ["192.0.2.7"], "192.0.2.7", id="4 in 6"),
        pytest.param("127.0.0.1", ["192.0.2.7"], "192.0.2.7", id="a proxy on this machine"),
        pytest.param("10.0.0.5", [], "", id="no header"),
        pytest.param("10.0.0.5", ["unknown"], "", id="an unknown client"),
        pytest.param("10.0.0.5", ["10.0.0.9"], "", id="a proxy for itself"),
        pytest.param(None, ["192.0.2.7"], "", id="a connection that is gone"),
    ],
)
def test_the_client_is_the_last_untrusted_address(
    peer: str | None, forwarded: list[str], client: str
) -> None:
    """An empty string means that the address is unknown."""
    assert PROXIES.client(peer, forwarded) == client


def test_an_invalid_network_is_refused() -> None:
    """The error names the setting and gives an example."""
    with pytest.raises(ConfigError, match=r"proxies = '10\.0\.0\.1/8'.* such as 10\.0\.0\.0/8"):
        Proxies(["10.0.0.1/8"])
