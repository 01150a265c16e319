"""Sends clients to emptier gateways or to their homes, and only those who will resume unseen.

Those are clients of our own protocol. A guest stays: whether it returns, and states its presence
again, is up to its app and to whether its page is hidden. So does an event stream, whose reader may
not reconnect, or may have a stale token in its URL.

A client that may be dormant moves only at the moment of a heartbeat. At any later one, its page may
have opened a dialog, and could not dial.
"""

from collections import Counter, deque
from typing import Final

from presence_actors.core.events import ShedRequested
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.sessions.session import Announcement
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.homes import Home
from presence_actors.core.ids import ConnectionId, NodeName
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.shared.lease import Timer
from presence_actors.core.vocabulary import Goaway

_REASON: Final = "another gateway has more room"
_STEP_MS: Final = 100
#: The most connections to look at in one step.
_LOOKS_MAX: Final = 10 * DUE_AT_ONCE


class Shedding:
    """Carries out the latest order, as far as it finds clients in time."""

    def __init__(self, gateway: GatewayState, connections: Connections) -> None:
        self._gateway = gateway
        self._connections = connections
        self.timer = Timer()
        self._order = ShedRequested(0, 0)
        self._began = gateway.now.instant
        #: How many clients have been sent away, and how many may have been by now.
        self._sent = self._due = 0
        #: How many are to go in all. Of those who have yet to: without a home, and by home.
        self._total = self._homeless = 0
        self._moves: dict[Home, Counter[NodeName]] = {}
        #: Oldest first, so that a client who has just moved is the last to move again.
        self._candidates: deque[ConnectionId] = deque()

    def on_shed(self, order: ShedRequested) -> None:
        """Replace the order."""
        self._order, self._began = order, self._gateway.now.instant
        self._sent = self._due = 0
        self._connections.homes.follow(order.homes)
        self._total = self._homeless = order.clients
        self._moves = {}
        for home, to, clients in order.homes.moves if order.homes else ():
            self._moves.setdefault(home, Counter())[to] += clients
            self._total += clients
        self._candidates = deque(self._connections.by_id if self._total else ())
        self.timer.wake()

    def run_due(self) -> None:
        """Send away the clients of one step. Any trouble of the gateway ends the order."""
        gateway, connections, order = self._gateway, self._connections, self._order
        elapsed_ms, spread_ms = gateway.now.instant - self._began, max(_STEP_MS, order.spread_ms)
        is_closed = connections.drain.reason is not None or connections.has_lapsed
        if is_closed or gateway.upstreams.health.has_silence or elapsed_ms >= spread_ms:
            self._candidates.clear()
        due = min(self._total, -(-self._total * (elapsed_ms + _STEP_MS) // spread_ms))
        self._due = min(due, self._sent + DUE_AT_ONCE)
        for _ in range(min(len(self._candidates), _LOOKS_MAX)):
            if self._sent >= self._due:
                break
            connection = connections.by_id.get(self._candidates.popleft())
            if connection is None or not self._is_wanted(connection):
                continue
            if self._can_resume(connection):
                self._send_away(connection)
            else:
                self._candidates.append(connection.id)
        if self._candidates and self._sent < self._total:
            self.timer.wake(gateway.after(_STEP_MS))
        else:
            self._candidates.clear()

    def note_ping(self, connection: Connection) -> None:
        """Send away a client that may be dormant, if the step has not found enough others."""
        is_due = self._candidates and self._sent < self._due and connection.may_be_dormant
        if is_due and self._is_wanted(connection) and self._can_resume(connection):
            self._send_away(connection)

    def _is_wanted(self, connection: Connection) -> bool:
        """Return whether the rest of the order covers this client."""
        if self._connections.homes.is_planned(connection.home):
            return connection.home in self._moves
        return self._homeless > 0 and connection.hello_at is not None

    def _can_resume(self, connection: Connection) -> bool:
        """Return whether the client is there, will read the `goaway` at once, and has a token.

        A device in a tunnel has the rest of its lease to come out. A close would shorten that.
        """
        gateway, connections, knobs = self._gateway, self._connections, self._gateway.knobs
        session = connections.session_of(connection)
        silent_ms = gateway.now.instant - connections.heartbeats.last_frame_at(connection)
        silent_ms_max = 0 if connection.may_be_dormant else knobs.heartbeat_ms // 3
        expiry = connections.tokens.expiry_of(connection.id)
        return (
            session is not None
            and session.announcement is Announcement.SURE
            and silent_ms <= silent_ms_max
            and connection.dormant_since is None
            and not connections.slow_readers.is_paused(connection.id)
            and (expiry is None or expiry > gateway.after(knobs.grace_connection_ms))
        )

    def _send_away(self, connection: Connection) -> None:
        homes, home = self._connections.homes, connection.home
        if home is not None and homes.is_planned(home):
            [(gateway, _)] = self._moves[home].most_common(1)
            self._moves[home][gateway] -= 1
            if not self._moves[home].total():
                del self._moves[home]
            goaway = homes.goaway(home, gateway)
        else:
            to, turn = self._order.to, self._order.clients - self._homeless
            goaway = Goaway(reason=_REASON, gateways=[to[turn % len(to)]] if to else [])
            self._homeless -= 1
        self._sent += 1
        self._connections.send_on(connection.id, goaway)
