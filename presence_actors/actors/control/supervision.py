"""The supervisor's logic, without Ray: tracks the actors and maintains the directory.

A new supervisor collects the actors' descriptions, and recovers the layout, the faults and the
progress of a change from the newest directory that any actor has. One that Ray restarts also has
the last directory that it published. It so knows of the machines that it cannot reach.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import cycle
from typing import NamedTuple

import msgspec

from presence_actors.actors.control.spreading import Homes
from presence_actors.actors.directory import (
    BackupState,
    Change,
    Description,
    Directory,
    Fault,
    GatewayEntry,
    Machine,
    Role,
    Seat,
    WorkerEntry,
    actor_of,
    actors_of,
    seats_in,
    url_for_clients,
)
from presence_actors.actors.settings import Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId, NodeName, name_of, started_wall
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import Layout, Roster, ZoneReport
from presence_actors.core.shared.doubt_lease import with_leases
from presence_actors.core.shared.placement import (
    Progress,
    Wish,
    dealt,
    next_layout,
    workers_of,
)
from presence_actors.errors import UsageError
from presence_actors.storage.claims import Claim

#: How long the first directory waits for a missing worker. After that, the worker's shards are
#: served by their other replicas, or keep waiting if they have none.
STARTUP_WAIT_MS = 15_000
#: Delay before re-creating an actor that failed to start. Each attempt spawns a process.
RETRY_DELAY_MS = 5_000
#: A claim that was last touched this long before its successor started may be in a snapshot.
CLAIM_AGE_MS_MAX = 300_000


class Missing(NamedTuple):
    """The gateways that may still run, and the workers that have left a file, by machine."""

    gateways: dict[NodeId, str]
    workers: dict[NodeId, str]


class Fetch(NamedTuple):
    """Brings the file of a replaced worker to a running one."""

    heir: Description
    #: Whether the file also stays where it is.
    is_copy: bool


class Supervision:
    """Holds the supervisor's view of the cluster.

    Args:
        config: The wanted configuration.
        started: When this incarnation of the supervisor started.
        is_sealed: As in `BackupState`, until a directory says otherwise.
        wanted: The seats of each wanted actor, if these are not the nodes of `config`.
    """

    def __init__(
        self,
        config: ClusterConfig,
        *,
        started: Instant,
        is_sealed: bool = False,
        wanted: Mapping[str, list[Seat]] | None = None,
    ) -> None:
        self._config = config
        self.wanted = wanted or actors_of(config)
        self._started = started
        self._directory = Directory(backups=BackupState(is_sealed=is_sealed))
        #: {name: latest description}. Kept while an actor is unresponsive, since it will restart.
        self._described: dict[NodeName, Description] = {}
        #: {actor that exists or is to be created: its seats}.
        self._actors = dict(self.wanted)
        #: The actors that this supervisor found when it started, and has not stopped.
        self.adopted: set[str] = set()
        #: {seat: when an actor may be started there again}.
        self._again_at: dict[Seat, Instant] = {}
        #: {actor: since when it has not answered}.
        self._silent_since: dict[str, Instant] = {}
        self._homes = Homes(config.knobs.unreachable_ms_max)
        #: The replaced workers whose files have been copied, and wait at their homes.
        self._copied: set[NodeId] = set()
        #: {machine: its rack}, also of machines that are away.
        self._racks: dict[str, str] = {}
        #: Set by `set_plan`. Until then the layout stays as it is.
        self._wish: Wish | None = None
        self._change: Change | None = None
        #: {machine on which no node can start: why}, for the next directory.
        self.avoided: dict[str, str] = {}
        #: The machines that Ray has drained. Unlike lost ones, they are not awaited for long.
        self.drained: Collection[str] = ()

    @property
    def directory(self) -> Directory:
        """The newest directory."""
        return self._directory

    @property
    def actors(self) -> dict[str, list[Seat]]:
        """The seats of each actor that is to be kept running, in the order of their indexes."""
        return dict(sorted(self._actors.items(), key=lambda item: (item[1][0].index, item[0])))

    @property
    def wish(self) -> Wish:
        """The placement that the layout is moving towards."""
        config, layout = self._config, self._directory.layout
        if self._wish is not None:
            return self._wish
        if layout is not None:
            return Wish(list(layout.hosts), layout.replicas, config.shards, layout.resting)
        workers = [name for name, seat in _by_name(self.wanted).items() if seat.role == "worker"]
        return Wish(workers, config.replicas, config.shards)

    @property
    def has_plan(self) -> bool:
        """Whether this supervisor has planned a step."""
        return self._wish is not None

    @property
    def change(self) -> Change | None:
        """The progress of a change, for the next directory."""
        return self._directory.change if self._wish is None else self._change

    @property
    def _seats(self) -> dict[NodeName, Seat]:
        return _by_name(self._actors)

    def adopt(self, names: Iterable[str]) -> None:
        """Supervise the actors that exist instead of the wanted ones, if there are any."""
        found = {name: seats for name in names if (seats := seats_in(name, self._config.zone))}
        self._actors, self.adopted = found or self._actors, set(found)

    def add(self, name: str) -> None:
        """Supervise a wanted actor."""
        self._actors[name] = self.wanted[name]

    def remove(self, name: str) -> None:
        """Forget an actor that has ended. The directory keeps its seats if they are wanted."""
        self.adopted.discard(name)
        self._silent_since.pop(name, None)
        for seat in self._actors.pop(name):
            self._described.pop(seat.node_name, None)

    def set_plan(self, change: Change | None, wish: Wish) -> None:
        """Set the progress of a change and the placement, for the next directory."""
        self._change, self._wish = change, wish

    def note_answer(self, name: str, instant: Instant, *, has_answered: bool) -> None:
        """Record whether an actor has answered the latest poll."""
        if has_answered:
            self._silent_since.pop(name, None)
        else:
            self._silent_since.setdefault(name, instant)

    @property
    def silent(self) -> Collection[str]:
        """The actors that have not answered the latest poll."""
        return self._silent_since.keys()

    def silent_ms(self, name: str, instant: Instant) -> int | None:
        """Return how long an actor has been silent, or None if it answers."""
        since = self._silent_since.get(name)
        return None if since is None else instant - since

    def progress(self) -> dict[NodeName, Progress]:
        """Return the reports of the workers that answer. A silent one may have lost its state."""
        return {
            one.name: one.progress
            for one in self.describe()
            if one.progress is not None and one.actor not in self._silent_since
        }

    def machines(self) -> set[str]:
        """Return the addresses at which actors are known to run, or to have left a file."""
        return {*self._directory.files.running.values(), *(one.host for one in self.describe())}

    def ray_nodes(self) -> list[str]:
        """Return the Ray nodes on which actors are known to have started."""
        return [*self._directory.ray_nodes.values(), *(one.ray_node for one in self.describe())]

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
            if description.rack:
                self._racks[description.host] = description.rack

    def may_start(self, seat: Seat, instant: Instant) -> bool:
        """Return whether an actor may be started at a seat; False shortly after a failed start."""
        return instant >= self._again_at.get(seat, instant)

    def fail(self, seat: Seat, reason: str, instant: Instant, *, generation: str = "") -> None:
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
            actor=actor_of(seat),
            generation=generation,
        )

    def is_recovering(self, instant: Instant) -> bool:
        """Return whether a newer directory awaits fetching; False after `STARTUP_WAIT_MS`."""
        return instant < self._started + STARTUP_WAIT_MS and bool(self.ahead())

    def is_informed(self, instant: Instant) -> bool:
        """Return whether the supervisor has a directory to plan from, or has given up waiting."""
        if self.is_recovering(instant):
            return False
        return self._directory.version > 0 or instant >= self._started + STARTUP_WAIT_MS

    def is_settled(self) -> bool:
        """Return whether every seat listens and has the directory, so that nothing is pending."""
        described, layout = self.describe(), self._directory.layout
        return (
            not (layout and layout.leaving)
            and len(described) == len(self._seats)
            and all(
                one.link_address is not None
                and one.directory_version == self._directory.version > 0
                for one in described
            )
        )

    def inject(self, faults: list[Fault]) -> None:
        """Add faults. Each replaces any fault with the same kind, source and target."""
        replaced = {(fault.kind, fault.source, fault.target) for fault in faults}
        kept = [
            fault
            for fault in self._directory.faults
            if (fault.kind, fault.source, fault.target) not in replaced
        ]
        self.set_faults([*kept, *faults])

    def heal(self) -> None:
        """Remove all faults."""
        self.set_faults([])

    def set_faults(self, faults: list[Fault]) -> None:
        """Replace all faults."""
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, faults=tuple(faults)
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

    def note_backups(self, state: BackupState) -> None:
        """Replace the state of the backups."""
        self._directory = msgspec.structs.replace(
            self._directory, version=self._directory.version + 1, backups=state
        )

    def runs(self, settings: Settings | None) -> bool:
        """Return whether an actor has last reported that it runs with these settings."""
        generations = {one.generation for one in self.describe() if not one.trouble}
        return settings is not None and settings.generation in generations

    def note_ended(self, nodes: Collection[NodeId]) -> None:
        """Record that these gateways are dead, and that these workers have left no file behind."""
        roster, files = (
            one.without([node for node in nodes if node in one.running])
            for one in (self._directory.roster or Roster(), self._directory.files)
        )
        self._set_rosters(roster, files)

    def note_destination(self, seats: Iterable[Seat], machine: str) -> None:
        """Record where stopping seats go, so that a later supervisor starts them by their file."""
        before = self._directory
        destinations = before.destinations | {seat.node_name: machine for seat in seats}
        self._directory = msgspec.structs.replace(
            before, version=before.version + 1, destinations=destinations
        )

    @staticmethod
    def missing(directory: Directory, live: Collection[str]) -> Missing:
        """Return the incarnations that are replaced, or whose machines Ray has given up."""
        roster = directory.roster or Roster()
        lost = {node: at for node, at in roster.running.items() if at not in live}
        return Missing(directory.replaced(roster) | lost, directory.replaced(directory.files))

    def plan_fetch(self, worker: NodeId, machine: str) -> Fetch | None:
        """Return how to fetch the file that a replaced worker has left on a machine, if at all now.

        A file at its worker's home is only copied. Until the worker is back, it may share a machine
        with the other replica of a shard, and that machine would otherwise have the only files.
        """
        name, layout = name_of(worker), self._directory.layout
        heir = min(self._of_role("worker"), key=lambda one: one.name != name, default=None)
        if heir is None or heir.name in self.wish.resting or heir.actor in self._silent_since:
            return None
        if (heir.name, heir.host) == (name, machine):
            self.note_ended([worker])  # It has started with that file.
            return None
        is_home = layout is not None and layout.hosts.get(name) == machine
        is_copy = is_home and name not in self._homes.settled
        return None if is_copy and worker in self._copied else Fetch(heir, is_copy)

    def plan_collection(self, machines: Mapping[str, Machine]) -> dict[str, Description]:
        """Return the machines whose files closed shards may wait for, each with a worker for them.

        No node moves while a shard is closed, so a machine that returns may get none.
        """
        workers = [one for one in self._of_role("worker") if one.actor not in self._silent_since]
        if not any(one.progress and one.progress.closed for one in workers):
            return {}
        used = {one.host for one in self._of_role("worker")}
        idle = [
            at
            for at, one in machines.items()
            if at not in used and one.is_checked and one.ends_at is None and not one.hindrance
        ]
        return dict(zip(idle, cycle([one for one in workers if one.progress]), strict=False))

    def note_fetched(self, worker: NodeId, fetch: Fetch) -> None:
        """Record the end of a fetch. A file that stays is moved if its worker gets another home."""
        if fetch.is_copy:
            self._copied = {worker, *(self._copied & self._directory.files.running.keys())}
        else:
            self.note_ended([worker])

    def trace(
        self, missing: Missing, claims: Mapping[str, Sequence[Claim]], wall: WallMs
    ) -> dict[NodeId, str]:
        """Return the missing incarnations whose machines are back, each with the address now.

        Such a gateway is dead, and such a worker's file can be fetched. A machine that is back at
        another address stays the home of its workers, and keeps its vote on leases.

        Args:
            missing: Those of the directory from before the machines were listed.
            claims: The claims in the data folder of each live machine.
            wall: The current time.
        """
        gateways, workers = missing
        # A gateway cannot outlive its address, but the next machine there may have another folder.
        found = {node: at for node, at in gateways.items() if at in claims} | {
            node: at
            for node, at in workers.items()
            if at in claims and all(claim.address == at for claim in claims[at])
        }
        successors = {
            one.name: wall if one.node in gateways else started_wall(one.node)
            for one in self._directory.gateways
        }
        ended = [(here, one) for here in claims for one in claims[here] if one.has_ended]
        for node, at in (gateways | workers).items():
            # An incarnation without a start stands for whichever ran there, whenever.
            lost_by = started_wall(node) and successors.get(name_of(node), 0)
            for here, claim in ended:
                is_same = (name_of(claim.node), claim.address) == (name_of(node), at)
                if is_same and claim.node >= node and claim.touched > lost_by - CLAIM_AGE_MS_MAX:
                    found[node] = here
                    self._rename_home(at, here)
                    if node in gateways:
                        self._rename_voter(at, here)
        return found

    def _rename_home(self, old: str, new: str) -> None:
        layout = self._directory.layout
        if layout is not None and (hosts := _renamed(layout.hosts, old, new)) != layout.hosts:
            self._directory = msgspec.structs.replace(
                self._directory,
                version=self._directory.version + 1,
                layout=msgspec.structs.replace(layout, hosts=hosts, version=layout.version + 1),
            )

    def _rename_voter(self, old: str, new: str) -> None:
        roster = self._directory.roster or Roster()
        leases = tuple(
            msgspec.structs.replace(one, voters=_renamed(one.voters, old, new))
            for one in roster.leases
        )
        self._set_rosters(msgspec.structs.replace(roster, leases=leases), self._directory.files)

    def remove_machine(self, machine: str, wall: WallMs) -> None:
        """Record that a machine is off, and will not return.

        Raises:
            UsageError: Nothing of this zone has run there.
        """
        roster, files = self._directory.roster or Roster(), self._directory.files
        known = sorted({*roster.running.values(), *files.running.values()})
        if machine not in known:
            raise UsageError(
                f"zone {self._config.zone} has no machine {machine}",
                remedy=f"give one of {', '.join(known)}",
            )
        self._set_rosters(
            roster.without_machine(machine, wall), files.without_machine(machine, wall)
        )

    def _set_rosters(self, roster: Roster, files: Roster) -> None:
        before = self._directory
        if before.roster is not None and (roster, files) != (before.roster, before.files):
            self._directory = msgspec.structs.replace(
                before, version=before.version + 1, roster=roster, files=files
            )

    def _enlisted(self, roster: Roster, role: Role) -> Roster:
        """Return a roster with the incarnations that listen."""
        for one in self._of_role(role):
            if one.link_address if role == "worker" else one.url:
                if not self._directory.version and one.home not in ("", one.host):
                    # All processes have restarted, except perhaps on the machine that is missing.
                    roster = roster.started(NodeId(f"{one.name}/0"), one.home)
                roster = roster.started(one.node, one.host)
        return roster

    def renew_directory(self, *, instant: Instant, wall: WallMs) -> bool:
        """Rebuild the directory from the latest descriptions. Return whether it changed.

        Versions follow the wall clock, so that they keep growing after a supervisor restart. Does
        nothing while `is_recovering`: only the newer directory has the faults and retired zones.
        """
        if self.is_recovering(instant):
            return False
        listening = [actor for actor in self._of_role("worker") if actor.link_address is not None]
        before = self._directory
        complete = {actor.name for actor in listening}.issuperset(self.wish.workers)
        is_waiting = not complete and instant < self._started + STARTUP_WAIT_MS
        if not before.workers and (is_waiting or not listening):
            return False
        layout = self._layout(listening, instant)
        roster = self._enlisted(before.roster or Roster(), "gateway")
        ray_nodes = before.ray_nodes | {one.host: one.ray_node for one in self._of_role("gateway")}
        files = self._enlisted(before.files, "worker")
        racks = before.racks | {one.host: one.rack for one in self._of_role("worker")}
        renewed = msgspec.structs.replace(
            before,
            workers=self._workers(listening, layout),
            gateways=self._gateways(),
            zones=self._zones(),
            layout=layout,
            change=self.change,
            ray_nodes={at: ray_nodes[at] for at in roster.running.values() if ray_nodes.get(at)},
            files=files,
            racks={at: racks[at] for at in files.running.values() if racks.get(at)},
            avoided=dict(self.avoided),
            drained=tuple(sorted({*self.drained} & {*layout.hosts.values()})),
            destinations={
                name: at
                for name, at in before.destinations.items()
                if name in self._kept_seats()
                if name not in self._described or self._described[name].trouble
            },
        )
        renewed = msgspec.structs.replace(renewed, roster=self._with_leases(roster, renewed))
        if renewed == before:
            return False
        self._directory = renewed.with_version(max(before.version + 1, wall))
        return True

    def _with_leases(self, roster: Roster, directory: Directory) -> Roster:
        """Offer a lease to the gateways that answer. A worker keeps its vote while it restarts."""
        machines = {node: at for lease in roster.leases for node, at in lease.voters.items()}
        machines |= directory.files.running
        up = [one for one in self._of_role("gateway") if one.actor not in self._silent_since]
        workers = {one.node for one in directory.workers}
        informed = {
            one.node for one in self.describe() if one.directory_version == directory.version
        }
        heeding = {self._described[name_of(one)].host for one in informed & workers}
        serving = {*roster.running.values()}
        return with_leases(
            roster,
            {one.node: one.lease_ms for one in up if one.lease_ms},
            {one.node: machines[one.node] for one in directory.workers if one.node in machines},
            informed=informed,
            is_behind=lambda worker, at: at not in heeding and (worker in workers or at in serving),
        )

    def end_lapsed(self) -> list[str]:
        """Take the gateways that have lapsed for good off the roster, and return their machines."""
        running = (self._directory.roster or Roster()).running
        lapsed = {node for one in self.describe() for node in one.lapsed if node in running}
        self.note_ended(sorted(lapsed))
        return sorted({running[node] for node in lapsed})

    def _layout(self, listening: list[Description], instant: Instant) -> Layout:
        wish, hosts = self.wish, {actor.name: actor.host for actor in listening}
        # After a loss of all processes, Ray may have restarted workers away from their homes.
        homes = {actor.name: actor.home or actor.host for actor in listening}
        layout = self._directory.layout
        if layout is None:
            layout = Layout({name: homes.get(name, "") for name in wish.workers}, wish.replicas)
            layout = dealt(layout, shards=wish.shards, racks=self._racks)
        hosts = self._homes.renew(layout.hosts, hosts, instant, self.drained)
        lost = [name for name in workers_of(layout) if name not in self._kept_seats()]
        return next_layout(
            layout, wish, hosts=hosts, progress=self.progress(), lost=lost, racks=self._racks
        )

    def _kept_seats(self) -> dict[NodeName, Seat]:
        """Return the wanted seats, and after them the others that still have an actor."""
        return _by_name(self.wanted) | self._seats

    def _workers(self, listening: list[Description], layout: Layout) -> tuple[WorkerEntry, ...]:
        """Return an entry for every worker that the layout needs, and for others that have run.

        Unresponsive workers and workers that have not started yet keep their entries.
        """
        entries = {name: WorkerEntry(name, NodeId(""), "", None) for name in workers_of(layout)}
        entries |= {entry.name: entry for entry in self._directory.workers}
        entries |= {
            actor.name: WorkerEntry(
                actor.name,
                actor.node,
                actor.host,
                actor.link_address,
                actor.host * actor.keeps_roll,
            )
            for actor in listening
        }
        return tuple(
            msgspec.structs.replace(entries[name], host=layout.hosts.get(name, entries[name].host))
            for name in dict.fromkeys([*self._kept_seats(), *workers_of(layout)])
            if name in entries
        )

    def _gateways(self) -> tuple[GatewayEntry, ...]:
        seats = self._kept_seats()
        entries = {entry.name: entry for entry in self._directory.gateways} | {
            actor.name: GatewayEntry(
                actor.name,
                actor.node,
                url_for_clients(self._config, seats[actor.name], actor.url),
                actor.metrics_url,
            )
            for actor in self._of_role("gateway")
            if actor.url is not None
        }
        return tuple(entries[name] for name in seats if name in entries)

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
        for zone, report in current.items():
            if msgspec.structs.replace(newest[zone], version=report.version) == report:
                newest[zone] = report
        return tuple(report for _, report in sorted(newest.items()))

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


def _by_name(actors: Mapping[str, list[Seat]]) -> dict[NodeName, Seat]:
    """Return the seats of these actors: workers first, and then by index."""
    seats = [seat for seats in actors.values() for seat in seats]
    seats.sort(key=lambda seat: (seat.role != "worker", seat.index))
    return {seat.node_name: seat for seat in seats}


def _renamed[Key](machines: dict[Key, str], old: str, new: str) -> dict[Key, str]:
    """Give a machine another address, unless that would make one machine of two."""
    if new in machines.values():
        return machines
    return {key: new if at == old else at for key, at in machines.items()}
