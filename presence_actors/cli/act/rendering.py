"""Formats the lines and tables that `presence watch`, `join`, `who` and `explain` print."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from presence_actors.cli.act.listing import Listing, clock, format_meta
from presence_actors.cli.output import clean
from presence_actors.client import (
    Connected,
    Count,
    Ended,
    Event,
    GroupCounts,
    Interrupted,
    Join,
    Lagging,
    Leave,
    Members,
    Message,
    Refused,
    Snapshot,
    Status,
    Typing,
    Update,
    View,
)
from presence_actors.core.attempts import Refusal, Webhook
from presence_actors.core.explanation import EntryState, ExplainedEntry, Explanation, Transition
from presence_actors.core.ids import zone_of
from presence_actors.core.trigger_views import Outcome, Wait, describe_wait
from presence_actors.core.vocabulary import Entry

#: The characters of a ref that tell the sessions of one user apart in the history.
_REF_CHARACTERS: Final = 6
_OUTCOMES: Final[dict[str, str]] = {
    Outcome.ACCEPTED: "fired; the backend accepted it",
}


def line_of(event: Event) -> str | None:  # noqa: PLR0911  # one line for each kind of event
    """Format an event as one line, or return None for events that are not displayed."""
    match event:
        case Join(entry=entry):
            return f"+ {_format_entry(entry)}"
        case Update(entry=entry):
            return f"~ {_format_entry(entry)}"
        case Leave(entry=entry, reason=reason):
            return clean(f"- {entry.key} ({entry.device})  {reason or 'reason unknown'}")
        case View(quality=quality, silent=silent, unreachable=unreachable):
            parts = [f"? the view of {event.topic} is {quality}"]
            parts.extend(["silent: " + ", ".join(silent)] if silent else [])
            word = "entry" if len(unreachable) == 1 else "entries"
            parts.extend([f"{len(unreachable)} {word} unreachable"] if unreachable else [])
            return clean("  ".join(parts))
        case Status():
            return clean(f"  {event.user} is {'  '.join(_status_parts(event))}")
        case Interrupted(reason=reason):
            return clean(f"! the connection is lost ({reason}); reconnecting")
        case Connected(gateway=gateway):
            return clean(f"! connected to {gateway}")
        case Count(topic=topic, users=users, devices=devices):
            return clean(f"  {topic}: {users} users on {devices} devices")
        case Lagging(step=step, behind_ms=behind_ms):
            return clean(f"! too slow to read for {behind_ms} ms: {step}")
        case Refused(topic=topic, message=message):
            return clean(f"! {topic} is no longer granted: {message}")
        case Snapshot() | Message() | Typing() | GroupCounts() | Members() | Ended():
            return None


def event_fields(event: Event) -> dict[str, object]:
    """Return an event's kind, such as `status`, and its fields, for JSON output."""
    derived = {"certain": event.certain} if isinstance(event, Status) else {}
    return {"event": type(event).__name__.lower(), **msgspec.structs.asdict(event), **derived}


def statuses_table(statuses: Mapping[str, Status]) -> Listing:
    """Return a table of users and their statuses."""
    rows = []
    for user, status in statuses.items():
        word, *details = _status_parts(status)
        rows.append(
            [user, word, ", ".join(status.devices), clock(status.since), "  ".join(details)]
        )
    return Listing(["user", "status", "devices", "since", ""], rows)


def _format_entry(entry: Entry) -> str:
    parts = [f"{entry.key} ({entry.device}) is {entry.shown}", format_meta(entry.meta)]
    return clean("  ".join([*filter(None, parts), *_labelled("profile", entry.profile)]))


def _labelled(label: str, fields: Mapping[str, object]) -> list[str]:
    """Return the fields as JSON, whose quotes keep a user's text apart from ours; or nothing."""
    return [f"{label} {format_meta(fields)}"] if fields else []


def _status_parts(status: Status) -> list[str]:
    parts = [status.status.value]
    parts.extend([f'{status.emoji} "{status.text}"'.strip()] if status.text else [])
    parts.extend([status.emoji] if status.emoji and not status.text else [])
    parts.extend([f"uncertain, as of {clock(status.as_of)}"] if status.as_of is not None else [])
    if status.last_seen is not None and not status.devices:
        parts.append(f"last seen {clock(status.last_seen)}")
    if status.idle_devices:
        parts.append(f"idle on {', '.join(status.idle_devices)}")
    return [*parts, *_labelled("activities", status.activities)]


# The explanation of a user's status.


