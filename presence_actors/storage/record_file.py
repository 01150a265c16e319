"""Opens, reads and writes one record file: a worker's, or a backup."""

import contextlib
import fcntl
import os
import secrets
import sqlite3
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from operator import methodcaller
from pathlib import Path
from typing import Final, NamedTuple, Self

from msgspec.structs import replace

from crdt import VersionVector
from presence_actors.core.stored import ShardChanges, ShardKey, StoredRoll, StoredShard
from presence_actors.storage import tables
from presence_actors.storage.errors import DiskError, FileDamaged, FileLocked, translated_errors
from presence_actors.storage.folders import replace_durably

_MAGIC: Final = b"SQLite format 3\0"
_OWNER_ONLY: Final = 0o600

# SQLite lays any log over any file, such as that of a crash over a copy from last week. So each
# transaction puts into the log a *lineage*: the number in the file's header, plus one step. Each
# checkpoint thereby advances the file, and a log fits only the file that it was written for.
# The number is SQLite's `schema_version`, which earlier releases leave alone. A purge or a
# migration adds less than a step.
_LINEAGE_AT: Final = 40
_LINEAGE_STEP: Final = 16
_LINEAGES: Final = 1 << 31

#: The files that this process has open. The system's locks do not hold between its threads.
_open_here: Final[set[str]] = set()
_closed_here: Final = threading.Condition()


class Content(NamedTuple):
    """The valid records of a file, and what is wrong with the rest, if anything."""

    shards: list[StoredShard]
    damage: str | None
    roll: StoredRoll | None = None


def parts_of(path: Path) -> tuple[Path, Path]:
    """Return a file and its write-ahead log, which exists while it is open and after a crash."""
    return path, path.with_name(f"{path.name}-wal")


