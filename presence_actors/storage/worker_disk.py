"""Manages a worker's files in the data folder of its machine. Every call may block on the disk.

A worker writes one file, `ZONE.WORKER.sqlite`. It also takes the files of its zone that belong to
no worker on this machine, and keeps them locked until their records have been handed over.

A file that is not read in full must not pass for an empty one, also at the next start. So a damaged
file stays in the folder under another name. And each file has a *witness*, an empty file beside it,
which shows when it has been deleted.

An emptied folder, an intact older file and a lost `-wal` file show only by the roll
(`core.replica.roll`). Nothing notices a changed value in the tables `shards` or `sessions`, which
have no checksums.
"""

import contextlib
import logging
import os
import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from presence_actors.core.effects import Save
from presence_actors.core.events import DiskRead
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.stored import ShardKey
from presence_actors.storage.errors import (
    DiskError,
    FileDamaged,
    FileLocked,
    FileTooNew,
    translated_errors,
)
from presence_actors.storage.folders import make_folder
from presence_actors.storage.record_file import (
    Content,
    RecordFile,
    opened_to_read,
    parts_of,
    read_content,
    require_readable,
)

_log = logging.getLogger(__name__)

_SUFFIX: Final = ".sqlite"
_WITNESS: Final = "-expected"
#: The previous incarnation may still be exiting.
_LOCK_SECONDS: Final = 2.0
#: A worker that starts locks each file for a moment, to read its version.
_GLANCE_SECONDS: Final = 0.2
_NOTHING: Final = Content([], None)


def files_of_zone(folder: Path, zone: str) -> list[Path]:
    """Return the files of a zone's workers (`*` for all) in a data folder, which may be missing."""
    return _matching(folder, f"{zone}.w*{_SUFFIX}")


def traces_of_loss(folder: Path, zone: str) -> list[Path]:
    """Return the files that were set aside, and the witnesses of the missing ones."""
    return [*_files_aside(folder, zone), *map(_witness_of, _missing_files(folder, zone))]


def delete_record_file(path: Path) -> None:
    """Delete a file on purpose. Its witness goes first, so that a crash leaves no false trace."""
    for part in (_witness_of(path), *parts_of(path)):
        part.unlink(missing_ok=True)


def _matching(folder: Path, pattern: str) -> list[Path]:
    try:
        return sorted(folder.glob(pattern))
    except OSError:
        return []


def _witness_of(path: Path) -> Path:
    return path.with_name(path.name + _WITNESS)


def _is_missing(path: Path) -> bool:
    return not os.path.lexists(path) and os.path.lexists(_witness_of(path))


def _missing_files(folder: Path, zone: str) -> list[Path]:
    witnesses = _matching(folder, f"{zone}.w*{_SUFFIX}{_WITNESS}")
    return [*filter(_is_missing, (Path(str(one).removesuffix(_WITNESS)) for one in witnesses))]


def _files_aside(folder: Path, zone: str) -> list[Path]:
    return [
        path
        for state in ("damaged", "missing")
        for path in _matching(folder, f"{zone}.w*.{state}-*Z")
    ]


def path_of(folder: Path, worker: NodeName) -> Path:
    """Return the path of a worker's own file."""
    return folder / f"{worker.replace('/', '.')}{_SUFFIX}"


def _with_strays(read: DiskRead, files: Sequence[Content]) -> DiskRead:
    """Add the content of files to which the worker does not save."""
    rolls = [(f.roll, [one.key for one in f.shards if one.vector]) for f in files if f.roll]
    strays = [*read.strays, *(one for file in files for one in file.shards)]
    return replace(read, strays=strays, other_rolls=[*read.other_rolls, *rolls])


