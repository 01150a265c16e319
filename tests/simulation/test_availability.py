"""Tests the I16 statistics: answers and latencies in calm periods and during partitions."""

import pytest

from presence_actors.core.vocabulary import Intent, Set
from presence_actors.lab.sim.plan import is_worker
from presence_actors.lab.sim.swarm.scenario import Swarm
from presence_actors.lab.sim.verdict import Side, Tally, merge_tallies, tally_lines
from tests.simulation.healthy_run import healthy_run, pass_time, room_member

pytestmark = pytest.mark.simulation


@pytest.fixture
def swarm() -> Swarm:
    """Return a healthy run with no operations counted yet."""
    swarm = healthy_run()
    pass_time(swarm, 500)
    swarm.availability.observe()
    swarm.availability._sides.clear()
    return swarm


@pytest.mark.slow
def test_answers_count_for_the_side_on_which_they_were_asked_for(swarm: Swarm) -> None:
    """One intent in a calm period, one with one of two workers reachable, and one with none.

    ```
    g0 --intent--> w0, w1      g0 --intent--> w0 (w1 is cut off)      g0 --intent--> X ... heal
    ```
    """
    device = room_member(swarm)
    gateway = swarm.scene.gateway_of(device)
    workers = [name for name in swarm.plan.hosts if is_worker(name)]
    assert gateway is not None
    assert len(workers) == 2

    def choose(span_ms: int) -> None:
        device.ask(Intent(status="dnd"), swarm.world.elapsed_ms)
        swarm.world.run(span_ms)
        swarm.scene.observe()
        swarm.availability.observe()

    choose(500)
    # End the calm period, as an injected fault would.
    swarm.scene.periods.calm_since_ms = swarm.world.elapsed_ms + 500
    home = swarm.world.processes[gateway].machine.inspect().attachments[0].worker  # type: ignore[union-attr]
    swarm.world.cut([gateway], [name for name in workers if name != home])
    choose(500)
    swarm.world.cut([gateway], workers)
    swarm.scene.periods.calm_since_ms = swarm.world.elapsed_ms + 500
    choose(500)
    swarm.world.heal()
    swarm.world.run(5_000)
    swarm.scene.observe()
    choices = swarm.availability.tallies()["choices"]
    assert {side: (one.asked, one.answered) for side, one in choices.items()} == {
        Side.CALM: (1, 1),
        Side.FEW: (1, 1),
        Side.NONE: (1, 1),
    }
    soon, late = choices[Side.CALM].percentile(0.5), choices[Side.NONE].percentile(0.5)
    assert soon is not None
    assert late is not None
    assert soon < 100
    assert late >= 500


@pytest.mark.slow
def test_a_request_interrupted_by_a_disconnect_is_excluded(swarm: Swarm) -> None:
    """So is a request made while disconnected. Neither was refused."""
    device = room_member(swarm)
    device.ask(Set(status="away"), swarm.world.elapsed_ms)
    swarm.world.drop(device.client)
    device.down(swarm.world.elapsed_ms)
    device.ask(Set(status="dnd"), swarm.world.elapsed_ms)
    swarm.world.run(2_000)
    swarm.scene.observe()
    swarm.availability.observe()
    assert [op.was_interrupted for op in device.ops[-2:]] == [True, True]
    assert swarm.availability.tallies() == {}


@pytest.mark.slow
def test_an_operation_that_was_not_answered_is_counted_as_asked(swarm: Swarm) -> None:
    """The gateway reaches no worker, so the outcome is still unknown."""
    device = room_member(swarm)
    gateway = swarm.scene.gateway_of(device)
    assert gateway is not None
    swarm.world.cut([name for name in swarm.plan.hosts if is_worker(name)], [gateway])
    swarm.scene.periods.calm_since_ms = swarm.world.elapsed_ms + 500
    device.ask(Intent(status="dnd"), swarm.world.elapsed_ms)
    swarm.world.run(500)
    swarm.scene.observe()
    swarm.availability.observe()
    tallies = swarm.availability.tallies()
    assert tally_lines(tallies) == ["choices, no replica in reach: 0 of 1 answered"]


def test_tallies_of_runs_add_up() -> None:
    """Percentiles come from the merged histogram, not from averaging the runs."""
    total = {"choices": {"calm": Tally(1, 1, {5: 1})}}
    merge_tallies(total, {"choices": {"calm": Tally(100, 99, {5: 90, 700: 9})}, "operations": {}})
    assert total["choices"]["calm"] == Tally(101, 100, {5: 91, 700: 9})
    assert tally_lines(total) == [
        "choices, calm: 100 of 101 answered, p50 5 ms, p99 700 ms, p99.9 700 ms"
    ]
