"""All processes of a cluster restart while its clients keep running."""

from itertools import groupby

import msgspec
import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.commands import Publish
from presence_actors.core.events import ClientTurnedAway
from presence_actors.core.session.interface import ViewHappened
from presence_actors.core.vocabulary import Intent, Ok, Quality, Sub, UserStatus
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import seeds
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    arrive,
    asks,
    in_room,
    joins,
    leaves,
    status_frames,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation

#: Reconnect delays far longer than `startup_grace_ms`.
PATIENT = msgspec.structs.replace(KNOBS, reconnect_jitter_ms=2_000, reconnect_ms_max=6_000).check()
USERS = [f"user{number}" for number in range(8)]


def cluster(*, nodes: bool, webhook: str = "") -> ClusterConfig:
    """Return two workers and two gateways, as nodes or apart."""
    count = 2 if nodes else 0
    return SimConfig(nodes=count, workers=2, gateways=2, shards=2, webhook=webhook, knobs=PATIENT)


def come_back(world: World, *clients: Client) -> None:
    """Let frozen clients reconnect, one after the other."""
    for client in clients:
        client.thaw()
        world.run(100)
        assert client.link is not None


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(0, fresh=3))
@pytest.mark.parametrize("nodes", [True, False], ids=["nodes", "apart"])
def test_a_full_restart_causes_no_leave_for_users_that_reconnect(seed: int, *, nodes: bool) -> None:
    """The first client to return finds an empty cluster, and must get no leaves for the others.

    ```
    all processes  --X ... outage ... start, empty --
    watcher          lost ......... back: starting ................ complete: zoe has left
    user0..7         lost ............ back, one after the other      (zoe never comes back)
    ```
    """
    world = World(cluster(nodes=nodes, webhook="http://127.0.0.1:1/"), seed=seed)
    notices: list[tuple[str, str]] = []
    world.notified = lambda _node, notify, _answer: notices.append((notify.user, notify.status))
    world.run(600)
    first, *others = (
        arrive(world, name, [number % 2], ROOM, "room:other") for number, name in enumerate(USERS)
    )
    zoe = arrive(world, "zoe", [0])
    watcher = watch(world, [0], users=[*USERS, "zoe"])
    reader = watch(world, [1], name="reader")
    before = len(watcher.told)
    assert joins(watcher) == [*USERS, "zoe"]
    for name in list(world.processes):
        world.kill(name, restart_after_ms=3_000)
    world.run(10)
    zoe.vanish()
    # Suspended until its reconnect delay is over, a client returns as soon as it is thawed.
    for client in (watcher, reader, first, *others):
        client.freeze()
    world.run(3_000)
    # Each gateway learns of the restart from the first client that resumes there.
    watcher.route, reader.route = G[0], G[1]
    come_back(world, watcher, reader, first)
    lost = [Quality.PARTIAL, Quality.STARTING]
    assert world.run_until(lambda: in_view(watcher, before) == lost, 10_000)
    answer = world.query(0, topics=[ROOM], users=["zoe"])
    assert answer is not None
    assert (answer.topics[0].quality, answer.users[0].status) == ("starting", UserStatus.UNKNOWN)
    newcomer = watch(world, [0], name="newcomer")
    assert world.run_until(lambda: in_room(newcomer) != [], 10_000)
    assert newcomer.machine.view(ROOM).quality == Quality.STARTING
    # A first subscription to a room does not have to wait either.
    reader.ask(Sub(topics=["room:other"]))
    assert world.run_until(lambda: in_room(reader, "room:other") != [], 10_000)
    assert reader.machine.view("room:other").quality == Quality.STARTING
    world.run(2 * PATIENT.startup_grace_ms)
    assert in_room(newcomer) == [first.name]
    come_back(world, *others)
    assert world.run_until(lambda: in_view(watcher, before) != lost, 10_000)
    world.run(500)
    assert in_view(watcher, before) == [*lost, Quality.COMPLETE]
    assert [user for user, _ in leaves(watcher)] == ["zoe"]
    assert joins(watcher) == [*USERS, "zoe"]
    assert in_room(watcher) == in_room(newcomer) == USERS
    assert leaves(newcomer) == []
    for name in USERS:
        assert UserStatus.OFFLINE not in statuses(watcher, name)
        assert statuses(watcher, name)[-1] == UserStatus.ONLINE
    assert statuses(watcher, "zoe")[-1] == UserStatus.OFFLINE
    assert {status for _, status in notices} == {UserStatus.ONLINE}


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [True, False], ids=["nodes", "apart"])
def test_clients_restore_their_intents_after_a_full_restart(*, nodes: bool) -> None:
    """A client sends its intent in its hello, so an invisible user never appears.

    ```
    alice  --invisible--   all processes die, and start empty   back: seen nowhere
    bob    --away, dnd--                                        back: dnd
    ```
    """
    world = World(cluster(nodes=nodes), seed=1)
    world.run(600)
    alice, bob, mobile = (arrive(world, name, [0, 1]) for name in ("alice", "bob", "bob"))
    assert isinstance(asks(world, alice, Intent(id=1, status="invisible")), Ok)
    assert isinstance(asks(world, bob, Intent(id=1, status="away")), Ok)
    world.run(3 * PATIENT.drift_ms_max)
    assert isinstance(asks(world, mobile, Intent(id=1, status="dnd")), Ok)
    watcher = watch(world, [0, 1], users=["alice", "bob"])
    before = len(watcher.told)
    for name in list(world.processes):
        world.kill(name, restart_after_ms=3_000)
    world.run(30_000)
    assert joins(watcher) == ["bob", "bob"]
    shown = {frame.status for frame in status_frames(watcher, "alice", after=before)}
    assert shown <= {UserStatus.UNKNOWN, UserStatus.OFFLINE}
    assert statuses(watcher, "bob")[-1] == UserStatus.DND
    assert {entry.shown for entry in watcher.machine.entries(ROOM).values()} == {"dnd"}


