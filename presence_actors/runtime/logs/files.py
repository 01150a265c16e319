"""Writes and reads the log files of a zone: `ZONE.log`, then the older `ZONE.log.1` and so on.

All processes of the zone on a machine append to the same file, and any of them rotates it. The size
of the log therefore depends neither on the number of processes nor on their restarts. `LogFile` and
`read_after` block on the disk. `LogHandler` writes from a thread, so that a slow or full disk never
delays the event loop.
"""

import contextlib
import errno
import fcntl
import logging
import os
import threading
from collections import deque
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Final

from presence_actors.config import ClusterConfig, LogFormat
from presence_actors.runtime.logs.lines import Pseudonyms, entry_of

#: The number of files: the current one, and the rotated ones.
FILES: Final = 5
_FILE_MODE: Final = 0o640
_FOLDER_MODE: Final = 0o750
#: The bytes by which a reader recognises a file. They have the time and the process of a line.
_HEAD_BYTES: Final = 120

#: {the first line of a file: the bytes that have been read}. Names change with each rotation, and
#: a new file may get the inode of a deleted one.
Cursor = dict[bytes, int]

#: The bytes that may wait for the disk. Beyond that, the oldest lines are dropped and counted.
WAITING_BYTES_MAX: Final = 1_000_000
#: How long an exiting process waits for the disk.
_FLUSH_SECONDS: Final = 2.0
#: asyncio reports errors in callbacks and tasks to a logger of its own.
_LOGGERS: Final = ("presence_actors", "asyncio")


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

    `presence logs --address` calls this through Ray, possibly in another release. Keep its name and
    its module.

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


class LogHandler(logging.Handler):
    """Formats records, and passes them to a thread that writes them.

    Lines that cannot be written go to standard error, which Ray stores. The next line that can be
    written is preceded by `LinesLost`.

    Args:
        write: Stores whole lines. It may block, and raise `OSError`.
        process: The name of this process in the log.
        form: The format of the lines.
    """

    def __init__(self, write: Callable[[bytes], None], *, process: str, form: LogFormat) -> None:
        super().__init__()
        self._write = write
        self._process = process
        self._form = form
        self._pseudonyms = Pseudonyms()
        #: Guards the fields below. The thread never holds it while it writes.
        self._changed = threading.Condition()
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._writing = False
        self._lost = 0
        self._reason = ""
        self._closing = False
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a record, without waiting for the disk."""
        try:
            line = self._line_of(record)
        except Exception:  # noqa: BLE001  # a faulty call of the log must not end the process
            self.handleError(record)
            return
        with self._changed:
            self._waiting.append(line)
            self._waiting_bytes += len(line)
            # Keep the newest lines: they say why a process ends.
            while self._waiting_bytes > WAITING_BYTES_MAX:
                self._waiting_bytes -= len(self._waiting.popleft())
                self._lost, self._reason = self._lost + 1, "the disk is too slow"
            self._changed.notify_all()

    def flush(self) -> None:
        """Wait briefly until all lines are written. `logging.shutdown` calls this."""
        with self._changed:
            self._changed.wait_for(lambda: not (self._waiting or self._writing), _FLUSH_SECONDS)

    def close(self) -> None:
        """End the thread once it has written all lines."""
        with self._changed:
            self._closing = True
            self._changed.notify_all()
        super().close()

    def _line_of(self, record: logging.LogRecord) -> bytes:
        return entry_of(record, self._process, self._pseudonyms).format(self._form).encode()

    def _run(self) -> None:
        while True:
            with self._changed:
                self._writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._waiting or self._closing)
                if not self._waiting:
                    return
                line = self._waiting.popleft()
                self._waiting_bytes -= len(line)
                self._writing = True
                lost, reason, self._lost = self._lost, self._reason, 0
            try:
                self._write(self._loss_line(lost, reason) + line if lost else line)
            except OSError as error:
                write_to_stderr(line)
                with self._changed:
                    self._lost, self._reason = self._lost + lost + 1, error.strerror or str(error)

    def _loss_line(self, count: int, reason: str) -> bytes:
        text = "LinesLost count=%d reason=%r"
        return self._line_of(
            logging.LogRecord(__name__, logging.ERROR, "", 0, text, (count, reason), None)
        )


def start_logging(config: ClusterConfig, *, actor: str, default_folder: str | None) -> None:
    """Send this process's log to the zone's file, or without any folder to standard error."""
    folder = config.logs or default_folder
    write: Callable[[bytes], None] = write_to_stderr
    if folder:
        path = log_path(Path(folder), config.zone)
        write = LogFile(path, bytes_max=config.log_megabytes * 1_000_000).append
    handler = LogHandler(write, process=f"{config.zone}/{actor}", form=config.log_format)
    for name in _LOGGERS:
        log = logging.getLogger(name)
        log.handlers = [handler]
        log.propagate = False
    logging.getLogger(_LOGGERS[0]).setLevel(config.log_level.upper())


def write_to_stderr(lines: bytes) -> None:
    """Write to standard error without Python's buffer, whose lock a blocked thread would keep."""
    with contextlib.suppress(OSError):
        while lines:
            lines = lines[os.write(2, lines) :]
