"""Dismissals: whom they mean, and that they are ends like others."""

from __future__ import annotations

from presence_actors.core.effects import CloseClient
from presence_actors.core.ids import ConnectionId, SessionId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.refs import entry_ref
from presence_actors.core.shared.end_requests import (
    end_request_row,
    end_requests_in,
    is_end_request,
    matching_end_request,
)
from presence_actors.core.values import LeaveReason, decode_end
from presence_actors.core.vocabulary import Set, Unset
from presence_actors.wire.identifiers import identifier
from presence_actors.wire.refusals import FrameRefused
from tests.unit.core.gateway.gateway_stage import Stage

OWN = Topic("default/user:alice")
LOBBY = Topic("default/room:lobby")
ALICE = UserId("alice")
DESK = SessionId("desk")


def row_until(until: int, *, ref: str | None = None) -> object:
    """A kick of what began until then."""
    return end_request_row(
        OWN, ALICE, reason=LeaveReason.KICKED, until=WallMs(until), ref=ref, text="why"
    )


def means(row: object, *, since: int, topics: tuple[Topic, ...] = (OWN, LOBBY)) -> bool:
    """Whether alice's desk is meant by it."""
    found = end_requests_in([row])  # type: ignore[list-item]
    return matching_end_request(found, topics, ALICE, DESK, since=WallMs(since)) is not None


def test_a_dismissal_is_an_end_that_nobody_holds() -> None:
    """Whoever reads ends can read it; it has no stamp yet, and carries the words for the user."""
    row = end_request_row(OWN, ALICE, reason=LeaveReason.KICKED, until=WallMs(7), text="why")
    assert (row.live, row.holder, row.stamp, row.epoch) == (False, "", 0, 0)
    assert decode_end(row.value).reason == "kicked"
    (found,) = end_requests_in([row])
    assert (found.until, found.ref, found.text) == (7, None, "why")


def test_no_session_can_have_the_key_of_a_dismissal() -> None:
    """Else a client could keep kicks away from itself by its choice of an id."""
    for ref in (None, "0011223344556677"):
        key = end_request_row(OWN, ALICE, reason=LeaveReason.LEFT, until=WallMs(7), ref=ref).key[2]
        try:
            identifier(key, what="session")
        except FrameRefused:
            continue
        raise AssertionError(key)


def test_other_rows_are_none() -> None:
    """An entry, live or ended, dismisses nobody."""
    row = end_request_row(OWN, ALICE, reason=LeaveReason.LEFT, until=WallMs(7))
    entry = row._replace(key=(OWN, ALICE, DESK))
    assert is_end_request(row)
    assert not is_end_request(entry)
    assert end_requests_in([entry]) == []


def test_who_was_named_by_an_entry_that_has_just_ended_is_meant() -> None:
    """Whoever named it had not heard yet that alice left the room; found by seed 8366."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    stage.says(alice, Unset(topic="room:lobby"))
    stage.ticks()
    assert meets_a_kick(stage, ref=entry_ref((LOBBY, ALICE, SessionId("s1")))) == [alice]


def meets_a_kick(stage: Stage, *, ref: str) -> list[ConnectionId]:
    """Whose connections are closed when the kick arrives."""
    row = end_request_row(OWN, ALICE, reason=LeaveReason.KICKED, until=WallMs(1 << 50), ref=ref)
    effects = stage.hears(stage.replica.says(stage.replica.stamped(row)))
    return [effect.connection for effect in effects if isinstance(effect, CloseClient)]


def test_it_means_what_had_begun_and_nothing_that_begins_later() -> None:
    """However late it arrives."""
    assert means(row_until(100), since=99)
    assert means(row_until(100), since=100)
    assert not means(row_until(100), since=101)


def test_with_a_ref_it_means_one_session_by_any_of_its_entries() -> None:
    """In a room, or in the user's own topic."""
    for topic in (OWN, LOBBY):
        assert means(row_until(100, ref=entry_ref((topic, ALICE, DESK))), since=1)
    other = row_until(100, ref=entry_ref((LOBBY, ALICE, "phone")))
    assert not means(other, since=1)
    lobby = row_until(100, ref=entry_ref((LOBBY, ALICE, DESK)))
    assert not means(lobby, since=1, topics=(OWN,))