def in_view(watcher, after):
    """Return the changes of the reported quality, skipping the first `after` events."""
    events = [event for _, event in watcher.told[after:] if isinstance(event, ViewHappened)]
    return [quality for quality, _ in groupby(event.quality for event in events)]


def test_a_slow_start_of_a_new_cluster_is_not_taken_for_a_restart() -> None:
    """A cursor names replicas of one shard that are older than all those of another."""
    config = SimConfig(workers=2, gateways=2, shards=2, replicas=1, knobs=Knobs())
    world = World(config, seed=1)
    world.kill(W[1], restart_after_ms=2 * config.knobs.drift_ms_max)
    world.run(2 * config.knobs.drift_ms_max + 10_000)
    rooms = [f"room:{number}" for number in range(6)]
    arrive(world, "ann", [0], *rooms)
    watcher, mover = watch(world, [0], topics=rooms), watch(world, [1, 0], topics=rooms, name="bob")
    world.run(1_000)
    watcher.told.clear()
    world.drop(mover)
    world.run(5_000)
    assert [event for _, event in watcher.told] == []
    assert {mover.machine.view(room).quality for room in rooms} == {Quality.COMPLETE}


@pytest.mark.slow
@pytest.mark.slow
def test_workers_that_start_seconds_apart_end_their_waits_together_and_without_a_mark() -> None:
    config = SimConfig(workers=2, gateways=1, shards=2, replicas=1)
    world = World(config, seed=1)
    world.run(1_000)
    arrive(world, "ann", [0])
    world.run(5_000)
    world.replace_cluster(config, late=[W[1]])
    world.run(6_000)
    world.start(W[1])
    world.run(10_000)
    watcher = watch(world, [0], users=USERS)
    world.run(65_000)
    shown = {(one.status, one.certain) for name in USERS for one in status_frames(watcher, name)}
    assert shown == {("unknown", False), ("offline", True)}
    assert {statuses(watcher, name)[-1] for name in USERS} == {"offline"}


