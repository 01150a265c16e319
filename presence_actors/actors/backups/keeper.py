"""Carries out `plan` beside a running zone: in its supervisor, or in `presence serve`.

It also passes the roll to the place that remembers it. All calls to the home and all work on a
backup run in a thread, so a bucket that hangs holds up nothing else.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec.structs import replace

from presence_actors.actors.backups import copying
from presence_actors.actors.backups.plan import Shards, Task, next_task, outdated
from presence_actors.actors.backups.recall import in_daemon
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import Directory, Inspection, Seat, seat_of
from presence_actors.actors.settings import Settings
from presence_actors.core.instants import WallMs
from presence_actors.core.replica.roll import Roll
from presence_actors.core.stored import StoredRoll
from presence_actors.core.views import WorkerView
from presence_actors.errors import PresenceError, Unavailable
from presence_actors.runtime.clock import SystemClock
from presence_actors.storage.backup_home import BackupHome, HomeFailed, Listing, fetched, stored_at
from presence_actors.storage.tables import decode_roll, encode_roll

_log = logging.getLogger(__name__)

#: The pause between two rounds: while writes wait for one, after a failure, and otherwise.
_SEALED_SECONDS: Final = 0.25
_RETRY_SECONDS: Final = 5.0
_ROUND_SECONDS: Final = 60.0
#: After these times, the home counts as too slow: for a small request, and for a whole backup.
_CALL_SECONDS: Final = 15.0
LAST_BACKUP_SECONDS: Final = 600.0


class BackupKeeper:
    """Keeps one zone's backups. It is also the `copying.Service` for its own threads.

    Args:
        settings: The zone's settings.
        supervision: Has the directory, in which the keeper reports.
        ask: Calls a method of a seat, and returns None if that does not answer.
        on_change: Has the directory published.
        remember: Stores an encoded roll, or with None forgets it. May block.
    """

    def __init__(
        self,
        settings: Settings,
        supervision: Supervision,
        *,
        ask: Callable[..., Awaitable[Any]],
        on_change: Callable[[], None],
        remember: Callable[[bytes | None], None],
    ) -> None:
        self.config, self._supervision = settings.config, supervision
        self._ask, self._on_change, self._remember = ask, on_change, remember
        self._has_files = settings.data_folder is not None
        place = self.config.backups
        self._home = BackupHome(place, self.config.zone) if place else None
        self._loop = asyncio.get_running_loop()
        self._gist: object = None

    def directory(self) -> Directory:
        """Return the zone's directory."""
        return self._supervision.directory

    def ask(self, seat: Seat, method: str, *arguments: object, timeout_s: float) -> Any:  # noqa: ANN401
        """Call a method of a seat, from another thread than the loop's."""

        async def call() -> object:
            return await self._ask(seat, method, *arguments, timeout_s=timeout_s)

        try:
            return asyncio.run_coroutine_threadsafe(call(), self._loop).result(LAST_BACKUP_SECONDS)
        except (RuntimeError, TimeoutError) as error:
            raise Unavailable(what="the service has stopped", where="") from error

    async def run(self) -> None:
        """Work until cancelled. The zone must have its directory."""
        if self._home is None:
            self._report(newest=None, trouble="", is_sealed=False)
        while self._has_files:
            if self._home is not None:
                await self._round(self._home)
            state = self.directory().backups
            pause_s = _SEALED_SECONDS if state.is_sealed else _ROUND_SECONDS
            await asyncio.sleep(_RETRY_SECONDS if state.trouble else pause_s)
            if not state.is_sealed:
                await self.remember_roll()

    async def remember_roll(self, *, is_last: bool = False) -> None:
        """Pass the roll on if it has changed. The last one may show that there are no records."""
        if not self._has_files:
            return
        roll, is_of_all = await self._roll()
        with contextlib.suppress(TimeoutError, OSError, PresenceError):
            if roll.has_claims and roll.gist() != self._gist:
                await self._call(self._remember, encode_roll(StoredRoll([*roll])))
                self._gist = roll.gist()
            elif is_last and is_of_all and not roll.has_claims:
                shards = await self._shards()
                if len(shards.open) == shards.total:
                    await self._call(self._remember, None)

    async def finish(self, *, is_complete: bool) -> str | None:
        """Write the last backup, once `run` is cancelled. Return why there is none, if one is due.

        Args:
            is_complete: Whether all gateways have stopped, so that nothing more is confirmed.
        """
        if (home := self._home) is None or not (shards := await self._shards()).had_records:
            return None
        if len(shards.open) < shards.total:
            return f"{shards.total - len(shards.open)} of {shards.total} shards were not open"
        try:
            if (began := await self._write(home, await self._call(home.look))) and is_complete:
                await self._call(home.mark, began)
        except (PresenceError, TimeoutError) as error:
            return self._explain(error)
        return None

    async def _round(self, home: BackupHome) -> None:
        try:
            listing = await self._call(home.look)
            self._report(newest=listing.newest)
            shards, is_sealed = await self._shards(), self.directory().backups.is_sealed
            match next_task(listing, shards, is_sealed=is_sealed, now=_now()):
                case Task.RESTORE:
                    self._report(trouble="")
                    await self._call(self._restore, home, listing, shards, timeout_s=None)
                    await self._open(shards)
                case Task.OPEN:
                    await self._open(shards)
                case Task.UNSEAL:
                    if listing.is_marked:
                        await self._call(home.withdraw_mark)
                    self._report(is_sealed=False, trouble="")
                case Task.WRITE:
                    await self._write(home, listing)
                case None:
                    pass
        except (PresenceError, TimeoutError) as error:
            self._report(trouble=self._explain(error))
        else:
            self._report(trouble="")

    async def _write(self, home: BackupHome, listing: Listing) -> WallMs | None:
        """Write a backup, and return its time; None if the zone has no records."""
        # The roll comes first, so that the backup has all that it speaks of.
        (roll, _), began = await self._roll(), _now()
        place = home.place_of(began)

        def write() -> int:
            with stored_at(place) as path:
                has_records = copying.write_backup(self, path, unless_empty=True)
                return path.stat().st_size if has_records else 0

        if not (size := await self._call(write, timeout_s=LAST_BACKUP_SECONDS)):
            return None
        _log.info("BackupWritten place=%s bytes=%d", place, size)
        self._report(newest=began)
        await self._call(home.write_roll, encode_roll(StoredRoll([*roll])))
        await self._call(home.delete, outdated(listing.backups | {began: size}, began))
        return began

    def _restore(self, home: BackupHome, listing: Listing, shards: Shards) -> None:
        place = home.place_of(listing.complete or WallMs(0))
        with fetched(place) as path:
            backup = copying.read_backup(path, name=place)
        counts = copying.restore(self, backup, replace=False, only=shards.closed)
        _log.warning("BackupRestored place=%s records=%d", place, counts.total())

    async def _open(self, shards: Shards) -> None:
        await self._ask_workers("open_shards", [*shards.closed])
        await asyncio.sleep(2 * self.config.knobs.gossip_idle_ms / 1_000)

    async def _shards(self) -> Shards:
        reports: list[Inspection] = [*filter(None, await self._ask_workers("report"))]
        views = (one.view for one in reports if isinstance(one.view, WorkerView))
        replicas = [replica for view in views for replica in view.replicas]
        opened = {one.shard for one in replicas if one.ready}
        closed = {one.shard for one in replicas if one.awaits_records} - opened
        is_damaged = any(one.disk and one.disk.unread for one in reports)
        has_records = any(one.durable for one in replicas) or (await self._roll())[0].has_claims
        return Shards(self.config.shards, opened, sorted(closed), is_damaged or has_records)

    async def _roll(self) -> tuple[Roll, bool]:
        """Return the workers' rolls as one, and whether all have answered."""
        answers = await self._ask_workers("roll")
        roll = Roll(
            one for answer in filter(None, answers) for one in decode_roll(answer).custodies
        )
        roll.prune()
        return roll, bool(answers) and all(answers)

    async def _ask_workers(self, method: str, *arguments: object) -> list[Any]:
        seats = [seat_of(one.name) for one in self.directory().workers]
        return await asyncio.gather(*(self._ask(seat, method, *arguments) for seat in seats))

    async def _call[Result](
        self,
        call: Callable[..., Result],
        *arguments: object,
        timeout_s: float | None = _CALL_SECONDS,
    ) -> Result:
        async with asyncio.timeout(timeout_s):
            return await asyncio.wrap_future(in_daemon(call, *arguments))

    def _explain(self, error: Exception) -> str:
        if isinstance(error, TimeoutError):
            error = HomeFailed(f"{self.config.backups} does not answer in time")
        return " ".join(str(error).split())

    def _report(self, **fields: Any) -> None:  # noqa: ANN401  # by field
        before = self.directory().backups
        if (after := replace(before, **fields)) != before:
            if after.trouble and not before.trouble:
                _log.error("BackupsFailed reason=%r", after.trouble)
            self._supervision.note_backups(after)
            self._on_change()


def _now() -> WallMs:
    return SystemClock().now().wall
