"""The format of a record file: its tables, their migrations, and the encoding of `core.stored`."""

import sqlite3
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from hashlib import blake2b
from itertools import compress, repeat
from operator import itemgetter
from pathlib import Path
from typing import Annotated, Any, Final, Literal
from zlib import crc32

import msgspec
import numpy as np

from crdt import Key, Origin, Row, Rows, Stamp, VersionVector
from presence_actors.core.epochs import intent_epoch
from presence_actors.core.ids import ShardId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.shared.rules import (
    ACTIVITY,
    BACK,
    HIDDEN_FROM,
    HIDES,
    MEMBER,
    REVOKED,
    TRIGGER,
    holder_of,
    is_rule,
    rule_key,
)
from presence_actors.core.stored import (
    SessionNote,
    Sessions,
    ShardChanges,
    ShardKey,
    StoredRoll,
    StoredShard,
)
from presence_actors.core.values import FOR_ALL, INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY
from presence_actors.runtime.gc_tuning import collector_paused
from presence_actors.storage.errors import FileDamaged, FileTooNew

# The schema and its versions.
#
# Users keep these files for years. Never edit a migration: append one, describe it in
# docs/internals/file-format.md, and add a fixture to `tests/golden`.

#: "PRES" in ASCII. It tells our files from other SQLite files.
_APPLICATION_ID: Final = 0x50524553

#: The script at index N leads from version N to N + 1. An empty file has version 0.
MIGRATIONS: Final[list[str]] = [
    """
    CREATE TABLE shards (
        shards INTEGER NOT NULL, shard INTEGER NOT NULL,
        vector TEXT NOT NULL DEFAULT '{}', contacts TEXT NOT NULL DEFAULT '{}',
        PRIMARY KEY (shards, shard)
    ) WITHOUT ROWID;
    CREATE TABLE origins (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
    CREATE TABLE users (
        shards INTEGER NOT NULL, shard INTEGER NOT NULL,
        namespace TEXT NOT NULL, user TEXT NOT NULL,
        intent BLOB, last_seen BLOB, notified BLOB,
        PRIMARY KEY (shards, shard, namespace, user)
    ) WITHOUT ROWID;
    CREATE TABLE sessions (
        shards INTEGER NOT NULL, shard INTEGER NOT NULL,
        namespace TEXT NOT NULL, user TEXT NOT NULL, session TEXT NOT NULL,
        origin TEXT NOT NULL, holder TEXT NOT NULL,
        PRIMARY KEY (shards, shard, namespace, user, session)
    ) WITHOUT ROWID;
    """,
    """
    CREATE TABLE rules (
        shards INTEGER NOT NULL, shard INTEGER NOT NULL,
        namespace TEXT NOT NULL, user TEXT NOT NULL, kind TEXT NOT NULL,
        record BLOB NOT NULL,
        PRIMARY KEY (shards, shard, namespace, user, kind)
    ) WITHOUT ROWID;
    ALTER TABLE sessions ADD COLUMN generation INTEGER NOT NULL DEFAULT 0;
    """,
]


def version_of(database: sqlite3.Connection, path: Path) -> int:
    """Return the version of a file, without changing the file.

    Raises:
        FileDamaged: The file belongs to another program.
        FileTooNew: This release does not know the version.
    """
    version: int = database.execute("PRAGMA user_version").fetchone()[0]
    if database.execute("PRAGMA application_id").fetchone()[0] != _APPLICATION_ID:
        if version or database.execute("SELECT 1 FROM sqlite_master").fetchall():
            raise FileDamaged("it is a database of another program")
    elif version > len(MIGRATIONS):
        raise FileTooNew(
            f"{path} has format version {version}, and this release reads up to {len(MIGRATIONS)}",
            remedy="use the release of presence-actors that wrote it; the file is unchanged",
        )
    return version


def is_current(version: int) -> bool:
    """Return whether a file of this version needs no migration."""
    return version == len(MIGRATIONS)


