"""Nodes with the default settings: what their death looks like, and what a change costs."""

from collections import Counter
from dataclasses import dataclass, field
from itertools import combinations, pairwise
from typing import Final

import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Beat, BeatAck, GossipDelta, GossipPromise, PeerMessage
from presence_actors.core.vocabulary import Intent, Ok, Patch, Quality, Set, UserStatus
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.steering import ROOM, G, W, arrive, asks, in_room, leaves, statuses, watch

pytestmark = pytest.mark.simulation

KNOBS: Final = Knobs()
USERS: Final = [f"user{number}" for number in range(6)]


def nodes(count: int = 2, *, shards: int = 4) -> World:
    """Return a ready world of nodes."""
    world = World(ClusterConfig(nodes=count, shards=shards), seed=1, check_every=200)
    world.run(1_000)
    return world


def homes(world: World, gateway: int) -> set[NodeName | None]:
    """Return the workers that a gateway uses."""
    return {one.worker for one in world.gateway(gateway).inspect().attachments}


@dataclass(slots=True)
class Frames(TrafficMeter):
    """Records the frames between different nodes."""

    members: frozenset[NodeName] = frozenset()
    #: {(sender, receiver): the time and the messages of each frame}.
    sent: dict[tuple[NodeName, NodeName], list[tuple[Instant, list[PeerMessage]]]] = field(
        default_factory=dict
    )

    def note(
        self, now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
    ) -> None:
        if sender[-1] != to[-1]:
            self.sent.setdefault((sender, to), []).append((now, messages))

    def count(self, sender: NodeName, to: NodeName) -> Counter[type]:
        """Count the messages of one link by their kind."""
        return Counter(type(one) for _, frame in self.sent.get((sender, to), ()) for one in frame)


def crowd(world: World) -> tuple[list[Client], list[Client]]:
    """Return users at `g0`, and watchers at `g1` of their room and of them."""
    people = [arrive(world, user, [0, 1]) for user in USERS]
    watchers = [watch(world, [1]), watch(world, [1], topics=[], users=USERS, name="friend")]
    world.run(1_000)
    assert in_room(watchers[0]) == USERS
    return people, watchers


# A node dies.


@pytest.mark.slow
@pytest.mark.parametrize(("count", "down_ms"), [(2, 100), (2, 2_500), (3, 2_500)])
def test_a_node_that_restarts_soon_causes_no_event(count: int, down_ms: int) -> None:
    """The clients return after their backoff, which may be later than `unreachable_after_ms`.

    ```
    w0 g0   users  X ...... restarted ..... the users are back, here or at g1
    w1 g1   watchers ---------------- no event at all ------------------------
    ```
    """
    world = nodes(count)
    people, watchers = crowd(world)
    before = [len(watcher.told) for watcher in watchers]
    world.kill(W[0], restart_after_ms=down_ms)
    world.run(down_ms + KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms + 2_000)
    assert all(client.link is not None for client in people)
    assert [one.told[since:] for one, since in zip(watchers, before, strict=True)] == [[], []]


@pytest.mark.slow
def test_users_of_a_silent_node_are_unreachable_until_it_restarts() -> None:
    """No replica can tell a dead node from a partition. Its successor ends the entries."""
    world = nodes(shards=1)
    people, (watcher, friend) = crowd(world)
    world.kill(G[0], restart_after_ms=None)
    for client in people:
        client.vanish()
    world.run(KNOBS.unreachable_after_ms + 500)
    assert len(watcher.machine.view(ROOM).unreachable) == len(USERS)
    world.run(KNOBS.lost_grace_ms + 5_000)
    assert (in_room(watcher), statuses(friend, USERS[0])[-1]) == (USERS, UserStatus.UNREACHABLE)
    world.start(W[0])
    world.run(KNOBS.lost_grace_ms + 2_000)
    assert sorted(leaves(watcher)) == [(user, "gateway_lost") for user in USERS]
    assert statuses(friend, USERS[0])[-1] == UserStatus.OFFLINE
    assert watcher.machine.view(ROOM).quality == Quality.COMPLETE


