"""Drives the real supervisor of each zone, `Supervision` and `Reconciler`, in virtual time.

`Supervisor` makes the calls of `actors.supervisor` in the same order, and decides nothing. `Hosts`
stands in for Ray.
"""

from collections.abc import Callable, Mapping
from functools import partial
from random import Random
from typing import Final, Protocol

from msgspec.structs import replace

from presence_actors.actors.control.levelling import ROUND_MS, Leveller
from presence_actors.actors.control.reconciler import DRAIN_REASON, Reconciler, Removal
from presence_actors.actors.control.succession import Succession
from presence_actors.actors.control.supervision import STARTUP_WAIT_MS, Fetch, Supervision
from presence_actors.actors.directory import (
    Description,
    Directory,
    Inspection,
    LeaseAnswer,
    Machine,
    Seat,
    cluster_changed,
    is_same_cluster,
)
from presence_actors.actors.settings import Order, Secret, Settings
from presence_actors.actors.takeover_reports import SeatState
from presence_actors.core import rollout
from presence_actors.core.events import (
    DrainCancelled,
    DrainRequested,
    FlushRequested,
    GatewayEvent,
    ShedRequested,
    WorkerEvent,
)
from presence_actors.core.homes import Way
from presence_actors.core.ids import NodeId, NodeName, name_of
from presence_actors.core.instants import Instant, Now
from presence_actors.core.messages import Layout
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.cluster.network import Network
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.shape import SimConfig
from presence_actors.links.connection import LinkInfo

_ROUND_MS: Final = 500
_DELIVERY_MS_MAX: Final = 100
#: The time that a process gets to save its changes before it is stopped.
_FLUSH_MS: Final = 100
_NO_DIRECTORY: Final = Directory()
_OPEN_LINK: Final = LinkInfo(
    name="",
    node=None,
    role="worker",
    open=True,
    direction="out",
    rtt_ms=None,
    queued_bytes=0,
    bytes_in=0,
    bytes_out=0,
    frames_in=0,
    frames_out=0,
    dropped=0,
    since=None,
    trouble=None,
)


class _World(Protocol):
    """The part of `World` that a supervisor uses."""

    config: SimConfig
    processes: dict[NodeName, Process]
    network: Network
    hosts: Hosts

    @property
    def now(self) -> Now: ...
    def after(self, span_ms: int, action: Callable[[], None]) -> None: ...
    def seats(self, name: NodeName) -> list[NodeName]: ...
    def start(self, name: NodeName) -> None: ...
    def kill(self, name: NodeName, *, restart_after_ms: int | None) -> None: ...
    def hears_supervisor(self, name: NodeName) -> bool: ...
    def answers_supervisor(self, process: Process) -> bool: ...
    def disks_of(self, process: Process) -> Disks: ...
    def url_of(self, name: NodeName) -> str: ...
    def tell(self, name: NodeName, event: GatewayEvent | WorkerEvent) -> None: ...


class Hosts:
    """A Ray that lists no machines, so that only the scenario restarts and moves processes.

    An actor goes by the name of its first seat. Files follow their workers.
    """

    def __init__(self, world: _World, random: Random) -> None:
        self._world, self._random = world, random
        #: {seat that has ever run: the machine of its newest incarnation}.
        self.places: dict[NodeName, str] = {}
        #: The seats that have no actor, and those whose actor has yet to start.
        self.removed: set[NodeName] = set()
        self._starting: set[NodeName] = set()

    def has_head(self, _zone: str) -> bool:
        """Return whether the machine of a zone's supervisor runs."""
        return True

    def machines(self, _zone: str) -> dict[str, Machine]:
        """Return the live machines of a zone."""
        return {}

    def has_actor(self, name: NodeName) -> bool:
        """Return whether an actor exists, even if its process does not run."""
        return name in self._starting or (
            name in self._world.processes and name not in self.removed
        )

    def has_link(self, one: NodeName, other: NodeName) -> bool:
        """Return whether two seats reach each other."""
        cut = self._world.network.is_cut
        return self._world.processes[other].alive and not (cut(one, other) or cut(other, one))

    def create(self, name: NodeName, _machine: str | None) -> None:
        """Start an actor, which may take longer than peers wait for a silent replica."""
        world = self._world

        def start() -> None:
            if name in self._starting and world.hosts is self:
                self._starting.remove(name)
                self.removed.difference_update(world.seats(name))
                world.start(name)

        self._starting.add(name)
        world.after(self._random.randint(1, 3 * world.config.knobs.unreachable_after_ms), start)

    def end(self, name: NodeName) -> None:
        """End an actor for good."""
        self._starting.discard(name)
        self.removed.update(self._world.seats(name))
        if (process := self._world.processes.get(name)) is not None:
            self._world.disks_of(process).close(process)
            self._world.kill(name, restart_after_ms=None)

    def carry_file(
        self, _worker: NodeName, _source: str, _target: str, _fetch: Fetch | None = None
    ) -> bool:
        """Move or copy the file of an ended worker. Return False if that must be tried again."""
        return True

    def collect_files(self, _source: str, _heir: NodeName) -> None:
        """Bring all files of a machine without a worker to one that runs."""

    def remove_files(self, worker: NodeName, removal: Removal) -> bool:
        """Move the files of a worker that has just stopped. Return False if they stay behind."""
        return self.carry_file(worker, *removal.route)


