"""Admits clients into sessions: connect, `hello`, `welcome`, or `goaway` during a drain.

A *guest* is a stock client, which keeps no session id. `sessions.guest_slots` derives one from its
*family* (the device) and a *slot* (the tab). Clients have queued in `edge.driver.admission` before.
"""

from itertools import islice
from typing import NamedTuple

from presence_actors.core.entries import Device, EntryStatus
from presence_actors.core.events import ClientConnected, GuestConnected
from presence_actors.core.explanation import Cause
from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.gateway.access.quotas import account_of
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.clients.permissions import Permissions
from presence_actors.core.gateway.sessions.guest_slots import (
    SLOTS_SEARCHED,
    adoptable,
    free_slot,
    is_vacant,
    row_in,
    slots,
)
from presence_actors.core.gateway.sessions.session import (
    Announcement,
    Session,
    State,
    is_foreign,
    mint_session,
    session_start,
)
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.ids import ConnectionId, SessionId, Topic, name_of, user_topic
from presence_actors.core.limits import DORMANT_MS_MAX, DUE_AT_ONCE, GUEST_LEASE_MS_MIN, RESUME_MAX
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.values import decode_entry
from presence_actors.core.vocabulary import (
    CONFIRMED_CAP,
    COUNTS_CAP,
    DORMANT_CAP,
    DOUBT_CAP,
    GROUPS_CAP,
    MESSAGES_CAP,
    OTHER_USER,
    OVERSLEPT,
    OWN_CAP,
    PROMPT_CAP,
    STATUSES_CAP,
    CloseCode,
    ErrorCode,
    Hello,
    Identity,
    Welcome,
)

_UNCHECKED = "this gateway lacks the records that say whether the token is revoked; try again"
#: How often a client reports that its device is in use, unless `welcome` has `away_ms`.
_REPORT_MS = 60_000