def migrate(database: sqlite3.Connection, version: int) -> None:
    """Bring a file to the current version. After a failure, the file has its old version."""
    if not is_current(version):
        database.executescript(
            f"""
            BEGIN;
            {";".join(MIGRATIONS[version:])};
            PRAGMA application_id = {_APPLICATION_ID};
            PRAGMA user_version = {len(MIGRATIONS)};
            COMMIT;
            """
        )


# The roll.
#
# It has a table and a version of its own, outside `MIGRATIONS`. Release 0.5.0 then still opens the
# file, as it must if an upgrade is taken back.


class _RollFormat(msgspec.Struct, frozen=True):
    version: Literal[1]
    roll: StoredRoll


def encode_roll(roll: StoredRoll) -> bytes:
    """Encode a roll as JSON: for a record file, a state folder, Ray's head or the backups."""
    return msgspec.json.encode(_RollFormat(1, roll))


def decode_roll(encoded: bytes) -> StoredRoll:
    """Decode a roll, or raise `FileDamaged`."""
    try:
        return msgspec.json.decode(encoded, type=_RollFormat).roll
    except (ValueError, TypeError) as error:
        raise FileDamaged("its roll is invalid") from error


def _has_roll(database: sqlite3.Connection) -> bool:
    return bool(database.execute("SELECT 1 FROM sqlite_master WHERE name = 'roll'").fetchall())


def write_roll(database: sqlite3.Connection, roll: StoredRoll) -> None:
    """Replace the roll within the caller's transaction."""
    encoded = encode_roll(roll)
    # Not `IF NOT EXISTS`: a file's lineage hides the change from SQLite's prepared statements.
    if not _has_roll(database):
        database.execute("CREATE TABLE roll (id INTEGER PRIMARY KEY, json BLOB, crc INTEGER)")
    database.execute("REPLACE INTO roll VALUES (1, ?, ?)", (encoded, crc32(encoded)))


def read_roll(database: sqlite3.Connection) -> StoredRoll | None:
    """Return a file's roll, if it has one, or raise `FileDamaged`."""
    if not _has_roll(database):
        return None
    match database.execute("SELECT json, crc FROM roll").fetchall():
        case [(bytes(encoded), checksum)] if crc32(encoded) == checksum:
            return decode_roll(encoded)
    raise FileDamaged("its roll is invalid")


# Writing and reading shards.

_OF_SHARD: Final = "shards = ? AND shard = ?"
_CONTENT: Final = ("users", "rules", "sessions")
#: {kind of record: its column}.
_COLUMNS: Final = {INTENT_KEY: "intent", LAST_SEEN_KEY: "last_seen", NOTIFIED_KEY: "notified"}
#: A record is never replaced by a lower epoch, which the worker may have while it is still adopting
#: the file's content.
_NEWER: Final = """{0} = CASE
    WHEN {0} IS NULL OR substr(excluded.{0}, 1, 8) >= substr({0}, 1, 8) THEN excluded.{0} ELSE {0}
END"""
_PUT_USER: Final = f"""
    INSERT INTO users VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (shards, shard, namespace, user)
    DO UPDATE SET {", ".join(map(_NEWER.format, _COLUMNS.values()))}
"""
_PUT_RULE: Final = f"""
    INSERT INTO rules VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (shards, shard, namespace, user, kind)
    DO UPDATE SET {_NEWER.format("record")}
"""
_PUT_SHARD: Final = """
    INSERT INTO shards VALUES (?, ?, coalesce(?, '{}'), coalesce(?, '{}'))
    ON CONFLICT (shards, shard) DO UPDATE SET
        vector = coalesce(?, vector), contacts = coalesce(?, contacts)
"""
_TIMES: Final = msgspec.json.Decoder(dict[str, Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]])
_JSON: Final = msgspec.json.Encoder()
#: What decoding a damaged row raises. Any column can have any type.
_INVALID: Final = (ValueError, TypeError, KeyError, AttributeError, msgspec.DecodeError)


