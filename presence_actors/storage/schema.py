"""Defines the tables of a record file, and migrates older files.

Users keep these files for years. Never edit a migration: append one, describe it in
docs/internals/file-format.md, and add a fixture to `tests/golden`.
"""

import sqlite3
from pathlib import Path
from typing import Final

from presence_actors.storage.errors import FileDamaged, FileTooNew

__all__ = ["MIGRATIONS", "is_current", "migrate", "version_of"]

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
