"""Decides which of two intents of a user holds.

The epoch of an intent's row has two parts, which merges between replicas compare in this order:

* The *turn*. An intent takes the turn of the intent that it follows, and `invisible` adds one. So
  `invisible` wins over an intent that was made without knowing of it.
* The server time at which the user made the intent. The gateway sets it on arrival, so a delay on
  the way to a replica does not make an intent look newer.
"""

from __future__ import annotations

from typing import Final

from crdt import Row
from presence_actors.core.instants import WallMs
from presence_actors.core.values import IntentStatus, decode_intent

__all__ = ["intent_epoch", "made_at", "ordered_after", "turn_of"]

#: Milliseconds until the year 2109.
_TIME_BITS: Final = 42
_TIME_MAX: Final = (1 << _TIME_BITS) - 1
#: From this turn on, time alone orders a user's intents.
_TURN_MAX: Final = (1 << 64 - _TIME_BITS) - 1


def intent_epoch(turn: int, made: int) -> int:
    """Pack a turn and a time into the 64 bits of an epoch.

    >>> intent_epoch(1, 5) > intent_epoch(0, 9) > intent_epoch(0, 5)
    True
    """
    return min(turn, _TURN_MAX) << _TIME_BITS | max(0, min(made, _TIME_MAX))


def turn_of(intent: Row) -> int:
    """Return how often the user chose `invisible` up to this intent."""
    return intent.epoch >> _TIME_BITS


def made_at(intent: Row) -> WallMs:
    """Return when the user made an intent."""
    return WallMs(intent.epoch & _TIME_MAX)


def ordered_after(new: Row, current: Row | None, *, drift_ms_max: int) -> Row | None:
    """Return `new` with an epoch that supersedes `current`, or None if `current` holds."""
    if current is None:
        return new
    value = decode_intent(new.value)
    is_invisible = value.status == IntentStatus.INVISIBLE
    newer_by_ms, tolerance_ms = made_at(new) - made_at(current), 2 * drift_ms_max
    # A restated intent only fills a gap. Its age may be too small: a device's monotonic clock
    # stops during sleep.
    if value.restated and not (
        decode_intent(current.value).restated and newer_by_ms > tolerance_ms
    ):
        return None
    if newer_by_ms > 0:
        turn = max(turn_of(new), turn_of(current) + is_invisible)
        return new._replace(epoch=intent_epoch(turn, made_at(new)))
    # The lower epoch shows that `current` was made without knowing of this intent.
    is_concurrent = -newer_by_ms <= tolerance_ms and new.epoch > current.epoch
    return new if is_invisible and is_concurrent else None
