"""Injects the faults of a plan and records whether each took effect.

Each fault starts and ends on schedule, and the heal ends all that are still active. A fault may
have no effect, such as a crash of a dead process or a partition of idle links. A run with only such
faults proves nothing.

A fault that must be undone is a generator, which yields while the fault lasts. Impairments of links
end by themselves.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final

from crdt import Origin, Row, Stamp, VersionVector
from crdt.hlc import STAMP_MAX, pack_stamp
from presence_actors.core.entries import EntryStatus
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeId, NodeName, ShardId, zone_of
from presence_actors.core.limits import RESUME_MAX
from presence_actors.core.messages import PRESENCE, GossipDelta
from presence_actors.core.shared.cursors import write_cursor
from presence_actors.core.values import EntryValue, encode_value
from presence_actors.lab.sim.cluster.disks import File
from presence_actors.lab.sim.cluster.network import (
    Clog,
    Cut,
    Disturbed,
    Faults,
    Impairment,
    Pair,
    Throttle,
)
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.plan import FaultKind, PlannedFault, is_worker

__all__ = ["Injected", "Nemesis", "malicious_frames"]


_WALL_MAX: Final = (1 << 48) - 1
_PLAIN: Final = (
    "",
    "null",
    "{",
    "[" * 2_000,
    '{"type":"set","topic":"room:a","meta":' + '{"a":' * 500,
    '{"type":"no such thing"}',
    '{"type":"hello","resume":-1}',
    '{"type":"set","topic":"user:user1","meta":{}}',
    '{"type":"set","topic":"room:a","meta":{"n":1e999}}',
    '{"type":"unset","topic":"room:never"}',
    '{"type":"patch","topic":"room:never","meta":{"n":1}}',
)


def malicious_frames(
    random: Random, *, victim: str | None, workers: list[NodeId], shards: int
) -> list[str]:
    """Return a random, non-empty sample of the bad frames in random order.

    A client supplies no stamps, but it does supply names, counts, times and cursors. Some frames
    are malformed, some make forbidden requests, and some are well formed but carry extreme values.

    None of the frames may affect another client.

    Args:
        random: The source of randomness.
        victim: Another client's session id, which an attacker may have intercepted.
        workers: The worker incarnations to name in a forged cursor.
        shards: The number of shards.
    """
    future = VersionVector({Origin(node): Stamp(STAMP_MAX) for node in sorted(workers)})
    cursor = write_cursor({ShardId(index): future for index in range(shards)})
    builders: list[Callable[[], dict[str, object]]] = [
        lambda: {"type": "sub", "topics": ["room:a", "room:b"], "users": ["user1"]},
        lambda: {"type": "sub", "topics": ["room:a", "room:big"], "cursor": cursor},
        lambda: {"type": "sub", "topics": ["room:a"], "cursor": "~" * 40},
        lambda: {"type": "set", "topic": "room:a", "meta": {"n": 1}, "since": _WALL_MAX},
        lambda: {"type": "set", "topic": "room:b", "meta": {"n": _WALL_MAX}},
        lambda: {"type": "intent", "status": "invisible", "until": _WALL_MAX},
        lambda: {"type": "intent", "status": "dnd", "until": -_WALL_MAX},
        lambda: {"type": "hello", "session": victim, "resume": RESUME_MAX},
    ]
    texts = [*_PLAIN, *(json.dumps(make()) for make in builders)]
    return random.sample(texts, random.randint(1, len(texts)))


#: The share of frames that a reorder fault delays.
_REORDER_SHARE: Final = 0.4
_ROLLING_GAP_MS: Final = 1_500
_DRAIN_MS: Final = 3_000
#: Malicious clients: the interval between arrivals, the time allowed for the hello before the bad
#: frames follow, and the maximum number per fault.
_ATTACK_INTERVAL_MS: Final = 700
_HELLO_MS: Final = 10
_ATTACKERS_MAX: Final = 20


@dataclass(slots=True, eq=False)
class Injected:
    """The record of an injected fault."""

    fault: PlannedFault
    began_ms: int
    ended_ms: int | None = None
    #: The number of frames, processes or clients affected.
    hits: int = 0
    impairments: list[Impairment] = field(default_factory=list)

    @property
    def took_effect(self) -> bool:
        """Whether the fault affected anything."""
        return self.hits + sum(impairment.hits for impairment in self.impairments) > 0


class Nemesis:
    """Starts and ends the faults of one run."""

    def __init__(self, world: World, log: Callable[[str], None]) -> None:
        self._world = world
        self._log = log
        #: In order of start time.
        self.injected: list[Injected] = []
        #: {fault that lasts: the rest of its course}.
        self._courses: dict[Injected, Iterator[None]] = {}
        self._healed = False
        #: {start of a fault: the copy of a file that it will put back}.
        self._old_files: dict[int, File] = {}

    def effects(self) -> list[tuple[str, int]]:
        """Return the kind and the length of each fault that has taken effect."""
        return [
            (one.fault.kind, (one.ended_ms or self._world.elapsed_ms) - one.began_ms)
            for one in self.injected
            if one.took_effect
        ]

    def schedule(self, faults: list[PlannedFault]) -> None:
        """Schedule each fault, with `at_ms` counted from the current time."""
        for fault in faults:
            self._world.after(fault.at_ms, partial(self._begin, fault))
            if fault.kind is FaultKind.OLD_DISK:
                self._world.after(fault.at_ms - int(fault.amount), partial(self._copy_file, fault))

    @property
    def active(self) -> list[Injected]:
        """The faults that have started and not ended."""
        return [*self._courses]

    def heal(self) -> None:
        """End all active faults and cancel those that have not started."""
        self._healed = True
        for injected in self.active:
            self._end(injected)

    def _begin(self, fault: PlannedFault) -> None:
        if self._healed:
            return
        self.injected.append(injected := Injected(fault, self._world.elapsed_ms))
        self._log(f"! {fault}")
        next(course := self._inject(injected) or iter(()), None)
        self._courses[injected] = course
        self._later(injected, fault.span_ms, partial(self._end, injected))

    def _later(self, injected: Injected, span_ms: int, action: Callable[[], object]) -> None:
        """Do something after a while, unless the fault has ended by then."""

        def act() -> None:
            if injected in self._courses:
                action()

        self._world.after(span_ms, act)

    def _end(self, injected: Injected) -> None:
        next(self._courses.pop(injected), None)
        for impairment in injected.impairments:
            self._world.network.repair(impairment)
            for arrive in impairment.held if isinstance(impairment, Clog | Throttle) else ():
                self._world.after(1, arrive)
        if injected.impairments:
            self._world.relink(*self._world.processes)
        injected.ended_ms = self._world.elapsed_ms
        effect = "" if injected.took_effect else ", which did nothing"
        self._log(f"! the end of {injected.fault.kind}{effect}")

    def _inject(self, injected: Injected) -> Iterator[None] | None:
        kinds: dict[FaultKind, Callable[[Injected], Iterator[None] | None]] = {
            FaultKind.FLAP: self._flap,
            FaultKind.STAGED: self._cut_in_steps,
            FaultKind.SWIZZLE: self._swizzle,
            FaultKind.CRASH: self._crash,
            FaultKind.RESTART: self._crash,
            FaultKind.OLD_DISK: self._crash,
            FaultKind.ZOMBIE: self._zombie,
            FaultKind.GATEWAY_CRASH: self._crash,
            FaultKind.DRAIN: self._drain,
            FaultKind.ROLLING: self._roll,
            FaultKind.PAUSE: self._pause,
            FaultKind.LATE: self._start_late,
            FaultKind.MOVE: self._move,
            FaultKind.CLOCK: self._clock,
            FaultKind.DRIFT: self._clock,
            FaultKind.POISON: self._poison,
            FaultKind.STORM: self._storm,
            FaultKind.CLIENT_CUT: self._unplug,
            FaultKind.GARBAGE: self._send_garbage,
        }
        return kinds.get(injected.fault.kind, self._impair)(injected)

    # Links.

    def _impair(self, injected: Injected) -> None:
        amount = injected.fault.amount
        impairments: dict[FaultKind, Impairment] = {
            FaultKind.CUT: Cut(),
            FaultKind.LOSS: Disturbed(Faults(loss=amount)),
            FaultKind.DUPLICATE: Disturbed(Faults(duplication=amount)),
            FaultKind.CORRUPT: Disturbed(Faults(corruption=amount)),
            FaultKind.REORDER: Disturbed(Faults(delay=_REORDER_SHARE, delay_ms=int(amount))),
            FaultKind.DELAY: Disturbed(Faults(delay=1.0, delay_ms=int(amount))),
            FaultKind.RATE: Throttle(int(amount)),
            FaultKind.CLOG: Clog(),
        }
        injected.impairments.append(impairment := impairments[injected.fault.kind])
        self._world.network.impair(impairment, self._pairs(injected.fault))

    def _pairs(self, fault: PlannedFault) -> list[Pair]:
        return fault.pairs or [
            pair
            for one in fault.where
            for other in self._world.processes
            if other not in self._world.seats(one)
            for pair in ((one, other), (other, one))
        ]

    def _flap(self, injected: Injected) -> None:
        """Partition and heal repeatedly; `amount` is the period."""
        half, pairs = max(1, int(injected.fault.amount) // 2), self._pairs(injected.fault)
        injected.impairments.append(cut := Cut())

        def turn(*, on: bool) -> None:
            self._world.network.repair(cut)
            self._world.network.impair(cut, pairs if on else ())
            self._later(injected, half, partial(turn, on=not on))

        turn(on=True)

    def _cut_in_steps(self, injected: Injected) -> None:
        """Partition all pairs at once, then heal them one by one in the span's second half."""
        edges: dict[Pair, list[Pair]] = {}
        for pair in self._pairs(injected.fault):
            edges.setdefault((min(pair), max(pair)), []).append(pair)
        half, network = injected.fault.span_ms // 2, self._world.network
        for place, pairs in enumerate(self._world.random.sample([*edges.values()], len(edges))):
            injected.impairments.append(cut := Cut())
            network.impair(cut, pairs)
            self._world.after(half + place * half // len(edges), partial(network.repair, cut))

    def _swizzle(self, injected: Injected) -> Iterator[None]:
        """Clog links one by one, and release them in random order."""
        pairs = self._pairs(injected.fault)
        step = max(1, injected.fault.span_ms // (2 * len(pairs) or 1))
        for place, pair in enumerate(pairs):
            injected.impairments.append(clog := Clog())
            self._later(injected, place * step, partial(self._world.network.impair, clog, [pair]))
        yield
        injected.impairments = self._world.random.sample(injected.impairments, len(pairs))

    # Processes.

    def _crash(self, injected: Injected) -> Iterator[None]:
        """Kill the processes, and restart them with empty memory, and no file or an older one."""
        fault = injected.fault
        killed = [*filter(self._kill, fault.where)]
        injected.hits += len(killed)
        if fault.kind is FaultKind.CRASH:
            for name in fault.where:
                self._world.disks.replace(name, File())
        elif fault.kind is FaultKind.OLD_DISK:
            for name in [*filter(is_worker, fault.where)][:1]:
                self._world.disks.replace(name, self._old_files[fault.at_ms])
        yield
        self._start(killed)

    def _copy_file(self, fault: PlannedFault) -> None:
        for name in [*filter(is_worker, fault.where)][:1]:
            self._old_files[fault.at_ms] = self._world.disks.files.get(name, File()).copy()

    def _kill(self, name: NodeName) -> bool:
        if was_alive := self._world.processes[name].alive:
            self._world.kill(name, restart_after_ms=None)
        return was_alive

    def _start_late(self, injected: Injected) -> Iterator[None]:
        """Start the workers when the fault ends. `Run` creates the world without them."""
        injected.hits += len(injected.fault.where)
        yield
        self._start(injected.fault.where)

    def _move(self, injected: Injected) -> Iterator[None]:
        """Kill a worker, and restart it on another worker's machine."""
        ((mover, other),) = injected.fault.pairs
        if self._kill(mover):
            injected.hits += 1
            self._world.disks.replace(mover, File())
            left = self._world.hosts.places[mover]
            yield
            self._world.start(mover, beside=other)
            self._world.clear_machine(left)

    def _start(self, names: list[NodeName]) -> None:
        for name in names:
            self._world.start(name)

    def _roll(self, injected: Injected) -> Iterator[None]:
        """Restart the processes one at a time."""
        names = list({self._world.seats(name)[-1]: None for name in injected.fault.where})
        share = injected.fault.span_ms // len(names)
        down: list[NodeName] = []

        def turn(name: NodeName) -> None:
            if self._kill(name):
                injected.hits += 1
                down.append(name)
                self._world.after(max(1, share - _ROLLING_GAP_MS), partial(self._start, [name]))

        for place, name in enumerate(names):
            self._later(injected, place * share, partial(turn, name))
        yield
        self._start(down)

    def _zombie(self, injected: Injected) -> Iterator[None]:
        if self._world.processes[name := injected.fault.where[0]].alive:
            self._world.split_life(name)
            injected.hits += 1
            yield
            self._world.end_zombie(name)

    def _drain(self, injected: Injected) -> Iterator[None]:
        """Drain a gateway, then stop and restart its process, as an operator would."""
        (name,) = injected.fault.where
        if (process := self._world.processes[name]).alive:
            injected.hits += len(process.clients)
            self._world.drain(name)
            span_ms = min(_DRAIN_MS, injected.fault.span_ms // 2)
            self._later(injected, span_ms, partial(self._kill, name))
            yield
            # A drained gateway accepts no clients, so it must restart.
            self._kill(name)
            self._world.start(name)

    def _pause(self, injected: Injected) -> Iterator[None]:
        paused = []
        for name in injected.fault.where:
            process = self._world.processes[name]
            if process.alive and process.inbox is None:
                self._world.pause(name)
                paused.append(process)
        yield
        for process in paused:
            injected.hits += sum(len(seat.inbox or ()) for seat in process.ticker.seats)
            if process.alive and process.inbox is not None:
                self._world.resume(process.name)

    # Clocks.

    def _clock(self, injected: Injected) -> Iterator[None]:
        """Shift the wall clock by `amount` ms, or make it drift by `amount` ppm."""
        fault = injected.fault
        drifts = fault.kind is FaultKind.DRIFT
        for name in fault.where:
            self._world.set_clock(
                name,
                ahead_ms=0 if drifts else int(fault.amount),
                drift_ppm=int(fault.amount) if drifts else 0,
            )
            injected.hits += self._world.processes[name].alive
        yield
        for name in fault.where:
            self._world.set_clock(name, ahead_ms=0)

    def _poison(self, injected: Injected) -> None:
        """Inject a delta stamped `amount` ms in the future; -1 means the maximum stamp.

        Paused receivers are skipped: the stamp could be valid by the time that they read it.
        """
        fault = injected.fault
        for sender, receiver in fault.pairs:
            if not is_worker(sender) or not is_worker(receiver):
                continue
            if self._world.processes[receiver].inbox is not None:
                continue
            for index in range(self._world.config.shards):
                message = self._poisoned(sender, receiver, ShardId(index), int(fault.amount))
                if message is not None:
                    before = self._refused(receiver)
                    self._world.inject(sender, receiver, [message])
                    injected.hits += self._refused(receiver) - before

    def _poisoned(
        self, sender: NodeName, receiver: NodeName, shard: ShardId, ahead_ms: int
    ) -> GossipDelta | None:
        source, target = self._world.processes[sender], self._world.processes[receiver]
        if isinstance(source.machine, GatewayMachine):
            return None
        replica = source.machine.replica(shard)
        if replica is None:
            return None
        wall = self._world.now_at(receiver).wall + ahead_ms
        stamp = STAMP_MAX if ahead_ms < 0 else pack_stamp(wall, 0)
        origin = Origin(source.node)
        value = encode_value(EntryValue(self._world.now.wall, "desktop", {}))
        row = Row(
            ("default/room:a", "poison", "poison"), Stamp(stamp), origin, 1 << 40,
            int(EntryStatus.ONLINE), f"{zone_of(sender)}/g0/0", value,
        )  # fmt: skip
        return GossipDelta(
            shard=shard,
            receiver=target.node,
            map=PRESENCE,
            base=VersionVector(),
            # A false vector would rightly make the receiver resend all of its rows.
            seen=replica.believed(PRESENCE, self._world.now_at(sender)),
            clock=Stamp(stamp),
            stretch=(0, 0),
            ready=True,
            rows=[row],
            more=True,
        )

    def _refused(self, name: NodeName) -> int:
        machine = self._world.processes[name].machine
        if isinstance(machine, GatewayMachine):
            return 0
        return sum(replica.deltas_refused for replica in machine.inspect().replicas)

    # Devices.

    def _clients(self, where: list[NodeName]) -> list[Client]:
        return [
            client
            for name in where
            for client in self._world.processes[name].clients.values()
            if not client.closed
        ]

    def _storm(self, injected: Injected) -> None:
        """Break all client connections of the gateways at once."""
        for client in self._clients(injected.fault.where):
            injected.hits += 1
            self._world.drop(client)

    def _unplug(self, injected: Injected) -> Iterator[None]:
        """Cut a share (`amount`) of the gateways' clients off from every gateway."""
        clients = self._clients(injected.fault.where)
        share = injected.fault.amount
        random = Random(injected.began_ms)
        chosen = [client for client in clients if random.random() < share]
        injected.hits += len(chosen)
        for client in chosen:
            client.reachable = False
            self._world.drop(client)
        yield
        for client in chosen:
            client.reachable = True

    def _send_garbage(self, injected: Injected) -> Iterator[None]:
        """Repeatedly connect a malicious client to the gateways and send bad frames."""
        world, where = self._world, injected.fault.where
        random = Random(injected.began_ms)
        attackers: list[Client] = []

        def connect() -> None:
            if len(attackers) >= _ATTACKERS_MAX:
                return
            victims = [client.machine.session for client in self._clients(where)]
            victim = random.choice(victims) if victims else None
            client = world.newcomer("mallory", gateways=where, device="web")
            attackers.append(client)
            nodes = [one.node for name, one in world.processes.items() if is_worker(name)]
            frames = malicious_frames(
                random, victim=victim, workers=nodes, shards=world.config.shards
            )
            world.after(_HELLO_MS, partial(self._send_all, injected, client, frames))
            self._later(injected, _ATTACK_INTERVAL_MS, connect)

        self._later(injected, 0, connect)
        yield
        for client in attackers:
            client.vanish()

    def _send_all(self, injected: Injected, client: Client, frames: list[str]) -> None:
        injected.hits += len(frames) if client.link is not None else 0
        for frame in frames:
            self._world.say(client, frame, bye=False)
