"""Tests a replica with sessions that have moved to another gateway."""

from crdt import Origin
from presence_actors.core.values import decode_end
from tests.unit.core.builders import G0, G1, W0, W1, WALL, entry, stamp
from tests.unit.core.replica.replica_stage import KNOBS, Stage, attach, gossip

OURS = entry(origin=W1)
THERE = entry(origin=W1, holder=G1, resume=1, written=2)


def test_an_entry_that_moved_is_not_ended() -> None:
    """The old gateway announces the superseding row instead of the entry."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(OURS))
    stage.hears(G0, attach(number=2, superseded=[THERE]))
    assert stage.entry(OURS) == THERE


def test_a_moved_entry_is_not_ended_if_its_old_row_arrives_after_the_announcement() -> None:
    """A lagging peer still has the old row."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(superseded=[THERE]))
    stage.hears(W1, gossip(OURS))
    assert stage.entry(OURS) == THERE


def test_a_superseding_row_is_ignored_for_an_unknown_entry() -> None:
    """The session may have ended long ago."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(superseded=[THERE]))
    assert stage.entry(THERE) is None


def test_a_superseding_row_is_ignored_if_the_entry_is_newer() -> None:
    """The session had come back to the gateway, and ended there."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(superseded=[THERE]))
    stage.hears(W1, gossip(entry(origin=W1, resume=2, written=3)))
    assert stage.ended(OURS)


def test_a_superseding_row_older_than_the_horizon_is_ignored() -> None:
    """Its tombstone may have been dropped."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(OURS))
    later = WALL + KNOBS.horizon_ms + 10
    stage.hears(G0, attach(number=2, superseded=[THERE]), wall=later)
    stored = stage.entry(OURS)
    assert stored is not None
    assert (stored.origin, decode_end(stored.value).reason) == (Origin(W0), "left")


def test_an_entry_ends_if_its_superseding_row_is_refused() -> None:
    """The clock of that row's origin was far ahead."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(OURS))
    ahead = THERE._replace(stamp=stamp(2 * KNOBS.horizon_ms))
    stage.hears(G0, attach(number=2, superseded=[ahead]))
    assert stage.ended(OURS)
