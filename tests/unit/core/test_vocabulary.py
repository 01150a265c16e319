"""The messages between clients and gateways."""

import typing

import msgspec
import pytest

from presence_actors.core.entries import EntryStatus, IntentStatus
from presence_actors.core.vocabulary import (
    ClientMessage,
    Diff,
    Ok,
    Quality,
    ServerMessage,
    Set,
    UserStatus,
)


@pytest.mark.parametrize("union", [ClientMessage, ServerMessage])
def test_each_kind_of_message_has_a_tag_of_its_own(union: object) -> None:
    """Otherwise an adapter could not distinguish them."""
    kinds = typing.get_args(union)
    tags = [kind.__struct_config__.tag for kind in kinds]
    assert len(set(tags)) == len(kinds)
    assert all(tag == tag.lower() for tag in tags)


def test_messages_are_values() -> None:
    """Transcripts compare them by value, and they are immutable."""
    assert Set(topic="room:a", meta={"x": 1}) == Set(topic="room:a", meta={"x": 1})
    with pytest.raises(AttributeError):
        Ok(id=1).id = 2  # type: ignore[misc]


def test_two_messages_share_no_list() -> None:
    """Each message gets its own default list."""
    first, second = Diff(topic="room:a"), Diff(topic="room:a")
    first.joins.append(msgspec.UNSET)  # type: ignore[arg-type]
    assert second.joins == []


def test_every_device_status_and_intent_is_a_user_status() -> None:
    """The exception is `invisible`, which shows as offline."""
    shown = {status.value for status in UserStatus}
    assert {status.word for status in EntryStatus} <= shown
    assert {status.value for status in IntentStatus} - shown == {"", "invisible"}
    assert {quality.value for quality in Quality}.isdisjoint(shown)
