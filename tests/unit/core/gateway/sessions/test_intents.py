"""Turning intents into records, and tracking their acknowledgements."""

import pytest

from crdt import Row, Rows
from presence_actors.core.gateway.sessions.intents import intent_error, intent_row
from presence_actors.core.gateway.upstream.shard import PendingAcks
from presence_actors.core.ids import ConnectionId, RequestId, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.values import IntentValue, decode_intent
from presence_actors.core.vocabulary import Intent

ALICE = Topic("default/user:alice")
KEY = (ALICE, "alice", "intent")


@pytest.mark.parametrize("word", ["", "online", "away", "dnd", "invisible"])
def test_each_known_intent_is_valid(word: str) -> None:
    """An empty status clears the intent."""
    assert intent_error(Intent(status=word)) is None


def test_an_intent_becomes_an_unstamped_record_of_the_user() -> None:
    """The record is live and has no holder, since it has no lease."""
    message = Intent(status="dnd", text="in a call", emoji="☎", until=9)
    row = intent_row(KEY, message, 5)
    assert row.key == (ALICE, "alice", "intent")
    assert (row.live, row.holder, row.stamp, row.epoch) == (True, "", 0, 5)
    assert decode_intent(row.value) == IntentValue("dnd", "in a call", "☎", WallMs(9))
    assert isinstance(Rows.of([row]).row(0), Row)


def test_online_is_an_alias_for_no_intent() -> None:
    assert (
        intent_row(KEY, Intent(status="online"), 5).value
        == intent_row(KEY, Intent(status=""), 5).value
    )


def test_each_request_is_answered_once_under_its_own_id() -> None:
    """Internal ids are never reused."""
    acks = PendingAcks()
    first = acks.add_request(ConnectionId(1), "x")
    second = acks.add_request(ConnectionId(2), 7)
    assert first is not None
    assert second is not None
    assert first != second
    assert acks.take(first) == (1, "x")
    assert acks.take(first) is None
    assert acks.take(second) == (2, 7)


def test_a_request_without_an_id_is_not_tracked() -> None:
    assert PendingAcks().add_request(ConnectionId(1), None) is None
    assert PendingAcks().take(RequestId(1)) is None


def test_a_disconnect_drops_only_the_requests_of_that_connection() -> None:
    acks = PendingAcks()
    first = acks.add_request(ConnectionId(1), 1)
    second = acks.add_request(ConnectionId(2), 1)
    assert first is not None
    assert second is not None
    acks.forget(ConnectionId(1))
    assert acks.take(first) is None
    assert acks.take(second) == (2, 1)


def test_each_acknowledgement_of_a_command_has_its_own_id() -> None:
    """A client's disconnect does not drop them."""
    acks = PendingAcks()
    asked = acks.add_request(ConnectionId(1), "x")
    first, second = acks.add_command(RequestId(7)), acks.add_command(RequestId(7))
    assert len({asked, first, second}) == 3
    acks.forget(ConnectionId(1))
    assert acks.take(first) == acks.take(second) == RequestId(7)
    assert acks.take(first) is None
