"""Finds and stops the process of a `presence serve`.

It holds a lock for as long as it runs. Its id alone could belong to another process after a crash.
"""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec
import psutil

from presence_actors.errors import Unavailable

_LOCK_FILE: Final = "serving"
_STOP_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.02


class ServerProcess(msgspec.Struct, frozen=True):
    """The record of a `presence serve` in the state folder."""

    process_id: int
    lock_file: str

    def is_running(self) -> bool:
        """Return whether the process still holds its lock."""
        try:
            with Path(self.lock_file).open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def stop(self, *, backup_s: float = 0.0) -> None:
        """Have the server save its records and exit, and wait for that and for its last backup.

        Raises:
            Unavailable: It keeps running.
        """
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(self.process_id)
            # In another container, the id means another process.
            if self.is_running() and self.lock_file in (one.path for one in process.open_files()):
                process.terminate()
        deadline = time.monotonic() + _STOP_SECONDS + backup_s
        while self.is_running():
            if time.monotonic() > deadline:
                raise Unavailable(
                    what=f"presence serve (process {self.process_id}) does not stop; "
                    "end it where it was started",
                    where="",
                )
            time.sleep(_POLL_SECONDS)


@contextlib.contextmanager
def serving(folder: Path) -> Iterator[ServerProcess]:
    """Count as the server of a state folder, which must have none."""
    path = folder.resolve() / _LOCK_FILE
    with path.open("wb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield ServerProcess(os.getpid(), str(path))
