"""The epoch of an entry, which decides which holder owns its key.

``epoch`` = (resume, move), compared in that order and before any stamp. `resume` counts the
client's attempts to resume its session, so two holders never share it. The holder raises `move`:
the upper 24 bits are the number of the attachment under which it writes, and the lower 8 count
refutations. A row alone therefore shows a replica whether the gateway has since attached elsewhere.
"""

from __future__ import annotations

from typing import Final

from crdt import epoch_move, epoch_resume, pack_epoch

__all__ = ["ATTACHMENTS_MAX", "attachment_of", "entry_epoch", "is_same_resume", "refuting_epoch"]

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


def is_same_resume(epoch: int, other: int) -> bool:
    """Return whether both epochs belong to the same resume attempt."""
    return epoch_resume(epoch) == epoch_resume(other)
