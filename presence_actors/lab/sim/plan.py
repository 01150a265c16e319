"""Describes a run as data: the cluster's shape, its users, and the schedule of faults.

`plan_generator` draws a plan from a seed before the run starts. The plan and the world's seed
determine the whole run. Each persona has its own random generator, so removing personas or faults
leaves the rest of the run nearly unchanged. Shrinking depends on that.
"""

import enum
from functools import cached_property
from typing import Final

import msgspec

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName
from presence_actors.lab.fault_language import Line
from presence_actors.lab.sim.shape import SimConfig

__all__ = [
    "COLUMNS",
    "MATRIX",
    "PLAN_VERSION",
    "QUIET_MARGIN_MS",
    "AppServerPlan",
    "Behaviour",
    "Change",
    "FaultKind",
    "Persona",
    "PlannedFault",
    "RunPlan",
    "is_gateway",
    "is_worker",
    "matrix_rows",
    "node_seats",
]

#: Incremented whenever a change makes a seed draw a different plan.
PLAN_VERSION: Final = 11
#: Extra time for periodic work and for messages in flight.
QUIET_MARGIN_MS: Final = 6_000
_PAIRS_NAMED: Final = 6
_WEBHOOK: Final = "http://127.0.0.1:1/"


class FaultKind(enum.StrEnum):
    """A kind of fault that the nemesis can inject."""

    #: A partition from `lab.sim.partitions`, applied once or repeatedly.
    CUT = "cut"
    FLAP = "flap"
    #: A partition that heals pair by pair.
    STAGED = "staged-heal"
    #: Links that drop, duplicate, reorder, corrupt, delay, throttle or queue frames.
    LOSS = "loss"
    DUPLICATE = "duplicate"
    REORDER = "reorder"
    CORRUPT = "corrupt"
    DELAY = "delay"
    RATE = "rate"
    CLOG = "clog"
    SWIZZLE = "swizzle"
    #: Processes that stop, run in two incarnations at once, or pause.
    CRASH = "crash"
    ZOMBIE = "zombie"
    GATEWAY_CRASH = "gateway-crash"
    DRAIN = "drain"
    ROLLING = "rolling-restart"
    PAUSE = "pause"
    #: Workers that start after the others, or restart on another worker's machine.
    LATE = "late-start"
    MOVE = "move"
    #: Processes that restart with their disks, or with an older copy of one worker's disk.
    RESTART = "restart-with-disk"
    OLD_DISK = "restart-with-old-disk"
    #: Clocks.
    CLOCK = "clock"
    DRIFT = "drift"
    POISON = "poison"
    #: Devices.
    STORM = "storm"
    CLIENT_CUT = "client-cut"
    GARBAGE = "garbage"


#: {kind of fault: the row of the fault matrix that it covers}.
MATRIX: Final[dict[FaultKind, str]] = {
    FaultKind.CUT: "partition",
    FaultKind.FLAP: "flapping",
    FaultKind.STAGED: "permanent loss, staged heal",
    FaultKind.LOSS: "loss, duplicate, reorder, corrupt",
    FaultKind.DUPLICATE: "loss, duplicate, reorder, corrupt",
    FaultKind.REORDER: "loss, duplicate, reorder, corrupt",
    FaultKind.CORRUPT: "loss, duplicate, reorder, corrupt",
    FaultKind.DELAY: "delay, rate limit, clog, swizzle",
    FaultKind.RATE: "delay, rate limit, clog, swizzle",
    FaultKind.CLOG: "delay, rate limit, clog, swizzle",
    FaultKind.SWIZZLE: "delay, rate limit, clog, swizzle",
    FaultKind.CRASH: "replica crash",
    FaultKind.ROLLING: "replica crash",
    FaultKind.ZOMBIE: "zombie replica",
    FaultKind.GATEWAY_CRASH: "gateway crash, drain",
    FaultKind.DRAIN: "gateway crash, drain",
    FaultKind.PAUSE: "pause",
    FaultKind.LATE: "late start, another machine",
    FaultKind.MOVE: "late start, another machine",
    FaultKind.RESTART: "restart with disks",
    FaultKind.OLD_DISK: "restart with disks",
    FaultKind.CLOCK: "clocks",
    FaultKind.DRIFT: "clocks",
    FaultKind.POISON: "poisoned stamp",
    FaultKind.STORM: "reconnect storm",
    FaultKind.CLIENT_CUT: "reconnect storm",
    FaultKind.GARBAGE: "poisoned stamp",
}


