"""Runs all seats of a zone in one event loop, without Ray: behind `presence serve` and `Server`.

The seats and their links are those of a cluster. Since no seat restarts or moves, the supervisor's
work comes down to one directory at the start, and one for each injected fault.

Nothing here is global to the process. The log, signals and the collector belong to the caller.
"""

import asyncio
import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator
from functools import partial
from inspect import isawaitable
from itertools import permutations
from pathlib import Path
from typing import Final, Self

from msgspec.structs import replace

from presence_actors.actors.backups.keeper import BackupKeeper
from presence_actors.actors.backups.recall import recalled
from presence_actors.actors.control import preconditions
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import Fault, Seat, actors_of
from presence_actors.actors.health.diagnosis import (
    end_of_run,
    restart_wait,
    unread_records,
    unsaved_records,
)
from presence_actors.actors.local.state_folder import StateFolder, end_file_in, read_end, write_end
from presence_actors.actors.seats.gateway import HostedGateway
from presence_actors.actors.seats.hosting import host_node
from presence_actors.actors.seats.process import SeatRuntime
from presence_actors.actors.seats.worker import HostedWorker
from presence_actors.actors.settings import Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import WallMs
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.errors import ConfigError, Unavailable, UsageError
from presence_actors.runtime.clock import SystemClock
from presence_actors.storage.errors import DiskError, FileLocked
from presence_actors.storage.folders import make_folder
from presence_actors.storage.record_file import RecordFile
from presence_actors.storage.worker_disk import files_of_zone

_ANOTHER_FOLDER: Final = "choose another with --data"
_LOOPBACK: Final = "127.0.0.1"
_POLL_SECONDS: Final = 0.005
#: Enough to read the records of millions of users.
_READY_SECONDS: Final = 180.0
_LINK_OPTIONS: Final = ("join", "link_host", "link_port", "link_tls", "link_tls_inside")
_CLOCK: Final = SystemClock()