def write_changes(database: sqlite3.Connection, changes: Iterable[ShardChanges]) -> None:
    """Apply changes within the caller's transaction."""
    users: list[tuple[object, ...]] = []
    rules: list[tuple[object, ...]] = []
    shards: list[tuple[object, ...]] = []
    origins: set[str] = set()
    for one in changes:
        for key in one.dropped:
            _delete_record(database, one.key, key)
        blobs: dict[tuple[str, str], dict[str, bytes]] = {}
        for row in one.records:
            if is_rule(row):
                rules.append((*one.key, *_user_of(row.key), row.key[2], encode_record(row)))
            else:
                blobs.setdefault(_user_of(row.key), {})[row.key[2]] = encode_record(row)
            origins.add(row.origin)
        users += [(*one.key, *user, *map(its.get, _COLUMNS)) for user, its in blobs.items()]
        vector = None if one.vector is None else _text(dict(one.vector.pairs()))
        contacts = None if one.sessions is None else _text(one.sessions.contacts)
        shards.append((*one.key, vector, contacts, vector, contacts))
        if one.sessions is not None:
            _write_sessions(database, one.key, one.sessions)
    database.executemany(
        "INSERT OR IGNORE INTO origins VALUES (?, ?)", [(origin_id(one), one) for one in origins]
    )
    database.executemany(_PUT_USER, users)
    database.executemany(_PUT_RULE, rules)
    database.executemany(_PUT_SHARD, shards)


def _delete_record(database: sqlite3.Connection, shard: ShardKey, key: Key) -> None:
    of_user, user = f"{_OF_SHARD} AND namespace = ? AND user = ?", (*shard, *_user_of(key))
    if key[2] not in _COLUMNS:
        database.execute(f"DELETE FROM rules WHERE {of_user} AND kind = ?", (*user, key[2]))
        return
    database.execute(f"UPDATE users SET {_COLUMNS[key[2]]} = NULL WHERE {of_user}", user)
    has_none = f"coalesce({', '.join(_COLUMNS.values())}) IS NULL"
    database.execute(f"DELETE FROM users WHERE {of_user} AND {has_none}", user)


def _user_of(key: Key) -> tuple[str, str]:
    """Return the namespace and the user of a key in a user's own topic."""
    return key[0].partition("/")[0], key[1]


def _text(value: object) -> str:
    return _JSON.encode(value).decode()


def _write_sessions(database: sqlite3.Connection, key: ShardKey, sessions: Sessions) -> None:
    if sessions.is_whole:
        database.execute(f"DELETE FROM sessions WHERE {_OF_SHARD}", key)
    database.executemany(
        f"DELETE FROM sessions WHERE {_OF_SHARD} AND namespace = ? AND user = ? AND session = ?",
        [(*key, *_user_of(ended), ended[2]) for ended in sessions.ended],
    )
    database.executemany(
        "REPLACE INTO sessions VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
        [(*key, *_user_of(one), one[2], *rest) for one, *rest in sessions.notes],
    )


def delete_shard(database: sqlite3.Connection, key: ShardKey) -> None:
    """Delete a shard within the caller's transaction."""
    for table in (*_CONTENT, "shards"):
        database.execute(f"DELETE FROM {table} WHERE {_OF_SHARD}", key)


def is_empty(database: sqlite3.Connection) -> bool:
    """Return whether a file has neither records nor sessions."""
    return not any(
        database.execute(f"SELECT 1 FROM {table} LIMIT 1").fetchall() for table in _CONTENT
    )


def shard_keys(database: sqlite3.Connection) -> list[ShardKey]:
    """Return the shards that a file has."""
    found = database.execute("SELECT shards, shard FROM shards").fetchall()
    return [ShardKey(shards, ShardId(shard)) for shards, shard in found]


