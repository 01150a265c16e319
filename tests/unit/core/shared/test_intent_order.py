"""Tests the order of two intents of a user."""

import pytest

from presence_actors.core.shared.intent_order import intent_epoch, made_at, ordered_after, turn_of
from tests.unit.core.builders import intent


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
    assert ordered_after(new, current, drift_ms_max=50) == expected


def test_the_turn_saturates_and_time_goes_on_ordering():
    last = row("invisible", 1 << 30, 5)
    after = ordered_after(row("invisible", 1, 6), last, drift_ms_max=50)
    assert turn_of(after) == turn_of(last)
    assert last.epoch < after.epoch < 1 << 64