def explanation_lines(explanation: Explanation) -> list[str]:
    """Return the lines to print: from the verdict to the history."""
    entries, transitions = explanation.entries, explanation.transitions
    lines = [
        *_verdict(explanation),
        *_activities(explanation),
        "",
        "Sessions:" if entries else "Sessions: none",
        *(line for entry in entries for line in _entry(entry, explanation.at)),
        "",
        *_triggers(explanation),
        *_section("Refusals, oldest first:", map(_refusal, reversed(explanation.refusals))),
        *_section("Webhooks, oldest first:", map(_webhook, reversed(explanation.webhooks))),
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
    if shown.idle_devices:
        yield f"Shown as idle on {', '.join(shown.idle_devices)}."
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


def _activities(explanation: Explanation) -> Iterator[str]:
    yield from _labelled("Shown with the activities", explanation.shown.activities)
    for one in explanation.activities:
        yield (
            f"Activity of the backend: {format_meta({one.name: one.data})} "
            f"until {clock(one.until)}{', also while offline' if one.offline else ''}; "
            f"{'shown' if one.is_shown else 'not shown'}."
        )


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
    if entry.visible_in:
        yield f"    shown even while invisible in {', '.join(entry.visible_in)}"
    yield from _labelled("    activities", entry.activities)
    yield from _labelled("    profile", entry.profile)
    for room, profile in entry.room_profiles.items():
        yield from _labelled(f"    profile in {room}", profile)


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


def _span(span_ms: int) -> str:
    """Format a duration exactly, such as `3.5 s` or `1 d 12 h`."""
    parts = []
    for unit, unit_ms in (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000)):
        count, span_ms = divmod(span_ms, unit_ms)
        if count:
            parts.append(f"{count} {unit}")
    if span_ms or not parts:
        parts.append(f"{span_ms / 1_000:g} s")
    return " ".join(parts)


def _triggers(explanation: Explanation) -> Iterator[str]:
    if not explanation.triggers:
        return
    yield (
        "Triggers, oldest first"
        + " (older ones are left out)" * explanation.has_older_triggers
        + ":"
    )
    for one in explanation.triggers:
        where = "offline" if one.room is None else f"gone from {one.room}"
        awaited = f"{where} for {_span(one.after_ms)}"
        if one.is_back:
            awaited = "back at a device" if one.room is None else f"back in {one.room}"
        yield f"  {one.id}: {awaited}; set {clock(one.set_at)}"
        facts = [f"waits for {describe_wait(one.waits_for)}"]
        if one.outcome is not None:
            facts = [f"{_OUTCOMES.get(one.outcome, one.outcome)} {clock(one.ended_at)}"]
        if one.reason is not None:
            facts.append(f"left {clock(one.left_at) or 'in a restart'} ({one.reason})")
        elif not one.is_back and one.outcome != Outcome.CANCELLED and one.waits_for != Wait.LEAVE:
            facts.append("not seen there since it was set")
        yield f"    {'; '.join(facts)}"
    yield ""


def _section(title: str, rows: Iterable[tuple[str, ...]]) -> list[str]:
    lines = [*_aligned([*rows])]
    return lines and [title, *lines, ""]


def _refusal(refusal: Refusal) -> tuple[str, ...]:
    request = f"{refusal.request}: " if refusal.request else ""
    repeats = f" ({refusal.count} times since {clock(refusal.first_at)})" * (refusal.count > 1)
    return clock(refusal.at), refusal.gateway, refusal.code, request + refusal.message + repeats


def _webhook(webhook: Webhook) -> tuple[str, ...]:
    what = f"{webhook.status}, number {webhook.number}"
    outcome = "accepted" if webhook.accepted else "failed"
    if webhook.attempts > 1:
        outcome += f" at attempt {webhook.attempts}"
    subject = what if webhook.trigger is None else f"trigger {webhook.trigger}"
    return clock(webhook.at), subject, f"{outcome}; {webhook.answer}"


def _transition(transition: Transition) -> tuple[str, ...]:
    ref = (transition.ref or "")[:_REF_CHARACTERS]
    until = "" if transition.until is None else f" until {clock(transition.until)}"
    session = f"{transition.device or ''} {ref}"
    return clock(transition.at), session, transition.gateway or "", transition.text + until


def _aligned(rows: list[tuple[str, ...]]) -> Iterator[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  " + "  ".join(map(str.ljust, row, widths, strict=False)).rstrip()


def _reach(explanation: Explanation) -> Iterator[str]:
    if explanation.has_older:
        yield f"Transitions before {clock(explanation.reaches_back_to)} are left out."
    elif explanation.reaches_back_to is not None:
        yield f"The history reaches back to {clock(explanation.reaches_back_to)}."
    names: dict[str, list[str]] = {}
    for ring in sorted(explanation.rings, key=lambda ring: ring.since):
        if explanation.has_older and ring.since <= (explanation.reaches_back_to or 0):
            continue
        reason = "earlier ones are overwritten" if ring.is_full else "when the process started"
        names.setdefault(f"transitions since {clock(ring.since)}, {reason}", []).append(ring.name)
    for text, seats in names.items():
        yield f"  {', '.join(sorted(seats))}: {text}"
    if explanation.unanswered:
        yield f"No answer from {', '.join(explanation.unanswered)}; their records are missing."
