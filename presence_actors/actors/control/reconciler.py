"""Feeds the planner of changes (`core.rollout`) with the actors' reports, and records its progress.

This module does no I/O. The progress is kept in the directory, where a later supervisor finds it.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from presence_actors.actors.control.spreading import (
    Move,
    is_lost_to_most,
    next_move,
    sound_machines,
    urgent_moves,
)
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import (
    Change,
    Description,
    Inspection,
    LeaseAnswer,
    Machine,
    Seat,
)
from presence_actors.actors.settings import Settings
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant, Now
from presence_actors.core.messages import Layout
from presence_actors.core.rollout import (
    Actor,
    Drain,
    Duty,
    Health,
    Intake,
    MoveShards,
    Placement,
    Rest,
    Running,
    Standing,
    Start,
    Step,
    Stop,
    Undrain,
    Wait,
    next_step,
    pending,
)
from presence_actors.core.shared.placement import Wish, awaited, is_free_to_restart, is_free_to_stop
from presence_actors.core.views import GatewayView

#: Distinguishes the drains of a change from an operator's.
DRAIN_REASON: Final = "this gateway is being replaced"
#: An actor that is silent for this long is stopped without a drain, if it has to go.
BROKEN_AFTER_MS: Final = 60_000
#: A change counts as halted after an actor has failed to start for this long, or after this long
#: without progress. A port may stay in use for a moment after the previous process has exited.
START_ERROR_MS: Final = 5_000
STALL_MS: Final = 90_000
#: The time over which a gateway drains before it moves to another machine.
_MOVE_SPREAD_MS: Final = 2_000
#: The time that a proxy has to find a machine unready: two checks, at the shortest period of AWS.
_NOTICED_MS: Final = 10_000


class Removal(NamedTuple):
    """Takes a worker's files from one machine to another."""

    route: tuple[str, str]
    #: On a machine that is given up, all files go, except those of the workers that still run.
    except_of: list[NodeName] | None


