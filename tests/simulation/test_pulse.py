"""Nodes with a pulse: what waits for a slot, what does not, and that nobody seems silent."""

from itertools import pairwise
from typing import Final

import pytest
from msgspec.structs import replace

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.limits import ROWS_PER_SEGMENT_MAX
from presence_actors.core.messages import Beat, BeatAck
from presence_actors.core.vocabulary import Intent, Ok, Set, Sub, UserStatus
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.draw import Options, draw_plan
from presence_actors.lab.sim.plan_file import read_plan
from presence_actors.lab.sim.scenario import Scenario
from tests.long_runs import long_cases
from tests.project_files import ROOT
from tests.simulation.steering import ROOM, G, W, arrive, asks, in_room, statuses, watch
from tests.simulation.test_nodes import Frames

pytestmark = pytest.mark.simulation

PULSE_MS: Final = 500
KNOBS: Final = Knobs(pulse_ms=PULSE_MS)
USERS: Final = [f"user{number}" for number in range(6)]


def pulsing(*, nodes: int = 2, shards: int = 4, replicas: int = 1) -> World:
    """Return a ready world just after a slot. With one replica, gateways need other nodes."""
    config = ClusterConfig(nodes=nodes, shards=shards, replicas=replicas, knobs=KNOBS)
    world = World(config, seed=1, check_every=200)
    world.run(4_020)
    return world


def strangers(world: World) -> list[int]:
    """Return the nodes that have no replica of the only shard."""
    nodes = range(world.config.nodes)
    return [index for index in nodes if not world.worker(index).inspect().replicas]


def attachments(world: World) -> list[int]:
    """Return how often each gateway has attached each shard."""
    gateways = (world.gateway(index) for index in range(world.config.nodes))
    return [one.number for gateway in gateways for one in gateway.inspect().attachments]


