"""What a replica writes into the durable map."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crdt import Row, Rows, Stamp, epoch_resume
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.replica.user_records import intent_records, records_of_last_seen
from presence_actors.core.values import (
    LAST_SEEN_KEY,
    LastSeenValue,
    decode_intent,
    decode_last_seen,
)
from tests.unit.core.builders import LOBBY, WALL, end, entry, intent, map_of, stamp, unstamped, user

DRIFT_MS_MAX: Final = 500


def turns(held: list[Row], *chosen: Row) -> list[int]:
    """The turn that each choice gets where these are held."""
    return [epoch_resume(row.epoch) for row in written(held, map(unstamped, chosen))]


def written(held: list[Row], chosen: Iterable[Row], *, sent: int = 0) -> list[Row]:
    """What becomes of choices that come in at `WALL`."""
    return intent_records(
        (map_of(), map_of(*held)),
        Rows.of(chosen),
        sent=Instant(sent),
        wall=WallMs(WALL),
        drift_ms_max=DRIFT_MS_MAX,
    )


def test_of_two_choices_at_once_the_private_one_wins() -> None:
    """It takes the turn after the one it saw; any other takes the one it saw."""
    dnd, invisible = intent(status="dnd"), intent(status="invisible")
    assert turns([], dnd, invisible) == [0, 1]
    held = [intent(status="invisible", epoch=3 << 32)]
    assert turns(held, dnd, invisible) == [3, 4]


def test_a_choice_is_behind_the_one_that_its_gateway_had_been_shown() -> None:
    """Though the replica that writes it has not heard of that one yet."""
    seen = 3 << 32
    chosen = [intent(status=status)._replace(epoch=seen) for status in ("dnd", "invisible")]
    rows = written([], [row._replace(stamp=Stamp(0)) for row in chosen])
    assert [epoch_resume(row.epoch) for row in rows] == [3, 4]


def test_a_choice_that_comes_late_leaves_what_was_chosen_since() -> None:
    """Its gateway could reach nobody for a while, and the user has gone on at another one."""
    held = [intent(status="invisible", written=0)]
    made = 5_000
    chosen = intent(status="away")._replace(stamp=Stamp(made))
    late = [2 * DRIFT_MS_MAX, 2 * DRIFT_MS_MAX + 1]
    assert [len(written(held, [chosen], sent=made + late_ms)) for late_ms in late] == [1, 0]
    assert len(written([], [chosen], sent=made + 60_000)) == 1


def test_of_two_choices_that_clients_say_again_the_later_one_holds() -> None:
    """Whichever client comes back first."""
    old, new = (
        intent(status=status, made=made)._replace(stamp=Stamp(0))
        for status, made in (("invisible", -90_000), ("dnd", -60_000))
    )
    first = written([], [old])[0]._replace(stamp=stamp(1))
    assert [decode_intent(row.value).status for row in written([first], [new])] == ["dnd"]
    first = written([], [new])[0]._replace(stamp=stamp(1))
    assert written([first], [old]) == []


def test_a_choice_that_a_client_says_again_beats_none_that_was_made_here() -> None:
    """Its hello may have waited for long, and then it looks newer than it is."""
    again = intent(status="away", made=60_000)._replace(stamp=Stamp(0))
    assert written([intent(status="invisible", written=0)], [again]) == []


def test_when_a_device_goes_it_is_noted_for_its_user() -> None:
    """Once, if several go; rooms have nothing to remember."""
    topic = "default/user:alice"
    rows = [end(entry(topic=topic, session=session), written=2) for session in ("s1", "s2")]
    (record,) = records_of_last_seen(
        map_of(),
        [(row, WallMs(WALL + 7)) for row in (*rows, end(entry(topic=LOBBY), written=2))],
        WallMs(WALL + 7),
    )
    assert record.key == (topic, user("alice"), LAST_SEEN_KEY)
    assert decode_last_seen(record.value) == LastSeenValue(WallMs(WALL + 7), "left")
