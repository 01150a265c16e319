"""Simulates the supervisors, which publish the directory, and scale and restart their zones.

A rollout uses the real planners, `core.rollout` and `core.shared.placement`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import count
from random import Random
from typing import Final, Protocol

from msgspec.structs import replace

from presence_actors.config import ClusterConfig
from presence_actors.core import rollout
from presence_actors.core.events import (
    ClusterChanged,
    DrainCancelled,
    DrainRequested,
    FlushRequested,
    GatewayEvent,
    WorkerEvent,
)
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeId, NodeName, ZoneId, zone_of
from presence_actors.core.messages import Layout, Roster, Worker, ZoneReport
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.rollout import Actor, Placement, Running
from presence_actors.core.shared import placement
from presence_actors.core.shared.placement import Progress, Wish, dealt
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.cluster.process import Process

__all__ = ["Rollout", "Supervisors"]


class Supervisors:
    """Stands in for the supervisors of all zones.

    Args:
        machines: {process that runs from the start: its machine}.
        config: The size at the start.
        deals: Whether shards are dealt evenly, or only hashed as in release 0.1.0.
    """

    def __init__(
        self, machines: Mapping[NodeName, str], config: ClusterConfig, *, deals: bool
    ) -> None:
        self._config, self.deals = config, deals
        #: {process that has ever run: its machine}.
        self._machines = dict(machines)
        #: {worker: its previous incarnation's reports on other zones}.
        self.reports: dict[NodeName, list[ZoneReport]] = {}
        self.retired: list[ZoneId] = []
        #: Each zone's layout. Only a `Rollout` changes it.
        self.layouts: dict[ZoneId, Layout] = {}
        #: The processes that a rollout has taken out of the directory.
        self.removed: set[NodeName] = set()
        self.rosters: dict[ZoneId, Roster] = {}
        #: If not, no gateway ever stops behind a partition, as in a zone of two machines.
        self.grants_leases = True
        self._versions = count(1)

    def machine_of(self, name: NodeName) -> str:
        """Return the machine on which a process last ran."""
        return self._machines[name]

    def has_run(self, name: NodeName) -> bool:
        """Return whether the process has ever run."""
        return name in self._machines

    def start(self, name: NodeName, machine: str) -> None:
        """Place a process on a machine."""
        self._machines[name] = machine

    def note_started(self, gateway: NodeId, machine: str) -> None:
        """Put a gateway on its zone's roster."""
        zone = zone_of(gateway)
        self.rosters[zone] = self.rosters.get(zone, Roster()).started(gateway, machine)

    def note_elsewhere(self, node: NodeId) -> None:
        """Record that an incarnation does not share a machine with its successor."""
        roster = self.rosters[zone_of(node)]
        if node in roster.running:
            self.rosters[zone_of(node)] = replace(roster, running={**roster.running, node: ""})

    def note_ended(self, gateways: Iterable[NodeId]) -> None:
        """Record evidence that these gateways have ended."""
        for gateway in gateways:
            self.rosters[zone_of(gateway)] = self.rosters[zone_of(gateway)].without([gateway])

    def directory(
        self, zone: ZoneId, names: Iterable[NodeName], url_of: Callable[[NodeName], str]
    ) -> ClusterChanged:
        """Return the directory update for a process of a zone.

        Args:
            zone: The zone.
            names: All configured processes of all zones, started or not.
            url_of: Returns the URL of a gateway.
        """
        in_zone = [
            name for name in sorted(names) if zone_of(name) == zone and name not in self.removed
        ]
        workers = [name for name in in_zone if "/w" in name]
        if zone not in self.layouts:
            hosts = {name: self._machines.get(name, "") for name in workers}
            first = Layout(hosts, self._config.replicas)
            self.layouts[zone] = dealt(first, shards=self._config.shards) if self.deals else first
        layout = self.layouts[zone]
        # As on Ray, a late worker has no host until the layout changes, and so knows to catch up.
        hosts = layout.hosts | {
            n: at for n, at in self._machines.items() if layout.hosts.get(n, at)
        }
        return ClusterChanged(
            workers=[
                Worker(name, hosts.get(name, ""), (name, 1) if self.has_run(name) else None)
                for name in workers
            ],
            gateways={name: url_of(name) for name in in_zone if "/g" in name},
            version=next(self._versions),
            retired=list(self.retired),
            reports=[report for name in in_zone for report in self.reports.get(name, [])],
            layout=layout,
            roster=self.rosters.get(zone, Roster()),
        )


_ROUND_MS: Final = 500
_DELIVERY_MS_MAX: Final = 100
#: The time that a process gets to save its changes before it is stopped.
_FLUSH_MS: Final = 100
_DRAIN: Final = "this gateway is about to stop"


