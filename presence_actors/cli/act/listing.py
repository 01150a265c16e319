"""Lays out long lists. It does not import the client, which `presence who` does not need."""

import json
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec
from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.segment import Segment
from rich.style import Style

from presence_actors.cli.output import clean, table
from presence_actors.core.vocabulary import Entry

_GAP: Final = "  "
_HEAD: Final = Style(bold=True)


class Listing:
    """A table without lines. Rich is slow for each row, so it gets only the tables that wrap."""

    def __init__(self, head: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
        self._lines = [head, *([*map(clean, row)] for row in rows)]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        widths = [max(map(cell_len, column)) for column in zip(*self._lines, strict=True)]
        if sum(widths) + len(_GAP) * (len(widths) - 1) > options.max_width:
            wrapping = table(None, *self._lines[0])
            wrapping.box, wrapping.pad_edge, wrapping.header_style = None, False, _HEAD
            for row in self._lines[1:]:
                wrapping.add_row(*row)
            yield wrapping
            return
        for number, line in enumerate(self._lines):
            cells = zip(line, widths, strict=True)
            text = _GAP.join(cell + " " * (width - cell_len(cell)) for cell, width in cells)
            yield Segment(text, None if number else _HEAD)
            yield Segment.line()


def clock(wall_ms: int | None) -> str:
    """Format a timestamp in local time, with the date unless it is today."""
    if wall_ms is None:
        return ""
    then = time.localtime(wall_ms / 1000)
    today = time.strftime("%F") == time.strftime("%F", then)
    return time.strftime("%T" if today else "%F %T", then)


def entries_table(entries: Iterable[Entry], unreachable: Iterable[str] = ()) -> Listing:
    """Return a table of the devices in a room."""
    unreachable_refs = set(unreachable)
    entries = sorted(entries, key=lambda entry: (entry.key, entry.since, entry.ref))
    has_profiles = any(entry.profile for entry in entries)
    rows = (
        [
            entry.key,
            "unreachable" if entry.ref in unreachable_refs else entry.shown,
            entry.device,
            clock(entry.since),
            format_meta(entry.meta),
            *[format_meta(entry.profile or {})] * has_profiles,
        ]
        for entry in entries
    )
    return Listing(["user", "status", "device", "since", "meta", *["profile"] * has_profiles], rows)


def format_meta(meta: Mapping[str, object]) -> str:
    """Return the fields as JSON, or nothing if there are none."""
    return json.dumps(msgspec.to_builtins(meta), ensure_ascii=False) if meta else ""
