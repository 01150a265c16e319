"""Kills the processes of a running cluster, injects faults, and retires other zones."""

import os
import signal
from itertools import product

import ray

from presence_actors.actors.cluster_calls import ClusterCalls
from presence_actors.actors.directory import (
    SUPERVISOR,
    Description,
    Fault,
    FaultKind,
    Seat,
    actor_of,
    find_node,
    find_seat,
    seats_of,
)
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.errors import UsageError


class ClusterFaults(ClusterCalls):
    """The part of `Cluster` that causes failures, and gives up failed zones."""

    def kill_worker(self, index: int, *, hard: bool = False) -> None:
        """Kill a worker's process through Ray, or with SIGKILL if `hard`. Ray restarts it.

        The worker and the gateway of a node share their process, so both die.
        """
        self._kill(Seat(self.config.zone, "worker", index), hard=hard)

    def kill_gateway(self, index: int, *, hard: bool = False) -> None:
        """Kill a gateway's process, like `kill_worker`."""
        self._kill(Seat(self.config.zone, "gateway", index), hard=hard)

    def kill_supervisor(self) -> None:
        """Kill the supervisor's process. Ray restarts it."""
        ray.kill(self._require(SUPERVISOR), no_restart=False)

    def cut(self, source: str, target: str, *, one_way: bool = False) -> list[str]:
        """Silently drop all frames between two actors; if `one_way`, only those from `source`.

        Returns:
            The same as `inject`.

        Raises:
            UsageError: The cluster does not allow faults, or an actor does not exist.
        """
        return self.inject("cut", source, target, one_way=one_way)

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
        one, other = find_node(self.config, source), find_node(self.config, target)
        if one == other:
            raise UsageError(f"{source} and {target} are the same actor")
        if self.config.zone not in (zone_of(one), zone_of(other)):
            raise UsageError(f"neither {source} nor {target} is in zone {self.config.zone}")
        directions = [(one, other)] if one_way else [(one, other), (other, one)]
        return self._inject(
            [
                Fault(kind, source, target, delay_ms=delay_ms, loss=loss)
                for source, target in directions
            ]
        )

    def shift_clock(self, seat: str, offset_ms: int) -> list[str]:
        """Make the clock of a seat's process run ahead, or behind if negative, until `heal`.

        Returns:
            The same as `inject`.

        Raises:
            UsageError: The cluster does not allow faults, or the seat does not exist.
        """
        name = find_seat(self.config, seat).node_name
        return self._inject([Fault("clock", name, name, delay_ms=-offset_ms)])

    def cut_zone(self, zone: str, workers: int, *, is_scripted: bool = False) -> list[str]:
        """Silently drop all frames between this zone's workers and another's, until `heal`.

        Args:
            zone: The other zone.
            workers: The number of workers in that zone.
            is_scripted: Marks the faults as those of the demo.

        Returns:
            The same as `inject`.
        """
        if zone == self.config.zone:
            raise UsageError(
                f"zone {zone} cannot be partitioned from itself", remedy="name two zones"
            )
        ours = [seat.node_name for seat in seats_of(self.config) if seat.role == "worker"]
        theirs = [NodeName(f"{zone}/w{index}") for index in range(workers)]
        directions = [*product(ours, theirs), *product(theirs, ours)]
        return self._inject([Fault("cut", *ends, is_scripted=is_scripted) for ends in directions])

    def heal(self) -> list[str]:
        """Remove all faults. Return the actors that could not be reached, like `inject`."""
        unreached: list[str] = self._ask_supervisor("heal")
        return unreached

    def set_faults(self, faults: list[Fault]) -> list[str]:
        """Replace all faults in one step. A fault that stays is not interrupted.

        Returns:
            The same as `inject`.
        """
        unreached: list[str] = self._ask_supervisor("set_faults", faults)
        return unreached

    def retire_zone(self, zone: str) -> list[str]:
        """Retire another zone: this zone reports its users as gone and stops waiting for it.

        Returns:
            The same as `inject`.

        Raises:
            UsageError: `zone` is this zone, or is unknown.
        """
        if zone == self.config.zone:
            raise UsageError(
                f"zone {zone} cannot retire itself", remedy="run this in another zone with --zone"
            )
        self._require_known(zone)
        unreached: list[str] = self._ask_supervisor("retire_zone", zone)
        return unreached

    def remove_machine(self, machine: str) -> list[str]:
        """Declare a lost machine switched off for good. Return the same as `inject`.

        Raises:
            UsageError: The zone has no machine with this address, or Ray still has it.
        """
        unreached: list[str] = self._ask_supervisor("remove_machine", machine)
        return unreached

    def open_shards(self) -> list[int]:
        """Let the shards that lack their records serve without them, and return those."""
        workers = [seat for seat in seats_of(self.config) if seat.role == "worker"]
        return sorted({shard for seat in workers for shard in self.ask(seat, "open_shards")})

    def restore_zone(self, zone: str) -> list[str]:
        """Undo `retire_zone`. Returns and raises the same."""
        self._require_known(zone)
        unreached: list[str] = self._ask_supervisor("restore_zone", zone)
        return unreached

    def _inject(self, faults: list[Fault]) -> list[str]:
        unreached: list[str] = self._ask_supervisor("inject", faults)
        return unreached

    def _require_known(self, zone: str) -> None:
        """Refuse an unknown zone, such as a mistyped name."""
        directory = self.directory()
        zones = sorted({*directory.retired, *(report.zone for report in directory.zones)})
        if zone not in zones:
            raise UsageError(
                f"zone {self.config.zone} knows no zone {zone}",
                remedy=f"choose one of {', '.join(zones)}"
                if zones
                else "no other zone has joined it",
            )

    def _kill(self, seat: Seat, *, hard: bool) -> None:
        if not hard:
            ray.kill(self._require(actor_of(self.config, seat)), no_restart=False)
            return
        if self._state.local_ray is None:
            raise UsageError("only processes of a local Ray can be killed hard")
        description: Description = self.ask(seat, "describe")
        os.kill(description.process_id, signal.SIGKILL)
