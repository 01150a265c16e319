"""Appends to and reads the log files of a zone: `ZONE.log`, then the older `ZONE.log.1` and so on.

All processes of the zone on a machine append to the same file, and any of them rotates it. The
size of the log therefore depends neither on the number of processes nor on their restarts.
Every function blocks on the disk.
"""

import contextlib
import errno
import fcntl
import os
from itertools import pairwise
from pathlib import Path
from typing import Final

__all__ = ["FILES", "Cursor", "LogFile", "log_path", "read_after"]

#: The number of files: the current one, and the rotated ones.
FILES: Final = 5
_FILE_MODE: Final = 0o640
_FOLDER_MODE: Final = 0o750
#: The bytes by which a reader recognises a file. They have the time and the process of a line.
_HEAD_BYTES: Final = 120

#: {the first line of a file: the bytes that have been read}. Names change with each rotation, and
#: a new file may get the inode of a deleted one.
Cursor = dict[bytes, int]


def log_path(folder: Path, zone: str) -> Path:
    """Return the path of the current file."""
    return folder / f"{zone}.log"


class LogFile:
    """Appends to the current file, which other processes may rotate, move or delete.

    The file stays open, so that a process without free descriptors can still log that fact.
    """

    def __init__(self, path: Path, *, bytes_max: int) -> None:
        self._path = path
        self._file_bytes_max = bytes_max // FILES
        self._descriptor: int | None = None

    def append(self, lines: bytes) -> None:
        """Append whole lines, after a rotation if they do not fit.

        Raises:
            OSError: The lines were not written, or only in part.
        """
        descriptor, size = self._current()
        if size and size + len(lines) > self._file_bytes_max:
            self._rotate(descriptor)
            descriptor, size = self._current()
        if size > 2 * self._file_bytes_max:
            raise OSError(errno.EFBIG, "a stalled process keeps the file from being rotated")
        if size and os.pread(descriptor, 1, size - 1) != b"\n":
            # A full disk has cut the last line.
            lines = b"\n" + lines
        # One call, so that the lines of two processes never mix.
        if os.write(descriptor, lines) < len(lines):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def close(self) -> None:
        """Close the file. The next `append` opens it again."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)

    def _current(self) -> tuple[int, int]:
        """Return the descriptor and the size of the file that has the current name."""
        if self._descriptor is None or not self._is_current(self._descriptor):
            self.close()
            self._path.parent.mkdir(mode=_FOLDER_MODE, parents=True, exist_ok=True)
            self._descriptor = os.open(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT, _FILE_MODE)
        return self._descriptor, os.fstat(self._descriptor).st_size

    def _is_current(self, descriptor: int) -> bool:
        try:
            return os.path.samestat(os.fstat(descriptor), self._path.stat())
        except FileNotFoundError:
            return False

    def _rotate(self, descriptor: int) -> None:
        """Rotate unless another process does. Never wait for that process, which may be frozen."""
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        try:
            if self._is_current(descriptor):
                for newer, older in reversed(list(pairwise(_paths(self._path)))):
                    with contextlib.suppress(FileNotFoundError):
                        newer.replace(older)
        finally:
            fcntl.flock(descriptor, fcntl.LOCK_UN)


def read_after(path: Path, cursor: Cursor) -> tuple[str, Cursor]:
    """Return the whole lines that follow the cursor, oldest first, and the cursor after them.

    Raises:
        OSError: A file exists, and cannot be read.
    """
    after: Cursor = {}
    parts: list[bytes] = []
    # Newest first: a rotation meanwhile then shows a file twice, and hides none.
    for one in _paths(path):
        with contextlib.suppress(FileNotFoundError), one.open("rb") as file:
            head = file.readline(_HEAD_BYTES)
            if head not in after:
                start = file.seek(cursor.get(head, 0))
                lines, end, _unfinished = file.read().rpartition(b"\n")
                parts.append(lines + end)
                after[head] = start + len(parts[-1])
    return b"".join(reversed(parts)).decode(errors="replace"), _with_recent(cursor, after)


def _with_recent(before: Cursor, after: Cursor) -> Cursor:
    """Keep the positions in files that a rotation has hidden for a moment."""
    missing = [(head, offset) for head, offset in before.items() if head not in after]
    return after | dict(missing[:FILES])


def _paths(path: Path) -> list[Path]:
    return [path, *(path.with_name(f"{path.name}.{age}") for age in range(1, FILES))]
