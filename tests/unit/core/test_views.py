"""Read-only views of the machines."""

import msgspec
import pytest

from presence_actors.core.ids import NodeName, ZoneId
from presence_actors.core.views import (
    AttachmentView,
    GatewayView,
    PeerLag,
    ReplicaView,
    WorkerView,
    ZoneView,
    zone_lags,
)
from tests.unit.core.builders import G0, SHARD, W0

A, B, C = ZoneId("a"), ZoneId("b"), ZoneId("c")


def replica_view() -> ReplicaView:
    """Return the view of a replica with one peer."""
    return ReplicaView(
        shard=SHARD,
        ready=True,
        entries=1,
        rows=2,
        origins=1,
        durable=3,
        topics_watched=4,
        gateways=[],
        peers=[PeerLag(name=NodeName("a/w1"), node=None, ready=False, lag_ms=None)],
        digest="00",
        deltas_refused=0,
    )


def gateway_view() -> GatewayView:
    """Return the view of a gateway with one attachment."""
    return GatewayView(
        node=G0,
        ready=True,
        connections=1,
        sessions=1,
        lingering=0,
        subscriptions=0,
        topics=1,
        attachments=[
            AttachmentView(
                shard=SHARD, worker=None, node=None, number=1, attached=False, ready=False
            )
        ],
        zones=[ZoneView(ZoneId("b"), lag_ms=None, heard=None, silent=True)],
        heartbeats=0,
        changes_in=0,
        frames_out=0,
        deliveries_out=0,
    )


@pytest.mark.parametrize(
    "view", [WorkerView(node=W0, ready=True, replicas=[replica_view()]), gateway_view()]
)
def test_a_view_round_trips_through_json(view: WorkerView | GatewayView) -> None:
    """It is written by one process and read by another."""
    assert msgspec.json.decode(msgspec.json.encode(view), type=type(view)) == view


def test_a_view_is_immutable() -> None:
    with pytest.raises(AttributeError):
        replica_view().entries = 7  # type: ignore[misc]


def _peers(**lags: int | None) -> list[PeerLag]:
    """Return peers with these lags. `b_w0` stands for `b/w0`."""
    return [
        PeerLag(NodeName(name.replace("_", "/")), node=None, ready=True, lag_ms=lag)
        for name, lag in lags.items()
    ]


def test_the_lag_of_a_zone_is_that_of_its_worst_shard() -> None:
    """Within a shard the smallest lag counts. The local zone is omitted."""
    shards = [_peers(a_w1=900, b_w0=250, b_w1=800), _peers(b_w0=None, b_w1=400)]
    assert zone_lags(A, shards) == {B: 400}
    assert zone_lags(A, [*shards, _peers(b_w0=500, c_w0=10)]) == {B: 500, C: 10}


def test_the_lag_of_a_zone_is_unknown_if_a_shard_received_nothing_from_it() -> None:
    """The order of the shards does not matter."""
    heard, unheard = _peers(b_w0=250), _peers(b_w0=None)
    assert zone_lags(A, [heard, unheard]) == zone_lags(A, [unheard, heard]) == {B: None}
    assert zone_lags(A, []) == {}