def keep_changing(world: World, people: list[Client], span_ms: int) -> str:
    """Change the statuses of all people every 70 ms, and return the last one."""
    for turn in range(span_ms // 70):
        status = ("away", "online")[turn % 2]
        for client in people:
            client.ask(Set(status=status))
        world.run(70)
    return status


@pytest.mark.slow
def test_a_node_that_only_watches_exchanges_one_frame_per_pulse() -> None:
    world = pulsing()
    people = [arrive(world, user, [0]) for user in USERS]
    friend = watch(world, [1], users=USERS)
    world.run(1_500)
    frames = world.network.meter = Frames()
    status = keep_changing(world, people, 2_000)
    world.run(1_040)
    assert {statuses(friend, user)[-1] for user in USERS} == {status}
    for link in ((G[1], W[0]), (W[0], G[1]), (W[1], G[0])):
        times = [at for at, _ in frames.sent[link]]
        assert {later - earlier for earlier, later in pairwise(times)} == {PULSE_MS}
    assert frames.count(G[1], W[0])[Beat] == frames.count(W[0], G[1])[BeatAck] == 6


def test_a_login_its_writes_and_its_intents_wait_for_no_slot() -> None:
    world = pulsing(shards=1)
    (far,) = strangers(world)
    watcher = watch(world, [1 - far])
    ann = world.client("ann", gateways=[far])
    ann.ask(Set(topic=ROOM))
    world.run(60)
    assert in_room(watcher) == ["ann"]
    assert isinstance(asks(world, ann, Intent(status="invisible"), within_ms=60), Ok)
    assert in_room(watcher) == []


def test_a_list_in_parts_loads_within_two_pulses_and_nobody_is_unknown() -> None:
    world = pulsing(shards=1)
    (far,) = strangers(world)
    users = [f"user{number}" for number in range(2 * ROWS_PER_SEGMENT_MAX)]
    clients = [world.client(name, gateways=[far]) for name in ("ann", "bob", "eve")]
    world.run(100)
    for client in clients:
        client.ask(Sub(users=[f"{client.name}-{user}" for user in users]))
    world.run(2 * PULSE_MS)
    for client in clients:
        shown = [frame.status for frame in client.machine.statuses.values()]
        assert shown == len(users) * [UserStatus.OFFLINE]


def test_a_load_that_misses_both_slots_is_not_reported_as_unknown() -> None:
    world = pulsing(shards=1)
    (far,) = strangers(world)
    friend = world.client("friend", gateways=[far])
    world.run(PULSE_MS - 19)
    friend.ask(Sub(users=["ann"]))
    world.run(100)
    world.pause(W[1 - far])
    world.run(200)
    world.resume(W[1 - far])
    world.run(690)
    world.pause(W[1 - far])
    world.run(200)
    world.resume(W[1 - far])
    world.run(100)
    assert statuses(friend, "ann") == [UserStatus.OFFLINE]


@pytest.mark.parametrize("ahead_ms", [0, -3, -200])
def test_a_worker_answers_in_each_interval_though_beats_miss_their_slots(ahead_ms: int) -> None:
    """Every second beat is late. The worker's clock decides by how much it misses its slot."""
    world = pulsing()
    world.set_clock(W[0], ahead_ms=ahead_ms)
    world.run(1_400)
    frames = world.network.meter = Frames()
    for late_ms in (20, 200, 20, 300):
        world.pause(G[1])
        world.run(80 + late_ms)
        world.resume(G[1])
        world.run(920 - late_ms)
    answers = [at for at, sent in frames.sent[W[0], G[1]] if BeatAck in map(type, sent)]
    assert max(later - earlier for earlier, later in pairwise(answers)) <= PULSE_MS + 310
    assert set(attachments(world)) == {1}


def test_a_gateway_leaves_a_worker_that_its_beats_do_not_reach_before_anybody_is_marked() -> None:
    world = pulsing(nodes=3, shards=1, replicas=2)
    (far,) = strangers(world)
    arrive(world, "ann", [far])
    friend = watch(world, [(far + 1) % 3], users=["ann"])
    world.run(1_000)
    (before,) = world.gateway(far).inspect().attachments
    world.cut([before.worker], [G[far]], one_way=True)
    world.run(5_000)
    (after,) = world.gateway(far).inspect().attachments
    assert after.worker not in (None, before.worker)
    assert statuses(friend, "ann") == [UserStatus.ONLINE]


@pytest.mark.slow
def test_nodes_with_and_without_a_pulse_work_together() -> None:
    """A node without a pulse retransmits before the slot of its acknowledgement."""
    world = pulsing(nodes=3, replicas=2)
    world.config = replace(world.config, knobs=Knobs())
    world.kill(W[0], restart_after_ms=10)
    world.run(4_000)
    people = [arrive(world, user, [place % 3]) for place, user in enumerate(USERS)]
    friends = [watch(world, [index], users=USERS, name=f"friend{index}") for index in range(3)]
    before = attachments(world)
    status = keep_changing(world, people, 1_500)
    world.run(PULSE_MS + 50)
    assert {statuses(friend, user)[-1] for friend in friends for user in USERS} == {status}
    assert attachments(world) == before


@pytest.mark.slow
def test_the_pulse_comes_and_goes_with_the_seventeenth_node_and_nobody_notices() -> None:
    world = World(ClusterConfig(nodes=16, shards=2), seed=1, check_every=2_000)
    world.run(1_000)
    far = strangers(world)[:2]
    ann, watcher = arrive(world, "ann", far[:1]), watch(world, far[1:], users=["ann"])
    delays: list[int] = []
    for nodes in (16, 17, 16):
        world.rollout().scale(workers=nodes)
        assert world.run_until(lambda: world.rollout().step is None, 30_000)
        world.run(1_000)
        delays.append(0)
        for status in 2 * ("away", "online"):
            asked_ms = world.elapsed_ms
            ann.ask(Set(status=status))
            world.run(290)
            assert statuses(watcher, "ann")[-1] == status
            delays[-1] = max(delays[-1], watcher.told[-1][0] - asked_ms)
    assert max(delays[0], delays[2]) < 40 < delays[1] < 125 + 40
    assert set(statuses(watcher, "ann")) == {"away", "online"}


def test_a_pulse_changes_nothing_else_of_a_plan() -> None:
    plan = draw_plan(5, Options(pulse=True))
    assert plan.knobs.pulse_ms
    assert replace(plan, knobs=replace(plan.knobs, pulse_ms=0)) == draw_plan(
        5, Options(pulse=False)
    )


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a-reboot-and-two-cuts", *long_cases("three-short-cuts")])
def test_the_promise_holds_at_the_longest_pulse(name: str) -> None:
    plan = read_plan((ROOT / f"tests/simulation/schedules/{name}.toml").read_text())
    plan = replace(plan, knobs=replace(plan.knobs, pulse_ms=PULSE_MS))
    assert Scenario(plan).execute().violation is None
