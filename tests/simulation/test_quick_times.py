"""The times that `Knobs.quick` promises, with clients that know only the defaults."""

from random import Random

import pytest
from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.contract import DeadlineReached
from presence_actors.core.session import SessionMachine
from presence_actors.core.vocabulary import Set
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.plan import plan_of
from tests.long_runs import long_cases
from tests.simulation.steering import ROOM, in_room, status_frames
from tests.simulation.test_lost_machines import LOSSES, webhooks
from tests.simulation.test_promise import USERS, watcher

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

STAYS, VANISHES = USERS[:2]


def quick_machines(count=3):
    world = Machines.of(replace(plan_of(nodes=count), knobs=Knobs.quick()))
    hooks = webhooks(world)
    world.run(6_000)
    return world, hooks


def device(world, user, gateway):
    urls = [world.url_of(f"a/g{gateway}")]
    machine = SessionMachine(urls, f"dev:{user}", device="web", knobs=Knobs(), rng=Random(user))
    world.clients.append(client := Client(world, user, machine))
    client.post(DeadlineReached())
    client.ask(Set(topic=ROOM, meta={}))
    world.run(1_000)
    return client


def await_offline(world, hooks, alice, within_ms):
    """Check that the watcher and the webhook report one user in time, and never the other."""
    began = world.elapsed_ms

    def is_certain():
        status = alice.machine.status(VANISHES)
        return status.status == "offline" and status.certain

    assert world.run_until(is_certain, within_ms)
    shown_ms = world.elapsed_ms - began
    assert world.run_until(lambda: (VANISHES, "offline", True) in hooks, within_ms - shown_ms)
    print(f"certain after {shown_ms} ms, webhook after {world.elapsed_ms - began}")  # noqa: T201
    world.run(5_000)
    assert in_room(alice) == [STAYS]
    assert "offline" not in [one.status for one in status_frames(alice, STAYS)]
    assert (STAYS, "offline", True) not in hooks


def test_a_silent_device_is_certainly_offline_within_20_s():
    world, hooks = quick_machines()
    device(world, STAYS, 0)
    vanishing, alice = device(world, VANISHES, 0), watcher(world)
    vanishing.ask(Set(topic=ROOM, meta={"last": "word"}))
    vanishing.freeze()
    await_offline(world, hooks, alice, 20_000)


@pytest.mark.parametrize("lost", [0, *long_cases(2)])
@pytest.mark.parametrize("count", [3, *long_cases(5)])
@pytest.mark.parametrize("fault", ["power", *long_cases("cut", "stall")])
def test_a_device_that_vanishes_with_its_machine_is_offline_within_35_s(fault, count, lost):
    world, hooks = quick_machines(count)
    device(world, STAYS, lost)
    vanishing, alice = device(world, VANISHES, lost), watcher(world)
    vanishing.freeze()
    LOSSES[fault](world, f"a/w{lost}")
    await_offline(world, hooks, alice, 35_000)
