"""Tests link impairments, partition topologies and wall clocks."""

from random import Random

import pytest

from presence_actors.core.ids import NodeName, ShardId
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Beat
from presence_actors.errors import RemoteProtocolError
from presence_actors.lab.sim.cluster.network import (
    Clog,
    Cut,
    Disturbed,
    Faults,
    Frame,
    Network,
    Throttle,
)
from presence_actors.lab.sim.cluster.process import WallClocks

A, B, C = NodeName("a/w0"), NodeName("a/w1"), NodeName("a/g0")
NOW = Instant(1_000)
MESSAGES = [Beat(1, [ShardId(shard) for shard in range(16)], NOW)]


@pytest.fixture
def network() -> Network:
    """Return a healthy network."""
    return Network(Random(1))


@pytest.fixture
def frame() -> Frame:
    """Return an arbitrary encoded frame."""
    return Frame(MESSAGES, sample=True, prove=False)


def test_overlapping_partitions_are_repaired_separately(network: Network, frame: Frame) -> None:
    """Removing one impairment leaves the other in place."""
    one, other = Cut(), Cut()
    network.impair(one, [(A, B)])
    network.impair(other, [(A, B)])
    network.repair(one)
    assert network.is_cut(A, B)
    assert not network.is_cut(B, A)
    assert network.arrivals(A, B, NOW, frame) == []
    network.repair(other)
    assert len(network.arrivals(A, B, NOW, frame)) == 1


def test_a_partition_counts_the_frames_that_it_drops(network: Network, frame: Frame) -> None:
    """A partition of an idle link has no effect."""
    cut = Cut()
    network.impair(cut, [(A, B)])
    network.arrivals(B, A, NOW, frame)
    assert cut.hits == 0
    network.arrivals(A, B, NOW, frame)
    assert cut.hits == 1


def test_a_clog_holds_what_is_sent_in_order(network: Network) -> None:
    """Queued frames are not lost."""
    clog = Clog()
    network.impair(clog, [(A, B)])
    came: list[int] = []
    assert network.holds(A, B, lambda: came.append(1))
    assert network.holds(A, B, lambda: came.append(2))
    assert not network.holds(B, A, lambda: came.append(3))
    for arrive in clog.held:
        arrive()
    assert came == [1, 2]


def test_a_throttle_makes_frames_wait_in_line(network: Network, frame: Frame) -> None:
    """Each frame takes time in proportion to its size."""
    network.impair(Throttle(bytes_per_s=frame.size), [(A, B)])
    arrivals = [network.arrivals(A, B, NOW, frame)[0] for _ in range(3)]
    assert [later - arrivals[0] for later in arrivals] == [0, 1_000, 2_000]


def test_a_throttled_frame_arrives_once_and_no_later_than_the_release(
    network: Network,
) -> None:
    """Otherwise old frames would arrive after newer ones for up to ten seconds."""
    throttle, came = Throttle(bytes_per_s=1), list[int]()
    network.impair(throttle, [(A, B)])
    first = network.queued(A, B, lambda: came.append(1))
    network.queued(A, B, lambda: came.append(2))
    first()
    for arrive in list(throttle.held):
        arrive()
    first()
    assert came == [1, 2]
    assert throttle.held == []
    network.queued(B, A, lambda: came.append(3))()
    assert came == [1, 2, 3]


def test_a_throttled_link_drops_frames_when_its_queue_is_full(
    network: Network, frame: Frame
) -> None:
    """Otherwise the backlog could grow to minutes."""
    throttle = Throttle(bytes_per_s=frame.size)
    network.impair(throttle, [(A, B)])
    counts = [len(network.arrivals(A, B, NOW, frame)) for _ in range(20)]
    assert sum(counts) == 11
    assert counts == sorted(counts, reverse=True)
    assert throttle.hits == 20


@pytest.mark.parametrize(
    ("faults", "counts"),
    [
        (Faults(loss=1.0), {0}),
        (Faults(duplication=1.0), {2}),
        (Faults(loss=0.5), {0, 1}),
    ],
)
def test_frames_are_lost_and_repeated_at_these_rates(
    network: Network, frame: Frame, faults: Faults, counts: set[int]
) -> None:
    """A frame is always lost, always duplicated, or sometimes lost."""
    network.impair(Disturbed(faults), [(A, B)])
    assert {len(network.arrivals(A, B, NOW, frame)) for _ in range(40)} == counts


def test_a_damaged_frame_is_refused_by_the_decoder(network: Network, frame: Frame) -> None:
    """The whole frame is rejected, unless only its version has become another one that we speak."""
    damage = Disturbed(Faults(corruption=1.0))
    network.impair(damage, [(A, B)])
    refused = 0
    for _ in range(200):
        try:
            assert network.read(A, B, frame) == MESSAGES
        except RemoteProtocolError:
            refused += 1
    assert damage.hits == 200
    assert refused >= 198
    assert network.read(B, A, frame) == MESSAGES


def test_a_clock_may_be_ahead_and_go_too_fast() -> None:
    """Offset and drift add up until the clock is reset."""
    clocks = WallClocks()
    assert clocks.ahead_ms(A, Instant(5_000)) == 0
    clocks.set(A, Instant(5_000), ahead_ms=100, drift_ppm=-20_000)
    assert clocks.ahead_ms(A, Instant(15_000)) == 100 - 200
    clocks.set(A, Instant(15_000), ahead_ms=0)
    assert clocks.ahead_ms(A, Instant(25_000)) == 0
