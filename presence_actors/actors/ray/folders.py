"""Reaches the data folders of the machines for the supervisor, without blocking its loop."""

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import ray
from ray.exceptions import RayActorError, RayError

from presence_actors.actors.directory import Machine, Seat
from presence_actors.actors.ray import actor_factory
from presence_actors.actors.ray.actor_factory import in_thread
from presence_actors.actors.ray.machine_tasks import carry_files
from presence_actors.actors.settings import Settings
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.storage.claims import Claim, read_claims
from presence_actors.storage.errors import DiskError

_log = logging.getLogger(__name__)

#: How long a search waits for its machines, and a step of a move for an actor.
_SEARCH_SECONDS: Final = 2.0
_STEP_SECONDS: Final = 10.0

#: The handle of an actor, and the seat of its worker.
Resident = tuple[Any, Seat]


class Folders:
    """Reads claims, and carries files. A search starts a process on each machine, so it is kept."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        #: {Ray node: the search of its folder}, since the latest of `_sought` went missing.
        self._searches: dict[str, asyncio.Future[list[Claim] | None]] = {}
        self._sought: Collection[NodeId] = ()
        #: Whether the latest result lacked a machine.
        self.is_searching = False
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def search(
        self, machines: Mapping[str, Machine], sought: set[NodeId]
    ) -> dict[str, list[Claim]]:
        """Return the claims on each machine that has answered. A silent one delays no other."""
        known = self._searches if sought.issubset(self._sought) else {}
        self._sought, self._searches = (
            sought,
            {
                one.ray_node: known.get(one.ray_node) or asyncio.ensure_future(self._read(one))
                for one in machines.values()
            },
        )
        if self._searches:
            await asyncio.wait(self._searches.values(), timeout=_SEARCH_SECONDS)
        found = {}
        for address, one in machines.items():
            if self._searches[one.ray_node].done():
                claims = self._searches[one.ray_node].result()
                found[address] = claims or []
                is_open = claims is None or any(
                    c.node in sought and not c.has_ended for c in claims
                )
                if is_open or not one.is_wanted:
                    del self._searches[one.ray_node]
        self.is_searching = len(found) < len(machines)
        return found

    async def carry(
        self,
        worker: NodeName,
        route: tuple[str, str],
        residents: Mapping[str, Resident],
        *,
        is_copy: bool = False,
        except_of: Collection[NodeName] | None = None,
    ) -> bool:
        """Carry files as `carry_files` does, between two addresses. Return False on failure.

        A machine's resident does its part. It needs no new process, and works while Ray drains
        the machine, which then refuses tasks.
        """
        if (folder := self._settings.data_folder) is None:
            return True
        run_on = partial(self._run_on, dict(residents))
        carry = partial(carry_files, is_copy=is_copy, except_of=except_of)
        try:
            async with self._turns[route[0]]:
                await in_thread(carry, Path(folder), worker, route, run_on)
        except (DiskError, RayError, KeyError, TimeoutError) as error:
            _log.warning(
                "FileLeftBehind seat=%s machine=%s reason=%r", worker, route[0], repr(error)
            )
            return False
        return True

    def _run_on(
        self,
        residents: dict[str, Resident],
        machine: str,
        function: Callable[..., Any],
        *arguments: object,
    ) -> Any:  # noqa: ANN401
        if machine in residents:
            handle, seat = residents[machine]
            call = handle.ask.remote(seat, "run_beside", function, *arguments)
            try:
                return ray.get(call, timeout=_STEP_SECONDS)
            except RayActorError:
                del residents[machine]
        node = actor_factory.machine_addresses()[machine]
        return actor_factory.run_on(node, function, *arguments, settings=self._settings)

    async def _read(self, machine: Machine) -> list[Claim] | None:
        settings = self._settings
        if settings.data_folder is None or not machine.is_wanted:
            return []
        run = partial(actor_factory.run_on, machine.ray_node, read_claims, settings=settings)
        with contextlib.suppress(TimeoutError, RayError):
            return list(await in_thread(run, Path(settings.data_folder), settings.config.zone))
        return None