#: {column of the fault matrix: its invariants}.
COLUMNS: Final[dict[str, tuple[str, ...]]] = {
    "I1-3": ("I1", "I2", "I3"),
    "I4-6": ("I4", "I5", "I6"),
    "I7-9": ("I7", "I8", "I9"),
    "I10": ("I10",),
    "I11-13": ("I11", "I12", "I13"),
    "I14-15": ("I14",),
    "I16-17": ("I16", "I17"),
    "I21-23": ("I21", "I23"),
}

#: Faults that separate hosts for their whole duration.
_SEPARATING: Final = (FaultKind.CUT, FaultKind.STAGED, FaultKind.PAUSE)


class PlannedFault(msgspec.Struct, frozen=True, kw_only=True):
    """A planned fault: its kind, targets, start time and duration."""

    kind: FaultKind
    at_ms: int
    span_ms: int
    #: The target workers and gateways. A link fault applies to all of their links. A fault of a
    #: node's process or clock names both seats.
    where: list[NodeName] = []
    #: For partitions: the name of the topology, and the directed pairs that it blocks.
    topology: str = ""
    pairs: list[tuple[NodeName, NodeName]] = []
    #: Depending on the kind, a rate, a number of bytes or a number of milliseconds.
    amount: float = 0.0

    def __str__(self) -> str:
        words = [self.kind.value]
        if self.topology:
            words.append(self.topology)
        if self.amount:
            words.append(f"{self.amount:g}")
        words.append(", ".join(self.where) or _format_pairs(self.pairs))
        return f"{' '.join(word for word in words if word)} for {self.span_ms} ms"


class Change(msgspec.Struct, frozen=True):
    """An operator's wish for a zone. With nodes, `workers` is their number."""

    at_ms: int
    zone: str
    workers: int
    gateways: int
    replicas: int
    #: Whether all processes are to restart, too.
    restarts: bool = False


class Behaviour(enum.StrEnum):
    """The pattern of actions of a simulated device."""

    #: Stays connected unless a fault interrupts it.
    STEADY = "steady"
    #: Joins, leaves, vanishes, sleeps and loses its connection.
    CHURNER = "churner"
    #: Moves between rooms and between gateways.
    HOPPER = "hopper"
    #: Sets intents, and is sometimes invisible.
    CHOOSER = "chooser"
    #: Changes status and meta in bursts.
    SPAMMER = "spammer"
    #: Joins one room at the same moment as many others, then leaves.
    CROWD = "crowd"
    #: One of many permanent members of a large room.
    MEMBER = "member"
    #: Moves to another gateway, possibly across a partition, and sends `bye` there or is invisible.
    FUGITIVE = "fugitive"
    #: One of two devices of a user that write at different gateways.
    TWIN = "twin"
    #: Has many watchers, and changes often.
    CELEBRITY = "celebrity"
    #: Watches a celebrity, and nothing else.
    FAN = "fan"
    #: Watches rooms and users, and joins no room.
    WATCHER = "watcher"


class Persona(msgspec.Struct, frozen=True, kw_only=True):
    """One device of one user, and how it behaves."""

    index: int
    user: str
    behaviour: Behaviour
    device: str
    #: The gateways to try, in order.
    gateways: list[NodeName]
    arrives_ms: int
    rooms: list[str] = []
    #: The users to watch, in addition to any rooms.
    watches: list[str] = []
    #: The mean time between two actions.
    pace_ms: int = 10_000
    #: The rooms in which its credentials may keep the user visible.
    visible_in: list[str] = []


class AppServerPlan(msgspec.Struct, frozen=True, kw_only=True):
    """An app server, and how it behaves."""

    begins_ms: int
    #: The mean time between two commands.
    pace_ms: int
    #: The targets of kicks and intents.
    users: list[str]
    #: The number of HTTP devices, their rooms, and their lease.
    http_devices: int
    rooms: list[str]
    lease_ms: int
    #: How long a status must last before a webhook reports it.
    debounce_ms: int
    #: (start, duration, whether notifications are accepted and only the responses are lost).
    outages: list[tuple[int, int, bool]] = []


