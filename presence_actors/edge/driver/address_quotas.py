"""Limits the connections, requests and frames of each public address.

An office or a carrier has many users behind one address, so these limits only stop floods. Private
addresses are exempt: they belong to app servers, or to a proxy that stands for all clients.

This module is pure: the caller passes the time.
"""

from __future__ import annotations

import ipaddress
from collections import Counter
from typing import Final

from presence_actors.config import AbuseLimits
from presence_actors.core.shared.minute_quota import MinuteQuota
from presence_actors.core.shared.over_limit import FULL_RETRY_MS, OverLimit

__all__ = ["AddressQuotas", "is_limited"]

_PRIVATE: Final = tuple(
    ipaddress.ip_network(text)
    for text in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")
)


def is_limited(address: str) -> bool:
    """Return whether the limits apply to an address. An empty one is unknown.

    >>> [is_limited(one) for one in ("192.0.2.7", "2001:db8::/64", "10.1.2.3", "127.0.0.1", "")]
    [True, True, False, False, False]
    """
    if not address:
        return False
    found = ipaddress.ip_address(address.partition("/")[0])
    return not (found.is_loopback or found.is_link_local or any(found in one for one in _PRIVATE))


class AddressQuotas:
    """Decides whether an address is within its limits. Pass only addresses that are limited."""

    def __init__(self, limits: AbuseLimits) -> None:
        self._limits = limits
        #: The open connections of all and only the addresses that have any.
        self._open: Counter[str] = Counter()
        self._connects = MinuteQuota(limits.address_connects)
        self._requests = MinuteQuota(limits.address_requests)
        self._frames = MinuteQuota(limits.address_frames)

    def __len__(self) -> int:
        return len(self._open)

    def connect(self, address: str, now_ms: float) -> OverLimit | None:
        """Count an attempt to connect, or return the limit that it exceeds."""
        connections_max = self._limits.address_connections
        if connections_max is not None and self._open[address] >= connections_max:
            return self._over("address_connections", FULL_RETRY_MS)
        return self._over("address_connects", self._connects.wait_ms(address, now_ms))

    def opened(self, address: str) -> None:
        """Count an open connection."""
        self._open[address] += 1

    def closed(self, address: str) -> None:
        """Stop counting a connection."""
        self._open[address] -= 1
        if not self._open[address]:
            del self._open[address]

    def request(self, address: str, now_ms: float) -> OverLimit | None:
        """Count an HTTP request, or return the limit that it exceeds."""
        return self._over("address_requests", self._requests.wait_ms(address, now_ms))

    def frame(self, address: str, now_ms: float) -> OverLimit | None:
        """Count a frame, or return the limit that it exceeds."""
        return self._over("address_frames", self._frames.wait_ms(address, now_ms))

    def _over(self, name: str, wait_ms: int) -> OverLimit | None:
        return OverLimit.of(self._limits, name, wait_ms) if wait_ms else None