class Admission:
    """Binds connections to sessions, and renews their tokens."""

    def __init__(
        self, gateway: GatewayState, connections: Connections, permissions: Permissions
    ) -> None:
        self._gateway = gateway
        self._connections = connections
        self._permissions = permissions
        self.guests = GuestArrivals(gateway, connections, permissions)

    def on_connected(self, event: ClientConnected | GuestConnected) -> None:
        """Open a connection. A guest gets its session at once, since it sends no `hello`."""
        gateway = self._gateway
        lease_ms = gateway.knobs.client_lease_ms
        credentials = Credentials(event.identity, gateway.now.wall)
        shared_at = event.shared_at if isinstance(event, GuestConnected) else None
        account = account_of(event.identity, shared_at)
        if self._connections.drain.reason is not None or self._connections.has_lapsed:
            self._connections.send_away([event.connection])
        elif not self._permissions.admits(event.connection, event.identity):
            gateway.registry.history.note_refusal(event.identity, Cause.TOKEN_REFUSED)
            self._connections.close(event.connection, CloseCode.UNAUTHORIZED, "token revoked")
        elif err := gateway.quotas.connect(account):
            gateway.registry.history.note_refusal(event.identity, Cause.REFUSED, err.message)
            gateway.send(event.connection, err)
            self._connections.close(event.connection, CloseCode.TOO_MANY, err.message)
        elif isinstance(event, ClientConnected):
            if event.hello and (
                goaway := self._connections.homes.redirect(event.identity.namespace, event.hello)
            ):
                self._connections.send_on(event.connection, goaway)
                return
            connection = Connection(
                event.connection,
                credentials,
                lease_ms=None if event.watches_only else lease_ms,
                account=account,
            )
            self._connections.open(connection)
        else:
            lease_ms = max(lease_ms, GUEST_LEASE_MS_MIN)
            connection = Connection(
                event.connection,
                credentials,
                lease_ms=lease_ms,
                supports_counts=False,
                account=account,
            )
            self._connections.open(connection)
            self.guests.admit(event)

    def on_hello(self, connection: Connection, hello: Hello) -> None:
        """Start or resume a session, and send the `welcome`."""
        gateway = self._gateway
        status = EntryStatus.of(hello.status)
        if connection.session is not None:
            gateway.refuse(connection.id, None, ErrorCode.BAD_FRAME, "hello was already sent")
            return
        if status is None or not 0 <= hello.resume <= RESUME_MAX:
            error = f"status must be online, away or dnd, and resume from 0 to {RESUME_MAX}"
            gateway.refuse(connection.id, None, ErrorCode.BAD_FRAME, error)
            self._connections.close(connection.id, CloseCode.BAD, "bad hello")
            return
        identity = connection.identity
        if hello.session and is_foreign(hello.session, identity):
            # Send no `err` first: clients would retry after it.
            gateway.registry.history.note_refusal(identity, Cause.REFUSED, OTHER_USER)
            self._connections.close(connection.id, CloseCode.KICKED, OTHER_USER)
            return
        if not (hello.session or gateway.revocations.are_loaded(identity)):
            # A session that resumes is held instead. Otherwise its user would seem to have left.
            gateway.refuse(connection.id, None, ErrorCode.UNAVAILABLE, _UNCHECKED)
            self._connections.close(
                connection.id, CloseCode.BUSY, "the revocations have not loaded"
            )
            return
        if not hello.session and gateway.upstreams.beats.awaits_time:
            # An id from a slow clock would later pass for one from before a restart.
            self._connections.close(connection.id, CloseCode.BUSY, "the gateway is starting")
            return
        if hello.dormant_ms >= DORMANT_MS_MAX:
            self._connections.close(connection.id, CloseCode.IDLE, OVERSLEPT)
            return
        session = self._start_or_resume(identity, hello, status)
        if session is None:
            reason = "this session has been resumed since"
            self._connections.close(connection.id, CloseCode.REPLACED, reason)
            return
        connection.home = self._connections.homes.add(identity.namespace, hello)
        gateway.registry.connect(session, connection.id)
        self._permissions.resume(connection, session)
        connection.session, connection.hello_at = session.key, gateway.now
        self._welcome(connection.id, session, via=self._connections.homes.way_back(connection.home))
        connection.takes_lists = STATUSES_CAP in hello.caps
        connection.takes_own = OWN_CAP in hello.caps
        connection.holds_counts = COUNTS_CAP in hello.caps
        if CONFIRMED_CAP in hello.caps:
            gateway.subscriptions.confirming.add(connection.id)
        connection.may_be_dormant = DORMANT_CAP in hello.caps
        if connection.may_be_dormant or PROMPT_CAP in hello.caps:
            self._connections.heartbeats.begin_prompts(connection, dormant_ms=hello.dormant_ms)
        self._connections.reminders.note(connection, identity.expires)
        if DOUBT_CAP in hello.caps:
            self._connections.doubts.note_capable(connection.id)
        self._connections.close_kicked(session.topic)
        self._permissions.release_intent(connection)

    def _start_or_resume(
        self, identity: Identity, hello: Hello, status: EntryStatus
    ) -> Session | None:
        """Return the session for a `hello`, or None if a later `hello` has resumed it."""
        gateway = self._gateway
        session_id = hello.session or mint_session(identity, gateway.now.wall, gateway.rng)
        session = gateway.sessions.get((identity.namespace, identity.user, session_id))
        if session is None:
            if (started := session_start(hello.session or "")) is not None:
                gateway.upstreams.health.note_client(started)
            return gateway.registry.admit(identity, hello, session_id, status)
        if hello.resume < session.resume:
            return None
        if session.connection is not None:
            reason = "replaced by a newer connection"
            self._connections.close(session.connection, CloseCode.REPLACED, reason)
        gateway.registry.resume(session, hello, status)
        return session

    def on_token_renewed(self, connection_id: ConnectionId, identity: Identity) -> None:
        """Accept a newer token on an open connection. Its permissions replace the old ones."""
        connection = self._connections.by_id.get(connection_id)
        if connection is None:
            return
        # Guests may change their user, and their protocols have no `welcome`.
        current, is_guest = connection.identity, connection.hello_at is None
        if identity.namespace != current.namespace or not (
            is_guest or identity.user == current.user
        ):
            error = f"this token is not {current.user}'s: open another connection"
            self._gateway.refuse(connection_id, None, ErrorCode.FORBIDDEN, error)
            return
        if not self._permissions.may_renew(connection, identity):
            return
        self._connections.note_token(connection_id, identity)
        self._connections.reminders.note(connection, identity.expires)
        self._permissions.renew(connection, identity)
        if is_guest:
            return
        self._connections.heartbeats.renew(connection)
        session = self._connections.session_of(connection)
        if session is not None:
            self._welcome(connection_id, session)

    def _welcome(self, connection_id: ConnectionId, session: Session, *, via: str = "") -> None:
        gateway, knobs = self._gateway, self._gateway.knobs
        ends_at = self._connections.tokens.expiry_of(connection_id)
        welcome = Welcome(
            session=session.session,
            user=session.user,
            resume=session.resume,
            since=session.since,
            heartbeat_ms=knobs.heartbeat_ms,
            lease_ms=knobs.client_lease_ms,
            grace_ms=knobs.grace_connection_ms,
            grace_gateway_ms=knobs.grace_gateway_ms,
            server_ms=gateway.now.wall,
            gateway=name_of(gateway.node),
            gateways=gateway.listed_urls,
            caps=[MESSAGES_CAP, OWN_CAP, GROUPS_CAP],
            token_ms=None if ends_at is None else ends_at - gateway.now.instant,
            backoff_ms=knobs.told_backoff_ms,
            away_ms=knobs.auto_away_ms if knobs.auto_away_ms < 2 * _REPORT_MS else None,
            via=via,
        )
        gateway.send(connection_id, welcome)


