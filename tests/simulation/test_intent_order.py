"""A user's latest intent wins, despite late arrivals and wrong clocks."""

from itertools import product

import pytest

from presence_actors.core.commands import Choose
from presence_actors.core.ids import UserId
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.session.credentials import ServerClock
from presence_actors.core.values import INTENT_KEY, decode_intent
from presence_actors.core.vocabulary import Intent, Ok
from presence_actors.lab.sim.cluster.network import Clog
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import (
    G,
    W,
    arrive,
    asks,
    home,
    place,
    replicas,
    small_world,
    watch,
)

pytestmark = pytest.mark.simulation


@pytest.mark.slow
def test_an_intent_that_reaches_a_replica_late_does_not_supersede_newer_ones() -> None:
    """The gateway has given up on that replica and written the intent through another one.

    ```
    alice --dnd, then not--> g0 - - dnd - - - - - - - - - - - - - -> w0   late
                             g0 --dnd, then not--> w1                     not dnd
    ```
    """
    world = small_world()
    place(world, {0: 0})
    alice = arrive(world, "alice", [0])
    line = Clog()
    others = [G[0], G[1], W[1]]
    world.network.impair(line, [*product([W[0]], others), *product(others, [W[0]])])
    alice.ask(Intent(status="dnd"))
    world.run(KNOBS.unreachable_after_ms + 1_000)
    assert home(world, 0) == W[1]
    assert isinstance(asks(world, alice, Intent(status="")), Ok)
    world.network.repair(line)
    for arrive_late in line.held:
        arrive_late()
    world.run(1_000)
    assert {stored_intent(replica) for replica in replicas(world)} == {""}


@pytest.mark.slow
def test_an_intent_that_a_gateway_reads_late_does_not_supersede_newer_ones() -> None:
    """The gateway stalls, and its client moves to another gateway meanwhile.

    ```
    alice --dnd--> g0 (stalled) ........................ resumes, reads "dnd" and the disconnect
          --dnd, then not--> g1 --> not dnd                                              not dnd
    ```
    """
    world = small_world()
    alice = arrive(world, "alice", [0, 1])
    world.pause(G[0])
    alice.ask(Intent(status="dnd"))
    world.run(2 * KNOBS.client_lease_ms + KNOBS.reconnect_ms_max)
    assert alice.link is not None
    assert alice.link[0] == G[1]
    assert isinstance(asks(world, alice, Intent(status="")), Ok)
    world.resume(G[0])
    world.run(1_000)
    assert {stored_intent(replica) for replica in replicas(world)} == {""}


def test_an_intent_queued_at_an_isolated_gateway_does_not_supersede_newer_ones() -> None:
    """The client moves to another gateway meanwhile.

    ```
    alice --away--> g0 -x- workers ......................... heal, g0 sends: away
          --away, then invisible--> g1 --> invisible                                     invisible
    ```
    """
    world = small_world()
    alice = arrive(world, "alice", [0, 1])
    world.cut([G[0]], W[:2])
    alice.ask(Intent(status="away"))
    world.run(KNOBS.unreachable_after_ms)
    while alice.link is None or alice.link[0] == G[0]:
        world.drop(alice)
        world.run(KNOBS.reconnect_ms_max)
    assert isinstance(asks(world, alice, Intent(status="invisible")), Ok)
    world.heal()
    world.run(1_000)
    assert {stored_intent(replica) for replica in replicas(world)} == {"invisible"}


@pytest.mark.slow
def test_an_intent_sent_to_empty_replicas_is_not_superseded_by_an_older_one() -> None:
    """While all replicas restart, an app server sets it at a gateway with no state for alice.

    ```
    g0 stores: invisible --------------- w0, w1 (new) --- g0 forwards: invisible
    g1 <--set alice's intent to dnd----                 `-- waits until then ------- dnd
    ```
    """
    world = small_world()
    alice = arrive(world, "alice", [0])
    for status in ("invisible", "", "invisible"):
        assert isinstance(asks(world, alice, Intent(status=status)), Ok)
        world.run(300)
    for worker in W[:2]:
        world.kill(worker, restart_after_ms=600)
    world.run(100)
    request = world.act(G[1], Choose(UserId("alice"), Intent(status="dnd")))
    world.run(KNOBS.startup_grace_ms + 2_000)
    assert world.acted[request].refusal is None
    assert {stored_intent(replica) for replica in replicas(world)} == {"dnd"}


