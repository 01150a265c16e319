"""Each line of a schedule that only the simulator has does what it says."""

from random import Random

import pytest
from msgspec.structs import replace

from presence_actors.core.ids import ShardId
from presence_actors.core.shared.cursors import read_cursor
from presence_actors.lab.sim.cluster.network import Frame
from presence_actors.lab.sim.forgeries import malicious_frames
from presence_actors.lab.sim.plan import plan_of, with_faults, with_people
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.wire.native import decode_client
from presence_actors.wire.validation import FrameRefused
from tests.simulation.steering import W, small_world

pytestmark = pytest.mark.simulation


def played(line, *, nodes=True, measure=lambda _: None):
    """Return a run of one line that has passed all checks, and a measure taken at 23 s."""
    plan = with_people(replace(plan_of(nodes=2), shards=1, nodes=nodes))
    run = Scenario(with_faults(replace(plan, people=plan.people[:3]), [line]))
    measures = []
    run.world.after(23_000, lambda: measures.append(measure(run.world)))
    assert run.execute().violation is None
    return run, measures[0]


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["duplicate 50%", "reorder 400ms", "cut-gateway"])
def test_a_fault_of_frames_strikes_the_links_of_its_machine_while_it_lasts(verb):
    def impaired(world):
        return [world.network.is_impaired(name, "a/w1") for name in ("a/g0", "a/g1")]

    run, during = played(f"21s {verb} a for 5s", nodes=False, measure=impaired)
    assert (during, impaired(run.world)) == ([True, False], [False, False])


@pytest.mark.slow
def test_corrupted_frames_reach_the_decoder(monkeypatch):
    damaged, read = [], Frame.read_damaged
    monkeypatch.setattr(Frame, "read_damaged", lambda *given: damaged.append(1) or read(*given))
    played("21s corrupt 20% a for 5s")
    assert damaged


@pytest.mark.slow
def test_poison_is_refused_and_excuses_no_doubt():
    run, _ = played("21s poison a")
    assert run.world.worker(1).inspect().replicas[0].deltas_refused
    assert run.record.faults == []


@pytest.mark.slow
def test_garbage_comes_from_several_clients_and_excuses_no_doubt():
    run, _ = played("21s garbage a for 8s")
    assert sum(client.name == "mallory" for client in run.world.clients) == 4
    assert run.record.faults == []


@pytest.mark.slow
def test_devices_that_are_cut_off_return_afterwards():
    def connected(world):
        return sum(client.link is not None for client in world.clients)

    run, during = played("21s cut-devices a b for 4s", measure=connected)
    assert during == 0 < connected(run.world)


@pytest.mark.slow
def test_an_upgrade_replaces_every_process_and_excuses_no_doubt():
    run, _ = played("21s upgrade a")
    assert all(run.world.started_ms[seat.node] > 21_000 for seat in run.world.running)
    assert run.record.faults == []


def test_some_malicious_frames_are_well_formed_and_some_are_not() -> None:
    """If the decoder rejected all of them, they would not exercise the gateway."""
    good, bad, cursors = 0, 0, 0
    for seed in range(5):
        frames = malicious_frames(Random(seed), victim="s", workers=["a/w0/1"], shards=2)  # type: ignore[list-item]
        for frame in frames:
            try:
                message = decode_client(frame)
            except FrameRefused:
                bad += 1
            else:
                good += message is not None
                cursor = getattr(message, "cursor", None)
                cursors += ShardId(1) in read_cursor(cursor)
    assert min(good, bad, cursors) > 0


def test_a_worker_has_at_most_one_zombie() -> None:
    """Otherwise the older zombie would never end, and peers would resend to it forever."""
    world = small_world(workers=3, gateways=1)
    first = world.processes[W[0]]
    world.split_life(W[0])
    second = world.processes[W[0]]
    world.split_life(W[0])
    assert (first.alive, second.alive) == (False, True)
    world.end_zombie(W[0])
    assert not second.alive
    assert world.processes[W[0]].alive
