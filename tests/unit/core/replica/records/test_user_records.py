"""Tests the records that a replica writes to the durable map."""

from typing import Final

from crdt import Rows
from presence_actors.core.epochs import intent_epoch, made_at
from presence_actors.core.instants import WallMs
from presence_actors.core.replica.records.user_records import intent_records, records_of_last_seen
from presence_actors.core.values import (
    LAST_SEEN_KEY,
    LastSeenValue,
    decode_last_seen,
)
from tests.unit.core.builders import LOBBY, WALL, end, entry, intent, map_of, unstamped, user

DRIFT_MS_MAX: Final = 500


def written(stored, made):
    """Return the times of the records for an intent that arrives at `WALL`."""
    row = unstamped(intent(status="dnd", epoch=intent_epoch(0, WALL + made)))
    records = intent_records(
        (map_of(), map_of(*stored)), Rows.of([row]), wall=WALL, drift_ms_max=DRIFT_MS_MAX
    )
    return [made_at(record) - WALL for record in records]


def test_an_intent_keeps_its_time_and_is_written_only_if_newer():
    stored = [intent(status="away", epoch=intent_epoch(3, WALL - 60_000))]
    assert written(stored, -59_999) == [-59_999]
    assert written(stored, -60_000) == []


def test_an_intent_from_the_future_gets_the_time_of_its_arrival():
    assert written([], 2 * DRIFT_MS_MAX) == [2 * DRIFT_MS_MAX]
    assert written([], 2 * DRIFT_MS_MAX + 1) == [0]


def test_devices_that_leave_produce_one_last_seen_record_per_user() -> None:
    """Tombstones in rooms produce none."""
    topic = "default/user:alice"
    rows = [end(entry(topic=topic, session=session), written=2) for session in ("s1", "s2")]
    (record,) = records_of_last_seen(
        map_of(),
        [(row, WallMs(WALL + 7)) for row in (*rows, end(entry(topic=LOBBY), written=2))],
        WallMs(WALL + 7),
    )
    assert record.key == (topic, user("alice"), LAST_SEEN_KEY)
    assert decode_last_seen(record.value) == LastSeenValue(WallMs(WALL + 7), "left")
