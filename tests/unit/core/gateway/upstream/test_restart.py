"""How a gateway reads the verdict of a replica, and which refusals make it wait."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.events import ClientTurnedAway, DrainRequested
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.health import ShardHealth
from presence_actors.core.gateway.upstream.restart import Restart
from presence_actors.core.ids import mint_node_id
from presence_actors.core.messages import Memory, Reach
from tests.unit.core.builders import G0, WALL, at
from tests.unit.core.gateway.gateway_stage import Stage

MINUTE = 60_000


def awaits(memory, *, client=None, began=0, after_ms=10) -> bool:
    restart, health = Restart(context := Context(G0, Knobs(), at(0))), ShardHealth(at(0))
    health.note_reach(Reach(True, {}, {}, {}, memory=memory), WALL + began)
    restart.note_began(health.began)
    if client is not None:
        restart.note_client(WALL + client)
    context.now = at(after_ms)
    return restart.awaits_clients(health)


@pytest.mark.parametrize(
    ("signs", "expected"),
    [
        pytest.param({}, False, id="a new cluster expects no clients"),
        pytest.param({"client": -1_000}, False, id="a client changes gateways in a new cluster"),
        pytest.param({"client": -MINUTE}, True, id="a client is older than the cluster"),
        pytest.param({"client": -MINUTE, "after_ms": 77_000}, True, id="it may need its lease"),
        pytest.param({"client": -MINUTE, "after_ms": 78_000}, False, id="the wait is over"),
        pytest.param({"client": -9 * MINUTE, "began": -2 * MINUTE}, False, id="long over"),
    ],
)
def test_a_client_from_before_the_replicas_shows_a_restart(signs, expected) -> None:
    assert awaits(Memory.NEW, **signs) is expected


def test_without_such_a_client_the_verdict_is_the_replicas() -> None:
    assert [one for one in Memory if awaits(one)] == [Memory.LACKING]


def test_a_client_that_is_younger_than_a_worker_shows_no_restart() -> None:
    """A restarted gateway may hear first from a replica that has restarted with it."""
    restart = Restart(Context(G0, Knobs(), at(0)))
    restart.note_client(WALL - 10_000)
    found = [restart.has_earlier_clients]
    restart.note_began(WALL)
    found.append(restart.has_earlier_clients)
    restart.note_worker(mint_node_id("a/w0", start_wall_ms=WALL, random_64=1), 20_000)
    assert [*found, restart.has_earlier_clients] == [False, True, False]


@pytest.mark.parametrize(("cursor_ms", "is_restart"), [(-5_000, False), (-9_000, True)])
def test_a_cursor_of_a_running_worker_with_a_slow_clock_shows_no_restart(cursor_ms, is_restart):
    restart = Restart(Context(G0, Knobs(), at(0)))
    restart.note_client(WALL + cursor_ms)
    restart.note_began(WALL)
    restart.note_worker(mint_node_id("a/w0", start_wall_ms=WALL - 5_000, random_64=1), 0)
    assert restart.has_earlier_clients is is_restart


@pytest.mark.parametrize(
    ("first_ms", "gap_ms", "replica_ms", "is_crowd"),
    [
        (63_000, 500, 0, True),
        (50_000, 500, 0, False),
        (63_000, 1_000, 0, False),
        (156_000, 500, 0, False),
        (63_000, 500, 60_000, False),
    ],
    ids=["late", "early", "a trickle", "long afterwards", "at a replica that has restarted again"],
)
def test_only_many_clients_at_once_near_the_end_of_a_wait_show_a_queue(
    first_ms, gap_ms, replica_ms, is_crowd
):
    restart = Restart(context := Context(G0, Knobs(), at(0)))
    restart.shows_unknown(has_whole=False, has_awaiting=True)
    for number in range(30):
        context.now = at(first_ms + number * gap_ms)
        restart.count_return(WALL - MINUTE, replica_began=WALL + replica_ms)
    assert (context.returns.kept_out_until(context.now) > 0) is is_crowd


@pytest.mark.parametrize(
    ("events", "is_awaited"),
    [
        ([ClientTurnedAway(0)], True),
        ([ClientTurnedAway(0, is_new=True)], False),
        ([ClientTurnedAway(0, is_over_limit=True)], False),
        ([DrainRequested("deploy"), ClientTurnedAway(0)], False),
    ],
)
def test_s_dos_storm_only_a_client_that_may_resume_and_is_not_to_blame_is_awaited(
    events, is_awaited
) -> None:
    stage = Stage()
    for event in events:
        stage.happens(event)
    assert stage.machine._gateway.returns.is_keeping_out(at(stage.at)) is is_awaited
