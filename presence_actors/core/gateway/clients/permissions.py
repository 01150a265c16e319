"""Takes permits and renewed tokens, and ends what a revocation, an expiry or a marker forbids."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, filterfalse, islice
from typing import Final

import msgspec

from crdt import Row
from presence_actors.core.events import PermitShown
from presence_actors.core.explanation import Cause
from presence_actors.core.gateway.access.credentials import TOKEN_REVOKED, Credentials
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.lifecycle import Connections
from presence_actors.core.gateway.clients.subscribing import SubscriptionRequests
from presence_actors.core.gateway.scheduler import Sweeps
from presence_actors.core.gateway.sessions.session import Session
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.table import View
from presence_actors.core.gateway.topics.views import UserView
from presence_actors.core.grants import Action
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import DUE_AT_ONCE, PERMITTED_TOPICS_MAX, REQUESTS_COOLDOWN_MS
from presence_actors.core.messages import DURABLE, PRESENCE, Changed
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.shared.rules import ALL, REVOKED_ID
from presence_actors.core.values import LeaveReason
from presence_actors.core.vocabulary import CloseCode, Err, ErrorCode, Identity, Unlisten

#: The minimum time between two scans for revoked token ids. Each scan visits all clients.
_SCAN_INTERVAL_MS: Final = 500
#: A renewal with other permissions counts as one more request for each this many subscriptions.
_CHECKS_PER_REQUEST: Final = 20
_TOO_OFTEN: Final = Err(
    code=ErrorCode.RATE_LIMITED,
    message="the token is renewed too often; the previous token still applies",
    retry_after_ms=REQUESTS_COOLDOWN_MS,
)
_USERS_AT_ONCE: Final = 2 * DUE_AT_ONCE


class Permissions:
    """Keeps the connections and sessions of a gateway within their permissions.

    Requests are checked when they arrive. After a revocation, an expiry, a renewal or a resume, all
    that the user has at this gateway is checked again, before the next frames are published.
    """

    def __init__(
        self,
        gateway: GatewayState,
        connections: Connections,
        subscription_requests: SubscriptionRequests,
    ) -> None:
        self._gateway = gateway
        self.timer = Timer()
        self._connections = connections
        self._subscription_requests = subscription_requests
        #: The users to check on the next tick, by topic.
        self._due: dict[Topic, None] = {}
        #: When the first permit of each user expires.
        self._expiries: LeaseTable[Topic] = LeaseTable(self.timer)
        #: The token ids and the namespaces that were revoked since the last scan.
        self._token_ids: dict[str, None] = {}
        self._namespaces: dict[str, None] = {}
        self._next_scan_at = Instant(0)
        self._scans = Sweeps(gateway.scheduler, self.timer)

    # Credentials.

    def admits(self, connection_id: ConnectionId, identity: Identity) -> bool:
        """Return whether a token is unrevoked. Send the error if it is revoked."""
        issued = self._gateway.now.wall if identity.issued is None else identity.issued
        is_revoked = self._gateway.revocations.is_revoked(identity, issued)
        if is_revoked:
            self._gateway.send(connection_id, TOKEN_REVOKED)
        return not is_revoked

    def may_renew(self, connection: Connection, token: Identity) -> bool:
        """Return whether a token is unrevoked and its renewal is within the limit."""
        now = self._gateway.now
        if not self.admits(connection.id, token):
            return False
        cost = 1 + (connection.subscriptions + len(connection.listening)) // _CHECKS_PER_REQUEST
        is_plain = Credentials(token, now.wall).opens_all_of(connection.credentials)
        if connection.allow_request(now.instant, count=1 if is_plain else cost):
            return True
        self._gateway.send(connection.id, _TOO_OFTEN)
        return False

    def renew(self, connection: Connection, token: Identity) -> None:
        """Replace a connection's token. The permits stay, unless the user changes."""
        old = connection.credentials
        new = Credentials(token, self._gateway.now.wall)
        new.inherit(old)
        if (session := self._connections.session_of(connection)) is not None:
            self._gateway.registry.note_token(session, token)
            self._gateway.registry.sign(session, new)
        if new.topic == old.topic:
            connection.credentials = new
        else:
            self._connections.watchers.remove(connection)
            connection.credentials = new
            self._connections.watchers.add(connection)
            self._subscription_requests.resubscribe(connection.id)
        if not new.opens_all_of(old):
            # A check on the next tick would be late for a broadcast, which waits for no tick.
            self._check_connection(connection)

    def resume(self, connection: Connection, session: Session) -> None:
        """Pass the permits of a session to its new connection, which may have a narrower token."""
        self._gateway.registry.note_token(session, connection.identity)
        if session.credentials is not None:
            connection.credentials.inherit(session.credentials)
            if not connection.credentials.opens_all_of(session.credentials):
                self.check_soon(session.topic)
            session.credentials = None
        self._gateway.registry.sign(session, connection.credentials)

    def on_permit(self, event: PermitShown) -> None:
        """Keep a permit that a client has shown."""
        connection, permit = self._connections.by_id.get(event.connection), event.permit
        if connection is None:
            return
        credentials = connection.credentials
        if not credentials.is_for(permit):
            code, error = ErrorCode.FORBIDDEN, "the permit's ns and sub are not this session's"
        elif self._gateway.revocations.is_revoked(permit, permit.issued):
            code, error = ErrorCode.FORBIDDEN, "the permit has been revoked; get a new one"
        elif not credentials.add(permit, lambda: self._connections.in_use(connection)):
            code = ErrorCode.TOO_MANY
            error = (
                f"a permit and those in use may name {PERMITTED_TOPICS_MAX} rooms and users; "
                "name fewer in it"
            )
        else:
            self._check_by(credentials.topic, permit.expires)
            self._connections.reminders.note(connection, permit.expires)
            if (session := self._connections.session_of(connection)) is not None:
                rooms = (
                    one for one in session.rooms() if permit.grants.allows(Action.JOIN, _name(one))
                )
                self._gateway.registry.review_claims(session, rooms)
            self._gateway.accept(event.connection, event.request)
            return
        if event.request is not None:
            self._gateway.refuse(event.connection, event.request, code, error)

    def check_soon(self, user: Topic) -> None:
        """Check all that a user has at this gateway on the next tick."""
        self._due[user] = None
        self.timer.wake()

    def note_records(self, records: Iterable[Row]) -> None:
        """Take the revocations among durable records."""
        for row in self._gateway.revocations.merge(records):
            topic, user, kind = row.key
            self.timer.wake()
            if kind.startswith(REVOKED_ID):
                self._token_ids[kind[len(REVOKED_ID) :]] = None
            elif user == ALL:
                self._namespaces[topic.partition("/")[0]] = None
            else:
                self._due[Topic(topic)] = None

    # Ticks.

    def run_due(self) -> None:
        """Check the users that are due."""
        now = self._gateway.now
        self._due.update(dict.fromkeys(self._expiries.take_expired(now.instant)))
        if (self._token_ids or self._namespaces) and now.instant >= self._next_scan_at:
            self._scan()
        elif self._token_ids or self._namespaces:
            self.timer.wake(self._next_scan_at)
        self._scans.run()
        for user in list(islice(self._due, _USERS_AT_ONCE)):
            del self._due[user]
            self._check_user(user)
        if self._due:
            self.timer.wake()

    def release_held(self) -> None:
        """Start the subscriptions of the next connections that stop being held."""
        for connection in self._connections.watchers.take_released():
            # The revocations that released the connection may be waiting for a scan.
            self._check_connection(connection)
            self._subscription_requests.release(connection.id)
            self.release_intent(connection)

    def release_intent(self, connection: Connection) -> None:
        """Let a client follow its user's intent, unless its token may turn out to be revoked."""
        if connection.takes_own and not self._connections.watchers.is_held(connection.id):
            session = self._connections.session_of(connection)
            if session is not None:
                self._gateway.registry.follow_intent(session)

    def _scan(self) -> None:
        """Make the users due that a revocation without a user may concern."""
        self._next_scan_at = self._gateway.after(_SCAN_INTERVAL_MS)
        token_ids, namespaces = self._token_ids, self._namespaces
        self._token_ids, self._namespaces = {}, {}

        def visit(user: Topic) -> int:
            shown = self._credentials_of(user)
            if any(
                one.identity.namespace in namespaces or one.names_any(token_ids) for one in shown
            ):
                self._due[user] = None
            return 2

        # By user, since credentials pass between a connection and its session during the scan.
        users = chain(self._connections.watchers.users, self._gateway.sessions.users)
        self._scans.add(visit, users, visit)

    def _credentials_of(self, user: Topic) -> Iterator[Credentials]:
        yield from (one.credentials for one in self._connections.watchers.of_user(user))
        yield from filter(None, (one.credentials for one in self._gateway.sessions.of_user(user)))

    def _check_by(self, user: Topic, expiry: WallMs | None) -> None:
        if expiry is not None:
            due = self._gateway.instant_of(expiry)
            self._expiries.renew(user, min(due, self._expiries.expiry_of(user) or due))

    def _check_user(self, user: Topic) -> None:
        gateway = self._gateway
        for connection in self._connections.watchers.of_user(user):
            self._check_connection(connection)
        for session in gateway.sessions.of_user(user):
            credentials = session.credentials
            if credentials is None:
                continue
            if gateway.revocations.is_revoked(credentials.identity, credentials.issued):
                gateway.registry.end(session, LeaveReason.LEFT, Cause.REVOKED)
            else:
                self._check_by(user, credentials.drop_expired(gateway.now.wall))
                self._leave_forbidden(session, credentials)
                gateway.registry.review_claims(session, session.rooms())

    def _check_connection(self, connection: Connection) -> None:
        if self._connections.close_if_revoked(connection):
            return
        credentials = connection.credentials
        self._check_by(credentials.topic, credentials.drop_expired(self._gateway.now.wall))
        if (session := self._connections.session_of(connection)) is not None:
            self._gateway.registry.review_claims(session, session.rooms())
        if self._gateway.revocations.opens_all(credentials):
            return
        for topic in [] if session is None else self._leave_forbidden(session, credentials):
            self._report(connection, Action.JOIN, topic)
        watched = dict.fromkeys([*connection.topics(), *connection.listening])
        forbidden = self._forbidden(credentials, Action.WATCH, watched)
        self._subscription_requests.drop(connection, forbidden)
        for topic in forbidden:
            self._connections.broadcaster.on_unlisten(connection, Unlisten(topic=_name(topic)))
            self._report(connection, Action.WATCH, topic)

    def _leave_forbidden(self, session: Session, credentials: Credentials) -> list[Topic]:
        rooms = self._forbidden(credentials, Action.JOIN, session.rooms())
        for topic in rooms:
            self._gateway.registry.leave(
                session, topic, LeaveReason.FORBIDDEN, Cause.ROOM_FORBIDDEN
            )
        return rooms

    def _forbidden(
        self, shown: Credentials, action: Action, topics: Iterable[Topic]
    ) -> list[Topic]:
        allows = self._gateway.revocations.allows
        return [topic for topic in topics if not allows(shown, action, _name(topic))]

    def _report(self, connection: Connection, action: Action, topic: Topic) -> None:
        name = _name(topic)
        message = f"the permission of {connection.identity.user} to {action} {name} has ended"
        self._gateway.send(
            connection.id, Err(code=ErrorCode.FORBIDDEN, message=message, topic=name, action=action)
        )