@pytest.mark.slow
def test_a_phone_that_misses_a_crash_of_all_nodes_is_not_reported_as_offline() -> None:
    """It resumes no session, so only the roster tells the gateways that they had predecessors."""
    knobs = msgspec.structs.replace(KNOBS, heartbeat_ms=4_000, client_lease_ms=8_000)
    config = ClusterConfig(shards=2, knobs=knobs, webhook="http://127.0.0.1:1/")
    world = World(config, seed=0, disks=True)
    notices: list[str] = []
    world.notified = lambda _node, notify, _answer: notices.append(notify.status)
    beat = Publish("ann", "phone", "online", "phone", {}, 3 * knobs.heartbeat_ms)
    world.run(1_000)
    world.act(G[0], beat)
    world.run(knobs.heartbeat_ms)
    world.act(G[0], beat)
    next_beat_ms = world.elapsed_ms + 2 * knobs.heartbeat_ms  # One beat is lost.
    for name in list(world.processes):
        world.kill(name, restart_after_ms=200)
    world.run(1_000)
    while world.elapsed_ms < next_beat_ms:
        (ann,) = world.query(0, topics=[], users=["ann"]).users
        assert ann.status != UserStatus.OFFLINE or ann.as_of is not None
        world.run(250)
    world.act(G[0], beat)
    world.run(2 * knobs.heartbeat_ms)
    assert set(notices) == {UserStatus.ONLINE}
    (absent,) = world.query(0, topics=[], users=["bob"]).users
    assert (absent.status, absent.as_of) == (UserStatus.OFFLINE, None)


class Restart:
    """Four nodes with the default settings have just restarted. Only the watcher is back."""

    def __init__(self, users: int) -> None:
        config = ClusterConfig(nodes=4, shards=4, webhook="http://127.0.0.1:1/")
        self.world = world = World(config, seed=0, disks=True)
        self.reported: set[str] = set()
        world.notified = self._take
        world.run(5_000)
        self.names = [f"user{number}" for number in range(users)]
        self.clients = [arrive(world, name, [0]) for name in self.names]
        self.watcher = watch(world, [1], users=self.names)
        world.run(10_000)
        for name in list(world.processes):
            world.kill(name, restart_after_ms=1_000)
        world.run(10)
        for client in self.clients:
            client.freeze()
        world.run(1_000)
        self._began_ms = world.elapsed_ms

    def _take(self, _node, notify, _answer) -> None:
        if notify.status == UserStatus.OFFLINE:
            self.reported.add(notify.user)

    def run_to(self, second: float) -> None:
        self.world.run(self._began_ms + int(second * 1_000) - self.world.elapsed_ms)

    def assert_offline(self, names: list[str]) -> None:
        shown = {one for one in self.names if UserStatus.OFFLINE in statuses(self.watcher, one)}
        left = {user for user, _ in leaves(self.watcher)}
        assert (shown, left, self.reported) == ({*names},) * 3


@pytest.mark.long
def test_the_wait_goes_on_while_a_crowd_is_still_returning() -> None:
    """A slow proxy lets two clients through in a second, so no gateway turns any away."""
    restart = Restart(users=70)
    for number, client in enumerate(restart.clients[1:]):
        restart.run_to(60 + number / 2)
        client.thaw()
    restart.assert_offline([])
    restart.run_to(172)
    restart.assert_offline(["user0"])


@pytest.mark.slow
def test_neither_an_early_crowd_nor_a_few_late_clients_prolong_the_wait() -> None:
    restart = Restart(users=40)
    for second, clients in (55, restart.clients[10:]), (70, restart.clients[1:10]):
        restart.run_to(second)
        come_back(restart.world, *clients)
    restart.run_to(82)
    restart.assert_offline(["user0"])


@pytest.mark.long
def test_a_gateway_that_keeps_turning_clients_away_prolongs_the_wait() -> None:
    restart = Restart(users=1)
    for second in range(30, 151, 30):
        restart.run_to(second)
        restart.world.tell(G[0], ClientTurnedAway(0))
    restart.run_to(224)
    restart.assert_offline([])
    restart.run_to(227)
    restart.assert_offline(["user0"])


@pytest.mark.slow
def test_an_overload_does_not_bring_back_a_wait_that_has_ended() -> None:
    restart = Restart(users=1)
    restart.run_to(82)
    restart.world.tell(G[0], ClientTurnedAway(0))
    restart.run_to(87)
    assert statuses(restart.watcher, "user0")[-1] == UserStatus.OFFLINE
