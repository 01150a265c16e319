"""Simulates the supervisors, which send the cluster directory to processes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from itertools import count

from msgspec.structs import replace

from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ZoneId, zone_of
from presence_actors.core.messages import Layout, Worker, ZoneReport
from presence_actors.core.roster import Roster
from presence_actors.core.shared.placement import machines_at_start

__all__ = ["Supervisors"]


class Supervisors:
    """Stands in for the supervisors of all zones.

    Args:
        machines: {process that runs from the start: its machine}.
    """

    def __init__(self, machines: Mapping[NodeName, str]) -> None:
        #: {process that has ever run: its machine}.
        self._machines = dict(machines)
        #: {zone: the machines that count for the placement of shards}.
        self._placed: dict[ZoneId, dict[NodeName, str]] = {}
        #: {worker: its previous incarnation's reports on other zones}.
        self.reports: dict[NodeName, list[ZoneReport]] = {}
        self.retired: list[ZoneId] = []
        #: The layouts of the zones that have a `Rollout`.
        self.layouts: dict[ZoneId, Layout] = {}
        #: The processes that a rollout has taken out of the directory.
        self.removed: set[NodeName] = set()
        self.rosters: dict[ZoneId, Roster] = {}
        self._versions = count(1)

    def machine_of(self, name: NodeName) -> str:
        """Return the machine on which a process last ran."""
        return self._machines[name]

    def has_run(self, name: NodeName) -> bool:
        """Return whether the process has ever run."""
        return name in self._machines

    def start(self, name: NodeName, machine: str) -> bool:
        """Place a process on a machine. Return whether it last ran on another one, or never."""
        before, self._machines[name] = self._machines.get(name), machine
        return machine != before

    def note_started(self, gateway: NodeId, machine: str) -> None:
        """Put a gateway on its zone's roster."""
        zone = zone_of(gateway)
        self.rosters[zone] = self.rosters.get(zone, Roster()).started(gateway, machine)

    def note_elsewhere(self, node: NodeId) -> None:
        """Record that an incarnation does not share a machine with its successor."""
        roster = self.rosters[zone_of(node)]
        if node in roster.running:
            self.rosters[zone_of(node)] = replace(roster, running={**roster.running, node: ""})

    def note_ended(self, gateways: Iterable[NodeId]) -> None:
        """Record evidence that these gateways have ended."""
        for gateway in gateways:
            self.rosters[zone_of(gateway)] = self.rosters[zone_of(gateway)].without([gateway])

    def directory(
        self, zone: ZoneId, names: Iterable[NodeName], url_of: Callable[[NodeName], str]
    ) -> ClusterChanged:
        """Return the directory update for a process of a zone.

        Args:
            zone: The zone.
            names: All configured processes of all zones, started or not.
            url_of: Returns the URL of a gateway.
        """
        in_zone = [
            name for name in sorted(names) if zone_of(name) == zone and name not in self.removed
        ]
        workers = [name for name in in_zone if "/w" in name]
        placed = machines_at_start(workers, self._placed.get(zone, {}), self._machines)
        self._placed[zone] = placed
        if (layout := self.layouts.get(zone)) is not None:
            placed = layout.hosts
        return ClusterChanged(
            workers=[
                Worker(
                    name,
                    placed.get(name, self._machines.get(name, "")),
                    (name, 1) if self.has_run(name) else None,
                )
                for name in workers
            ],
            gateways={name: url_of(name) for name in in_zone if "/g" in name},
            version=next(self._versions),
            retired=list(self.retired),
            reports=[report for name in in_zone for report in self.reports.get(name, [])],
            layout=layout,
            roster=self.rosters.get(zone, Roster()),
        )
