"""Encoding of the value and the status byte of a row."""

import msgspec
import pytest

from presence_actors.core.entries import EntryStatus
from presence_actors.core.instants import WallMs
from presence_actors.core.values import (
    EndValue,
    EntryValue,
    IntentValue,
    LastSeenValue,
    LeaveReason,
    NotifiedValue,
    decode_end,
    decode_entry,
    decode_intent,
    decode_last_seen,
    encode_value,
    entry_intent,
    entry_status,
    is_unsure,
    pack_status,
)


def test_each_value_round_trips() -> None:
    """All four kinds."""
    entry = EntryValue(WallMs(5), "mobile", {"b": [1, None], "a": {"x": "ä"}})
    intent = IntentValue("dnd", "in a call", "☎", WallMs(9))
    assert decode_entry(encode_value(entry)) == entry
    assert decode_end(encode_value(EndValue(LeaveReason.KICKED))) == EndValue("kicked")
    assert decode_intent(encode_value(intent)) == intent
    assert decode_last_seen(encode_value(LastSeenValue(WallMs(7)))) == LastSeenValue(WallMs(7))


def test_equal_values_have_equal_bytes() -> None:
    """The key order of a meta must not matter, because replicas compare bytes."""
    first = EntryValue(WallMs(1), "web", {"a": 1, "b": {"c": 1, "d": 2}})
    second = EntryValue(WallMs(1), "web", {"b": {"d": 2, "c": 1}, "a": 1})
    assert encode_value(first) == encode_value(second)


def test_only_an_ephemeral_value_encodes_that_flag() -> None:
    """A decoder skips the elements that follow its last field."""
    for value, fields in (
        (EntryValue(1, "web", {}), [1, "web", {}]),
        (EndValue("left"), ["left", False, None]),
        (NotifiedValue("online", 1, "offline", 5), ["online", 1, "offline", 5]),
    ):
        assert msgspec.msgpack.decode(encode_value(value)) == fields
        ephemeral = msgspec.structs.replace(value, ephemeral=True)
        encoded = encode_value(ephemeral)
        assert msgspec.msgpack.decode(encoded)[: len(fields)] == fields
        assert msgspec.msgpack.decode(encoded, type=type(value)) == ephemeral


def test_bytes_of_another_kind_are_refused() -> None:
    """A tombstone does not decode as an entry."""
    with pytest.raises(msgspec.DecodeError):
        decode_entry(encode_value(EndValue("left")))


@pytest.mark.parametrize("status", EntryStatus)
@pytest.mark.parametrize("choice", ["", "away", "dnd"])
def test_a_status_byte_is_live_and_keeps_its_parts(status: EntryStatus, choice: str) -> None:
    """0 is reserved for tombstones, and the bit fields do not overlap."""
    for unsure in (False, True):
        packed = pack_status(status, choice=choice, unsure=unsure)
        assert 0 < packed < 256
        assert (entry_status(packed), entry_intent(packed)) == (status, choice)
        assert is_unsure(packed) is unsure


def test_dnd_outranks_online_and_online_outranks_away() -> None:
    """A user's status is the greatest of the devices' statuses."""
    assert EntryStatus.DND > EntryStatus.ONLINE > EntryStatus.AWAY


@pytest.mark.parametrize(
    ("word", "status"),
    [("online", EntryStatus.ONLINE), ("ONLINE", None), ("", None), ("offline", None)],
)
def test_only_known_names_are_statuses(word: str, status: EntryStatus | None) -> None:
    """Names must match exactly."""
    assert EntryStatus.of(word) is status
    assert status is None or status.word == word


def test_the_stored_form_of_a_text_that_expires_while_she_is_invisible_stays() -> None:
    value = IntentValue("invisible", "tea", "", None, amended=WallMs(5), text_until=WallMs(9))
    stored = b"\x98\xa9invisible\xa3tea\xa0\xc0\xc0\xc2\x05\x09"
    assert (encode_value(value), decode_intent(stored)) == (stored, value)
