"""Changes sessions that go on after a deadline: idle devices, and clients that are overdue."""

from __future__ import annotations

from collections.abc import Callable

from presence_actors.config import Knobs
from presence_actors.core.gateway.session_history import SessionHistory
from presence_actors.core.gateway.session_states import Deadline, State
from presence_actors.core.gateway.session_table import SessionTable
from presence_actors.core.gateway.sessions import Session
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.shared.awaited_clients import AwaitedClients
from presence_actors.core.transitions import Cause

__all__ = ["SessionTimers"]


class SessionTimers:
    """Sets `Session.idle` and `Session.overdue`, and has the entries rewritten."""

    def __init__(
        self,
        table: SessionTable,
        history: SessionHistory,
        awaited: AwaitedClients,
        knobs: Knobs,
        rewrite: Callable[[Session], None],
    ) -> None:
        self._table = table
        self._history = history
        self._awaited = awaited
        self._knobs = knobs
        self._rewrite = rewrite

    def note_hello(self, session: Session, now: Now, *, idle_ms: int) -> None:
        """Take a device's idle time from its `hello`. The caller writes the entries."""
        if not session.is_native:
            return  # A guest cannot report activity, so it never counts as idle.
        remaining_ms = self._knobs.auto_away_ms - idle_ms
        session.idle = remaining_ms <= 0
        if remaining_ms > 0:
            self._table.schedule(session, Deadline.IDLE, Instant(now.instant + remaining_ms))

    def note_use(self, session: Session, now: Now, *, age_ms: int) -> None:
        """Postpone the time at which a device becomes idle."""
        if not session.is_native:
            return
        idle_at = Instant(now.instant + self._knobs.auto_away_ms - age_ms)
        if idle_at > max(now.instant, self._table.due_at(session, Deadline.IDLE) or 0):
            self._table.schedule(session, Deadline.IDLE, idle_at)
            self.set_idle(session, now, idle=False)

    def set_idle(self, session: Session, now: Now, *, idle: bool) -> None:
        """Mark a device as idle or active."""
        before = session.effective_status
        session.idle = idle
        if session.effective_status != before:
            self._history.note(session, Cause.IDLE if idle else Cause.ACTIVE, now)
            self._rewrite(session)

    def prolong_grace(self, session: Session, now: Now) -> bool:
        """Keep a session as unreachable if its client may have been turned away, and say so."""
        grace_ms = self._knobs.grace_connection_ms
        lost = session.overdue or Now(Instant(now.instant - grace_ms), WallMs(now.wall - grace_ms))
        left_ms = lost.instant + grace_ms + self._knobs.unreachable_ms_max - now.instant
        left_ms = min(left_ms, self._awaited.left_ms(now.instant))
        if session.state is not State.GRACE or left_ms <= 0:
            return False
        self._table.schedule(session, Deadline.GRACE, Instant(now.instant + left_ms))
        if session.overdue is None:
            session.overdue = lost
            self._history.note(session, Cause.AWAITED, now)
            self._rewrite(session)
        return True
