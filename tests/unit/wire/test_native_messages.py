"""Tests the validation that both encodings of the native protocol share."""

import pytest

from presence_actors.core.vocabulary import ErrorCode, Ping, Sub
from presence_actors.wire.native_messages import (
    DuplicateField,
    closing_code,
    message_of,
    unique_fields,
)
from presence_actors.wire.validation import FrameRefused, is_representable


def test_fields_become_a_message_with_normalised_ids() -> None:
    assert message_of({"type": "ping", "t": 1}) == Ping(t=1)
    assert message_of({"type": "sub", "topics": ["lobby"]}) == Sub(topics=["room:lobby"])


def test_a_refusal_names_the_request_that_it_refuses() -> None:
    """The client can then match the refusal to its request."""
    with pytest.raises(FrameRefused) as refused:
        message_of({"type": "intent", "id": "a7", "status": "asleep"})
    assert (refused.value.id, refused.value.code) == ("a7", ErrorCode.BAD_FRAME)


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


def test_errors_that_end_a_connection_are_few() -> None:
    """All others leave it open."""
    assert closing_code(ErrorCode.UNAUTHORIZED) == 4401
    assert closing_code(ErrorCode.NOT_JOINED) is None
