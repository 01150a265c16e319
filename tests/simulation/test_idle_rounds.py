"""What the promises of a quiet zone say, and how often they are sent."""

import pytest

from presence_actors.core.messages import GossipPromise
from tests.simulation.steering import W
from tests.simulation.test_nodes import Frames, nodes

pytestmark = pytest.mark.simulation


@pytest.mark.slow
@pytest.mark.parametrize("down_ms", [100, 1_300])
def test_a_dead_gateway_without_entries_leaves_the_reports(down_ms: int) -> None:
    world = nodes()
    world.kill(W[0], restart_after_ms=down_ms)
    world.run(10_000)
    frames = world.network.meter = Frames()
    world.run(5_000)
    messages = [one for _, frame in frames.sent[W[0], W[1]] for one in frame]
    assert {len(one.holders) for one in messages if isinstance(one, GossipPromise)} == {2}
