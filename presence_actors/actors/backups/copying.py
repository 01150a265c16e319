"""Copies the records of a running cluster or server into one file, and back."""

import contextlib
import fcntl
import os
import shutil
import tempfile
import time
from collections import Counter, deque
from collections.abc import Collection, Iterator
from concurrent.futures import Future
from itertools import filterfalse
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec

from crdt import Key, Row
from presence_actors.actors.backups.recall import in_daemon
from presence_actors.actors.directory import Directory, Seat, cluster_changed, find_seat
from presence_actors.actors.local.state_folder import command_for, end_file_in, write_end
from presence_actors.config import FOREVER_MS, ClusterConfig
from presence_actors.core.ids import NodeName, ShardId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import SAVE_SLOW_MS
from presence_actors.core.replica.disk_writer import SavedUpTo
from presence_actors.core.replica.persistence import batches_by_shard
from presence_actors.core.replica.records.adoption import to_report_anew
from presence_actors.core.replica.records.erasure import is_receipt
from presence_actors.core.replica.records.retention import records_to_restore
from presence_actors.core.shared.placement import layout_of, members_of
from presence_actors.core.shared.rules import TRIGGER, is_marker, is_on, is_trigger
from presence_actors.core.shared.trigger_records import without_progress
from presence_actors.core.stored import Restored, ShardChanges, StoredRoll, StoredShard
from presence_actors.core.values import NOTIFIED_KEY
from presence_actors.errors import Unavailable, UsageError
from presence_actors.storage.errors import DiskError, FileDamaged, translated_errors
from presence_actors.storage.folders import replace_durably
from presence_actors.storage.moving import add_file
from presence_actors.storage.record_file import RecordFile, opened_to_read, read_content
from presence_actors.storage.tables import is_empty
from presence_actors.storage.worker_disk import files_of_zone

_PARTIAL: Final = ".partial-backup-"
#: A worker may wait two slow saves for its own disk and its peer's, behind other batches.
_ANSWER_SECONDS: Final = 6 * SAVE_SLOW_MS / 1_000
#: While one is encoded here, a replica merges a second, and its peer saves a third.
_BATCHES_AT_ONCE: Final = 3


class Service(Protocol):
    """A running zone: a `Cluster`, or the `ServerControl` of a `presence serve`."""

    @property
    def config(self) -> ClusterConfig:
        """Its configuration."""
        ...

    def directory(self) -> Directory:
        """Return its directory."""
        ...

    def ask(self, seat: Seat, method: str, *arguments: object, timeout_s: float) -> Any:  # noqa: ANN401
        """Call a method of a seat, from any thread, or raise `Unavailable`."""
        ...


def require_replaceable(path: Path, *, name: str = "") -> bool:
    """Raise `UsageError` unless a path is free or has a backup. Return whether that has records."""
    if not os.path.lexists(path):
        return False
    try:
        with opened_to_read(path) as database, translated_errors():
            if path in files_of_zone(path.parent, "*"):
                raise FileDamaged("it is the file of a worker")
            return not is_empty(database)
    except DiskError as error:
        raise UsageError(
            f"{name or path} exists and is not a backup ({error})", remedy="choose another name"
        ) from error


def write_backup(cluster: Service, path: Path, *, unless_empty: bool = False) -> Counter[str]:
    """Write all records to a file, and return their number by kind. A failure leaves no file.

    All armed triggers count under the kind `TRIGGER`, and ended ones under none. With
    `unless_empty`, a service that has no records writes nothing.

    Raises:
        Unavailable: A shard has no synced replica.
        UsageError: The file cannot be written.
    """
    shards = _Shards(cluster)
    counts: Counter[str] = Counter()
    try:
        with translated_errors(), _scratch_folder(path.parent) as folder:
            with RecordFile(folder / "backup") as file:
                for shard in map(ShardId, range(cluster.config.shards)):
                    kinds: dict[Key, str | None] = {}
                    for changes in shards.export(shard):
                        file.write([changes])
                        kinds |= {r.key: _kind_of(r) for r in changes.records if _counts(r, shard)}
                    counts.update(filter(None, kinds.values()))
                file.sync()
            if counts or not unless_empty:
                replace_durably(file.path, path)
    except DiskError as error:
        raise UsageError(f"{path} cannot be written ({error})") from error
    return counts


@contextlib.contextmanager
def _scratch_folder(parent: Path) -> Iterator[Path]:
    """Yield a temporary folder, and remove those that killed backups have left."""
    for left in parent.glob(f"{_PARTIAL}*/backup*"):
        with contextlib.suppress(OSError), _held(left.parent):
            shutil.rmtree(left.parent)
    with tempfile.TemporaryDirectory(prefix=_PARTIAL, dir=parent) as name, _held(Path(name)):
        yield Path(name)


@contextlib.contextmanager
def _held(folder: Path) -> Iterator[None]:
    with (folder / "lock").open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield


def _counts(record: Row, shard: ShardId) -> bool:
    """Return whether to count a record for the operator. Each marker is in every shard."""
    return not (is_receipt(record) or (shard and is_marker(record)))


def _kind_of(record: Row) -> str | None:
    if is_trigger(record):
        return TRIGGER if is_on(record) else None
    return record.key[2]