@pytest.mark.slow
def test_a_gateway_returns_to_its_own_store_unnoticed() -> None:
    """After a restart, the gateway uses the other worker until its own has synced.

    ```
    w0   X  restarted, cut off from w1 ........ healed, synced
    g0   X  restarted --> w1 .................................. --> w0     no event
    ```
    """
    world = nodes()
    arrive(world, "alice", [1])
    world.cut([W[0]], [W[1]])
    world.kill(W[0], restart_after_ms=100)
    world.run(1_000)
    watcher = watch(world, [0], users=["alice", "absent"])
    assert homes(world, 0) == {W[1]}
    before = len(watcher.told)
    world.heal()
    assert world.run_until(lambda: W[0] in homes(world, 0), 3 * KNOBS.gateway_beat_ms)
    assert world.run_until(lambda: homes(world, 0) == {W[0]}, KNOBS.gateway_beat_ms), "four waves"
    world.run(5_000)
    assert homes(world, 0) == {W[0]}
    assert watcher.told[before:] == []


@pytest.mark.parametrize(
    ("before", "chosen", "shown"),
    [
        ("dnd", "away", UserStatus.AWAY),
        ("dnd", "invisible", UserStatus.OFFLINE),
        ("invisible", "away", UserStatus.OFFLINE),
    ],
)
def test_an_intent_at_an_empty_replica_follows_the_history_that_it_lacks(
    before: str, chosen: str, shown: UserStatus
) -> None:
    """The older intent has a greater turn, but wins only if it is `invisible`.

    ```
    w0   invisible twice, then `before`   stalls ................ continues
    w1                                      X  restarted, `chosen`   syncs
    ```
    """
    world = nodes(shards=1)
    alice = arrive(world, "alice", [1])
    for status in ("invisible", "", "invisible", before):
        asks(world, alice, Intent(status=status))
    world.pause(W[0])
    world.kill(W[1], restart_after_ms=100)
    world.run(KNOBS.reconnect_jitter_ms + KNOBS.startup_grace_ms)
    assert isinstance(asks(world, alice, Intent(status=chosen), within_ms=2_000), Ok)
    world.resume(W[0])
    friend = watch(world, [0], users=["alice"])
    world.run(5_000)
    assert statuses(friend, "alice")[-1] == shown


@pytest.mark.slow
def test_a_watcher_is_corrected_if_it_saw_a_leave_that_was_lost_with_its_node() -> None:
    """No replica ever reaches the watcher's cursor, so its gateway stops waiting for that.

    ```
    w0 g0   cut off   alice's leave   X
    w1 g1   cut off                   the watcher   healed ...... checksum, alice
    w2 g2   cut off   alice
    ```
    """
    knobs = Knobs(grace_silence_ms=1, lease_ms=600_000)
    world = World(
        ClusterConfig(nodes=3, replicas=3, shards=1, knobs=knobs), seed=1, check_every=200
    )
    world.run(1_000)
    alice, watcher = arrive(world, "alice", [0, 2]), watch(world, [0, 1])
    for one, other in combinations(range(3), 2):
        world.cut([W[one], G[one]], [W[other], G[other]])
    world.drop(alice)
    world.run(KNOBS.grace_connection_ms + 5_000)
    world.kill(W[0], restart_after_ms=None)
    world.run(KNOBS.reconnect_jitter_ms + 2_000)
    world.heal()
    world.start(W[0])
    world.run(10_000)
    assert [user for user, _ in leaves(watcher)] == ["alice"]
    assert (in_room(watcher), watcher.machine.view(ROOM).quality) == (["alice"], Quality.COMPLETE)


