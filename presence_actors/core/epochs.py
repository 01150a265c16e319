"""The epochs of entries and intents, which decide between two writes before any stamp does.

The epoch of an entry decides which holder owns its key. It is (resume, move), compared in that
order. `resume` counts the client's attempts to resume its session, so two holders never share it.
The holder raises `move`: the upper 24 bits are the number of the attachment under which it writes,
and the lower 8 count refutations. A row alone therefore shows a replica whether the gateway has
since attached elsewhere. Without that, a late announcement would end the gateway's newer entries,
or the replica would have to ask other nodes and wait.

The epoch of an intent's row has two parts, which merges between replicas compare in this order:

* The *turn*. An intent takes the turn of the intent that it follows, and `invisible` adds one. So
  `invisible` wins over an intent that was made without knowing of it.
* The server time at which the user made the intent. The gateway sets it on arrival, so a delay on
  the way to a replica does not make an intent look newer.

An *amendment* changes only the texts or only the status, and copies the rest from an intent that
may be outdated. Its epoch is just above that intent's, so it loses to whatever that one loses to.
"""

from typing import Final

from msgspec.structs import replace

from crdt import Row, epoch_move, epoch_resume, pack_epoch
from crdt.hlc import stamp_wall
from presence_actors.core.entries import IntentStatus
from presence_actors.core.instants import WallMs
from presence_actors.core.values import decode_intent, encode_value

# --- entries --------------------------------------------------------------------------------------

_MOVE_MAX: Final = (1 << 32) - 1
_REFUTATION_BITS: Final = 8
#: Attachments of one gateway incarnation to one shard. Beyond: the gateway restarts.
ATTACHMENTS_MAX: Final = (1 << (32 - _REFUTATION_BITS)) - 1


def entry_epoch(*, resume: int, attachment: int) -> int:
    """Return the epoch of an entry that is written under this attachment.

    >>> attachment_of(entry_epoch(resume=3, attachment=7))
    7
    """
    return pack_epoch(resume, attachment << _REFUTATION_BITS)


def attachment_of(epoch: int) -> int:
    """Return the number of the attachment under which a row was written."""
    return epoch_move(epoch) >> _REFUTATION_BITS


def refuting_epoch(epoch: int, *, superseded_by: int) -> int:
    """Return the smallest epoch of the same resume that is greater than both arguments.

    >>> first = entry_epoch(resume=1, attachment=2)
    >>> refuting_epoch(first, superseded_by=first) == first + 1
    True
    """
    return max(epoch, superseded_by) + 1


def given_up_epoch(epoch: int) -> int:
    """Return the last epoch of a resume, for an entry whose gateway has lost its lease.

    That gateway may go on writing the entry behind a cut. Only the client is to bring it back.
    """
    return pack_epoch(epoch_resume(epoch), _MOVE_MAX)


def is_given_up(row: Row) -> bool:
    """Return whether a row is a tombstone that no holder can refute."""
    return not row.live and row.epoch == given_up_epoch(row.epoch)


def is_same_resume(epoch: int, other: int) -> bool:
    """Return whether both epochs belong to the same resume attempt."""
    return epoch_resume(epoch) == epoch_resume(other)


# --- intents --------------------------------------------------------------------------------------

#: Milliseconds until the year 2109.
_TIME_BITS: Final = 42
_TIME_MAX: Final = (1 << _TIME_BITS) - 1
#: From this turn on, time alone orders a user's intents.
_TURN_MAX: Final = (1 << 64 - _TIME_BITS) - 1
#: The holder of an amendment on its way to a replica, which does not store it.
AMENDMENT: Final = "amendment"
#: Earlier times only count the amendments of a user who has never set an intent.
_TIME_MIN: Final = 1 << 19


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


def shown_time(intent: Row) -> WallMs:
    """Return `made_at` for an operator, or the time of the write if the intent has no date."""
    return made_at(intent) if made_at(intent) >= _TIME_MIN else WallMs(stamp_wall(intent.stamp))


def hidden_until(intent: Row, wall: WallMs) -> WallMs:
    """Return the last moment up to `wall` at which an intent's user was invisible, or 0."""
    value = decode_intent(intent.value)
    end = min(value.until or wall, wall)
    has_hidden = value.status == IntentStatus.INVISIBLE and end > made_at(intent)
    return max(value.shown_from, end) if has_hidden else value.shown_from


def ordered_after(new: Row, current: Row | None, *, drift_ms_max: int) -> Row | None:
    """Return `new` with an epoch that supersedes `current`, or None if `current` holds.

    It inherits the end of the user's last hiding, before which her entries show no time.
    """
    row = new if current is None else _superseding(new, current, drift_ms_max)
    if row is None or current is None or not turn_of(current):
        return row
    value = decode_intent(row.value)
    shown_from = hidden_until(current, value.amended or made_at(row))
    if shown_from <= value.shown_from:
        return row
    return row._replace(value=encode_value(replace(value, shown_from=shown_from)))


def _superseding(new: Row, current: Row, drift_ms_max: int) -> Row | None:
    if new.holder == AMENDMENT:
        return new if new.epoch >= current.epoch and made_at(new) >= made_at(current) else None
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
