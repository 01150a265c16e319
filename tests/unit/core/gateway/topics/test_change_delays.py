"""Which rows count for the delay from a change to its subscribers."""

import pytest

from crdt import Origin, Row
from crdt.hlc import pack_stamp
from presence_actors.core.vocabulary import Snap, Sub
from tests.unit.core.builders import G1, W1, WALL, end, entry
from tests.unit.core.gateway.gateway_stage import Stage, told

ROOM = Sub(topics=["room:lobby"])


def arrives(stage: Stage, row: Row, *, age_ms: int, origin: str = W1) -> None:
    """Deliver a row that another replica stamped `age_ms` ago, and publish it."""
    stamp = pack_stamp(WALL + stage.at - age_ms, 0)
    stage.hears(stage.replica.says(row._replace(holder=G1, stamp=stamp, origin=Origin(origin))))
    stage.passes(1_000)


def delays(stage: Stage) -> dict[str, tuple[int, int]]:
    """Return the number and the sum of the delays from each zone."""
    by_zone = stage.machine.measure().delays
    return {zone: (sum(one.counts), one.sum_ms) for zone, one in by_zone.items()}


def watching(sub: Sub = ROOM, *, ready: bool = True) -> Stage:
    stage = Stage(ready=ready)
    stage.says(stage.enters("carol"), sub)
    stage.passes(2_000)
    return stage


def test_a_change_counts_from_its_stamp_under_the_zone_that_made_it() -> None:
    stage = watching()
    arrives(stage, entry("bob"), age_ms=7)
    arrives(stage, entry("dave"), age_ms=4_000, origin="b/w0/01")
    assert delays(stage) == {"a": (1, 7), "b": (1, 4_000)}


def test_the_wait_of_a_leave_for_its_tick_is_included() -> None:
    stage = watching()
    arrives(stage, entry("bob"), age_ms=0)
    arrives(stage, end(entry("bob"), written=1), age_ms=3)
    assert delays(stage) == {"a": (2, 3 + stage.knobs.gateway_tick_ms)}


def test_the_status_of_a_watched_user_counts() -> None:
    stage = watching(Sub(users=["bob"]))
    arrives(stage, entry("bob")._replace(key=("default/user:bob", "bob", "s1")), age_ms=9)
    assert delays(stage) == {"a": (1, 9)}


def test_a_row_that_is_announced_again_does_not_count() -> None:
    stage = watching()
    arrives(stage, entry("bob"), age_ms=5)
    arrives(stage, entry("bob"), age_ms=1)
    assert delays(stage) == {"a": (1, 5)}


def test_the_rows_of_a_snapshot_do_not_count() -> None:
    stage = Stage()
    stage.replica.stamped(entry("bob")._replace(holder=G1))
    carol = stage.enters("carol")
    stage.says(carol, ROOM)
    (snapshot,) = told(stage.ticks(), carol)
    assert isinstance(snapshot, Snap)
    assert len(snapshot.state) == 1
    assert delays(stage) == {"a": (0, 0)}


@pytest.mark.parametrize(("sub", "ready"), [(ROOM, False), (Sub(users=["erin"]), True)])
def test_a_row_of_a_syncing_replica_or_without_subscribers_does_not_count(
    sub: Sub, *, ready: bool
) -> None:
    stage = watching(sub, ready=ready)
    arrives(stage, entry("bob"), age_ms=50_000)
    assert delays(stage) == {"a": (0, 0)}
