"""Plans a change of a running cluster: the next step from the actors that run to the wanted ones.

`next_step` keeps no state. It compares what the actors report with what is wanted, so a supervisor
that restarts, or gets another wish halfway, continues from wherever the cluster is.

Rules:

* Missing actors start first, so that they can take clients and shards.
* Gateways whose machines are about to end all drain at once, whatever else is wrong.
* Shards move next. While workers have to restart, every shard has at least two replicas.
* An actor is taken out of service only while all actors are healthy, and one at a time.
* Its gateway drains until it has no session. Its worker then rests until nothing depends on it.
* An actor that serves nobody, because it is broken or never became healthy, is replaced at once.

A rolling restart must go on if the supervisor crashes, but Ray restarts an actor from its original
arguments. So the command creates a new supervisor, with the wanted settings and release as its
arguments. A pure function compares these with what the actors report, and returns the next step.
Continuing, replacing and undoing a change are thus the same code.

Rejected designs: if the command took the steps, closing the terminal would interrupt them. A new
node cannot start beside the old one, because it needs the same port and file.

The price: during a rolling restart the zone has one process fewer.
"""

import enum
from collections.abc import Sequence

import msgspec

from presence_actors.core.ids import NodeName
from presence_actors.core.views import HttpSessionsView


class Actor(msgspec.Struct, frozen=True):
    """A process and its seats. Only the simulator has processes with one."""

    name: str
    worker: NodeName | None = None
    gateway: NodeName | None = None

    @property
    def seats(self) -> list[NodeName]:
        """The worker, the gateway, or both."""
        return [seat for seat in (self.worker, self.gateway) if seat is not None]


class Standing(enum.Enum):
    """Whether an actor may stay as it is, if it is still wanted."""

    CURRENT = enum.auto()
    #: It has another release or other settings than wanted, or runs on the wrong machine.
    OUTDATED = enum.auto()
    #: Its machine is about to end.
    ENDING = enum.auto()


class Health(enum.Enum):
    """Whether an actor answers and listens. One that is up can still have an ailment."""

    UP = enum.auto()
    #: It is up, but has had an ailment ever since this change started it. So it serves nobody.
    UNPROVEN = enum.auto()
    #: It is not up, but may still have clients.
    DOWN = enum.auto()
    #: It is not up, and serves nobody.
    BROKEN = enum.auto()


class Intake(enum.Enum):
    """Whether an actor's gateway accepts clients."""

    OPEN = enum.auto()
    #: It accepts none, though no change drains it: it is not ready, or an operator has drained it.
    CLOSED = enum.auto()
    #: A `Drain` has closed it, but proxies may still send it requests, which it answers with 503.
    DRAINING_UNNOTICED = enum.auto()
    #: A `Drain` has closed it, and no proxy needs it.
    DRAINING = enum.auto()


class Duty(enum.Enum):
    """How far an actor's worker is relieved, for a restart."""

    SERVING = enum.auto()
    RESTING = enum.auto()
    #: It rests, and has nothing that the other replicas lack.
    RELEASED = enum.auto()


class Running(msgspec.Struct, frozen=True):
    """The reported state of an existing actor."""

    actor: Actor
    standing: Standing = Standing.CURRENT
    health: Health = Health.UP
    intake: Intake = Intake.OPEN
    duty: Duty = Duty.SERVING
    #: Why it cannot be relied on, such as "a/w0 is not synced"; None if it is healthy.
    ailment: str | None = None
    #: The connections or the sessions of its gateway, whichever are more.
    clients: int = 0
    http_sessions: HttpSessionsView | None = None
    has_shards: bool = False

    @property
    def is_up(self) -> bool:
        """Whether it answers and listens."""
        return self.health in (Health.UP, Health.UNPROVEN)

    @property
    def serves_nobody(self) -> bool:
        """Whether stopping it loses nothing."""
        return self.health in (Health.UNPROVEN, Health.BROKEN)

    @property
    def is_draining(self) -> bool:
        """Whether a `Drain` keeps its gateway from accepting clients."""
        return self.intake in (Intake.DRAINING_UNNOTICED, Intake.DRAINING)

    @property
    def is_leaving(self) -> bool:
        """Whether a change has begun to take it out of service."""
        return self.is_draining or self.duty is not Duty.SERVING


class Placement(msgspec.Struct, frozen=True):
    """The workers that the shards are placed on, and the number of replicas of each shard."""

    workers: frozenset[NodeName]
    replicas: int


class Start(msgspec.Struct, frozen=True):
    """Create these actors."""

    actors: list[Actor]


class MoveShards(msgspec.Struct, frozen=True):
    """Change the placement. Until the shards have arrived, their workers report an ailment."""

    to: Placement


class Drain(msgspec.Struct, frozen=True):
    """Send the clients of the actor's gateway to the gateways `to`, in equal parts."""

    actor: Actor
    to: list[NodeName]


class Undrain(msgspec.Struct, frozen=True):
    """Let the actor's gateway accept clients again."""

    actor: Actor