def require_all_in(database: sqlite3.Connection, keys: Sequence[ShardKey]) -> None:
    """Raise `FileDamaged` if a row is in none of these shards, as after damage to its key."""
    for table in _CONTENT:
        count = f"SELECT count(*) FROM {table}"
        each = (database.execute(f"{count} WHERE {_OF_SHARD}", key).fetchone()[0] for key in keys)
        if sum(each) != database.execute(count).fetchone()[0]:
            raise FileDamaged(f"a row of the table {table} belongs to no shard")


def read_shard(database: sqlite3.Connection, key: ShardKey) -> tuple[StoredShard, list[str]]:
    """Return what is valid of a shard, and the kind of each thing that is not.

    A shard that lacks anything has no vector, since that would claim it to be complete.
    """
    invalid: list[str] = []

    def rows(columns: str, table: str) -> list[Any]:
        return database.execute(f"SELECT {columns} FROM {table} WHERE {_OF_SHARD}", key).fetchall()

    def valid[Part](
        decode: Callable[[list[Any]], Part], found: list[Any], kind: str
    ) -> Iterator[Part]:
        """Decode many rows at once, which is fast. Halve them to find the bad ones."""
        try:
            yield from [decode(found)] if found else ()
        except _INVALID:
            if half := len(found) // 2:
                yield from valid(decode, found[:half], kind)
                yield from valid(decode, found[half:], kind)
            else:
                invalid.append(kind or _kind_of_rule(found[0][2]))

    origins: dict[int, Origin] = dict(database.execute("SELECT id, name FROM origins"))
    with collector_paused():
        users = rows(f"namespace, user, {', '.join(_COLUMNS.values())}", "users")
        rules = rows("namespace, user, kind, record", "rules")
        try:
            batches = [_decode_users(users, origins, _COLUMNS)] if users else []
        except _INVALID:
            batches = []
            for place, (kind, column) in enumerate(_COLUMNS.items(), start=2):
                its = [(*one[:2], one[place]) for one in users if one[place] is not None]
                batches += valid(partial(_decode_users, origins=origins, kinds=[kind]), its, column)
        batches += valid(partial(_decode_rules, origins=origins), rules, "")
    sessions = rows("namespace, user, session, origin, holder, generation", "sessions")
    notes = [note for some in valid(_decode_sessions, sessions, "session") for note in some]
    heads = valid(_decode_head, rows("vector, contacts", "shards") or [()], "vector")
    vector, contacts = next(heads, (VersionVector(), {}))
    vector = VersionVector() if invalid else vector
    records = Rows.concat(Rows.empty(), *batches)
    return StoredShard(key, records, vector, Sessions(notes, contacts)), invalid


def _kind_of_rule(kind: object) -> str:
    """Return a word for the operator. The rest of a rule's kind can name a user."""
    words = {
        ACTIVITY: "activity",
        HIDES: "block",
        HIDDEN_FROM: "block",
        MEMBER: "member",
        REVOKED: "revocation",
        TRIGGER: "trigger",
        BACK: "trigger",
    }
    return next((word for start, word in words.items() if str(kind).startswith(start)), "rule")


def _decode_head(found: list[Any]) -> tuple[VersionVector, dict[str, WallMs]]:
    vector, contacts = map(_TIMES.decode, found[0])
    return (
        VersionVector({Origin(origin): Stamp(stamp) for origin, stamp in vector.items()}),
        {node: WallMs(at) for node, at in contacts.items()},
    )


def _decode_sessions(found: list[Any]) -> list[SessionNote]:
    sessions = msgspec.convert(found, list[tuple[str, str, str, str, str, int]])
    return [
        SessionNote((user_topic(space, user), user, session), origin, holder, generation)
        for space, user, session, origin, holder, generation in sessions
    ]


def _decode_rules(found: list[Any], origins: dict[int, Origin]) -> Rows:
    return Rows.of(decode_rule(rule_key(*names), blob, origins) for *names, blob in found)