class WorkerDisk:
    """Reads, writes and repairs the files of one worker."""

    def __init__(self, folder: Path, worker: NodeName) -> None:
        self.path = path_of(folder, worker)
        self._zone = zone_of(worker)
        #: Why the worker's file cannot be written. Cleared by the next save that succeeds.
        self.trouble: str | None = None
        #: What has happened to files that were deleted or damaged, oldest first.
        self.incidents: list[str] = []
        #: {file: why some of its records have not been read}. Replaced, and never changed.
        self.unread: dict[Path, str] = {}
        #: The size of the file and its log after the latest read or whole save.
        self.size_bytes = 0
        #: The number of shards read so far. It shows that a long read is not stuck.
        self.progress = 0
        #: The open file. Until it has been read, the machine may lack its records.
        self._file: RecordFile | None = None
        self._is_read = False
        #: Whether it has ever been read. From then on, the machine can write it again.
        self._was_read = False
        #: Whether the log has records that the file itself lacks.
        self._is_dirty = False
        #: The result of `read_ahead`, until `read` returns it.
        self._found: DiskRead | None = None
        self._taken: dict[str, RecordFile] = {}

    def lock(self) -> None:
        """Open the worker's file if possible, so that no other worker takes it for a stray.

        Raises:
            FileTooNew: A later release wrote one of the zone's files.
        """
        for path in files_of_zone(self.path.parent, self._zone):
            require_readable(path)
        with contextlib.suppress(DiskError):  # `read` tries again, and reports the cause.
            self._open()

    def read_ahead(self) -> None:
        """Read the worker's file while the cluster is still starting, if it is open."""
        if self._file is not None:
            self._found = self._read_own(may_only_read=True)

    def read(self, neighbours: Collection[NodeName], late: Collection[NodeName] = ()) -> DiskRead:
        """Read the files of all workers except `neighbours`, as far as possible.

        A `late` worker may yet start here, so its file is read but not taken. Otherwise it could
        not save, and so the handover of that file would never end.
        """
        found = self._found or self._read_own(may_only_read=True) or DiskRead()
        self._found = None
        others = {self.path, *(path_of(self.path.parent, name) for name in neighbours)}
        left = {path_of(self.path.parent, name) for name in late}
        folder, zone = self.path.parent, self._zone
        paths = (*files_of_zone(folder, zone), *_missing_files(folder, zone))
        read = [
            self._only_read(p) if p in left else self._take(p) for p in paths if p not in others
        ]
        for aside in _files_aside(folder, zone):
            state = aside.suffix[1:].partition("-")[0]
            if aside.with_suffix("") not in self.unread:
                self._note_unread(aside.with_suffix(""), f"was {state} (see {aside.name})")
        found = replace(found, files=[*self._taken], is_partial=bool(self.unread))
        return _with_strays(found, read)

    def read_arrived(self, absent: Collection[NodeName] = ()) -> DiskRead:
        """Take the files that `storage.moving` has added, and those of the `absent` workers."""
        paths = sorted(self.path.parent.glob(f"{self._zone}.w*.*{_SUFFIX}"))
        paths += filter(os.path.exists, (path_of(self.path.parent, name) for name in absent))
        new = [path for path in paths if path.name not in self._taken]
        read = [*map(self._take, new)]
        names = [path.name for path in new if path.name in self._taken]
        return _with_strays(DiskRead(files=names, is_own_read=False), read)

    def save(self, save: Save) -> DiskRead | None:
        """Write changes, and set `trouble` if that fails.

        Returns:
            The file's content if the file had to be opened again. The changes are not written then.
        """
        if self._file is not None and self._is_read:
            try:
                if self._file.is_in_place():
                    self._write(self._file, save)
                    return None
                self._close()
                self._note_incident(f"{self.path} was deleted or replaced, and is filled again")
            except FileDamaged as error:
                self._close()
                self._set_aside(self.path, str(error))
            except DiskError as error:
                self._set_trouble(str(error))
                return None
        return self._read_own(may_only_read=False)

    def delete_shard(self, key: ShardKey) -> None:
        """Delete a shard from the worker's file. After a failure, the next start tries again."""
        if self._file is not None:
            with contextlib.suppress(DiskError):
                self._file.delete(key)

    def delete_file(self, name: str) -> None:
        """Delete a file that `read` has taken."""
        with self._taken.pop(name) as file, contextlib.suppress(OSError):
            delete_record_file(file.path)
            _log.info("FileHandedOver path=%s", file.path)

    def close(self) -> None:
        """Close all files. A worker that has no part in any records leaves nothing behind."""
        with contextlib.suppress(DiskError, OSError):
            if self._file is not None and self._file.is_in_place() and self._file.is_needless():
                self._close()
                delete_record_file(self.path)
        self._close()
        while self._taken:
            self._taken.popitem()[1].close()

    def _write(self, file: RecordFile, save: Save) -> None:
        file.write(save.changes, save.cleared, syncs=save.syncs, roll=save.roll)
        if save.purges:
            file.purge()
        self._is_dirty |= any(one.records for one in save.changes)
        if save.is_whole and self._is_dirty:
            file.sync()
            self._is_dirty = False
        self._set_trouble(None)
        if save.is_whole:
            self._note_size()

    def _note_size(self) -> None:
        with contextlib.suppress(OSError):
            self.size_bytes = sum(one.stat().st_size for one in parts_of(self.path) if one.exists())

    def _open(self) -> RecordFile:
        if self._file is None:
            with translated_errors():
                make_folder(self.path.parent)
            if not self._was_read and _is_missing(self.path):
                raise FileDamaged("it is missing")
            self._file = RecordFile(self.path, wait_s=_LOCK_SECONDS)
            with contextlib.suppress(OSError):  # A full disk must not keep it from being read.
                _witness_of(self.path).touch(mode=0o600)
        return self._file

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file, self._is_read = None, False

    def _read_own(self, *, may_only_read: bool) -> DiskRead | None:
        """Open and read the worker's file, in place of a damaged one. Return None on failure."""
        salvaged = _NOTHING
        try:
            try:
                own = self._open().read(self._note_progress)
            except FileDamaged as error:
                own = Content([], str(error))
            if (damage := own.damage) is not None:
                own, salvaged = _NOTHING, own
                self._close()
                self._set_aside(self.path, damage)
                self._open()
        except (DiskError, FileTooNew) as error:
            self._close()
            self._set_trouble(str(error))
            if isinstance(error, FileLocked):
                self._note_unread(self.path, f"cannot be read ({error})")
            elif may_only_read:
                own = self._only_read(self.path)
                return _with_strays(DiskRead(own.shards, roll=own.roll), [salvaged])
            return None
        self._is_read = self._was_read = True
        self._set_trouble(None)
        self._note_size()
        return _with_strays(DiskRead(own.shards, roll=own.roll), [salvaged])

    def _take(self, path: Path) -> Content:
        """Lock and read the file of a worker that is not on this machine."""
        if _is_missing(path):
            self._set_aside(path, "it is missing")
            return _NOTHING
        try:
            with contextlib.ExitStack() as stack:
                file = stack.enter_context(RecordFile(path, wait_s=_GLANCE_SECONDS))
                content = file.read(self._note_progress)
                if content.damage is None:
                    self._taken[path.name] = file
                    stack.pop_all()
        except FileLocked:
            return _NOTHING  # Another worker has it.
        except FileDamaged as error:
            content = Content([], str(error))
        except (DiskError, FileTooNew) as error:
            self._note_incident(f"{path} cannot be taken over ({error})")
            return self._only_read(path)
        if content.damage is not None:
            self._set_aside(path, content.damage)
        return content

    def _only_read(self, path: Path) -> Content:
        """Return what can be read of a file that cannot be written."""
        try:
            with opened_to_read(path) as database:
                content = read_content(database, self._note_progress)
        except FileLocked:
            return _NOTHING  # Its worker has started.
        except (DiskError, FileTooNew) as error:
            is_absent = isinstance(error.__cause__, FileNotFoundError | NotADirectoryError)
            content = Content([], None if is_absent and not _is_missing(path) else str(error))
        if content.damage is not None:
            self._note_unread(path, f"cannot be read ({content.damage})")
        return content

    def _set_aside(self, path: Path, damage: str) -> None:
        stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        witness, is_missing = _witness_of(path), _is_missing(path)
        what = "was missing" if is_missing else f"was damaged ({damage})"
        aside = path.with_name(f"{path.name}.{'missing' if is_missing else 'damaged'}-{stamp}")
        with contextlib.suppress(OSError):  # Opening the file again reports the cause.
            (witness if is_missing else path).rename(aside)
            witness.unlink(missing_ok=True)
            if (log := parts_of(path)[1]).exists():
                log.rename(parts_of(aside)[1])
            what += f" (see {aside.name})" if is_missing else f", and is set aside as {aside.name}"
            self._note_incident(f"{path} {what}")
        self._note_unread(path, what)

    def _note_unread(self, path: Path, why: str) -> None:
        self.unread = {**self.unread, path: why}

    def _note_progress(self) -> None:
        self.progress += 1

    def _note_incident(self, what: str) -> None:
        _log.warning("DiskIncident what=%r", what)
        self.incidents = [*self.incidents[-4:], what]

    def _set_trouble(self, trouble: str | None) -> None:
        if trouble is not None and trouble != self.trouble:
            _log.error("DiskFailed path=%s reason=%r", self.path, trouble)
        elif trouble is None and self.trouble is not None:
            _log.info("DiskRecovered path=%s", self.path)
        self.trouble = trouble
