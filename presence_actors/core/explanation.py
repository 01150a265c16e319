"""Explains a user's status, from a gateway's view and the seats' reports.

The status and its rule come from `fold_user`, through `Standing`. This module decides no status:
it adds what only the holders of the sessions have, and merges the rings into one history.
"""

import enum
from collections.abc import Iterator, Mapping
from itertools import chain, zip_longest
from typing import Final

import msgspec

from presence_actors.core.attempts import Refusal, Webhook, newest
from presence_actors.core.entries import Activities, IntentStatus, Meta, entry_ref
from presence_actors.core.ids import NodeId, NodeName, UserId, name_of, user_topic, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    RECENT_PER_USER_MAX,
    TRANSITIONS_SHOWN_MAX,
    TRIGGERS_EXPLAINED_MAX,
)
from presence_actors.core.trigger_views import ExplainedTrigger, Wait
from presence_actors.core.vocabulary import StatusFrame, UserStatus

# --- transitions, as gateways and workers record them ---------------------------------------------


class Cause(enum.StrEnum):
    """The reason for a transition."""

    CONNECTED = "connected"
    RESUMED = "resumed"
    MOVED = "moved"
    REFUSED = "refused"
    TOKEN_REFUSED = "token_refused"  # noqa: S105  # a name
    STATUS_SET = "status_set"
    IDLE = "idle"
    ACTIVE = "active"
    CONNECTION_LOST = "connection_lost"
    LEASE_EXPIRED = "lease_expired"
    DRAINED = "drained"
    CLOSED = "closed"
    AWAITED = "awaited"
    GRACE_OVER = "grace_over"
    HTTP_LEASE_EXPIRED = "http_lease_expired"
    LINGERING = "lingering"
    BYE = "bye"
    KICKED = "kicked"
    REVOKED = "revoked"
    ENDED = "ended"
    UNREACHABLE = "unreachable"
    GATEWAY_LOST = "gateway_lost"
    RETIRED = "retired"
    INTENT_SET = "intent_set"
    INTENT_CLEARED = "intent_cleared"
    INTENT_EXPIRED = "intent_expired"
    ROOM_JOINED = "room_joined"
    ROOM_LEFT = "room_left"
    ROOM_NOT_RESTATED = "room_not_restated"
    ROOM_FORBIDDEN = "room_forbidden"
    ROOMS_ENDED = "rooms_ended"
    WEBHOOK_SENT = "webhook_sent"
    WEBHOOK_DONE = "webhook_done"


_TEXTS: Final[dict[str, str]] = {
    Cause.CONNECTED: "connected",
    Cause.RESUMED: "resumed the session",
    Cause.MOVED: "resumed at another gateway, coming from {}",
    Cause.REFUSED: "the gateway refused a connection: {}",
    Cause.TOKEN_REFUSED: "the gateway refused a connection with a revoked token",
    Cause.STATUS_SET: "the device's status became {}",
    Cause.IDLE: "idle: no activity for auto_away_ms, so the device is away",
    Cause.ACTIVE: "active again, so the device is online",
    Cause.CONNECTION_LOST: "connection lost; the grace period began",
    Cause.LEASE_EXPIRED: "lease expired without a heartbeat; the grace period began",
    Cause.DRAINED: "the gateway drained and sent the client elsewhere; the grace period began",
    Cause.CLOSED: "the gateway closed the connection ({}); the grace period began",
    Cause.AWAITED: "grace period over during a silence or an overload; the session is unreachable",
    Cause.GRACE_OVER: "grace period over; the session ended",
    Cause.HTTP_LEASE_EXPIRED: "no HTTP request within the lease; the session ended",
    Cause.LINGERING: "the page was left; the session waits for a reload",
    Cause.BYE: "signed off",
    Cause.KICKED: "kicked by an app server",
    Cause.REVOKED: "the token was revoked; the session ended",
    Cause.ENDED: "the session ended with the reason {}",
    Cause.UNREACHABLE: "last contact with the entry's client, gateway or replica",
    Cause.GATEWAY_LOST: "gateway lost and the client did not resume; a replica ended the session",
    Cause.RETIRED: "the gateway's zone was retired; a replica ended the session",
    Cause.INTENT_SET: "intent set to {}",
    Cause.INTENT_CLEARED: "intent set without a status, so the devices decide",
    Cause.INTENT_EXPIRED: "the intent {} expired",
    Cause.ROOM_JOINED: "joined {}",
    Cause.ROOM_LEFT: "left {}",
    Cause.ROOM_NOT_RESTATED: "left {}: no page or connection joined it again in time",
    Cause.ROOM_FORBIDDEN: "lost {}: the permission expired or was revoked",
    Cause.ROOMS_ENDED: "the end of the session took it out of {}",
    Cause.WEBHOOK_SENT: "webhook sent: {}",
    Cause.WEBHOOK_DONE: "webhook accepted: {}",
}