@pytest.mark.slow
def test_the_clients_of_a_zombie_node_move_when_it_ends() -> None:
    world = nodes()
    alice, watcher = arrive(world, "alice", [0]), watch(world, [1])
    world.split_life(W[0])
    world.run(1_000)
    assert (alice.link is not None, world.gateway(0).inspect().connections) == (True, 0)
    world.end_zombie(W[0])
    world.run(KNOBS.reconnect_jitter_ms + 1_000)
    assert sum(world.gateway(index).inspect().connections for index in (0, 1)) == 2
    assert (in_room(watcher), leaves(watcher)) == (["alice"], [])


# Ticks.


@pytest.mark.slow
def test_a_quiet_cluster_delivers_a_change_at_once() -> None:
    """A change reaches a watcher at the other node in the 4 ms that it spends on links."""
    world = nodes()
    alice, watcher = arrive(world, "alice", [0]), watch(world, [1])
    took_ms: list[int] = []
    for number in range(100):
        asked_ms = world.elapsed_ms
        alice.ask(Patch(topic=ROOM, meta={"n": number}))
        world.run(101)
        took_ms.append(watcher.told[-1][0] - asked_ms)
    assert min(took_ms) > 0
    assert max(took_ms) <= 4


@pytest.mark.slow
def test_a_busy_node_sends_each_peer_one_frame_per_tick() -> None:
    """Each node takes a change every millisecond, in rooms of all shards.

    A batch of changes goes out in one frame. An idle round may have a tick of its own.
    """
    world = nodes()
    rooms = [f"room:{number}" for number in range(100)]
    people = [world.client(f"user{index}", gateways=[index % 2]) for index in range(200)]
    watcher = watch(world, [1], topics=rooms)
    frames = Frames()
    for step in range(800):
        if step == 300:
            world.network.meter = frames
        for index in (2 * step % 200, (2 * step + 1) % 200):
            people[index].ask(Set(topic=rooms[index // 2], meta={"n": step}))
        world.run(1)
    world.network.meter = None
    for link in ((W[0], W[1]), (W[1], W[0])):
        times = [at for at, _ in frames.sent[link]]
        assert min(later - at for at, later in pairwise(times)) >= KNOBS.flush_ms
        assert len(times) <= 500 // KNOBS.batch_ms + 1 + 500 // KNOBS.gossip_idle_ms
        assert frames.count(*link)[GossipDelta] >= 4 * (500 // KNOBS.batch_ms)
    # Gateways write to their own stores, and only exchange beats with the others.
    for gateway, worker in ((G[0], W[1]), (G[1], W[0])):
        assert frames.count(gateway, worker).keys() == {Beat}
        assert frames.count(worker, gateway).keys() == {BeatAck}
    world.run(100)
    for number, room in enumerate(rooms):
        assert [one.meta["n"] for one in watcher.machine.entries(room).values()] == [
            700 + number
        ] * 2


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_an_idle_node_sends_each_peer_one_promise_per_interval(*, restarts: bool) -> None:
    """One promise covers all shards, also after writes and after a restart."""
    world = nodes(shards=16)
    crowd(world)
    if restarts:
        world.kill(W[0], restart_after_ms=100)
    world.run(5_000)
    frames = world.network.meter = Frames()
    world.run(20 * KNOBS.gossip_idle_ms)
    for link in ((W[0], W[1]), (W[1], W[0])):
        assert frames.count(*link) == {GossipPromise: 20}


@pytest.mark.slow
def test_a_very_long_pause_between_ticks_does_not_stop_expiry() -> None:
    """A tick that is later than `stall_ms` would count as a stall, and each tick would be."""
    knobs = Knobs(flush_ms=600)
    world = World(ClusterConfig(shards=2, knobs=knobs), seed=1)
    world.run(5_000)
    alice = world.client("alice", gateways=[0])
    world.run(5_000)
    assert world.gateway(0).inspect().sessions == 1
    alice.reachable = False
    world.drop(alice)
    world.run(knobs.grace_connection_ms + 2_000)
    assert world.gateway(0).inspect().sessions == 0
