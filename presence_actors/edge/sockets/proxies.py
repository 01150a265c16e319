"""Finds the address of a client behind trusted proxies."""

from __future__ import annotations

import functools
import ipaddress
from collections.abc import Collection, Iterable
from typing import Final

from presence_actors.config import parse_network

__all__ = ["FORWARDED_FOR", "Proxies"]

#: The header in which a proxy reports the client's address.
FORWARDED_FOR: Final = "X-Forwarded-For"

#: The size of the cache of address lookups. Proxies are few, and their addresses recur.
_CACHED_MAX: Final = 1_024


class Proxies:
    """The trusted proxies in front of a gateway. Loopback is always trusted.

    Args:
        networks: Further trusted networks, such as ``10.0.0.0/8``.

    Raises:
        ConfigError: A network is invalid.
    """

    def __init__(self, networks: Collection[str] = ()) -> None:
        self._networks = [parse_network("proxies", text) for text in networks]
        self._is_trusted = functools.lru_cache(maxsize=_CACHED_MAX)(self._look_up)

    def client(self, peer: str | None, forwarded: Iterable[str]) -> str:
        """Return the client's address, or an empty string if no trusted source reports it.

        Each proxy appends the address of its peer. So the client is the last entry that is not a
        trusted proxy, and earlier entries may be forged. An IPv6 client can use any address in its
        /64, so that network is returned.

        Args:
            peer: The remote address of the connection.
            forwarded: The values of all `FORWARDED_FOR` headers, in order.

        >>> proxies = Proxies(["10.0.0.0/8"])
        >>> proxies.client("192.0.2.7", ["198.51.100.1"]), proxies.client("10.0.0.5", [])
        ('192.0.2.7', '')
        >>> proxies.client("10.0.0.5", ["198.51.100.1, 192.0.2.7, 10.0.0.4"])
        '192.0.2.7'
        """
        address = _bare(peer or "")
        entries = ",".join(forwarded).split(",")
        while address and self._is_trusted(address):
            address = _bare(entries.pop()) if entries else ""
        return _network_of(address) if ":" in address else address

    def _look_up(self, address: str) -> bool:
        found = ipaddress.ip_address(address)
        if isinstance(found, ipaddress.IPv6Address) and found.ipv4_mapped is not None:
            found = found.ipv4_mapped
        return found.is_loopback or any(found in network for network in self._networks)


def _network_of(address: str) -> str:
    """Return the /64 of an IPv6 address, or the IPv4 address that it stands for."""
    found = ipaddress.IPv6Address(address)
    return str(found.ipv4_mapped or ipaddress.IPv6Network((int(found), 64), strict=False))


def _bare(entry: str) -> str:
    """Return an entry's address without the port that some proxies add; empty if invalid."""
    text = entry.strip()
    for candidate in (text, text.rpartition(":")[0].removeprefix("[").removesuffix("]")):
        try:
            return str(ipaddress.ip_address(candidate))
        except ValueError:
            continue
    return ""
