"""Puts the nodes of a world on machines, and does with them what Ray and the supervisor do.

The first machine of a zone is its head. Ray gives up a machine that the head cannot reach, and
starts its nodes elsewhere, while the old ones keep serving. When the machine is back, those end,
the supervisor fetches their files, and the nodes move home one at a time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import product
from random import Random
from typing import Final

from presence_actors.core.effects import Answer, CloseClient, Deliver, GatewayEffect
from presence_actors.core.events import (
    DiskRead,
    DrainCancelled,
    DrainRequested,
    GatewayEvent,
    MessagesReceived,
    WorkerEvent,
)
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, RequestId, zone_of
from presence_actors.core.instants import Now
from presence_actors.core.shared.doubt_lease import LEASE_ROUND_MS
from presence_actors.core.vocabulary import ServerMessage
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.cluster.network import Frame
from presence_actors.lab.sim.cluster.process import Process, Ticker
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.plan import RunPlan, is_gateway, node_seats
from presence_actors.lab.sim.promise.judge import Cut
from presence_actors.lab.sim.promise.plans import Fate, machines_of

__all__ = ["Machines"]

_ROUND_MS: Final = 500
#: How long Ray waits for a silent machine, and how long a machine takes to join again.
_GIVE_UP_MS: Final = (15_000, 30_000)
_REJOIN_MS: Final = (1_000, 8_000)
#: A link opens again up to this long after a cut.
_REDIAL_MS_MAX: Final = 2_000
_DRAIN_MS: Final = 2_000
_WAKING_MS: Final = 1_000
#: A zone of this many machines can end the doubt about one of them.
_MANY: Final = 3


class Machines(World):
    """A world in which each process has a place, and each machine a disk."""

    def __init__(self, plan: RunPlan, log: Callable[[str], None]) -> None:
        self.seed = plan.seed
        self._plan, self._log, self._ray = plan, log, Random(f"{plan.seed}/ray")
        self._all = machines_of(plan)
        #: The live incarnations of all seats, oldest first, and the machine of each that ever ran.
        self.running: list[Process] = []
        self._places: dict[NodeId, NodeName] = {}
        self.started_ms: dict[NodeId, int] = {}
        self._next_place: NodeName | None = None
        self._disks = {
            m: Disks(self.after, self._post, Random(f"{plan.seed}/{m}")) for m in self._all
        }
        #: {(sender, receiver): the number of cuts between these machines}.
        self._apart: Counter[tuple[str, str]] = Counter()
        #: (time, links, greatest delay, how long that takes to build up), and each last arrival.
        self._lags: list[tuple[Cut, set[tuple[str, str]], int, int]] = []
        self._arrivals_ms: dict[tuple[str, str], int] = {}
        self._wakes_ms: dict[Ticker, int] = {}
        #: The machine of the process that reads a clock.
        self._clock_of = self._all[0]
        #: {zone: when it last ran on too few machines}, and the machines that were lost long after.
        self._few_at_ms: dict[str, int] = {}
        self._one_of_many: set[NodeName] = set()
        self._off: list[NodeName] = []
        #: The machines that Ray has given up, and those that will not return.
        self._given_up: list[NodeName] = []
        self.fates: dict[NodeName, Fate] = {}
        #: {machine: when Ray will notice that it is lost, or back}.
        self._notices_at: dict[NodeName, int] = {}
        #: The nodes that have crashed and do not restart yet.
        self._crashed: list[NodeName] = []
        #: {zone: the worker that is moving home, and since when}.
        self._moving: dict[str, tuple[Process, int]] = {}
        #: {(machine, file): the incarnation that has been sent it}.
        self._fetched: dict[tuple[NodeName, NodeName], Process] = {}
        self._uninformed: list[NodeName] = []
        #: The nodes that Ray replaced while they ran, and how long that cut their machines off.
        self.replaced: list[tuple[Process, Cut]] = []
        #: {connection without a native client: the receiver of its frames, and of None at its end}.
        self.taps: dict[ConnectionId, Callable[[ServerMessage | None], None]] = {}
        self._queries: dict[RequestId, Callable[[Answer], None]] = {}
        #: Called after processes have ended, stalled or woken.
        self.on_change: Callable[[], None] = lambda: None
        super().__init__(
            plan.config(has_webhook=True),
            seed=plan.seed,
            zones=tuple(plan.zones),
            check_every=500,
            encode_every=50,
            disks=True,
        )
        self.after(_ROUND_MS, self._round)

    def place_of(self, process: Process) -> NodeName:
        """Return the machine of an incarnation."""
        return self._places.setdefault(process.node, self._next_place or self.home_of(process.name))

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

    # Faults.

    def begin_cut(self, cut: Cut, *, one_way: bool = False) -> None:
        """Cut the links between two groups of machines."""
        self._apart.update(_pairs_of(cut, one_way=one_way))

    def end_cut(self, cut: Cut, *, one_way: bool = False) -> int:
        """Let each link open again after a delay of its own. Return the longest possible delay."""

        def join(one: str, other: str) -> None:
            self._apart -= Counter(_pairs_of(Cut([one], [other], 0), one_way=one_way))

        for pair in product(cut.side, cut.other):
            self.after(self._ray.randrange(_REDIAL_MS_MAX), partial(join, *pair))
        self.after(_REDIAL_MS_MAX, lambda: self.relink(*self._all))
        return _REDIAL_MS_MAX

    def lag(self, cut: Cut, most_ms: int, *, one_way: bool, ramp_ms: int) -> None:
        """Delay the frames between two groups until the cut's end, without changing their order."""
        self._lags.append((cut, {*_pairs_of(cut, one_way=one_way)}, most_ms, ramp_ms))

    def stand_still(self, machine: NodeName, span_ms: int) -> None:
        """Suspend the processes of a machine. Ray notices nothing."""
        for ticker in dict.fromkeys(one.ticker for one in self._on(machine)):
            self._wakes_ms[ticker] = max(self._wakes_ms.get(ticker, 0), self.elapsed_ms + span_ms)
            ticker.pause()
            self.after(span_ms, partial(self._wake_up, ticker))
        self.on_change()

    def _wake_up(self, ticker: Ticker) -> None:
        if self.elapsed_ms >= self._wakes_ms[ticker]:
            self._resume(ticker)
            self.after(_WAKING_MS, self.on_change)

    def is_awake(self, process: Process) -> bool:
        """Return whether a process runs, and has had a moment to read what waited for it."""
        return (
            process.alive and self.elapsed_ms >= self._wakes_ms.get(process.ticker, 0) + _WAKING_MS
        )

    def crash(self, name: NodeName, span_ms: int) -> None:
        """Kill a process, which Ray may restart after `span_ms`."""
        self._crashed.append(self.seats(name)[-1])
        self._end(self.processes[name].ticker.seats)
        self.after(span_ms, partial(self._crashed.remove, self._crashed[-1]))

    def power_off(self, machine: NodeName) -> None:
        """Stop a machine, which closes none of its connections."""
        self._one_of_many.discard(machine)
        is_many = self._few_at_ms.get(zone_of(machine), 0) + 2 * LEASE_ROUND_MS < self.elapsed_ms
        if is_many and self._is_usable(machine):
            self._one_of_many.add(machine)
        self._off.append(machine)
        for process in self._on(machine):
            process.clients.clear()
        self._end(self._on(machine))

    def power_on(self, machine: NodeName, fate: Fate = Fate.RETURNS) -> None:
        """Start a machine again, unless it has another fate that its zone can bear."""
        zone = zone_of(machine)
        is_first = not any(zone_of(one) == zone for one in self.fates)
        # The files of visitors may be the only other ones of a shard.
        is_bearable = is_first and len(self._disks[machine].files) == 1
        if fate and is_bearable and (fate is Fate.REMOVED or machine in self._one_of_many):
            self._log(f"! {machine} is {fate.name.lower()}")
            self.fates[machine] = fate
        else:
            self._off.remove(machine)

    @property
    def is_whole(self) -> bool:
        """Whether all processes run, and Ray has every machine that is to return."""
        return (
            len(self.running) == len(self.processes)
            and all(process.alive for process in self.processes.values())
            and not self._apart
            and self.lost <= {*self.fates} <= {*self._given_up}
        )

    @property
    def lost(self) -> set[NodeName]:
        """The machines that are off, or that Ray has given up."""
        return {*self._off, *self._given_up}

    # Ray and the supervisor.

    def _round(self) -> None:
        for zone in self.zones:
            machines = machines_of(self._plan, zone)
            if machines[0] not in self._off:
                for machine in machines:
                    self._watch(machine)
                for actor in self._actors_in(zone):
                    self._supervise(actor)
                self._move_home(zone)
            if len({self.place_of(self.processes[one]) for one in machines}) < _MANY:
                self._few_at_ms[zone] = self.elapsed_ms
        for name in [one for one in self._uninformed if self.hears_supervisor(one)]:
            self._post(self.processes[name], self.directory(zone_of(name)))
        self.after(_ROUND_MS, self._round)

    def _answers(self, machine: NodeName) -> bool:
        """Return whether a machine and its zone's head run, and reach each other."""
        head = NodeName(f"{zone_of(machine)}/w0")
        return not {machine, head} & {*self._off} and self._are_linked(machine, head)

    def _is_usable(self, machine: NodeName) -> bool:
        return self._answers(machine) and machine not in self._given_up

    def _watch(self, machine: NodeName) -> None:
        is_back = self._answers(machine)
        if is_back != (machine in self._given_up):
            self._notices_at.pop(machine, None)
        elif machine not in self._notices_at:
            span_ms = self._ray.randint(*(_REJOIN_MS if is_back else _GIVE_UP_MS))
            self._notices_at[machine] = self.elapsed_ms + span_ms
        elif self.elapsed_ms >= self._notices_at[machine]:
            del self._notices_at[machine]
            self._log(f"  Ray {'has' if is_back else 'gives up'} {machine}{' again' * is_back}")
            if is_back:
                self._end(self._on(machine))
                self._given_up.remove(machine)
            else:
                self._given_up.append(machine)
        if (
            self.fates.get(machine) is Fate.REMOVED
            and machine in self.supervisors.rosters[zone_of(machine)].running.values()
        ):
            self.remove_machine(machine)
        if self._is_usable(machine):
            self.clear_machine(machine)
            self._fetch_files(machine)

    def _actors_in(self, zone: str) -> list[Process]:
        """Return one seat of each process: of a node, its worker."""
        names = (one for one in self.processes if zone_of(one) == zone)
        return [self.processes[one] for one in names if self.seats(one)[-1] == one]

    def _supervise(self, process: Process) -> None:
        name, place, home = process.name, self.place_of(process), self.home_of(process.name)
        if name in self._crashed:
            return
        if place in self._given_up:
            usable = [*filter(self._is_usable, machines_of(self._plan, zone_of(name)))]
            self._launch(name, home if home in usable else self._ray.choice(usable))
        elif not process.alive and self._answers(place):
            self._launch(name, place)

    def _launch(self, name: NodeName, machine: NodeName) -> None:
        self._log(f"  {name} starts on machine {machine}")
        if (old := self.processes[name]).alive:
            # Peers have one link for each name, which the successor takes.
            others = [one for one in self._all if one != self.place_of(old)]
            self.replaced.append((old, Cut([self.place_of(old)], others, self.elapsed_ms)))
        self._next_place = self._clock_of = machine
        self._restart(name, machine, first=False)

    def _fetch_files(self, machine: NodeName) -> None:
        files = self._disks[machine].files
        for worker, file in list(files.items()):
            owner = self.processes[worker]
            place = self.place_of(owner)
            if place == machine or not self.answers_supervisor(owner):
                continue
            if self._fetched.get((machine, worker)) is owner:
                if not owner.worker.inspect(digests=False).handing_over:
                    del files[worker], self._fetched[machine, worker]
            elif self._disks[place].is_saving(owner):
                self._fetched[machine, worker] = owner
                self._post(owner, DiskRead(strays=file.read(), is_own_read=False))

    def _move_home(self, zone: str) -> None:
        """Drain a process that is away, and restart it at home with its file once all is well."""
        actors = self._actors_in(zone)
        homes = {one: self.home_of(one.name) for one in actors}
        away = [
            one for one, at in homes.items() if self.place_of(one) != at and self._is_usable(at)
        ]
        actor, since_ms = self._moving.get(zone) or (next(iter(away), actors[0]), None)
        gateways = [one for one in actor.ticker.seats if is_gateway(one.name)]
        if since_ms is not None and (actor not in away or not actor.alive):
            del self._moving[zone]
            for gateway in gateways:
                self.submit(gateway, DrainCancelled())
        elif not away or self._fetched or not all(map(self._is_well, actors)):
            return
        elif since_ms is None:
            self._moving[zone] = actor, self.elapsed_ms
            for gateway in gateways:
                self.submit(gateway, DrainRequested("moving", _DRAIN_MS))
        elif self.elapsed_ms > since_ms + _DRAIN_MS and not any(
            one.gateway.inspect().sessions for one in gateways
        ):
            self._end(actor.ticker.seats)
            self.supervisors.note_ended(one.node for one in gateways)
            if file := self._disks[self.place_of(actor)].files.pop(actor.name, None):
                self._disks[homes[actor]].files[actor.name] = file
            self._launch(actor.name, homes[actor])

    def _is_well(self, actor: Process) -> bool:
        is_up = self.answers_supervisor(actor)
        return is_up and (is_gateway(actor.name) or actor.worker.inspect(digests=False).ready)

    # The world, with places.

    def home_of(self, name: NodeName) -> NodeName:
        """Return the machine of the worker with the same number."""
        return node_seats(name)[-1]

    def now_at(self, name: NodeName) -> Now:  # noqa: ARG002  # a clock belongs to a machine
        """Return the time on the machine of the process that runs."""
        return super().now_at(self._clock_of)

    def _post(self, process: Process, event: GatewayEvent | WorkerEvent) -> None:
        self._clock_of = self._places[process.node]
        super()._post(process, event)

    def answers_supervisor(self, process: Process) -> bool:
        """Return whether a process runs on a machine that the head reaches."""
        return process.alive and process.inbox is None and self._is_usable(self.place_of(process))

    def hears_supervisor(self, name: NodeName) -> bool:
        """Return whether a new directory reaches a process. Otherwise it gets it later."""
        hears = self._is_usable(self.place_of(self.processes[name]))
        self._uninformed = [one for one in self._uninformed if one != name] + [name] * (not hears)
        return hears

    def disks_of(self, process: Process) -> Disks:
        """Return the disk of a process's machine."""
        return self._disks[self.place_of(process)]

    def gateway_for(self, client: Client, url: str) -> Process | None:
        """Return any live incarnation of a gateway. Clients reach machines that are cut off."""
        named = super().gateway_for(client, url)
        live = [one for one in self.running if named is not None and one.name == named.name]
        return self._ray.choice(live) if live else None

    def _start(self, name: NodeName, *, first: bool) -> None:
        super()._start(name, first=first)
        for seat in self.processes[name].ticker.seats:
            self.place_of(seat)
            self.running.append(seat)
            self.started_ms[seat.node] = self.elapsed_ms

    def _end(self, processes: list[Process]) -> None:
        super()._end(processes)
        self.running = [one for one in self.running if one.alive]
        for old, cut in self.replaced:
            cut.end = cut.end if old.alive else min(cut.end, self.elapsed_ms)
        self.on_change()

    def _on(self, machine: NodeName) -> list[Process]:
        return [one for one in self.running if self.place_of(one) == machine]

    def _are_linked(self, one: str, other: str) -> bool:
        return (one, other) not in self._apart and (other, one) not in self._apart

    def _introduce(self, one: NodeName, other: NodeName) -> None:
        if self._are_linked(*(self.place_of(self.processes[name]) for name in (one, other))):
            super()._introduce(one, other)

    def _receive(self, sender: Process, to: NodeName, frame: Frame) -> None:
        """Deliver to an incarnation that the sender reaches. A replaced one prefers the old."""
        here, receivers = self._places[sender.node], [self.processes[to]]
        if len(self.running) > len(self.processes) or self._given_up:
            receivers = [one for one in self.running if one.name == to]
            if self.processes[sender.name] is sender:
                receivers.reverse()
        for receiver in receivers:
            if (link := (here, self._places[receiver.node])) not in self._apart:
                self._trace.note(self.elapsed_ms, to, frame.trace)
                event = MessagesReceived(sender.node, frame.read())
                if self._lags and (delay_ms := self._delay_ms(link)) is not None:
                    self.after(delay_ms, partial(self._post, receiver, event))
                else:
                    self._post(receiver, event)
                return

    def _delay_ms(self, link: tuple[str, str]) -> int | None:
        now, arrival = self.elapsed_ms, self._arrivals_ms.get(link, 0)
        for cut, links, most_ms, ramp_ms in self._lags:
            if now < cut.end and link in links:
                due = min(cut.end, now + min(most_ms, most_ms * (now - cut.begin) // ramp_ms))
                arrival = self._arrivals_ms[link] = max(arrival, due)
        return arrival - now if arrival >= now else None

    def _carry_out(self, process: Process, effect: GatewayEffect) -> None:
        if isinstance(effect, Deliver):
            for receiver in filter(None, map(self.taps.get, effect.connections)):
                self.after(1, partial(receiver, effect.message))
        elif isinstance(effect, CloseClient) and effect.connection in self.taps:
            self.after(1, partial(self.taps.pop(effect.connection), None))
        elif isinstance(effect, Answer):
            self._queries.pop(effect.request)(effect)
            return
        super()._carry_out(process, effect)


def _pairs_of(cut: Cut, *, one_way: bool) -> list[tuple[str, str]]:
    return [*product(cut.side, cut.other), *(() if one_way else product(cut.other, cut.side))]
