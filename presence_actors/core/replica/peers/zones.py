"""Tracks the zones of the service from the reports that workers exchange.

A zone is one Ray cluster and one failure domain. Zones discover each other only over peer links.
Newly linked workers exchange a `ZoneReport` for every zone, keep the newest of each, and forward
the new ones. A new zone therefore needs the address of just one worker, and every worker learns the
address of one that moved. A link may drop a report and stay open, so each worker also repeats the
reports now and then, to one worker of another zone at a time.

A report grows with its zone, so it goes only to a worker's *neighbours*. Those are the workers that
share a shard with it, since a report should get wherever gossip does. In its own zone, worker i
also has 3i to 3i + 2, modulo their number. This de Bruijn graph reaches all workers in a few steps
in any layout. No report goes to the zone that it describes, which has it from its supervisor.

A zone's supervisor keeps a copy of the reports. If all workers restart during a partition, they
still know which peers are missing. The files keep the zones' names, which outlast a supervisor.

Between zones, as within one, the worker with the smaller name dials. If one of two zones is large,
only neighbours have a link. Those include the workers of equal rank, so that reports still cross
while the zones have each other's layouts wrong.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from presence_actors.core.effects import Dial, Send
from presence_actors.core.events import ClusterChanged, Worker
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId, name_of, zone_of
from presence_actors.core.instants import Instant
from presence_actors.core.limits import ZONES_MAX
from presence_actors.core.messages import Layout, ZoneReport
from presence_actors.core.shared.placement import layout_of, members_of

_REPEAT_MS: Final = 20_000
#: The neighbours that a worker has in its own zone by rank alone.
_FAN_OUT: Final = 3
#: A new report goes to this many neighbours in each other zone. They pass it on there.
_CROSSINGS_MAX: Final = 3
#: Between zones of at most this many workers, all pairs have a link.
_ALL_LINKED_MAX: Final = 16


class ZoneDirectory:
    """Stores the newest report of each zone, including our own."""

    def __init__(self, node: NodeId, *, shards: int, replicas: int) -> None:
        self._node = node
        self._shards, self._replicas = shards, replicas
        self._zone = zone_of(node)
        self._reports: dict[ZoneId, ZoneReport] = {}
        self._retired: dict[ZoneId, None] = {}
        #: The workers of other zones that this one has a link with, and which of them it dials.
        self._linked: list[Worker] = []
        self.dial = Dial({})
        #: {zone: our neighbours in it}, or None until they are needed after a change.
        self._neighbours: dict[ZoneId, dict[NodeName, None]] | None = None
        #: Whether there is another zone that is not retired.
        self.has_others = False
        #: The number of the interval in which `take_turn` was called last.
        self._round: int | None = None

    def note_cluster(self, event: ClusterChanged) -> bool:
        """Record the state of our own zone, and return whether its report changed."""
        self._retired = dict.fromkeys(event.retired)
        for report in event.reports:
            self.note_report(report)
        mine = _report_of(self._zone, event)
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

    def announce(self) -> Iterator[Send]:
        """Send our own zone's report to the other zones."""
        return self.forward([self._reports[self._zone]], self._node)

    def forward(self, reports: Sequence[ZoneReport], source: NodeId) -> Iterator[Send]:
        """Send new reports to our neighbours, except their source."""
        for zone, names in self._find_neighbours().items():
            news = [report for report in reports if report.zone != zone]
            for name in islice(names, None if zone == self._zone else _CROSSINGS_MAX):
                if news and name != name_of(source):
                    yield Send(name, [*news])

    def greet(self, node: NodeId) -> Iterator[Send]:
        """Send the reports to a newly linked neighbour, or to a worker that no report lists."""
        name, zone = name_of(node), zone_of(node)
        workers = self._reports[zone].workers if zone in self._reports else []
        is_listed = any(worker.name == name for worker in workers)
        is_due = not is_listed or name in self._find_neighbours().get(zone, ())
        if is_due and (reports := [one for one in self.reports() if one.zone != zone]):
            yield Send(name, [*reports])

    def _find_neighbours(self) -> dict[ZoneId, dict[NodeName, None]]:
        if not self.has_others or self._zone not in self._reports:
            return {}
        if self._neighbours is None:
            mine, rank, reports = name_of(self._node), self._rank(), self.reports()
            ours = self._layout_in(self._reports[self._zone])
            shards = [s for s in map(ShardId, range(self._shards)) if mine in members_of(s, ours)]
            self._neighbours = {}
            for report in filter(lambda one: one.workers, reports):
                names, layout = sorted(w.name for w in report.workers), self._layout_in(report)
                ranks = range(_FAN_OUT * rank, _FAN_OUT * (rank + 1))
                if report.zone != self._zone:
                    ranks = range(rank, max(rank + 1, len(names)), max(1, self._size(self._zone)))
                found = [names[one % len(names)] for one in ranks]
                found += [name for shard in shards for name in members_of(shard, layout)]
                self._neighbours[report.zone] = dict.fromkeys(n for n in found if n != mine)
        return self._neighbours

    def _layout_in(self, report: ZoneReport) -> Layout:
        return report.layout or layout_of(report.workers, replicas=self._replicas)

    def _size(self, zone: ZoneId) -> int:
        return len(self._reports[zone].workers) if zone in self._reports else 0

    def _rank(self) -> int:
        mine = name_of(self._node)
        return sum(worker.name < mine for worker in self._reports[self._zone].workers)

    def take_turn(self, now: Instant) -> NodeName | None:
        """Return the worker to which the reports are due again, if any."""
        before, self._round = self._round, now // _REPEAT_MS
        if before is None or before == self._round or self._zone not in self._reports:
            return None
        theirs = self._linked
        return theirs[(before + self._rank()) % len(theirs)].name if theirs else None

    def _update_targets(self) -> None:
        mine, self._neighbours = name_of(self._node), None
        self.has_others = any(True for _ in self.others())
        self._linked = [
            worker
            for zone, workers in self.others()
            for worker in workers
            if max(len(workers), self._size(self._zone)) <= _ALL_LINKED_MAX
            or worker.name in self._find_neighbours().get(zone, ())
        ]
        self.dial = Dial(
            {one.name: one.address for one in self._linked if one.address and mine < one.name},
            [one.name for one in self._linked if one.name < mine],
        )


def _report_of(zone: ZoneId, event: ClusterChanged) -> ZoneReport:
    """Return a zone's report, with numbers for Ray's ids of hosts, which would triple its size.

    Placement only asks which hosts are equal, and which are unknown.
    """
    numbers = {"": ""}

    def short(host: str) -> str:
        return numbers.setdefault(host, str(len(numbers)))

    workers = [Worker(one.name, short(one.host), one.address) for one in event.workers]
    layout, roster = event.layout, event.roster
    if layout is not None:
        layout = replace(layout, hosts={name: short(at) for name, at in layout.hosts.items()})
    if roster is not None:
        running = {node: short(at) for node, at in roster.running.items()}
        roster = replace(roster, running=running, leases=())
    return ZoneReport(zone, event.version, workers, layout, roster)
