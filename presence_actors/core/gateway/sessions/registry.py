"""Manages the sessions of a gateway."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Final

from crdt import Row, epoch_resume
from presence_actors.config import Knobs
from presence_actors.core.epochs import refuting_epoch
from presence_actors.core.explanation import Cause, Recorded
from presence_actors.core.gateway.sessions.guest_slots import (
    guest_resume,
    has_siblings,
    row_in,
    since_in,
    slot_to_move_to,
)
from presence_actors.core.gateway.sessions.intents import Intents
from presence_actors.core.gateway.sessions.session import (
    EXPIRES_BY,
    NO_TOPICS,
    Announcement,
    Deadline,
    Session,
    SessionKey,
    SessionTable,
    State,
    session_start,
    without,
)
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.topics.views import TopicView
from presence_actors.core.gateway.upstream.failover import Upstreams
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.ids import (
    ConnectionId,
    NodeId,
    RequestId,
    SessionId,
    Topic,
    UserId,
    started_wall,
    user_topic,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import ROOMS_PER_SESSION_MAX
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.end_requests import (
    EndRequest,
    end_requests_in,
    is_goodbye,
    matching_end_request,
)
from presence_actors.core.shared.lease import AwaitedClients
from presence_actors.core.shared.rules import Markers
from presence_actors.core.shared.transition_ring import TransitionRing
from presence_actors.core.values import (
    Device,
    EntryStatus,
    IntentStatus,
    LeaveReason,
    Meta,
)
from presence_actors.core.views import HttpSessionsView
from presence_actors.core.vocabulary import CloseCode, Hello, Identity, Intent

__all__ = ["SessionHistory", "SessionRegistry", "SessionTimers", "cause_of_close"]

# Records the transitions of a gateway's sessions, for explanations.
#
# Heartbeats and changes in rooms are no transitions, so they cost nothing here.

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


# Changes sessions that go on after a deadline: idle devices, and clients that are overdue.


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


# Manages the sessions of a gateway, writes their entries, and resolves conflicts over them.
#
# The gateway is the holder of these entries: only it ends them, with a reason. A replica reports
# when one of them is superseded. If the winning row has our resume number, the gateway refutes it.
# A greater resume number means that the session has moved, and the gateway drops the entry
# silently.


class SessionRegistry:
    """Manages all sessions of one gateway, including those in their grace period."""

    def __init__(
        self, node: NodeId, upstreams: Upstreams, subscriptions: Subscriptions, knobs: Knobs
    ) -> None:
        self._node = node
        self._upstreams = upstreams
        self._subscriptions = subscriptions
        self._knobs = knobs
        self._intents = Intents(upstreams, subscriptions, knobs)
        self._table = SessionTable(node, subscriptions.agenda)
        #: Per shard, the entries of all sessions.
        self._entries: list[dict[tuple[Session, Topic], None]] = [{} for _ in upstreams]
        self.history = SessionHistory(node, subscriptions.markers)
        self._timers = SessionTimers(
            self._table, self.history, upstreams.awaited, knobs, self.rewrite
        )
        #: The numbers of live entries and of tombstones written.
        self.changes = self.ends = 0

    def __len__(self) -> int:
        return len(self._table)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._table)

    @property
    def in_grace(self) -> int:
        """The number of sessions in their grace period."""
        return self._table.in_grace

    @property
    def users(self) -> Collection[Topic]:
        """The topics of the users with a session."""
        return self._table.users

    def get(self, key: SessionKey) -> Session | None:
        """Return the session, if this gateway holds it."""
        return self._table.get(key)

    def of_user(self, topic: Topic) -> list[Session]:
        """Return the sessions of the user with this topic."""
        return self._table.of_user(topic)

    def ends_at(self, session: Session) -> Instant | None:
        """Return when the grace period or the HTTP lease of a session ends, if it has one."""
        deadline = EXPIRES_BY.get(session.state)
        return None if deadline is None else self._table.due_at(session, deadline)

    # Lifecycle.

    def admit(
        self, identity: Identity, hello: Hello, session_id: SessionId, status: EntryStatus, now: Now
    ) -> Session:
        """Start a session, and withhold its entries until the user's intent has loaded.

        Otherwise an invisible user would be visible for a round trip. If loading takes too long,
        the entries go out as unsure, and the replica keeps the session's previous visibility.
        """
        start = session_start(session_id)
        # The clock of the gateway that minted the id may be ahead of ours.
        if start is None or start > now.wall + self._knobs.drift_ms_max:
            start = now.wall
        session = Session(
            identity,
            session_id,
            resume=hello.resume,
            status=status,
            device=hello.device,
            since=start,
        )
        return self._begin(session, hello, now)

    def _begin(self, session: Session, hello: Hello, now: Now) -> Session:
        session.forgotten_at = self._forgotten_at(session)
        self._table.add(session)
        view = self._subscriptions.want(session.topic)
        view.pins += 1
        self.set_entry(session, session.topic, session.since, {})
        if session.is_parked:
            return session
        self.history.note(session, Cause.RESUMED if hello.resume else Cause.CONNECTED, now)
        self._note_hello(session, hello, now)
        if self._subscriptions.is_authoritative(view):
            self.note_intent(view, now)
        else:
            self._table.schedule(
                session, Deadline.ANNOUNCE, self._in(self._knobs.snapshot_wait_ms, now)
            )
        return session

    def admit_guest(
        self, identity: Identity, slot: SessionId, family: str, device: Device, now: Now
    ) -> Session:
        """Resume the session in a slot from its grace period, or start one there."""
        own = user_topic(identity.namespace, identity.user)
        row = row_in(self._subscriptions.get(own), identity.user, slot)
        previous = None if row is None else epoch_resume(row.epoch)
        session = self.get((identity.namespace, identity.user, slot))
        if session is None:
            resume = guest_resume(now.wall, previous=previous)
            return self._begin(_guest(identity, slot, family, device, resume, now), Hello(), now)
        resume = guest_resume(now.wall, previous=max(session.resume, previous or 0))
        session.family = family
        session.unconfirm_rooms()
        self._table.schedule(session, Deadline.CONFIRM_ROOMS, self._grace_end(session, now))
        self.resume(session, Hello(resume=resume, device=device), session.status, now)
        return session

    def park_guest(
        self, identity: Identity, name: SessionId, family: str, device: Device, now: Now
    ) -> Session:
        """Start a session that collects a guest's entries and never announces them."""
        session = _guest(identity, name, family, device, 0, now)
        session.announcement = Announcement.PARKED
        return self._begin(session, Hello(), now)

    def hand_over(self, unannounced: Session, session: Session, now: Now) -> None:
        """Move the entries of an unannounced session to another one, and drop it."""
        session.since = min(session.since, unannounced.since)
        for topic in unannounced.rooms():
            entry = unannounced.entries[topic]
            self.make_space(session, topic)
            self.set_entry(session, topic, entry.since, entry.meta)
        self._forget(unannounced, now)

    def admit_http(
        self,
        identity: Identity,
        name: SessionId,
        *,
        resume: int,
        status: EntryStatus,
        device: Device,
        since: WallMs,
        now: Now,
    ) -> Session:
        """Start an HTTP session. The caller must call `renew_http` in the same event."""
        session = Session(
            identity,
            name,
            resume=resume,
            status=status,
            device=device,
            since=since,
            posted=now.wall,
        )
        return self._begin(session, Hello(), now)

    def renew_http(self, session: Session, lease_ms: int, now: Now) -> None:
        """Grant or renew a session's HTTP lease, which makes it an HTTP session."""
        session.posted = now.wall
        self._table.enter(session, State.POSTING, self._in(lease_ms, now))
        if session.overdue is not None:
            session.overdue = None
            self.rewrite(session)

    def connect(self, session: Session, connection: ConnectionId) -> None:
        """Bind a session to a connection, even if it was an HTTP session."""
        session.connection, session.posted = connection, None
        self._table.enter(session, State.CONNECTED)

    def note_token(self, session: Session, token: Identity) -> None:
        """Let the newest token of a session's user decide whether the session is ephemeral."""
        if session.ephemeral != token.ephemeral and session.user == token.user:
            session.ephemeral = token.ephemeral
            self.rewrite(session)

    def http_sessions(self, now: Now) -> HttpSessionsView | None:
        """Summarise the HTTP sessions, if there are any."""
        return self._table.http_sessions(now)

    def count_http(self, topic: Topic) -> int:
        """Return the number of a user's HTTP sessions at this gateway."""
        return sum(session.is_http for session in self._table.of_user(topic))

    def _move(self, session: Session, connection: ConnectionId, now: Now) -> Session:
        """Move a guest to a free slot, after another gateway has taken its slot."""
        rooms = {topic: session.entries[topic] for topic in session.rooms()}
        identity = Identity(session.namespace, session.user, ephemeral=session.ephemeral)
        name = slot_to_move_to(
            session,
            rooms,
            self._subscriptions.get(session.topic),
            is_free=lambda name: self.get((session.namespace, session.user, name)) is None,
        )
        moved = self.admit_guest(identity, name, session.family or "", session.device, now)
        moved.since = session.since
        moved.status = session.status
        for topic, entry in rooms.items():
            self.set_entry(moved, topic, entry.since, entry.meta)
        if session.unconfirmed:
            moved.unconfirmed = session.unconfirmed
            due = self._table.due_at(session, Deadline.CONFIRM_ROOMS) or now.instant
            self._table.schedule(moved, Deadline.CONFIRM_ROOMS, due)
        session.connection = None
        self.connect(moved, connection)
        return moved

    def make_space(self, session: Session, topic: Topic) -> bool:
        """Return whether the session may join a room. At the limit, end unconfirmed rooms first."""
        if topic not in session.entries and len(session.entries) > ROOMS_PER_SESSION_MAX:
            self._end_unconfirmed(session)
        return topic in session.entries or len(session.entries) <= ROOMS_PER_SESSION_MAX

    def _end_unconfirmed(self, session: Session) -> None:
        for topic in list(session.unconfirmed):
            self.end_entry(session, topic, LeaveReason.LEFT)

    def resume(self, session: Session, hello: Hello, status: EntryStatus, now: Now) -> None:
        """Resume a session, which may have been at other gateways in the meantime."""
        was_away = session.state is State.REPLACED or session.overdue is not None
        session.overdue = None
        self._table.enter(session, State.OPENING)
        if hello.resume > session.resume + 1:
            session.unconfirm_rooms()
            self._table.schedule(session, Deadline.CONFIRM_ROOMS, self._grace_end(session, now))
        session.linger_ms = 0
        before = (session.resume, session.effective_status, session.device)
        session.resume, session.status, session.device = hello.resume, status, hello.device
        self._note_hello(session, hello, now)
        self.history.note(session, Cause.RESUMED, now)
        missing = session.topic not in session.entries
        if missing:
            self.set_entry(session, session.topic, session.since, {})
        changed = before != (hello.resume, session.effective_status, hello.device)
        if missing or was_away or changed:
            self.rewrite(session)
        self.note_intent(self._subscriptions.want(session.topic), now)

    def note_use(self, session: Session, now: Now, *, age_ms: int) -> None:
        """Record that the device was used `age_ms` ago."""
        self._timers.note_use(session, now, age_ms=age_ms)

    def _note_hello(self, session: Session, hello: Hello, now: Now) -> None:
        intent = None if session.ephemeral else hello.intent
        session.restated = (
            None if intent is None else (intent, Instant(now.instant - intent.age_ms))
        )
        self._timers.note_hello(session, now, idle_ms=hello.idle_ms)

    def start_grace(
        self, session: Session, now: Now, cause: Cause = Cause.CONNECTION_LOST, detail: str = ""
    ) -> None:
        """Start the grace period of a session that has lost its connection."""
        if session.is_parked:
            self._forget(session, now)
        elif session.state is not State.REPLACED:
            self.history.note(session, cause, now, detail)
            self._table.enter(session, State.GRACE, self._grace_end(session, now))
            own = session.topic
            is_guest = session.family is not None and own in session.entries
            if is_guest and has_siblings(self._subscriptions.get(own), session):
                self._write(session, own)  # The row now marks the slot as vacant.

    def end(
        self, session: Session, reason: LeaveReason, now: Now, cause: Cause | None = None
    ) -> None:
        """End a session and all its entries. Subscribers get `reason`, and operators `cause`."""
        self.history.note_end(session, reason, now, cause)
        if not session.is_announced and session.resume:
            # Otherwise its entries from the previous gateway would stay until they time out.
            self._announce(session, now)
        for topic in list(session.entries):
            self.end_entry(session, topic, reason)
        self._forget(session, now)

    def end_forgotten(self, topic: Topic, now: Now) -> list[Session]:
        """End and return the sessions that began before their user's marker arrived."""
        ended = [*filter(self.is_forgotten, self._table.of_user(topic))]
        for session in ended:
            self.end(session, LeaveReason.ERASED, now)
        return ended

    def _forgotten_at(self, session: Session) -> int:
        return self._subscriptions.markers.forgotten_at(session.topic, session.user) or 0

    def is_forgotten(self, session: Session) -> bool:
        """Return whether the session began before its user's marker arrived."""
        return session.forgotten_at < self._forgotten_at(session)

    def _forget(self, session: Session, now: Now) -> None:
        self._table.enter(session, State.ENDED)
        for topic in session.entries:
            self._unlist(session, topic)
        view = self._subscriptions.get(session.topic)
        if view is not None:
            view.pins -= 1
            self._subscriptions.settle(view, now)

    # Entries.

    def set_entry(self, session: Session, topic: Topic, since: WallMs, meta: Meta) -> WallMs:
        """Create or update the session's entry in a topic, and return its `since`."""
        upstream = self._upstreams.of(topic)
        self._entries[upstream.shard][session, topic] = None
        if session.family is not None and topic not in session.entries:
            stored_since = since_in(self._subscriptions.get(topic), session)
            since = since if stored_since is None else stored_since
        entry = session.set_entry(topic, attachment=upstream.number, since=since, meta=meta)
        session.leaving = without(session.leaving, topic)
        self._write(session, topic)
        return entry.since

    def rewrite(self, session: Session) -> None:
        """Write all entries of a session again, after a change to a field that they share."""
        for topic in session.entries:
            session.raise_epoch(topic, attachment=self._upstreams.of(topic).number)
            self._write(session, topic)

    def end_entry(self, session: Session, topic: Topic, reason: LeaveReason) -> None:
        """End the session's entry in a topic."""
        if session.is_written(topic):
            self.ends += 1
            row = session.end_row(topic, self._node, reason)
            self._upstreams.of(topic).write(row)
        elif session.resume and not session.is_announced:
            session.leaving = {**session.leaving, topic: (session.entries[topic], reason)}
        self._drop(session, topic)

    def _drop(self, session: Session, topic: Topic) -> None:
        session.drop(topic)
        self._unlist(session, topic)

    def _unlist(self, session: Session, topic: Topic) -> None:
        self._entries[self._upstreams.of(topic).shard].pop((session, topic), None)

    def _announce(self, session: Session, now: Now) -> None:
        self._table.cancel(session, Deadline.ANNOUNCE)
        view = self._subscriptions.get(session.topic)
        is_sure = view is not None and self._subscriptions.is_authoritative(view)
        session.announcement = Announcement.SURE if is_sure else Announcement.UNSURE
        session.intent = self._intents.status(session.topic, session.user, now)
        if session.restated is not None and session.restated[0].status == IntentStatus.INVISIBLE:
            session.intent = IntentStatus.INVISIBLE  # Until the user's records say otherwise.
        if session.family is not None:
            for topic, entry in session.entries.items():
                stored_since = since_in(self._subscriptions.get(topic), session)
                entry.since = (
                    entry.since if stored_since is None else min(entry.since, stored_since)
                )
            session.since = session.entries[session.topic].since
        self.rewrite(session)
        leaving, session.leaving = session.leaving, NO_TOPICS
        for topic, (entry, reason) in leaving.items():
            session.entries[topic] = entry
            session.raise_epoch(topic, attachment=self._upstreams.of(topic).number)
            self.end_entry(session, topic, reason)

    def _write(self, session: Session, topic: Topic) -> None:
        if session.is_written(topic):
            self.changes += 1
            row = session.row(topic, self._node)
            self._upstreams.of(topic).write(row)

    def rows_of(self, upstream: Upstream) -> Iterator[Row]:
        """Yield the rows to announce for a shard, without those that end in the meantime."""
        number = upstream.number
        for session, topic in list(self._entries[upstream.shard]):
            if topic in session.entries and session.is_written(topic):
                session.raise_epoch(topic, attachment=number)
                yield session.row(topic, self._node)

    # Intents.

    def set_intent(
        self,
        topic: Topic,
        user: UserId,
        intent: Intent,
        made: Instant,
        request: RequestId | None,
        now: Now,
    ) -> None:
        """Write an intent and apply it here at once. `request` waits for a replica's answer."""
        if not any(map(self.is_forgotten, self._table.of_user(topic))):
            self._intents.write(topic, user, intent, made, now)
        if request is not None:
            self._upstreams.of(topic).confirm(request)
        self.apply_intent(topic, now)

    def note_intent(self, view: TopicView, now: Now) -> None:
        """Apply a user's intent after the durable records have loaded or changed."""
        if self._subscriptions.is_authoritative(view):
            for session in self._table.of_user(view.topic):
                restated, session.restated = session.restated, None
                if restated is not None and not self.is_forgotten(session):
                    self._intents.write(view.topic, session.user, *restated, now, restated=True)
            self.apply_intent(view.topic, now)

    def apply_intent(self, own: Topic, now: Now) -> None:
        """Write the intent into the user's entries. An invisible user leaves all rooms."""
        sessions = [one for one in self._table.of_user(own) if not one.is_parked]
        if not sessions:
            return
        intent = self._intents.status(own, sessions[0].user, now)
        for session in sessions:
            if not session.is_announced:
                self._announce(session, now)
            if session.intent == intent and session.announcement is Announcement.SURE:
                continue
            if intent == IntentStatus.INVISIBLE != session.intent:
                for topic in session.rooms():
                    row = session.hiding_row(topic, self._node)
                    self._upstreams.of(topic).write(row)
            session.intent, session.announcement = intent, Announcement.SURE
            self.rewrite(session)

    def apply_end_requests(self, view: TopicView, now: Now) -> list[tuple[Session, EndRequest]]:
        """End the user's sessions that match an end request, and return each with its request."""
        end_requests = end_requests_in(view.rows[PRESENCE].values())
        found: list[tuple[Session, EndRequest]] = []
        for session in self._table.of_user(view.topic) if end_requests else ():
            matched = matching_end_request(
                end_requests,
                # The request may name an entry that has ended in the meantime.
                [*session.entries, *session.ended],
                session.user,
                session.session,
                since=session.since,
            )
            if matched is not None and not session.outlives(matched.reason, matched.until):
                cause = Cause.REVOKED if matched.is_logout else None
                self.end(session, matched.shown_reason, now, cause)
                found.append((session, matched))
        return found

    # Conflicts.

    def note_superseded(self, row: Row, now: Now) -> Session | None:
        """Handle a row that superseded one of ours. Return the session if it has moved away.

        Entries that the new gateway has not announced stay for the grace period, so subscribers see
        no leave followed by a join. For a connected guest, return its session in the new slot.
        """
        topic, user, session_id = Topic(row.key[0]), UserId(row.key[1]), row.key[2]
        session = self._table.get((topic.partition("/")[0], user, session_id))
        entry = None if session is None else session.entries.get(topic)
        if session is None or entry is None or row.epoch < entry.epoch:
            return None
        ours, theirs = epoch_resume(entry.epoch), epoch_resume(row.epoch)
        if theirs < ours or (row.live and row.holder == self._node):
            return None
        # If two gateways took the session at the same moment, their names break the tie. Otherwise
        # both might give it up, since each shard picks its own winner.
        is_shared = not session.is_native
        yields = row.live and is_shared and theirs == session.resume and row.holder > self._node
        if theirs == ours and not yields:
            entry.epoch = refuting_epoch(entry.epoch, superseded_by=row.epoch)
            self._write(session, topic)
            return None
        # If false, the client wrote the row at another gateway before it returned to this one.
        lives_elsewhere = theirs > session.resume or yields
        moved: Session | None = None
        if lives_elsewhere and session.family is not None and session.connection is not None:
            moved = self._move(session, session.connection, now)
        self._drop(session, topic)
        if theirs > ours and topic == session.topic and is_goodbye(row):
            # The client left at another gateway before it had restated its rooms there.
            self.end(session, LeaveReason.LEFT, now)
            return moved or session
        if not lives_elsewhere:
            return None
        if not session.entries or session.intent == IntentStatus.INVISIBLE:
            self._forget(session, now)
        elif session.state is not State.REPLACED:
            self._table.enter(session, State.REPLACED, self._grace_end(session, now))
        return moved or session

    # Deadlines.

    def deadline(self) -> Instant | None:
        """Return an instant at or before the next deadline of any session."""
        return self._table.deadline()

    def run_due(self, now: Now) -> None:
        """Handle up to `DUE_AT_ONCE` due deadlines of each kind. The rest stay due."""
        for session, deadline in self._table.take_due(now.instant):
            match deadline:
                case Deadline.GRACE if session.linger_ms and session.state is State.GRACE:
                    self.end(session, LeaveReason.LEFT, now)
                case Deadline.GRACE if self._timers.prolong_grace(session, now):
                    pass
                case Deadline.GRACE | Deadline.HTTP_LEASE:
                    replaced = session.state is State.REPLACED
                    self.end(
                        session, LeaveReason.REPLACED if replaced else LeaveReason.TIMEOUT, now
                    )
                case Deadline.CONFIRM_ROOMS:
                    self._end_unconfirmed(session)
                case Deadline.ANNOUNCE:
                    self._announce(session, now)
                case Deadline.IDLE:
                    self._timers.set_idle(session, now, idle=True)

    def check(self) -> None:
        """Raise `InvariantBroken` if a session is in an illegal state."""
        self._table.check()

    def _grace_end(self, session: Session, now: Now) -> Instant:
        return self._in(session.linger_ms or self._knobs.grace_connection_ms, now)

    def _in(self, span_ms: int, now: Now) -> Instant:
        return Instant(now.instant + span_ms)


def _guest(
    identity: Identity, name: SessionId, family: str, device: Device, resume: int, now: Now
) -> Session:
    online = EntryStatus.ONLINE
    return Session(
        identity, name, resume=resume, status=online, device=device, since=now.wall, family=family
    )
