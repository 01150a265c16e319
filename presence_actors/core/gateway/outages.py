"""Decides when a gateway that is late or not ready counts as closed to clients.

Such a gateway fails a balancer's checks. While all do, the balancer refuses clients by itself, and
no gateway learns of them. So a gateway goes by its own *outages*.

A client that has just lost her connection tries again and again, so only a long row of outages
keeps her out. One that has been out for long may have a single attempt left in the wait. So while
such clients are awaited, the least that a balancer may notice begins the wait anew.
"""

from typing import Final

from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.limits import BRIEF_STALL_MS
from presence_actors.core.messages import Roster
from presence_actors.core.shared.returns import LONG_AGO
from presence_actors.core.views import Unready

#: After outages of this length, clients pause between their attempts.
_LONG_MS: Final = 10_000
#: The shortest common timeout of a check. Two must fail before a balancer acts.
_CHECK_MS: Final = 1_000
#: A check takes several turns of the event loop, so it can time out while ticks are this late.
_SLOW_MS: Final = 100


class _Row:
    """The latest spans of time that have less than `gap_ms` between them."""

    def __init__(self, gap_ms: int) -> None:
        self._gap_ms = gap_ms
        self._began = self._ended = LONG_AGO

    def add(self, began: int, ended: int) -> int:
        """Add a span, and return the length of its row."""
        if began - self._ended >= self._gap_ms:
            self._began = began
        self._ended = max(self._ended, ended)
        return self._ended - self._began


class Outages:
    """Tells one gateway's `returns` when a balancer may have dropped it."""

    def __init__(self, gateway: GatewayState) -> None:
        self._gateway = gateway
        self._outages, self._delays = _Row(BRIEF_STALL_MS), _Row(_CHECK_MS)
        #: Whether anybody may be waiting. That is not so during a new cluster's slow start.
        self._is_missed = gateway.returns.had_clients

    def note_roster(self, roster: Roster | None) -> None:
        """Learn whether the zone has had other gateways, which may have left clients behind."""
        self._is_missed |= bool(roster and roster.ended)

    def note_tick(self, due: int) -> None:
        """Record that the tick for `due` runs."""
        now = self._gateway.now.instant
        if now - due >= _SLOW_MS and self._delays.add(due, now) >= 2 * _CHECK_MS:
            self._prolong(is_busy=True)

    def review(self, unready: Unready | None) -> None:
        """Look for a stall since the last call, and at the readiness. Call this with each beat."""
        gateway, now = self._gateway, self._gateway.now.instant
        self._is_missed |= unready is None
        stall = gateway.stall_guard.last_stall(gateway.now.instant)
        if stall and self._outages.add(*stall) >= _LONG_MS:
            gateway.note_closed(is_busy=True)
        # A drain sends clients to the other gateways, and a lapse counts by itself.
        if self._is_missed and unready in ("starting", "unsteady"):
            if self._outages.add(now, now) >= _LONG_MS:
                gateway.note_closed(is_busy=False)
            else:
                self._prolong(is_busy=False)

    def _prolong(self, *, is_busy: bool) -> None:
        gateway = self._gateway
        restarted = gateway.started if gateway.upstreams.health.awaits_clients else None
        gateway.returns.prolong(gateway.now, restarted=restarted, is_busy=is_busy)
