"""The session of one device: its states, entries and deadlines.

Ids begin with their start time, so that a gateway at which a client resumes can tell `since`
without having received the session's rows. A client can thereby backdate its own `since`.
"""

import enum
import re
from collections import OrderedDict
from collections.abc import Collection, Iterator, Mapping
from types import MappingProxyType
from typing import Final, Never
from zlib import crc32

from crdt import Key, Origin, Row, Stamp, epoch_resume
from presence_actors.core.commands import http_session_name
from presence_actors.core.contract import Rng
from presence_actors.core.entries import Device, EntryStatus, IntentStatus, Meta
from presence_actors.core.epochs import entry_epoch, refuting_epoch
from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.ids import (
    ConnectionId,
    Namespace,
    NodeId,
    RequestId,
    SessionId,
    Topic,
    UserId,
    unseen_topic,
    user_topic,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import DUE_AT_ONCE, ROOMS_PER_SESSION_MAX
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.values import (
    EndValue,
    EntryValue,
    LeaveReason,
    as_overdue,
    encode_value,
    pack_status,
)
from presence_actors.core.views import HttpSessionsView
from presence_actors.core.vocabulary import Identity, Intent, OwnIntent
from presence_actors.errors import InvariantBroken

# States and deadlines.


class State(enum.Enum):
    """What keeps a session alive."""

    #: Being admitted or resumed. The same event moves the session on to another state.
    OPENING = enum.auto()
    #: A connection carries the session.
    CONNECTED = enum.auto()
    #: HTTP requests renew the session's lease.
    POSTING = enum.auto()
    #: The connection is lost, and the client may still resume.
    GRACE = enum.auto()
    #: Another gateway took the session over. Each entry stays until that gateway announces it, or
    #: the grace period ends. Otherwise subscribers would see a leave followed by a join.
    REPLACED = enum.auto()
    ENDED = enum.auto()


TRANSITIONS: Final[Mapping[State, tuple[State, ...]]] = {
    State.OPENING: (State.CONNECTED, State.POSTING),
    State.CONNECTED: (State.GRACE, State.REPLACED, State.ENDED),
    State.POSTING: (State.OPENING, State.POSTING, State.REPLACED, State.ENDED),
    State.GRACE: (State.OPENING, State.POSTING, State.REPLACED, State.ENDED),
    State.REPLACED: (State.OPENING, State.ENDED),
    State.ENDED: (),
}


class Announcement(enum.Enum):
    """How a session's entries go to replicas. Only moves forward, and in any `State`."""

    #: Never sent: the session stands in until its guest has a slot. See `GuestArrivals`.
    PARKED = enum.auto()
    #: Withheld until the user's intent has loaded, because the user may be invisible.
    PENDING = enum.auto()
    #: The intent did not load in time. Replicas take the entries only in place of live ones.
    UNSURE = enum.auto()
    #: Sent with the user's intent.
    SURE = enum.auto()


class Deadline(enum.IntEnum):
    """What a session can wait for. Deadlines that are due together run in this order."""

    #: Ends a session in `GRACE` or `REPLACED`.
    GRACE = enum.auto()
    #: Ends a session in `POSTING`.
    HTTP_LEASE = enum.auto()
    #: Ends the entries in rooms that the client has not restated after a resume or a `bye`.
    CONFIRM_ROOMS = enum.auto()
    #: Stops waiting for the user's intent.
    ANNOUNCE = enum.auto()
    #: Marks the device as idle.
    IDLE = enum.auto()


#: The deadline that ends each state. `CONNECTED` ends with the lease of its connection.
EXPIRES_BY: Final[Mapping[State, Deadline]] = {
    State.POSTING: Deadline.HTTP_LEASE,
    State.GRACE: Deadline.GRACE,
    State.REPLACED: Deadline.GRACE,
}


# One session, and the rows of its entries.

SessionKey = tuple[str, str, str]
_NO_STAMP = Stamp(0)
_NO_ORIGIN = Origin("")
_START_DIGITS = 12
#: An id from `mint_session`. Clients may choose other forms, which name no user.
_BOUND_ID = re.compile(r"[0-9a-f]{12}-[0-9a-f]{15}-[0-9a-f]{8}")
#: A shared, immutable empty mapping for the fields that are empty in most sessions.
NO_TOPICS: Final[Mapping[Topic, Never]] = MappingProxyType({})
#: The meta in the user's own topic while a guest has no connection. Clients never see it.
VACANT: Final[Meta] = {"vacant": True}


def session_start(session: str) -> WallMs | None:
    """Return the start time encoded in a session id, or None if the id has none.

    >>> session_start("000000000064-00ff")
    100
    """
    head = session.partition("-")[0]
    if len(head) != _START_DIGITS:
        return None
    try:
        return WallMs(int(head, 16))
    except ValueError:
        return None


def mint_session(owner: Identity, wall: WallMs, rng: Rng) -> SessionId:
    """Return a new session id, from which any gateway can read the start and check the user."""
    return _bound(f"{wall:012x}-{rng.getrandbits(96):024x}", owner)


def is_foreign(session: SessionId, identity: Identity) -> bool:
    """Return whether a session id was minted for another user or namespace.

    This catches a client whose login has changed. It need not resist forgery: sessions are keyed by
    the token's user, so no id opens another user's session.
    """
    return _BOUND_ID.fullmatch(session) is not None and session != _bound(session, identity)


def _bound(session: str, owner: Identity) -> SessionId:
    """Replace the end of an id with a checksum of its beginning and its user."""
    head = session[:-9]
    checksum = crc32(f"{head}/{owner.namespace}/{owner.user}".encode())
    return SessionId(f"{head}-{checksum:08x}")


def without[V](mapping: Mapping[Topic, V], topic: Topic) -> Mapping[Topic, V]:
    """Return the mapping without `topic`. Usually it is empty, and no copy is made."""
    if topic not in mapping:
        return mapping
    return {one: value for one, value in mapping.items() if one != topic} or NO_TOPICS


class SessionEntry:
    """A session's entry in a room, or in the user's own topic with its activities as meta."""

    __slots__ = (
        "epoch",
        "heard_at",
        "is_kept",
        "is_unseen",
        "meta",
        "profile",
        "profile_at",
        "since",
        "stays_visible",
    )

    def __init__(self, *, epoch: int, since: WallMs, meta: Meta) -> None:
        self.epoch = epoch
        self.since = since
        self.meta = meta
        self.profile: Meta | None = None
        self.profile_at = WallMs(0)
        #: Whether the credentials keep the room while the user is invisible, and whether the row
        #: is written to the room's `unseen_topic` for that reason.
        self.is_kept = self.is_unseen = False
        #: Whether they make her an ordinary member of the room even then. This goes before keeping.
        self.stays_visible = False
        #: While its room is unconfirmed: the last contact with the page that was in it.
        self.heard_at: WallMs | None = None

    @property
    def outlasts_hiding(self) -> bool:
        """Whether replicas have this entry in a room even while the user is invisible."""
        return self.is_unseen or self.stays_visible


class Session:
    """One device of one user.

    `entries` holds what this gateway has announced, or is about to, by topic; the user's own topic
    is the first. `SessionTable` changes `state`, and lists the legal combinations of the fields.
    """

    __slots__ = (
        "activity_changes",
        "announcement",
        "away_since",
        "connection",
        "credentials",
        "device",
        "ended",
        "entries",
        "ephemeral",
        "expired_at",
        "family",
        "forgotten_at",
        "idle",
        "intent",
        "is_dormant",
        "is_slow",
        "key",
        "last_frame_at",
        "leaving",
        "linger_ms",
        "namespace",
        "overdue",
        "posted",
        "restated",
        "resume",
        "session",
        "shown_from",
        "signed",
        "since",
        "state",
        "status",
        "takes_own",
        "told",
        "topic",
        "unconfirmed",
        "used_at",
        "user",
        "waiting_text",
    )

    def __init__(
        self,
        identity: Identity,
        session: SessionId,
        *,
        resume: int,
        status: EntryStatus,
        device: Device,
        since: WallMs,
        family: str | None = None,
        posted: WallMs | None = None,
    ) -> None:
        self.namespace: Namespace = identity.namespace
        self.user: UserId = identity.user
        self.ephemeral = identity.ephemeral
        self.session = session
        #: The unique key and the user's topic. Built once, since many tables refer to them.
        self.key: SessionKey = (identity.namespace, identity.user, session)
        self.topic = user_topic(identity.namespace, identity.user)
        self.resume = resume
        self.status = status
        self.device = device
        self.since = since
        #: The time of the user's marker when the session began, or 0 without one.
        self.forgotten_at = 0
        #: When the user stopped being invisible. An earlier time would show when she really came.
        self.shown_from = WallMs(0)
        self.state = State.OPENING
        self.connection: ConnectionId | None = None
        #: When the last frame of the previous connection arrived.
        self.last_frame_at = Instant(0)
        #: When the connection was lost, if the session is kept past its grace period.
        self.overdue: Now | None = None
        #: When its grace period or its HTTP lease ran out, if it has.
        self.expired_at: Instant | None = None
        #: How long the rooms wait for the client, from a lingering `bye` until a resume; else 0.
        self.linger_ms = 0
        #: What the client last showed, while it has no connection. An app server shows nothing.
        self.credentials: Credentials | None = None
        #: The source of the profiles, with or without a connection.
        self.signed: Credentials | None = None
        #: When the activities were last changed, oldest first, for the rate limit.
        self.activity_changes: tuple[Instant, ...] = ()
        self.entries: dict[Topic, SessionEntry] = {}
        #: The epochs of the most recently ended entries, in case the session rejoins their topics.
        self.ended: Mapping[Topic, int] = NO_TOPICS
        #: Whether the device has been unused for `auto_away_ms`.
        self.idle = False
        #: Its last use. Only a native client reports that; for others, the last change of status.
        self.used_at = since
        #: Whether the client has been dormant for long enough to show it; see `Heartbeats`.
        self.is_dormant = False
        #: Whether it has posted over HTTP or been dormant here, so that it may notice late when a
        #: gateway dies. That lasts, since the news of a further time may die with the gateway.
        self.is_slow = posted is not None
        #: The status that the user chose for all devices.
        self.intent = IntentStatus.NONE
        #: The intent in the client's hello and when it was made, until the user's topic has loaded.
        self.restated: tuple[Intent, Instant] | None = None
        #: An intent without a status, its time and its requests, until her intent has loaded.
        self.waiting_text: tuple[Intent, Instant, list[RequestId | None]] | None = None
        #: Whether the connection gets the user's intent, and what it was last sent.
        self.takes_own = False
        self.told: OwnIntent | None = None
        self.announcement = Announcement.PENDING
        #: Entries that ended before the announcement. A previous gateway may still hold them.
        self.leaving: Mapping[Topic, tuple[SessionEntry, LeaveReason]] = NO_TOPICS
        #: For a guest, the digest in its session id; see `core.gateway.sessions.guest_slots`.
        self.family = family
        #: The time of the last HTTP request, or None unless this is an HTTP session.
        self.posted = posted
        #: Rooms that the client may have left, each with the end of its time to restate them. Until
        #: it does, their entries keep the old resume number.
        self.unconfirmed: Mapping[Topic, Instant] = NO_TOPICS
        #: When the client went, while it is not here.
        self.away_since: Instant | None = None

    @property
    def is_http(self) -> bool:
        """Whether this is an HTTP session, or was one until it was replaced."""
        return self.posted is not None

    @property
    def is_native(self) -> bool:
        """Whether the client counts its resumes and reports activity, unlike guests and HTTP."""
        return self.family is None and self.posted is None

    @property
    def is_announced(self) -> bool:
        """Whether the session's entries go to replicas."""
        return self.announcement is Announcement.SURE or self.announcement is Announcement.UNSURE

    @property
    def is_parked(self) -> bool:
        """Whether the session only stands in until its guest has a slot."""
        return self.announcement is Announcement.PARKED

    @property
    def activities(self) -> Meta:
        """What the device is doing, by name."""
        own = self.entries.get(self.topic)
        return {} if own is None else own.meta

    def set_entry(
        self, topic: Topic, *, attachment: int, since: WallMs, meta: Meta
    ) -> SessionEntry:
        """Create or update the entry in a topic."""
        self.unconfirmed = without(self.unconfirmed, topic)
        entry = self.entries.get(topic)
        epoch = entry_epoch(resume=self.resume, attachment=attachment)
        if entry is None:
            # Exceed the ended entry's epoch. Otherwise its tombstone, if still in flight, wins.
            ended, self.ended = self.ended.get(topic), without(self.ended, topic)
            if ended is not None and ended >= epoch:
                epoch = refuting_epoch(epoch, superseded_by=ended)
            entry = SessionEntry(epoch=epoch, since=since, meta=meta)
            self.entries[topic] = entry
        else:
            entry.epoch = max(entry.epoch, epoch)
            entry.meta = meta
        return entry

    def raise_epoch(self, topic: Topic, *, attachment: int) -> None:
        """Raise an entry's epoch to this attachment and, if confirmed, to the current resume."""
        entry = self.entries[topic]
        old = self.state is State.REPLACED or topic in self.unconfirmed
        resume = epoch_resume(entry.epoch) if old else self.resume
        entry.epoch = max(entry.epoch, entry_epoch(resume=resume, attachment=attachment))

    def outlives(self, reason: str, until: WallMs) -> bool:
        """Return whether the session has posted since a withdrawal at `until`, which voids it."""
        return self.posted is not None and reason == LeaveReason.LEFT and until < self.posted

    def unconfirm_rooms(self, due: Instant, now: Now) -> None:
        """Require the client to restate its rooms by then, or by the time that each already has.

        Otherwise a user who keeps opening pages would leave none of their rooms.
        """
        for room in self.rooms():
            if room not in self.unconfirmed:
                self.entries[room].heard_at = self.heard_at(now)
        self.unconfirmed = {one: min(due, self.unconfirmed.get(one, due)) for one in self.rooms()}

    def note_return(self, now: Instant) -> None:
        """Give the unconfirmed rooms back the time in which no client could restate them."""
        if self.unconfirmed and self.away_since is not None:
            away_ms = now - self.away_since
            self.unconfirmed = {one: Instant(at + away_ms) for one, at in self.unconfirmed.items()}
        self.away_since = None

    def drop(self, topic: Topic) -> None:
        """Remove the entry in a topic, and remember its epoch."""
        self.ended = {**self.ended, topic: self.entries.pop(topic).epoch}
        if len(self.ended) > ROOMS_PER_SESSION_MAX:
            self.ended = without(self.ended, next(iter(self.ended)))
        self.unconfirmed = without(self.unconfirmed, topic)

    def may_have_left_behind(self, topic: Topic) -> bool:
        """Return whether the session has resumed since this gateway last knew it outside a room."""
        ended = self.ended.get(topic)
        return self.is_native and self.resume > (0 if ended is None else epoch_resume(ended))

    def is_written(self, topic: Topic) -> bool:
        """Return whether the entry in this topic goes to replicas."""
        is_due = topic == self.topic or self.intent != IntentStatus.INVISIBLE
        return self.is_announced and (is_due or self.entries[topic].outlasts_hiding)

    def keeps_unseen(self, topic: Topic) -> bool:
        """Return whether the entry in this topic belongs in its `unseen_topic`."""
        entry = self.entries[topic]
        return entry.is_kept and not entry.stays_visible and self.intent == IntentStatus.INVISIBLE

    def key_in(self, topic: Topic) -> Key:
        """Return the key under which the entry in a topic is written."""
        written = unseen_topic(topic) if self.entries[topic].is_unseen else topic
        return written, self.user, self.session

    @property
    def effective_status(self) -> EntryStatus:
        """The device's status, with `away` in place of `online` while it is idle or dormant."""
        idle = (self.idle or self.is_dormant) and self.status == EntryStatus.ONLINE
        return EntryStatus.AWAY if idle else self.status

    @property
    def is_in_use(self) -> bool:
        """Whether somebody is at the device. Unlike the status, this also tells under `dnd`."""
        return not (self.idle or self.is_dormant or self.status == EntryStatus.AWAY)

    def row(self, topic: Topic, holder: NodeId) -> Row:
        """Return the entry as an unstamped row."""
        entry = self.entries[topic]
        shown_from = WallMs(0) if entry.stays_visible else self.shown_from
        since = WallMs(max(entry.since, self.forgotten_at + 1, shown_from))
        is_vacant = self.family is not None and self.state is State.GRACE and topic == self.topic
        meta = VACANT if is_vacant else entry.meta
        posted = self.posted if topic == self.topic else None
        value = EntryValue(
            since,
            self.device,
            meta,
            self.ephemeral,
            profile=entry.profile,
            posted=posted,
            profile_at=entry.profile_at and max(entry.profile_at, shown_from),
            stays_visible=entry.stays_visible,
            used_at=None if topic != self.topic or self.is_in_use else self.used_at,
            is_slow=self.is_slow,
        )
        if self.overdue is not None:
            value = as_overdue(value, self.overdue.wall)
        return Row(
            key=self.key_in(topic),
            stamp=_NO_STAMP,
            origin=_NO_ORIGIN,
            epoch=entry.epoch,
            status=pack_status(
                self.effective_status,
                choice=self.intent,
                unsure=self.announcement is not Announcement.SURE,
                has_returned=self.forgotten_at > 0,
            ),
            holder=holder,
            value=encode_value(value),
        )

    def end_row(
        self,
        topic: Topic,
        holder: NodeId,
        reason: LeaveReason,
        heard_at: WallMs | None = None,
        *,
        is_unsure: bool = False,
    ) -> Row:
        """Return the entry's tombstone as an unstamped row."""
        entry, unsure = self.entries[topic], is_unsure or self.announcement is not Announcement.SURE
        value = EndValue(reason, unsure, entry.since, self.ephemeral, heard_at, entry.stays_visible)
        return Row(
            key=self.key_in(topic),
            stamp=_NO_STAMP,
            origin=_NO_ORIGIN,
            epoch=entry.epoch,
            status=0,
            holder=holder,
            value=encode_value(value),
        )

    def heard_at(self, now: Now) -> WallMs:
        """Return the time of the last frame or request, for a session without a connection."""
        at = self.posted or now.wall - (now.instant - self.last_frame_at)
        return WallMs(max(at, self.forgotten_at + 1, self.shown_from))

    def hiding_row(self, topic: Topic, holder: NodeId) -> Row:
        """Return a tombstone for an entry that the session keeps, and may write again."""
        row, entry = self.end_row(topic, holder, LeaveReason.LEFT), self.entries[topic]
        entry.epoch = refuting_epoch(entry.epoch, superseded_by=entry.epoch)
        return row

    def rooms(self) -> Iterator[Topic]:
        """Return the rooms that the session is in."""
        own = self.topic
        return (topic for topic in self.entries if topic != own)


# All sessions, and the rules that each must keep.


class SessionTable:
    """All and only the sessions of one gateway that have not ended."""

    def __init__(self, node: NodeId) -> None:
        self.timer = Timer(expires=True)
        self._node = node
        self._sessions: dict[SessionKey, Session] = {}
        #: The same sessions, by the topic of their user.
        self._by_user: dict[Topic, dict[SessionKey, Session]] = {}
        #: The expired sessions that are kept as unreachable: closed pages first, then by age.
        self.kept: OrderedDict[Session, None] = OrderedDict()
        #: The table of deadlines: a column for each kind, a row for each session.
        self._deadlines: dict[Deadline, LeaseTable[SessionKey]] = {
            kind: LeaseTable(self.timer) for kind in Deadline
        }

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[Session]:
        return iter(self._sessions.values())

    @property
    def in_grace(self) -> int:
        """The number of sessions in `GRACE` or `REPLACED`."""
        return len(self._deadlines[Deadline.GRACE])

    @property
    def users(self) -> Collection[Topic]:
        """The topics of the users with a session."""
        return self._by_user.keys()

    def get(self, key: SessionKey) -> Session | None:
        """Return the session, if this gateway holds it."""
        return self._sessions.get(key)

    def of_user(self, topic: Topic) -> list[Session]:
        """Return the sessions of the user with this topic, oldest first."""
        sessions = self._by_user.get(topic)
        return [] if sessions is None else list(sessions.values())

    def awaiting(self, deadline: Deadline) -> list[Session]:
        """Return the sessions that have this deadline."""
        return [*map(self._sessions.__getitem__, self._deadlines[deadline].keys())]

    def count_http(self, topic: Topic) -> int:
        """Return the number of a user's HTTP sessions at this gateway that have a lease."""
        return sum(one.is_http and one.expired_at is None for one in self.of_user(topic))

    def http_sessions(self, now: Now) -> HttpSessionsView | None:
        """Summarise the sessions in `POSTING`, if there are any."""
        leases = self._deadlines[Deadline.HTTP_LEASE]
        if not leases:
            return None
        (namespace, user, session), end = leases.latest()
        until = WallMs(now.wall + end - now.instant)
        return HttpSessionsView(len(leases), namespace, user, http_session_name(session), until)

    def add(self, session: Session) -> None:
        """Add a session in the state `OPENING`."""
        self._sessions[session.key] = session
        self._by_user.setdefault(session.topic, {})[session.key] = session

    def enter(self, session: Session, state: State, until: Instant | None = None) -> None:
        """Move a session to `state`. The states in `EXPIRES_BY` need `until`."""
        if state not in TRANSITIONS[session.state]:
            raise self._broken(session, f"cannot become {state.name}")
        old, new = EXPIRES_BY.get(session.state), EXPIRES_BY.get(state)
        session.state, session.expired_at = state, None
        self.kept.pop(session, None)
        if old is not None and old is not new:
            self.cancel(session, old)
        if until is not None:
            self.schedule(session, EXPIRES_BY[state], until)
        if state is State.ENDED:
            self._remove(session)

    def _remove(self, session: Session) -> None:
        for deadline in self._deadlines:
            self.cancel(session, deadline)
        del self._sessions[session.key]
        del self._by_user[session.topic][session.key]
        if not self._by_user[session.topic]:
            del self._by_user[session.topic]

    def schedule(self, session: Session, deadline: Deadline, at: Instant) -> None:
        """Set or move a deadline."""
        self._deadlines[deadline].renew(session.key, at)

    def cancel(self, session: Session, deadline: Deadline) -> None:
        """Remove a deadline, if it is set."""
        self._deadlines[deadline].release(session.key)

    def due_at(self, session: Session, deadline: Deadline) -> Instant | None:
        """Return when a deadline is due, or None if it is not set."""
        return self._deadlines[deadline].expiry_of(session.key)

    def ends_at(self, session: Session) -> Instant | None:
        """Return when the grace period or the HTTP lease of a session ends, if it has one."""
        deadline = EXPIRES_BY.get(session.state)
        return None if deadline is None else self.due_at(session, deadline)

    def take_due(self, now: Instant) -> Iterator[tuple[Session, Deadline]]:
        """Yield the due deadlines, up to `DUE_AT_ONCE` of each kind."""
        for deadline, column in self._deadlines.items():
            for key in column.take_expired(now, at_most=DUE_AT_ONCE):
                if key in self._sessions:  # An earlier one may have taken its place in `kept`.
                    yield self._sessions[key], deadline

    def check(self) -> None:
        """Raise `InvariantBroken` unless every session is legal between two events."""
        deadlines: dict[SessionKey, list[Deadline]] = {}
        for deadline, column in self._deadlines.items():
            for key in column.keys():  # noqa: SIM118  # not a dict
                deadlines.setdefault(key, []).append(deadline)
        for key, session in self._sessions.items():
            for holds, rule in _rules(session, deadlines.pop(key, [])):
                if not holds:
                    raise self._broken(session, f"breaks the rule: {rule}")
        if deadlines:
            raise InvariantBroken(f"{self._node}: ended sessions have deadlines: {deadlines}")
        if any(one.overdue is None or one.expired_at is None for one in self.kept):
            raise InvariantBroken(f"{self._node}: a session is kept that is not overdue")
        if sum(map(len, self._by_user.values())) != len(self):
            raise InvariantBroken(f"{self._node}: the index by user is out of date")

    def _broken(self, session: Session, problem: str) -> InvariantBroken:
        return InvariantBroken(
            f"{self._node}: {session.state.name} session {session.key} {problem}"
        )


def _rules(session: Session, deadlines: list[Deadline]) -> list[tuple[bool, str]]:
    """Return every rule for a session, each with whether it holds."""
    state = session.state
    is_pending = session.announcement is Announcement.PENDING
    return [
        (state not in (State.OPENING, State.ENDED), "OPENING and ENDED do not outlast an event"),
        (
            (session.connection is not None) == (state is State.CONNECTED),
            "all and only CONNECTED sessions have a connection",
        ),
        (
            (Deadline.GRACE in deadlines) == (state in (State.GRACE, State.REPLACED)),
            "all and only sessions in GRACE or REPLACED have a grace period",
        ),
        (
            (Deadline.HTTP_LEASE in deadlines) == (state is State.POSTING),
            "all and only POSTING sessions have an HTTP lease",
        ),
        (
            state is State.REPLACED or session.is_http == (state is State.POSTING),
            "unless REPLACED, all and only POSTING sessions have a last post",
        ),
        (
            (Deadline.ANNOUNCE in deadlines) == is_pending,
            "all and only unannounced sessions wait for the user's intent",
        ),
        (
            session.overdue is None or state in EXPIRES_BY,
            "only sessions without a connection are overdue",
        ),
        (state is State.CONNECTED or not session.is_parked, "a parked session has a connection"),
        (is_pending or not session.leaving, "only unannounced sessions withhold leaves"),
        (
            Deadline.CONFIRM_ROOMS in deadlines or not session.unconfirmed,
            "unconfirmed rooms have a deadline",
        ),
        (
            all(topic in session.entries for topic in session.unconfirmed),
            "each unconfirmed room has an entry",
        ),
    ]
