"""Where a client is that comes through a proxy of ours."""

from __future__ import annotations

import functools
import ipaddress
from collections.abc import Collection, Iterable
from typing import Final

from presence_actors.config import parse_network

__all__ = ["FORWARDED_FOR", "Proxies"]

#: The header in which a proxy says whom it speaks for.
FORWARDED_FOR: Final = "X-Forwarded-For"

#: Addresses of which it is known whose they are: proxies are few, and come again and again.
_KNOWN_MAX: Final = 1_024


class Proxies:
    """The proxies in front of a gateway. Loopback is always one of them.

    Args:
        networks: Where others are, such as ``10.0.0.0/8``.

    Raises:
        ConfigError: One is no network.
    """

    def __init__(self, networks: Collection[str] = ()) -> None:
        self._networks = [parse_network("proxies", text) for text in networks]
        self._is_ours = functools.lru_cache(maxsize=_KNOWN_MAX)(self._look_up)

    def client(self, peer: str | None, forwarded: Iterable[str]) -> str:
        """The client's address; empty if nobody says it that can be believed.

        Each proxy adds whom it was called by to the end of the list. So what stands before the
        first who is no proxy of ours, read from the end, may be invented.

        Args:
            peer: Whose connection it is.
            forwarded: The values of all `FORWARDED_FOR`, in their order.

        >>> proxies = Proxies(["10.0.0.0/8"])
        >>> proxies.client("192.0.2.7", ["198.51.100.1"]), proxies.client("10.0.0.5", [])
        ('192.0.2.7', '')
        >>> proxies.client("10.0.0.5", ["198.51.100.1, 192.0.2.7, 10.0.0.4"])
        '192.0.2.7'
        """
        address = _bare(peer or "")
        entries = ",".join(forwarded).split(",")
        while address and self._is_ours(address):
            address = _bare(entries.pop()) if entries else ""
        return address

    def _look_up(self, address: str) -> bool:
        found = ipaddress.ip_address(address)
        if isinstance(found, ipaddress.IPv6Address) and found.ipv4_mapped is not None:
            found = found.ipv4_mapped
        return found.is_loopback or any(found in network for network in self._networks)


def _bare(entry: str) -> str:
    """The address of an entry, which some proxies write with a port; empty if it is none."""
    text = entry.strip()
    for candidate in (text, text.rpartition(":")[0].removeprefix("[").removesuffix("]")):
        try:
            return str(ipaddress.ip_address(candidate))
        except ValueError:
            continue
    return ""
