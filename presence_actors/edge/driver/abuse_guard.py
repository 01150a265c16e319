"""Applies the limits per address, and counts and logs the refusals of all limits of abuse."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from typing import Final

from presence_actors.config import AbuseLimits
from presence_actors.core.shared.minute_quota import MinuteQuota
from presence_actors.core.shared.over_limit import OverLimit
from presence_actors.core.vocabulary import Err
from presence_actors.edge.driver.address_quotas import AddressQuotas, is_limited
from presence_actors.edge.driver.client import Client
from presence_actors.runtime.pseudonyms import Pseudonyms

__all__ = ["AbuseGuard"]

_log = logging.getLogger(__name__)

#: Lines per minute: for one limit of one user or address, and in total. Beyond: only counted.
_LINES_EACH: Final = 1
_LINES_TOTAL: Final = 60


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
