"""After a timeout, a user was last seen at the last contact."""

import pytest

from presence_actors.core.commands import Publish
from presence_actors.core.vocabulary import Bye, Set
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import G, arrive, asks, small_world, watch

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("has_laptop", [False, True], ids=["alone", "before a goodbye"])
def test_a_frozen_device_was_last_seen_at_its_last_frame(has_laptop: bool) -> None:
    world = small_world()
    phone, bob = arrive(world, "alice", [0]), watch(world, [1], users=["alice"])
    world.run(1_000)
    seen_at = world.now.wall
    asks(world, phone, Set(status="online"), within_ms=50)
    phone.freeze()
    if has_laptop:
        laptop = arrive(world, "alice", [1])
        seen_at = world.now.wall
        laptop.ask(Bye())
    world.run(KNOBS.client_lease_ms + KNOBS.grace_connection_ms + 500)
    status = bob.machine.status("alice")
    assert status.reason == ("left" if has_laptop else "timeout")
    assert 0 <= status.last_seen - seen_at <= 50


def test_a_session_without_a_socket_was_last_seen_at_its_last_request() -> None:
    world = small_world()
    bob, seen_at = watch(world, [1], users=["alice"]), world.now.wall
    world.act(G[0], Publish("alice", "door", "online", "web", {}, lease_ms=2_000))
    world.run(2_500)
    assert 0 <= bob.machine.status("alice").last_seen - seen_at <= 50
