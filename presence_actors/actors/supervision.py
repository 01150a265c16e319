"""The supervisor's logic, without Ray: tracks the actors and maintains the directory.

The supervisor persists nothing. After a restart it collects the actors' descriptions, and recovers
the injected faults from the newest directory that any actor has.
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
    actor_of,
    seats_of,
    url_for_clients,
)
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import ZoneReport
from presence_actors.core.shared.placement import machines_at_start

#: How long the first directory waits for a missing worker. After that, the worker's shards are
#: served by their other replicas, or keep waiting if they have none.
STARTUP_WAIT_MS = 15_000
#: Delay before re-creating an actor that failed to start. Each attempt spawns a process.
RETRY_DELAY_MS = 5_000


class Supervision:
    """Holds the supervisor's view of the cluster.

    Args:
        config: The cluster's configuration.
        started: When this incarnation of the supervisor started.
    """

    def __init__(self, config: ClusterConfig, *, started: Instant) -> None:
        self._config = config
        self._started = started
        self._directory = Directory()
        #: {name: latest description}. Kept while an actor is unresponsive, since it will restart.
        self._described: dict[NodeName, Description] = {}
        self._seats = {seat.node_name: seat for seat in seats_of(config)}
        #: {seat: when an actor may be started there again}.
        self._again_at: dict[Seat, Instant] = {}

    @property
    def directory(self) -> Directory:
        """The newest directory."""
        return self._directory

    def describe(self) -> list[Description]:
        """Return the latest description of every actor that has reported, in seat order."""
        return [self._described[name] for name in self._seats if name in self._described]

    def recover(self, directory: Directory) -> None:
        """Adopt a directory from an earlier incarnation of the supervisor, if it is newer."""
        if directory.version > self._directory.version:
            self._directory = directory

    def learn(self, description: Description) -> None:
        """Record an actor's latest description.

        The incarnation that reported last is the newest, regardless of clocks: the supervisor polls
        a seat again only after the previous call has returned or timed out.
        """
        if description.name in self._seats:
            self._described[description.name] = description

    def may_start(self, seat: Seat, instant: Instant) -> bool:
        """Return whether an actor may be started at a seat; False shortly after a failed start."""
        return instant >= self._again_at.get(seat, instant)

    def fail(self, seat: Seat, reason: str, instant: Instant) -> None:
        """Record that an actor crashed while starting, and delay the next attempt."""
        self._again_at[seat] = Instant(instant + RETRY_DELAY_MS)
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
            trouble=reason,
            actor=actor_of(self._config, seat),
        )

    def is_recovering(self, instant: Instant) -> bool:
        """Return whether a newer directory awaits fetching; False after `STARTUP_WAIT_MS`."""
        return instant < self._started + STARTUP_WAIT_MS and bool(self.ahead())

    def is_settled(self) -> bool:
        """Return whether every seat listens and has the directory, so that nothing is pending."""
        described = self.describe()
        return len(described) == len(self._seats) and all(
            one.link_address is not None and one.directory_version == self._directory.version > 0
            for one in described
        )

    def inject(self, faults: list[Fault]) -> None:
        """Add faults. Each replaces any fault with the same kind, source and target."""
        replaced = {(fault.kind, fault.source, fault.target) for fault in faults}
        kept = [
            fault
            for fault in self._directory.faults
            if (fault.kind, fault.source, fault.target) not in replaced
        ]
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, faults=(*kept, *faults)
        )

    def heal(self) -> None:
        """Remove all faults."""
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, faults=()
        )

    def retire(self, zone: str) -> None:
        """Retire another zone. Safe to call twice."""
        self._set_retired({*self._directory.retired, zone})

    def restore(self, zone: str) -> None:
        """Undo the retirement of a zone."""
        self._set_retired({*self._directory.retired} - {zone})

    def _set_retired(self, zones: set[str]) -> None:
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, retired=tuple(sorted(zones))
        )

    def renew_directory(self, *, instant: Instant, wall: WallMs) -> bool:
        """Rebuild the directory from the latest descriptions. Return whether it changed.

        Versions follow the wall clock, so that they keep growing after a supervisor restart. Does
        nothing while `is_recovering`: only the newer directory has the faults and retired zones.
        """
        if self.is_recovering(instant):
            return False
        listening = [actor for actor in self._of_role("worker") if actor.link_address is not None]
        complete = len(listening) == self._config.workers
        if not complete and instant < self._started + STARTUP_WAIT_MS:
            return False
        gateways_before = {entry.name: entry for entry in self._directory.gateways}
        gateways_now = {
            **gateways_before,
            **{
                actor.name: GatewayEntry(
                    actor.name,
                    actor.node,
                    url_for_clients(self._config, self._seats[actor.name], actor.url),
                    actor.metrics_url,
                )
                for actor in self._of_role("gateway")
                if actor.url is not None
            },
        }
        renewed = msgspec.structs.replace(
            self._directory,
            workers=self._workers(listening),
            gateways=tuple(gateways_now[name] for name in self._seats if name in gateways_now),
            zones=self._zones(),
        )
        if renewed == self._directory or not renewed.workers:
            return False
        self._directory = renewed.with_version(max(self._directory.version + 1, wall))
        return True

    def _workers(self, listening: list[Description]) -> tuple[WorkerEntry, ...]:
        """Return an entry for every configured worker, with the machine used for placement.

        Unresponsive workers and workers that have not started yet keep their entries.
        """
        if not listening:
            return self._directory.workers
        before = {entry.name: entry for entry in self._directory.workers}
        machines = machines_at_start(
            [name for name, seat in self._seats.items() if seat.role == "worker"],
            {name: entry.host for name, entry in before.items()},
            {actor.name: actor.host for actor in listening},
        )
        present = {
            actor.name: WorkerEntry(
                actor.name, actor.node, machines[actor.name], actor.link_address
            )
            for actor in listening
        }
        return tuple(
            present.get(name) or before.get(name) or WorkerEntry(name, NodeId(""), host, None)
            for name, host in machines.items()
        )

    def _zones(self) -> tuple[ZoneReport, ...]:
        """Return the newest report of each other zone.

        A report that differs only by a greater version is ignored. Otherwise zones A and B would
        keep raising their versions in response to each other.
        """
        current = {report.zone: report for report in self._directory.zones}
        newest = dict(current)
        for report in (one for actor in self._described.values() for one in actor.zones):
            if report.zone not in newest or newest[report.zone].version < report.version:
                newest[report.zone] = report
        return tuple(
            current[zone] if zone in current and current[zone].workers == report.workers else report
            for zone, report in sorted(newest.items())
        )

    def behind(self) -> list[Seat]:
        """Return the seats that last reported an older directory than the supervisor's."""
        return [
            seat
            for name, seat in self._seats.items()
            if name in self._described
            and self._described[name].directory_version < self._directory.version
        ]

    def ahead(self) -> list[Seat]:
        """Return the seats that have a newer directory, from an earlier supervisor."""
        return [
            seat
            for name, seat in self._seats.items()
            if name in self._described
            and self._described[name].directory_version > self._directory.version
        ]

    def note_version(self, name: NodeName, version: int) -> None:
        """Record the directory version that an actor has acknowledged."""
        actor = self._described.get(name)
        if actor is not None:
            self._described[name] = msgspec.structs.replace(actor, directory_version=version)

    def _of_role(self, role: Role) -> list[Description]:
        return [
            self._described[name]
            for name, seat in self._seats.items()
            if seat.role == role and name in self._described
        ]
