"""One `GossipPromise` is equivalent to two empty deltas, one for each map."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import Origin, VersionVector
from presence_actors.core.ids import NodeId
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    GossipDelta,
    GossipPromise,
    Memory,
    Position,
)
from tests.unit.core.builders import (
    SHARD,
    W0,
    W1,
    W2,
    entry,
    incarnation,
    stamp,
)
from tests.unit.core.replica.replica_stage import Said, Stage, gossip, promise

pytestmark = pytest.mark.slow

#: The origins in the vectors, including two incarnations of w2.
ORIGINS = (W0, W1, W2, incarnation("a/w2", 2))
POSITIONS = st.builds(
    Position, st.integers(0, 2), st.integers(0, 2), st.sampled_from([(0, 0), (0, 3), (2, 2)])
)


@st.composite
def vectors(draw: st.DrawFn) -> VersionVector:
    """Generate a vector. Components may be too far ahead, or older than the horizon."""
    times = st.sampled_from([0, 1, 50, 900, 1_000_000])
    return VersionVector(
        {Origin(one): stamp(draw(times)) for one in ORIGINS if draw(st.booleans())}
    )


def delta_in(both: GossipPromise, which: int) -> GossipDelta:
    """Return the empty delta that a promise stands for in one map."""
    position = both.shards[SHARD][which]
    return GossipDelta(
        shard=SHARD,
        receiver=both.receiver,
        map=which,
        base=both.bases[which],
        seen=both.seen[which],
        clock=both.clock,
        stretch=position.stretch,
        ready=both.ready,
        follows=position.follows,
        accepted=position.accepted,
    )


def observed(stage: Stage, said: Said) -> tuple[object, ...]:
    """Return a replica's observable state and its output."""
    return (said, stage.machine.inspect(), stage.machine.maps()[DURABLE].vector, stage.reports)


@given(data=st.data())
def test_one_promise_has_the_same_effect_as_two_deltas(data: st.DataObject) -> None:
    """Any promise is accepted or rejected separately for each map, presence first."""
    clock = stamp(data.draw(st.sampled_from([0, 1_000, 1_000_000])))
    seen = data.draw(st.tuples(vectors(), vectors()))
    sender = data.draw(st.sampled_from([W1, incarnation("a/w1", 2), W2]))
    both = GossipPromise(
        receiver=data.draw(st.sampled_from([W0, incarnation("a/w0", 2)])),
        # A real peer's clock is at or above every stamp of W0 that it has seen. A forged vector is
        # trusted, and would put W0's clock behind its own component.
        clock=max(clock, *(vector[Origin(W0)] for vector in seen)),
        bases=data.draw(st.tuples(vectors(), vectors())),
        seen=seen,
        ready=data.draw(st.booleans()),
        holders=[],
        bridges=(),
        shards={SHARD: data.draw(st.tuples(POSITIONS, POSITIONS))},
        memory=(Memory.LACKING, 0),  # Like a delta, it says nothing of the time before our start.
    )
    one, two = (Stage(peers=[W1], first=False) for _ in range(2))
    for stage in (one, two):
        stage.hears(W1, gossip(entry(origin=W2, written=3), ready=False))
    at_once = observed(one, one.replies(sender, both))
    deltas = [delta_in(both, which) for which in (PRESENCE, DURABLE)]
    assert observed(two, two.replies(sender, *deltas)) == at_once
    later = 1_000
    assert observed(one, one.passes(later)) == observed(two, two.passes(later))


def test_one_promise_from_a_synced_peer_makes_the_replica_ready() -> None:
    """Readiness needs both maps, and one promise covers both."""
    stage = Stage(peers=[W1], first=False)
    entries = gossip(entry(origin=W1, written=3))
    stage.hears(W1, entries)
    vector = entries.seen
    assert not stage.machine.is_ready
    stage.hears(W1, promise(base=vector, seen=vector))
    assert stage.machine.is_ready


@given(seen=vectors(), receiver=st.sampled_from([None, W0]))
def test_a_promise_without_a_range_advances_no_vector(
    seen: VersionVector, receiver: NodeId | None
) -> None:
    """Its sender only greets, or still has rows to send."""
    stage = Stage(peers=[W1], first=False)
    before = [source.vector for source in stage.machine.maps()]
    message = promise(receiver=receiver, seen=seen)
    message.shards[SHARD] = (Position(0), Position(0))
    stage.hears(W1, message)
    assert [source.vector for source in stage.machine.maps()] == before
    assert not stage.machine.is_ready
