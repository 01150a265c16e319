"""Performs a worker's disk effects in one thread, so that no disk can stall the event loop."""

import asyncio
import contextlib
import logging
import time
from collections import deque
from collections.abc import Callable, Collection
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final

import msgspec

from presence_actors.core.effects import Discard, Save
from presence_actors.core.events import DiskEvent, DiskRead, SaveAnswered
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import SAVE_SLOW_MS
from presence_actors.core.stored import ShardKey
from presence_actors.runtime.clock import SystemClock
from presence_actors.storage.worker_disk import WorkerDisk

_log = logging.getLogger(__name__)

#: After this many slow periods without progress, the worker starts without its file.
_PERIODS_TO_GIVE_UP: Final = 6


class DiskInfo(msgspec.Struct, frozen=True):
    """The state of a worker's file, for operators."""

    path: str
    #: Why changes are not being saved; None if they are.
    trouble: str | None
    #: What has happened to files that were deleted or damaged, oldest first.
    incidents: list[str]
    size_bytes: int = 0
    #: When the latest successful save ended; None if there was none.
    saved_at: WallMs | None = None
    #: The files whose records have not all been read, each with the reason.
    unread: list[str] = []


class DiskDriver:
    """Connects a worker's machine to its files.

    Args:
        disk: The files. Only this driver's thread may use them.
        post: Passes an event to the machine.
        on_broken: Called if the thread raises, which only a bug can cause.
        slow_s: After how long without progress the disk counts as slow.
    """

    def __init__(
        self,
        disk: WorkerDisk,
        *,
        post: Callable[[DiskEvent], None],
        on_broken: Callable[[BaseException], None],
        slow_s: float = SAVE_SLOW_MS / 1_000,
    ) -> None:
        self._disk = disk
        self._post = post
        self._on_broken = on_broken
        self._slow_s = slow_s
        self._loop = asyncio.get_running_loop()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="disk")
        #: The number of unfinished jobs, and when the thread last made progress.
        self._jobs = 0
        self._progress = 0
        self._progress_at = time.monotonic()
        self._deletions: deque[Callable[[], None]] = deque()
        #: The shards that have been among the deletions.
        self._discarded: set[ShardKey] = set()
        #: Set by `read`. Cleared by the first `DiskRead`.
        self._owes_read = False
        #: Whether the machine has started without the files, because the disk hung.
        self._has_given_up = False
        self._saved_at: WallMs | None = None
        self._is_slow = self.is_closed = False
        self._watchdog = self._loop.call_later(slow_s, self._watch)

    def inspect(self) -> DiskInfo:
        """Return the state of the worker's file."""
        stuck_s = time.monotonic() - self._progress_at
        slow = f"the disk has not answered for {stuck_s:.0f} s" if self._is_slow else None
        disk = self._disk
        unread = disk.unread
        if self._has_given_up:
            unread = {disk.path: "was not read in time", **unread}
        return DiskInfo(
            str(disk.path),
            slow or disk.trouble,
            disk.incidents,
            disk.size_bytes,
            self._saved_at,
            [f"{path} {why}" for path, why in unread.items()],
        )

    async def lock(self) -> None:
        """Lock the worker's file and begin to read it, unless the disk is slow.

        Raises:
            FileTooNew: A later release wrote one of the zone's files.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._slow_s):
                await self._loop.run_in_executor(self._thread, self._disk.lock)
            self._run(self._disk.read_ahead, lambda _: None)

    def read(self, neighbours: Collection[NodeName], late: Collection[NodeName] = ()) -> None:
        """Read the files for the machine, except those of the other workers on this machine."""
        self._owes_read = True
        self._run(partial(self._disk.read, neighbours, late), self._on_read)

    def read_arrived(self, absent: Collection[NodeName] = ()) -> None:
        """Read the files that have come from other machines since `read`, and those of `absent`."""
        self._run(partial(self._disk.read_arrived, absent), self._post)

    def carry_out(self, effect: Save | Discard) -> None:
        """Start an effect of the machine."""
        if isinstance(effect, Save):
            # A purge must follow the deletions. Otherwise their bytes would stay in the file.
            # So must a shard that has moved here since. Otherwise its new records would be deleted.
            is_last = effect.purges or any(one.key in self._discarded for one in effect.changes)
            while is_last and self._deletions:
                self._run(self._deletions.popleft(), lambda _: None)
            self._run(partial(self._disk.save, effect), self._on_saved)
            return
        self._discarded.update(effect.shards)
        self._deletions.extend(partial(self._disk.delete_shard, key) for key in effect.shards)
        self._deletions.extend(partial(self._disk.delete_file, one) for one in effect.files)
        self._delete_in_turns()

    async def close(self) -> None:
        """Close the files after the jobs that have been started."""
        if not self.is_closed:
            self.is_closed = True
            self._watchdog.cancel()
            closed = self._loop.run_in_executor(self._thread, self._disk.close)
            self._thread.shutdown(wait=False)
            await closed

    def _delete_in_turns(self) -> None:
        """Run the deletions one after the other, so that saves get their turn in between."""
        if self._deletions:
            self._run(self._deletions.popleft(), lambda _: self._delete_in_turns())

    def _run[Result](self, job: Callable[[], Result], then: Callable[[Result], None]) -> None:
        def finish(done: Future[Result]) -> None:
            self._jobs -= 1
            self._note_progress()
            if (error := done.exception()) is not None:
                _log.error("DiskJobFailed path=%s", self._disk.path, exc_info=error)
                self._on_broken(error)
            else:
                then(done.result())

        if not self.is_closed:
            if not self._jobs:
                self._progress_at = time.monotonic()
            self._jobs += 1
            self._thread.submit(job).add_done_callback(
                lambda done: self._loop.call_soon_threadsafe(finish, done)
            )

    def _on_read(self, found: DiskRead) -> None:
        self._owes_read = False
        self._post(found)

    def _on_saved(self, reopened: DiskRead | None) -> None:
        if reopened is not None:
            self._post(reopened)
        elif self._disk.trouble is None:
            self._saved_at = SystemClock().now().wall
        self._post(SaveAnswered(is_saved=self._disk.trouble is None))

    def _note_progress(self) -> None:
        self._progress_at = time.monotonic()
        if self._is_slow:
            self._is_slow = False
            _log.info("DiskRecovered path=%s", self._disk.path)

    def _watch(self) -> None:
        self._watchdog = self._loop.call_later(self._slow_s / 2, self._watch)
        if self._progress != self._disk.progress:
            self._progress = self._disk.progress
            self._note_progress()
        stuck_s = time.monotonic() - self._progress_at if self._jobs else 0
        if stuck_s >= self._slow_s and not self._is_slow:
            self._is_slow = True
            _log.error("DiskSlow path=%s", self._disk.path)
        if self._owes_read and stuck_s >= _PERIODS_TO_GIVE_UP * self._slow_s:
            self._has_given_up = True
            self._on_read(DiskRead(is_partial=True))
