"""Decides when a gateway that stalls or is not ready counts as closed to clients.

Such a gateway fails a balancer's checks. While all do, the balancer refuses clients by itself, and
no gateway learns of them. So a gateway goes by its own *outages*. Those with less than
`BRIEF_STALL_MS` between them form a row.

A client that has just lost her connection tries again and again, so a short row costs her little.
One that has been out for long may have a single attempt left in the wait. So while such clients are
awaited, the shortest row that a balancer notices begins the wait anew.
"""

from typing import Final

from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.limits import BRIEF_STALL_MS
from presence_actors.core.messages import Roster
from presence_actors.core.shared.returns import LONG_AGO
from presence_actors.core.views import Unready

#: After a row of this length, clients pause between their attempts.
_LONG_ROW_MS: Final = 10_000


class Outages:
    """The latest row of one gateway."""

    def __init__(self, gateway: GatewayState) -> None:
        self._gateway = gateway
        self._began = self._ended = LONG_AGO
        #: Whether anybody may be waiting. That is not so during a new cluster's slow start.
        self._is_missed = gateway.returns.had_clients

    def note_roster(self, roster: Roster | None) -> None:
        """Learn whether the zone has had other gateways, which may have left clients behind."""
        self._is_missed |= bool(roster and roster.ended)

    def review(self, unready: Unready | None) -> None:
        """Look for an outage since the last call. Call this with each beat."""
        gateway, now = self._gateway, self._gateway.now
        self._is_missed |= unready is None
        # A drain sends clients to the other gateways, and a lapse counts by itself.
        is_unready = self._is_missed and unready in ("starting", "unsteady")
        if stall := gateway.stall_guard.last_stall(now.instant):
            self._add(*stall)
        if is_unready:
            self._add(now.instant, now.instant)
        elif not stall:
            return
        row_ms = self._ended - self._began
        if row_ms >= _LONG_ROW_MS:
            gateway.note_closed(is_busy=bool(stall))
        elif is_unready or row_ms >= BRIEF_STALL_MS:
            is_restarting = gateway.upstreams.health.awaits_clients
            gateway.returns.prolong(now, is_restarting=is_restarting, is_busy=bool(stall))

    def _add(self, began: int, ended: int) -> None:
        if began - self._ended >= BRIEF_STALL_MS:
            self._began = began
        self._ended = max(self._ended, ended)
