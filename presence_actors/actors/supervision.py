"""What the supervisor decides, without Ray: who is known, what the directory says, who lags behind.

The supervisor has no memory of its own that matters: after a restart it hears from the actors what
they are, and from the newest directory among them which faults were in force.
"""

import msgspec

from presence_actors.actors.directory import (
    Description,
    Directory,
    Fault,
    GatewayEntry,
    Role,
    Seat,
    WorkerEntry,
    seats_of,
    url_for_clients,
)
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import ZoneReport
from presence_actors.core.shared.placement import machines_at_start

#: How long the first directory waits for a worker that does not come. Its shards wait on, or are
#: served by their other replicas.
PATIENCE_MS = 15_000
#: An actor that could not start is not started again before: each time costs a process.
AGAIN_MS = 5_000


class Supervision:
    """The supervisor's picture of the cluster.

    Args:
        config: The shape of the cluster.
        started: When this life of the supervisor began.
    """

    def __init__(self, config: ClusterConfig, *, started: Instant) -> None:
        self._config = config
        self._started = started
        self._directory = Directory()
        #: {name: its latest description}. Stays when an actor falls silent: it will come back.
        self._described: dict[NodeName, Description] = {}
        self._seats = {seat.node_name: seat for seat in seats_of(config)}
        #: {seat: when an actor may be started there again}.
        self._again_at: dict[Seat, Instant] = {}

    @property
    def directory(self) -> Directory:
        """The newest directory."""
        return self._directory

    def describe(self) -> list[Description]:
        """The latest word of every actor that was ever heard, in the order of the seats."""
        return [self._described[name] for name in self._seats if name in self._described]

    def recover(self, directory: Directory) -> None:
        """Take over what an earlier life of the supervisor had told; an older one is ignored."""
        if directory.version > self._directory.version:
            self._directory = directory

    def learn(self, description: Description) -> None:
        """Take an actor's latest word.

        Of two lives the one that speaks last is the newer one, whatever the clocks say: nobody is
        asked again before the answer came or was given up.
        """
        if description.name in self._seats:
            self._described[description.name] = description

    def may_start(self, seat: Seat, instant: Instant) -> bool:
        """Whether somebody may be started at a seat: not at once where that has just failed."""
        return instant >= self._again_at.get(seat, instant)

    def fail(self, seat: Seat, trouble: str, instant: Instant) -> None:
        """An actor has ended while it started, and would again."""
        self._again_at[seat] = Instant(instant + AGAIN_MS)
        name = seat.node_name
        self._described[name] = Description(
            name=name,
            node=NodeId(f"{name}/0"),
            role=seat.role,
            host="",
            process_id=0,
            directory_version=0,
            link_address=None,
            url=None,
            trouble=trouble,
        )

    def is_recovering(self, instant: Instant) -> bool:
        """Whether what an earlier life had told is still to be fetched; not for ever."""
        return instant < self._started + PATIENCE_MS and bool(self.ahead())

    def inject(self, faults: list[Fault]) -> None:
        """Add faults; a new one replaces the same kind on the same way."""
        ways = {(fault.kind, fault.source, fault.target) for fault in faults}
        kept = [
            fault
            for fault in self._directory.faults
            if (fault.kind, fault.source, fault.target) not in ways
        ]
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, faults=(*kept, *faults)
        )

    def heal(self) -> None:
        """End all faults."""
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, faults=()
        )

    def retire(self, zone: str) -> None:
        """Give up another zone; harmless when said twice."""
        self._set_retired({*self._directory.retired, zone})

    def restore(self, zone: str) -> None:
        """Expect another zone again."""
        self._set_retired({*self._directory.retired} - {zone})

    def _set_retired(self, zones: set[str]) -> None:
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, retired=tuple(sorted(zones))
        )

    def renew_directory(self, *, instant: Instant, wall: WallMs) -> bool:
        """Bring the directory up to date with what was learnt; whether it changed.

        Versions follow the wall time, so that those of a restarted supervisor go on from there.
        While somebody has a newer one, that comes first: only there stands what operators said.
        """
        if self.is_recovering(instant):
            return False
        come = [known for known in self._of_role("worker") if known.link_address is not None]
        everybody = len(come) == self._config.workers
        if not everybody and instant < self._started + PATIENCE_MS:
            return False
        gateways_before = {entry.name: entry for entry in self._directory.gateways}
        gateways_now = {
            **gateways_before,
            **{
                known.name: GatewayEntry(
                    known.name,
                    known.node,
                    url_for_clients(self._config, self._seats[known.name], known.url),
                )
                for known in self._of_role("gateway")
                if known.url is not None
            },
        }
        renewed = msgspec.structs.replace(
            self._directory,
            workers=self._workers(come),
            gateways=tuple(gateways_now[name] for name in self._seats if name in gateways_now),
            zones=self._zones(),
        )
        if renewed == self._directory or not renewed.workers:
            return False
        self._directory = renewed.with_version(max(self._directory.version + 1, wall))
        return True

    def _workers(self, come: list[Description]) -> tuple[WorkerEntry, ...]:
        """Every worker that the cluster is to have, on the machine that it is placed by.

        A worker that is silent keeps its place, and so does one that is yet to come.
        """
        if not come:
            return self._directory.workers
        before = {entry.name: entry for entry in self._directory.workers}
        machines = machines_at_start(
            [name for name, seat in self._seats.items() if seat.role == "worker"],
            {name: entry.host for name, entry in before.items()},
            {known.name: known.host for known in come},
        )
        present = {
            known.name: WorkerEntry(
                known.name, known.node, machines[known.name], known.link_address
            )
            for known in come
        }
        return tuple(
            present.get(name) or before.get(name) or WorkerEntry(name, NodeId(""), host, None)
            for name, host in machines.items()
        )

    def _zones(self) -> tuple[ZoneReport, ...]:
        """The newest report of each other zone.

        One that says the same as before under a greater version is no news: else two zones would
        tell each other for ever that the other one has told something.
        """
        known = {report.zone: report for report in self._directory.zones}
        newest = dict(known)
        for report in (one for word in self._described.values() for one in word.zones):
            if report.zone not in newest or newest[report.zone].version < report.version:
                newest[report.zone] = report
        return tuple(
            known[zone] if zone in known and known[zone].workers == report.workers else report
            for zone, report in sorted(newest.items())
        )

    def behind(self) -> list[Seat]:
        """Those whose last word came with an older directory than ours."""
        return [
            seat
            for name, seat in self._seats.items()
            if name in self._described
            and self._described[name].directory_version < self._directory.version
        ]

    def ahead(self) -> list[Seat]:
        """Those who have a newer directory: an earlier life of the supervisor told them."""
        return [
            seat
            for name, seat in self._seats.items()
            if name in self._described
            and self._described[name].directory_version > self._directory.version
        ]

    def told(self, name: NodeName, version: int) -> None:
        """An actor has taken a directory."""
        known = self._described.get(name)
        if known is not None:
            self._described[name] = msgspec.structs.replace(known, directory_version=version)

    def _of_role(self, role: Role) -> list[Description]:
        return [
            self._described[name]
            for name, seat in self._seats.items()
            if seat.role == role and name in self._described
        ]