class _World(Protocol):
    """The part of `World` that a rollout uses."""

    config: ClusterConfig
    processes: dict[NodeName, Process]
    disks: Disks
    supervisors: Supervisors

    @property
    def elapsed_ms(self) -> int: ...
    def after(self, span_ms: int, action: Callable[[], None]) -> None: ...
    def start(self, name: NodeName) -> None: ...
    def kill(self, name: NodeName, *, restart_after_ms: int | None) -> None: ...
    def answers_supervisor(self, process: Process) -> bool: ...
    def url_of(self, name: NodeName) -> str: ...
    def directory(self, zone: ZoneId) -> ClusterChanged: ...
    def tell(self, name: NodeName, event: GatewayEvent | WorkerEvent) -> None: ...


class Rollout:
    """Brings one zone to the wanted size and release, and keeps its replicas spread.

    The supervisor runs beside the zone's first worker. It neither hears nor informs a process that
    is paused or partitioned from that worker, and its directory reaches each process at another
    time.

    A start may take longer than `unreachable_after_ms`.
    """

    def __init__(self, world: _World, zone: ZoneId, random: Random) -> None:
        self._world, self._zone, self._random = world, zone, random
        config, self._supervisors = world.config, world.supervisors
        self._workers, self._gateways = config.workers, config.gateways
        self._replicas = config.replicas
        #: The actors that exist, including those that are down or still starting.
        self._actors = self._wanted()
        self._outdated: list[Actor] = []
        self.layout = self._supervisors.layouts[zone]
        self._wish = Wish([*self.layout.hosts], config.replicas, config.shards)
        #: {actor: when it last answered}.
        self._answered_ms: dict[Actor, int] = {}
        #: The seats that have the current directory.
        self._informed: set[NodeName] = set()
        #: The incarnations that were stopped on purpose.
        self.stopped: set[NodeId] = set()
        #: The step of the last round; None if the zone was as wanted.
        self.step: rollout.Step | None = None
        world.after(0, self._round)

    def scale(self, *, workers: int = 0, gateways: int = 0, replicas: int = 0) -> None:
        """Change the wanted size. With nodes, `workers` is their number. Zero keeps a number."""
        self._workers = workers or self._workers
        self._gateways = self._workers if self._world.config.nodes else gateways or self._gateways
        self._replicas = min(replicas or self._replicas, self._workers)
        self.step = rollout.Wait("the wish is new")

    def restart(self) -> None:
        """Have every actor that exists replaced."""
        self._outdated, self.step = self._actors.copy(), rollout.Wait("the wish is new")

    @property
    def _is_over(self) -> bool:
        """Whether the world has replaced the cluster."""
        return self._world.supervisors is not self._supervisors

    def _wanted(self) -> list[Actor]:
        workers = [NodeName(f"{self._zone}/w{index}") for index in range(self._workers)]
        gateways = [NodeName(f"{self._zone}/g{index}") for index in range(self._gateways)]
        if self._world.config.nodes:
            return [Actor(one, one, other) for one, other in zip(workers, gateways, strict=True)]
        return [Actor(one, one) for one in workers] + [Actor(one, None, one) for one in gateways]

    def _round(self) -> None:
        if self._is_over:
            return
        world, wanted = self._world, self._wanted()
        answering = [actor for actor in self._actors if self._answers(actor.seats[0])]
        self._answered_ms.update(dict.fromkeys(answering, world.elapsed_ms))
        progress = {
            actor.worker: report
            for actor in answering
            if actor.worker is not None and (report := self._progress_of(actor.worker)) is not None
        }
        resting = [
            actor.worker
            for actor in self._actors
            if actor.worker in self._wish.resting and self._still_rests(actor, progress)
        ]
        self._wish = self._wish._replace(resting=tuple(filter(None, resting)))
        running = [self._running(one, progress, is_up=one in answering) for one in self._actors]
        placed = Placement(frozenset(self._wish.workers), self._wish.replicas)
        self.step = rollout.next_step(wanted, self._replicas, running, placed)
        self._carry_out(self.step)
        layout = placement.next_layout(
            self.layout,
            self._wish,
            hosts={name: self._supervisors.machine_of(name) for name in progress},
            progress=progress,
            lost=[seat for actor in self._actors if self._is_lost(actor) for seat in actor.seats],
            may_deal=self._supervisors.deals,
        )
        if self._supervisors.layouts.get(self._zone) != layout:
            self.layout = self._supervisors.layouts[self._zone] = layout
            self._informed.clear()
        for seat in [seat for actor in answering for seat in actor.seats]:
            if seat not in self._informed:
                self._informed.add(seat)
                world.after(self._random.randint(1, _DELIVERY_MS_MAX), partial(self._inform, seat))
        world.after(_ROUND_MS, self._round)

    def _inform(self, seat: NodeName) -> None:
        self._world.tell(seat, self._world.directory(self._zone))

    # What the supervisor knows.

    def _answers(self, seat: NodeName) -> bool:
        process = self._world.processes.get(seat)
        return process is not None and self._world.answers_supervisor(process)

    def _progress_of(self, name: NodeName) -> Progress | None:
        machine = self._world.processes[name].machine
        return machine.progress() if isinstance(machine, WorkerMachine) else None

    def _still_rests(self, actor: Actor, progress: dict[NodeName, Progress]) -> bool:
        report = progress.get(actor.seats[0])
        return actor in self._outdated or report is None or bool(report.syncing)

    def _is_lost(self, actor: Actor) -> bool:
        """Return whether an unwanted actor has been silent for too long to wait for it."""
        now_ms, limit_ms = self._world.elapsed_ms, self._world.config.knobs.unreachable_ms_max // 2
        is_silent = now_ms - self._answered_ms.setdefault(actor, now_ms) >= limit_ms
        return is_silent and actor not in self._wanted()

    def _running(self, actor: Actor, progress: dict[NodeName, Progress], *, is_up: bool) -> Running:
        worker, layout = actor.worker, self.layout
        gateway = self._world.processes[actor.seats[-1]].machine if is_up else None
        view = gateway.inspect() if isinstance(gateway, GatewayMachine) else None
        task = (
            None if worker is None else placement.awaited(layout, self._wish, progress).get(worker)
        )
        if view is not None and not view.is_whole and view.draining is None:
            task = "is not ready"
        task = task if is_up else "does not answer"
        return Running(
            actor,
            is_outdated=actor in self._outdated,
            is_up=is_up,
            ailment=task and f"{actor.name} {task}",
            is_broken=self._is_lost(actor) and worker not in placement.workers_of(layout),
            accepts=view is not None and view.draining is None,
            is_draining=view is not None and view.draining == _DRAIN,
            clients=0 if view is None else max(view.connections, view.sessions),
            has_shards=worker is not None
            and not placement.is_free_to_stop(worker, layout, progress),
            is_resting=worker in self._wish.resting,
            is_released=worker is not None
            and placement.is_free_to_restart(worker, layout, progress, shards=self._wish.shards),
        )

    # What it does.

    def _carry_out(self, step: rollout.Step | None) -> None:
        world, knobs = self._world, self._world.config.knobs
        match step:
            case rollout.Start(actors=actors):
                self._actors += actors
                for actor in actors:
                    # A start may take longer than peers wait for a silent replica.
                    start_ms = self._random.randint(_FLUSH_MS, 3 * knobs.unreachable_after_ms)
                    world.after(start_ms, partial(self._start, actor))
            case rollout.MoveShards(to=to):
                self._wish = self._wish._replace(workers=sorted(to.workers), replicas=to.replicas)
            case rollout.Drain(actor=actor, to=gateways):
                urls = [*map(world.url_of, gateways)]
                world.tell(actor.seats[-1], DrainRequested(_DRAIN, knobs.reconnect_jitter_ms, urls))
            case rollout.Undrain(actor=actor):
                world.tell(actor.seats[-1], DrainCancelled())
            case rollout.Rest(actor=actor):
                self._wish = self._wish._replace(resting=(actor.seats[0],))
            case rollout.Stop(actors=actors):
                for actor in actors:
                    self._stop(actor)
            case _:
                pass

    def _start(self, actor: Actor) -> None:
        if actor in self._actors and not self._is_over:
            self._supervisors.removed.difference_update(actor.seats)
            self._world.start(actor.seats[0])
            self._informed.clear()

    def _stop(self, actor: Actor) -> None:
        world = self._world
        self._outdated = [one for one in self._outdated if one != actor]
        self._answered_ms.pop(actor, None)
        self.stopped.update(world.processes[s].node for s in actor.seats if s in world.processes)
        if actor.gateway is not None and actor.gateway in world.processes:
            self._supervisors.note_ended([world.processes[actor.gateway].node])
            self._informed.clear()
        if actor in self._wanted():
            self._carry_out(rollout.Start([actor]))
        self._actors.remove(actor)
        if actor.seats[0] in world.processes:
            if actor.worker is not None:
                world.tell(actor.worker, FlushRequested())
            world.after(_FLUSH_MS - 1, partial(self._end, actor))

    def _end(self, actor: Actor) -> None:
        world = self._world
        world.disks.close(world.processes[actor.seats[0]])
        world.kill(actor.seats[0], restart_after_ms=None)
        if actor not in self._actors:
            self._supervisors.removed.update(actor.seats)
            self._informed.clear()
