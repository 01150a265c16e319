"""Tests the encoding of end requests, and which sessions they match."""

from presence_actors.core.effects import CloseClient
from presence_actors.core.entries import entry_ref
from presence_actors.core.ids import ConnectionId, SessionId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.shared.end_requests import (
    end_request_row,
    end_requests_in,
    is_end_request,
    matching_end_request,
)
from presence_actors.core.values import LeaveReason, decode_end
from presence_actors.core.vocabulary import Set, Unset
from presence_actors.wire.validation import FrameRefused, identifier
from tests.unit.core.gateway.gateway_stage import Stage

OWN = Topic("default/user:alice")
LOBBY = Topic("default/room:lobby")
ALICE = UserId("alice")
DESK = SessionId("desk")


def row_until(until: int, *, ref: str | None = None) -> object:
    """Return a kick of the sessions that began by `until`."""
    return end_request_row(
        OWN, ALICE, reason=LeaveReason.KICKED, until=WallMs(until), ref=ref, text="why"
    )


def matches(row: object, *, since: int, topics: tuple[Topic, ...] = (OWN, LOBBY)) -> bool:
    """Return whether the request matches alice's desk session."""
    found = end_requests_in([row])  # type: ignore[list-item]
    return matching_end_request(found, topics, ALICE, DESK, since=WallMs(since)) is not None


def test_an_end_request_is_a_tombstone_without_a_holder() -> None:
    """It decodes like any tombstone, is unstamped, and carries the text for the user."""
    row = end_request_row(OWN, ALICE, reason=LeaveReason.KICKED, until=WallMs(7), text="why")
    assert (row.live, row.holder, row.stamp, row.epoch) == (False, "", 0, 0)
    assert decode_end(row.value).reason == "kicked"
    (found,) = end_requests_in([row])
    assert (found.until, found.ref, found.text) == (7, None, "why")


def test_no_session_can_have_the_key_of_an_end_request() -> None:
    """Otherwise a client could evade kicks by choosing its session id."""
    for ref in (None, "0011223344556677"):
        key = end_request_row(OWN, ALICE, reason=LeaveReason.LEFT, until=WallMs(7), ref=ref).key[2]
        try:
            identifier(key, what="session")
        except FrameRefused:
            continue
        raise AssertionError(key)


def test_an_entry_is_not_an_end_request() -> None:
    row = end_request_row(OWN, ALICE, reason=LeaveReason.LEFT, until=WallMs(7))
    entry = row._replace(key=(OWN, ALICE, DESK))
    assert is_end_request(row)
    assert not is_end_request(entry)
    assert end_requests_in([entry]) == []


def test_the_ref_of_an_entry_that_has_just_ended_still_matches() -> None:
    """The caller had not yet seen that alice left the room."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    stage.says(alice, Unset(topic="room:lobby"))
    stage.ticks()
    assert deliver_kick(stage, ref=entry_ref((LOBBY, ALICE, SessionId("s1")))) == [alice]


def deliver_kick(stage: Stage, *, ref: str) -> list[ConnectionId]:
    """Deliver a kick, and return the connections that it closes."""
    row = end_request_row(OWN, ALICE, reason=LeaveReason.KICKED, until=WallMs(1 << 50), ref=ref)
    effects = stage.hears(stage.replica.says(stage.replica.stamped(row)))
    return [effect.connection for effect in effects if isinstance(effect, CloseClient)]


def test_a_request_matches_no_session_that_began_later() -> None:
    assert matches(row_until(100), since=99)
    assert matches(row_until(100), since=100)
    assert not matches(row_until(100), since=101)


def test_a_ref_matches_one_session_by_any_of_its_entries() -> None:
    """The entry may be in a room or in the user's own topic."""
    for topic in (OWN, LOBBY):
        assert matches(row_until(100, ref=entry_ref((topic, ALICE, DESK))), since=1)
    other = row_until(100, ref=entry_ref((LOBBY, ALICE, "phone")))
    assert not matches(other, since=1)
    lobby = row_until(100, ref=entry_ref((LOBBY, ALICE, DESK)))
    assert not matches(lobby, since=1, topics=(OWN,))