def _decode_users(found: list[Any], origins: dict[int, Origin], kinds: Iterable[str]) -> Rows:
    namespaces, users, *columns = ([*map(itemgetter(n), found)] for n in range(len(found[0])))
    topics = [*map(user_topic, namespaces, users, strict=False)]
    seeds = [*map(seed_of, topics)]
    batches: list[Rows] = []
    for kind, blobs in zip(kinds, columns, strict=True):
        keys: list[Key] = [*compress(zip(topics, users, repeat(kind)), blobs)]
        if keys:
            present = [*filter(None, blobs)]
            batches.append(decode_records(keys, present, [*compress(seeds, blobs)], origins))
    return Rows.concat(*batches)


# A record is one blob: epoch, stamp, origin, value and a checksum.
#
# One blob is read several times faster than four columns. The epoch comes first and is big-endian,
# so that SQL can compare two versions. SQLite has no checksums, and one bad value could crash every
# gateway.

_HEAD: Final = struct.Struct(">QQq")
_HEADS: Final = np.dtype([("epoch", ">u8"), ("stamp", ">u8"), ("origin", ">i8")])
_CHECKSUM_BYTES: Final = 4
#: The CRC-32 of any bytes that end in their own CRC-32.
_RESIDUE: Final = 0x2144DF1C


@lru_cache(maxsize=1024)
def origin_id(origin: str) -> int:
    """Return the number that stands for an origin. It is a hash, so no counter is needed."""
    return int.from_bytes(blake2b(origin.encode(), digest_size=8).digest(), "big", signed=True)


def seed_of(topic: str) -> int:
    """Return the start value of a user's checksums, which ties the records to the user."""
    return crc32(topic.encode())


def encode_record(row: Row) -> bytes:
    """Encode a record."""
    body = _HEAD.pack(row.epoch, row.stamp, origin_id(row.origin)) + row.value
    seed = seed_of(row.key[0] + row.key[2] if is_rule(row) else row.key[0])
    return body + crc32(body, seed).to_bytes(_CHECKSUM_BYTES, "little")


def decode_rule(key: Key, blob: bytes, origins: Mapping[int, Origin]) -> Row:
    """Decode a rule. Raise like `decode_records`."""
    if crc32(blob, seed_of(key[0] + key[2])) != _RESIDUE:
        raise ValueError("wrong checksum")
    epoch, stamp, origin = _HEAD.unpack_from(blob)
    value = blob[_HEAD.size : -_CHECKSUM_BYTES]
    return Row(key, stamp, origins[origin], epoch, 1, holder_of(key[2]), value)


def decode_records(
    keys: list[Key], blobs: Sequence[bytes], seeds: Sequence[int], origins: Mapping[int, Origin]
) -> Rows:
    """Decode at least one record. All must be of one kind.

    Raises:
        ValueError: A checksum is wrong.
        KeyError: An origin is unknown.
    """
    if set(map(crc32, blobs, seeds, strict=False)) != {_RESIDUE}:
        raise ValueError("wrong checksum")
    heads = np.array(blobs, dtype=f"S{_HEAD.size}").view(_HEADS)
    epochs = heads["epoch"].astype(np.uint64)
    ids, places = np.unique(heads["origin"].astype(np.int64), return_inverse=True)
    names = np.array([origins[one] for one in ids.tolist()], dtype=np.object_)
    holders = np.full(len(keys), "", dtype=np.object_)
    if keys[0][2] == INTENT_KEY:
        holders[epochs >= intent_epoch(1, 0)] = FOR_ALL
    return Rows(
        keys=keys,
        stamps=heads["stamp"].astype(np.uint64),
        origins=names.take(places).tolist(),
        epochs=epochs,
        statuses=np.ones(len(keys), dtype=np.uint8),
        holders=holders.tolist(),
        values=[*map(itemgetter(slice(_HEAD.size, -_CHECKSUM_BYTES)), blobs)],
    )
