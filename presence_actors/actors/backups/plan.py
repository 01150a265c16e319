"""Decides what a running zone does with the home of its backups. Does no I/O.

A backup at a clean stop is *marked* as complete. A start that finds the mark, or cannot look, is
*sealed*: it confirms no write until the mark is gone. So a mark is always true, and shards that
lack their records may take them from that backup without an operator.
"""

import enum
from collections.abc import Collection, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

from presence_actors.core.ids import ShardId
from presence_actors.core.instants import WallMs
from presence_actors.storage.backup_home import Listing

EVERY_MS: Final = 3_600_000
_DAY_MS: Final = 24 * EVERY_MS
#: No backup outlasts this, unless it is the newest. A forgotten user is gone from all by then.
KEPT_MS: Final = 7 * _DAY_MS
_NEWEST_KEPT: Final = 6


class Task(enum.Enum):
    """A step of the keeper."""

    #: Fill the closed shards from the complete backup, and open them.
    RESTORE = enum.auto()
    #: Open the closed shards, which have only waited to learn that there is no backup.
    OPEN = enum.auto()
    #: Remove the mark if there is one, and let writes be confirmed.
    UNSEAL = enum.auto()
    WRITE = enum.auto()


class Shards(NamedTuple):
    """The state of a zone's shards. One that is neither open nor closed is starting."""

    total: int
    open: Collection[ShardId]
    closed: Collection[ShardId]
    #: Whether a roll or a damaged file shows that the zone has had records.
    had_records: bool


def next_task(listing: Listing, shards: Shards, *, is_sealed: bool, now: WallMs) -> Task | None:
    """Return what is due, if anything."""
    is_whole = len(shards.open) == shards.total
    may_be_new = not (listing.backups or shards.had_records)
    if is_sealed and not is_whole and (listing.complete or may_be_new):
        if not shards.closed:
            return None
        return Task.RESTORE if listing.complete else Task.OPEN
    if is_sealed or listing.is_marked:
        return Task.UNSEAL
    # A backup from a clock that was ahead must not hold up the next ones.
    is_recent = any(abs(now - at) < EVERY_MS for at in listing.backups)
    return Task.WRITE if is_whole and shards.had_records and not is_recent else None


def outdated(backups: Mapping[WallMs, int], now: WallMs) -> list[WallMs]:
    """Return the backups to delete, given the size of each, once a new one has been written.

    The newest few stay, and the last of each day. So does one whose successor has less than half
    its size, as after an operator has accepted a loss.
    """
    times = sorted(backups)
    kept = {*times[-_NEWEST_KEPT:]}
    for one, after in pairwise(times):
        if one // _DAY_MS != after // _DAY_MS or 2 * backups[after] < backups[one]:
            kept.add(one)
    return [one for one in times[:-1] if one not in kept or one < now - KEPT_MS + EVERY_MS]
