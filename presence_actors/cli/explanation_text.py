"""Formats the explanation of a user's status for a terminal."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.cli.rendering import clock
from presence_actors.cli.terminal import clean
from presence_actors.core.explanation import EntryState, ExplainedEntry, Explanation, Transition
from presence_actors.core.ids import zone_of

__all__ = ["lines_of"]

#: The characters of a ref that tell the sessions of one user apart in the history.
_REF_CHARACTERS: Final = 6


def lines_of(explanation: Explanation) -> list[str]:
    """Return the lines to print: the verdict, the sessions, the transitions and the reach."""
    entries, transitions = explanation.entries, explanation.transitions
    lines = [
        *_verdict(explanation),
        "",
        "Sessions:" if entries else "Sessions: none",
        *(line for entry in entries for line in _entry(entry, explanation.at)),
        "",
        "Transitions, oldest first:" if transitions else "Transitions: none recorded",
        *_aligned([_transition(one) for one in transitions]),
        "",
        *_reach(explanation),
    ]
    return [clean(line) for line in lines]


def _verdict(explanation: Explanation) -> Iterator[str]:
    shown, intent, rules = explanation.shown, explanation.intent, explanation.restrictions
    audience = "" if explanation.watcher is None else f" to {explanation.watcher}"
    yield f"{explanation.user} shows as {shown.status}{audience}: {explanation.because}."
    yield (
        f"Rule {explanation.rule}, in the namespace {explanation.namespace}, "
        f"according to {explanation.gateway} at {clock(explanation.at)}."
    )
    if (until := explanation.awaits_clients_until) is not None:
        yield f"Waiting until {clock(until)} for the clients from before the restart."
    if shown.last_seen is not None:
        reason = f" ({shown.reason})" if shown.reason else ""
        yield f"Shown as last seen at {clock(shown.last_seen)}{reason}."
    if intent is not None and intent.status:
        verb = "expired at" if intent.is_expired else "until"
        end = "without an expiry" if intent.until is None else f"{verb} {clock(intent.until)}"
        yield f"Intent: {intent.status}, set at {clock(intent.made)}, {end}."
    if rules.hidden_from and explanation.watcher is None:
        watchers = "1 watcher" if rules.hidden_from == 1 else f"{rules.hidden_from} watchers"
        yield f"Hidden from {watchers}; add --as WATCHER for what one of them sees."
    if not rules.shares_last_seen:
        yield "The last-seen time is private."
    if rules.revoked_up_to is not None:
        yield f"Tokens issued up to {clock(rules.revoked_up_to)} are revoked."
    if rules.forgotten_at is not None:
        yield f"Forgotten at {clock(rules.forgotten_at)}, with all earlier transitions."
    if explanation.silent:
        yield f"No contact with {', '.join(explanation.silent)}; sessions there may be missing."


def _entry(entry: ExplainedEntry, now: int) -> Iterator[str]:
    status = f"{entry.status} (idle)" if entry.is_idle else entry.status
    mark = ", decides" if entry.decides else ""
    yield f"  {entry.device} {entry.ref} at {entry.gateway}: {status}{mark}"
    facts = [_state(entry), f"began {clock(entry.since)}"]
    if entry.last_heard is not None:
        age_s = max(0, now - entry.last_heard) // 1_000
        facts.append(f"last heard {clock(entry.last_heard)} ({age_s} s ago)")
    if entry.unreachable_since is not None:
        facts.append(f"unreachable since {clock(entry.unreachable_since)}")
    if not entry.is_replicated:
        facts.append("not at the replica yet, so watchers lack it")
    yield f"    {'; '.join(facts)}"
    if entry.rooms:
        yield f"    in {', '.join(entry.rooms)}"


def _state(entry: ExplainedEntry) -> str:
    return {
        EntryState.CONNECTED: "connected",
        EntryState.HTTP: f"HTTP session with a lease until {clock(entry.ends)}",
        EntryState.GRACE: f"disconnected, grace period until {clock(entry.ends)}",
        EntryState.ENDING: "the gateway has ended the session or given it up",
        EntryState.GATEWAY_SILENT: "the gateway does not answer",
        EntryState.GATEWAY_RESTARTED: "the gateway has restarted since",
        EntryState.OTHER_ZONE: f"ask zone {zone_of(entry.gateway)} for last heard and rooms",
    }[entry.state]


def _transition(transition: Transition) -> tuple[str, ...]:
    ref = (transition.ref or "")[:_REF_CHARACTERS]
    until = "" if transition.until is None else f" until {clock(transition.until)}"
    session = f"{transition.device or ''} {ref}"
    return clock(transition.at), session, transition.gateway or "", transition.text + until


def _aligned(rows: list[tuple[str, ...]]) -> Iterator[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  " + "  ".join(map(str.ljust, row, widths)).rstrip()


def _reach(explanation: Explanation) -> Iterator[str]:
    if explanation.reaches_back_to is not None:
        yield f"The history reaches back to {clock(explanation.reaches_back_to)}."
    names: dict[str, list[str]] = {}
    for ring in sorted(explanation.rings, key=lambda ring: ring.since):
        reason = "earlier ones are overwritten" if ring.is_full else "when the process started"
        names.setdefault(f"transitions since {clock(ring.since)}, {reason}", []).append(ring.name)
    for text, seats in names.items():
        yield f"  {', '.join(sorted(seats))}: {text}"
    if explanation.unanswered:
        yield f"No answer from {', '.join(explanation.unanswered)}; their records are missing."
