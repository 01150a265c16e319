"""Since when nothing has been the matter in a run, and with whom something was."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from presence_actors.core.ids import NodeName

__all__ = ["GIVEN_UP_MS", "HEARD_MS", "NEVER", "SETTLES_MS", "Weather"]

#: A session that stands again is announced within this.
SETTLES_MS: Final = 1_500
#: In calm weather everybody has heard of a change after this.
HEARD_MS: Final = 3_000
#: After a worker that has given up a gateway can tell all others, they hear of that so long.
GIVEN_UP_MS: Final = 10_000
#: Before everything.
NEVER: Final = -(10**9)


@dataclass(slots=True)
class Weather:
    """Since when nothing has been the matter, and with whom something was."""

    calm_since_ms: int = 0
    #: When the present storm began, or the last one; a short calm does not end it.
    storm_since_ms: int = 0
    #: (from, to) of each earlier calm that was long enough for all to hear of all.
    calms: list[tuple[int, int]] = field(default_factory=list)
    #: When some shard had no ready replica last.
    blackout_ms: int = -1
    #: {gateway: when it had no replica that could vouch for some shard, last}.
    dark_ms: dict[NodeName, int] = field(default_factory=dict)
    #: Whether every shard has had a ready replica yet.
    has_begun: bool = False
    #: {(gateway, worker): since when one does not hear the other}.
    parted_since_ms: dict[tuple[NodeName, NodeName], int] = field(default_factory=dict)
    #: {gateway: workers that may have given it up, and could not tell all others yet}; and when
    #: there was one last.
    doubters: dict[NodeName, set[NodeName]] = field(default_factory=dict)
    doubted_ms: dict[NodeName, int] = field(default_factory=dict)
    #: When workers died, and when one did last that no other one heard which lives on: what it did
    #: alone, nobody may know.
    deaths_ms: list[int] = field(default_factory=list)
    loner_died_ms: int = -1