class _Fit(NamedTuple):
    """How well a slot fits a guest. Greater is better."""

    equal_metas: int
    is_vacant: bool
    #: The guest's channels in which both have an entry, or neither.
    equal_rooms: int


class GuestArrivals:
    """Finds the slot of an arriving guest, and parks it while several slots could be its own.

    Tabs of one family differ only in their rooms and metas. A Supabase client sends its meta after
    its join, and a gateway may have to load the user and the room. A wrong guess would displace
    another tab. So a *parked* session takes requests under a temporary id and publishes nothing.
    Meanwhile the family's entries keep its user present.
    """

    def __init__(
        self, gateway: GatewayState, connections: Connections, permissions: Permissions
    ) -> None:
        self._gateway = gateway
        self._connections = connections
        self._permissions = permissions
        self.timer = Timer()
        #: When each parked guest takes the slot that fits best.
        self.parked: LeaseTable[ConnectionId] = LeaseTable(self.timer)
        #: The parked guests that wait for a room to load, each with that room.
        self._loading: dict[ConnectionId, Topic] = {}

    def admit(self, guest: GuestConnected) -> None:
        """Give a new connection its session."""
        identity, family = guest.identity, guest.family
        own = user_topic(identity.namespace, identity.user)
        room = Topic(f"{identity.namespace}/{guest.topic}")
        candidates = self._candidates(identity, family)
        here = self._gateway.sessions.of_user(own)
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
                self._gateway.subscriptions.get(room),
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
        for session in self._gateway.sessions.of_user(topic):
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
        if self._loading:
            loaded = dict.fromkeys(topics)
            for connection_id in [one for one, room in self._loading.items() if room in loaded]:
                self.review(connection_id)

    def run_due(self) -> None:
        """End the wait of up to `DUE_AT_ONCE` guests."""
        due = self.parked.take_expired(self._gateway.now.instant, at_most=DUE_AT_ONCE)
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
            view = self._gateway.subscriptions.get(room)
            if view is None or not view.loaded:
                self._loading[connection_id] = room
                return
        channels = list(dict.fromkeys((*rooms, *connection.rooms, *connection.listening)))
        fits = {
            one: self._fit(session, one, channels) for one in self._candidates(identity, family)
        }
        if not is_due and _is_undecided(list(fits.values()), metas=len(rooms)):
            return
        free = filter(lambda name: self._is_free(identity, name), slots(family))
        name = max(fits, key=lambda name: fits[name]) if fits else next(free)
        self._bind(connection_id, name, family, session.device)
        self._connections.close_kicked(session.topic)

    def _bind(
        self, connection_id: ConnectionId, slot: SessionId | None, family: str, device: Device
    ) -> None:
        """Put a guest in a slot, or park it. It keeps the entries of its unannounced session."""
        connection = self._connections.by_id[connection_id]
        registry, identity = self._gateway.registry, connection.identity
        previous = self._connections.session_of(connection)
        if previous is not None and registry.is_forgotten(previous):
            return  # It is about to end, and a new session would escape that.
        if slot is None:
            name = SessionId(f"parked-{family}-{connection_id}")
            session = registry.park_guest(identity, name, family, device)
            # A join is answered within the first half, and then a Supabase client tracks.
            wait_ms = 2 * self._gateway.knobs.snapshot_wait_ms
            self.parked.renew(connection_id, self._gateway.after(wait_ms))
        else:
            session = registry.admit_guest(identity, slot, family, device)
            self.parked.release(connection_id)
        registry.connect(session, connection_id)
        connection.session = session.key
        if previous is not None:
            registry.hand_over(previous, session)
        self._permissions.resume(connection, session)

    def _live_slots(self, identity: Identity, family: str) -> list[SessionId]:
        view = self._gateway.subscriptions.get(user_topic(identity.namespace, identity.user))
        if view is None or not view.rows[PRESENCE]:
            return []
        names = islice(slots(family), SLOTS_SEARCHED)
        return [name for name in names if (row := row_in(view, identity.user, name)) and row.live]

    def _candidates(self, identity: Identity, family: str) -> list[SessionId]:
        """Return the slots from which a guest may be returning."""
        here = self._gateway.sessions.of_user(user_topic(identity.namespace, identity.user))
        lost = [one.session for one in here if one.family == family and one.state is State.GRACE]
        live = [one for one in self._live_slots(identity, family) if self._is_free(identity, one)]
        return lost[:SLOTS_SEARCHED] + live

    def _is_free(self, identity: Identity, name: SessionId) -> bool:
        # A replaced session does not occupy its slot. Otherwise a client that returns from
        # another gateway within the grace period would get a second slot and appear twice.
        session = self._gateway.sessions.get((identity.namespace, identity.user, name))
        return session is None or session.state is State.REPLACED

    def _fit(self, session: Session, name: SessionId, channels: list[Topic]) -> _Fit:
        equal_metas = equal_rooms = 0
        for room in channels:
            row = row_in(self._gateway.subscriptions.get(room), session.user, name)
            meta = decode_entry(row.value).meta if row is not None and row.live else None
            entry = session.entries.get(room)
            equal_metas += entry is not None and entry.meta == meta
            equal_rooms += (entry is None) == (meta is None)
        own = row_in(self._gateway.subscriptions.get(session.topic), session.user, name)
        here = self._gateway.sessions.get((session.namespace, session.user, name))
        is_lost = here is not None and here.state is State.GRACE
        return _Fit(equal_metas, is_lost or is_vacant(own), equal_rooms)


def _is_undecided(fits: list[_Fit], *, metas: int) -> bool:
    """Return whether several slots show all the guest's metas, so that waiting hides nothing."""
    showing = [fit for fit in fits if fit.equal_metas == metas]
    return len(showing) > 1 and not (metas and sum(fit.is_vacant for fit in showing) == 1)
