"""Finding the external address of this machine."""

import socket
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from presence_actors.actors.local import addresses
from presence_actors.actors.local.addresses import external_address

WILDCARD = "0.0.0.0"  # noqa: S104  # never bound
ROUTES = """\
Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
wlan0	00000000	0100000A	0003	0	0	600	00000000	0	0	0
eth0	00000000	0100000A	0003	0	0	100	00000000	0	0	0
docker0	000011AC	00000000	0001	0	0	0	0000FFFF	0	0	0
"""
ROUTES_6 = f"""\
{"0" * 32} 00 {"0" * 32} 00 fd{"0" * 29}1 00000400 00000003 00000000 00000003     eth0
{"0" * 32} 00 {"0" * 32} 00 {"0" * 32} ffffffff 00000001 00000000 00200200       lo
"""
FAMILIES = {".": socket.AF_INET, ":": socket.AF_INET6}
ADDRESSES = {
    "lo": ["127.0.0.1", "::1"],
    "docker0": ["172.17.0.1"],
    "wlan0": ["10.0.0.9"],
    "eth0": ["10.0.0.4", "fe80::1%eth0", "fd00::4"],
}


def test_the_external_address_is_that_of_the_default_route(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = {
        name: [
            SimpleNamespace(family=FAMILIES["." if "." in address else ":"], address=address)
            for address in addresses
        ]
        for name, addresses in ADDRESSES.items()
    }
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: known)
    assert external_address("0.0.0.0", tmp_path) is None  # noqa: S104
    (tmp_path / "route").write_text(ROUTES)
    (tmp_path / "ipv6_route").write_text(ROUTES_6)
    assert external_address("0.0.0.0", tmp_path) == "10.0.0.4"  # noqa: S104
    assert external_address("::", tmp_path) == "fd00::4"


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
    monkeypatch.setattr(addresses, "external_address", lambda _host: outer)
    assert addresses.public_host(host, in_ray) == expected
