"""The supervisor actor: keeps an actor at every seat and distributes the directory.

It is needed only when the cluster changes: running actors keep serving without it. It restarts from
its constructor arguments alone.

A call through Ray is expensive, so the supervisor polls only while the cluster is changing. In a
settled cluster it keeps one call open at each actor. The call returns when the actor's description
changes, and fails when the actor dies.
"""

import asyncio
import contextlib
import logging
import os
from typing import TYPE_CHECKING, Any, Final, Protocol

from ray.exceptions import ActorDiedError, RayActorError, RayError

from presence_actors.actors.directory import (
    SUPERVISOR,
    Description,
    Directory,
    Fault,
    Seat,
    actor_of,
    actors_of,
)
from presence_actors.actors.process import exit_on_failure
from presence_actors.actors.ray_node import is_restarted
from presence_actors.actors.settings import Settings
from presence_actors.actors.state_folder import command_for
from presence_actors.actors.supervision import Supervision
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.logs.handler import start_logging

if TYPE_CHECKING:
    from ray.actor import ActorHandle

_log = logging.getLogger(__name__)

_CHECK_SECONDS: Final = 0.5
#: The longest pause between two rounds in a settled cluster.
_SETTLED_SECONDS: Final = 15.0
#: Timeout of each call to an actor. Ray itself takes a minute to detect a silent partition.
_CALL_SECONDS: Final = 2.0
#: Timeout for creating an actor through Ray's control service, which may start a process.
_CREATE_SECONDS: Final = 30.0


class CreateActor(Protocol):
    """Returns the actor with a name, creating it if necessary."""

    def __call__(self, name: str, settings: Settings, *, first: bool) -> "ActorHandle[Any]":
        """Block until Ray returns the actor's handle."""
        ...


