"""Does for the supervisor what takes long and is rarely needed, so that no round waits for it."""

import asyncio
import contextlib
import logging
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Final

from ray.exceptions import RayError

from presence_actors.actors.control.stalls import START_MS, silent_nodes, unheard
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import Description, Machine, seat_of
from presence_actors.actors.machine_checks import MachineWatch
from presence_actors.actors.ray import actor_factory, head
from presence_actors.actors.ray.actor_factory import in_thread
from presence_actors.actors.ray.folders import Folders, Resident
from presence_actors.actors.seats.process import exit_on_failure
from presence_actors.actors.settings import Settings
from presence_actors.core.instants import Instant

_log = logging.getLogger(__name__)

_PROBE_SECONDS: Final = 10.0
_AGAIN_SECONDS: Final = 5.0
#: So many processes in a row may die on a machine before they have answered.
_DEATHS_MAX: Final = 3


class Errands:
    """Ends nodes that hang or never start, and fetches the files that closed shards wait for.

    Args:
        settings: The wanted settings.
        supervision: Has the actors' descriptions and the directory.
        machines: Is told of a machine on which a node does not start.
        folders: Carries the files.
        ask: Calls a method of a seat, and returns None if that does not answer.
        residents: Returns a worker that answers on each machine with one.
    """

    def __init__(
        self,
        settings: Settings,
        supervision: Supervision,
        machines: MachineWatch,
        folders: Folders,
        *,
        ask: Callable[..., Awaitable[Any]],
        residents: Callable[[], dict[str, Resident]],
    ) -> None:
        self._settings, self._supervision = settings, supervision
        self._machines, self._folders = machines, folders
        self._ask, self._residents = ask, residents
        #: {actor that has not answered since its creation: its machine, and when that was}.
        self._starting: dict[str, tuple[str, Instant]] = {}
        self._deaths: Counter[str] = Counter()
        self._listed: Mapping[str, Machine] = {}
        #: The Ray nodes whose folders have been emptied.
        self._collected: set[str] = set()
        self._running: dict[str, asyncio.Task[None]] = {}

    def note_created(self, actor: str, machine: str, now: Instant) -> None:
        """Record that an actor is to start. One that keeps dying there gets no more time."""
        if self._starting.get(actor, ("",))[0] != machine:
            self._starting[actor] = machine, now

    def note_started(self, actor: str) -> None:
        """Record that an actor has answered, or is no longer to."""
        self._starting.pop(actor, None)
        self._deaths.pop(actor, None)

    def note_gone(self, actor: str, now: Instant) -> None:
        """Record that an actor has died."""
        self._deaths[actor] += actor in self._starting
        if self._deaths[actor] >= _DEATHS_MAX:
            self.note_failed(actor, f"{actor} keeps dying as it starts; is the disk full?", now)

    def note_failed(self, actor: str, reason: str, now: Instant) -> None:
        """Blame the machine of an actor that did not start, unless its release is on trial."""
        machine, _ = self._starting.get(actor, ("", now))
        self.note_started(actor)
        if machine in self._listed and not self._supervision.runs(self._settings.fallback):
            self._machines.avoid(machine, self._listed[machine].ray_node, reason, now)

    def begin_due(self, machines: Mapping[str, Machine], now: Instant) -> None:
        """Begin what is due, given Ray's latest list. Our own Ray has only one machine."""
        self._listed, supervision = machines, self._supervision
        if not self._settings.environment:
            return
        for actor, (_, began) in [*self._starting.items()]:
            if now >= began + START_MS:
                self.note_failed(actor, f"{actor} has not started there", now)
                self._begin(actor, partial(self._end, actor))
        for actor, ray_node in silent_nodes(supervision, machines, now).items():
            if actor not in self._starting:
                self._begin(actor, partial(self._end_if_hung, actor, ray_node))
        for address, heir in supervision.plan_collection(machines).items():
            if (ray_node := machines[address].ray_node) not in self._collected:
                self._begin(ray_node, partial(self._collect, address, ray_node, heir))

    def cancel(self) -> None:
        """Give up all that is under way."""
        for task in self._running.values():
            task.cancel()

    def _begin(self, key: str, errand: Callable[[], Coroutine[None, None, None]]) -> None:
        async def run() -> None:
            with contextlib.suppress(TimeoutError, RayError):
                await errand()
            await asyncio.sleep(_AGAIN_SECONDS)
            del self._running[key]

        if key not in self._running:
            self._running[key] = asyncio.create_task(run())
            exit_on_failure(self._running[key])

    async def _end_if_hung(self, actor: str, ray_node: str) -> None:
        """End an actor that nobody hears while its machine works. A cut would silence both."""
        settings, supervision = self._settings, self._supervision
        probe = partial(actor_factory.run_on, settings=settings, timeout_s=_PROBE_SECONDS)
        await in_thread(probe, ray_node, os.getenv, "HOME")
        workers = [one for one in supervision.describe() if one.role == "worker"]
        calls = (self._ask(seat_of(one.name), "answer_lease", one.node, None) for one in workers)
        answers = [*filter(None, await asyncio.gather(*calls))]
        if actor in supervision.silent and unheard(actor, supervision, answers):
            await self._end(actor)

    async def _end(self, actor: str) -> None:
        _log.warning("ActorStalled name=%s", actor)
        await in_thread(actor_factory.end_stalled_actor, actor, self._settings)

    async def _collect(self, address: str, ray_node: str, heir: Description) -> None:
        route = address, heir.host
        is_done = await self._folders.carry(heir.name, route, self._residents(), except_of=())
        await self._ask(seat_of(heir.name), "read_arrived_files")
        self._collected.update([ray_node] * is_done)


def take_back(failed: Settings, fallback: Settings, cause: str) -> None:
    """Record that a release has failed, and hand the zone to a supervisor of the one before."""
    zone = failed.config.zone
    text = f"release {failed.release} did not start ({cause}), so {fallback.release} runs again"
    _log.error("ReleaseTakenBack release=%s reason=%r", failed.release, cause)
    head.note_failed(zone, head.FailedRelease(failed.release.digest, text))
    actor_factory.create_supervisor_of(fallback)
    head.note_wanted(zone, fallback)
