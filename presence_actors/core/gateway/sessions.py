"""Sessions of one gateway: devices that are, or were a moment ago, connected here."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final, Never, TypeVar

from crdt import Origin, Row, Stamp, epoch_resume
from presence_actors.config import Knobs
from presence_actors.core.chance import Rng
from presence_actors.core.epochs import entry_epoch, refuting_epoch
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
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import (
    ROOMS_PER_SESSION_MAX,
)
from presence_actors.core.values import (
    Device,
    EndValue,
    EntryStatus,
    EntryValue,
    IntentStatus,
    LeaveReason,
    Meta,
    encode_value,
    pack_status,
)
from presence_actors.core.vocabulary import Identity, Intent, Welcome

__all__ = [
    "NOWHERE",
    "Session",
    "SessionEntry",
    "SessionKey",
    "mint_session",
    "session_start",
    "welcome_of",
    "without",
]

SessionKey = tuple[str, str, str]
_NO_STAMP = Stamp(0)
_NO_ORIGIN = Origin("")
_START_DIGITS = 12
V = TypeVar("V")
#: What most sessions have of what few have: one for all, so it cannot be changed.
NOWHERE: Final[Mapping[Topic, Never]] = MappingProxyType({})


def session_start(session: str) -> WallMs | None:
    """When a session began: its id starts with that, so it survives any gateway.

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


def mint_session(wall: WallMs, rng: Rng) -> SessionId:
    """A session id: its start, so that this survives any gateway, and 96 random bits."""
    return SessionId(f"{wall:012x}-{rng.getrandbits(96):024x}")


