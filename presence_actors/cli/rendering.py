"""Formats the lines and tables that `presence watch`, `join` and `who` print."""

import json
import time
from collections.abc import Iterable, Mapping

import msgspec
from rich.table import Table

from presence_actors.cli.terminal import clean, table
from presence_actors.client import (
    Connected,
    Count,
    Ended,
    Event,
    Interrupted,
    Join,
    Lagging,
    Leave,
    Refused,
    Snapshot,
    Status,
    Update,
    View,
)
from presence_actors.core.values import Meta
from presence_actors.core.vocabulary import Entry

__all__ = ["clock", "entries_table", "event_fields", "line_of", "statuses_table"]


def clock(wall_ms: int | None) -> str:
    """Format a timestamp in local time, with the date unless it is today."""
    if wall_ms is None:
        return ""
    then = time.localtime(wall_ms / 1000)
    today = time.strftime("%F") == time.strftime("%F", then)
    return time.strftime("%T" if today else "%F %T", then)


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
        case Snapshot() | Ended():
            return None


def event_fields(event: Event) -> dict[str, object]:
    """Return an event's kind, such as `status`, and its fields, for JSON output."""
    derived = {"certain": event.certain} if isinstance(event, Status) else {}
    return {"event": type(event).__name__.lower(), **msgspec.structs.asdict(event), **derived}


def statuses_table(statuses: Mapping[str, Status]) -> Table:
    """Return a table of users and their statuses."""
    result = _table("user", "status", "devices", "since", "")
    for user, status in statuses.items():
        parts = _status_parts(status)
        result.add_row(
            clean(user),
            parts[0],
            clean(", ".join(status.devices)),
            clock(status.since),
            clean("  ".join(parts[1:])),
        )
    return result


def entries_table(entries: Iterable[Entry], unreachable: Iterable[str] = ()) -> Table:
    """Return a table of the devices in a room."""
    unreachable_refs = set(unreachable)
    result = _table("user", "status", "device", "since", "meta")
    for entry in sorted(entries, key=lambda entry: (entry.key, entry.since, entry.ref)):
        result.add_row(
            clean(entry.key),
            "unreachable" if entry.ref in unreachable_refs else entry.shown,
            clean(entry.device),
            clock(entry.since),
            clean(_format_meta(entry.meta)),
        )
    return result


def _table(*columns: str) -> Table:
    result = table(None, *columns)
    result.box, result.pad_edge, result.header_style = None, False, "bold"
    return result


def _format_entry(entry: Entry) -> str:
    return clean(
        f"{entry.key} ({entry.device}) is {entry.shown}  {_format_meta(entry.meta)}".rstrip()
    )


def _format_meta(meta: Meta) -> str:
    return json.dumps(msgspec.to_builtins(meta), ensure_ascii=False) if meta else ""


def _status_parts(status: Status) -> list[str]:
    parts = [status.status.value]
    parts.extend([f'{status.emoji} "{status.text}"'.strip()] if status.text else [])
    parts.extend([status.emoji] if status.emoji and not status.text else [])
    parts.extend([f"uncertain, as of {clock(status.as_of)}"] if status.as_of is not None else [])
    if status.last_seen is not None and not status.devices:
        parts.append(f"last seen {clock(status.last_seen)}")
    return parts
