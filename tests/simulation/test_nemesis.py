"""Tests the effects of injected faults, and that the nemesis records whether they had any."""

from random import Random

import pytest

from presence_actors.core.ids import ShardId
from presence_actors.core.messages import PRESENCE
from presence_actors.core.shared.cursors import read_cursor
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.nemesis import Injected, Nemesis, malicious_frames
from presence_actors.lab.sim.partitions import cut_pairs
from presence_actors.lab.sim.plan import FaultKind, PlannedFault
from presence_actors.wire.native import decode_client
from presence_actors.wire.validation import FrameRefused
from tests.simulation.short_knobs import ALL_OVER_MS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    in_room,
    joins,
    leaves,
    live_rows,
    replicas,
    small_world,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation


def inject(world: World, fault: PlannedFault) -> Injected:
    """Inject a fault and run until it ends."""
    nemesis = Nemesis(world, lambda _: None)
    nemesis.schedule([fault])
    world.run(fault.at_ms + fault.span_ms + 1)
    (injected,) = nemesis.injected
    assert injected.ended_ms is not None
    return injected


def test_a_staged_partition_starts_complete_and_heals_fully() -> None:
    """Pairs heal one by one, both directions together, until none is blocked.

    ```
    w0, g0 | w1, w2, g1   all blocked --- half time --- one pair heals, another, ... --- none
    ```
    """
    world = small_world(workers=3)
    hosts = list(world.processes)
    pairs = cut_pairs("halves", hosts, Random(1))
    nemesis = Nemesis(world, lambda _: None)
    nemesis.schedule(
        [
            PlannedFault(
                kind=FaultKind.STAGED, at_ms=0, span_ms=2_000, pairs=pairs, topology="halves"
            )
        ]
    )

    def cut() -> int:
        both = [world.network.is_cut(*pair) for pair in pairs]
        assert both == [world.network.is_cut(other, one) for one, other in pairs]
        return sum(both)

    counts = []
    for _ in range(20):
        world.run(100)
        counts.append(cut())
    world.run(1)
    assert counts[:9] == [len(pairs)] * 9
    assert counts == sorted(counts, reverse=True)
    assert len({count for count in counts if count}) > 2
    assert cut() == 0
    assert nemesis.injected[0].took_effect


@pytest.mark.slow
def test_a_staged_heal_converges_without_leaves() -> None:
    """While only some links are healed, replicas receive different changes."""
    world = small_world(workers=3, gateways=3)
    watchers = [watch(world, [index], name=f"watcher{index}") for index in range(3)]
    people = [arrive(world, f"user{index}", [index]) for index in range(3)]
    pairs = cut_pairs("islands", list(world.processes), Random(2))
    injected = inject(
        world, PlannedFault(kind=FaultKind.STAGED, at_ms=0, span_ms=3_000, pairs=pairs)
    )
    world.run(ALL_OVER_MS)
    assert injected.took_effect
    assert len(people) == 3
    for watcher in watchers:
        assert in_room(watcher) == ["user0", "user1", "user2"]
        assert leaves(watcher) == []
    assert agree(world)


@pytest.mark.slow
def test_a_client_that_sends_garbage_harms_no_other_client() -> None:
    """The client sends malformed frames, forbidden requests and cursors from the future.

    ```
    g0  alice, watcher   <-- mallory, mallory, mallory ...
                         no leaves, no flapping, all requests answered, replicas agree
    ```
    """
    world = small_world()
    alice = arrive(world, "alice", [0])
    watcher = watch(world, [0], users=["alice"])
    vectors = [replica.maps()[PRESENCE].vector for replica in replicas(world)]
    session = alice.machine.session
    fault = PlannedFault(kind=FaultKind.GARBAGE, at_ms=0, span_ms=8_000, where=[G[0]])
    injected = inject(world, fault)
    assert injected.hits > 20
    assert world.gateway(0).inspect().connections <= 3
    world.run(ALL_OVER_MS)
    assert alice.machine.session == session
    assert [name for name in joins(watcher) if name != "mallory"] == ["alice"]
    assert [leave for leave in leaves(watcher) if leave[0] != "mallory"] == []
    assert in_room(watcher) == ["alice"]
    assert set(statuses(watcher, "alice")) <= {"online", "away"}
    for index, before in enumerate(vectors):
        after = replicas(world)[index].maps()[PRESENCE].vector
        assert set(after.to_wire()) == set(before.to_wire())
        assert [row.key[1] for row in live_rows(world, index, ROOM)] == ["alice"]
    assert agree(world)
    world.check()


