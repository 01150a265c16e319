"""What a zone does with its backups, and which it keeps."""

import pytest

from presence_actors.actors.backups.plan import EVERY_MS, KEPT_MS, Shards, Task, next_task, outdated
from presence_actors.storage.backup_home import Listing

NOW = 1_800_000_000_000
OLD = NOW - 2 * EVERY_MS
EMPTY, UNMARKED, MARKED = Listing({}), Listing({OLD: 9}), Listing({OLD: 9}, True, OLD)
OPEN, STARTING, CLOSED = (Shards(2, *one, True) for one in (([0, 1], []), ([0], []), ([0], [1])))
NEW = Shards(2, [], [0, 1], had_records=False)


@pytest.mark.parametrize(
    ("listing", "shards", "is_sealed", "task"),
    [
        (MARKED, CLOSED, True, Task.RESTORE),
        (MARKED, STARTING, True, None),
        (MARKED, OPEN, True, Task.UNSEAL),
        # Writes may have been confirmed beside this mark.
        (MARKED, CLOSED, False, Task.UNSEAL),
        (UNMARKED, CLOSED, True, Task.UNSEAL),
        (UNMARKED, NEW, True, Task.UNSEAL),
        (UNMARKED, CLOSED, False, None),
        (EMPTY, NEW, True, Task.OPEN),
        (EMPTY, NEW, False, None),
        (EMPTY, CLOSED, True, Task.UNSEAL),
        (UNMARKED, OPEN, False, Task.WRITE),
        (UNMARKED, OPEN._replace(had_records=False), False, None),
        (Listing({NOW - 1: 9}), OPEN, False, None),
        (Listing({NOW + KEPT_MS: 9}), OPEN, False, Task.WRITE),
    ],
)
def test_the_next_task(listing, shards, is_sealed, task) -> None:
    assert next_task(listing, shards, is_sealed=is_sealed, now=NOW) is task


def test_months_of_backups_stay_few_and_none_outlasts_its_time() -> None:
    backups, last_good = {}, NOW + 1_000 * EVERY_MS
    for now in range(NOW, NOW + 2_000 * EVERY_MS, EVERY_MS):
        assert now - min(backups, default=now) <= KEPT_MS
        backups[now] = 1_000 if now <= last_good else 10
        for one in outdated(backups, now):
            del backups[one]
        assert now in backups
        assert len(backups) <= 14
        if last_good <= now < last_good + KEPT_MS - EVERY_MS:
            assert last_good in backups