@pytest.mark.parametrize("sends_time", [True, False])
@pytest.mark.parametrize("last", ["stalled", "other"])
def test_intents_keep_their_order_across_a_stalled_gateway(last, sends_time, monkeypatch):
    """Without the client's time, a frame counts as made when the stall began."""
    if not sends_time:
        monkeypatch.setattr(ServerClock, "at", lambda *_: None)
    world = small_world()
    steps = [(arrive(world, "alice", [0]), "dnd"), (arrive(world, "alice", [1]), "away")]
    world.pause(G[0])
    for client, status in steps if last == "other" else reversed(steps):
        world.run(100)
        client.ask(Intent(status=status))
    world.run(KNOBS.stall_ms)
    world.resume(G[0])
    world.run(2_000)
    expected = "dnd" if last == "stalled" and sends_time else "away"
    assert {stored_intent(replica) for replica in replicas(world)} == {expected}


def test_a_stall_keeps_the_order_of_the_intents_of_one_connection(monkeypatch):
    monkeypatch.setattr(ServerClock, "at", lambda *_: None)
    world = small_world()
    alice = arrive(world, "alice", [0])
    world.pause(G[0])
    for status in ("away", "invisible", "dnd"):
        alice.ask(Intent(status=status))
    world.run(KNOBS.stall_ms + 1_000)
    world.resume(G[0])
    world.run(2_000)
    assert {stored_intent(replica) for replica in replicas(world)} == {"dnd"}


@pytest.mark.parametrize("ahead_ms", [-3_600_000, 3_600_000])
def test_a_gateway_with_a_wrong_clock_dates_intents_by_the_clocks_of_the_workers(ahead_ms):
    """Gateway g0 is partitioned, so only the times can order the two intents."""
    world = small_world()
    steps = [(arrive(world, "alice", [0]), "dnd"), (arrive(world, "alice", [1]), "away")]
    if ahead_ms < 0:
        steps.reverse()
    world.set_clock(G[0], ahead_ms=ahead_ms)
    world.cut([G[0]], W[:2])
    for client, status in steps:
        client.ask(Intent(status=status))
        world.run(200)
    world.heal()
    world.run(3_000)
    assert {stored_intent(replica) for replica in replicas(world)} == {steps[-1][1]}


@pytest.mark.slow
@pytest.mark.parametrize("last", ["dnd", "invisible"])
@pytest.mark.parametrize("later_ms", [100, 20_000])
def test_turns_that_piled_up_at_a_partitioned_gateway_supersede_no_newer_intent(last, later_ms):
    world = small_world()
    laptop, phone = arrive(world, "alice", [0]), arrive(world, "alice", [1])
    world.cut([G[0]], W[:2])
    for status in ("dnd", "invisible", "invisible", ""):
        laptop.ask(Intent(status=status))
    world.run(later_ms)
    assert isinstance(asks(world, phone, Intent(status=last)), Ok)
    world.run(200)
    world.heal()
    world.run(3_000)
    assert {stored_intent(replica) for replica in replicas(world)} == {last}


def test_an_intent_over_http_is_dated_on_arrival():
    world = small_world()
    world.cut([G[1]], W[:2])
    world.act(G[1], Choose(UserId("alice"), Intent(status="dnd")))
    alice = world.client("alice", gateways=[1])
    world.run(100)
    alice.ask(Intent(status="invisible"))
    world.run(200)
    world.heal()
    world.run(3_000)
    assert {stored_intent(replica) for replica in replicas(world)} == {"invisible"}


def test_a_gateway_forwards_an_invisible_intent_that_its_view_of_the_user_lacks() -> None:
    """Otherwise that gateway alone would hide the user, even after later intents.

    ```
    alice --invisible--> g0 --> w0 --> g1     g0 and w0 die before w1 has the intent
    bob --watch alice--> g1 --> w1            the view is not loaded when g1 attaches
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 0})
    alice = arrive(world, "alice", [0])
    world.cut([W[0]], [W[1]])
    asks(world, alice, Intent(status="invisible"))
    alice.vanish()
    for name in (W[0], G[0]):
        world.kill(name, restart_after_ms=None)
    watch(world, [1], users=["alice"], name="bob")
    world.run(KNOBS.unreachable_after_ms)
    assert stored_intent(replicas(world)[1]) == "invisible"


def stored_intent(replica: ReplicaMachine) -> str:
    """Return the status of alice's intent as a replica stores it."""
    row = replica.maps()[DURABLE].get(("default/user:alice", "alice", INTENT_KEY))
    assert row is not None
    return decode_intent(row.value).status
