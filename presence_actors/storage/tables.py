"""Converts between the tables of a record file and the types of `core.stored`."""

import sqlite3
from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Annotated, Final

import msgspec
import numpy as np

from crdt import Key, Origin, Rows, Stamp, VersionVector
from presence_actors.core.ids import ShardId
from presence_actors.core.instants import WallMs
from presence_actors.core.stored import SessionNote, Sessions, ShardChanges, ShardKey, StoredShard
from presence_actors.core.values import (
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    IntentStatus,
    decode_intent,
    decode_last_seen,
    decode_notified,
)
from presence_actors.core.vocabulary import UserStatus
from presence_actors.storage.errors import FileDamaged

__all__ = ["delete_shard", "read_shard", "shard_keys", "write_changes"]

_OF_SHARD: Final = "shards = ? AND shard = ?"
#: The file's record is never replaced by a lower epoch, which the worker may have while it is still
#: adopting the file's content. In SQLite's signed integers, the greatest epochs are negative.
_PUT_RECORD: Final = """
    INSERT INTO records VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
    ON CONFLICT (shards, shard, kind, topic, user) DO UPDATE SET
        epoch = excluded.epoch, stamp = excluded.stamp, origin = excluded.origin,
        holder = excluded.holder, value = excluded.value
    WHERE (excluded.epoch < 0, excluded.epoch) >= (epoch < 0, epoch)
"""
_PUT_SHARD: Final = """
    INSERT INTO shards VALUES (?1, ?2, coalesce(?3, '{}'), coalesce(?4, '{}'))
    ON CONFLICT (shards, shard) DO UPDATE SET
        vector = coalesce(?3, vector), contacts = coalesce(?4, contacts)
"""
_SIGN: Final = 1 << 63

_Positive = Annotated[int, msgspec.Meta(gt=0)]
_Columns = tuple[
    list[str], list[str], list[int], list[_Positive], list[str], list[str], list[bytes]
]
_TIMES: Final = msgspec.json.Decoder(dict[str, Annotated[int, msgspec.Meta(ge=0, le=_SIGN - 1)]])
_JSON: Final = msgspec.json.Encoder()


def write_changes(database: sqlite3.Connection, changes: Iterable[ShardChanges]) -> None:
    """Apply changes within the caller's transaction."""
    records: list[tuple[object, ...]] = []
    shards: list[tuple[object, ...]] = []
    for one in changes:
        records += [
            (*one.key, kind, topic, user, (epoch ^ _SIGN) - _SIGN, stamp, origin, holder, value)
            for (topic, user, kind), stamp, origin, epoch, _, holder, value in one.records
        ]
        vector = None if one.vector is None else _text(dict(one.vector.pairs()))
        contacts = None if one.sessions is None else _text(one.sessions.contacts)
        shards.append((*one.key, vector, contacts))
        if one.sessions is not None:
            _write_sessions(database, one.key, one.sessions)
    database.executemany(_PUT_RECORD, records)
    database.executemany(_PUT_SHARD, shards)


def _text(value: object) -> str:
    return _JSON.encode(value).decode()


def _write_sessions(database: sqlite3.Connection, key: ShardKey, sessions: Sessions) -> None:
    if sessions.is_whole:
        database.execute(f"DELETE FROM sessions WHERE {_OF_SHARD}", key)
    database.executemany(
        f"DELETE FROM sessions WHERE {_OF_SHARD} AND topic = ? AND user = ? AND session = ?",
        [(*key, *ended) for ended in sessions.ended],
    )
    database.executemany(
        "REPLACE INTO sessions VALUES (?, ?, ?, ?, ?, ?, ?)",
        [(*key, *note.key, note.origin, note.holder) for note in sessions.notes],
    )


def delete_shard(database: sqlite3.Connection, key: ShardKey) -> None:
    """Delete a shard within the caller's transaction."""
    for table in ("records", "sessions", "shards"):
        database.execute(f"DELETE FROM {table} WHERE {_OF_SHARD}", key)


def shard_keys(database: sqlite3.Connection) -> list[ShardKey]:
    """Return the shards that a file has."""
    found = database.execute("SELECT shards, shard FROM shards").fetchall()
    return [ShardKey(shards, ShardId(shard)) for shards, shard in found]


def read_shard(database: sqlite3.Connection, key: ShardKey) -> StoredShard:
    """Read a shard and validate it. Otherwise one bad record could crash every gateway.

    Raises:
        FileDamaged: A column or a value is not valid.
    """
    try:
        heads = database.execute(f"SELECT vector, contacts FROM shards WHERE {_OF_SHARD}", key)
        vector, contacts = map(_TIMES.decode, heads.fetchone())
        found = database.execute(
            f"SELECT topic, user, session, origin, holder FROM sessions WHERE {_OF_SHARD}", key
        )
        sessions = msgspec.convert(found.fetchall(), list[tuple[str, str, str, str, str]])
        return StoredShard(
            key,
            _read_records(database, key),
            VersionVector({Origin(origin): Stamp(stamp) for origin, stamp in vector.items()}),
            Sessions(
                [SessionNote(one[:3], *one[3:]) for one in sessions],
                {node: WallMs(at) for node, at in contacts.items()},
            ),
        )
    except (ValueError, TypeError, msgspec.DecodeError) as error:
        raise FileDamaged(f"shard {key.shard} has an invalid record: {error}") from error


def _check_intents(values: list[bytes]) -> None:
    for status in {decode_intent(value).status for value in values}:
        IntentStatus(status)


def _check_last_seen(values: list[bytes]) -> None:
    for value in values:
        decode_last_seen(value)


def _check_notified(values: list[bytes]) -> None:
    for status, previous in {(one.status, one.previous) for one in map(decode_notified, values)}:
        UserStatus(status), UserStatus(previous)


_CHECKS: Final[dict[str, Callable[[list[bytes]], None]]] = {
    INTENT_KEY: _check_intents,
    LAST_SEEN_KEY: _check_last_seen,
    NOTIFIED_KEY: _check_notified,
}


def _read_records(database: sqlite3.Connection, key: ShardKey) -> Rows:
    batches: list[Rows] = []
    #: Lets a user's records share their strings.
    shared = dict[str, str]().setdefault
    for kind, check in _CHECKS.items():
        found = database.execute(
            "SELECT topic, user, epoch, stamp, origin, holder, value FROM records "
            f"WHERE {_OF_SHARD} AND kind = ?",
            (*key, kind),
        ).fetchall()
        if not found:
            continue
        columns = msgspec.convert(list(zip(*found, strict=True)), _Columns, builtin_types=[bytes])
        topics, users, epochs, stamps, origins, holders, values = columns
        check(values)
        keys: list[Key] = [
            *zip(map(shared, topics, topics), map(shared, users, users), repeat(kind))
        ]
        batches.append(
            Rows(
                keys=keys,
                stamps=np.array(stamps, dtype=np.uint64),
                origins=[*map(Origin, origins)],
                epochs=np.array(epochs, dtype=np.int64).view(np.uint64),
                statuses=np.ones(len(keys), dtype=np.uint8),
                holders=holders,
                values=values,
            )
        )
    return Rows.concat(*batches) if batches else Rows.empty()
