"""A gateway's time, corrected by the clocks of the workers."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.cluster_clock import ClusterClock
from presence_actors.core.instants import Now
from presence_actors.core.messages import BeatAck
from tests.unit.core.builders import G0, SHARD, W0, W1


@pytest.mark.parametrize(
    ("acks", "own", "expected"),
    [
        ([], 7, 7),
        ([(W0, [SHARD], 90, 5_000)], 5_105, 5_105),
        ([(W0, [SHARD], 90, 5_000)], 7, 5_100),
        ([(W0, [SHARD], 90, 5_000)], 9_000, 5_110),
        ([(W0, [SHARD], 0, 4_910)], 5_105, 5_105),
        ([(W0, [], 90, 7)], 5_105, 5_105),
        ([(W0, [SHARD], 90, 5_000), (W1, [SHARD], 90, 9_000)], 5_105, 5_105),
    ],
    ids=["no worker", "right", "slow", "fast", "late answer", "unready worker", "one fast worker"],
)
def test_only_a_clock_outside_the_range_of_the_workers_is_corrected(acks, own, expected):
    context = Context(G0, Knobs(), Now(100, 0))
    clock = ClusterClock(context)
    for worker, ready, sent, wall in acks:
        clock.note(BeatAck(worker, ready, {}, sent, wall))
    context.now = Now(200, own)
    assert clock.wall() == expected
