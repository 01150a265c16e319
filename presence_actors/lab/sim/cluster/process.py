"""Models the incarnations of simulated processes: their clocks, seats and ticks, and zombies."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from crdt import KeyHasher
from presence_actors.config import ClusterConfig
from presence_actors.core.events import GatewayEvent, WorkerEvent
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, is_worker, name_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.ticks import TickSchedule
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.plan import node_seats

#: Initial values of the monotonic clock and the wall clock (an arbitrary time in the past). They
#: are far apart so that code which confuses them fails.
INSTANT_START: Final = 5_000
_WALL_START: Final = 1_700_000_000_000
_PPM = 1_000_000


@dataclass(frozen=True, slots=True)
class _Skew:
    """A clock's offset at `since`, and its drift from then on."""

    ahead_ms: int
    drift_ppm: int
    since: Instant


class WallClocks:
    """Tracks the offset of each host's wall clock from the true time.

    Only wall clocks can be wrong. All hosts share the virtual time as their monotonic clock,
    because leases and timeouts never compare the monotonic clocks of two hosts.
    """

    def __init__(self) -> None:
        self._skews: dict[NodeName, _Skew] = {}
        self._now = Now(Instant(INSTANT_START), WallMs(_WALL_START))

    def now(self, instant: Instant) -> Now:
        """Return the true time."""
        if self._now.instant != instant:
            self._now = Now(instant, WallMs(_WALL_START - INSTANT_START + instant))
        return self._now

    def now_at(self, name: NodeName, instant: Instant) -> Now:
        """Return the time according to a host's clocks."""
        now = self.now(instant)
        ahead_ms = self.ahead_ms(name, instant) if self._skews else 0
        return Now(instant, WallMs(now.wall + ahead_ms)) if ahead_ms else now

    def set(self, name: NodeName, now: Instant, *, ahead_ms: int, drift_ppm: int = 0) -> None:
        """Set the offset and drift of a host's wall clock, starting at `now`."""
        if ahead_ms or drift_ppm:
            self._skews[name] = _Skew(ahead_ms, drift_ppm, now)
        else:
            self._skews.pop(name, None)

    def ahead_ms(self, name: NodeName, now: Instant) -> int:
        """Return how far a host's clock is ahead; negative if it is behind."""
        skew = self._skews.get(name)
        if skew is None:
            return 0
        return skew.ahead_ms + (now - skew.since) * skew.drift_ppm // _PPM


_HALF: Final = 0.5
#: Shared by all simulated clusters.
_LINK_SECRET: Final = bytes(range(32))


@dataclass(slots=True, eq=False)
class Ticker:
    """The ticks of an operating system process, which hosts a worker, a gateway or both."""

    schedule: TickSchedule[Callable[[], None]]
    #: The hosted incarnations, the gateway first.
    seats: list[Process] = field(default_factory=list)
    #: When the world wakes the process next. Wake-ups for other times are outdated.
    wake_at: Instant | None = None
    #: Set during `tick`. Messages between the seats then count as no input.
    is_ticking: bool = False
    active_ms: int = 0
    #: How long the monotonic clock of its machines has stood still. The schedule has the true time.
    lost_ms: int = 0

    def __post_init__(self) -> None:
        self.schedule.serves_others = lambda: any(
            seat.worker.serves_others() for seat in self.seats if is_worker(seat.name)
        )

    def own(self, now: Now) -> Now:
        """Return a time as the machines of this process read it."""
        return Now(Instant(now.instant - self.lost_ms), now.wall) if self.lost_ms else now

    def note_input(self, seat: Process, now: Instant, cost_ms: int) -> None:
        """Record that a machine has handled an event outside a tick."""
        if seat.is_due(now):
            self.active_ms += cost_ms
            self.schedule.note_input(now, is_awaited=seat.machine.is_awaited())

    def take_wake(self, now: Instant) -> Instant | None:
        """Return the time of the next tick, unless the world wakes the process by then."""
        tick = self._next_tick()
        if tick is None or (self.wake_at is not None and self.wake_at <= max(tick, now)):
            return None
        self.wake_at = max(tick, now)
        return self.wake_at

    def tick(self, now: Instant, step: Callable[[Process], None]) -> None:
        """Call `step` for each machine that is due, if the schedule allows a tick."""
        tick = self._next_tick()
        if tick is None or tick > now:
            return
        reads, roles = self.schedule.start_tick(now)
        if reads:
            self.catch_up()
        self.is_ticking = True
        for role in roles:
            for seat in self.seats:
                if is_worker(seat.name) == (role == "worker") and seat.is_due(now):
                    step(seat)
        self.is_ticking = False
        if now >= self.schedule.load_due:
            self.schedule.note_load(now, self.active_ms)
        self.schedule.end_tick(now)

    def pause(self) -> None:
        """Queue all input from now on."""
        for seat in self.seats:
            seat.inbox = seat.inbox or []
        self.catch_up()

    def catch_up(self) -> None:
        """Read the frames that wait for a batch, before an event that must not overtake them."""
        while self.schedule.frames:
            self.schedule.frames.popleft()()

    def _next_tick(self) -> Instant | None:
        due = [at for seat in self.seats if (at := seat.machine.deadline()) is not None]
        return self.schedule.next_tick(Instant(min(due) + self.lost_ms) if due else None)


