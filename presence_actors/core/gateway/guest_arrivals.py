"""Finds the slot of an arriving guest, and parks the guest while several slots could be its own.

Tabs of one family differ only in their rooms and metas. A Supabase client sends its meta after its
join, and a gateway may have to load the user and the room. A wrong guess would displace another
tab. So a *parked* session takes requests under a temporary id and publishes nothing. Meanwhile the
family's entries keep its user present.
"""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from presence_actors.core.events import GuestConnected
from presence_actors.core.gateway.connections import Connections
from presence_actors.core.gateway.event_context import EventContext
from presence_actors.core.gateway.guest_slots import (
    SLOTS_SEARCHED,
    adoptable,
    free_slot,
    is_vacant,
    row_in,
    slots,
)
from presence_actors.core.gateway.permissions import Permissions
from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.gateway.session_states import Announcement, State
from presence_actors.core.gateway.sessions import Session
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.ids import ConnectionId, SessionId, Topic, user_topic
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.values import Device, decode_entry
from presence_actors.core.vocabulary import Identity

__all__ = ["GuestArrivals"]


class _Fit(NamedTuple):
    """How well a slot fits a guest. Greater is better."""

    equal_metas: int
    is_vacant: bool
    #: The guest's channels in which both have an entry, or neither.
    equal_rooms: int


