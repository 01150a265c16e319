"""What replicas drop after the horizon, and how nodes recover from a longer absence."""

import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica.peers import repair
from presence_actors.core.session.interface import StatusHappened
from presence_actors.core.vocabulary import Bye, Intent, Set, Sub
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.world import World
from tests.long_runs import long_cases, variants
from tests.simulation.short_knobs import HORIZON_KNOBS, KNOBS, RETENTION_MS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    asks,
    home,
    in_room,
    leaves,
    live_rows,
    place,
    replicas,
    small_world,
    watch,
)

pytestmark = pytest.mark.simulation

HORIZON_MS = HORIZON_KNOBS.horizon_ms


def users(world: World, worker: int, room: str = ROOM) -> list[str]:
    """Return the users with a live row in a room at a worker."""
    return sorted(row.key[1] for row in live_rows(world, worker, room))


@pytest.mark.slow
def test_tombstones_are_kept_for_the_retention_time_and_then_dropped_everywhere() -> None:
    """Each replica drops tombstones independently. Live rows stay without being rewritten.

    ```
    w0, w1  bob leaves --retention--> no trace of bob; alice only sends heartbeats, and stays
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    arrive(world, "alice", [0])
    bob = arrive(world, "bob", [1])
    bob.ask(Bye())
    world.run(RETENTION_MS - 1_000)
    before = [replica.inspect() for replica in replicas(world)]
    assert [view.rows > view.entries for view in before] == [True, True]
    world.run(2_000)
    after = [replica.inspect() for replica in replicas(world)]
    assert [view.rows == view.entries for view in after] == [True, True]
    assert in_room(watcher) == ["alice"]
    assert leaves(watcher) == [("bob", "left")]
    assert agree(world)


@pytest.mark.slow
@pytest.mark.parametrize("parts_of", variants(2, 5_000))
@pytest.mark.parametrize("times", [0.9, 1.1, *long_cases(10.0)])
def test_a_partitioned_replica_recovers_without_stale_or_missing_rows(
    times: float, parts_of: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds for any length of the partition and any number of parts in the transfer.

    ```
    w0 g0  alice  carol leaves  dora, d1 ... d5 come             all agree
    w1 g1  bob  X---------------- times x horizon ---------X  erik came, frida left
    ```
    """
    monkeypatch.setattr(repair, "GOSSIP_ROWS_MAX", parts_of)
    world = small_world(knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    for name in ("alice", "carol"):
        arrive(world, name, [0])
    for name in ("bob", "frida"):
        arrive(world, name, [1])
    watchers = [watch(world, [index], name=f"watcher{index}") for index in (0, 1)]
    world.cut([W[0], G[0]], [W[1], G[1]])
    by_name = {client.name: client for client in world.clients}
    world.run(500)
    by_name["carol"].ask(Bye())
    by_name["frida"].ask(Bye())
    newcomers = ["dora", *(f"d{number}" for number in range(1, 6))]
    for name in newcomers:
        arrive(world, name, [0])
    arrive(world, "erik", [1])
    world.run(int(times * HORIZON_MS))
    assert [leaves(watcher) for watcher in watchers] == [[("carol", "left")], [("frida", "left")]]
    world.heal()
    world.run(3_000)
    assert [[user for user, _ in leaves(one)[1:]] for one in watchers] == [["frida"], ["carol"]]
    expected = sorted(["alice", "bob", "erik", *newcomers])
    assert [users(world, worker) for worker in (0, 1)] == [expected, expected]
    assert [in_room(watcher) for watcher in watchers] == [expected, expected]
    assert agree(world)
    world.run(RETENTION_MS)
    assert [in_room(watcher) for watcher in watchers] == [expected, expected]
    assert agree(world)


@pytest.mark.slow
@pytest.mark.parametrize("times", variants(1.1, 3.0))
def test_a_partitioned_third_replica_does_not_resurrect_removed_rows(
    times: float,
) -> None:
    """The replica keeps its stale rows, but relays no other origin until it has resynced.

    ```
    w0  carol leaves --retention--> forgotten
    w2  X------------------------------------ heals first with w1 only ---
    ```
    """
    world = small_world(workers=3, gateways=2, knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    arrive(world, "alice", [0])
    carol = arrive(world, "carol", [0])
    watcher = watch(world, [1])
    world.cut([W[2]], [W[0], W[1], G[0], G[1]])
    world.run(500)
    carol.ask(Bye())
    world.run(int(times * RETENTION_MS))
    assert users(world, 2) == ["alice", "carol"]
    world.heal()
    world.cut([W[2]], [W[0], G[0]])
    world.run(2_000)
    assert [users(world, worker) for worker in range(3)] == [["alice"]] * 3
    world.heal()
    world.run(2_000)
    assert [users(world, worker) for worker in range(3)] == [["alice"]] * 3
    assert leaves(watcher)[1:] == []
    assert agree(world)


@pytest.mark.slow
def test_old_incarnations_are_forgotten_with_all_their_rows() -> None:
    """Restarts of workers and gateways do not grow the set of origins.

    ```
    w0  dies, starts ... six times --horizon--> one incarnation of each worker remains
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    watcher = watch(world, [1, 0])
    arrive(world, "alice", [0, 1])
    for turn in range(6):
        world.kill(W[turn % 2], restart_after_ms=300)
        world.run(2_500)
        world.kill(G[0], restart_after_ms=300)
        world.run(2_500)
    assert replicas(world)[0].inspect().origins > 2
    world.run(RETENTION_MS + HORIZON_MS)
    assert [replica.inspect().origins for replica in replicas(world)] == [2, 2]
    assert in_room(watcher) == ["alice"]
    assert agree(world)


@pytest.mark.slow
def test_forwarded_rows_are_not_resent_when_an_incarnation_is_forgotten() -> None:
    """Gateways forwarded the rows to empty replicas, so no vector covers them.

    ```
    w0, w1  both restart, get bob's intent and carol's tombstone from g1
    w1      restarts --horizon--> its old incarnation is forgotten, and nothing is sent
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    bob = arrive(world, "bob", [1])
    asks(world, bob, Intent(id=1, status="dnd"))
    watch(world, [1])
    arrive(world, "carol", [1]).ask(Bye())
    world.run(100)
    for worker in W[:2]:
        world.kill(worker, restart_after_ms=300)
    world.run(KNOBS.unreachable_ms_max)
    assert [len(replica.maps()[DURABLE]) for replica in replicas(world)] == [2, 2]
    world.kill(W[1], restart_after_ms=300)
    world.run(HORIZON_MS - 1_000)
    assert replicas(world)[0].inspect().origins == 3
    meter = world.network.meter = TrafficMeter(frozenset(W[:2]))
    world.run(3_000)
    assert replicas(world)[0].inspect().origins == 2
    assert meter.sent_bytes == {}


@pytest.mark.slow
def test_a_worker_paused_for_longer_than_the_horizon_loses_no_rows() -> None:
    """Any rows of the worker that its peers have dropped are sent again when it resumes.

    ```
    w1     X-------- paused for more than the horizon ----- goes on
    w0, w2           forget nothing of w1 that its return does not bring back
    ```
    """
    world = small_world(workers=3, gateways=2, knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    world.pause(W[1])
    world.run(int(1.5 * HORIZON_MS))
    world.resume(W[1])
    world.run(4_000)
    assert [users(world, worker) for worker in range(3)] == [["alice", "bob"]] * 3
    assert agree(world)


@pytest.mark.slow
def test_a_gateway_that_was_away_for_longer_than_the_horizon_drops_what_ended_meanwhile() -> None:
    """The cursor is too old for a diff. After a full resync the clients get the net change.

    ```
    g1  watcher  X---------------------------X  carol is gone, dora is there
    w0, w1       carol leaves, forgotten; dora comes
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    carol = arrive(world, "carol", [0])
    watcher = watch(world, [1])
    assert in_room(watcher) == ["carol"]
    world.cut([G[1]], [W[0], W[1]])
    world.run(500)
    carol.ask(Bye())
    arrive(world, "dora", [0])
    world.run(RETENTION_MS + 2_000)
    assert in_room(watcher) == ["carol"]
    world.heal()
    world.run(2_000)
    assert in_room(watcher) == ["dora"]


@pytest.mark.slow
def test_a_gateway_drops_rows_of_an_incarnation_that_its_next_replica_has_forgotten() -> None:
    """No replica will send a tombstone for these rows, and no vector covers them.

    ```
    w0 g0  watcher sees alice  X------------------ w0 lost -> g0 attaches to w2
    w1 g1  alice goes, both die, w1 restarts --retention--> forgotten
    w2
    ```
    """
    world = small_world(workers=3, knobs=HORIZON_KNOBS)
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0])
    alice = arrive(world, "alice", [1])
    assert in_room(watcher) == ["alice"]
    world.cut([W[0], G[0]], [W[1], W[2], G[1]])
    alice.vanish()
    world.kill(G[1], restart_after_ms=None)
    world.kill(W[1], restart_after_ms=300)
    world.run(RETENTION_MS + HORIZON_MS)
    assert (users(world, 0), users(world, 2)) == (["alice"], [])
    assert in_room(watcher) == ["alice"]
    world.heal()
    world.cut([W[0]], [W[1], W[2], G[0], G[1]])
    world.run(KNOBS.unreachable_after_ms)
    assert home(world, 0) in (W[1], W[2])
    assert in_room(watcher) == []