class Reconciler:
    """Decides the next step from the running cluster to the wanted one.

    Args:
        settings: The wanted settings.
        supervision: Has the actors' descriptions and the directory.
        is_ordered: Whether a command has just ordered a change.
    """

    def __init__(self, settings: Settings, supervision: Supervision, *, is_ordered: bool) -> None:
        self._settings = settings
        self._supervision = supervision
        self._wanted = [_actor(name, seats) for name, seats in supervision.wanted.items()]
        #: Cleared once the cluster is as wanted.
        self._is_ordered = is_ordered
        #: An actor that is to run on another machine. Cleared when the actor stops.
        self._move: Move | None = None
        #: Ray's latest list of machines.
        self._live: Mapping[str, Machine] = {}
        self._drained: set[str] = set()
        #: {actor whose gateway drains: since when}.
        self._draining: dict[str, Instant] = {}
        #: {seat: the machine that its next actor starts on}.
        self._machines: dict[NodeName, str] = {}
        #: {text of a step since the last one that acted: when it first appeared}.
        self._steps: dict[str, Instant] = {}

    @property
    def is_changing(self) -> bool:
        """Whether the cluster may differ from the wanted one, so that `plan` has work."""
        if self._is_ordered or self._move or self._supervision.change or self._ending():
            return True
        return self._supervision.actors != self._supervision.wanted or any(
            one.generation != self._settings.generation for one in self._supervision.describe()
        )

    @property
    def spread_ms(self) -> int:
        """The time over which a gateway's clients are to move."""
        return _MOVE_SPREAD_MS if self._move or self._ending() else self._settings.order.over_ms

    def _ending(self) -> list[str]:
        """Return the actors on machines that Ray drains, unless they have nowhere to go."""
        drained = {at for at, one in self._live.items() if one.ends_at is not None}
        if not (drained and any(one.is_usable for one in self._live.values())):
            return []
        return [one.actor for one in self._supervision.describe() if one.host in drained]

    def note_machines(self, machines: Mapping[str, Machine], *, may_move: bool = True) -> None:
        """Plan to move an actor if it is on an unwanted machine, or on a crowded one."""
        self._live = machines
        self._supervision.avoided = {
            at: one.hindrance for at, one in machines.items() if one.hindrance
        }
        usable = [address for address, one in machines.items() if one.is_usable]
        self._drained |= {at for at, one in machines.items() if one.ends_at is not None}
        self._drained -= {*usable}
        # Shards that moved now would hold up the nodes that have yet to leave.
        self._supervision.drained = () if self._ending() else self._drained
        if self._move is not None and self._move.machine not in usable:
            self._move = None
        if may_move and not self.is_changing and self._supervision.is_settled():
            described, homes = self._supervision.describe(), self._layout.hosts
            unwanted = [address for address, one in machines.items() if not one.is_wanted]
            self._move = next_move(described, usable, homes, unwanted)

    def take_urgent_moves(self, now: Now) -> list[Move]:
        """Return the actors to stop and start again at once, and remember where they start."""
        supervision = self._supervision
        moves = urgent_moves(
            supervision.describe(), self._live, silent=supervision.silent, wall=now.wall
        )
        for move in moves:
            self._bind(move.actor, move.machine)
            self._move = None
        return moves

    def machine_for(self, seat: Seat) -> str | None:
        """Return where a seat's actor should start: where it ran, since its file is there."""
        name, directory = seat.node_name, self._supervision.directory
        chosen = self._machines.get(name) or directory.destinations.get(name)
        return chosen or directory.machine_of(name) or self._layout.hosts.get(name)

    def plan_removal(self, actor: str) -> Removal | None:
        """Return how an actor that stops takes its files to another machine, if it does."""
        supervision, live = self._supervision, self._live
        described, seats = supervision.describe(), supervision.actors[actor]
        source = next((one.host for one in described if one.actor == actor), None)
        target = self.machine_for(seats[0])
        if target and target in live and not live[target].is_wanted:
            others = sound_machines(described, live, supervision.silent)
            target = min(others, key=self._load(seats[0]).__getitem__, default=None)
        if not (source and target) or target == source:
            return None
        self._bind(actor, target)
        supervision.note_destination(seats, target)
        if source not in live or live[source].is_wanted:
            return Removal((source, target), None)
        there = (one for one in described if one.host == source and one.actor != actor)
        return Removal(
            (source, target), [o.name for o in there if o.actor not in supervision.silent]
        )

    def lost_machine(self, actor: str, machines: Mapping[str, Machine]) -> str | None:
        """Return the machine on which an actor may still be running, if Ray has given that up."""
        supervision = self._supervision
        machine = supervision.directory.machine_of(supervision.actors[actor][-1].node_name)
        return None if machine in machines else machine

    def place(
        self, actor: str, machines: Mapping[str, Machine], answers: Sequence[LeaseAnswer]
    ) -> str | None:
        """Return the machine on which to create an actor that Ray lacks, or None if it must wait.

        Args:
            actor: Its name.
            machines: The live machines, as Ray has just listed them.
            answers: The workers' testimony, if the actor has a `lost_machine`.
        """
        supervision, seat = self._supervision, self._supervision.actors[actor][0]
        usable = [address for address, one in machines.items() if one.is_usable]
        lost = self.lost_machine(actor, machines)
        if not usable or (
            lost and not is_lost_to_most(lost, usable, supervision.directory, answers)
        ):
            return None
        home = self._layout.hosts.get(Seat(seat.zone, "worker", seat.index).node_name)
        if (last := self.machine_for(seat)) is None and not supervision.directory.workers:
            # Round-robin, so that two replicas rarely share a machine, and each finds its file.
            machine = usable[seat.index % len(usable)]
        else:
            sound = sound_machines(supervision.describe(), machines, supervision.silent) or usable
            known = (at for at in (last, home) if at and at in machines and machines[at].is_wanted)
            machine = next(known, min(sound, key=self._load(seat).__getitem__))
        if machine not in usable:
            return None  # It has just returned, and is being checked.
        self._bind(actor, machine)
        return machine

    def _load(self, seat: Seat) -> Counter[str | None]:
        """Return how many actors of a seat's kind each machine has, or is about to get."""
        firsts = (seats[0] for seats in self._supervision.actors.values())
        return Counter(self.machine_for(one) for one in firsts if one.role == seat.role)

    def _bind(self, actor: str, machine: str) -> None:
        self._machines |= {seat.node_name: machine for seat in self._supervision.actors[actor]}

    def plan(self, gateways: Sequence[Inspection], now: Instant) -> Step | None:
        """Return the next step for the supervisor, and update the wish and the directory's change.

        Args:
            gateways: The inspections of the gateways that have answered.
            now: The current time.
        """
        supervision, config = self._supervision, self._settings.config
        inspections = {one.description.name: one for one in gateways}
        running = [self._report(name, inspections, now) for name in supervision.actors]
        wish = supervision.wish
        placed = Placement(frozenset(wish.workers), wish.replicas)
        step = next_step(self._wanted, config.replicas, running, placed)
        if step is None:
            self._is_ordered, self._move, self._steps = False, None, {}
            supervision.set_plan(None, wish._replace(resting=()))
            return None
        change = self._change(step, running, now)
        if isinstance(step, MoveShards):
            wish = Wish(sorted(step.to.workers), step.to.replicas, config.shards)
        supervision.set_plan(change, wish._replace(resting=self._resting(step, running)))
        if isinstance(step, Stop):
            self._remember_machines(step.actors)
        return step

    def _report(self, name: str, inspections: dict[NodeName, Inspection], now: Instant) -> Running:
        supervision = self._supervision
        actor = _actor(name, supervision.actors[name])
        described = [one for one in supervision.describe() if one.name in actor.seats]
        inspection = inspections.get(actor.gateway or NodeName(""))
        view = inspection.view if inspection and isinstance(inspection.view, GatewayView) else None
        failure = self._failure(actor, described, view, now)
        ailment = failure or self._ailment(actor, inspection)
        health = self._health(name, described, now, is_up=failure is None, ails=ailment is not None)
        layout, progress, worker = self._layout, supervision.progress(), actor.worker
        return Running(
            actor,
            standing=self._standing(name, described, health),
            health=health,
            intake=self._intake(name, view, inspections, now),
            duty=self._duty(worker),
            ailment=ailment,
            clients=0 if view is None else max(view.connections, view.sessions - view.kept),
            http_sessions=inspection.http_sessions if inspection else None,
            has_shards=worker is not None and not is_free_to_stop(worker, layout, progress),
        )

    def _health(
        self, actor: str, described: list[Description], now: Instant, *, is_up: bool, ails: bool
    ) -> Health:
        if ails and actor in self._starting:
            return Health.UNPROVEN if is_up else Health.BROKEN
        if is_up:
            return Health.UP
        silent_ms = self._supervision.silent_ms(actor, now) or 0
        if silent_ms >= BROKEN_AFTER_MS or any(seat.trouble for seat in described):
            return Health.BROKEN
        return Health.DOWN

    def _standing(self, actor: str, described: list[Description], health: Health) -> Standing:
        if actor in self._ending():
            return Standing.ENDING
        if self._move is not None and self._move.actor == actor:
            return Standing.OUTDATED
        if any(seat.generation != self._settings.generation for seat in described):
            return Standing.OUTDATED
        # An actor that an earlier supervisor has created may fail before it can report anything.
        if health is Health.BROKEN and not described and actor in self._supervision.adopted:
            return Standing.OUTDATED
        return Standing.CURRENT

    def _duty(self, worker: NodeName | None) -> Duty:
        if worker is None or worker not in self._layout.resting:
            return Duty.SERVING
        progress, shards = self._supervision.progress(), self._settings.config.shards
        is_released = is_free_to_restart(worker, self._layout, progress, shards=shards)
        return Duty.RELEASED if is_released else Duty.RESTING

    def _intake(
        self,
        actor: str,
        view: GatewayView | None,
        gateways: dict[NodeName, Inspection],
        now: Instant,
    ) -> Intake:
        if view is not None and view.draining == DRAIN_REASON:
            keeps_port = self._keeps_port(actor, gateways, now)
            return Intake.DRAINING_UNNOTICED if keeps_port else Intake.DRAINING
        self._draining.pop(actor, None)
        is_open = view is not None and view.draining is None and view.ready
        return Intake.OPEN if is_open else Intake.CLOSED

    def _keeps_port(self, actor: str, gateways: dict[NodeName, Inspection], now: Instant) -> bool:
        """Return whether a draining gateway is its machine's last, and proxies may not know yet."""
        since = self._draining.setdefault(actor, now)
        if not self._settings.config.pool_port or now >= since + _NOTICED_MS:
            return False
        hosts = {
            one.description.host for one in gateways.values() if one.description.actor == actor
        }
        views = (one.view for one in gateways.values() if one.description.host in hosts)
        return not any(isinstance(one, GatewayView) and one.draining is None for one in views)

    def _failure(
        self, actor: Actor, described: list[Description], view: GatewayView | None, now: Instant
    ) -> str | None:
        """Return why an actor is not up, or None."""
        for one in described:
            if one.trouble:
                return f"{one.name} cannot start: {one.trouble}"
        is_silent = self._supervision.silent_ms(actor.name, now) is not None
        if is_silent or not described or (actor.gateway and view is None):
            is_new = actor.name in self._starting
            return f"{actor.name} {'is starting' if is_new else 'does not answer'}"
        listens = (one.link_address and (one.role == "worker" or one.url) for one in described)
        return None if all(listens) else f"{actor.name} is starting"

    def _ailment(self, actor: Actor, gateway: Inspection | None) -> str | None:
        """Return what an actor that is up has yet to do, or None."""
        supervision = self._supervision
        if gateway is not None and isinstance(gateway.view, GatewayView):
            linked = {*actor.seats, *(link.name for link in gateway.links if link.open)}
            for one in supervision.describe():
                if one.role == "worker" and one.name not in linked:
                    why = [
                        f" ({link.trouble})"
                        for link in gateway.links
                        if link.name == one.name and link.trouble
                    ]
                    return f"{actor.gateway} has no link to {one.name}{''.join(why[:1])}"
            if not all(one.attached and one.ready for one in gateway.view.attachments):
                return f"{actor.gateway} lacks a synced replica"
        tasks = awaited(self._layout, supervision.wish, supervision.progress())
        # A machine that returns brings a file. A rest would hold up the blocks in it.
        if self._move is not None and not self._layout.resting:
            busy = [name for name, one in supervision.progress().items() if one.is_clearing]
            tasks = dict.fromkeys(busy, "hands over records") | tasks
        return f"{actor.worker} {tasks[actor.worker]}" if actor.worker in tasks else None

    @property
    def _layout(self) -> Layout:
        return self._supervision.directory.layout or Layout({}, self._settings.config.replicas)

    @property
    def _starting(self) -> tuple[str, ...]:
        change = self._supervision.change
        return () if change is None else change.starting

    def _change(self, step: Step, running: list[Running], now: Instant) -> Change:
        text, before = _text_of(step), self._supervision.change
        if isinstance(step, Start | Drain | Stop) and text not in self._steps:
            self._steps = {}
        since = self._steps.setdefault(text, now)
        is_bounded = isinstance(step, Wait) and step.is_bounded
        if is_bounded:
            self._steps = {}
        is_failing = any(
            one.trouble and one.trouble in text for one in self._supervision.describe()
        )
        is_halted = (is_failing and now - since >= START_ERROR_MS) or (
            now - max(self._steps.values(), default=now) >= STALL_MS
        )
        # A new supervisor also starts the actors of lost machines. The status must not excuse them.
        missing = step.actors if isinstance(step, Start) else ()
        started = [actor.name for actor in missing if not self._is_lost(actor)]
        ailing = {one.actor.name for one in running if one.ailment is not None}
        return Change(
            step=text,
            action=(before.action if before else "") if isinstance(step, Wait) else text,
            pending=tuple(one.actor.name for one in pending(self._wanted, running)),
            starting=(*(name for name in self._starting if name in ailing), *started),
            leaving=tuple(one.actor.name for one in running if one.is_leaving),
            is_halted=is_halted,
        )

    def _is_lost(self, actor: Actor) -> bool:
        machine = self._supervision.directory.machine_of(actor.seats[-1])
        return machine is not None and machine not in self._live

    def _resting(self, step: Step, running: list[Running]) -> tuple[NodeName, ...]:
        """Return the workers that are about to restart, or have yet to sync after a restart."""
        leaving = pending(self._wanted, running)
        settled = {
            one.actor.worker
            for one in running
            if one not in leaving and (one.ailment is None or one.actor.name not in self._starting)
        }
        # A new rest ends one of an earlier wish. Otherwise no replica might be left to take over.
        resting = set() if isinstance(step, Rest) else {*self._supervision.wish.resting} - settled
        if isinstance(step, Rest | Stop):
            actors = [step.actor] if isinstance(step, Rest) else step.actors
            resting |= {actor.worker for actor in actors if actor.worker is not None}
        return tuple(actor.worker for actor in self._wanted if actor.worker in resting)

    def _remember_machines(self, stopping: list[Actor]) -> None:
        hosts = {one.name: one.host for one in self._supervision.describe() if one.host}
        for actor in stopping:
            self._machines |= {seat: hosts[seat] for seat in actor.seats if seat in hosts}
            if self._move is not None and self._move.actor == actor.name:
                self._machines |= dict.fromkeys(actor.seats, self._move.machine)
                self._move = None


def _actor(name: str, seats: Sequence[Seat]) -> Actor:
    return Actor(name, **{seat.role: seat.node_name for seat in seats})


def _text_of(step: Step) -> str:
    match step:
        case Start(actors) | Stop(actors):
            verb = "starting" if isinstance(step, Start) else "stopping"
            return f"{verb} {', '.join(actor.name for actor in actors)}"
        case MoveShards():
            return "moving shards"
        case Drain(actor):
            return f"draining {actor.gateway}"
        case Undrain(actor):
            return f"ending the drain of {actor.gateway}"
        case Rest(actor):
            return f"relieving {actor.worker}"
        case Wait(reason):
            return reason
