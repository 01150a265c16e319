"""One replica, and gateways whose sessions went on elsewhere."""

from __future__ import annotations

from crdt import Origin
from presence_actors.core.values import decode_end
from tests.unit.core.builders import G0, G1, W0, W1, WALL, entry, stamp
from tests.unit.core.replica.replica_stage import KNOBS, Stage, attach, gossip

OURS = entry(origin=W1)
THERE = entry(origin=W1, holder=G1, resume=1, written=2)


def test_who_went_on_elsewhere_has_not_left() -> None:
    """The gateway does not hold the entry any more, and says what beat it."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(OURS))
    stage.hears(G0, attach(number=2, beaten=[THERE]))
    assert stage.entry(OURS) == THERE


def test_nor_if_the_old_entry_comes_after_the_gateway() -> None:
    """A peer that is behind has it still."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(beaten=[THERE]))
    stage.hears(W1, gossip(OURS))
    assert stage.entry(OURS) == THERE


def test_of_an_entry_that_is_not_known_what_beat_it_does_not_count() -> None:
    """It may be long over (seed 6555)."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(beaten=[THERE]))
    assert stage.entry(THERE) is None


def test_what_beat_an_entry_does_not_count_where_the_entry_is_newer() -> None:
    """The session had come back to the gateway, and ended there."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(beaten=[THERE]))
    stage.hears(W1, gossip(entry(origin=W1, resume=2, written=3)))
    assert stage.ended(OURS)


def test_nor_where_its_own_end_may_be_forgotten() -> None:
    """It is older than the horizon."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(OURS))
    later = WALL + KNOBS.horizon_ms + 10
    stage.hears(G0, attach(number=2, beaten=[THERE]), wall=later)
    held = stage.entry(OURS)
    assert held is not None
    assert (held.origin, decode_end(held.value).reason) == (Origin(W0), "left")


def test_nor_if_it_is_refused() -> None:
    """Its home had a clock that was far ahead."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(OURS))
    ahead = THERE._replace(stamp=stamp(2 * KNOBS.horizon_ms))
    stage.hears(G0, attach(number=2, beaten=[ahead]))
    assert stage.ended(OURS)
