"""Ids, texts, and the reasons for refusing a frame."""

import pickle
from collections import UserString
from fractions import Fraction
from http import HTTPMethod, HTTPStatus
from types import MappingProxyType

import pytest

from presence_actors.core.limits import ID_CHARACTERS_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.wire.validation import (
    FrameRefused,
    identifier,
    plain_text,
    plain_value,
    room_topic,
    split_watched,
    with_whole_characters,
)

# Tests the validation and normalisation of ids.


def test_an_id_that_is_fine_stays_as_it_is() -> None:
    """Letters, digits, punctuation, blanks and other scripts are all allowed."""
    for text in ("alice", "a", "Zoë Müller", "用户:7", "a/b?c=d", "x" * ID_CHARACTERS_MAX):
        assert identifier(text, what="user") == text


def test_s_topic_two_spellings_that_look_the_same_become_one() -> None:
    """An e with a combining diaeresis equals the precomposed letter."""
    assert identifier("Zoe\u0308", what="user") == identifier("Zo\u00eb", what="user")


def test_length_is_measured_after_normalisation() -> None:
    assert len(identifier("e\u0308" * ID_CHARACTERS_MAX, what="user")) == ID_CHARACTERS_MAX


@pytest.mark.parametrize(
    ("text", "code"),
    [
        pytest.param("", ErrorCode.BAD_FRAME, id="empty"),
        pytest.param("a\nb", ErrorCode.BAD_FRAME, id="new line"),
        pytest.param("a\x00", ErrorCode.BAD_FRAME, id="null"),
        pytest.param("\x7f", ErrorCode.BAD_FRAME, id="delete"),
        pytest.param("ä\x85", ErrorCode.BAD_FRAME, id="control beyond ASCII"),
        pytest.param("ä\u2028b", ErrorCode.BAD_FRAME, id="line separator"),
        pytest.param("\ud800", ErrorCode.BAD_FRAME, id="half a surrogate pair"),
        pytest.param("x" * (ID_CHARACTERS_MAX + 1), ErrorCode.TOO_LONG, id="too long"),
        pytest.param("ä" * (ID_CHARACTERS_MAX + 1), ErrorCode.TOO_LONG, id="too long, not ASCII"),
    ],
)
def test_s_topic_a_bad_id_is_refused_by_name(text: str, code: ErrorCode) -> None:
    """The refusal names the field."""
    with pytest.raises(FrameRefused) as refused:
        identifier(text, what="users[3]")
    assert refused.value.code is code
    assert "users[3]" in refused.value.message


def test_a_room_is_named_with_or_without_its_prefix() -> None:
    """`lobby` and `room:lobby` are one room; any other prefix is part of the name."""
    assert room_topic("lobby") == room_topic("room:lobby") == "room:lobby"
    assert room_topic("team:red") == "room:team:red"


def test_the_prefix_does_not_count_towards_the_length() -> None:
    """The longest name is allowed in both spellings."""
    name = "x" * ID_CHARACTERS_MAX
    assert room_topic(name) == room_topic(f"room:{name}")


def test_a_user_topic_cannot_be_joined() -> None:
    """`user:` topics are written by the gateway alone."""
    with pytest.raises(FrameRefused) as refused:
        room_topic("user:alice")
    assert refused.value.code is ErrorCode.FORBIDDEN


def test_a_room_without_a_name_is_refused() -> None:
    """The prefix alone names nothing."""
    with pytest.raises(FrameRefused):
        room_topic("room:")


def test_a_subscription_is_split_into_rooms_and_users() -> None:
    """Order is kept, duplicates are dropped, and the topic `user:bob` is the user bob."""
    rooms, users = split_watched(
        ["design", "room:lobby", "user:bob", "lobby", "room:design"], ["alice", "bob", "alice"]
    )
    assert rooms == ["room:design", "room:lobby"]
    assert users == ["alice", "bob"]


def test_plain_text_may_be_empty_but_not_long() -> None:
    """The limit is in characters, after normalisation."""
    assert plain_text("", what="text", characters_max=3) == ""
    assert plain_text("e\u0308" * 3, what="text", characters_max=3) == "ë" * 3
    with pytest.raises(FrameRefused) as refused:
        plain_text("four", what="text", characters_max=3)
    assert refused.value.code is ErrorCode.TOO_LONG
    with pytest.raises(FrameRefused) as refused:
        plain_text("a\tb", what="text", characters_max=3)
    assert refused.value.code is ErrorCode.BAD_FRAME


# Tests `FrameRefused`.


def test_a_refusal_prints_its_code_and_reason() -> None:
    refused = FrameRefused(ErrorCode.TOO_LONG, "topic has 129 characters", 7)
    assert str(refused) == "too_long: topic has 129 characters"


def test_a_refused_frame_certainly_did_nothing() -> None:
    """The frame was never processed, so a corrected one can be sent."""
    assert FrameRefused(ErrorCode.BAD_FRAME, "no JSON").definite


def test_a_refusal_survives_pickling() -> None:
    """Every `PresenceError` must be picklable."""
    copy = pickle.loads(pickle.dumps(FrameRefused(ErrorCode.BAD_FRAME, "no JSON", "a")))  # noqa: S301
    assert (copy.code, copy.message, copy.id) == (ErrorCode.BAD_FRAME, "no JSON", "a")


@pytest.mark.parametrize(
    ("derived", "plain"),
    [
        (HTTPMethod.GET, "GET"),
        (UserString("lazy"), "lazy"),
        (HTTPStatus.OK, 200),
        (Fraction(1, 2), 0.5),
        (MappingProxyType({"a": 1}), {"a": 1}),
    ],
)
def test_a_value_of_a_derived_type_becomes_that_of_json(derived, plain):
    assert (plain_value(derived), type(plain_value(derived))) == (plain, type(plain))


def test_a_value_of_another_type_is_refused_by_its_name():
    with pytest.raises(TypeError, match="type set"):
        plain_value({1})


def test_only_half_a_character_is_replaced_at_any_depth():
    cut = {"names": ["Anna\ud83d", "Bo\U0001f600"]}
    assert with_whole_characters(cut) == {"names": ["Anna\ufffd", "Bo\U0001f600"]}