def without(known: Mapping[Topic, V], topic: Topic) -> Mapping[Topic, V]:
    """The same, less this topic; nearly always it is not there, and nothing else either."""
    if topic not in known:
        return known
    return {one: value for one, value in known.items() if one != topic} or NOWHERE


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
        "device",
        "ended",
        "entries",
        "family",
        "idle",
        "intent",
        "key",
        "leaving",
        "namespace",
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
        self.session = session
        #: Its name among all sessions, and the user's own topic: once each, since many tables have
        #: them.
        self.key: SessionKey = (identity.namespace, identity.user, session)
        self.topic = user_topic(identity.namespace, identity.user)
        self.resume = resume
        self.status = status
        self.device = device
        self.since = since
        self.state = State.OPENING
        self.connection: ConnectionId | None = None
        self.entries: dict[Topic, SessionEntry] = {}
        #: The epochs of entries that it has ended, for when it comes back there; the newest ones.
        self.ended: Mapping[Topic, int] = NOWHERE
        #: Whether nothing was done on the device for `auto_away_ms`.
        self.idle = False
        #: What the user chose to show on all devices.
        self.intent = IntentStatus.NONE
        #: The intent in the client's hello and when it was made, until the user's topic has loaded.
        self.restated: tuple[Intent, Instant] | None = None
        self.announcement = Announcement.PENDING
        #: What it left before it was announced, and why: a gateway before may hold it still.
        self.leaving: Mapping[Topic, tuple[SessionEntry, LeaveReason]] = NOWHERE
        #: Of a guest (core/gateway/derived_sessions.py): what its session id is derived from.
        self.family = family
        #: The time of the last HTTP request; None unless such requests carry the session.
        self.posted = posted
        #: Rooms that it was in before the client may have been at other gateways. It may have left
        #: them there, so until it says them again they keep the epoch that they had.
        self.unconfirmed: Mapping[Topic, None] = NOWHERE

    @property
    def is_http(self) -> bool:
        """Whether HTTP requests carry the session, or did until it was replaced."""
        return self.posted is not None

    @property
    def is_native(self) -> bool:
        """Whether the client counts its resumes and reports activity, unlike guests and HTTP."""
        return self.family is None and self.posted is None

    @property
    def is_announced(self) -> bool:
        """Whether the session's entries go to replicas."""
        return self.announcement is not Announcement.PENDING

    def set_entry(
        self, topic: Topic, *, attachment: int, since: WallMs, meta: Meta
    ) -> SessionEntry:
        """Puts an entry into `topic`, or changes it."""
        self.unconfirmed = without(self.unconfirmed, topic)
        held = self.entries.get(topic)
        epoch = entry_epoch(resume=self.resume, attachment=attachment)
        if held is None:
            # Above what was ended, or the end, which may be on its way with it, would win.
            ended, self.ended = self.ended.get(topic), without(self.ended, topic)
            if ended is not None and ended >= epoch:
                epoch = refuting_epoch(epoch, superseded_by=ended)
            held = SessionEntry(epoch=epoch, since=since, meta=meta)
            self.entries[topic] = held
        else:
            held.epoch = max(held.epoch, epoch)
            held.meta = meta
        return held

    def raise_epoch(self, topic: Topic, *, attachment: int) -> None:
        """The entry is announced anew: under this attachment, for the present resume."""
        held = self.entries[topic]
        old = self.state is State.REPLACED or topic in self.unconfirmed
        resume = epoch_resume(held.epoch) if old else self.resume
        held.epoch = max(held.epoch, entry_epoch(resume=resume, attachment=attachment))

    def outlives(self, reason: str, until: WallMs) -> bool:
        """Whether it posted after it had said goodbye elsewhere: an end of that time is over."""
        return self.posted is not None and reason == LeaveReason.LEFT and until < self.posted

    def unconfirm_rooms(self) -> None:
        """The client may have left any room elsewhere: it has to say them again."""
        self.unconfirmed = dict.fromkeys(self.rooms())

    def drop(self, topic: Topic) -> None:
        """It is in the topic no longer."""
        self.ended = {**self.ended, topic: self.entries.pop(topic).epoch}
        if len(self.ended) > ROOMS_PER_SESSION_MAX:
            self.ended = without(self.ended, next(iter(self.ended)))
        self.unconfirmed = without(self.unconfirmed, topic)

    def is_written(self, topic: Topic) -> bool:
        """Whether replicas are told of its entry in this topic."""
        hides = self.intent == IntentStatus.INVISIBLE
        return self.is_announced and (topic == self.topic or not hides)

    @property
    def effective_status(self) -> EntryStatus:
        """What the device shows: its status, or away while it is idle."""
        idle = self.idle and self.status == EntryStatus.ONLINE
        return EntryStatus.AWAY if idle else self.status

    def row(self, topic: Topic, holder: NodeId) -> Row:
        """The entry as an unstamped row."""
        held = self.entries[topic]
        value = EntryValue(held.since, self.device, held.meta)
        return Row(
            key=(topic, self.user, self.session),
            stamp=_NO_STAMP,
            origin=_NO_ORIGIN,
            epoch=held.epoch,
            status=pack_status(
                self.effective_status,
                choice=self.intent,
                unsure=self.announcement is not Announcement.SURE,
            ),
            holder=holder,
            value=encode_value(value),
        )

    def end_row(self, topic: Topic, holder: NodeId, reason: LeaveReason) -> Row:
        """The end of the entry as an unstamped row."""
        return Row(
            key=(topic, self.user, self.session),
            stamp=_NO_STAMP,
            origin=_NO_ORIGIN,
            epoch=self.entries[topic].epoch,
            status=0,
            holder=holder,
            value=encode_value(EndValue(reason, unsure=self.announcement is not Announcement.SURE)),
        )

    def hiding_row(self, topic: Topic, holder: NodeId) -> Row:
        """The end of an entry that the session keeps until its user is visible again."""
        row, held = self.end_row(topic, holder, LeaveReason.LEFT), self.entries[topic]
        held.epoch = refuting_epoch(held.epoch, superseded_by=held.epoch)
        return row

    def rooms(self) -> Iterator[Topic]:
        """The rooms it is in."""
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
    """What a client is told when its session stands."""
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