class GuestArrivals:
    """Binds the connections of guests to sessions. A guest is parked for at most `wait_ms`."""

    def __init__(
        self,
        context: EventContext,
        *,
        connections: Connections,
        registry: SessionRegistry,
        subscriptions: Subscriptions,
        permissions: Permissions,
        wait_ms: int,
    ) -> None:
        self._context = context
        self._connections = connections
        self._registry = registry
        self._subscriptions = subscriptions
        self._permissions = permissions
        self._wait_ms = wait_ms
        #: When each parked guest takes the slot that fits best.
        self.parked: LeaseTable[ConnectionId] = LeaseTable(context.agenda)
        #: The parked guests that wait for a room to load, each with that room.
        self._loading: dict[ConnectionId, Topic] = {}

    def admit(self, guest: GuestConnected) -> None:
        """Give a new connection its session."""
        identity, family = guest.identity, guest.family
        own = user_topic(identity.namespace, identity.user)
        room = Topic(f"{identity.namespace}/{guest.topic}")
        candidates = self._candidates(identity, family)
        here = self._registry.of_user(own)
        if len(candidates) > 1:
            name = None
        elif old := adoptable(
            here, family=family, device=guest.device, topic=room, meta=guest.meta
        ):
            name = old.session
        elif candidates:
            name = candidates[0]
        else:
            name = free_slot(
                self._subscriptions.get(room),
                user=identity.user,
                family=family,
                meta=guest.meta,
                is_free=lambda name: self._is_free(identity, name),
            )
        self._bind(guest.connection, name, family, guest.device)
        self._connections.close_kicked(own)

    def note_user(self, topic: Topic) -> None:
        """Park the guests that came before their user had loaded, if the family has other slots."""
        parked: list[ConnectionId] = []
        for session in self._registry.of_user(topic):
            connection_id, family = session.connection, session.family
            if session.announcement is not Announcement.PENDING:
                continue
            if family is None or connection_id is None:
                continue
            identity = self._connections.by_id[connection_id].identity
            if any(name != session.session for name in self._live_slots(identity, family)):
                self._bind(connection_id, None, family, session.device)
                parked.append(connection_id)
        for connection_id in parked:
            self.review(connection_id)

    def note_loaded(self, topics: list[Topic]) -> None:
        """Review the guests that wait for these topics."""
        if topics and self._loading:
            loaded = dict.fromkeys(topics)
            for connection_id in [one for one, room in self._loading.items() if room in loaded]:
                self.review(connection_id)

    def run_due(self) -> None:
        """End the wait of up to `DUE_AT_ONCE` guests."""
        due = self.parked.take_expired(self._context.now.instant, at_most=DUE_AT_ONCE)
        for connection_id in due:
            self.review(connection_id, is_due=True)

    def review(self, connection_id: ConnectionId, *, is_due: bool = False) -> None:
        """Move a parked guest to the slot that fits best, unless waiting may tell more."""
        self._loading.pop(connection_id, None)
        connection = self._connections.by_id.get(connection_id)
        session = None if connection is None else self._connections.session_of(connection)
        if connection is None or session is None or not session.is_parked:
            return
        identity, family, rooms = connection.identity, session.family or "", list(session.rooms())
        for room in () if is_due else rooms:
            view = self._subscriptions.get(room)
            if view is None or not view.loaded:
                self._loading[connection_id] = room
                return
        channels = list(dict.fromkeys((*rooms, *connection.rooms, *connection.listening)))
        fits = {
            one: self._fit(session, one, channels) for one in self._candidates(identity, family)
        }
        if not is_due and _is_undecided(list(fits.values()), metas=len(rooms)):
            return
        free = (name for name in slots(family) if self._is_free(identity, name))
        name = max(fits, key=lambda name: fits[name]) if fits else next(free)
        self._bind(connection_id, name, family, session.device)
        self._connections.close_kicked(session.topic)

    def _bind(
        self, connection_id: ConnectionId, slot: SessionId | None, family: str, device: Device
    ) -> None:
        """Put a guest in a slot, or park it. It keeps the entries of its unannounced session."""
        connection, now = self._connections.by_id[connection_id], self._context.now
        registry, identity = self._registry, connection.identity
        previous = self._connections.session_of(connection)
        if previous is not None and registry.is_forgotten(previous):
            return  # It is about to end, and a new session would escape that.
        if slot is None:
            name = SessionId(f"parked-{family}-{connection_id}")
            session = registry.park_guest(identity, name, family, device, now)
            self.parked.renew(connection_id, self._context.after(self._wait_ms))
        else:
            session = registry.admit_guest(identity, slot, family, device, now)
            self.parked.release(connection_id)
        registry.connect(session, connection_id)
        connection.session = session.key
        if previous is not None:
            registry.hand_over(previous, session, now)
        self._permissions.resume(connection, session)

    def _live_slots(self, identity: Identity, family: str) -> list[SessionId]:
        view = self._subscriptions.get(user_topic(identity.namespace, identity.user))
        if view is None or not view.rows[PRESENCE]:
            return []
        names = islice(slots(family), SLOTS_SEARCHED)
        return [name for name in names if (row := row_in(view, identity.user, name)) and row.live]

    def _candidates(self, identity: Identity, family: str) -> list[SessionId]:
        """Return the slots from which a guest may be returning."""
        here = self._registry.of_user(user_topic(identity.namespace, identity.user))
        lost = [one.session for one in here if one.family == family and one.state is State.GRACE]
        live = [one for one in self._live_slots(identity, family) if self._is_free(identity, one)]
        return lost[:SLOTS_SEARCHED] + live

    def _is_free(self, identity: Identity, name: SessionId) -> bool:
        # A replaced session does not occupy its slot. Otherwise a client that returns from
        # another gateway within the grace period would get a second slot and appear twice.
        session = self._registry.get((identity.namespace, identity.user, name))
        return session is None or session.state is State.REPLACED

    def _fit(self, session: Session, name: SessionId, channels: list[Topic]) -> _Fit:
        equal_metas = equal_rooms = 0
        for room in channels:
            row = row_in(self._subscriptions.get(room), session.user, name)
            meta = decode_entry(row.value).meta if row is not None and row.live else None
            entry = session.entries.get(room)
            equal_metas += entry is not None and entry.meta == meta
            equal_rooms += (entry is None) == (meta is None)
        own = row_in(self._subscriptions.get(session.topic), session.user, name)
        here = self._registry.get((session.namespace, session.user, name))
        is_lost = here is not None and here.state is State.GRACE
        return _Fit(equal_metas, is_lost or is_vacant(own), equal_rooms)


def _is_undecided(fits: list[_Fit], *, metas: int) -> bool:
    """Return whether several slots show all the guest's metas, so that waiting hides nothing."""
    showing = [fit for fit in fits if fit.equal_metas == metas]
    return len(showing) > 1 and not (metas and sum(fit.is_vacant for fit in showing) == 1)
