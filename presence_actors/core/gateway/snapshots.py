"""A whole room, in parts that are no larger than what clients and sockets like."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from crdt import Key, Row
from presence_actors.core.limits import (
    ENTRIES_PER_PART_MAX,
    ENTRIES_SORTED_MAX,
    SERVER_FRAME_BYTES_MAX,
)
from presence_actors.core.vocabulary import Entry, KeyRange, Snap

__all__ = ["is_short", "ranges_max", "snapshot"]

#: What is shown of a row, and how many bytes it has about.
_Sized = tuple[Entry, int]

#: Of an entry beside what it says of itself: names, times, brackets.
_OVERHEAD_BYTES: Final = 150


def snapshot(
    name: str,
    shown: Mapping[Key, Entry],
    rows: Mapping[Key, Row],
    *,
    cursor: str | None,
    keys: KeyRange | None,
) -> list[Snap]:
    """What is shown of a room; of a range of users by their names.

    Args:
        name: Of the room.
        shown: Its entries.
        rows: Where they come from.
        cursor: From where a client that has heard all of it goes on.
        keys: Of which users it is told; None for all.
    """
    entries = [
        (entry, _OVERHEAD_BYTES + len(rows[key].value))
        for key, entry in shown.items()
        if keys is None or entry.key in keys
    ]
    if keys is not None:
        entries.sort(key=lambda sized: (sized[0].key, sized[0].ref))
    parts = [
        part
        for start in range(0, max(1, len(entries)), ENTRIES_PER_PART_MAX)
        for part in _halves(entries[start : start + ENTRIES_PER_PART_MAX])
    ]
    return [
        Snap(
            topic=name,
            state=[entry for entry, _ in part],
            part=index,
            last=index == len(parts) - 1,
            cursor=cursor if index == len(parts) - 1 else None,
        )
        for index, part in enumerate(parts)
    ]


def _halves(part: Sequence[_Sized]) -> Iterator[Sequence[_Sized]]:
    """The same, halved until no part is too large, or it is a single entry."""
    if len(part) <= 1 or sum(size for _, size in part) <= SERVER_FRAME_BYTES_MAX:
        yield part
        return
    middle = len(part) // 2
    yield from _halves(part[:middle])
    yield from _halves(part[middle:])


def is_short(changes: int, *, shown: int) -> bool:
    """Whether so many changes are told in one frame, or rather the whole room in parts.

    >>> is_short(400, shown=10), is_short(600, shown=1_000), is_short(600, shown=100_000)
    (True, False, True)
    """
    return changes <= max(ENTRIES_PER_PART_MAX, shown // 2)


def ranges_max(shown: int) -> int:
    """For how many ranges of users a room of so many is looked through in one turn.

    >>> ranges_max(0), ranges_max(4_000), ranges_max(1_000_000)
    (50000, 12, 1)
    """
    return max(1, ENTRIES_SORTED_MAX // max(1, shown))