@dataclass(slots=True, eq=False)
class Process:
    """One incarnation of a worker or gateway, alive or dead."""

    name: NodeName
    node: NodeId
    machine: WorkerMachine | GatewayMachine
    ticker: Ticker
    alive: bool = True
    #: Clients by connection, for a gateway.
    clients: dict[ConnectionId, Client] = field(default_factory=dict)
    #: How many frames of each connection wait for a batch.
    batched: Counter[ConnectionId] = field(default_factory=Counter)
    #: Events queued while the process is paused; None while it runs.
    inbox: list[GatewayEvent | WorkerEvent] | None = None
    #: Events handled since the machine was last checked.
    unchecked: int = 0

    @property
    def worker(self) -> WorkerMachine:
        """The machine of a worker."""
        if not isinstance(self.machine, WorkerMachine):
            raise TypeError(self.name)
        return self.machine

    @property
    def gateway(self) -> GatewayMachine:
        """The machine of a gateway."""
        if not isinstance(self.machine, GatewayMachine):
            raise TypeError(self.name)
        return self.machine

    def is_due(self, now: Instant) -> bool:
        """Return whether the machine needs a tick."""
        deadline = self.machine.deadline()
        return deadline is not None and deadline + self.ticker.lost_ms <= now


def seats_of(name: NodeName, config: ClusterConfig) -> list[NodeName]:
    """Return the names that share a process with this one, including it, the gateway first."""
    return node_seats(name) if config.nodes else [name]


def new_machine(
    node: NodeId,
    config: ClusterConfig,
    random: Random,
    *,
    first: bool,
    now: Now,
    has_disk: bool = False,
    ended: WallMs | None = None,
) -> WorkerMachine | GatewayMachine:
    """Create the worker or gateway machine of a new incarnation, depending on its name."""
    if is_worker(name_of(node)):
        return WorkerMachine(
            node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            hasher=KeyHasher.derived_from(_LINK_SECRET),
            first=first,
            now=now,
            speaks=bool(config.webhook),
            has_disk=has_disk,
            ended=ended,
        )
    return GatewayMachine(
        node,
        shards=config.shards,
        replicas=config.replicas,
        knobs=config.knobs,
        rng=Random(random.getrandbits(64)),
        now=now,
        own_worker=seats_of(name_of(node), config)[-1] if config.nodes else None,
        limits=config.limits,
        ended=ended,
    )


class Zombies:
    """Tracks old incarnations that keep running after their successor has started.

    Each peer is linked to one of the two at random, and exchanges frames only with that one.
    """

    def __init__(self) -> None:
        self._zombies: dict[NodeName, Process] = {}
        #: {(peer, name): whether the peer is linked to the zombie of that name}.
        self._linked: dict[tuple[NodeName, NodeName], bool] = {}

    def add(self, process: Process, peers: list[NodeName], random: Random) -> None:
        """Turn a process into a zombie. End any earlier zombie of the same name first."""
        self._zombies[process.name] = process
        for peer in peers:
            self._linked[(peer, process.name)] = random.random() < _HALF

    def take(self, names: list[NodeName]) -> list[Process]:
        """Remove and return the zombies of these names."""
        return [self._zombies.pop(name) for name in names if name in self._zombies]

    def receiver_of(self, sender: Process, to: NodeName, present: Process | None) -> Process | None:
        """Return the incarnation of `to` that receives the sender's frames, or None."""
        if not self._zombies:
            return present
        receiver = present
        if self._linked.get((sender.name, to), False):
            receiver = self._zombies.get(to, present)
        old = self._zombies.get(sender.name)
        if old is not None and self._linked[(to, sender.name)] != (old is sender):
            return None
        return receiver
