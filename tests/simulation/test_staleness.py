"""The maximum age of an answer that is not marked as stale."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.events import QueryReceived
from presence_actors.core.ids import RequestId
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import ROOM, G, W, arrive, place, small_world

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("knobs", [KNOBS, Knobs()], ids=["short", "default"])
@pytest.mark.parametrize(
    ("here", "there"),
    [([W[0], G[0]], [W[1], G[1]]), ([G[0]], [W[0], W[1], G[1]])],
    ids=["a worker is silent", "all workers are silent"],
)
def test_an_answer_is_no_older_than_was_asked_for(
    knobs: Knobs, here: list[str], there: list[str]
) -> None:
    """The smallest accepted `max_staleness_ms` holds, counted from the start of the partition."""
    world = small_world(knobs=knobs)
    place(world, {0: 0, 1: 1})
    arrive(world, "bob", [1])
    world.run(1_000)
    world.query(0, topics=[ROOM], users=[])
    least_ms = knobs.unreachable_after_ms + knobs.gossip_idle_ms + knobs.flush_ms
    world.cut(here, there)
    cut_at, stale = world.elapsed_ms, False
    for number in range(1, 1_000):
        world._post(
            world.processes[G[0]],
            QueryReceived(RequestId(-number), "default", [ROOM], [], max_staleness_ms=least_ms),
        )
        world.run_until(lambda asked=-number: RequestId(asked) in world.answers, 1_000)
        answer = world.answers[RequestId(-number)]
        assert answer.refusal is None
        age_ms = world.elapsed_ms - cut_at
        if answer.stale:
            stale = answer.topics[0].as_of is not None
            break
        assert age_ms <= least_ms
        world.run(20)
    assert stale
