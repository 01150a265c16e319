"""The epoch of an entry, which decides which holder owns its key."""

from __future__ import annotations

import pytest

from crdt import CrdtError, epoch_resume
from presence_actors.core.epochs import (
    ATTACHMENTS_MAX,
    attachment_of,
    entry_epoch,
    is_same_resume,
    refuting_epoch,
)
from presence_actors.core.limits import RESUME_MAX


def test_a_later_resume_supersedes_any_number_of_attachments() -> None:
    """A partitioned holder that reattached often loses to the client's new holder."""
    often_moved = entry_epoch(resume=1, attachment=ATTACHMENTS_MAX)
    assert entry_epoch(resume=2, attachment=1) > often_moved


def test_a_later_attachment_supersedes_an_earlier_one_of_the_same_resume() -> None:
    """A gateway's writes after it reattached supersede its earlier ones."""
    assert entry_epoch(resume=1, attachment=2) > entry_epoch(resume=1, attachment=1)


def test_the_parts_are_read_back_at_their_limits() -> None:
    """The greatest resume and the greatest attachment fit into one epoch."""
    epoch = entry_epoch(resume=RESUME_MAX, attachment=ATTACHMENTS_MAX)
    assert epoch_resume(epoch) == RESUME_MAX
    assert attachment_of(epoch) == ATTACHMENTS_MAX


def test_an_attachment_beyond_the_limit_is_refused() -> None:
    """It would overflow into the resume count, and compete with a later resume."""
    with pytest.raises(CrdtError):
        entry_epoch(resume=1, attachment=ATTACHMENTS_MAX + 1)


def test_a_refutation_supersedes_both_and_keeps_resume_and_attachment() -> None:
    """Only the refutation count grows."""
    mine = entry_epoch(resume=3, attachment=7)
    refuted = refuting_epoch(mine, superseded_by=mine)
    again = refuting_epoch(mine, superseded_by=refuted)
    assert mine < refuted < again
    assert attachment_of(again) == 7
    assert epoch_resume(again) == 3


def test_a_refutation_of_something_older_still_exceeds_what_the_holder_wrote() -> None:
    """Equal epochs would let the stamps decide."""
    mine = entry_epoch(resume=3, attachment=7)
    older = entry_epoch(resume=3, attachment=2)
    assert refuting_epoch(mine, superseded_by=older) == mine + 1


def test_attachments_do_not_change_the_resume() -> None:
    """Only a new attempt of the client changes the resume count."""
    mine = entry_epoch(resume=3, attachment=7)
    assert is_same_resume(mine, entry_epoch(resume=3, attachment=8))
    assert not is_same_resume(mine, entry_epoch(resume=4, attachment=7))
