"""Runs the scenarios of tests/stories in the simulated world, on nodes and apart."""

import pytest

from tests.simulation.world_stage import WorldStage
from tests.stories.node_stories import NODE_STORIES
from tests.stories.stories import STORIES
from tests.stories.zone_stories import ZONE_STORIES

pytestmark = [
    pytest.mark.simulation,
    pytest.mark.parametrize(
        ("form", "seed"), [("nodes", 1), pytest.param("apart", 2, marks=pytest.mark.long)]
    ),
]

_IN_ONE_ZONE = {**STORIES, **NODE_STORIES}
#: On nodes, `a_node_is_killed` contains all of it.
_CONTAINED = "a_gateway_is_killed"


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.long if name == _CONTAINED else ())
        for name in _IN_ONE_ZONE
    ],
)
def test_the_story_holds(name: str, form: str, seed: int) -> None:
    """Each single-zone scenario passes under the virtual clock, with any seed."""
    scenario = _IN_ONE_ZONE[name](WorldStage(seed=seed, nodes=form == "nodes"))
    with pytest.raises(StopIteration):
        scenario.__await__().__next__()


@pytest.mark.slow
@pytest.mark.parametrize("name", ZONE_STORIES)
def test_the_story_of_two_zones_holds(name: str, form: str, seed: int) -> None:
    """Each two-zone scenario passes under the virtual clock, with any seed."""
    scenario = ZONE_STORIES[name](WorldStage(seed=seed, nodes=form == "nodes", zones=("a", "b")))
    with pytest.raises(StopIteration):
        scenario.__await__().__next__()