def count_webhooks(backup: list[StoredShard]) -> tuple[int, int]:
    """Return the number of webhook records in a backup, and that of its armed triggers."""
    kinds = Counter(_kind_of(row) for shard in backup for row in shard.records)
    return kinds[NOTIFIED_KEY], kinds[TRIGGER]


def read_backup(path: Path, *, name: str = "") -> list[StoredShard]:
    """Return the content of a backup or of a stopped worker's file, which errors call `name`.

    Raises:
        UsageError: The file cannot be read, is damaged, or is from a later release.
    """
    try:
        with opened_to_read(path) as database:
            shards, damage, _ = read_content(database)
    except FileDamaged as error:
        shards, damage = [], str(error)
    except DiskError as error:
        raise UsageError(f"{name or path} cannot be read ({error})") from error
    if damage is not None:
        raise UsageError(
            f"{name or path} is not an intact backup ({damage})",
            remedy="give a file that `presence backup` wrote",
        )
    return shards


def restore(
    cluster: Service,
    backup: list[StoredShard],
    *,
    replace: bool,
    only: Collection[ShardId] | None = None,
) -> Counter[Restored]:
    """Add records to a cluster, and count each outcome once they are saved. Safe to repeat.

    Args:
        cluster: The running cluster.
        backup: The result of `read_backup`.
        replace: Whether these records supersede newer ones.
        only: The shards to restore, if not all.

    Raises:
        Unavailable: A shard has no synced replica, or cannot save. Others may have been restored.
    """
    shards = _Shards(cluster)
    records, outdated = records_to_restore(
        backup,
        _now(),
        ended_intent_ms=FOREVER_MS if replace else cluster.config.knobs.ended_intent_ms,
    )
    counts = Counter({Restored.VOID: outdated})

    def send(shard: ShardId, rows: list[Row]) -> dict[Restored, int]:
        outcomes: dict[Restored, int] | str = shards.ask(shard, "restore", rows, replace)
        if isinstance(outcomes, str):
            raise Unavailable(what=outcomes, where=f"cluster {cluster.config.zone}")
        return outcomes if _counts(rows[0], shard) else {}

    # All markers go first. Otherwise an interrupted restore could bring a forgotten user back.
    for some in (filter(is_marker, records), filterfalse(is_marker, records)):
        sent: deque[Future[dict[Restored, int]]] = deque()
        for shard, rows in batches_by_shard(some, shards=cluster.config.shards):
            if only is None or shard in only:
                sent.append(in_daemon(send, shard, rows))
            if len(sent) == _BATCHES_AT_ONCE:
                counts.update(sent.popleft().result())
        for one in sent:
            counts.update(one.result())
    return counts


def leave_in_folder(backup: list[StoredShard], folder: Path, zone: str) -> None:
    """Put records into an existing data folder. A start merges them before it shows any user.

    Raises:
        UsageError: The folder cannot be written.
    """
    wall = _now()
    try:
        with translated_errors():
            # A new folder would not know that clients are waiting to return.
            write_end(end_file_in(folder, zone), WallMs(0))
            with _scratch_folder(folder) as scratch:
                with RecordFile(scratch / "backup") as file:
                    for one in backup:
                        records = [
                            to_report_anew(row, wall) for row in without_progress(one.records)
                        ]
                        file.write([ShardChanges(one.key, records, one.vector, one.sessions)])
                    file.write([], roll=StoredRoll(is_restored=True))
                    file.sync()
                # No worker loads this file as its own, so each record gets a new stamp. Otherwise
                # a peer that has the original of a changed record would never receive the change.
                add_file(folder, f"{zone}.w0.sqlite", file.path.read_bytes())
    except DiskError as error:
        raise UsageError(f"{folder} cannot be written ({error})") from error


def _now() -> WallMs:
    return WallMs(time.time_ns() // 1_000_000)


class _Shards:
    """Calls a worker that has a synced replica of a shard."""

    def __init__(self, cluster: Service) -> None:
        self._cluster = cluster
        self._zone = cluster_changed(cluster.directory())
        #: Workers that have failed to answer are asked last.
        self._silent: set[NodeName] = set()

    def export(self, shard: ShardId) -> Iterator[ShardChanges]:
        """Yield the records and sessions of a shard. A record that changes may come twice."""
        node, saved = None, SavedUpTo()
        while True:
            node, changes, saved = self.ask(shard, "export", node, saved)
            yield msgspec.structs.replace(changes, records=[*without_progress(changes.records)])
            if changes.sessions is not None:
                return

    def ask(self, shard: ShardId, method: str, *arguments: object) -> Any:  # noqa: ANN401
        """Return the first answer that is not None."""
        config = self._cluster.config
        layout = self._zone.layout or layout_of(self._zone.workers, replicas=config.replicas)
        for name in sorted(members_of(shard, layout), key=lambda one: one in self._silent):
            seat = find_seat(config, name)
            try:
                answer = self._cluster.ask(
                    seat, method, shard, *arguments, timeout_s=_ANSWER_SECONDS
                )
            except Unavailable:
                self._silent.add(name)
            else:
                if answer is not None:
                    return answer
        status = command_for(config.zone, "status")
        raise Unavailable(
            what=f"shard {shard} has no synced replica that answers (see {status})",
            where=f"cluster {config.zone}",
        )
