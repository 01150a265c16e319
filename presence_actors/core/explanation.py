"""The explanation of a user's status, and the parts from which a gateway assembles it."""

from __future__ import annotations

import enum

import msgspec

from presence_actors.core.ids import NodeId, NodeName, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.transitions import Recorded
from presence_actors.core.vocabulary import StatusFrame

__all__ = [
    "EntryState",
    "ExplainedEntry",
    "ExplainedIntent",
    "Explanation",
    "HeldSession",
    "Restrictions",
    "SeatHistory",
    "SeatReport",
    "Standing",
    "StatusRule",
    "StoredEntry",
    "Transition",
]


class StatusRule(enum.StrEnum):
    """The rule that decides a user's status."""

    # The rules of `core.shared.user_status`.
    BLOCKED = "blocked"
    INVISIBLE = "invisible"
    INTENT = "intent"
    DEVICE = "device"
    UNREACHABLE = "unreachable"
    NOT_SYNCED = "not_synced"
    NO_ENTRY = "no_entry"
    # Special cases of `DEVICE`, which only the devices' gateways can tell apart.
    IDLE = "idle"
    GRACE = "grace"
    GATEWAY_GRACE = "gateway_grace"
    # Special cases of `NO_ENTRY`.
    REVOKED = "revoked"
    FORGOTTEN = "forgotten"


class EntryState(enum.StrEnum):
    """The state of a session at its gateway, or why that is unknown."""

    CONNECTED = "connected"
    HTTP = "http"
    GRACE = "grace"
    #: The gateway has ended or given up the session, and the replica has yet to show that.
    ENDING = "ending"
    GATEWAY_SILENT = "gateway_silent"
    GATEWAY_RESTARTED = "gateway_restarted"
    OTHER_ZONE = "other_zone"


class ExplainedIntent(msgspec.Struct, frozen=True):
    """The last intent of a user, which may have expired."""

    status: str
    text: str
    emoji: str
    made: WallMs
    until: WallMs | None
    is_expired: bool


class Restrictions(msgspec.Struct, frozen=True):
    """The stored rules about a user."""

    #: The number of watchers from which the user is hidden.
    hidden_from: int = 0
    shares_last_seen: bool = True
    #: Tokens that were issued up to this time are refused.
    revoked_up_to: WallMs | None = None
    forgotten_at: WallMs | None = None


class StoredEntry(msgspec.Struct, frozen=True):
    """A live entry in a user's topic."""

    session: str
    holder: NodeId
    device: str
    status: str
    since: WallMs
    unreachable_since: WallMs | None
    #: Whether the status comes from this entry.
    decides: bool


class Standing(msgspec.Struct, frozen=True, kw_only=True):
    """A user's status at one gateway, with the rule and the rows behind it."""

    namespace: str
    watcher: UserId | None
    gateway: NodeName
    at: WallMs
    shown: StatusFrame
    rule: StatusRule
    entries: list[StoredEntry]
    intent: ExplainedIntent | None
    restrictions: Restrictions
    silent: list[str]
    awaits_clients_until: WallMs | None = None


class HeldSession(msgspec.Struct, frozen=True, kw_only=True):
    """A session as its gateway has it."""

    session: str
    device: str
    status: str
    since: WallMs
    state: EntryState
    last_heard: WallMs
    #: When the grace period or the HTTP lease ends.
    ends: WallMs | None
    is_idle: bool
    rooms: list[str]


class SeatReport(msgspec.Struct, frozen=True, kw_only=True):
    """The answer of a gateway or a worker about one user. A new field needs a default."""

    node: NodeId
    #: The ring has every transition from this time on.
    since: WallMs
    is_full: bool
    transitions: list[Recorded]
    sessions: list[HeldSession] = []


class ExplainedEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One session of the user. Only its gateway has `last_heard`, `ends`, `is_idle` and `rooms`."""

    #: The id of the entry in the user's topic, with which an app server can kick the session.
    ref: str
    device: str
    status: str
    since: WallMs
    gateway: NodeName
    state: EntryState
    #: Whether the status comes from this entry.
    decides: bool = False
    #: False for a session that its gateway holds, but the answering gateway's replica lacks.
    is_replicated: bool = True
    unreachable_since: WallMs | None = None
    #: When the client's last frame or HTTP request arrived.
    last_heard: WallMs | None = None
    #: When the grace period or the HTTP lease ends.
    ends: WallMs | None = None
    is_idle: bool | None = None
    rooms: list[str] | None = None


class Transition(msgspec.Struct, frozen=True, kw_only=True):
    """One change of a session or of the intent, with its reason as a name and in words."""

    at: WallMs
    reason: str
    text: str
    ref: str | None
    device: str | None
    gateway: NodeName | None
    #: When the intent that was set expires.
    until: WallMs | None


class SeatHistory(msgspec.Struct, frozen=True):
    """How far back the ring of one gateway or worker reaches."""

    name: NodeName
    since: WallMs
    #: True if older transitions were overwritten; false if the process started at `since`.
    is_full: bool


class Explanation(msgspec.Struct, frozen=True, kw_only=True):
    """Why a user has the status that watchers see. Times are in milliseconds since 1970."""

    user: UserId
    namespace: str
    watcher: UserId | None
    #: The gateway that answers, and its time.
    gateway: NodeName
    at: WallMs
    shown: StatusFrame
    rule: StatusRule
    #: The rule in words.
    because: str
    entries: list[ExplainedEntry]
    intent: ExplainedIntent | None
    restrictions: Restrictions
    #: The zones and workers with which the user's replica has no contact.
    silent: list[str]
    #: The latest transitions, oldest first.
    transitions: list[Transition]
    #: How far back the oldest ring reaches, and how far all rings do; null if no seat answered.
    reaches_back_to: WallMs | None
    complete_since: WallMs | None
    rings: list[SeatHistory]
    #: The gateways and workers of the zone that did not answer.
    unanswered: list[NodeName]
    #: Until when the clients from before a restart of the cluster may return; null afterwards.
    awaits_clients_until: WallMs | None = None