@pytest.mark.slow
def test_memory_returns_to_its_baseline_after_many_sessions() -> None:
    """Ten generations of sessions leave no state behind.

    Known bug of another system: the fix for a race leaked memory.

    ```
    alice --------------------------------------------------------------->
    ten at a time come and go, ten times --retention--> rows, origins, log as before
    ```
    """
    world = small_world(knobs=HORIZON_KNOBS)
    watcher = watch(world, [0])
    alice = arrive(world, "alice", [0])
    world.run(1_000)
    baseline = [(view.rows, view.origins) for view in (r.inspect() for r in replicas(world))]
    for turn in range(10):
        guests = [arrive(world, f"u{turn}x{number}", [number % 2]) for number in range(10)]
        for guest in guests:
            guest.ask(Bye())
        alice.ask(Set(topic=ROOM, meta={"turn": turn}))
        world.run(500)
    assert all(replica.inspect().rows > 100 for replica in replicas(world))
    world.run(RETENTION_MS + 2_000)
    after = [(view.rows, view.origins) for view in (r.inspect() for r in replicas(world))]
    assert after == baseline
    for replica in replicas(world):
        columns = replica.maps()[PRESENCE].columns
        assert len(columns.entries.log) == len(columns.entries)
        assert columns.uncovered_count() == 0
    assert in_room(watcher) == ["alice"]
    assert agree(world)


@pytest.mark.slow
def test_an_old_entry_that_dies_with_its_gateway_and_replicas_is_marked_and_ends() -> None:
    """Only the watcher's gateway still has it, and it is older than the horizon."""
    knobs = Knobs(horizon_ms=300_000, unreachable_ms_max=100_000)
    world = World(ClusterConfig(nodes=4, shards=1, knobs=knobs), seed=1)
    world.run(3_000)
    lost = [index for index in range(4) if world.worker(index).replica(0)]
    ann = world.client("ann", gateways=lost[:1])
    bob = world.client("bob", gateways=[min({0, 1, 2, 3} - {*lost})])
    bob.ask(Sub(users=["ann"]))
    world.run(knobs.horizon_ms + 5_000)
    world.client("cho", gateways=lost[:1])  # The replica that has stamped her entry writes again.
    world.run(2_000)

    ann.vanish()
    for index in lost:
        world.kill(f"a/w{index}", restart_after_ms=3_000)
    shown = []
    for span_ms in (15_000, 75_000):
        world.run(span_ms)
        last = [one for _, one in bob.told if isinstance(one, StatusHappened)][-1].status
        shown.append((last.status, last.as_of is not None))
    assert shown == [("unreachable", True), ("offline", False)]
