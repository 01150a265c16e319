"""Puts the nodes of a world on machines under Ray, for the promise and for experiments.

The first machine of a zone is its head, and runs the supervisor. Ray restarts a process where it
ran. It gives up a machine that the head cannot reach, and with it the actors there, whose processes
keep serving. They end when the machine joins again. A machine that it drains starts no process.
All else is up to the real supervisor.
"""

from bisect import bisect
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from enum import IntEnum
from functools import partial
from itertools import count
from random import Random
from typing import Final, Self

import msgspec

from presence_actors.actors.control.fitness import Fitness
from presence_actors.actors.control.reconciler import Removal
from presence_actors.actors.control.supervision import Fetch
from presence_actors.actors.directory import Machine
from presence_actors.config import ClusterConfig
from presence_actors.core.commands import Command
from presence_actors.core.effects import (
    Answer,
    CloseClient,
    CommandResult,
    Deliver,
    GatewayEffect,
    Mark,
    PassOn,
    WorkerEffect,
)
from presence_actors.core.events import (
    ActRequested,
    ClientDisconnected,
    ClientSent,
    ClientTurnedAway,
    DiskRead,
    GatewayEvent,
    MessagesReceived,
    WorkerEvent,
)
from presence_actors.core.ids import (
    ConnectionId,
    Namespace,
    NodeId,
    NodeName,
    RequestId,
    ZoneId,
    is_worker,
    name_of,
    zone_of,
)
from presence_actors.core.instants import Now
from presence_actors.core.messages import Said
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.core.vocabulary import CloseCode, Err, ErrorCode, Hello, ServerMessage
from presence_actors.errors import RemoteProtocolError
from presence_actors.lab.fault_language import NEVER, Line, read_lines
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.disks import Disks, as_strays
from presence_actors.lab.sim.cluster.network import Frame
from presence_actors.lab.sim.cluster.process import Process, Ticker
from presence_actors.lab.sim.cluster.supervisors import Hosts
from presence_actors.lab.sim.cluster.tcp import LinkFault, Tcp
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.plan import RunPlan, node_seats
from presence_actors.lab.sim.shape import SimConfig

_ROUND_MS: Final = 500
#: How long Ray waits for a silent machine, and how long a machine takes to join again.
_GIVE_UP_MS: Final = (15_000, 30_000)
_REJOIN_MS: Final = (1_000, 8_000)
#: How long a process takes to start.
_START_MS: Final = (300, 3_000)
#: How long a machine of a pool takes to pass its check, warm or cold.
_CHECK_MS: Final = (2_000, 2_000, 40_000)
_WAKING_MS: Final = 1_000
#: The ids of listeners lie above those of all other connections and requests.
_LISTENER_MIN: Final = 1 << 40
#: An overloaded gateway tells a client to try again within this time.
RETRY_MS_MAX: Final = 10_000
#: The share of users that it admits nevertheless.
_ADMITTED: Final = 0.3

#: What a gateway sends to one connection, or in answer to one request.
Output = ServerMessage | Said | Mark | CloseClient | Answer | CommandResult


class Fate(IntEnum):
    """What becomes of a machine that has lost power."""

    RETURNS = 0
    REMOVED = 1
    #: It stays away, and no operator comes.
    GONE = 2


