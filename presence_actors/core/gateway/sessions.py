"""The session of one device at a gateway, and the rows of its entries."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final, Never, TypeVar
from zlib import crc32

from crdt import Origin, Row, Stamp, epoch_resume
from presence_actors.config import Knobs
from presence_actors.core.epochs import entry_epoch, refuting_epoch
from presence_actors.core.gateway.credentials import Credentials
from presence_actors.core.gateway.session_states import Announcement, State
from presence_actors.core.ids import (
    ConnectionId,
    Namespace,
    NodeId,
    SessionId,
    Topic,
    UserId,
    user_topic,
)
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import ROOMS_PER_SESSION_MAX
from presence_actors.core.randomness import Rng
from presence_actors.core.values import (
    Device,
    EndValue,
    EntryStatus,
    EntryValue,
    IntentStatus,
    LeaveReason,
    Meta,
    as_overdue,
    encode_value,
    pack_status,
)
from presence_actors.core.vocabulary import Identity, Intent, Welcome

__all__ = [
    "NO_TOPICS",
    "VACANT",
    "Session",
    "SessionEntry",
    "SessionKey",
    "is_foreign",
    "mint_session",
    "session_start",
    "welcome_of",
    "without",
]

SessionKey = tuple[str, str, str]
_NO_STAMP = Stamp(0)
_NO_ORIGIN = Origin("")
_START_DIGITS = 12
#: An id from `mint_session`. Clients and earlier releases choose other forms, which name no user.
_BOUND_ID = re.compile(r"[0-9a-f]{12}-[0-9a-f]{15}-[0-9a-f]{8}")
V = TypeVar("V")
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


def without(mapping: Mapping[Topic, V], topic: Topic) -> Mapping[Topic, V]:
    """Return the mapping without `topic`. Usually it is empty, and no copy is made."""
    if topic not in mapping:
        return mapping
    return {one: value for one, value in mapping.items() if one != topic} or NO_TOPICS


class SessionEntry:
    """One entry of a session: in a room, or in the user's own topic."""

    __slots__ = ("epoch", "meta", "since")

    def __init__(self, *, epoch: int, since: WallMs, meta: Meta) -> None:
        self.epoch = epoch
        self.since = since
        self.meta = meta


class Session:
    """One device of one user.

    `entries` holds what this gateway has announced, or is about to, by topic; the user's own topic
    is the first. `SessionTable` changes `state`, and lists the legal combinations of the fields.
    """

    __slots__ = (
        "announcement",
        "connection",
        "credentials",
        "device",
        "ended",
        "entries",
        "ephemeral",
        "family",
        "forgotten_at",
        "idle",
        "intent",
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
        "since",
        "state",
        "status",
        "topic",
        "unconfirmed",
        "user",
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
        self.state = State.OPENING
        self.connection: ConnectionId | None = None
        #: When the last frame of the previous connection arrived.
        self.last_frame_at = Instant(0)
        #: When the connection was lost, if the session is kept past its grace period.
        self.overdue: Now | None = None
        #: Replaces the grace period from a lingering `bye` until a resume; otherwise 0.
        self.linger_ms = 0
        #: What the client last showed, while it has no connection. An app server shows nothing.
        self.credentials: Credentials | None = None
        self.entries: dict[Topic, SessionEntry] = {}
        #: The epochs of the most recently ended entries, in case the session rejoins their topics.
        self.ended: Mapping[Topic, int] = NO_TOPICS
        #: Whether the device has been unused for `auto_away_ms`.
        self.idle = False
        #: The status that the user chose for all devices.
        self.intent = IntentStatus.NONE
        #: The intent in the client's hello and when it was made, until the user's topic has loaded.
        self.restated: tuple[Intent, Instant] | None = None
        self.announcement = Announcement.PENDING
        #: Entries that ended before the announcement. A previous gateway may still hold them.
        self.leaving: Mapping[Topic, tuple[SessionEntry, LeaveReason]] = NO_TOPICS
        #: For a guest, the digest in its session id; see `core.gateway.guest_slots`.
        self.family = family
        #: The time of the last HTTP request, or None unless this is an HTTP session.
        self.posted = posted
        #: Rooms that the client may have left at another gateway. Their entries keep the old resume
        #: number until the client restates them.
        self.unconfirmed: Mapping[Topic, None] = NO_TOPICS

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

    def unconfirm_rooms(self) -> None:
        """Require the client to restate its rooms, since it may have left them elsewhere."""
        self.unconfirmed = dict.fromkeys(self.rooms())

    def drop(self, topic: Topic) -> None:
        """Remove the entry in a topic, and remember its epoch."""
        self.ended = {**self.ended, topic: self.entries.pop(topic).epoch}
        if len(self.ended) > ROOMS_PER_SESSION_MAX:
            self.ended = without(self.ended, next(iter(self.ended)))
        self.unconfirmed = without(self.unconfirmed, topic)

    def is_written(self, topic: Topic) -> bool:
        """Return whether the entry in this topic goes to replicas."""
        is_invisible = self.intent == IntentStatus.INVISIBLE
        return self.is_announced and (topic == self.topic or not is_invisible)

    @property
    def effective_status(self) -> EntryStatus:
        """The device's status, with `away` in place of `online` while it is idle."""
        idle = self.idle and self.status == EntryStatus.ONLINE
        return EntryStatus.AWAY if idle else self.status

    def row(self, topic: Topic, holder: NodeId) -> Row:
        """Return the entry as an unstamped row."""
        entry = self.entries[topic]
        since = WallMs(max(entry.since, self.forgotten_at + 1))
        is_vacant = self.family is not None and self.state is State.GRACE and topic == self.topic
        value = EntryValue(since, self.device, VACANT if is_vacant else entry.meta, self.ephemeral)
        if self.overdue is not None:
            value = as_overdue(value, self.overdue.wall)
        return Row(
            key=(topic, self.user, self.session),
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

    def end_row(self, topic: Topic, holder: NodeId, reason: LeaveReason) -> Row:
        """Return the entry's tombstone as an unstamped row."""
        entry, unsure = self.entries[topic], self.announcement is not Announcement.SURE
        return Row(
            key=(topic, self.user, self.session),
            stamp=_NO_STAMP,
            origin=_NO_ORIGIN,
            epoch=entry.epoch,
            status=0,
            holder=holder,
            value=encode_value(EndValue(reason, unsure, entry.since, self.ephemeral)),
        )

    def hiding_row(self, topic: Topic, holder: NodeId) -> Row:
        """Return a tombstone for an entry that is kept until its user is visible again."""
        row, entry = self.end_row(topic, holder, LeaveReason.LEFT), self.entries[topic]
        entry.epoch = refuting_epoch(entry.epoch, superseded_by=entry.epoch)
        return row

    def rooms(self) -> Iterator[Topic]:
        """Return the rooms that the session is in."""
        own = self.topic
        return (topic for topic in self.entries if topic != own)


def welcome_of(
    session: Session,
    knobs: Knobs,
    *,
    gateway: str,
    gateways: list[str],
    wall: WallMs,
    token_ms: int | None,
) -> Welcome:
    """Return the `welcome` frame for a session."""
    return Welcome(
        session=session.session,
        user=session.user,
        resume=session.resume,
        since=session.since,
        heartbeat_ms=knobs.heartbeat_ms,
        lease_ms=knobs.client_lease_ms,
        grace_ms=knobs.grace_connection_ms,
        grace_gateway_ms=knobs.grace_gateway_ms,
        server_ms=wall,
        gateway=gateway,
        gateways=gateways,
        token_ms=token_ms,
    )
