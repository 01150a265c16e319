"""Whether the replicas of a new zone have what the old zone had."""

import pytest

from presence_actors.core.events import DiskRead, RestoreRequested
from presence_actors.core.limits import SAVE_INTERVAL_MS
from presence_actors.core.replica.coverage import Coverage, shards_behind
from tests.golden.records import W0
from tests.unit.core.replica.test_persistence import OWN, Lone, last_seen, stored


def replica(entries=5, records=5, saved=5, *, shard=0, is_synced=True) -> Coverage:
    """Return a replica with these stamps of one origin; 0 leaves the origin out."""
    vectors = ({W0: stamp} if stamp else {} for stamp in (entries, records, saved))
    return Coverage(shard, is_synced, *vectors)


@pytest.mark.parametrize(
    ("old", "new", "is_behind"),
    [
        pytest.param([replica()], [replica(), replica(6, 6, 6)], False, id="level"),
        pytest.param([replica(9, 9)], [replica()], False, id="later writes are not awaited"),
        pytest.param([replica(0, 0)], [replica(0, 0, 0)], False, id="a dropped origin"),
        pytest.param([replica()], [replica(), replica(entries=4)], True, id="an entry"),
        pytest.param([replica()], [replica(), replica(saved=4)], True, id="only in memory"),
        pytest.param([replica()], [replica(is_synced=False)], True, id="not synced"),
        pytest.param([replica()], [], True, id="no new replica"),
        pytest.param([], [replica()], True, id="no old replica"),
    ],
)
def test_a_shard_is_behind_until_every_new_replica_has_saved_the_earlier_writes(
    old: list[Coverage], new: list[Coverage], is_behind: bool
) -> None:
    other = [replica(shard=1)]
    earlier = [replica(5, 1), replica(1, 5), *other]
    behind = shards_behind(2, earlier=earlier, old=[*old, *other], new=[*new, *other])
    assert behind == ([0] if is_behind else [])


def test_a_record_counts_as_saved_once_the_disk_has_confirmed_it() -> None:
    worker = Lone(DiskRead([stored(OWN, last_seen("ann"))], [], []))
    worker.run(2 * SAVE_INTERVAL_MS)
    (loaded,) = worker.machine.coverage()
    assert list(loaded.records) == [W0]
    assert shards_behind(1, earlier=[loaded], old=[loaded], new=[loaded]) == []

    worker.answer = False
    worker.post(RestoreRequested(0, last_seen("ben"), replace=False))
    worker.run(2 * SAVE_INTERVAL_MS)
    unsaved = worker.machine.coverage()
    assert shards_behind(1, earlier=unsaved, old=unsaved, new=unsaved) == [0]

    worker.answer = True
    worker.run(2 * SAVE_INTERVAL_MS)
    assert shards_behind(1, earlier=unsaved, old=unsaved, new=worker.machine.coverage()) == []
