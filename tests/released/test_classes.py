"""Released classes behave like ordinary ones. `make test-compiled` runs this on compiled code."""

import inspect
import pickle

from presence_actors.config import ClusterConfig
from presence_actors.core.vocabulary import Set
from presence_actors.sim.world import World
from tests.released.surface import python_objects


def test_no_released_class_or_base_of_one_is_compiled() -> None:
    """A program could not inherit from it, unpickle its instances or patch its methods."""
    classes = [value for _, value in python_objects() if inspect.isclass(value)]
    for base in {base for one in classes for base in one.__mro__}:
        if base.__module__.startswith(("crdt", "presence_actors")):
            assert inspect.getfile(base).endswith(".py"), base


def test_the_views_of_running_state_machines_can_be_pickled() -> None:
    world = World(ClusterConfig(nodes=2, shards=1), seed=1)
    world.client("alice", gateways=[0]).ask(Set(topic="room:lobby"))
    world.run(3_000)
    views = [world.gateway(0).inspect(), world.worker(0).inspect()]
    assert pickle.loads(pickle.dumps(views)) == views  # noqa: S301  # our own bytes
