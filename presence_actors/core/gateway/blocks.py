"""Reads the blocks of one watcher from the durable records of the watcher's own topic."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from crdt import Row, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.rules import HIDES, goodbye_in, is_on
from presence_actors.core.shared.cursors import complete_until
from presence_actors.core.values import Goodbye

__all__ = ["NO_BLOCKS", "Blocks", "Hidden", "blocks_in"]

#: {hidden user: what the watcher sees instead}.
Hidden = Mapping[str, Goodbye]

#: The time in which a block reaches the connected gateways.
_SPREAD_MS: Final = 5_000


class Blocks(NamedTuple):
    """The users that are hidden from one watcher."""

    hidden: Hidden
    #: When a block was last set or lifted; 0 if the watcher never had one.
    changed_at: int
    #: Differs after each change, and is equal at all gateways.
    version: int

    def may_resume(self, cursor: VersionVector) -> bool:
        """Return whether a client with this cursor has seen the effect of all changes.

        A resumed diff cannot carry that effect. Its leaves would show where the hidden user has
        been since. If a partition delayed the change, the checksum repairs the client's state.
        """
        return not self.changed_at or complete_until(cursor) > self.changed_at + _SPREAD_MS


NO_BLOCKS: Final = Blocks({}, 0, 0)


def blocks_in(records: Iterable[Row]) -> Blocks:
    """Return the blocks among the durable records of a watcher."""
    rows = [row for row in records if row.key[2].startswith(HIDES)]
    if not rows:
        return NO_BLOCKS
    return Blocks(
        hidden={row.key[2][len(HIDES) :]: goodbye_in(row) for row in rows if is_on(row)},
        changed_at=max(stamp_wall(row.stamp) for row in rows),
        version=sum(row.epoch for row in rows if is_on(row)),
    )