class Rest(msgspec.Struct, frozen=True):
    """Have all gateways leave the actor's worker, and its peers expect its silence."""

    actor: Actor


class Stop(msgspec.Struct, frozen=True):
    """Have these actors save their records, and end them for good."""

    actors: list[Actor]


class Wait(msgspec.Struct, frozen=True):
    """Do nothing for now. A wait that `is_bounded` ends by itself, however long it takes."""

    reason: str
    is_bounded: bool = False


Step = Start | MoveShards | Drain | Undrain | Rest | Stop | Wait


def next_step(
    wanted: Sequence[Actor], replicas: int, running: Sequence[Running], placed: Placement
) -> Step | None:
    """Return what to do next, or None if the cluster is healthy and as wanted.

    Args:
        wanted: The wanted actors, in the order in which they restart.
        replicas: The wanted number of replicas.
        running: The actors that exist.
        placed: The current placement.
    """
    leaving = pending(wanted, running)
    if broken := [one.actor for one in leaving if one.serves_nobody]:
        return Stop(broken)
    existing = {one.actor for one in running}
    if missing := [actor for actor in wanted if actor not in existing]:
        return Start(missing)
    if kept := [one for one in running if one.is_draining and one not in leaving]:
        return Undrain(kept[0].actor)
    staying = [one for one in running if one.standing is not Standing.ENDING]
    for one in running:
        is_ending = one.standing is Standing.ENDING
        if is_ending and one.intake is Intake.OPEN and (to := _receivers(one, wanted, staying)):
            return Drain(one.actor, to)
    target = _placement(wanted, replicas, running)
    up = {one.actor.worker for one in running if one.is_up}
    if target != placed and up.issuperset(target.workers):
        return MoveShards(target)
    if ailing := [one for one in running if one.ailment is not None]:
        # An actor that is not up is the cause of the others' ailments.
        return Wait(str(min(ailing, key=lambda one: one.is_up).ailment))
    steps = [_take_out(one, wanted, running, placed) for one in _in_turn(wanted, leaving)]
    possible = (step for step in steps if not isinstance(step, Wait) or step.is_bounded)
    return next(possible, steps[0] if steps else None)


def pending(wanted: Sequence[Actor], running: Sequence[Running]) -> list[Running]:
    """Return the actors that have yet to be replaced or removed."""
    return [
        one for one in running if one.standing is not Standing.CURRENT or one.actor not in wanted
    ]


def _placement(wanted: Sequence[Actor], replicas: int, running: Sequence[Running]) -> Placement:
    """Return the wanted placement, with a second replica until its workers have restarted."""
    workers = [actor.worker for actor in wanted if actor.worker is not None]
    present = {one.actor.worker: one for one in running if one.actor.worker is not None}
    leaving = pending(wanted, running)
    if any(present[name] in leaving for name in workers if name in present):
        if len(workers) == 1:
            workers += [name for name in present if name not in workers][:1]
        replicas = max(replicas, min(len(workers), 2))
    return Placement(frozenset(workers), replicas)


def _in_turn(wanted: Sequence[Actor], leaving: Sequence[Running]) -> list[Running]:
    """Sort the actors that are to stop.

    One that has begun comes first. Gateways that go for good come last, since they can take the
    clients of the others until then.
    """
    return sorted(
        leaving,
        key=lambda one: (
            not one.is_leaving,
            one.actor.gateway is not None and one.actor not in wanted,
        ),
    )


def _take_out(
    one: Running, wanted: Sequence[Actor], running: Sequence[Running], placed: Placement
) -> Step:
    """Return the next step towards stopping an actor."""
    actor = one.actor
    if one.has_shards and (placed.replicas == 1 or actor not in wanted):
        return Wait(f"the shards of {actor.worker} have no other place")
    if actor.gateway is not None and not one.is_draining:
        to = _receivers(one, wanted, running)
        alone = Wait(f"no gateway other than {actor.gateway} accepts clients")
        return Drain(actor, to) if to else alone
    if one.clients:
        http = one.http_sessions
        left = http if http and http.count == one.clients else f"{one.clients} sessions"
        return Wait(f"{actor.gateway} still has {left}", is_bounded=True)
    if one.has_shards and one.duty is not Duty.RELEASED:
        return Rest(actor)
    if one.intake is Intake.DRAINING_UNNOTICED:
        return Wait(f"proxies may still use {actor.gateway}", is_bounded=True)
    return Stop([actor])


def _receivers(
    source: Running, wanted: Sequence[Actor], running: Sequence[Running]
) -> list[NodeName]:
    """Return the gateways that are to take the clients of `source`.

    Gateways that will not drain later are preferred, so that no client moves more than twice. Of
    those, the ones with less than an equal share are chosen.
    """
    leaving = pending(wanted, running)
    others = [
        one for one in running if one.actor.gateway and one.intake is Intake.OPEN and one != source
    ]
    chosen = [one for one in others if one not in leaving] or others
    total = source.clients + sum(one.clients for one in chosen)
    chosen = [one for one in chosen if one.clients * len(chosen) < total] or chosen
    return [one.actor.gateway for one in chosen if one.actor.gateway is not None]
