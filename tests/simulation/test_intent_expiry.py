"""A choice ends, by itself or by the next one: it is over then, whatever clocks and links do."""

from __future__ import annotations

from itertools import product

import pytest

from presence_actors.core.commands import Choose
from presence_actors.core.ids import UserId
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.values import INTENT_KEY, decode_intent
from presence_actors.core.vocabulary import Intent, Ok, UserStatus
from presence_actors.sim.network import Clog
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import (
    G,
    W,
    arrive,
    asks,
    home,
    in_room,
    place,
    replicas,
    small_world,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("back_ms", [4, KNOBS.gateway_tick_ms - 1, 5_000])
def test_a_clock_that_is_set_back_does_not_leave_anybody_hidden(back_ms: int) -> None:
    """The end of a choice is to come again then, and is waited for again (2026-11-24, seed 1177).

    ```
    g0's clock  ---------- set back --- the alarm rings, too early --- the end ---------->
    bob         invisible .................................................. seen again
    ```
    """
    world = small_world()
    watcher = watch(world, [1], users=["bob"])
    bob = arrive(world, "bob", [0])
    until = world.now.wall + 2_000
    asks(world, bob, Intent(id=1, status="invisible", until=until))
    assert in_room(watcher) == []
    world.set_clock(G[0], ahead_ms=-back_ms)
    world.run(2_000 + back_ms + 500)
    assert in_room(watcher) == ["bob"]
    assert statuses(watcher, "bob")[-1] == UserStatus.ONLINE


@pytest.mark.parametrize("ahead_ms", [-60_000, 60_000])
def test_a_clock_that_was_wrong_when_a_choice_ended_leaves_nobody_hidden_nor_seen(
    ahead_ms: int,
) -> None:
    """Once it is right, the choice is looked at again (2026-12-20, seed 1635).

    ```
    g0's clock  ---- a minute behind ---------------- right ------------------------------>
    bob         invisible .......... the end ........ seen
    g0's clock  ---- a minute ahead -- right --------------------------------------------->
    carol       invisible ............................ the end ....... seen
    ```
    """
    world = small_world()
    watcher = watch(world, [1], users=["bob"])
    bob, begins = arrive(world, "bob", [0]), world.elapsed_ms
    asks(world, bob, Intent(id=1, status="invisible", until=world.now.wall + 10_000))
    world.run(1_000)
    world.set_clock(G[0], ahead_ms=ahead_ms)
    world.run(5_000 if ahead_ms > 0 else 14_000)
    world.set_clock(G[0], ahead_ms=0)
    world.run(2 * KNOBS.gateway_beat_ms)
    hidden = world.elapsed_ms - begins < 10_000
    assert in_room(watcher) == ([] if hidden else ["bob"])
    world.run(10_000)
    assert in_room(watcher) == ["bob"]
    assert statuses(watcher, "bob")[-1] == UserStatus.ONLINE


@pytest.mark.parametrize("span_ms", range(6, 30, 3))
def test_a_choice_that_is_over_before_the_next_tick_hides_nobody_for_good(span_ms: int) -> None:
    """It hid its user's entries when it came back from the replica (2026-11-24)."""
    world = small_world()
    watcher = watch(world, [1], users=["bob"])
    bob = arrive(world, "bob", [0])
    asks(world, bob, Intent(id=1, status="invisible", until=world.now.wall + span_ms))
    world.run(500)
    assert in_room(watcher) == ["bob"]
    assert statuses(watcher, "bob")[-1] == UserStatus.ONLINE


def test_a_choice_that_reaches_a_replica_late_does_not_beat_those_made_since() -> None:
    """Its gateway had given that replica up, and had another one write it.

    ```
    alice --dnd, then not--> g0 - - dnd - - - - - - - - - - - - - -> w0   late
                             g0 --dnd, then not--> w1                     not dnd
    ```
    Found by seed 1558 of `presence sim` (plan version 3), 2026-12-20.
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
    assert {chosen(replica) for replica in replicas(world)} == {""}


def test_a_choice_that_a_gateway_reads_late_does_not_beat_those_made_since() -> None:
    """It stood still, and its client has long been at another one.

    ```
    alice --dnd--> g0 (asleep) ............................. wakes up, reads "dnd", reads the end
          --dnd, then not--> g1 --> not dnd                                              not dnd
    ```
    Found by seed 3161 of `presence sim` (plan version 3), 2026-12-20.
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
    assert {chosen(replica) for replica in replicas(world)} == {""}


def test_a_choice_that_its_gateway_could_tell_nobody_does_not_beat_those_made_since() -> None:
    """Its client has gone on to another one.

    ```
    alice --away--> g0 -x- workers ......................... g0 hears them again, and tells: away
          --away, then invisible--> g1 --> invisible                                     invisible
    ```
    Found by seed 6158 of `presence sim` (plan version 3), 2026-12-21.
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
    assert {chosen(replica) for replica in replicas(world)} == {"invisible"}


def test_a_choice_for_replicas_that_know_nothing_yet_is_not_beaten_by_the_one_before_it() -> None:
    """An app server asks a gateway that knows nothing of alice, and all replicas start anew.

    ```
    g0 knows: invisible ---------------- w0, w1 (new) --- g0 tells them: invisible
    g1 <--alice is to be shown as dnd--                 `-- waits until then ------- dnd
    ```
    Found by seed 5156 of `presence sim` (plan version 3), 2026-12-20.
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
    assert {chosen(replica) for replica in replicas(world)} == {"dnd"}


def chosen(replica: ReplicaMachine) -> str:
    """What alice chose last, as a replica has it."""
    row = replica.maps()[DURABLE].get(("default/user:alice", "alice", INTENT_KEY))
    assert row is not None
    return decode_intent(row.value).status
