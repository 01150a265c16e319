"""The epochs of entries, and the order of intents."""

import pytest
from msgspec.structs import replace

from crdt import CrdtError, epoch_resume
from presence_actors.core.epochs import (
    ATTACHMENTS_MAX,
    attachment_of,
    entry_epoch,
    intent_epoch,
    is_same_resume,
    made_at,
    ordered_after,
    refuting_epoch,
    turn_of,
)
from presence_actors.core.limits import RESUME_MAX
from presence_actors.core.values import decode_intent, encode_value
from tests.unit.core.builders import intent

# The epoch of an entry, which decides which holder owns its key.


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


# Tests the order of two intents of a user.


def row(status, turn, made, *, restated=False):
    return intent(status=status, epoch=intent_epoch(turn, made), restated=restated)


#: {case: (current intent, new intent, the turn that the new one is written with)}
CASES = {
    "the first": (None, row("dnd", 0, 5), 0),
    "newer": (row("invisible", 3, 5), row("dnd", 0, 6), 3),
    "newer and invisible": (row("dnd", 3, 5), row("invisible", 1, 6), 4),
    "follows an intent that is unknown here": (row("dnd", 0, 5), row("away", 2, 6), 2),
    "older": (row("dnd", 0, 6), row("away", 0, 5), None),
    "older, with a greater turn": (row("invisible", 1, 6), row("", 2, 5), None),
    "a duplicate": (row("invisible", 1, 5), row("invisible", 1, 5), None),
    "concurrent and invisible": (row("dnd", 0, 105), row("invisible", 1, 5), 1),
    "invisible, and older by any clock": (row("dnd", 0, 106), row("invisible", 1, 5), None),
    "invisible, and ended since": (row("", 1, 6), row("invisible", 1, 5), None),
    "restated against an original": (row("dnd", 0, 5), row("", 0, 500, restated=True), None),
    "restated twice": (row("", 0, 5, restated=True), row("", 0, 105, restated=True), None),
    "restated and newer": (row("dnd", 0, 5, restated=True), row("", 0, 106, restated=True), 0),
}


@pytest.mark.parametrize(("current", "new", "turn"), CASES.values(), ids=CASES)
def test_the_order_of_two_intents(current, new, turn):
    expected = None if turn is None else new._replace(epoch=intent_epoch(turn, made_at(new)))
    if expected and current and decode_intent(current.value).status == "invisible":
        ending = replace(decode_intent(new.value), shown_from=made_at(new))
        expected = expected._replace(value=encode_value(ending))
    assert ordered_after(new, current, drift_ms_max=50) == expected


def test_the_turn_saturates_and_time_goes_on_ordering():
    last = row("invisible", 1 << 30, 5)
    after = ordered_after(row("invisible", 1, 6), last, drift_ms_max=50)
    assert turn_of(after) == turn_of(last)
    assert last.epoch < after.epoch < 1 << 64