def test_some_malicious_frames_are_well_formed_and_some_are_not() -> None:
    """If the decoder rejected all of them, they would not exercise the gateway."""
    good, bad, cursors = 0, 0, 0
    for seed in range(5):
        frames = malicious_frames(Random(seed), victim="s", workers=["a/w0/1"], shards=2)  # type: ignore[list-item]
        for frame in frames:
            try:
                message = decode_client(frame)
            except FrameRefused:
                bad += 1
            else:
                good += message is not None
                cursor = getattr(message, "cursor", None)
                cursors += ShardId(1) in read_cursor(cursor)
    assert min(good, bad, cursors) > 0


@pytest.mark.slow
def test_a_rolling_restart_of_workers_and_gateways_causes_no_leaves() -> None:
    """Each process is up again before the next goes down."""
    world = small_world(workers=3, gateways=2)
    watcher = watch(world, [0, 1], users=["alice"])
    arrive(world, "alice", [1, 0])
    where = [W[0], W[1], G[1], W[2]]
    incarnations = {name: world.processes[name].node for name in where}
    fault = PlannedFault(kind=FaultKind.ROLLING, at_ms=0, span_ms=12_000, where=where)
    injected = inject(world, fault)
    world.run(ALL_OVER_MS)
    assert injected.hits == len(where)
    assert all(world.processes[name].node != node for name, node in incarnations.items())
    assert leaves(watcher) == []
    assert in_room(watcher) == ["alice"]
    assert "offline" not in statuses(watcher, "alice")[1:]
    assert agree(world)


def test_a_poisoned_delta_is_not_queued_for_a_paused_worker() -> None:
    """After the pause the stamp would be valid, and the forged vector would be accepted."""
    world = small_world()
    ahead_ms = world.config.knobs.drift_ms_max + 300
    fault = PlannedFault(
        kind=FaultKind.POISON, at_ms=200, span_ms=1, pairs=[(W[0], W[1])], amount=ahead_ms
    )
    world.pause(W[1])
    injected = inject(world, fault)
    world.run(2 * ahead_ms)
    world.resume(W[1])
    world.run(1_000)
    assert injected.hits == 0
    assert agree(world)
    assert not live_rows(world, 1, "room:a")


@pytest.mark.slow
def test_a_poisoned_delta_is_accurate_apart_from_its_stamp() -> None:
    """An empty `seen` vector would make the receiver resend all rows."""
    world = small_world()
    for number in range(10):
        arrive(world, f"user{number}", [0])
    world.run(1_000)
    meter = world.network.meter = TrafficMeter(frozenset(W))
    injected = inject(
        world,
        PlannedFault(kind=FaultKind.POISON, at_ms=200, span_ms=1, pairs=[(W[0], W[1])], amount=-1),
    )
    world.run(1_000)
    assert injected.hits
    assert not meter.sent_bytes


def test_a_worker_has_at_most_one_zombie() -> None:
    """Otherwise the older zombie would never end, and peers would resend to it forever."""
    world = small_world(workers=3, gateways=1)
    first = world.processes[W[0]]
    world.split_life(W[0])
    second = world.processes[W[0]]
    world.split_life(W[0])
    assert (first.alive, second.alive) == (False, True)
    world.end_zombie(W[0])
    assert not second.alive
    assert world.processes[W[0]].alive
