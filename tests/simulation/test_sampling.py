"""Tests that sampling checks and encoding does not change a world's behaviour."""

import pytest

from presence_actors.core.ids import ConnectionId
from presence_actors.core.vocabulary import Patch
from presence_actors.errors import InvariantBroken
from presence_actors.lab.sim.cluster.world import World
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import ROOM, W, agree, arrive, small_world, watch

pytestmark = pytest.mark.simulation


def _scenario(world: World) -> list[object]:
    """Make changes during a partition, kill a worker, and return all clients' events."""
    watcher = watch(world, [1, 0], users=["alice", "bob"])
    alice, bob = arrive(world, "alice", [0]), arrive(world, "bob", [1])
    world.cut([W[0]], [W[1]])
    for count in range(5):
        alice.ask(Patch(topic=ROOM, meta={"count": count}))
        bob.ask(Patch(topic=ROOM, meta={"count": -count}))
        world.run(90)
    world.heal()
    world.drop(alice)
    world.kill(W[1], restart_after_ms=300)
    world.run(5_000)
    world.check()
    assert agree(world)
    return [client.told for client in (watcher, alice, bob)]


@pytest.mark.slow
def test_sampling_does_not_change_client_events() -> None:
    """Clients receive the same events at the same times, whether or not frames are encoded."""
    exact = small_world()
    exact.check_every, exact.encode_every = 1, 1
    sampled = small_world()
    sampled.check_every, sampled.encode_every = 50, 50
    assert _scenario(exact) == _scenario(sampled)
    assert exact.events_handled == sampled.events_handled
    assert exact.frames_carried == sampled.frames_carried


def test_a_broken_invariant_is_found_by_sampled_and_explicit_checks() -> None:
    """A session refers to a missing connection. Sampling detects that with a bounded delay."""
    world = small_world()
    arrive(world, "alice", [0])
    world.check_every = 20
    (session,) = world.gateway(0)._gateway.sessions
    session.connection = ConnectionId(99)
    world.run(1)
    with pytest.raises(InvariantBroken):
        world.check()
    with pytest.raises(InvariantBroken):
        world.run(20 * KNOBS.gateway_beat_ms)
