"""An intent that has ended is dropped only when no older version of it can come back."""

import pytest

from crdt import Rows
from presence_actors.config import Knobs
from presence_actors.core.epochs import intent_epoch
from presence_actors.core.replica.records.retention import Retention, records_to_restore
from presence_actors.core.stored import Sessions, ShardKey, StoredShard
from presence_actors.core.values import decode_intent
from tests.unit.core.builders import NOTHING, SHARD, WALL, at, intent, map_of

DAY_MS = 86_400_000
KNOBS = Knobs(ended_intent_ms=30 * DAY_MS)
LATER = 31 * DAY_MS


def made(user="alice", *, turn=0, when=0, **value):
    return intent(user, epoch=intent_epoch(turn, WALL + when), written=when, **value)


def in_contact(until, *stored):
    retention = Retention(map_of(*stored), KNOBS, None)
    for instant in (until - KNOBS.lost_grace_ms, until):
        retention.note_contact(at(instant), is_whole=True)
    return retention


def file_of(*records):
    return StoredShard(ShardKey(1, SHARD), Rows.of(records), NOTHING, Sessions([], {}))


@pytest.mark.parametrize(
    ("record", "is_dropped"),
    [
        pytest.param(made(), True, id="cleared"),
        pytest.param(made(status="dnd", until=9), True, id="ended"),
        pytest.param(made(status="dnd", until=2 * DAY_MS), False, id="ended lately"),
        pytest.param(made(status="dnd"), False, id="for ever"),
        pytest.param(made(text="Away until May"), False, id="a text for ever"),
    ],
)
def test_only_an_intent_that_has_ended_long_ago_is_dropped(record, is_dropped):
    assert in_contact(LATER).may_drop(record) is is_dropped


def test_nothing_is_dropped_until_contact_has_lasted():
    retention = in_contact(DAY_MS)
    retention.note_contact(at(DAY_MS + 1), is_whole=False)
    for instant in (LATER, LATER + KNOBS.lost_grace_ms - 1):
        retention.note_contact(at(instant), is_whole=True)
    assert not retention.may_drop(made())


def test_an_intent_with_a_turn_is_emptied_once_and_keeps_its_turn():
    retention, record = in_contact(LATER), made(turn=1, status="invisible", text="Out", until=9)
    assert not retention.may_drop(record)
    (emptied,) = retention.emptied([record])
    assert (emptied.epoch, decode_intent(emptied.value).text) == (record.epoch, "")
    assert retention.emptied([emptied]) == []


def test_an_expired_intent_is_admitted_only_to_supersede_a_stored_one():
    retention = in_contact(LATER, made(status="dnd"))
    alice, bob = (made(user, when=5) for user in ("alice", "bob"))
    assert retention.admit([alice, bob], at(LATER)) == [alice]


def test_an_old_backup_restores_only_the_intents_with_a_turn():
    busy, hidden = made(status="dnd"), made("bob", turn=1, status="invisible")
    backup, limit_ms = [file_of(busy, hidden)], KNOBS.ended_intent_ms
    assert records_to_restore(backup, WALL + DAY_MS, ended_intent_ms=limit_ms) == (
        [busy, hidden],
        0,
    )
    assert records_to_restore(backup, WALL + LATER, ended_intent_ms=limit_ms) == ([hidden], 1)


def test_of_two_files_the_later_intent_is_restored():
    earlier, later = made(status="dnd"), made(status="away", when=5)
    backup = [file_of(later), file_of(earlier)]
    assert records_to_restore(backup, WALL + 9, ended_intent_ms=DAY_MS) == ([later], 0)
