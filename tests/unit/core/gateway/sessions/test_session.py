"""Sessions of one gateway, and their entries as rows."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import epoch_resume
from presence_actors.core.entries import EntryStatus, merge_patch, meta_size
from presence_actors.core.epochs import attachment_of, entry_epoch
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.sessions.session import (
    Announcement,
    Session,
    State,
    session_start,
)
from presence_actors.core.ids import Namespace, Topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import ROOMS_PER_SESSION_MAX
from presence_actors.core.values import LeaveReason, decode_end, decode_entry, entry_status
from presence_actors.core.vocabulary import Identity, Set, Unset
from tests.unit.core.builders import G0, LOBBY, at, session, user

OWN = Topic("default/user:alice")
SINCE = WallMs(5)


def alice(resume: int = 0) -> Session:
    """Return a session of Alice's desktop."""
    return Session(
        Identity(Namespace("default"), user("alice")),
        session("s1"),
        resume=resume,
        status=EntryStatus.AWAY,
        device="desktop",
        since=SINCE,
    )


@pytest.mark.parametrize(
    ("since", "again"),
    [
        (None, False),
        (950, True),
        (1_010, False),
        (1_500, True),
        (40, False),
        (60, False),
        (90, True),
    ],
)
def test_a_set_with_a_distant_since_is_a_restatement(since: int | None, *, again: bool) -> None:
    """Our clock may have been set since the `hello`, and another gateway's may be ahead."""
    connection = Connection(1, Identity(Namespace("default"), user("alice")), lease_ms=None)
    message = Set(topic="room:lobby", since=None if since is None else WallMs(since))
    assert not connection.is_restatement(message, at(0), drift_ms_max=20)
    connection.hello_at = Now(Instant(7), WallMs(1_000))
    now = Now(Instant(17), WallMs(50))
    assert connection.is_restatement(message, now, drift_ms_max=20) is again
    assert not connection.is_restatement(Unset(topic="room:lobby"), now, drift_ms_max=20)


@pytest.mark.parametrize(
    ("text", "start"),
    [
        ("000000000064-00ff", 100),
        ("000000000064", 100),
        ("00000000006-00ff", None),
        ("zzzzzzzzzzzz-00ff", None),
        ("", None),
        ("my own session", None),
    ],
)
def test_a_minted_session_id_encodes_its_start(text: str, start: int | None) -> None:
    """Any other id has no start, which is not an error."""
    assert session_start(text) == start


@pytest.mark.slow
@given(st.text())
def test_session_start_accepts_any_id(text: str) -> None:
    """Clients choose the ids."""
    session_start(text)


def test_a_session_has_a_name_a_topic_and_rooms() -> None:
    """The user's own topic does not count as a room."""
    found = alice()
    found.set_entry(OWN, attachment=1, since=SINCE, meta={})
    found.set_entry(LOBBY, attachment=1, since=SINCE, meta={})
    assert found.key == ("default", "alice", "s1")
    assert found.topic == OWN
    assert list(found.rooms()) == [LOBBY]


def test_an_entry_is_a_row_of_its_holder_without_a_stamp() -> None:
    """The replica stamps it."""
    found = alice(resume=2)
    found.announcement = Announcement.SURE
    found.set_entry(LOBBY, attachment=3, since=SINCE, meta={"a": 1})
    row = found.row(LOBBY, G0)
    assert (row.key, row.stamp, row.origin, row.holder) == ((LOBBY, "alice", "s1"), 0, "", G0)
    assert row.epoch == entry_epoch(resume=2, attachment=3)
    assert entry_status(row.status) == EntryStatus.AWAY
    value = decode_entry(row.value)
    assert (value.since, value.device, value.meta) == (SINCE, "desktop", {"a": 1})


def test_a_tombstone_has_the_epoch_of_its_entry_and_a_reason() -> None:
    """The epoch is never greater: only the holder raises it."""
    found = alice(resume=1)
    found.set_entry(LOBBY, attachment=3, since=SINCE, meta={})
    row = found.end_row(LOBBY, G0, LeaveReason.TIMEOUT)
    assert (row.live, row.epoch) == (False, found.row(LOBBY, G0).epoch)
    assert decode_end(row.value).reason == "timeout"


