"""One `GossipPromise` is equivalent to two empty deltas, one for each map."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import Origin, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    GatewayReport,
    GossipDelta,
    GossipPromise,
)
from presence_actors.core.replica import gossip_rounds as module
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.gossip_rounds import Gossip
from tests.unit.core.builders import (
    G0,
    NOTHING,
    SHARD,
    W0,
    W1,
    W2,
    at,
    entry,
    incarnation,
    map_of,
    name,
    stamp,
)
from tests.unit.core.replica.replica_stage import Said, Stage, gossip

#: The origins in the vectors, including two incarnations of w2.
ORIGINS = (W0, W1, W2, incarnation("a/w2", 2))


@st.composite
def vectors(draw: st.DrawFn) -> VersionVector:
    """Generate a vector. Components may be too far ahead, or older than the horizon."""
    times = st.sampled_from([0, 1, 50, 900, 1_000_000])
    return VersionVector(
        {Origin(one): stamp(draw(times)) for one in ORIGINS if draw(st.booleans())}
    )


def rounds(
    *,
    told: tuple[VersionVector | None, VersionVector | None],
    withheld: VersionVector,
    silent: bool,
    idle: bool,
) -> list[GossipDelta | GossipPromise]:
    """Return two rounds of gossip from a replica with one entry to a peer with vectors ``told``."""
    rounds = Gossip(W0, SHARD, Knobs(), at(0))
    rounds.note_peers([name(W1)], at(0))
    peer = rounds.note_message(W1, at(0), ready=True)
    assert peer is not None
    for flow, seen in zip(peer.transfers, told, strict=True):
        if seen is not None:
            flow.note_seen(seen, Origin(W1))
    maps = (map_of(entry(origin=W2, written=7)), map_of())
    later = Knobs().peer_silence_ms if silent else 1
    return [
        message
        for now in (later, later + 1)
        for _, message in rounds.round(
            maps,
            (withheld, VersionVector()),
            stamp(9),
            [],
            GatewayReports(),
            at(now),
            idle=idle,
            ready=True,
        )
    ]


@given(
    told=st.tuples(st.none() | vectors(), st.none() | vectors()),
    withheld=st.sampled_from([VersionVector(), VersionVector.at(Origin(W2), Stamp(STAMP_MAX))]),
    silent=st.booleans(),
    idle=st.booleans(),
)
def test_one_promise_carries_the_same_as_two_deltas(
    told: tuple[VersionVector | None, VersionVector | None],
    withheld: VersionVector,
    *,
    silent: bool,
    idle: bool,
) -> None:
    """Covers greetings and promises, with withheld origins, during and between transfers."""
    said = rounds(told=told, withheld=withheld, silent=silent, idle=idle)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "_combine_promises", lambda deltas: deltas)
        apart = rounds(told=told, withheld=withheld, silent=silent, idle=idle)
    together = [
        delta
        for message in said
        for delta in (
            [message]
            if isinstance(message, GossipDelta)
            else [message.of(PRESENCE), message.of(DURABLE)]
        )
    ]
    assert together == apart


def observed(stage: Stage, said: Said) -> tuple[object, ...]:
    """Return a replica's observable state and its output."""
    return (said, stage.machine.inspect(), stage.machine.maps()[DURABLE].vector, stage.reports)


@given(data=st.data())
def test_one_promise_has_the_same_effect_as_two_deltas(data: st.DataObject) -> None:
    """Any promise is accepted or rejected separately for each map, presence first."""
    clock = stamp(data.draw(st.sampled_from([0, 1_000, 1_000_000])))
    seen = data.draw(st.tuples(vectors(), vectors()))
    promise = GossipPromise(
        shard=SHARD,
        sender=data.draw(st.sampled_from([W1, incarnation("a/w1", 2), W2])),
        receiver=data.draw(st.sampled_from([None, W0, incarnation("a/w0", 2)])),
        # A real peer's clock is at or above every stamp of W0 that it has seen. A forged vector is
        # trusted, and would put W0's clock behind its own component.
        clock=max(clock, *(vector[Origin(W0)] for vector in seen)),
        bases=data.draw(st.tuples(vectors(), vectors())),
        seen=seen,
        stretches=data.draw(st.sampled_from([((0, 0), (0, 0)), ((0, 3), (2, 2))])),
        ready=data.draw(st.booleans()),
        holders=data.draw(st.sampled_from([[], [GatewayReport(G0, None)]])),
    )
    one, two = (Stage(peers=[W1], first=False) for _ in range(2))
    for stage in (one, two):
        stage.hears(W1, gossip(entry(origin=W2, written=3), seen=NOTHING, ready=False))
    at_once = observed(one, one.hears(promise.sender, promise))
    deltas = [promise.of(which) for which in (PRESENCE, DURABLE)]
    assert observed(two, two.hears(promise.sender, *deltas)) == at_once
    later = 1_000
    assert observed(one, one.passes(later)) == observed(two, two.passes(later))


def test_one_promise_from_a_synced_peer_makes_the_replica_ready() -> None:
    """Readiness needs both maps, and one promise covers both."""
    stage = Stage(peers=[W1], first=False)
    entries = gossip(entry(origin=W1, written=3))
    stage.hears(W1, entries)
    vector = entries.delta.new
    assert not stage.machine.is_ready
    stage.hears(W1, promise_of(W1, vector))
    assert stage.machine.is_ready


def promise_of(sender: NodeId, seen: VersionVector) -> GossipPromise:
    """Return a promise with ``seen`` for the presence map, and an empty vector for intents."""
    return GossipPromise(
        shard=SHARD,
        sender=sender,
        receiver=W0,
        clock=stamp(9),
        bases=(seen, NOTHING),
        seen=(seen, NOTHING),
        stretches=((0, 0), (0, 0)),
        ready=True,
        holders=[],
    )
