"""Applies the limits per address, and counts and logs the refusals of all limits of abuse."""

import asyncio
import ipaddress
import logging
from collections import Counter
from typing import Final

from presence_actors.config import AbuseLimits
from presence_actors.core.shared.rate_limits import FULL_RETRY_MS, MinuteQuota, OverLimit
from presence_actors.core.vocabulary import Err
from presence_actors.edge.driver.connection import Client
from presence_actors.runtime.logs.lines import Pseudonyms

_log = logging.getLogger(__name__)

_PRIVATE: Final = tuple(
    ipaddress.ip_network(text)
    for text in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")
)

#: Lines per minute: for one limit of one user or address, and in total. Beyond: only counted.
_LINES_EACH: Final = 1
_LINES_TOTAL: Final = 60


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
    """Decides whether an address is within its limits. Pass only addresses that are limited.

    An office or a carrier has many users behind one address, so these limits only stop floods.
    Private addresses are exempt: they belong to app servers, or to a proxy that stands for all
    clients.

    This class is pure: the caller passes the time.
    """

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


class AbuseGuard:
    """The edge's part in the limits of abuse. The machine enforces those per user.

    Args:
        limits: The limits.
        pseudonyms: Hides users in the log. By default, under a random key.
    """

    def __init__(
        self, limits: AbuseLimits | None = None, pseudonyms: Pseudonyms | None = None
    ) -> None:
        self._addresses = AddressQuotas(limits or AbuseLimits())
        self._pseudonyms = pseudonyms or Pseudonyms()
        self._lines_each = MinuteQuota(_LINES_EACH)
        self._lines_total = MinuteQuota(_LINES_TOTAL)
        #: The number of refusals by limit, for /v1/stats.
        self.refusals: Counter[str] = Counter()

    def connect(self, address: str) -> OverLimit | None:
        """Count an attempt to connect, or return the limit that it exceeds, without a report."""
        return self._addresses.connect(address, _now_ms()) if is_limited(address) else None

    def request(self, address: str) -> OverLimit | None:
        """Count an HTTP request, or return the limit that it exceeds, without a report."""
        return self._addresses.request(address, _now_ms()) if is_limited(address) else None

    def opened(self, client: Client) -> None:
        """Count a new connection against its address."""
        if is_limited(client.address):
            client.limited_address = client.address
            self._addresses.opened(client.address)

    def closed(self, client: Client) -> None:
        """Stop counting a connection."""
        if client.limited_address:
            self._addresses.closed(client.limited_address)

    def frame_refusal(self, address: str) -> Err | None:
        """Count a frame from a limited address, or report and return its refusal."""
        over = self._addresses.frame(address, _now_ms())
        if over is None:
            return None
        self.report_address(over.name, address)
        return over.err

    def report_address(self, limit: str, address: str) -> None:
        """Count and log a refusal of an address."""
        if self._count(limit, address, 1):
            _log.warning("LimitReached limit=%s address=%s", limit, address)

    def report_user(self, limit: str, user: str, count: int = 1) -> None:
        """Count and log refusals of a user, given as `NAMESPACE/USER`."""
        if self._count(limit, user, count):
            _log.warning("LimitReached limit=%s user=%s", limit, self._pseudonyms.of(user))

    def _count(self, limit: str, subject: str, count: int) -> bool:
        """Count refusals, and return whether they get a line in the log."""
        self.refusals[limit] += count
        now_ms = _now_ms()
        return not (
            self._lines_each.wait_ms(f"{limit} {subject}", now_ms)
            or self._lines_total.wait_ms("", now_ms)
        )


def _now_ms() -> float:
    return asyncio.get_running_loop().time() * 1_000
