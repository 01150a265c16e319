"""Which rows the marker of a forgotten user erases."""

import pytest

from crdt import Row
from presence_actors.core.entries import EntryStatus
from presence_actors.core.epochs import intent_epoch
from presence_actors.core.shared import rules
from presence_actors.core.shared.rules import Marker, Markers, generation_of, marker_row
from presence_actors.core.values import (
    EntryValue,
    LastSeenValue,
    NotifiedValue,
    encode_value,
    pack_status,
)
from tests.golden.records import AT, VALUES, record

GENERATION = generation_of(AT)


def markers_of(*users: str, at: int = AT, secret: bytes = b"one") -> Markers:
    markers = Markers()
    for user in users:
        markers.add(marker_row("default", user, Marker(at, secret), kept_ms=100))
    return markers


def switch(user: str, kind: str, at: int, namespace: str = "default") -> Row:
    return rules.switched_on(rules.rule_key(namespace, user, kind), at)


def revoked(user: str, up_to: int) -> Row:
    return rules.revocation(rules.rule_key("default", user, "revoked"), up_to, ends=None)


def told(generation: int, at: int) -> Row:
    value = NotifiedValue("online", 1, "offline", at)
    return record("alice", "told", 7 << 32 | generation << 2 | 1, value)


@pytest.mark.parametrize(
    ("row", "is_erased"),
    [
        (record("alice", "intent", intent_epoch(9, AT + 5), VALUES["dnd"]), True),
        (record("alice", "intent", intent_epoch(GENERATION, AT), VALUES["dnd"]), True),
        (record("alice", "intent", intent_epoch(GENERATION, AT + 1), VALUES["dnd"]), False),
        (record("alice", "last_seen", AT + 5, LastSeenValue(AT + 5)), True),
        (record("bob", "last_seen", 5, LastSeenValue(5)), False),
        (told(0, AT + 1), True),
        (told(GENERATION, AT), True),
        (told(GENERATION, AT + 1), False),
        (switch("alice", "hides/bob", AT), True),
        (switch("bob", "hides/alice", AT), True),
        (rules.switched_off((on := switch("bob", "hidden_from/alice", AT)).key, AT + 5, on), True),
        (switch("bob", "hides/alice", AT + 1), False),
        (switch("bob", "hides/alice/2", AT), False),
        (switch("bob", "hides/alice", AT, "acme"), False),
        (revoked("alice", AT + 999), True),
        (revoked("alice", AT + 1_999), False),
        (revoked(rules.ALL, 999), False),
    ],
)
def test_a_marker_erases_what_names_its_user_and_does_not_follow_it(row, is_erased) -> None:
    assert markers_of("alice").erases(row) == is_erased


def test_only_an_entry_that_follows_the_marker_knowingly_stays() -> None:
    def ends(user: str, since: int, *, has_returned: bool) -> bool:
        status = pack_status(EntryStatus.ONLINE, has_returned=has_returned)
        value = encode_value(EntryValue(since, "web", {}))
        entry = Row(("default/room:a", user, "s"), 1, "", 1, status, "", value)
        return markers_of("alice").ends(entry)

    assert ends("alice", AT + 1, has_returned=False)
    assert ends("alice", AT, has_returned=True)
    assert not ends("alice", AT + 1, has_returned=True)
    assert not ends("bob", AT, has_returned=False)


def test_the_latest_marker_under_any_secret_counts_until_it_ends() -> None:
    markers, later = markers_of("alice", "bob"), Marker(AT + 50, b"another")
    row = marker_row("default", "alice", later, kept_ms=100)
    assert b"alice" not in repr(row).encode()
    assert [markers.add(row), markers.add(row)] == [True, False]
    assert (markers.find("default", "alice"), markers.secret_of("default")) == (later, b"another")
    markers.drop_ended(AT + 100)
    assert (markers.find("default", "alice"), markers.find("default", "bob")) == (later, None)
    markers.drop_ended(AT + 150)
    assert not markers
