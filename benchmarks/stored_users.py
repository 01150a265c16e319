"""Writes the files of a stopped cluster that has many users."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from crdt import Origin, Row, Stamp, VersionVector, pack_epoch
from crdt.hlc import pack_stamp
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import ShardId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.replica.notifications import ACCEPTED
from presence_actors.core.shared.intent_order import intent_epoch
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.stored import ShardChanges, ShardKey
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    Goodbye,
    IntentValue,
    LastSeenValue,
    NotifiedValue,
    encode_value,
)
from presence_actors.runtime.clock import SystemClock
from presence_actors.storage.record_file import RecordFile

__all__ = ["RECORDS_PER_USER", "user_name", "write_files"]

RECORDS_PER_USER: Final = 3
_DAY_MS: Final = 86_400_000
_INVISIBLE_EVERY: Final = 100


def user_name(number: int) -> str:
    """Return the id of a user."""
    return f"user-{number:07}"


def write_files(folder: Path, config: ClusterConfig, users: int, *, webhooks: bool = True) -> int:
    """Write the files of two workers that have every shard. Return the size of one in bytes.

    Each user has an intent with a text, a last-seen time and, with `webhooks`, a webhook record.
    """
    at = WallMs(SystemClock().now().wall - _DAY_MS)
    origin = Origin(f"{config.zone}/w0/{at:012x}{0:016x}")
    by_shard: dict[ShardId, list[int]] = {}
    for number in range(users):
        shard = shard_of(user_topic("default", user_name(number)), shards=config.shards)
        by_shard.setdefault(shard, []).append(number)
    folder.mkdir(parents=True)
    with RecordFile(folder / f"{config.zone}.w0.sqlite") as file:
        for shard, numbers in by_shard.items():
            rows = [
                row
                for number in numbers
                for row in _records(number, origin, at)
                if webhooks or row.key[2] != NOTIFIED_KEY
            ]
            vector = VersionVector({origin: max(row.stamp for row in rows)})
            file.write([ShardChanges(ShardKey(config.shards, shard), rows, vector)])
    shutil.copy(file.path, folder / f"{config.zone}.w1.sqlite")
    os.sync()  # Otherwise the kernel would write the files during the measurement.
    return file.path.stat().st_size


def _records(number: int, origin: Origin, at: WallMs) -> Iterator[Row]:
    user, turn = user_name(number), int(number % _INVISIBLE_EVERY == 0)
    intent = IntentValue("dnd", f"back at {number % 24}:00", "", None)
    if turn:
        intent = IntentValue("invisible", "", "", None, Goodbye(at, "left"))
    records: tuple[tuple[str, int, str, IntentValue | LastSeenValue | NotifiedValue], ...] = (
        (INTENT_KEY, intent_epoch(turn, at), FOR_ALL * turn, intent),
        (LAST_SEEN_KEY, at, "", LastSeenValue(at, "left")),
        (NOTIFIED_KEY, pack_epoch(1, ACCEPTED), "", NotifiedValue("offline", ACCEPTED, "dnd", at)),
    )
    for place, (kind, epoch, holder, value) in enumerate(records):
        stamp = Stamp(pack_stamp(at, 0) + RECORDS_PER_USER * number + place)
        key = (user_topic("default", user), user, kind)
        yield Row(key, stamp, origin, epoch, 1, holder, encode_value(value))