class RecordFile:
    """A file that is open for writing, and locked against all other processes and threads.

    A commit reaches the operating system at once, and so survives the death of the process. Only
    one that `syncs` waits for the disk. Calls may come from any thread, but one at a time.

    Args:
        path: The file, which is created if it is missing, and migrated if it is old.
        wait_s: How long to wait for another process to close it.

    Raises:
        DiskError: The file cannot be opened. An empty one counts as damaged.
        FileTooNew: A later release wrote it.
    """

    def __init__(self, path: Path, *, wait_s: float = 0.0) -> None:
        self.path = path
        with translated_errors(), contextlib.ExitStack() as stack:
            stack.enter_context(_alone_with(path, wait_s))
            if not os.path.lexists(path):
                _create(path)
            # Opening a file to write changes it, so first refuse one that must stay as it is.
            with contextlib.suppress(FileLocked), _connected_read_only(path) as database:
                _version_of(database, path)
            # Closing any descriptor of a file releases the process's locks on it, so this one stays
            # open for as long as SQLite's.
            self._descriptor = os.open(path, os.O_RDWR)
            stack.callback(os.close, self._descriptor)
            self._database = database = sqlite3.connect(
                path, timeout=wait_s, isolation_level=None, check_same_thread=False
            )
            stack.callback(database.close)
            # Without shared memory, a full disk cannot keep the file from being read.
            database.execute("PRAGMA locking_mode = EXCLUSIVE")
            version = _version_of(database, path)
            database.execute("PRAGMA journal_mode = WAL")
            database.execute("PRAGMA synchronous = NORMAL")
            database.execute("PRAGMA fullfsync = ON")  # On macOS, fsync stops at the disk's cache.
            self._syncs = False
            tables.migrate(database, version)
            # The first write transaction takes the lock.
            database.executescript("BEGIN IMMEDIATE; COMMIT")
            self._inodes = [part.stat().st_ino for part in parts_of(path)]
            self._close = stack.pop_all().close

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def read(self, on_progress: Callable[[], None] = lambda: None) -> Content:
        """Read all records that are valid."""
        return read_content(self._database, on_progress)

    def write(
        self,
        changes: Iterable[ShardChanges],
        cleared: Iterable[ShardKey] = (),
        *,
        syncs: bool = False,
        roll: StoredRoll | None = None,
    ) -> None:
        """Delete the `cleared` shards and apply the changes, or raise `DiskError` and do none."""
        with self._transaction(syncs=syncs):
            for key in cleared:
                tables.delete_shard(self._database, key)
            tables.write_changes(self._database, changes)
            if roll is not None:
                tables.write_roll(self._database, roll)

    def delete(self, key: ShardKey) -> None:
        """Delete a shard."""
        with self._transaction():
            tables.delete_shard(self._database, key)

    def sync(self) -> None:
        """Move the log into the file and wait for the disk, so that a power cut loses nothing."""
        with translated_errors():
            self._database.execute("PRAGMA wal_checkpoint").fetchall()

    def purge(self) -> None:
        """Write the file anew and empty its log, so that no byte of a deleted record remains.

        `PRAGMA secure_delete` would miss the copies that moving a row leaves in its former page.
        """
        with translated_errors():
            self._database.execute("VACUUM")
            self._database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()

    def is_needless(self) -> bool:
        """Return whether the file has neither records nor sessions, and no start will miss it."""
        with translated_errors():
            is_named = tables.shard_keys(self._database) and tables.read_roll(self._database)
            return tables.is_empty(self._database) and not is_named

    def is_in_place(self) -> bool:
        """Return whether the path still leads to this file. SQLite would not notice otherwise.

        Raises:
            FileDamaged: The file was overwritten or truncated.
        """
        with translated_errors():
            try:
                if [part.stat().st_ino for part in parts_of(self.path)] != self._inodes:
                    return False
            except FileNotFoundError, NotADirectoryError:
                return False
            if os.pread(self._descriptor, len(_MAGIC), 0) != _MAGIC:
                raise FileDamaged("it was overwritten")
        return True

    def close(self) -> None:
        """Close the file, which merges its log into it."""
        with contextlib.suppress(sqlite3.Error, OSError):
            self._close()

    @contextlib.contextmanager
    def _transaction(self, *, syncs: bool = False) -> Iterator[None]:
        with translated_errors(), self._database:
            if syncs != self._syncs:
                self._database.execute(f"PRAGMA synchronous = {'FULL' if syncs else 'NORMAL'}")
                self._syncs = syncs
            self._database.execute("BEGIN")
            yield
            lineage = (_lineage_of(self._descriptor) + _LINEAGE_STEP) % _LINEAGES
            self._database.execute(f"PRAGMA schema_version = {lineage}")


def _lineage_of(descriptor: int) -> int:
    return int.from_bytes(os.pread(descriptor, 4, _LINEAGE_AT))


@contextlib.contextmanager
def _alone_with(path: Path, wait_s: float = 0.0) -> Iterator[None]:
    """Keep the other workers of this process from a file, or raise `FileLocked`."""
    name = os.path.realpath(path)
    with _closed_here:
        if not _closed_here.wait_for(lambda: name not in _open_here, wait_s):
            raise FileLocked
        _open_here.add(name)
    try:
        yield
    finally:
        with _closed_here:
            _open_here.remove(name)
            _closed_here.notify_all()


def _create(path: Path) -> None:
    """Create a file with its tables in one step, so that a file without them proves a loss."""
    new = path.with_name(f"{path.name}-new")
    try:
        os.close(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, _OWNER_ONLY))
        with contextlib.closing(sqlite3.connect(new, isolation_level=None)) as database:
            database.execute("PRAGMA journal_mode = OFF")
            database.execute("PRAGMA synchronous = OFF")
            tables.migrate(database, 0)
            database.execute(f"PRAGMA schema_version = {secrets.randbelow(_LINEAGES)}")
        parts_of(path)[1].unlink(missing_ok=True)  # The log of an earlier file would corrupt it.
        replace_durably(new, path)
    finally:
        with contextlib.suppress(OSError):
            new.unlink()


def _require_content(path: Path) -> None:
    """Refuse a file of 0 bytes. SQLite would take it for a new one, and delete its log."""
    if not path.stat().st_size:
        raise FileDamaged("it is empty")


