"""What the supervisors of a simulated cluster know, and tell its processes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import count

from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeName, ZoneId, zone_of
from presence_actors.core.messages import Worker, ZoneReport
from presence_actors.core.shared.placement import machines_at_start

__all__ = ["Supervisors"]


class Supervisors:
    """Those of all zones.

    Args:
        names: Processes that are there from the start, each on a machine of its own.
    """

    def __init__(self, names: Iterable[NodeName]) -> None:
        #: {process that has ever run: its machine}.
        self._machines = {name: str(name) for name in names}
        #: {zone: the machines that count for the placement of shards}.
        self._placed: dict[ZoneId, dict[NodeName, str]] = {}
        #: {worker: what its last life knew of other zones}.
        self.reports: dict[NodeName, list[ZoneReport]] = {}
        self.retired: list[ZoneId] = []
        self._versions = count(1)

    def know(self, name: NodeName) -> bool:
        """Whether the process ever ran."""
        return name in self._machines

    def start(self, name: NodeName, *, beside: NodeName | None) -> bool:
        """A process starts where it was, or on another one's machine; whether that is news."""
        before = self._machines.get(name)
        self._machines[name] = self._machines.get(beside or name) or str(beside or name)
        return self._machines[name] != before

    def news(
        self, zone: ZoneId, names: Iterable[NodeName], url_of: Callable[[NodeName], str]
    ) -> ClusterChanged:
        """What a process of the zone is told.

        Args:
            zone: The zone.
            names: All processes that there are to be, of all zones.
            url_of: Where a gateway is reached.
        """
        mine = [name for name in sorted(names) if zone_of(name) == zone]
        workers = [name for name in mine if "/w" in name]
        placed = machines_at_start(workers, self._placed.get(zone, {}), self._machines)
        self._placed[zone] = placed
        return ClusterChanged(
            workers=[
                Worker(name, placed[name], (name, 1) if self.know(name) else None)
                for name in workers
            ],
            gateways={name: url_of(name) for name in mine if "/g" in name},
            version=next(self._versions),
            retired=list(self.retired),
            reports=[report for name in mine for report in self.reports.get(name, [])],
        )