class _Ray(Hosts):
    """Ray's list of machines, and the actors on them."""

    def __init__(self, world: Machines, log: Callable[[str], None]) -> None:
        super().__init__(world, Random(f"{world.seed}/ray"))
        self._machines, self._log = world, log
        self._zones = {zone: world.sites_of(zone) for zone in world.zones}
        self.given_up = [*world.absent]
        #: {machine that Ray drains: its deadline}.
        self.draining: dict[NodeName, int] = {}
        self._boots: Counter[NodeName] = Counter()
        #: Only a pool's machines take time for their checks, of which this many are under way.
        self._fitness = Fitness(f"{one}#0" for one in world.sites) if world.is_pool else None
        self.checks = 0
        #: {machine: when Ray will notice that it is lost, or back}.
        self._notices_at: dict[NodeName, int] = {}
        #: {actor: its machine}, and when those that have yet to run can do so.
        self._bound = {world.seats(one)[-1]: world.home_of(one) for one in world.processes}
        self._starts_at: dict[NodeName, int] = {}
        #: The actors that have crashed and do not restart yet.
        self.crashed: list[NodeName] = []
        #: {(machine, file): the incarnation that has been sent it}.
        self._fetched: dict[tuple[str, NodeName], Process] = {}

    def has_head(self, zone: str) -> bool:
        return self._zones[zone][0] not in self._machines.off

    def machines(self, zone: str) -> dict[str, Machine]:
        listed: dict[str, Machine] = {
            one: Machine(
                f"{one}#{self._boots[one]}", one not in self.draining, self.draining.get(one)
            )
            for one in self._zones[zone]
            if one not in self.given_up
        }
        if self._fitness is None:
            return listed
        world, fitness = self._machines, self._fitness

        def end_check(ray_node: str) -> None:
            self.checks -= 1
            fitness.note(ray_node, "", world.now.instant)

        for one in fitness.take_due(listed, world.now.instant):
            self.checks += 1
            world.after(self._random.choice(_CHECK_MS), partial(end_check, listed[one].ray_node))
        return fitness.judged(listed, (), world.now.instant)

    def has_actor(self, name: NodeName) -> bool:
        return name in self._bound

    def has_link(self, one: NodeName, other: NodeName) -> bool:
        world = self._machines
        return world.processes[other].alive and world.tcp.are_linked(
            self.places[one], self.places[other]
        )

    def create(self, name: NodeName, machine: str | None) -> None:
        self._bound[name] = NodeName(machine or name)
        self._starts_at[name] = self._machines.elapsed_ms + self._random.randint(*_START_MS)

    def end(self, name: NodeName) -> None:
        self._bound.pop(name, None)
        self._machines.kill(name, restart_after_ms=None)

    def carry_file(
        self, worker: NodeName, source: str, target: str, fetch: Fetch | None = None
    ) -> bool:
        name, is_copy = (fetch.heir.name, fetch.is_copy) if fetch else (worker, False)
        disks, heir = self._machines.disk_on, self._machines.processes[name]
        if not (self.reaches(source) and self.reaches(target)):
            return False
        if worker not in disks[source].files:
            return True
        if name == worker and not heir.alive and worker not in disks[target].files:
            files = disks[source].files
            disks[target].files[worker] = files[worker].copy() if is_copy else files.pop(worker)
            return True
        if not (self._machines.answers_supervisor(heir) and disks[target].is_saving(heir)):
            return False
        if self._fetched.get((source, worker)) is not heir:
            self._fetched[source, worker] = heir
            read = as_strays([disks[source].files[worker]], DiskRead(is_own_read=False))
            self._machines.tell(name, read)
        elif not heir.worker.inspect(digests=False).handing_over:
            del self._fetched[source, worker]
            if is_copy:
                return True
            del disks[source].files[worker]
        return False

    def collect_files(self, source: str, heir: NodeName) -> None:
        world, process = self._machines, self._machines.processes[heir]
        files = world.disk_on[source].files
        is_idle = not any(world.place_of(one) == source for one in world.running)
        if files and is_idle and self.reaches(source) and world.answers_supervisor(process):
            names = (NodeName(f"{heir}.{self._random.getrandbits(32)}") for _ in files)
            moved = dict(zip(names, files.values(), strict=True))
            files.clear()
            world.disks_of(process).files.update(moved)
            world.tell(
                heir, as_strays([*moved.values()], DiskRead(files=[*moved], is_own_read=False))
            )

    def remove_files(self, worker: NodeName, removal: Removal) -> bool:
        source, target = (self._machines.disk_on[one].files for one in removal.route)
        if removal.except_of is None and "." not in "".join(source):
            return super().remove_files(worker, removal)
        if not all(map(self.reaches, removal.route)):
            return False
        for name in [*source]:
            owner = name.partition(".")[0]
            if owner == worker or (
                removal.except_of is not None and owner not in removal.except_of
            ):
                is_free = name == worker and name not in target
                new = name if is_free else NodeName(f"{worker}.{self._random.getrandbits(32)}")
                target[new] = source.pop(name)
        return True

    def reaches(self, machine: str) -> bool:
        """Return whether the head can call the actors on a machine."""
        return self._answers(machine) and machine not in self.given_up

    def _answers(self, machine: str) -> bool:
        head, off = self._zones[zone_of(machine)][0], self._machines.off
        return (
            machine not in off and head not in off and self._machines.tcp.are_linked(machine, head)
        )

    def run(self) -> None:
        """Check the machines, and start the processes that are due."""
        world = self._machines
        for zone in filter(self.has_head, self._zones):
            for machine in self._zones[zone]:
                self._watch(machine)
        for machine in self.draining:
            dead = [name for name, at in self._bound.items() if at == machine]
            for name in (
                one for one in dead if one in self._starts_at or not world.processes[one].alive
            ):
                del self._bound[name]
                self._starts_at.pop(name, None)
        for name, machine in self._bound.items():
            is_down = name in self._starts_at or not world.processes[name].alive
            is_due = is_down and world.elapsed_ms >= self._starts_at.get(name, 0)
            if is_due and name not in self.crashed and self.reaches(machine):
                self._starts_at.pop(name, None)
                self._log(f"  {name} starts on machine {machine}")
                world.launch(name, machine)

    def _watch(self, machine: NodeName) -> None:
        is_back, now = self._answers(machine), self._machines.elapsed_ms
        if is_back != (machine in self.given_up):
            self._notices_at.pop(machine, None)
        elif machine not in self._notices_at:
            span_ms = self._random.randint(*(_REJOIN_MS if is_back else _GIVE_UP_MS))
            self._notices_at[machine] = now + span_ms
        elif now >= self._notices_at[machine]:
            del self._notices_at[machine]
            self._log(f"  Ray {'has' if is_back else 'gives up'} {machine}{' again' * is_back}")
            if is_back:
                self._machines.restart_ray(machine)
                self.given_up.remove(machine)
                self._boots[machine] += 1
                self.machines(zone_of(machine))  # Its check begins, so no fault ends before that.
            else:
                self.drop(machine)

    def drop(self, machine: NodeName) -> None:
        """Give a machine up, with its actors."""
        self.given_up += [machine] * (machine not in self.given_up)
        self._bound = {name: at for name, at in self._bound.items() if at != machine}