def _version_of(database: sqlite3.Connection, path: Path) -> int:
    if not (version := tables.version_of(database, path)):
        raise FileDamaged("it is empty")
    return version


def read_content(
    database: sqlite3.Connection, on_progress: Callable[[], None] = lambda: None
) -> Content:
    """Read all records that are valid, and call `on_progress` after each shard.

    Raises:
        DiskError: The file cannot be read, for another reason than damage.
    """
    shards: list[StoredShard] = []
    damage: str | None = None
    invalid: Counter[str] = Counter()
    # Text that is not UTF-8 must fail its own checksum, and not the query of the whole shard.
    database.text_factory = methodcaller("decode", "utf-8", "replace")
    try:
        with translated_errors():
            keys = tables.shard_keys(database)
    except FileDamaged as error:
        return Content([], str(error))
    for key in keys:
        try:
            with translated_errors():
                shard, kinds = tables.read_shard(database, key)
            shards.append(shard)
            invalid.update(kinds)
        except FileDamaged as error:
            damage = damage or str(error)
        on_progress()
    roll = None
    try:
        with translated_errors():
            roll = tables.read_roll(database)
    except FileDamaged as error:
        damage = damage or str(error)
    flaw = _flaw_of(database, keys)
    if invalid and not (damage or flaw):
        damage = f"invalid records: {', '.join(f'{n} {kind}' for kind, n in invalid.items())}"
    if flaw is not None:
        # Rows can be missing without an error, so no vector may claim that a shard is complete.
        shards = [replace(one, vector=VersionVector()) for one in shards]
    return Content(shards, damage or flaw, roll)


def _flaw_of(database: sqlite3.Connection, keys: list[ShardKey]) -> str | None:
    """Return what is wrong with the structure of a file. SQLite reads a missing end as zeros."""
    try:
        with translated_errors():
            verdict: str = database.execute("PRAGMA quick_check(1)").fetchall()[0][0]
            if verdict == "ok":
                tables.require_all_in(database, keys)
    except FileDamaged as error:
        return str(error)
    return None if verdict == "ok" else verdict.splitlines()[-1]


@contextlib.contextmanager
def _connected_read_only(path: Path) -> Iterator[sqlite3.Connection]:
    """Open a file without writing anything, even beside it.

    SQLite can do that only without its locks, and would then delete the log of a running worker if
    it is empty. So this takes a lock of its own.
    """
    _require_content(path)
    with path.open("rb") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError) as error:
            raise FileLocked from error
        how = "vfs=unix-none" if parts_of(path)[1].exists() else "immutable=1"
        uri = f"{path.absolute().as_uri()}?mode=ro&{how}"
        with contextlib.closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as database:
            database.execute("PRAGMA locking_mode = EXCLUSIVE")
            (lineage,) = database.execute("PRAGMA schema_version").fetchone()
            if (lineage - _lineage_of(file.fileno())) % _LINEAGES >= 2 * _LINEAGE_STEP:
                raise FileDamaged("its -wal file belongs to another copy of it")
            yield database


def require_readable(path: Path) -> None:
    """Raise `FileTooNew` if a later release wrote the file. Other problems show later."""
    with (
        contextlib.suppress(DiskError),
        translated_errors(),
        _alone_with(path),
        _connected_read_only(path) as database,
    ):
        tables.version_of(database, path)


@contextlib.contextmanager
def opened_to_read(path: Path) -> Iterator[sqlite3.Connection]:
    """Open a file, and leave it unchanged. Migrate a copy if it is old.

    Raises:
        DiskError: The file cannot be opened, or has no records of ours.
        FileTooNew: A later release wrote it.
    """
    with contextlib.ExitStack() as stack:
        with translated_errors():
            stack.enter_context(_alone_with(path))
            database = stack.enter_context(_connected_read_only(path))
            version = _version_of(database, path)
            if not tables.is_current(version):
                # A database without a name is a temporary file.
                copy = sqlite3.connect("", isolation_level=None)
                database.backup(stack.enter_context(contextlib.closing(copy)))
                tables.migrate(copy, version)
                database = copy
        yield database
