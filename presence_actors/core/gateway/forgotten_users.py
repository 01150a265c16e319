"""Removes forgotten users from a gateway: their sessions, entries and records (`core.markers`).

Replicas send every marker to every attached gateway. From then on, the user's tokens are refused
and erased rows are ignored. A sweep finds what the gateway already has, since a marker does not
tell its user. It removes blocks last. Otherwise a watcher would see the user's remaining entries.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import filterfalse
from typing import Final

import msgspec

from presence_actors.core.gateway.connections import Connections
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.gateway.revocations import TOKEN_REVOKED, Revocations
from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.topic_table import View
from presence_actors.core.gateway.topic_view import UserView
from presence_actors.core.gateway.watchers import Watchers
from presence_actors.core.instants import Instant
from presence_actors.core.markers import is_marker
from presence_actors.core.messages import DURABLE, PRESENCE, Changed
from presence_actors.core.vocabulary import CloseCode

__all__ = ["ForgottenUsers"]

#: The topics and rows that one step of a sweep visits, and the time between two steps.
_STEP_ROWS: Final = 1_000
_STEP_MS: Final = 10
#: The pause after each pass. After the first, the tombstones of the ended sessions arrive in it.
_PAUSE_MS: Final = 150


class ForgottenUsers:
    """Applies markers to the rows that arrive, and to the topics that the gateway has."""

    def __init__(  # each is a part of the gateway
        self,
        context: EventContext,
        *,
        subscriptions: Subscriptions,
        registry: SessionRegistry,
        connections: Connections,
        watchers: Watchers,
        revocations: Revocations,
    ) -> None:
        self._context = context
        self._subscriptions = subscriptions
        self._markers = subscriptions.markers
        self._registry = registry
        self._connections = connections
        self._watchers = watchers
        self._revocations = revocations
        #: Set by a new marker. Cleared when a sweep begins.
        self._wants_sweep = False
        #: The unfinished passes of the sweep, and the topics that the first has yet to visit.
        self._passes: deque[Callable[[View], None]] = deque()
        self._views: list[View] = []
        self._next_step = Instant(0)

    def screen(self, changed: Changed) -> Changed:
        """Take the markers among a replica's changes, and return them without the erased rows."""
        markers = self._markers
        for row in filter(is_marker, changed.durable):
            if markers.add(row):
                self._wants_sweep = True
                self._registry.history.ring.note_marker()
        if not markers:
            return changed
        markers.drop_ended(self._context.now.wall)
        return msgspec.structs.replace(
            changed,
            rows=[row for row in changed.rows if not (row.live and markers.ends(row))],
            durable=[*filterfalse(markers.erases, changed.durable)],
        )

    def deadline(self) -> Instant | None:
        """Return when the next step of a sweep is due."""
        return self._next_step if self._passes or self._wants_sweep else None

    def run_due(self) -> None:
        """Take the step that is due."""
        now = self._context.now
        self._markers.drop_ended(now.wall)
        if now.instant < self._next_step or not (self._passes or self._wants_sweep):
            return
        if not self._passes:
            self._wants_sweep = False
            self._passes.extend((self._end_sessions, self._drop_entries, self._drop_records))
        self._views = self._views or self._subscriptions.views()
        room = _STEP_ROWS
        while self._views and room > 0:
            view = self._views.pop()
            if self._subscriptions.get(view.topic) is view:
                room -= 1 + len(view.rows[PRESENCE]) + len(view.rows[DURABLE])
                self._passes[0](view)
        self._next_step = self._context.after(_STEP_MS if self._views else _PAUSE_MS)
        if not self._views:
            self._passes.popleft()
        if not self._passes:
            self._subscriptions.drop_erased_intents(now)
            self._revocations.drop_erased()

    def _end_sessions(self, view: View) -> None:
        """End what a user began without this marker. A client with a new token may reconnect."""
        if (
            not isinstance(view, UserView)
            or self._markers.forgotten_at(view.topic, view.user) is None
        ):
            return
        ended = self._registry.end_forgotten(view.topic, self._context.now)
        for connection_id, connection in self._watchers.of_user(view.topic):
            credentials = connection.credentials
            if self._revocations.is_revoked(credentials.identity, credentials.issued):
                self._context.send(connection_id, TOKEN_REVOKED)
                self._connections.close(
                    connection_id, CloseCode.UNAUTHORIZED, "token revoked", ends_session=True
                )
        for session in ended:
            if session.connection is not None and session.connection in self._connections.by_id:
                self._connections.close(session.connection, CloseCode.BUSY, "session erased")

    def _drop_entries(self, view: View) -> None:
        entries = view.rows[PRESENCE].values()
        erased = [row for row in entries if row.live and self._markers.ends(row)]
        self._subscriptions.drop_rows(view, PRESENCE, erased, self._context.now)

    def _drop_records(self, view: View) -> None:
        now = self._context.now
        erased = [*filter(self._markers.erases, view.rows[DURABLE].values())]
        if erased and isinstance(view, UserView):
            self._subscriptions.drop_rows(view, DURABLE, erased, now)
            self._watchers.note_records(view, now)
            self._registry.note_intent(view, now)
