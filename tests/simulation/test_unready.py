"""What a gateway publishes about a user while the user's intent is not yet available."""

import pytest

from presence_actors.core.commands import SetActivity
from presence_actors.core.ids import Topic, user_topic
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.vocabulary import Bye, Intent, Patch, Quality, UserStatus
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    arrive,
    asks,
    home,
    in_room,
    joins,
    leaves,
    place,
    small_world,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation


@pytest.mark.slow
def test_an_empty_replica_shows_no_user_that_may_be_invisible() -> None:
    """An unsynced replica cannot conclude from a missing intent that the user has none.

    ```
    w0  --X (restarts, empty) x---- cut ----x   bob connects: not seen ......... heal: not seen
    w1      bob is invisible  x             x
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    bob = arrive(world, "bob", [1])
    asks(world, bob, Intent(id=1, status="invisible"))
    bob.vanish()
    world.run(500)
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.kill(W[0], restart_after_ms=100)
    world.run(1_500)
    watcher = watch(world, [0], users=["bob"])
    arrive(world, "bob", [0], device="mobile")
    world.run(3_000)
    assert joins(watcher) == []
    world.heal()
    world.run(3_000)
    assert joins(watcher) == []
    assert in_room(watcher) == []
    assert set(statuses(watcher, "bob")) <= {UserStatus.UNKNOWN, UserStatus.OFFLINE}


@pytest.mark.slow
def test_a_status_is_unknown_until_the_gateway_has_the_records_of_a_resumed_user() -> None:
    world = small_world()
    alice = arrive(world, "alice", [1])
    world.act(G[1], SetActivity("alice", "meeting", {"room": 1}, world.now.wall + 60_000, False))
    world.run(2_000)
    world.cut([W[0], *G[:2]], [W[1]])
    world.kill(W[0], restart_after_ms=100)
    world.run(2_000)  # The empty replica gets her entry.
    alice.route = G[0]
    world.drop(alice)
    world.run(2_000)
    assert world.gateway(0).inspect().sessions == 1
    (status,) = world.query(0, topics=[], users=["alice"]).users
    assert status.status == UserStatus.UNKNOWN
    world.heal()
    world.run(3_000)
    (status,) = world.query(0, topics=[], users=["alice"]).users
    assert (status.status, status.activities) == (UserStatus.ONLINE, {"meeting": {"room": 1}})


def test_a_session_that_resumes_while_its_intent_is_unknown_stays_visible() -> None:
    """Without the intent, the replica keeps the session's previous visibility.

    ```
    g1  x-- cannot reach the shard of alice --x
    g1      alice comes back here             :  no event in the room
    ```
    """
    world = World(SimConfig(workers=2, gateways=2, shards=2, replicas=1, knobs=KNOBS), seed=1)
    world.run(600)
    shard = shard_of(user_topic("default", "alice"), shards=2)
    room = next(
        name
        for name in ("room:a", "room:b", "room:c", "room:d")
        if shard_of(Topic(f"default/{name}"), shards=2) != shard
    )
    watcher = watch(world, [0], topics=[room])
    alice = arrive(world, "alice", [0, 1], room)
    assert in_room(watcher, room) == ["alice"]
    far = world.gateway(1).inspect().attachments[shard].worker
    assert far is not None
    world.cut([G[1]], [far])
    world.drop(alice)
    world.run(KNOBS.grace_connection_ms + 2_000)
    assert world.gateway(1).inspect().sessions == 1
    assert in_room(watcher, room) == ["alice"]
    assert (joins(watcher), leaves(watcher)) == (["alice"], [])


def test_an_empty_replica_turns_no_user_offline_before_it_reports_its_sync_state() -> None:
    """A gateway must not assume that its next replica is synced because the last one was.

    ```
    w0, w1  --X  (both restart, empty)  --attached-->  X (lost for 100 ms)  --not ready-->
    g0      alice is unknown ............................................... unknown, then back
    ```
    """
    world = small_world()
    watcher = watch(world, [0], users=["alice"])
    alice = arrive(world, "alice", [1])
    alice.ask(Bye())
    world.run(300)
    for worker in W[:2]:
        world.kill(worker, restart_after_ms=KNOBS.unreachable_after_ms + 1_000)
    assert world.run_until(lambda: statuses(watcher, "alice")[-1] == UserStatus.UNKNOWN, 9_000)
    told = len(statuses(watcher, "alice"))
    assert world.run_until(lambda: home(world, 0) is not None, 9_000)
    world.cut([G[0]], W[:2])
    world.run(100)
    assert statuses(watcher, "alice")[told:] == []
    world.heal()
    assert world.run_until(lambda: world.gateway(0).ready, 9_000)
    world.run(300)
    assert statuses(watcher, "alice")[told:] == [UserStatus.OFFLINE]


def test_a_gateway_prefers_a_synced_worker_to_its_restarted_one() -> None:
    """A new incarnation does not inherit the sync state of the previous one.

    ```
    g0 --beat--> w0 (restarted, empty, cut off from w1): not synced      g0 --> w1
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    alice = arrive(world, "alice", [0])
    world.cut([W[0]], [W[1]])
    world.kill(W[0], restart_after_ms=5)
    world.run(6)
    alice.ask(Patch(topic=ROOM, meta={"n": 1}))
    assert world.run_until(lambda: home(world, 0) is None, KNOBS.gateway_beat_ms)
    assert world.run_until(lambda: home(world, 0) is not None, KNOBS.gateway_beat_ms // 2)
    assert home(world, 0) == W[1]


@pytest.mark.slow
def test_a_restarted_worker_reports_a_peer_that_it_has_never_reached_as_silent() -> None:
    """That peer may have accepted users that no other replica stores.

    Otherwise the room would look complete, and the users on the far side offline.

    ```
    w0 ---- w1 (restarted)       w1 syncs from w0
    w0 -X- w2 -X- w1             and has no message from w2
    g1 ---- w1                   room: partial, without w2
    ```
    """
    world = small_world(workers=3)
    place(world, {1: 1})
    others = [W[0], W[1], G[1]]
    world.cut(others, [W[2], G[0]])
    world.kill(W[1], restart_after_ms=100)
    world.run(100)
    world.cut([G[1]], [W[0]])
    world.run(KNOBS.unreachable_after_ms + 2_000)
    assert home(world, 1) == W[1]
    watcher = watch(world, [1])
    world.run(500)
    view = watcher.machine.view(ROOM)
    assert (view.quality, view.silent) == (Quality.PARTIAL, [G[0], W[2]])
    assert view.as_of is not None
    world.heal()
    world.run(2_000 + 2 * KNOBS.unreachable_after_ms)  # It has outlasted `unreachable_ms_max`.
    assert watcher.machine.view(ROOM).quality == Quality.COMPLETE
