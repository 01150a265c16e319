"""Assembles the explanation of a user's status from a gateway's view and the seats' reports.

The status and its rule come from `fold_user`, through `Standing`. This module decides no status: it
adds what only the holders of the sessions have, and merges the rings into one history.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import zip_longest
from typing import Final

import msgspec

from presence_actors.core.client_entries import entry_ref
from presence_actors.core.explanation import (
    EntryState,
    ExplainedEntry,
    Explanation,
    HeldSession,
    SeatHistory,
    SeatReport,
    Standing,
    StatusRule,
    StoredEntry,
    Transition,
)
from presence_actors.core.ids import NodeName, name_of, user_topic, zone_of
from presence_actors.core.limits import TRANSITIONS_SHOWN_MAX
from presence_actors.core.transitions import Cause, Recorded, describe
from presence_actors.core.vocabulary import UserStatus

__all__ = ["explain"]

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
    StatusRule.IDLE: "no reachable device has been used for auto_away_ms",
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
    starts = [report.since for report in answered.values()]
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
        transitions=[_transition(standing, one) for one in history[-TRANSITIONS_SHOWN_MAX:]],
        reaches_back_to=min(starts, default=None),
        complete_since=max(starts, default=None),
        rings=[SeatHistory(name, one.since, one.is_full) for name, one in answered.items()],
        unanswered=sorted(name for name in reports if name not in answered),
        awaits_clients_until=standing.awaits_clients_until,
    )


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


# Entries.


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
    )


def _ref_of(standing: Standing, session: str) -> str:
    user = standing.shown.user
    return entry_ref((user_topic(standing.namespace, user), user, session))


# The history.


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
    )
