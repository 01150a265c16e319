"""Which records of another file or of a backup a replica writes."""

import pytest

from crdt import LWWMap, Rows, VersionVector
from presence_actors.core.epochs import intent_epoch
from presence_actors.core.limits import ENDED_ORIGINS_MAX
from presence_actors.core.replica.records.adoption import (
    newer_records,
    records_to_compact,
    restored_records,
    to_report_anew,
)
from presence_actors.core.replica.webhooks.ledger import is_known_offline
from presence_actors.core.replica.webhooks.user_rows import ACCEPTED, DISPUTED
from presence_actors.core.values import IntentValue, LastSeenValue, NotifiedValue, decode_notified
from tests.golden.records import AT, RULES, record


def map_of(*rows) -> LWWMap:
    durable = LWWMap(drift_ms_max=0)
    durable.load(Rows.of(rows), VersionVector(), wall_ms=AT)
    return durable


def intent(status: str, turn: int, made: int):
    value = IntentValue(status, "", "", None)
    return record("alice", "intent", intent_epoch(turn, made), value, holder="*" if turn else "")


def last_seen(at: int, user: str = "alice", **fields):
    return record(user, "last_seen", at, LastSeenValue(at), **fields)


def told(status: str, number: int, state: int = ACCEPTED):
    """Return a webhook record of the generation 7."""
    value = NotifiedValue(status, state, "offline", AT)
    return record("alice", "told", number << 32 | 7 << 2 | state, value)


def test_only_the_greatest_version_above_the_stored_one_is_adopted() -> None:
    durable = map_of(last_seen(5), last_seen(5, "bob"), last_seen(5, "eve"))
    rows = [last_seen(7), last_seen(6), last_seen(5, "bob"), last_seen(4, "eve"), last_seen(0, "z")]
    assert newer_records(durable, rows) == [last_seen(7), last_seen(0, "z")]


@pytest.mark.parametrize(
    ("stored", "saved", "plain", "forced"),
    [
        (None, intent("dnd", 0, 5), "added", "added"),
        (intent("dnd", 0, 5), intent("dnd", 0, 5), "equal", "equal"),
        (intent("dnd", 0, 5), intent("away", 0, 6), "updated", "updated"),
        # A cluster that lost its data counts turns from 0 again.
        (intent("dnd", 0, 9), intent("away", 3, 5), "kept", "replaced"),
        (intent("invisible", 3, 5), intent("away", 0, 9), "updated", "updated"),
        (intent("dnd", 0, 9), intent("invisible", 1, 5), "kept", "replaced"),
        (intent("invisible", 2, 9), intent("dnd", 0, 5), "kept", "replaced"),
        (last_seen(5), last_seen(6), "updated", "updated"),
        (last_seen(6), last_seen(5), "kept", "replaced"),
    ],
)
def test_a_restore_keeps_what_is_newer_unless_it_replaces(stored, saved, plain, forced) -> None:
    for replace, outcome in ((False, plain), (True, forced)):
        written, counts = restored_records(
            map_of(*filter(None, [stored])), [saved], AT, replace=replace
        )
        assert counts == {outcome: 1}
        assert [row.value for row in written] == (
            [] if outcome in ("kept", "equal") else [saved.value]
        )
        for row in written if stored else ():
            assert row.epoch > stored.epoch
            assert row.holder == (saved.holder or stored.holder)
            assert restored_records(map_of(row), [saved], AT, replace=True) == ([], {"equal": 1})


@pytest.mark.parametrize(
    ("stored", "saved", "outcome", "number"),
    [
        (None, told("away", 6), "added", AT // 1_000 + 60),
        (None, told("away", AT // 1_000 + 99), "added", AT // 1_000 + 99),
        (told("online", 5), told("away", 6), "updated", AT // 1_000 + 60),
        (told("away", 6), told("away", 6), "equal", AT // 1_000 + 60),
        (told("online", 7), told("away", 6), "kept", None),
    ],
)
def test_a_restore_disputes_a_webhook_record_once(stored, saved, outcome, number) -> None:
    expected = [] if number is None else [told("away", number, DISPUTED)]
    for replace in (False, True):
        found = restored_records(map_of(*filter(None, [stored])), [saved], AT, replace=replace)
        assert found == (expected, {outcome: 1})
        again = restored_records(map_of(*expected or [stored]), [saved], 2 * AT, replace=replace)
        assert again == ([], {"kept": 1})


@pytest.mark.parametrize("rule", RULES)
def test_the_greater_epoch_of_a_rule_wins_even_against_replace(rule) -> None:
    newer = rule._replace(epoch=rule.epoch + 1)
    assert newer_records(map_of(rule), [newer, rule]) == [newer]
    assert newer_records(map_of(newer), [rule]) == []
    assert restored_records(map_of(rule), [newer], AT, replace=False) == ([newer], {"updated": 1})
    assert restored_records(map_of(rule), [rule], AT, replace=True) == ([], {"equal": 1})
    assert restored_records(map_of(newer), [rule], AT, replace=True) == ([], {"kept": 1})


def test_the_smallest_ended_origins_are_compacted_beyond_the_limit() -> None:
    count = ENDED_ORIGINS_MAX + 2
    rows = [
        last_seen(5, f"user{size}-{number}", origin=f"a/w0/{size}")
        for size in range(1, count + 1)
        for number in range(size)
    ]
    durable = map_of(*rows)
    assert records_to_compact(durable, running=VersionVector()) == rows[:3]
    assert records_to_compact(durable, running=VersionVector({"a/w0/1": 1})) == rows[1:3]
    assert records_to_compact(durable, running=VersionVector({"a/w0/1": 1, "a/w0/9": 1})) == []


def test_a_restored_offline_waits_for_a_receiver_only_where_there_is_one() -> None:
    """Otherwise a service without a webhook would keep the record for ever."""
    restored = decode_notified(to_report_anew(told("offline", 5), AT).value)
    assert [is_known_offline(restored, zone) for zone in ("a", None)] == [False, True]