class OneProcessZone:
    """A zone that serves for the length of an `async with`. A failed start leaves nothing behind.

    Args:
        settings: The configuration and the secrets. With port 0, each gateway takes a free one.
        on_broken: Called if a machine fails, which only a bug can cause. Its seat is dead by then.
        limits: The limits of each gateway's edge.
        open_shards: Whether to serve without the records that are missing.
        state: The state folder, which remembers the records that a start should find.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        on_broken: Callable[[BaseException], None],
        limits: EdgeLimits | None = None,
        open_shards: bool = False,
        state: StateFolder | None = None,
    ) -> None:
        self._settings = settings
        self._on_broken = on_broken
        self._limits = limits
        self._opens_shards = open_shards
        self._state = state if settings.data_folder else None
        self._supervision = Supervision(settings.config, started=_CLOCK.now().instant)
        #: Set once the zone has its directory.
        self._backups: tuple[BackupKeeper, asyncio.Task[None]] | None = None
        self._has_served = False
        self._cleanup = contextlib.AsyncExitStack()
        self._is_broken = False
        self.seats: dict[Seat, HostedWorker | HostedGateway] = {}
        #: `Settings.ended` for this run, and once that has ended, for the next.
        self.ended = settings.ended
        #: After the end: describes the changes that could not be saved, if there are any.
        self.lost: str | None = None
        #: After the end: why the last backup is missing, if it is.
        self.missing_backup: str | None = None

    async def __aenter__(self) -> Self:
        """Start all seats, and wait until they are ready.

        Raises:
            PresenceError: The settings are invalid, a port or the data folder is taken, or a file
                with records cannot be read or is another zone's.
        """
        async with contextlib.AsyncExitStack() as stack:
            if self._settings.data_folder is not None:
                stack.enter_context(self._using(Path(self._settings.data_folder)))
            _require_startable(self._settings)
            stack.push_async_callback(self._stop)
            await self._start()
            self._cleanup = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        async with self._cleanup:
            if self._is_broken:
                self.ended = WallMs(0)
            else:
                gateways = (one.inspect() for one in self.gateways)
                self.ended = end_of_run(gateways, before=self.ended, now=_CLOCK.now().wall)

    @property
    def gateways(self) -> list[HostedGateway]:
        """The gateways, by index."""
        return [one for one in self.seats.values() if isinstance(one, HostedGateway)]

    @property
    def workers(self) -> list[HostedWorker]:
        """The workers, by index."""
        return [one for one in self.seats.values() if isinstance(one, HostedWorker)]

    @property
    def urls(self) -> list[str]:
        """The WebSocket URL of each gateway."""
        return [url for one in self.gateways if (url := one.describe().url)]

    @property
    def metrics_urls(self) -> list[str]:
        """The URL of each gateway's metrics; empty if they are off."""
        return [url for one in self.gateways if (url := one.describe().metrics_url)]

    def restart_wait(self) -> str | None:
        """Describe the gateways' wait for the clients of an earlier run, if they are waiting."""
        return restart_wait(one.inspect() for one in self.gateways)

    def require_node(self, node: int) -> int:
        """Return the index of a node, or raise `UsageError` if there is no such node."""
        if node not in range(count := self._settings.config.nodes):
            raise UsageError(f"there is no node {node!r}", remedy=f"give 0 to {count - 1}")
        return node

    def cut(self, node: int | None = None) -> None:
        """Drop all frames between a node, by default the last, and the others. Needs `faults`."""
        last = self._settings.config.nodes - 1
        if not last:
            raise UsageError("a cut needs two sides", remedy="start the server with 2 nodes")
        index = last if node is None else self.require_node(node)
        self._supervision.inject(
            [
                Fault("cut", source.node_name, target.node_name)
                for source, target in permutations(self.seats, 2)
                if (source.index == index) != (target.index == index)
            ]
        )
        self._publish()

    def heal(self) -> None:
        """End all cuts."""
        self._supervision.heal()
        self._publish()

    async def kill_gateway(self, node: int) -> None:
        """End a node's gateway without a word to its clients or the workers. It stays dead."""
        await self.gateways[self.require_node(node)].kill()

    async def _start(self) -> None:
        roll = None if self._state is None else self._state.read_roll()
        settings = recalled(replace(self._settings, ended=self.ended), [roll])
        self.ended = settings.ended if settings.awaits_clients else None
        settings, is_sealed = replace(settings, ended=self.ended), settings.remembered.is_sealed
        self._supervision = Supervision(
            settings.config, started=_CLOCK.now().instant, is_sealed=is_sealed
        )
        runtime = partial(
            SeatRuntime,
            ray_node=_LOOPBACK,
            link_host=_LOOPBACK,
            on_broken=self._break,
            retries=False,
        )
        for seats in actors_of(settings.config).values():
            hosted = host_node(seats, settings, runtime, first=True, limits=self._limits)
            self.seats.update(zip(seats, hosted, strict=True))
        for one in self.seats.values():
            await one.start()
            self._supervision.learn(one.describe())
        now = _CLOCK.now()
        self._supervision.renew_directory(instant=now.instant, wall=now.wall)
        self._publish()
        keeper = BackupKeeper(
            settings,
            self._supervision,
            ask=self._ask,
            on_change=self._publish,
            remember=self._state.note_roll if self._state else lambda _roll: None,
        )
        self._backups = keeper, asyncio.create_task(keeper.run())
        self._backups[1].add_done_callback(self._check_task)
        while not self._is_ready():
            if self._is_broken or _CLOCK.now().instant > now.instant + _READY_SECONDS * 1_000:
                raise Unavailable(what="the server has not become ready; see its log", where="")
            await asyncio.sleep(_POLL_SECONDS)
        self._has_served = True
        if self._state is not None and roll is None:
            self._state.note_roll(b"")

    async def _ask(self, seat: Seat, method: str, *arguments: object, **_: float) -> object:
        """Call a method of a seat. No timeout applies, since no answer can get lost here."""
        result: object = getattr(self.seats[seat], method)(*arguments)
        return await result if isawaitable(result) else result

    def _check_task(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._break(error)

    def _is_ready(self) -> bool:
        """Return whether all seats serve. No peer can come, so closed shards end the start."""
        config, backups = self._settings.config, self._supervision.directory.backups
        if all(one.seat_state().is_ready for one in self.seats.values()):
            return not backups.is_sealed or bool(backups.trouble)
        if unread := unread_records((one.report() for one in self.workers), config, backups):
            if not self._opens_shards:
                folder = self._settings.data_folder
                raise UsageError(
                    unread,
                    remedy="check --data and mend the file, or run "
                    f"`presence restore {config.backups or 'BACKUP'} --data {folder}`, "
                    "or accept the loss by starting once with "
                    "--open-shards (for a Server, open_shards=True)",
                )
            for one in self.workers:
                one.open_shards()
        return False

    async def _stop(self) -> None:
        # In this order. Otherwise a worker could acknowledge an intent after closing its file.
        await asyncio.gather(*(one.stop() for one in self.gateways))
        keeper = None
        if self._backups is not None:
            self._backups[1].cancel()
            keeper = self._backups[0] if self._has_served and not self._is_broken else None
        if keeper is not None:
            self.missing_backup = await keeper.finish(is_complete=True)
        await asyncio.gather(*(one.stop() for one in self.workers))
        if keeper is not None and self._state is not None:
            await keeper.remember_roll(is_last=True)
        if self._settings.data_folder is not None and not self._is_broken:
            reports = (one.report() for one in self.workers)
            self.lost = unsaved_records(reports, self._settings.config)
        await asyncio.gather(*(one.close() for one in self.seats.values()))

    def _publish(self) -> None:
        for one in self.seats.values():
            one.set_directory(self._supervision.directory)

    def _break(self, error: BaseException) -> None:
        self._is_broken = True
        self._on_broken(error)

    @contextlib.contextmanager
    def _using(self, folder: Path) -> Iterator[None]:
        """Hold the data folder, and keep `ended` in it, since it may be all that outlives a run."""
        zone = self._settings.config.zone
        path = end_file_in(folder, zone)
        with held_folder(folder, zone):
            preconditions.require_own_records(self._settings.config, folder)
            known = [one for one in (self.ended, read_end(path)) if one is not None]
            self.ended = min(known, default=None)
            write_end(path, WallMs(0))  # What a crash leaves: an end at an unknown time.
            try:
                yield
            finally:
                write_end(path, self.ended)


def _require_startable(settings: Settings) -> None:
    config, default = settings.config, ClusterConfig()
    for name in _LINK_OPTIONS:
        if (value := getattr(config, name)) != getattr(default, name):
            raise ConfigError(name, value, "needs a cluster; start one with: presence up")
    # A cluster cannot have port 0, because its gateways must return to their ports.
    replace(config, port=config.port or default.port).check()
    preconditions.require_valid_services(settings)
    preconditions.require_usable_machine(config)
    if config.metrics_port and config.metrics_port != default.metrics_port:
        for port in range(config.metrics_port, config.metrics_port + config.nodes):
            preconditions.require_free_port("metrics_port", config.metrics_host, port)


@contextlib.contextmanager
def held_folder(folder: Path, zone: str, *, if_in_use: str = _ANOTHER_FOLDER) -> Iterator[None]:
    """Hold a data folder, or raise `UsageError` if it is unusable or in use, with that advice."""
    with contextlib.ExitStack() as stack:
        try:
            if not folder.exists():
                make_folder(folder)
            descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            stack.callback(os.close, descriptor)
            # First the folder: SQLite's locks do not hold against another server of this process.
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise _unusable(folder, "another server is using it", if_in_use) from error
        except OSError as error:
            raise _unusable(folder, str(error.strerror)) from error
        if not os.access(folder, os.W_OK):
            raise _unusable(folder, "it is not writable")
        for path in files_of_zone(folder, zone):
            try:
                RecordFile(path).close()
            except FileLocked as error:
                raise _unusable(
                    folder, f"another process is using {path.name}", if_in_use
                ) from error
            except DiskError:
                continue  # The worker deals with a damaged file.
        yield


def _unusable(folder: Path, reason: str, remedy: str = _ANOTHER_FOLDER) -> UsageError:
    return UsageError(f"the data folder {folder} cannot be used ({reason})", remedy=remedy)
