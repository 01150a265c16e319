"""Tests the validation that both encodings of the native protocol share."""

import pytest

from presence_actors.wire.native_messages import (
    DuplicateField,
    unique_fields,
)
from presence_actors.wire.validation import is_representable


def test_a_duplicate_field_is_refused() -> None:
    """Parsers disagree on which of two values counts."""
    assert unique_fields([("a", 1), ("b", 2)]) == {"a": 1, "b": 2}
    with pytest.raises(DuplicateField, match="'a'"):
        unique_fields([("a", 1), ("a", 1)])


def test_infinite_and_oversized_numbers_are_not_representable() -> None:
    """MessagePack has no integers above 64 bits, and JSON has no infinity."""
    assert is_representable(2**63 - 1)
    assert is_representable("any text")
    assert not is_representable(2**63)
    assert not is_representable(float("inf"))
