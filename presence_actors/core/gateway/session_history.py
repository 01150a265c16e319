"""Records the transitions of a gateway's sessions, for explanations.

Heartbeats and changes in rooms are no transitions, so they cost nothing here.
"""

from __future__ import annotations

from typing import Final

from presence_actors.core.gateway.sessions import Session
from presence_actors.core.ids import NodeId, started_wall, user_topic
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.markers import Markers
from presence_actors.core.transition_ring import TransitionRing
from presence_actors.core.transitions import Cause, Recorded
from presence_actors.core.values import LeaveReason
from presence_actors.core.vocabulary import CloseCode, Identity

__all__ = ["SessionHistory", "cause_of_close"]

_ENDS: Final = {
    LeaveReason.LEFT: Cause.BYE,
    LeaveReason.TIMEOUT: Cause.GRACE_OVER,
    LeaveReason.KICKED: Cause.KICKED,
}
_CLOSES: Final[dict[int, Cause]] = {
    CloseCode.IDLE: Cause.LEASE_EXPIRED,
    CloseCode.DRAIN: Cause.DRAINED,
}


def cause_of_close(code: int, *, ends_session: bool) -> Cause:
    """Return the transition of a session when the gateway closes its connection."""
    if ends_session and code == CloseCode.UNAUTHORIZED:
        return Cause.REVOKED
    return _CLOSES.get(code, Cause.CLOSED)


class SessionHistory:
    """Writes the ring of one gateway."""

    def __init__(self, node: NodeId, markers: Markers) -> None:
        self._node = node
        self.ring = TransitionRing(markers, WallMs(started_wall(node)))

    def note(self, session: Session, cause: Cause, now: Now, detail: str = "") -> None:
        """Record a transition of a session."""
        recorded = Recorded(now.wall, cause, session.session, session.device, self._node, detail)
        self.ring.add(session.topic, recorded, now, forgotten_at=session.forgotten_at)

    def note_status(self, session: Session, now: Now) -> None:
        """Record that a device has set its status."""
        self.note(session, Cause.STATUS_SET, now, session.status.word)

    def note_end(
        self, session: Session, reason: LeaveReason, now: Now, cause: Cause | None
    ) -> None:
        """Record the end of a session. A replaced session goes on at its new gateway."""
        if cause is not None:
            self.note(session, cause, now)
        elif reason is LeaveReason.TIMEOUT and session.is_http:
            self.note(session, Cause.HTTP_LEASE_EXPIRED, now)
        elif reason in _ENDS:
            self.note(session, _ENDS[reason], now)

    def note_refusal(self, identity: Identity, cause: Cause, now: Now, detail: str = "") -> None:
        """Record a refused connection, unless its user was ever forgotten."""
        recorded = Recorded(now.wall, cause, gateway=self._node, detail=detail)
        self.ring.add(user_topic(identity.namespace, identity.user), recorded, now)
