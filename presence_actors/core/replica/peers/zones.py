"""Tracks the zones of the service from the reports that workers exchange.

A zone is one Ray cluster and one failure domain. Zones discover each other only over peer links.
Newly linked workers exchange a `ZoneReport` for every zone, keep the newest of each, and forward
the new ones. A new zone therefore needs the address of just one worker, and every worker learns the
address of one that moved. A link may drop a report and stay open, so each worker also repeats the
reports now and then, to one worker of another zone at a time.

A zone's supervisor keeps a copy of the reports. If all workers restart during a partition, they
still know which peers are missing.

Between zones, as within one, the worker with the smaller name dials.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.core.events import ClusterChanged, Worker
from presence_actors.core.ids import NodeId, NodeName, ZoneId, name_of, zone_of
from presence_actors.core.instants import Instant
from presence_actors.core.limits import ZONES_MAX
from presence_actors.core.messages import Layout, ZoneReport
from presence_actors.core.shared.placement import for_other_zones

__all__ = ["ZoneDirectory"]

_REPEAT_MS: Final = 20_000


class ZoneDirectory:
    """Stores the newest report of each zone, including our own."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._zone = zone_of(node)
        self._reports: dict[ZoneId, ZoneReport] = {}
        self._retired: dict[ZoneId, None] = {}
        #: Workers of other zones that we dial: {name: address}.
        self.targets: dict[NodeName, tuple[str, int]] = {}
        #: Whether there is another zone that is not retired.
        self.has_others = False
        #: The number of the interval in which `take_turn` was called last.
        self._round: int | None = None

    def note_cluster(self, event: ClusterChanged) -> bool:
        """Record the state of our own zone, and return whether its report changed."""
        self._retired = dict.fromkeys(event.retired)
        for report in event.reports:
            self.note_report(report)
        layout = event.layout and for_other_zones(event.layout)
        mine = ZoneReport(self._zone, event.version, event.workers, layout, event.roster)
        changed = self._reports.get(self._zone) != mine
        self._reports[self._zone] = mine
        self._update_targets()
        return changed

    def note_report(self, report: ZoneReport) -> bool:
        """Store a report of another zone if it is newer, and return whether it was stored."""
        stored = self._reports.get(report.zone)
        if report.zone == self._zone or (stored is not None and stored.version >= report.version):
            return False
        if stored is None and len(self._reports) >= ZONES_MAX:
            return False
        self._reports[report.zone] = report
        self._update_targets()
        return True

    def reports(self) -> list[ZoneReport]:
        """Return the reports to pass on, sorted.

        Retired zones are left out. Otherwise a zone that joins later would wait for them forever.
        """
        return [one for zone, one in sorted(self._reports.items()) if zone not in self._retired]

    def reports_of_others(self) -> list[ZoneReport]:
        """Return the reports of other zones, even retired ones, for the supervisor to keep."""
        return [one for zone, one in sorted(self._reports.items()) if zone != self._zone]

    def others(self) -> Iterator[tuple[ZoneId, list[Worker]]]:
        """Yield the other zones and their workers, except retired zones."""
        for zone, report in sorted(self._reports.items()):
            if zone != self._zone and zone not in self._retired:
                yield zone, report.workers

    def layouts(self) -> dict[ZoneId, Layout]:
        """Return the layouts that other zones have reported."""
        return {one.zone: one.layout for one in self.reports_of_others() if one.layout is not None}

    @property
    def retired(self) -> list[ZoneId]:
        """The zones that an operator has retired."""
        return sorted(self._retired)

    def neighbours(self, besides: NodeId) -> list[NodeName]:
        """Return the workers of all zones, except this one and `besides`."""
        skip = (name_of(besides), name_of(self._node))
        names = [worker.name for report in self._reports.values() for worker in report.workers]
        return sorted(name for name in names if name not in skip)

    def take_turn(self, now: Instant) -> NodeName | None:
        """Return the worker to which the reports are due again, if any."""
        before, self._round = self._round, now // _REPEAT_MS
        if before is None or before == self._round or self._zone not in self._reports:
            return None
        theirs = [worker.name for _, workers in self.others() for worker in workers]
        rank = sum(
            worker.name < name_of(self._node) for worker in self._reports[self._zone].workers
        )
        return theirs[(before + rank) % len(theirs)] if theirs else None

    def _update_targets(self) -> None:
        mine = name_of(self._node)
        self.has_others = any(True for _ in self.others())
        self.targets = {
            worker.name: worker.address
            for _, workers in self.others()
            for worker in workers
            if worker.address is not None and mine < worker.name
        }