class Supervisor:
    """The supervisor of one zone. Its directory reaches each process at another time."""

    def __init__(self, world: _World, zone: str, random: Random) -> None:
        self._world, self._hosts, self._zone, self._random = world, world.hosts, zone, random
        self._settings = Settings(
            config=replace(world.config, zone=zone, public_url=""),
            link_secret=Secret(b""),
            zone_secret=Secret(b""),
            order=Order(over_ms=world.config.knobs.reconnect_jitter_ms),
        )
        # A scenario's late workers are later than the supervisor waits.
        self._begin(Instant(world.now.instant - STARTUP_WAIT_MS), is_ordered=False)
        #: {seat: its incarnation that last got a directory, and that directory}.
        self._told: dict[NodeName, tuple[NodeId, Directory]] = {}
        #: {actor that was created after the start: its generation}.
        self._generations: dict[str, str] = {}
        #: The incarnations that were stopped on purpose.
        self.stopped: set[NodeId] = set()
        #: The real supervisor awaits a stop, and so never meets an actor that starts during one.
        self._stopping: set[str] = set()
        #: The step of the last round; None if the zone was as wanted.
        self.step: rollout.Step | None = None
        world.after(_ROUND_MS, self._round)

    def _begin(self, started: Instant, *, is_ordered: bool) -> None:
        config = SimConfig.of(self._settings.config)
        self.supervision = Supervision(config, started=started, wanted=config.actors)
        self._reconciler = Reconciler(self._settings, self.supervision, is_ordered=is_ordered)
        self._succession = Succession(self._settings, self.supervision, self._world.now.instant)
        self._leveller, self._level_at = Leveller(), started

    @property
    def layout(self) -> Layout:
        """Where the shards are."""
        return self.supervision.directory.layout or Layout({}, self._settings.config.replicas)

    # What operators and scenarios do.

    def scale(self, *, workers: int = 0, gateways: int = 0, replicas: int = 0) -> None:
        """Change the wanted size. With nodes, `workers` is their number. Zero keeps a number."""
        config = SimConfig.of(self._settings.config)
        workers = workers or config.workers
        config = replace(
            config,
            nodes=config.nodes and workers,
            workers=workers,
            gateways=gateways or config.gateways,
            replicas=min(replicas or config.replicas, workers),
        )
        self._order(replace(self._settings, config=config))

    def restart(self) -> None:
        """Have every actor that exists replaced."""
        self._order(replace(self._settings, generation=f"{self._settings.generation}+"))

    def _order(self, settings: Settings) -> None:
        self._settings, self.step = settings, rollout.Wait("the wish is new")
        self.start_over(is_ordered=True)

    def start_over(self, *, is_ordered: bool = False) -> None:
        """Become a new supervisor, which has only the actors' names and the directory."""
        actors, directory = self.supervision.actors, self.supervision.directory
        self._begin(self._world.now.instant, is_ordered=is_ordered)
        self.supervision.adopt(
            one for one in actors if self._hosts.has_actor(actors[one][0].node_name)
        )
        self.supervision.recover(directory)

    def clear_machine(self, machine: str) -> None:
        """Take the replaced processes of a machine off the rosters."""
        directory = self.supervision.directory
        replaced = directory.replaced(directory.roster) | directory.replaced(directory.files)
        self.supervision.note_ended([node for node, at in replaced.items() if at == machine])
        self.hurry()

    def hurry(self) -> None:
        """Poll and publish at once, as far as `World.hears_supervisor` allows."""
        hears = self._world.hears_supervisor
        for actor, seats in self.supervision.actors.items():
            process = self._process_at(seats[0])
            if process is not None and hears(process.name) and actor not in self._stopping:
                self._learn(actor, seats)
        now = self._world.now
        self.supervision.renew_directory(instant=now.instant, wall=now.wall)
        for seat in self.supervision.behind():
            if (process := self._process_at(seat)) is not None and hears(process.name):
                self._tell(process, self.supervision.directory)

    # A round.

    def _round(self) -> None:
        if self._world.hosts is not self._hosts:
            return  # The world has replaced the cluster.
        self._world.after(_ROUND_MS, self._round)
        if not self._hosts.has_head(self._zone):
            return
        supervision, reconciler, now = self.supervision, self._reconciler, self._world.now
        if machines := self._hosts.machines(self._zone):
            self._clear_machines(machines)
            for source, heir in supervision.plan_collection(machines).items():
                self._hosts.collect_files(source, heir.name)
            is_changing = reconciler.is_changing
            if successor := self._succession.successor(
                machines, next(iter(machines)), now.instant, is_changing=is_changing
            ):
                self._order(successor)
                return
            reconciler.note_machines(machines)
            is_due = now.instant >= self._level_at and not reconciler.is_changing
            if is_due and self._succession.is_calm():
                self._level(now.instant, is_even=self._succession.is_even(machines))
        for actor, seats in supervision.actors.items():
            if actor not in self._stopping:
                self._poll(actor, seats, machines)
        supervision.end_lapsed()
        if moves := reconciler.take_urgent_moves(now):
            for move in moves:
                self._stop(move.actor, is_urgent=True)
            return  # The real round awaits these stops.
        self.step = (
            reconciler.plan(self._inspections(), now.instant) if reconciler.is_changing else None
        )
        supervision.renew_directory(instant=now.instant, wall=now.wall)
        self._publish()
        self._carry_out(self.step)

    def _level(self, now: Instant, *, is_even: bool) -> None:
        self._level_at = Instant(now + ROUND_MS)
        urls = {one.name: one.url for one in self.supervision.directory.gateways}
        states: dict[NodeName, SeatState | None] = dict.fromkeys(urls)
        for one in self._all_answering("gateway"):
            view = one.gateway.inspect()
            states[one.name] = SeatState(
                is_ready=view.is_whole,
                is_draining=view.draining is not None,
                connections=view.connections,
            )
        ways = {name: Way(url) for name, url in urls.items()}
        sizes = {one.name: one.gateway.home_sizes() for one in self._all_answering("gateway")}
        for gateway, clients, spread_ms, to, homes in self._leveller.plan(
            states, urls, now, ways=ways, sizes=sizes, moves_homeless=is_even
        ):
            self._world.tell(gateway, ShedRequested(clients, spread_ms, [*to], homes))

    def _process_at(self, seat: Seat) -> Process | None:
        process = self._world.processes.get(seat.node_name)
        return process if process and process.alive and process.node not in self.stopped else None

    def _answering(self, seat: Seat) -> Process | None:
        process = self._process_at(seat)
        return process if process and self._world.answers_supervisor(process) else None

    def _all_answering(self, role: str) -> list[Process]:
        # An actor answers as a whole, although a simulated cut can hit only one of its seats.
        actors = (seats for seats in self.supervision.actors.values() if self._answering(seats[0]))
        seats = (seat for seats in actors for seat in seats)
        return [*filter(None, (self._answering(seat) for seat in seats if seat.role == role))]

    def _poll(self, actor: str, seats: list[Seat], machines: Mapping[str, Machine]) -> None:
        if self._answering(seats[0]):
            self._learn(actor, seats)
            return
        now, hosts = self._world.now, self._hosts
        self.supervision.note_answer(actor, now.instant, has_answered=False)
        if hosts.has_actor(seats[0].node_name):
            return
        if actor not in self.supervision.wanted:
            self.supervision.remove(actor)
            return
        answers = [
            LeaseAnswer(hosts.places[one.name], testimony=one.worker.testimony(one.ticker.own(now)))
            for one in self._all_answering("worker")
        ]
        machine = self._reconciler.place(actor, machines, answers)
        if machine or not machines:
            self._generations[actor] = self._settings.generation
            hosts.create(seats[0].node_name, machine)

    def _learn(self, actor: str, seats: list[Seat]) -> None:
        self.supervision.note_answer(actor, self._world.now.instant, has_answered=True)
        for seat in seats:
            one, is_worker = self._world.processes[seat.node_name], seat.role == "worker"
            description = Description(
                name=one.name,
                node=one.node,
                role=seat.role,
                host=self._hosts.places[one.name],
                process_id=0,
                directory_version=self._directory_at(one).version,
                link_address=(one.name, 1),
                url=None if is_worker else self._world.url_of(one.name),
                trouble=None,
                zones=tuple(one.worker.zone_reports) if is_worker else (),
                actor=actor,
                keeps_roll=is_worker,
                progress=one.worker.progress() if is_worker else None,
                generation=self._generations.get(actor, ""),
                lease_ms=self._world.config.knobs.lease_ms,
                lapsed=() if is_worker else one.gateway.lapsed_for_good,
            )
            self.supervision.learn(description)

    def _inspections(self) -> list[Inspection]:
        described = {one.name: one for one in self.supervision.describe()}
        workers = [name for name, one in described.items() if one.role == "worker"]
        return [
            Inspection(
                described[one.name],
                one.gateway.inspect(),
                [
                    replace(_OPEN_LINK, name=name)
                    for name in workers
                    if self._hosts.has_link(one.name, name)
                ],
                [],
            )
            for one in self._all_answering("gateway")
        ]

    def _clear_machines(self, machines: Mapping[str, Machine]) -> None:
        supervision, carry = self.supervision, self._hosts.carry_file
        gateways, workers = missing = Supervision.missing(supervision.directory, machines)
        if not (gateways or workers):
            return
        staying = [at for at, one in machines.items() if one.ends_at is None and one.is_checked]
        found = supervision.trace(missing, dict.fromkeys(staying, ()), self._world.now.wall)
        for node, at in found.items():
            if node in gateways:
                supervision.note_ended([node])
            elif (fetch := supervision.plan_fetch(node, at)) and (
                fetch.heir.host == at or carry(name_of(node), at, fetch.heir.host, fetch)
            ):
                supervision.note_fetched(node, fetch)

    def _directory_at(self, process: Process) -> Directory:
        node, directory = self._told.get(process.name, (None, _NO_DIRECTORY))
        return directory if node == process.node else _NO_DIRECTORY

    def _publish(self) -> None:
        behind = self.supervision.behind()
        for seats in self.supervision.actors.values() if behind else ():
            delay_ms = self._random.randint(1, _DELIVERY_MS_MAX - 2)
            for process in filter(None, (self._answering(one) for one in seats if one in behind)):
                self._world.after(
                    delay_ms, partial(self._tell, process, self.supervision.directory)
                )

    def _tell(self, process: Process, directory: Directory) -> None:
        before = self._directory_at(process)
        if (
            self._world.processes.get(process.name) is process
            and directory.version > before.version
        ):
            self._told[process.name] = process.node, directory
            if not is_same_cluster(changed := cluster_changed(directory), cluster_changed(before)):
                self._world.tell(process.name, changed)

    def _carry_out(self, step: rollout.Step | None) -> None:
        world = self._world
        match step:
            case rollout.Start(actors):
                for actor in actors:
                    self.supervision.add(actor.name)
            case rollout.Drain(actor, to):
                drain = DrainRequested(
                    DRAIN_REASON, self._reconciler.spread_ms, [*map(world.url_of, to)]
                )
                world.tell(actor.seats[-1], drain)
            case rollout.Undrain(actor):
                world.tell(actor.seats[-1], DrainCancelled())
            case rollout.Stop(actors):
                for actor in actors:
                    self._stop(actor.name)
            case _:
                pass

    def _stop(self, actor: str, *, is_urgent: bool = False) -> None:
        world, seats = self._world, self.supervision.actors[actor]
        closed = {seat.role: one for seat in seats if (one := self._answering(seat))}
        self._stopping.add(actor)
        self.stopped.update(one.node for one in map(self._process_at, seats) if one)
        if worker := closed.get("worker"):
            world.tell(worker.name, FlushRequested())
        if gateway := closed.get("gateway"):
            if is_urgent:  # Otherwise it has been drained, or is broken.
                world.tell(gateway.name, DrainRequested("the gateway stops", 0))
            self.supervision.note_ended([gateway.node])
        name, removal = seats[0].node_name, self._reconciler.plan_removal(actor)
        self._publish()

        def end() -> None:
            self._stopping.discard(actor)
            if world.hosts is not self._hosts:
                return
            self._hosts.end(name)
            if actor in self.supervision.actors:
                self.supervision.remove(actor)
            if is_urgent and actor in self.supervision.wanted:
                self.supervision.add(actor)
            if worker and (removal is None or self._hosts.remove_files(name, removal)):
                self.supervision.note_ended([worker.node])

        world.after(_FLUSH_MS, end)
