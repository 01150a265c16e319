"""The limits of profiles and activities, and the encodings that earlier releases must read."""

import msgspec
import pytest

from presence_actors.core.messages import DURABLE
from presence_actors.core.replica.authorship import is_readable
from presence_actors.core.shared.rules import activity_row, rule_key
from presence_actors.core.values import EntryValue, as_overdue, encode_value, overdue_since
from presence_actors.core.vocabulary import Identity
from presence_actors.runtime.logs.lines import Pseudonyms
from presence_actors.wire.native_messages import closing_code, message_of
from presence_actors.wire.validation import FrameRefused, check_profile

LONGEST, DEEPEST = {"a": "é" * 252}, {"a": [[[1]]]}
BAD_DATA = [
    ({"ab": "é" * 252}, "513 bytes; at most 512"),
    ({"a": DEEPEST}, "more than 4 levels"),
    ({"a": 2**53}, "browsers lose precision"),
    ({"a": float("inf")}, "infinite"),
]


def frames(name, data):
    return [
        {"type": "activity", "name": name, "data": data},
        {"type": "hello", "activities": {name: data}},
    ]


@pytest.mark.parametrize("data", [LONGEST, DEEPEST, {}])
def test_data_at_a_limit_is_accepted_and_names_are_normalised(data):
    check_profile(data)
    activity, hello = map(message_of, frames("e\u0301" * 32, data))
    assert {activity.name: activity.data} == hello.activities == {"é" * 32: data}


@pytest.mark.parametrize(
    ("name", "data", "cause"),
    [
        *(("game", *bad) for bad in BAD_DATA),
        ("x" * 33, {}, "at most 32"),
        ("", {}, "1 to 32"),
        ("a\nb", {}, "control character"),
        ("game", "chess", "Expected `object"),
    ],
)
def test_the_refusal_of_an_activity_names_its_cause_and_closes_nothing(name, data, cause):
    for frame in frames(name, data):
        with pytest.raises(FrameRefused, match=cause) as refused:
            message_of({"id": 7, **frame})
        assert (refused.value.id, closing_code(refused.value.code)) == (7, None)


def test_a_hello_has_at_most_four_activities():
    with pytest.raises(FrameRefused, match="4 activities"):
        message_of({"type": "hello", "activities": {name: {} for name in "abcde"}})


@pytest.mark.parametrize(("profile", "cause"), BAD_DATA)
def test_the_refusal_of_a_profile_names_its_cause(profile, cause):
    with pytest.raises(FrameRefused, match=cause):
        check_profile(profile)


@pytest.mark.parametrize(
    ("profile", "lost_at", "rest"),
    [
        (None, 0, []),
        (None, 7, [False, 7]),
        ({"a": 1}, 0, [False, 0, {"a": 1}]),
        ({"a": 1}, 7, [False, 7, {"a": 1}]),
    ],
)
def test_a_profile_is_the_sixth_element_and_keeps_the_mark_of_overload(profile, lost_at, rest):
    value = encode_value(as_overdue(EntryValue(1, "web", {}, profile=profile), lost_at))
    assert msgspec.msgpack.decode(value) == [1, "web", {}, *rest]
    assert overdue_since(value) == (lost_at or None)


def test_the_log_of_a_broken_machine_has_neither_their_texts_nor_their_numbers():
    data = {"secret=(": "secret}", "place": {"at": [52.52]}, "height": 52.52}
    events = [Identity("default", "ann", profile=data), *map(message_of, frames("secret", data))]
    logged = Pseudonyms().redact(repr(events))
    assert ("secret" in logged, "52.52" in logged, "resume=0" in logged) == (False, False, True)


def test_an_activity_from_another_zone_must_decode():
    key = rule_key("default", "ann", "activity/game")
    assert is_readable(DURABLE, activity_row(key, 1, {}, 2))
    assert not is_readable(DURABLE, activity_row(key, 1, "chess", 2))