def _name(topic: Topic) -> str:
    """Return a topic without its namespace."""
    return topic.partition("/")[2]


#: The topics and rows that one step of a sweep visits, and the time between two steps.
_STEP_ROWS: Final = 1_000
_STEP_MS: Final = 10
#: The pause after each pass. After the first, the tombstones of the ended sessions arrive in it.
_PAUSE_MS: Final = 150


class ForgottenUsers:
    """Removes the sessions, entries and records of forgotten users (`core.shared.rules`).

    Replicas send every marker to every attached gateway. From then on, the user's tokens are
    refused and erased rows are ignored. A sweep finds what the gateway already has, since a marker
    does not tell its user. It removes blocks last. Otherwise a watcher would see the user's
    remaining entries.
    """

    def __init__(self, gateway: GatewayState, connections: Connections) -> None:
        self._gateway = gateway
        self.timer = Timer()
        self._markers = gateway.subscriptions.markers
        self._connections = connections
        #: Set by a new marker. Cleared when a sweep begins.
        self._wants_sweep = False
        #: The unfinished passes of the sweep, and the topics that the first has yet to visit.
        self._passes: deque[Callable[[View], None]] = deque()
        self._views: list[View] = []
        self._next_step = Instant(0)

    def screen(self, changed: Changed) -> Changed:
        """Take the markers among a replica's changes, and return them without the erased rows."""
        markers = self._markers
        for namespace in markers.add_all(changed.durable) if changed.durable else ():
            self._wants_sweep = True
            self.timer.wake()
            self._gateway.registry.history.ring.note_marker()
            self._gateway.refusal_log.recent.erase_forgotten(namespace)
        if not markers:
            return changed
        markers.drop_ended(self._gateway.now.wall)
        return msgspec.structs.replace(
            changed,
            rows=[row for row in changed.rows if not (row.live and markers.ends(row))],
            durable=[*filterfalse(markers.erases, changed.durable)],
        )

    def run_due(self) -> None:
        """Take the steps that are due, in the topics and in the recorded transitions."""
        now, ring = self._gateway.now, self._gateway.registry.history.ring
        if now.instant >= self._next_step and (self._passes or self._wants_sweep):
            self._step()
        ring.run_due(now)
        self.timer.wake(self._next_step if self._passes or self._wants_sweep else None)
        self.timer.wake(ring.deadline())

    def _step(self) -> None:
        gateway = self._gateway
        if not self._passes:
            self._wants_sweep = False
            self._passes.extend((self._end_sessions, self._drop_entries, self._drop_records))
        self._views = self._views or gateway.subscriptions.views()
        room = _STEP_ROWS
        while self._views and room > 0:
            view = self._views.pop()
            if gateway.subscriptions.get(view.topic) is view:
                room -= 1 + len(view.rows[PRESENCE]) + len(view.rows[DURABLE])
                self._passes[0](view)
        self._next_step = gateway.after(_STEP_MS if self._views else _PAUSE_MS)
        if not self._views:
            self._passes.popleft()
        if not self._passes:
            gateway.subscriptions.drop_erased_intents()
            gateway.revocations.drop_erased()

    def _end_sessions(self, view: View) -> None:
        """End what a user began without this marker. A client with a new token may reconnect."""
        if (
            not isinstance(view, UserView)
            or self._markers.forgotten_at(view.topic, view.user) is None
        ):
            return
        self._gateway.subscriptions.stop_keeping(view)
        ended = self._gateway.registry.end_forgotten(view.topic)
        for connection in self._connections.watchers.of_user(view.topic):
            self._connections.close_if_revoked(connection)
        for session in ended:
            if session.connection is not None and session.connection in self._connections.by_id:
                self._connections.close(session.connection, CloseCode.BUSY, "session erased")

    def _drop_entries(self, view: View) -> None:
        entries = view.rows[PRESENCE].values()
        erased = [row for row in entries if row.live and self._markers.ends(row)]
        self._gateway.subscriptions.drop_rows(view, PRESENCE, erased)

    def _drop_records(self, view: View) -> None:
        erased = [*filter(self._markers.erases, view.rows[DURABLE].values())]
        if erased and isinstance(view, UserView):
            self._gateway.subscriptions.drop_rows(view, DURABLE, erased)
            self._connections.watchers.note_records(view)
            self._gateway.registry.note_intent(view)