class Machines(World):
    """A world in which each process has a place, and each machine a disk. `spares` make a pool."""

    def __init__(
        self,
        config: ClusterConfig,
        *,
        seed: int = 1,
        zones: Sequence[str] = "a",
        spares: int = 0,
        schedule: Sequence[Line] = (),
        log: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.seed, self.is_pool = seed, spares > 0
        #: The clocks that are wrong from the start, and so also in the ids of the first processes.
        self._wrong_clocks = [line for line in schedule if line.verb == "clock" and not line.at_ms]
        workers = SimConfig.of(config).workers
        self._log, self._chance, size = log, Random(f"{seed}/links"), workers + spares
        #: The machines of all zones, each named after the worker whose home it is.
        self.sites = [NodeName(f"{zone}/w{index}") for zone in zones for index in range(size)]
        self.tcp = Tcp(self, self._chance)
        #: The live incarnations of all seats, oldest first, and the machine of each that ever ran.
        self.running: list[Process] = []
        self._places: dict[NodeId, NodeName] = {}
        self.started_ms: dict[NodeId, int] = {}
        self._next_place: NodeName | None = None
        self.disk_on: dict[str, Disks] = {
            m: Disks(self.after, self._post, Random(f"{seed}/{m}")) for m in self.sites
        }
        #: When the lease of each process that stands still ends, and when each that ever did wakes.
        self._lapses_ms: dict[Ticker, int] = {}
        self._wakes_ms: dict[Ticker, int] = {}
        #: {machine: until when its gateways turn clients away}.
        self._overloaded: dict[str, int] = {}
        #: The machine of the process that reads a clock.
        self._clock_of = self.sites[0]
        #: The machines that are not in the pool; all without power; and those lost for good.
        self.absent = self.sites[workers:] if spares else []
        self.off = [*self.absent]
        self.fates: dict[NodeName, Fate] = {}
        #: The machines that an operator has yet to remove.
        self._to_remove: list[NodeName] = []
        #: {connection without a native client: the receiver of its frames, and of None at its end}.
        self.taps: dict[ConnectionId, Callable[[ServerMessage | None], None]] = {}
        self._queries: dict[RequestId, Callable[[Answer], None]] = {}
        self._commands: dict[RequestId, Callable[[CommandResult], None]] = {}
        #: {connection or request: what gets its output at the moment of sending}.
        self.listeners: dict[int, Callable[[Output], None]] = {}
        self._listener_ids = count(_LISTENER_MIN)
        #: Called before anything leaves a worker.
        self.before_output: Callable[[Process], None] | None = None
        #: Called after processes have started, ended, stalled or woken.
        self.on_change: Callable[[], None] = lambda: None
        #: Called as Ray ends the processes of a machine that joins again.
        self.on_rejoin: Callable[[NodeName], None] = lambda _: None
        super().__init__(
            config, seed=seed, zones=tuple(zones), check_every=500, encode_every=50, disks=True
        )
        self.after(_ROUND_MS, self._round)

    @classmethod
    def of(cls, plan: RunPlan, log: Callable[[str], None] = lambda _: None) -> Self:
        """Return the running machines of a plan."""
        config = plan.config(has_webhook=True)
        seed, zones, spares = plan.seed, plan.zones, plan.spares
        return cls(config, seed=seed, zones=zones, spares=spares, schedule=plan.schedule, log=log)

    def sites_of(self, zone: str) -> list[NodeName]:
        """Return the machines of a zone, its head first."""
        return [one for one in self.sites if zone_of(one) == zone]

    def place_of(self, process: Process) -> NodeName:
        """Return the machine of an incarnation."""
        return self._places.setdefault(process.node, self._next_place or self.home_of(process.name))

    def may_lack_a_file(self, since_ms: int) -> bool:
        """Return whether all replicas of a shard may have stopped since then, one without its disk.

        That takes as many workers of a zone as a shard has replicas, and one of them must have
        started on another machine than before, or not at all.
        """
        places: dict[NodeName, NodeName] = {}
        stopped = {*self.fates} - {one.name for one in self.running}
        moved = stopped.copy()
        for node in filter(is_worker, self.started_ms):
            name, place = name_of(node), self._places[node]
            if self.started_ms[node] >= since_ms:
                stopped.add(name)
                moved.update([name] * (places.get(name, place) != place))
            places[name] = place
        counts = Counter(map(zone_of, sorted(stopped)))
        return any(counts[zone_of(name)] >= self.config.replicas for name in sorted(moved))

    def tap(self, receiver: Callable[[ServerMessage | None], None]) -> ConnectionId:
        """Return a new connection, whose frames go to `receiver`."""
        connection = ConnectionId(next(self._connections))
        self.taps[connection] = receiver
        return connection

    def tap_request(self, receiver: Callable[[Answer], None]) -> RequestId:
        """Return the id for a query, whose answer goes to `receiver`."""
        request = RequestId(next(self._requests))
        self._queries[request] = receiver
        return request

    def tap_command(
        self, gateway: Process, command: Command, receiver: Callable[[CommandResult], None]
    ) -> None:
        """Submit a command to an incarnation. Its result goes to `receiver`."""
        request = RequestId(next(self._requests))
        self._commands[request] = receiver
        self.submit(gateway, ActRequested(request, Namespace("default"), command))

    def listen(self, listener: Callable[[Output], None]) -> int:
        """Return the id for a connection or request. Once its listener is gone, output is lost."""
        self.listeners[number := next(self._listener_ids)] = listener
        return number

    # Faults.

    def impair(self, line: Line | str) -> LinkFault:
        """Begin a fault of links. A text is a line without its time, such as `cut a for 5s`."""
        line = read_lines([f"1s {line}"])[0] if isinstance(line, str) else line
        links = [(self.sites[one], self.sites[other]) for one, other in line.links(len(self.sites))]
        now = self.elapsed_ms
        end_ms = NEVER if line.end_ms == NEVER else now + line.end_ms - line.at_ms
        how = line.amount, line.distribution, line.is_rising
        return self.tcp.begin(LinkFault(line.verb, [*links], now, end_ms, *how))

    def stand_still(self, machine: NodeName, span_ms: int, *, with_clock: bool = False) -> None:
        """Suspend a machine's processes, and perhaps their clock. Ray notices nothing."""
        for ticker in dict.fromkeys(one.ticker for one in self._on(machine)):
            if ticker not in self._lapses_ms:
                left_ms = self._lease_left_ms(ticker)
                self._lapses_ms[ticker] = self.elapsed_ms + left_ms
                self.after(left_ms, self.on_change)
            ticker.lost_ms += span_ms * with_clock
            self._wakes_ms[ticker] = max(self._wakes_ms.get(ticker, 0), self.elapsed_ms + span_ms)
            ticker.pause()
            self.after(span_ms, partial(self._wake_up, ticker))
        self.on_change()

    def _lease_left_ms(self, ticker: Ticker) -> int:
        """Return what is left of a process's lease. That is less than all if votes have stopped."""
        whole_ms, seat, now = self.config.knobs.lease_ms, ticker.seats[0], ticker.own(self.now)
        if not is_worker(seat.name):
            lease = seat.gateway._gateway.upstreams.beats.lease  # noqa: SLF001
            if lease.was_held and lease.is_ending:
                spans = range(whole_ms)
                return bisect(spans, 0, key=lambda ms: not lease.lasts_until(now.instant + ms))
        return whole_ms

    def _wake_up(self, ticker: Ticker) -> None:
        if self.elapsed_ms >= self._wakes_ms[ticker]:
            self._lapses_ms.pop(ticker, None)
            self._resume(ticker)
            self.after(_WAKING_MS, self.on_change)

    def is_there(self, process: Process) -> bool:
        """Return whether a process lives, and is in no stall that has outlasted its lease."""
        lapses_ms = self._lapses_ms.get(process.ticker)
        return process.alive and (lapses_ms is None or self.elapsed_ms < lapses_ms)

    def is_spread(self, zone: str, for_ms: int) -> bool:
        """Return whether a zone has had its workers on enough machines to lose one."""
        workers = self.workers_of(zone)
        settled = (one for one in workers if self.started_ms[one.node] + for_ms < self.elapsed_ms)
        return len({*map(self.place_of, settled)}) >= MACHINES_MIN

    def workers_of(self, zone: str) -> list[Process]:
        """Return the newest incarnation of each worker that a zone has."""
        names = self.sites_of(zone)
        if self.is_pool:
            names = [
                one.name for one in self.supervisors[ZoneId(zone)].supervision.directory.workers
            ]
        return [self.processes[name] for name in names if name in self.processes]

    def is_awake(self, process: Process) -> bool:
        """Return whether a process runs, and has had a moment to read what waited for it."""
        return (
            process.alive and self.elapsed_ms >= self._wakes_ms.get(process.ticker, 0) + _WAKING_MS
        )

    def overload(self, machine: NodeName, span_ms: int) -> None:
        """Have a machine's gateways turn most users away, as a driver does that cannot keep up."""
        self._overloaded[machine] = self.elapsed_ms + span_ms

    def _turns_away(self, gateway: Process, connection: ConnectionId, hello: Hello) -> bool:
        client = gateway.clients.get(connection)
        is_busy = self.elapsed_ms < self._overloaded.get(self.place_of(gateway), 0)
        if not (is_busy and gateway.inbox is None) or gateway.gateway.has_lapsed:
            return False
        if client and Random(f"{self.seed}/{client.name}").random() < _ADMITTED:
            return False
        retry_ms = self._chance.randint(1, RETRY_MS_MAX)
        if client:  # Otherwise it has left while its hello waited.
            err = Err(code=ErrorCode.RATE_LIMITED, message="too many", retry_after_ms=retry_ms)
            self._deliver(gateway, [connection], err)
            self._lose(client, connection, CloseCode.TOO_MANY, err.message)
        self._post(gateway, ClientTurnedAway(retry_ms, is_new=not hello.session))
        gateway.clients.pop(connection, None)
        self._post(gateway, ClientDisconnected(connection))
        return True

    def crash(self, name: NodeName, span_ms: int) -> None:
        """Kill a process, which Ray may restart after `span_ms`."""
        actor = self.seats(name)[-1]
        self._ray.crashed.append(actor)
        self._end(self.processes[name].ticker.seats)
        self.after(span_ms, partial(self._ray.crashed.remove, actor))

    def power_off(self, machine: NodeName, *, is_silent: bool = True) -> None:
        """Stop a machine, and discard what it has not synced. By default, no connection closes."""
        self.off.append(machine)
        for process in self._on(machine) if is_silent else ():
            process.clients.clear()
        self._end(self._on(machine))
        self.disk_on[machine].lose_power()

    def power_on(self, machine: NodeName, fate: Fate = Fate.RETURNS) -> None:
        """Start a machine again, unless it has another fate that its zone can bear."""
        zone = zone_of(machine)
        is_first = not any(zone_of(one) == zone for one in self.fates)
        # The files of visitors may be the only other ones of a shard.
        if fate and is_first and len(self.disk_on[machine].files) == 1:
            self._log(f"! {machine} is {fate.name.lower()}")
            self.fates[machine] = fate
            self._to_remove += [machine] * (fate is Fate.REMOVED)
            return
        if fate:
            self._log(f"! {machine} starts again, since its zone cannot bear its loss")
        self.off.remove(machine)
        if machine == self.sites_of(zone)[0]:
            self.supervisors[zone].start_over()

    def call_back(self, machine: NodeName) -> bool:
        """Start a machine that was to stay off, unless it has been removed. Return whether."""
        if machine in self._to_remove:
            self._to_remove.remove(machine)
        elif self.fates.get(machine) is not Fate.GONE:
            return False
        self._log(f"! {machine} starts again, since a shard needs its files")
        del self.fates[machine]
        self.power_on(machine)
        return True

    def join(self, machine: NodeName) -> None:
        """Start a machine that is not in the pool."""
        self.absent.remove(machine)
        self.off.remove(machine)

    def give_notice(self, machine: NodeName, span_ms: int) -> None:
        """Have Ray drain a machine. The supervisor leaves too, so a successor takes over."""
        self._ray.draining[machine] = self.now.wall + span_ms
        self.after(self._chance.randrange(span_ms), self.supervisors[zone_of(machine)].start_over)

    def end_notice(self, machine: NodeName) -> bool:
        """Switch a drained machine off. Return whether it had handed over all that it had."""
        files = self.disk_on[machine].files.values()
        is_empty = not self._on(machine) and not any(one.shards for one in files)
        del self._ray.draining[machine]
        self.power_off(machine)
        self._ray.drop(machine)
        self.absent += [machine] * is_empty
        return is_empty

    @property
    def is_whole(self) -> bool:
        """Whether no link is cut, and each machine has the code again, or is gone for good."""
        missing = {*self.off, *self._ray.given_up} - {*self.fates, *self.absent}
        return not (missing or self.tcp.cuts or self._to_remove or self._ray.checks)

    # Ray.

    def _new_hosts(self) -> Hosts:
        self._ray = _Ray(self, self._log)
        return self._ray

    def _round(self) -> None:
        self._ray.run()
        for machine in self._to_remove.copy():
            if machine in self._ray.given_up and self._ray.has_head(zone_of(machine)):
                self._to_remove.remove(machine)
                self.remove_machine(machine)
        self.after(_ROUND_MS, self._round)

    def launch(self, name: NodeName, machine: NodeName) -> None:
        """Start an incarnation on a machine, even if its predecessor still runs."""
        self._next_place = self._clock_of = machine
        self._restart(name, machine, first=False)

    def restart_ray(self, machine: NodeName) -> None:
        """End the processes of a machine that has learnt that the head gave it up."""
        self.on_rejoin(machine)
        self._end(self._on(machine))

    # The world, with places.

    def home_of(self, name: NodeName) -> NodeName:
        """Return the machine of the worker with the same number."""
        return node_seats(name)[-1]

    def now_at(self, name: NodeName) -> Now:  # noqa: ARG002  # a clock belongs to a machine
        """Return the time on the machine of the process that runs."""
        return super().now_at(self._clock_of)

    def _post(self, process: Process, event: GatewayEvent | WorkerEvent) -> None:
        if (
            self._overloaded
            and isinstance(event, ClientSent)
            and isinstance(event.message, Hello)
            and event.connection not in self.taps
            and event.connection < _LISTENER_MIN
            and self._turns_away(process, event.connection, event.message)
        ):
            return
        self._clock_of = self._places[process.node]
        super()._post(process, event)

    def answers_supervisor(self, process: Process) -> bool:
        """Return whether a process runs on a machine that the head reaches."""
        return process.alive and process.inbox is None and self._ray.reaches(self.place_of(process))

    def is_supervised(self, machine: str) -> bool:
        """Return whether the head reaches a machine."""
        return self._ray.reaches(machine)

    def hears_supervisor(self, name: NodeName) -> bool:
        """Return whether a new directory reaches a process. Otherwise it gets it later."""
        return self.answers_supervisor(self.processes[name])

    def disks_of(self, process: Process) -> Disks:
        """Return the disk of a process's machine."""
        return self.disk_on[self.place_of(process)]

    def gateway_for(self, client: Client, url: str) -> Process | None:
        """Return any live incarnation of a gateway. Clients reach machines that are cut off."""
        named = super().gateway_for(client, url)
        live = [one for one in self.running if named is not None and one.name == named.name]
        return self._chance.choice(live) if live else None

    def _bring_up(self, late: Collection[NodeName]) -> None:
        for line in self._wrong_clocks:
            for site in line.sites:
                self.set_clock(self.sites[site], ahead_ms=int(line.amount))
        super()._bring_up(late)

    def _start(self, name: NodeName, *, first: bool) -> None:
        self._clock_of = self._next_place or self.home_of(name)
        super()._start(name, first=first)
        for seat in self.processes[name].ticker.seats:
            self.place_of(seat)
            self.running.append(seat)
            self.started_ms[seat.node] = self.elapsed_ms
        self.on_change()

    def _end(self, processes: list[Process]) -> None:
        super()._end(processes)
        self.running = [one for one in self.running if one.alive]
        self.on_change()

    def _on(self, machine: NodeName) -> list[Process]:
        return [one for one in self.running if self.place_of(one) == machine]

    def _introduce(self, one: NodeName, other: NodeName) -> None:
        if self.tcp.are_linked(*(self.place_of(self.processes[name]) for name in (one, other))):
            super()._introduce(one, other)

    def _receive(self, sender: Process, to: NodeName, frame: Frame) -> None:
        """Deliver to an incarnation that the sender reaches. A replaced one prefers the old."""
        here, receivers = self._places[sender.node], [*filter(None, [self.processes.get(to)])]
        if self._ray.given_up:
            receivers = [one for one in self.running if one.name == to]
            if self.processes[sender.name] is sender:
                receivers.reverse()
        for receiver in receivers:
            link, newest = (here, self._places[receiver.node]), self.processes[sender.name]
            if self.tcp.is_open(link, sender.node, receiver.node, newest.node):
                self._trace.note(self.elapsed_ms, to, frame.trace)
                try:
                    event = MessagesReceived(sender.node, self.network.read(sender.name, to, frame))
                except RemoteProtocolError:
                    return  # The decoder has refused a corrupted frame.
                if (delay_ms := self.tcp.delay_ms(link)) is not None:
                    self.after(delay_ms, partial(self._post, receiver, event))
                else:
                    self._post(receiver, event)
                return

    def _carry_out_for_worker(self, process: Process, effect: WorkerEffect) -> None:
        if self.before_output is not None:
            self.before_output(process)
        super()._carry_out_for_worker(process, effect)

    def _tell_listeners(self, effect: GatewayEffect) -> None:
        outputs: list[tuple[int, Output]] = []
        if isinstance(effect, Deliver | PassOn):
            frame = effect.said if isinstance(effect, PassOn) else effect.message
            outputs = [(connection, frame) for connection in effect.connections]
        elif isinstance(effect, Mark | CloseClient):
            outputs = [(effect.connection, effect)]
        elif isinstance(effect, Answer | CommandResult):
            outputs = [(effect.request, effect)]
        for to, output in outputs:
            if (listener := self.listeners.get(to)) is not None:
                self._trace.note(self.elapsed_ms, str(to), msgspec.msgpack.encode(output))
                listener(output)

    def _carry_out(self, process: Process, effect: GatewayEffect) -> None:
        if self.listeners:
            self._tell_listeners(effect)
        if isinstance(effect, Answer | CommandResult) and effect.request >= _LISTENER_MIN:
            return
        if isinstance(effect, Deliver):
            for receiver in filter(None, map(self.taps.get, effect.connections)):
                self.after(1, partial(receiver, effect.message))
        elif isinstance(effect, CloseClient) and effect.connection in self.taps:
            self.after(1, partial(self.taps.pop(effect.connection), None))
        elif isinstance(effect, Answer):
            self._queries.pop(effect.request)(effect)
            return
        elif isinstance(effect, CommandResult) and effect.request in self._commands:
            self._commands.pop(effect.request)(effect)
            return
        super()._carry_out(process, effect)