class SupervisorActor:
    """Runs a `Supervision` over the actors of one zone.

    Args:
        settings: The cluster's configuration and secrets.
        create_actor: Creates an actor.
    """

    def __init__(self, settings: Settings, create_actor: CreateActor) -> None:
        start_logging(settings.config, actor=SUPERVISOR, default_folder=settings.default_log_folder)
        self._settings = settings
        self._create_actor = create_actor
        self._clock = SystemClock()
        self._supervision = Supervision(settings.config, started=self._clock.now().instant)
        self._actors = actors_of(settings.config)
        self._handles: dict[str, ActorHandle[Any]] = {}
        #: Actors that have never run, so the next incarnation is their first.
        self._never_run: set[str] = set() if is_restarted() else set(self._actors)
        self._round_done = asyncio.Event()
        self._watching = asyncio.get_running_loop().create_task(self._watch())
        exit_on_failure(self._watching)

    async def describe(self) -> list[Description]:
        """Return the latest description of every seat."""
        return self._supervision.describe()

    async def process_id(self) -> int:
        """Return the process id of this incarnation."""
        return os.getpid()

    async def config(self) -> ClusterConfig:
        """Return the cluster's configuration."""
        return self._settings.config

    async def settings(self) -> Settings:
        """Return the settings that the cluster was started with."""
        return self._settings

    async def directory(self) -> Directory:
        """Return the newest directory."""
        return self._supervision.directory

    async def inject(self, faults: list[Fault]) -> list[str]:
        """Inject faults. Return the names of the seats that could not be reached yet.

        Raises:
            UsageError: The cluster does not allow faults.
        """
        self._require_faults()
        await self._round_done.wait()
        _log.warning("FaultsInjected faults=%r", faults)
        self._supervision.inject(faults)
        return await self._publish_directory()

    async def heal(self) -> list[str]:
        """Remove all faults. Return the names of the seats that could not be reached yet."""
        self._require_faults()
        await self._round_done.wait()
        _log.info("FaultsHealed")
        self._supervision.heal()
        return await self._publish_directory()

    async def retire_zone(self, zone: str) -> list[str]:
        """Retire another zone. Return the names of the seats that could not be reached yet."""
        await self._round_done.wait()
        self._supervision.retire(zone)
        return await self._publish_directory()

    async def restore_zone(self, zone: str) -> list[str]:
        """Undo `retire_zone`. Return the names of the seats that could not be reached yet."""
        await self._round_done.wait()
        self._supervision.restore(zone)
        return await self._publish_directory()

    async def stop(self) -> None:
        """Stop re-creating actors, and have them close their connections and files cleanly."""
        self._watching.cancel()
        # In this order. Otherwise a worker could acknowledge an intent after closing its file.
        for method in ("stop", "save_and_close"):
            calls = [self._call(handle, method) for handle in self._handles.values()]
            await asyncio.gather(*calls, return_exceptions=True)

    async def _watch(self) -> None:
        while True:
            answered = await asyncio.gather(*map(self._check_actor, self._actors))
            await self._recover()
            now = self._clock.now()
            if self._supervision.renew_directory(instant=now.instant, wall=now.wall):
                _log.info("DirectoryChanged version=%s", self._supervision.directory.version)
            await self._publish_directory()
            if not self._supervision.is_recovering(now.instant):
                self._round_done.set()
            pause = [asyncio.sleep(_CHECK_SECONDS)]
            if all(answered) and self._supervision.is_settled():
                pause.append(self._wait_for_change())
            await asyncio.gather(*pause)

    async def _wait_for_change(self) -> None:
        """Wait until any actor changes or dies, for at most `_SETTLED_SECONDS`."""
        described = self._supervision.describe()

        async def wait_at(name: str) -> None:
            known = [one for one in described if one.actor == name]
            # The next round handles the failure.
            with contextlib.suppress(RayError):
                await self._handles[name].wait_for_change.remote(known, _SETTLED_SECONDS)

        waits = [asyncio.create_task(wait_at(name)) for name in self._actors]
        try:
            await asyncio.wait(waits, timeout=_SETTLED_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()

    async def _check_actor(self, name: str) -> bool:
        """Create an actor if necessary and record its descriptions. Return whether it answered."""
        now, seats = self._clock.now().instant, self._actors[name]
        if not self._supervision.may_start(seats[0], now):
            return False
        try:
            if name not in self._handles:
                await self._create(name)
            for description in await self._call(self._handles[name], "describe"):
                self._supervision.learn(description)
            self._never_run.discard(name)
        except ActorDiedError as error:
            # Ray will not restart this actor: it was killed with `no_restart` or failed to start.
            del self._handles[name]
            if error.actor_init_failed:
                reason = str(error).strip().rpartition("\n")[2].strip()
                _log.error("ActorFailed name=%s reason=%r", name, reason)
                for seat in seats:
                    self._supervision.fail(seat, reason, now)
            else:
                _log.warning("ActorGone name=%s", name)
        except (TimeoutError, RayError, ValueError) as error:
            # The actor is restarting, partitioned or still starting. The next round retries.
            _log.info("ActorSilent name=%s reason=%s", name, type(error).__name__)
        else:
            return True
        return False

    async def _create(self, name: str) -> None:
        # The call to Ray blocks, and the event loop has other actors to check.
        create = asyncio.to_thread(
            self._create_actor, name, self._settings, first=name in self._never_run
        )
        async with asyncio.timeout(_CREATE_SECONDS):
            self._handles[name] = await create

    def _actors_at(self, seats: list[Seat]) -> list[str]:
        """Return the existing actors that host these seats, each once."""
        names = dict.fromkeys(actor_of(self._settings.config, seat) for seat in seats)
        return [name for name in names if name in self._handles]

    async def _recover(self) -> None:
        for name in self._actors_at(self._supervision.ahead()):
            try:
                self._supervision.recover(await self._call(self._handles[name], "directory"))
            except (TimeoutError, RayError, KeyError):
                continue

    async def _publish_directory(self) -> list[str]:
        names = self._actors_at(self._supervision.behind())
        sent = await asyncio.gather(*map(self._send_directory, names))
        failed = [name for name, done in zip(names, sent, strict=True) if not done]
        return [seat.actor_name for name in failed for seat in self._actors[name]]

    async def _send_directory(self, name: str) -> bool:
        try:
            directory = self._supervision.directory
            version = await self._call(self._handles[name], "set_directory", directory)
        except (TimeoutError, RayActorError, KeyError):
            return False
        for seat in self._actors[name]:
            self._supervision.note_version(seat.node_name, version)
        return True

    async def _call(self, handle: "ActorHandle[Any]", method: str, *arguments: object) -> Any:  # noqa: ANN401
        async with asyncio.timeout(_CALL_SECONDS):
            return await getattr(handle, method).remote(*arguments)

    def _require_faults(self) -> None:
        if not self._settings.config.faults:
            raise UsageError(
                "this cluster does not allow faults",
                remedy=f"start it with: {command_for(self._settings.config.zone, 'up --faults')}",
            )
