"""Kills the processes of a zone, and impairs its links and clocks."""

import os
import signal
from itertools import product

import ray

from presence_actors.actors.directory import (
    SUPERVISOR,
    Description,
    Fault,
    FaultKind,
    Seat,
    find_node,
    find_seat,
)
from presence_actors.actors.operations.handle import ZoneHandle
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.errors import UsageError


class Faults:
    """Injects faults into one zone."""

    def __init__(self, handle: ZoneHandle) -> None:
        self._handle = handle

    def kill(self, seat: Seat, *, hard: bool) -> None:
        """Kill the node of a seat through Ray, or with SIGKILL if `hard`."""
        if not hard:
            ray.kill(self._handle.require_actor(self._handle.actor_of(seat)), no_restart=False)
            return
        if self._handle.state.local_ray is None:
            raise UsageError("only processes of a local Ray can be killed hard")
        description: Description = self._handle.ask(seat, "describe")
        os.kill(description.process_id, signal.SIGKILL)

    def kill_supervisor(self) -> None:
        """Kill the supervisor's process. Ray restarts it."""
        ray.kill(self._handle.require_actor(SUPERVISOR), no_restart=False)

    def inject(
        self,
        kind: FaultKind,
        source: str,
        target: str,
        *,
        one_way: bool = False,
        delay_ms: int = 0,
        loss: float = 0.0,
    ) -> list[str]:
        """Inject a fault. It lasts until `heal`, even if the actors restart.

        Returns:
            The actors that could not be reached. They receive the fault before they communicate
            with any peer again.
        """
        one, other = find_node(self._handle.config, source), find_node(self._handle.config, target)
        if one == other:
            raise UsageError(f"{source} and {target} are the same actor")
        if self._handle.config.zone not in (zone_of(one), zone_of(other)):
            raise UsageError(f"neither {source} nor {target} is in zone {self._handle.config.zone}")
        directions = [(one, other)] if one_way else [(one, other), (other, one)]
        return self._handle.tell_actors(
            "inject",
            [
                Fault(kind, source, target, delay_ms=delay_ms, loss=loss)
                for source, target in directions
            ],
        )

    def shift_clock(self, seat: str, offset_ms: int) -> list[str]:
        """Make the clock of a seat's process run ahead, or behind if negative, until `heal`.

        Returns:
            The same as `inject`.

        Raises:
            UsageError: The cluster does not allow faults, or the seat does not exist.
        """
        name = find_seat(self._handle.config, seat).node_name
        return self._handle.tell_actors("inject", [Fault("clock", name, name, delay_ms=-offset_ms)])

    def cut_zone(self, zone: str, workers: int, *, is_scripted: bool = False) -> list[str]:
        """Silently drop all frames between this zone's workers and another's, until `heal`.

        Args:
            zone: The other zone.
            workers: The number of workers in that zone.
            is_scripted: Whether the faults are those of the demo.

        Returns:
            The same as `inject`.
        """
        if zone == self._handle.config.zone:
            raise UsageError(
                f"zone {zone} cannot be partitioned from itself", remedy="name two zones"
            )
        ours = [seat.node_name for seat in self._handle.seats("worker")]
        theirs = [NodeName(f"{zone}/w{index}") for index in range(workers)]
        directions = [*product(ours, theirs), *product(theirs, ours)]
        return self._handle.tell_actors(
            "inject", [Fault("cut", *ends, is_scripted=is_scripted) for ends in directions]
        )
