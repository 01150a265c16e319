"""How a restore treats workers that are slow or hang, and in which order it sends."""

import itertools
import threading
import time

import pytest

from crdt import Rows, VersionVector
from presence_actors.actors.backups.copying import restore
from presence_actors.actors.directory import Directory, WorkerEntry
from presence_actors.config import ClusterConfig
from presence_actors.core.gateway.sessions.intents import intent_row
from presence_actors.core.limits import SAVE_SLOW_MS
from presence_actors.core.shared.rules import Marker, is_marker, marker_row
from presence_actors.core.stored import Restored, Sessions, ShardKey, StoredShard
from presence_actors.core.values import INTENT_KEY
from presence_actors.core.vocabulary import Intent
from presence_actors.errors import Unavailable

USERS = 200


class Zone:
    """Two workers, each of which would answer after so many seconds."""

    config = ClusterConfig(nodes=2)

    def __init__(self, *seconds):
        self.seconds, self.calls, self.answered = seconds, [], []

    def directory(self):
        workers = (WorkerEntry(f"a/w{n}", f"a/w{n}/1", f"host{n}", None) for n in range(2))
        return Directory(workers=(*workers,))

    def ask(self, seat, _method, _shard, rows, _replace, *, timeout_s):
        self.calls.append(seat.index)
        if self.seconds[seat.index] > timeout_s:
            raise Unavailable(what="no answer in time", where="")
        self.save(rows)
        self.answered.append(is_marker(rows[0]))
        return {Restored.ADDED: len(rows)}

    def save(self, rows):
        time.sleep(0.01 if is_marker(rows[0]) else 0)


def added(zone, *more):
    keys = ((f"default/user:u{n}", f"u{n}", INTENT_KEY) for n in range(USERS))
    rows = [*(intent_row(key, Intent(status="dnd"), 1) for key in keys), *more]
    backup = [StoredShard(ShardKey(1, 0), Rows.of(rows), VersionVector(), Sessions([], {}))]
    return restore(zone, backup, replace=True)[Restored.ADDED]


def test_it_outwaits_a_slow_save_at_each_replica():
    seconds = 2 * SAVE_SLOW_MS / 1_000
    assert added(Zone(seconds, seconds)) == USERS


@pytest.mark.parametrize("hanging", [0, 1])
def test_only_the_first_batches_wait_for_a_worker_that_hangs(hanging):
    zone = Zone(*(3_600 * (index == hanging) for index in range(2)))
    assert added(zone) == USERS
    assert 1 <= zone.calls.count(hanging) <= 3


def test_it_fails_if_no_worker_answers():
    with pytest.raises(Unavailable, match="has no synced replica that answers"):
        added(Zone(3_600, 3_600))


def test_a_batch_is_sent_while_another_is_saved():
    zone, first_two, numbers = Zone(0, 0), threading.Barrier(2, timeout=30), itertools.count()
    zone.save = lambda _rows: next(numbers) < 2 and first_two.wait()
    assert added(zone) == USERS


def test_every_shard_has_saved_the_markers_before_any_gets_a_record():
    zone, shards = Zone(0, 0), Zone.config.shards
    marker = marker_row("default", "ann", Marker(1, bytes(16), 0), kept_ms=1)
    assert added(zone, marker) == USERS + 1
    assert zone.answered == [True] * shards + [False] * shards
