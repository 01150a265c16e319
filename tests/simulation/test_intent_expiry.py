"""An intent with an expiry time ends then, despite faults of clocks and links."""

import pytest

from presence_actors.core.vocabulary import Intent, UserStatus
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import (
    G,
    arrive,
    asks,
    in_room,
    small_world,
    statuses,
    watch,
)

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("back_ms", [0, 4, KNOBS.gateway_tick_ms - 1, 5_000])
def test_a_clock_that_is_set_back_leaves_no_user_invisible(back_ms: int) -> None:
    """The timer fires before the expiry time, so the gateway sets it again.

    ```
    g0's clock  ---------- set back --- the timer fires, too early --- expiry ----------->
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


@pytest.mark.slow
@pytest.mark.parametrize("ahead_ms", [-60_000, 60_000])
def test_intent_expiry_is_evaluated_again_when_a_wrong_clock_is_corrected(
    ahead_ms: int,
) -> None:
    """The user is neither invisible for too long nor visible too early.

    ```
    g0's clock  ---- a minute behind ---------------- right ------------------------------>
    bob         invisible .......... expiry ......... visible
    g0's clock  ---- a minute ahead -- right --------------------------------------------->
    bob         invisible ............................ expiry ........ visible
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
def test_an_intent_that_expires_before_the_next_tick_leaves_the_user_visible(span_ms: int) -> None:
    """The copy that returns from the replica must not hide the user's entries permanently."""
    world = small_world()
    watcher = watch(world, [1], users=["bob"])
    bob = arrive(world, "bob", [0])
    asks(world, bob, Intent(id=1, status="invisible", until=world.now.wall + span_ms))
    world.run(500)
    assert in_room(watcher) == ["bob"]
    assert statuses(watcher, "bob")[-1] == UserStatus.ONLINE