class RunPlan(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The description of a whole run."""

    seed: int
    zones: list[str]
    workers: int
    gateways: int
    #: Whether `wN` and `gN` share a process. `workers` and `gateways` are then equal.
    nodes: bool = False
    #: Whether workers have disks. A `CRASH` and a `MOVE` lose them.
    disks: bool = False
    shards: int
    replicas: int
    knobs: Knobs
    #: The length of the fault phase. The healed core then has `quiet_ms` to converge.
    span_ms: int
    people: list[Persona]
    faults: list[PlannedFault]
    app: AppServerPlan | None = None
    #: The processes that stay dead after the heal, and those that stay partitioned from the core.
    dead: list[NodeName] = []
    lost: list[NodeName] = []
    changes: list[Change] = []
    #: If not 0, the zone has a node on each machine, and this many machines exist.
    pool: int = 0
    #: The faults of the scenario `promise`, which has no `faults`.
    schedule: list[Line] = []

    def config(self, *, has_webhook: bool = False) -> SimConfig:
        """Return the cluster configuration of one zone."""
        knobs, app = self.knobs, self.app
        if app is not None:
            knobs = msgspec.structs.replace(knobs, webhook_debounce_ms=app.debounce_ms)
        return SimConfig(
            zone=self.zones[0],
            nodes=self.workers if self.nodes else 0,
            workers=self.workers,
            gateways=self.gateways,
            nodes_per_machine=min(1, self.pool),
            shards=self.shards,
            replicas=self.replicas,
            webhook=_WEBHOOK if has_webhook or app is not None else "",
            knobs=knobs,
        ).check()

    @cached_property
    def hosts(self) -> list[NodeName]:
        """All workers, then all gateways."""
        return [
            NodeName(f"{zone}/{letter}{index}")
            for letter, count in (("w", self.workers), ("g", self.gateways))
            for zone in self.zones
            for index in range(count)
        ]

    @cached_property
    def core(self) -> list[NodeName]:
        """The processes that are alive and connected after the heal."""
        return [name for name in self.hosts if name not in self.dead and name not in self.lost]

    @property
    def has_joint_deaths(self) -> bool:
        """Whether workers die together with gateways: as nodes, or in a restart of a zone."""
        return self.nodes or self.disks

    @cached_property
    def quiet_ms(self) -> int:
        """The time after the heal by which all leases, grace periods and backoffs have expired."""
        knobs = self.knobs
        return (
            knobs.client_lease_ms
            + knobs.grace_connection_ms
            + knobs.gateway_lease_ms
            + max(knobs.grace_gateway_ms, knobs.unreachable_ms_max)
            + knobs.startup_grace_ms
            + 2 * knobs.reconnect_ms_max
            + 2 * knobs.drift_ms_max
            + QUIET_MARGIN_MS
        )


def is_worker(name: NodeName) -> bool:
    """Return whether the name is a worker's."""
    return name.partition("/")[2].startswith("w")


def is_gateway(name: NodeName) -> bool:
    """Return whether the name is a gateway's."""
    return name.partition("/")[2].startswith("g")


def node_seats(name: NodeName) -> list[NodeName]:
    """Return the gateway and the worker of the node that has this seat."""
    zone, _, seat = name.partition("/")
    return [NodeName(f"{zone}/{letter}{seat[1:]}") for letter in "gw"]


def matrix_rows(plan: RunPlan, effective: list[tuple[str, int]]) -> list[str]:
    """Return the rows of the fault matrix that a run covered.

    Args:
        plan: The run's plan.
        effective: The kind and duration of each fault that took effect.
    """
    rows = {MATRIX[FaultKind(kind)] for kind, _ in effective}
    if any(kind in _SEPARATING and span >= plan.knobs.horizon_ms for kind, span in effective):
        rows.add("long isolation")
    if effective and (plan.dead or plan.lost):
        rows.add(MATRIX[FaultKind.STAGED])
    return sorted(rows)


def _format_pairs(pairs: list[tuple[NodeName, NodeName]]) -> str:
    words = [f"{sender}>{receiver}" for sender, receiver in pairs[:_PAIRS_NAMED]]
    if len(pairs) > _PAIRS_NAMED:
        words.append(f"and {len(pairs) - _PAIRS_NAMED} more")
    return " ".join(words)
