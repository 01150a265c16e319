"""A gateway's tracking of invisible users."""

from presence_actors.config import Knobs
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.topics.invisible import ROUNDS_PER_HORIZON, InvisibleUsers
from presence_actors.core.values import FOR_ALL
from tests.unit.core.builders import G0, at, intent

KNOBS = Knobs()
ALICE = "default/user:alice"
INVISIBLE = intent("alice", status="invisible")._replace(holder=FOR_ALL)
LOBBY, YARD = ((f"default/room:{name}", "alice", "s1") for name in ("lobby", "yard"))


def tracker() -> InvisibleUsers:
    hidden = InvisibleUsers(Context(G0, KNOBS, at(0)), shards=1)
    for namespace in ("default", "other"):
        hidden.of(namespace)
    return hidden


def rounds_until_dropped(hidden: InvisibleUsers, *, at_most: int = 100) -> int | None:
    for rounds in range(1, at_most):
        hidden.age(0, INVISIBLE)
        if not hidden.of("default"):
            return rounds
    return None


def test_a_users_live_entries_are_found_in_the_own_namespace_only() -> None:
    hidden, foreign = tracker(), ("other/room:lobby", "alice", "s2")
    hidden.note_entry("default", LOBBY, True)
    assert hidden.entries_of(ALICE) == [LOBBY]
    hidden.note_entry("default", YARD, False)
    for key in (LOBBY, YARD, foreign):
        hidden.note_entry(key[0].partition("/")[0], key, True)
    assert hidden.entries_of(ALICE) == [LOBBY, YARD]
    for key in (LOBBY, YARD, foreign, foreign):
        hidden.note_entry(key[0].partition("/")[0], key, False)
    assert hidden._entries == {}


def test_an_intent_is_kept_at_least_as_long_as_the_tombstones_that_it_caused() -> None:
    hidden = tracker()
    hidden.merge(0, INVISIBLE)
    rounds = rounds_until_dropped(hidden)
    round_ms = KNOBS.horizon_ms // ROUNDS_PER_HORIZON
    assert 0 <= (rounds - 2) * round_ms - KNOBS.horizon.retention_ms < round_ms
    assert not list(hidden.intents)


def test_an_intent_that_hides_an_entry_does_not_age_and_is_looked_up() -> None:
    hidden, other = tracker(), tracker()
    for one in (hidden, other):
        one.merge(0, INVISIBLE)
    hidden.age(0, INVISIBLE)
    hidden.note_entry("default", LOBBY, True)
    assert list(hidden.take_doubted()) == [ALICE]
    assert rounds_until_dropped(hidden) is None
    assert list(hidden.take_doubted()) == [ALICE]
    hidden.note_entry("default", LOBBY, False)
    assert rounds_until_dropped(hidden) == rounds_until_dropped(other)
