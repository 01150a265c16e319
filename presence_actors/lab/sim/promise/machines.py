"""Puts the nodes of a world on machines, and does with them what Ray and the supervisor do.

The first machine of a zone is its head. Ray gives up a machine that the head cannot reach, and
starts its nodes elsewhere, while the old ones keep serving. When the machine is back, those end,
the supervisor fetches their files, and the nodes move home one at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from presence_actors.core.effects import Answer, CloseClient, Deliver, GatewayEffect
from presence_actors.core.events import DiskRead, DrainCancelled, DrainRequested, MessagesReceived
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, RequestId, zone_of
from presence_actors.core.vocabulary import ServerMessage
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.cluster.network import Frame
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.plan import RunPlan
from presence_actors.lab.sim.promise.judge import Cut
from presence_actors.lab.sim.promise.plans import machines_of

__all__ = ["Machines"]

_ROUND_MS: Final = 500
#: How long Ray waits for a silent machine, and how long a machine takes to join again.
_GIVE_UP_MS: Final = (15_000, 30_000)
_REJOIN_MS: Final = (1_000, 8_000)
#: A link opens again up to this long after a cut.
_REDIAL_MS_MAX: Final = 2_000
_DRAIN_MS: Final = 2_000


class Machines(World):
    """A world in which each process has a place, and each machine a disk."""

    def __init__(self, plan: RunPlan, log: Callable[[str], None]) -> None:
        self.seed = plan.seed
        self._plan, self._log, self._ray = plan, log, Random(f"{plan.seed}/ray")
        self._all = machines_of(plan)
        #: The live incarnations of all seats, oldest first, and the machine of each that ever ran.
        self.running: list[Process] = []
        self._places: dict[NodeId, NodeName] = {}
        self._next_place: NodeName | None = None
        self._disks = {
            m: Disks(self.after, self._post, Random(f"{plan.seed}/{m}")) for m in self._all
        }
        #: {two machines that are cut apart: the number of their cuts}.
        self._apart: dict[tuple[str, str], int] = {}
        self._off: list[NodeName] = []
        #: The machines that Ray has given up, and those that an operator has removed as well.
        self._given_up: list[NodeName] = []
        self._removed: list[NodeName] = []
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
        #: Called after processes have ended.
        self.on_death: Callable[[], None] = lambda: None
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
        return self._places.setdefault(
            process.node, self._next_place or self.seats(process.name)[-1]
        )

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

    def begin_cut(self, cut: Cut) -> None:
        """Cut the links between two groups of machines."""
        for pair in _pairs_of(cut):
            self._apart[pair] = self._apart.get(pair, 0) + 1

    def end_cut(self, cut: Cut) -> int:
        """Let each link open again after a delay of its own. Return the longest possible delay."""

        def join(pair: tuple[str, str]) -> None:
            self._apart[pair] -= 1
            if not self._apart[pair]:
                del self._apart[pair]

        for pair in _pairs_of(cut):
            self.after(self._ray.randrange(_REDIAL_MS_MAX), partial(join, pair))
        self.after(_REDIAL_MS_MAX, lambda: self.relink(*self._all))
        return _REDIAL_MS_MAX

    def crash(self, worker: NodeName, span_ms: int) -> None:
        """Kill a node, which Ray may restart after `span_ms`."""
        self._crashed.append(worker)
        self._end(self.processes[worker].ticker.seats)
        self.after(span_ms, partial(self._crashed.remove, worker))

    def power_off(self, machine: NodeName) -> None:
        """Stop a machine, which closes none of its connections."""
        self._off.append(machine)
        for process in self._on(machine):
            process.clients.clear()
        self._end(self._on(machine))

    def power_on(self, machine: NodeName, *, may_remove: bool) -> None:
        """Start a machine again, or remove it if it has only the file of its own node."""
        is_first = not any(zone_of(one) == zone_of(machine) for one in self._removed)
        # The files of visitors may be the only other ones of a shard.
        if may_remove and is_first and len(self._disks[machine].files) == 1:
            self._log(f"! an operator removes {machine}")
            self._removed.append(machine)
        else:
            self._off.remove(machine)

    @property
    def is_whole(self) -> bool:
        """Whether all nodes run, and Ray has every machine that an operator has not removed."""
        rosters = self.supervisors.rosters.values()
        return (
            all(process.alive for process in self.processes.values())
            and all(len(roster.running) == self._plan.workers for roster in rosters)
            and not self._apart
            and all(one in self._removed for one in (*self._off, *self._given_up))
        )

    # Ray and the supervisor.

    def _round(self) -> None:
        for zone in self.zones:
            machines = machines_of(self._plan, zone)
            if machines[0] not in self._off:
                for machine in machines:
                    self._watch(machine)
                for worker in machines:
                    self._supervise(worker)
                self._move_home(zone)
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
            machine in self._removed
            and machine in self.supervisors.rosters[zone_of(machine)].running.values()
        ):
            self.remove_machine(machine)
        if self._is_usable(machine):
            self.clear_machine(machine)
            self._fetch_files(machine)

    def _supervise(self, worker: NodeName) -> None:
        process = self.processes[worker]
        place = self.place_of(process)
        if worker in self._crashed:
            return
        if place in self._given_up:
            usable = [*filter(self._is_usable, machines_of(self._plan, zone_of(worker)))]
            self._launch(worker, worker if worker in usable else self._ray.choice(usable))
        elif not process.alive and self._answers(place):
            self._launch(worker, place)

    def _launch(self, worker: NodeName, machine: NodeName) -> None:
        self._log(f"  {worker} starts on machine {machine}")
        for seat in self.seats(worker):
            self.supervisors.start(seat, machine)
        if (old := self.processes[worker]).alive:
            # Peers have one link for each name, which the successor takes.
            others = [one for one in self._all if one != self.place_of(old)]
            self.replaced.append((old, Cut([self.place_of(old)], others, self.elapsed_ms)))
        self._next_place = machine
        self._restart(worker, machine, first=False, is_news=True)

    def _fetch_files(self, machine: NodeName) -> None:
        files = self._disks[machine].files
        for worker, file in list(files.items()):
            owner = self.processes[worker]
            place = self.place_of(owner)
            if place == machine or not owner.alive or not self._is_usable(place):
                continue
            if self._fetched.get((machine, worker)) is owner:
                if not owner.worker.inspect(digests=False).handing_over:
                    del files[worker], self._fetched[machine, worker]
            elif self._disks[place].is_saving(owner):
                self._fetched[machine, worker] = owner
                self._post(owner, DiskRead(strays=file.read(), is_own_read=False))

    def _move_home(self, zone: str) -> None:
        """Drain a node that is away, and restart it at home with its file once all is well."""
        workers = [self.processes[name] for name in machines_of(self._plan, zone)]
        away = [w for w in workers if self.place_of(w) != w.name and self._is_usable(w.name)]
        worker, since_ms = self._moving.get(zone, (None, 0))
        if worker is not None and (worker not in away or not worker.alive):
            self.submit(self._moving.pop(zone)[0].ticker.seats[0], DrainCancelled())
        elif not away or self._fetched or not all(map(self._is_well, workers)):
            return
        elif worker is None:
            self._moving[zone] = away[0], self.elapsed_ms
            self.submit(away[0].ticker.seats[0], DrainRequested("moving", _DRAIN_MS))
        elif (
            self.elapsed_ms > since_ms + _DRAIN_MS
            and not worker.ticker.seats[0].gateway.inspect().sessions
        ):
            self._end(worker.ticker.seats)
            self.supervisors.note_ended([worker.ticker.seats[0].node])
            file = self._disks[self.place_of(worker)].files.pop(worker.name)
            self._disks[worker.name].files[worker.name] = file
            self._launch(worker.name, worker.name)

    def _is_well(self, worker: Process) -> bool:
        is_up = worker.alive and self._is_usable(self.place_of(worker))
        return is_up and worker.worker.inspect(digests=False).ready

    # The world, with places.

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

    def _end(self, processes: list[Process]) -> None:
        super()._end(processes)
        self.running = [one for one in self.running if one.alive]
        for old, cut in self.replaced:
            cut.end = cut.end if old.alive else min(cut.end, self.elapsed_ms)
        self.on_death()

    def _on(self, machine: NodeName) -> list[Process]:
        return [one for one in self.running if self.place_of(one) == machine]

    def _are_linked(self, one: str, other: str) -> bool:
        return not self._apart or (min(one, other), max(one, other)) not in self._apart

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
            if self._are_linked(here, self._places[receiver.node]):
                self._trace.note(self.elapsed_ms, to, frame.trace)
                self._post(receiver, MessagesReceived(sender.node, frame.read()))
                return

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


def _pairs_of(cut: Cut) -> list[tuple[str, str]]:
    return [(min(one, other), max(one, other)) for one in cut.side for other in cut.other]
