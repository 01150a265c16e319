"""Writes a process's log from a thread, so that a slow or full disk never delays its event loop."""

import contextlib
import logging
import os
import threading
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final

from presence_actors.config import ClusterConfig, LogFormat
from presence_actors.runtime.logs.files import LogFile, log_path
from presence_actors.runtime.logs.lines import entry_of
from presence_actors.runtime.pseudonyms import Pseudonyms

__all__ = ["LogHandler", "start_logging", "write_to_stderr"]

#: The bytes that may wait for the disk. Beyond that, the oldest lines are dropped and counted.
WAITING_BYTES_MAX: Final = 1_000_000
#: How long an exiting process waits for the disk.
_FLUSH_SECONDS: Final = 2.0
#: asyncio reports errors in callbacks and tasks to a logger of its own.
_LOGGERS: Final = ("presence_actors", "asyncio")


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