def test_setting_an_entry_again_changes_the_meta_and_keeps_the_start() -> None:
    """It never lowers the epoch."""
    found = alice()
    found.set_entry(LOBBY, attachment=5, since=SINCE, meta={"a": 1})
    held = found.set_entry(LOBBY, attachment=4, since=WallMs(99), meta={"b": 2})
    assert (held.since, held.meta) == (SINCE, {"b": 2})
    assert attachment_of(held.epoch) == 5


def test_a_rejoined_entry_has_a_greater_epoch_than_its_tombstone() -> None:
    """This holds even if a refutation had raised the old epoch.

    Otherwise the replica would refuse a room that is left and rejoined within one flush as too old,
    and lose its changes. See also tests/simulation/test_resume_anywhere.py.
    """
    found = alice()
    found.set_entry(LOBBY, attachment=1, since=SINCE, meta={})
    found.entries[LOBBY].epoch += 2
    raised = found.entries[LOBBY].epoch
    found.drop(LOBBY)
    assert found.set_entry(LOBBY, attachment=1, since=SINCE, meta={}).epoch > raised
    found.drop(LOBBY)
    assert found.set_entry(LOBBY, attachment=9, since=SINCE, meta={}).epoch == entry_epoch(
        resume=found.resume, attachment=9
    )


def test_only_so_many_ended_entries_are_remembered() -> None:
    """The limit is that of a session's rooms, and the oldest is dropped first."""
    found = alice()
    for number in range(ROOMS_PER_SESSION_MAX + 1):
        topic = Topic(f"default/room:{number}")
        found.set_entry(topic, attachment=1, since=SINCE, meta={})
        found.drop(topic)
    assert len(found.ended) == ROOMS_PER_SESSION_MAX
    assert Topic("default/room:0") not in found.ended


def test_a_new_attachment_or_resumption_raises_the_epoch() -> None:
    """The entry then supersedes its earlier rows."""
    found = alice()
    found.set_entry(LOBBY, attachment=1, since=SINCE, meta={})
    first = found.entries[LOBBY].epoch
    found.raise_epoch(LOBBY, attachment=2)
    second = found.entries[LOBBY].epoch
    found.resume = 1
    found.raise_epoch(LOBBY, attachment=2)
    assert first < second < found.entries[LOBBY].epoch
    assert epoch_resume(found.entries[LOBBY].epoch) == 1


def test_what_a_replaced_session_keeps_stays_under_its_old_resumption() -> None:
    """The client is at another gateway, with a greater resume number."""
    found = alice()
    found.set_entry(LOBBY, attachment=1, since=SINCE, meta={})
    found.resume = 3
    found.state = State.REPLACED
    found.raise_epoch(LOBBY, attachment=2)
    assert epoch_resume(found.entries[LOBBY].epoch) == 0
    assert attachment_of(found.entries[LOBBY].epoch) == 2


@pytest.mark.parametrize(
    ("target", "patch", "merged"),
    [
        ({"a": "b"}, {"a": "c"}, {"a": "c"}),
        ({"a": "b"}, {"b": "c"}, {"a": "b", "b": "c"}),
        ({"a": "b"}, {"a": None}, {}),
        ({"a": "b", "b": "c"}, {"a": None}, {"b": "c"}),
        ({"a": ["b"]}, {"a": "c"}, {"a": "c"}),
        ({"a": "c"}, {"a": ["b"]}, {"a": ["b"]}),
        ({"a": {"b": "c"}}, {"a": {"b": "d", "c": None}}, {"a": {"b": "d"}}),
        ({"a": [{"b": "c"}]}, {"a": [1]}, {"a": [1]}),
        ({"e": None}, {"a": 1}, {"e": None, "a": 1}),
        ({}, {"a": {"bb": {"ccc": None}}}, {"a": {"bb": {}}}),
        ({"a": "foo"}, {"a": {"b": None}}, {"a": {}}),
        ({"a": "foo"}, {"a": {"b": 1}}, {"a": {"b": 1}}),
    ],
)
def test_a_patch_merges_as_the_standard_has_it(
    target: dict[str, object], patch: dict[str, object], merged: dict[str, object]
) -> None:
    """The examples of RFC 7396, as far as they are objects."""
    before = repr(target)
    assert merge_patch(target, patch) == merged
    assert repr(target) == before


def test_the_size_of_a_meta_is_that_of_its_json() -> None:
    """In bytes, not in characters."""
    assert meta_size({}) == 2
    assert meta_size({"a": "ä"}) == len('{"a":"ä"}'.encode())
