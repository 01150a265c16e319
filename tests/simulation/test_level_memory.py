"""With steady churn, the memory of all machines is level after two horizons."""

import gc
import sys
from collections import Counter, deque
from enum import Enum
from functools import partial
from types import BuiltinFunctionType, FunctionType, ModuleType

import msgspec
import numpy as np
import pytest

from crdt import key_hash
from presence_actors.core.gateway.access.quotas import WatchedUsers
from presence_actors.core.shared import lease, rate_limits, recent
from presence_actors.core.shared.transition_ring import TransitionRing
from presence_actors.core.vocabulary import Bye, Identity, Intent, Set, Sub
from presence_actors.lab.sim.cluster import world as world_module
from presence_actors.lab.sim.cluster.world import World
from tests.long_runs import variants
from tests.simulation.short_knobs import HORIZON_KNOBS
from tests.simulation.steering import watch
from tests.simulation.test_forgetting import started

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

#: As with the defaults, tombstones are kept for about one and a half horizons.
KNOBS = msgspec.structs.replace(
    HORIZON_KNOBS,
    grace_connection_ms=500,
    grace_gateway_ms=1_000,
    unreachable_ms_max=1_500,
    drift_ms_max=100,
    webhook_debounce_ms=100,
)
LIMITED = msgspec.structs.replace(
    KNOBS, last_seen_ms=KNOBS.horizon_ms, ended_intent_ms=KNOBS.horizon_ms
)
VISITS_PER_HORIZON = 24
REGULARS = [f"regular{number:02}" for number in range(12)]


def parts_of(one: object) -> list[tuple[str | None, object]]:
    """Return what an object refers to, with the name of the attribute if it is one of ours."""
    if isinstance(one, msgspec.Struct):
        return [(None, part) for part in msgspec.structs.astuple(one)]
    if isinstance(one, np.ndarray):
        return [(None, part) for part in (one.base, *(one.flat if one.dtype == object else ()))]
    if isinstance(one, FunctionType):
        return [(None, cell) for cell in one.__closure__ or ()]
    if isinstance(one, dict):
        return [(None, part) for item in one.items() for part in item]
    slots = (name for kind in type(one).__mro__ for name in getattr(kind, "__slots__", ()))
    names = [*getattr(one, "__dict__", ()), *slots]
    named = [(f"{type(one).__name__}.{name}", getattr(one, name, None)) for name in names]
    return [*named, *((None, part) for part in gc.get_referents(one))]


def reachable(world: World) -> Counter[str]:
    """Return how many references each attribute holds, in all that the machines can reach.

    Bytes would hide a small leak among the tables that double. Buffers count 1 for each 64 bytes.
    """
    sizes, seen = Counter(), {}
    queue = deque(("machine", process.machine) for process in world.processes.values())
    while queue:
        name, one = queue.popleft()
        sizes[name] += one is not None
        if id(one) in seen or isinstance(one, type | ModuleType | BuiltinFunctionType | Enum):
            continue
        seen[id(one)] = one
        parts = [] if isinstance(one, str | bytes | int) else parts_of(one)
        sizes[name] += 0 if len(parts) > 1 else sys.getsizeof(one) // 64
        queue.extend((attribute or name, part) for attribute, part in parts)
    return sizes


def visit(world: World, number: int, user_of) -> None:
    """Watch friends, join a lasting room and a new one, and leave with or without a goodbye."""
    client = world.client(user_of(number), gateways=[number % 2])
    rooms = [f"room:hall{number % 3}", f"room:call{number // 2:04}"]
    friends = [*REGULARS[:3], *(user_of(number + step) for step in (-5, -1, 1))]
    client.ask(Sub(topics=rooms, users=friends))
    for room in rooms:
        client.ask(Set(topic=room))
    client.ask(Intent(status="dnd", text="busy", until=world.now.wall + 400))
    world.after(1_100, partial(client.ask, Bye()) if number % 4 else client.vanish)


@pytest.mark.long
@pytest.mark.parametrize("users", variants("returning", "ephemeral", "expiring"))
def test_memory_is_level_after_two_horizons(users: str, monkeypatch) -> None:
    # These grow up to a fixed size, which so short a run must be able to reach.
    monkeypatch.setitem(TransitionRing.__init__.__kwdefaults__, "bytes_max", 1)
    monkeypatch.setattr(key_hash, "_CACHE_SIZE_MAX", 1)
    monkeypatch.setattr(lease, "_STALE_ITEMS", 0)
    monkeypatch.setattr(rate_limits, "_SWEEP_FROM", 2)
    monkeypatch.setattr(recent, "RECENT_PER_TENANT_MAX", 4)
    monkeypatch.setattr(world_module, "Identity", partial(Identity, ephemeral=users == "ephemeral"))
    if users == "expiring":
        monkeypatch.setitem(WatchedUsers.__init__.__kwdefaults__, "day_ms", KNOBS.horizon_ms)
    world = started(knobs=LIMITED if users == "expiring" else KNOBS, shards=1)
    world.check_every, world.encode_every = 1_000, 1  # so that the nodes share no rows
    watch(world, [0], users=REGULARS, topics=["room:hall0"])

    def user_of(number: int) -> str:
        return REGULARS[number % len(REGULARS)] if users == "returning" else f"new{number:04}"

    def after(first: int, last: int) -> Counter[str]:
        for number in range(first * VISITS_PER_HORIZON, last * VISITS_PER_HORIZON):
            visit(world, number, user_of)
            world.run(KNOBS.horizon_ms // VISITS_PER_HORIZON)
        return reachable(world)

    early, late = after(0, 2), after(2, 4)
    # What a sweep has just dropped waits for the next save. A leak would outlast that.
    for _ in range(5):
        world.run(500)
        late["Erasure.dropped"] = min(late["Erasure.dropped"], reachable(world)["Erasure.dropped"])
    # A leak of one reference for each visit would add twice the visits of a horizon.
    assert {name: n for name, n in (late - early).items() if n > 1.5 * VISITS_PER_HORIZON} == {}