class Recorded(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One transition, as a ring stores it and as seats exchange it."""

    at: WallMs
    #: A `Cause`. It is a string, because a newer release at another seat may have more causes.
    cause: str
    #: Empty for an intent, a webhook and a refused connection.
    session: str = ""
    device: str = ""
    #: The incarnation of the gateway; empty for an intent and a webhook.
    gateway: str = ""
    #: The variable part of the cause's text.
    detail: str = ""
    #: When an intent expires.
    until: WallMs | None = None
    #: Whether a worker derived this from a row of `gateway`, which has a more exact record.
    is_derived: bool = False
    #: The device's status afterwards.
    status: str = ""


def describe(recorded: Recorded) -> str:
    """Return a transition in words.

    >>> describe(Recorded(WallMs(0), Cause.INTENT_SET, detail="dnd"))
    'intent set to dnd'
    """
    text = _TEXTS.get(recorded.cause)
    return recorded.cause if text is None else text.format(recorded.detail)


# --- the explanation and its parts ----------------------------------------------------------------


class StatusRule(enum.StrEnum):
    """The rule that decides a user's status."""

    # The rules of `core.shared.user_status`.
    #: She has blocked this watcher.
    BLOCKED = "blocked"
    #: She is hidden from all.
    INVISIBLE = "invisible"
    #: Her intent decides.
    INTENT = "intent"
    #: The strongest status of her devices decides.
    DEVICE = "device"
    #: The servers of her sessions are out of contact.
    UNREACHABLE = "unreachable"
    #: The servers are starting, or lack her data.
    NOT_SYNCED = "not_synced"
    #: She has no session.
    NO_ENTRY = "no_entry"
    # Special cases of `DEVICE`, which only the devices' gateways can tell apart.
    #: Her device is idle, and so shows `away`.
    IDLE = "idle"
    #: Her device has lost its connection, and may still resume.
    GRACE = "grace"
    #: Her device has lost its gateway, and may still resume.
    GATEWAY_GRACE = "gateway_grace"
    # Special cases of `NO_ENTRY`.
    #: She has no session, and her tokens are revoked.
    REVOKED = "revoked"
    #: She has no session, and has been forgotten.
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


class ExplainedActivity(msgspec.Struct, frozen=True):
    """A running activity that an app server has set."""

    name: str
    data: Meta
    until: WallMs
    #: Whether it also shows while the user is `offline`.
    offline: bool
    is_shown: bool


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
    activities: Activities = {}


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
    activities: list[ExplainedActivity] = []

    @property
    def may_be_unseen(self) -> bool:
        """Whether her rooms may not show her, because she is invisible or out of contact."""
        intent = self.intent
        is_hidden = intent and intent.status == IntentStatus.INVISIBLE and not intent.is_expired
        return bool(is_hidden) or self.rule in (StatusRule.UNREACHABLE, StatusRule.NOT_SYNCED)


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
    profile: Meta = {}
    room_profiles: dict[str, Meta] = {}
    visible_in: list[str] = []


class SeatReport(msgspec.Struct, frozen=True, kw_only=True):
    """The answer of a gateway or a worker about one user. A new field needs a default."""

    node: NodeId
    #: The ring has every transition from this time on.
    since: WallMs
    is_full: bool
    transitions: list[Recorded]
    sessions: list[HeldSession] = []
    triggers: list[ExplainedTrigger] = []
    refusals: list[Refusal] = []
    webhooks: list[Webhook] = []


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
    activities: Activities = {}
    #: The token's profile, and that in each room where a permit changes it. Both from the gateway.
    profile: Meta = {}
    room_profiles: dict[str, Meta] = {}
    #: Those of `rooms` that show this device even while its user is invisible.
    visible_in: list[str] = []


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
    #: The device's own status afterwards, if it is recorded.
    status: str | None = None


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
    #: How far back `transitions` reaches, and from when it lacks none; null if no seat answered.
    reaches_back_to: WallMs | None
    complete_since: WallMs | None
    rings: list[SeatHistory]
    #: The gateways and workers of the zone that did not answer.
    unanswered: list[NodeName]
    #: Until when the clients from before a restart of the cluster may return; null afterwards.
    awaits_clients_until: WallMs | None = None
    #: From app servers. Those of devices are in `entries`.
    activities: list[ExplainedActivity] = []
    #: Whether older transitions are recorded than those that are listed.
    has_older: bool = False
    #: Her armed triggers and those of the last hour, oldest first, and whether older ones exist.
    triggers: list[ExplainedTrigger] = []
    has_older_triggers: bool = False
    #: Her latest refusals in this zone, and the latest webhooks about her, newest first.
    refusals: list[Refusal] = []
    webhooks: list[Webhook] = []


# --- assembling it --------------------------------------------------------------------------------

#: {seat: its report, or None if it did not answer}.
Reports = Mapping[NodeName, SeatReport | None]

_BECAUSE: Final = {
    StatusRule.BLOCKED: "a block hides the user from this watcher, and looks like signing off",
    StatusRule.INVISIBLE: "the intent is invisible, which looks like signing off",
    StatusRule.INTENT: "the user's intent overrides the statuses of the devices",
    StatusRule.DEVICE: "the strongest reachable device decides: dnd over online over away",
    StatusRule.UNREACHABLE: "the gateway or the replica of every entry is out of contact",
    StatusRule.NOT_SYNCED: "this gateway has no synced data yet, or has lost its replicas",
    StatusRule.NO_ENTRY: "the user has no session",
    StatusRule.IDLE: "each reachable device is dormant, or has not been used for auto_away_ms",
    StatusRule.GRACE: "the connection is lost, but the session stays until its grace period ends",
    StatusRule.GATEWAY_GRACE: "the session's gateway has restarted or does not answer, and the "
    "entry stays while the client may resume",
    StatusRule.REVOKED: "the user has no session, and the last token was revoked",
    StatusRule.FORGOTTEN: "the user was forgotten, and has had no session since",
}
_RESTARTED: Final = "the cluster has restarted, and the user's devices may still reconnect"
_GATEWAY_GONE: Final = (EntryState.GATEWAY_SILENT, EntryState.GATEWAY_RESTARTED)
_ARRIVALS: Final = (Cause.CONNECTED, Cause.RESUMED)


def explain(standing: Standing, reports: Reports) -> Explanation:
    """Return the explanation of a user's status."""
    answered = {name: report for name, report in sorted(reports.items()) if report is not None}
    entries = [
        *(_stored_entry(standing, entry, reports) for entry in standing.entries),
        *_unreplicated_entries(standing, answered),
    ]
    history = _history(standing, answered)
    rule = _special_case(standing, entries, history)
    is_awaited = rule is StatusRule.NOT_SYNCED and standing.awaits_clients_until is not None
    shown, triggers = history[-TRANSITIONS_SHOWN_MAX:], _triggers(answered)
    cut_at = shown[0].at if len(shown) < len(history) else WallMs(0)
    starts = [max(report.since, cut_at) for report in answered.values()]
    return Explanation(
        user=standing.shown.user,
        namespace=standing.namespace,
        watcher=standing.watcher,
        gateway=standing.gateway,
        at=standing.at,
        shown=standing.shown,
        rule=rule,
        because=_RESTARTED if is_awaited else _BECAUSE[rule],
        entries=sorted(entries, key=lambda entry: (entry.since, entry.ref)),
        intent=standing.intent,
        restrictions=standing.restrictions,
        silent=standing.silent,
        transitions=[_transition(standing, one) for one in shown],
        reaches_back_to=min(starts, default=None),
        complete_since=max(starts, default=None),
        rings=[SeatHistory(name, one.since, one.is_full) for name, one in answered.items()],
        unanswered=sorted(name for name in reports if name not in answered),
        awaits_clients_until=standing.awaits_clients_until,
        activities=standing.activities,
        has_older=len(shown) < len(history),
        triggers=triggers[-TRIGGERS_EXPLAINED_MAX:],
        has_older_triggers=len(triggers) > TRIGGERS_EXPLAINED_MAX,
        refusals=newest(chain(*(one.refusals for one in answered.values())), RECENT_PER_USER_MAX),
        webhooks=newest(chain(*(one.webhooks for one in answered.values())), RECENT_PER_USER_MAX),
    )


def _triggers(answered: Mapping[NodeName, SeatReport]) -> list[ExplainedTrigger]:
    """Return each trigger once, oldest first, from the replica that knows most of it."""
    found = sorted(
        (one for report in answered.values() for one in report.triggers),
        key=lambda one: (one.set_at, one.outcome is not None, one.waits_for != Wait.SENDER),
    )
    return [*{(one.id, one.room, one.is_back): one for one in found}.values()]


def _special_case(
    standing: Standing, entries: list[ExplainedEntry], history: list[Recorded]
) -> StatusRule:
    """Return the special case of the standing's rule that applies, or else that rule."""
    if standing.rule is StatusRule.DEVICE:
        deciding = [entry for entry in entries if entry.decides]
        if all(entry.state is EntryState.GRACE for entry in deciding):
            return StatusRule.GRACE
        if all(entry.state in _GATEWAY_GONE for entry in deciding):
            return StatusRule.GATEWAY_GRACE
        if standing.shown.status is UserStatus.AWAY and all(entry.is_idle for entry in deciding):
            return StatusRule.IDLE
    if standing.rule is StatusRule.NO_ENTRY:
        of_devices = [one for one in history if one.gateway]
        if of_devices and of_devices[-1].cause in (Cause.REVOKED, Cause.TOKEN_REFUSED):
            return StatusRule.REVOKED
        if standing.restrictions.forgotten_at and not (of_devices or standing.shown.last_seen):
            return StatusRule.FORGOTTEN
    return standing.rule


# --- its entries ----------------------------------------------------------------------------------


def _stored_entry(standing: Standing, stored: StoredEntry, reports: Reports) -> ExplainedEntry:
    gateway = name_of(stored.holder)
    report = reports.get(gateway)
    if report is None:
        is_ours = zone_of(gateway) == zone_of(standing.gateway)
        state = EntryState.GATEWAY_SILENT if is_ours else EntryState.OTHER_ZONE
    else:
        state = EntryState.ENDING if report.node == stored.holder else EntryState.GATEWAY_RESTARTED
    entry = ExplainedEntry(
        ref=_ref_of(standing, stored.session),
        device=stored.device,
        status=stored.status,
        since=stored.since,
        gateway=gateway,
        state=state,
        decides=stored.decides,
        unreachable_since=stored.unreachable_since,
        activities=stored.activities,
    )
    for held in report.sessions if report is not None and report.node == stored.holder else ():
        if held.session == stored.session:
            return _with_details(entry, held)
    return entry


def _unreplicated_entries(
    standing: Standing, answered: Mapping[NodeName, SeatReport]
) -> Iterator[ExplainedEntry]:
    stored = {(entry.holder, entry.session) for entry in standing.entries}
    for name, report in answered.items():
        for held in report.sessions:
            if (report.node, held.session) not in stored and held.state is not EntryState.ENDING:
                entry = ExplainedEntry(
                    ref=_ref_of(standing, held.session),
                    device=held.device,
                    status=held.status,
                    since=held.since,
                    gateway=name,
                    state=held.state,
                    is_replicated=False,
                )
                yield _with_details(entry, held)


def _with_details(entry: ExplainedEntry, held: HeldSession) -> ExplainedEntry:
    return msgspec.structs.replace(
        entry,
        state=held.state,
        last_heard=held.last_heard,
        ends=held.ends,
        is_idle=held.is_idle,
        rooms=held.rooms,
        profile=held.profile,
        room_profiles=held.room_profiles,
        visible_in=held.visible_in,
    )


def _ref_of(standing: Standing, session: str) -> str:
    user = standing.shown.user
    return entry_ref((user_topic(standing.namespace, user), user, session))


# --- its history ----------------------------------------------------------------------------------


def _history(standing: Standing, answered: Mapping[NodeName, SeatReport]) -> list[Recorded]:
    """Merge the rings, oldest first.

    A worker's copy of a gateway's transition counts only if the gateway cannot supply its own.
    """
    complete_since: dict[str, int] = {report.node: report.since for report in answered.values()}
    merged: dict[tuple[int, str, str], Recorded] = {}
    for report in answered.values():
        for index, one in enumerate(report.transitions):
            if not one.is_derived or one.at < complete_since.get(one.gateway, one.at + 1):
                # Replicas record the same row with the same time. A gateway's records all differ.
                is_own = one.gateway == report.node
                source = f"{report.node}/{index}" if is_own else one.detail
                merged.setdefault((one.at, one.session, source), one)
    for one in _from_rows(standing):
        merged.setdefault((one.at, one.session, one.detail), one)
    recorded = sorted(merged.values(), key=lambda one: one.at)
    return sorted([*_with_moves(recorded), *_expiries(standing, recorded)], key=lambda one: one.at)


def _from_rows(standing: Standing) -> Iterator[Recorded]:
    """Yield the transitions that the current rows prove, even if no ring has them."""
    if (intent := standing.intent) is not None:
        cause = Cause.INTENT_SET if intent.status else Cause.INTENT_CLEARED
        yield Recorded(intent.made, cause, detail=intent.status, until=intent.until)
    for entry in standing.entries:
        if (since := entry.unreachable_since) is not None:
            yield Recorded(since, Cause.UNREACHABLE, entry.session, entry.device, entry.holder)


def _with_moves(recorded: list[Recorded]) -> Iterator[Recorded]:
    """Yield the transitions, with `MOVED` for a resume at another gateway than the last one."""
    gateways: dict[str, NodeName] = {}
    for one in recorded:
        gateway = name_of(one.gateway)
        previous = gateways.setdefault(one.session, gateway)
        if one.cause in _ARRIVALS:
            gateways[one.session] = gateway
        if one.cause == Cause.RESUMED and previous != gateway:
            yield msgspec.structs.replace(one, cause=Cause.MOVED, detail=previous)
        else:
            yield one


def _expiries(standing: Standing, recorded: list[Recorded]) -> Iterator[Recorded]:
    """Yield the expiries of intents. No process records them, since they change no row."""
    intents = [one for one in recorded if one.cause in (Cause.INTENT_SET, Cause.INTENT_CLEARED)]
    for intent, following in zip_longest(intents, intents[1:]):
        replaced_at = standing.at if following is None else min(standing.at, following.at)
        if intent.detail and intent.until is not None and intent.until <= replaced_at:
            yield Recorded(max(intent.at, intent.until), Cause.INTENT_EXPIRED, detail=intent.detail)


def _transition(standing: Standing, recorded: Recorded) -> Transition:
    return Transition(
        at=recorded.at,
        reason=recorded.cause,
        text=describe(recorded),
        ref=_ref_of(standing, recorded.session) if recorded.session else None,
        device=recorded.device or None,
        gateway=name_of(recorded.gateway) or None,
        until=recorded.until,
        status=recorded.status or None,
    )
