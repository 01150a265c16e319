"""Splits the snapshot of a room into frames that are small enough for clients and sockets."""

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

#: An entry with its approximate size in bytes.
_Sized = tuple[Entry, int]

#: The size of an encoded entry apart from its value: names, times and punctuation.
_OVERHEAD_BYTES: Final = 150


def snapshot(
    name: str,
    published: Mapping[Key, Entry],
    rows: Mapping[Key, Row],
    *,
    cursor: str | None,
    keys: KeyRange | None,
) -> list[Snap]:
    """Return the parts of a room's snapshot. A range of users is sorted by name.

    Args:
        name: The name of the room.
        published: The room's published entries.
        rows: The rows of these entries.
        cursor: The cursor from which a client resumes once it has all parts.
        keys: The range of users, or None for all.
    """
    entries = [
        (entry, _OVERHEAD_BYTES + len(rows[key].value))
        for key, entry in published.items()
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
    """Halve a part until each piece fits into a frame or is a single entry."""
    if len(part) <= 1 or sum(size for _, size in part) <= SERVER_FRAME_BYTES_MAX:
        yield part
        return
    middle = len(part) // 2
    yield from _halves(part[:middle])
    yield from _halves(part[middle:])


def is_short(changes: int, *, room_size: int) -> bool:
    """Return whether to send this many changes as one diff rather than as a snapshot.

    >>> (
    ...     is_short(400, room_size=10),
    ...     is_short(600, room_size=1_000),
    ...     is_short(600, room_size=100_000),
    ... )
    (True, False, True)
    """
    return changes <= max(ENTRIES_PER_PART_MAX, room_size // 2)


def ranges_max(room_size: int) -> int:
    """Return how many ranges of users one tick serves in a room of this size.

    >>> ranges_max(0), ranges_max(4_000), ranges_max(1_000_000)
    (50000, 12, 1)
    """
    return max(1, ENTRIES_SORTED_MAX // max(1, room_size))
