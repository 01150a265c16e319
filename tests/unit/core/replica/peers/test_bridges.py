"""Tests which replica bridges to another zone, and which gateway reports it relays."""

from collections.abc import Sequence

from crdt import Origin, Row, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import (
    PRESENCE,
    GatewayReport,
    GossipAck,
    GossipDelta,
    GossipPromise,
)
from presence_actors.core.replica.peers.gossip import Gossip
from presence_actors.core.replica.store import ShardStore
from tests.unit.core.builders import (
    G0,
    G1,
    HASHER,
    NOTHING,
    SHARD,
    W1,
    W2,
    at,
    entry,
    stamp,
)
from tests.unit.core.replica.replica_stage import promise

KNOBS = Knobs()
OF_THREE_ZONES = ("a/w0", "a/w1", "a/w2", "b/w0", "b/w1", "c/w0")


def between_zones(own: str, *heard: str, rows: Sequence[Row] = ()) -> Gossip:
    """Return the gossip of a replica in one of three zones, after a message from these peers."""
    node = NodeId(f"{own}/01")
    store = ShardStore(node, horizon=KNOBS.horizon, hasher=HASHER)
    store.merge_forwarded(PRESENCE, rows, at(0))
    gossip = Gossip(node, SHARD, store, KNOBS, at(0))
    gossip.note_peers((NodeName(peer) for peer in OF_THREE_ZONES if peer != own), at(0))
    for peer in heard:
        hear(gossip, peer, 0)
    return gossip


def hear(gossip: Gossip, peer: str, ms: int, *bridges: str, greets: bool = False) -> None:
    """Deliver gossip from a peer that is a bridge to these zones."""
    message = promise(receiver=None if greets else NodeId("a/w0/01"), bridges=bridges)
    assert gossip.note_message(NodeId(f"{peer}/01"), message, at(ms)) is not None


def idle_round(
    gossip: Gossip, ms: int, reports: Sequence[GatewayReport] = ()
) -> list[tuple[NodeName, GossipDelta | GossipPromise]]:
    """Return the messages of an idle round."""
    return gossip.promises(list(reports), at(ms), ready=True)


def recipients(gossip: Gossip, ms: int = 0) -> list[str]:
    """Return the recipients of an idle round."""
    return sorted({str(to) for to, _ in idle_round(gossip, ms)})


def test_a_bridge_relays_gateway_reports_in_both_directions() -> None:
    """Between zones, only a gateway's own zone may call it silent."""
    gossip = between_zones("a/w0", "a/w1", "a/w2", "b/w0", "c/w0")
    ours = [GatewayReport(G0, None, 5), GatewayReport(G1, WallMs(20), 3)]
    alive = GatewayReport(NodeId("b/g0/01"), None, 4)
    reports = [*ours, alive, GatewayReport(NodeId("b/g1/01"), WallMs(10), 2)]
    said = {str(to): (one.holders, one.relayed) for to, one in idle_round(gossip, 0, reports)}
    assert said["a/w1"] == said["a/w2"] == (reports, [])
    assert said["b/w0"] == said["c/w0"] == (ours, [alive])


def test_a_delta_refused_by_another_zone_is_rebuilt_immediately() -> None:
    """Its base has a dead incarnation that the peer has just stopped trusting.

    After a rolling restart, another incarnation would lapse by the next idle round.
    """
    here, there = NodeId("a/w0/01"), NodeId("b/w0/01")
    gossip = between_zones("a/w0", "b/w0", rows=[entry(origin=W1, written=5)])
    (peer,) = [peer for _, peer in gossip if peer.node == there]
    for transfer in peer.transfers:
        transfer.note_seen(VersionVector.at(Origin(W2), stamp(3)), Origin(there))
    first = next(delta for to, delta in idle_round(gossip, 0) if to == "b/w0")
    assert isinstance(first, GossipDelta)
    gossip.next_round = at(KNOBS.gossip_idle_ms).instant
    gossip.note_ack(
        there, GossipAck(SHARD, here, PRESENCE, first.transfer, accepted=False, seen=NOTHING), at(5)
    )
    assert gossip.next_round <= 5 + KNOBS.gossip_interval_ms
    again = [delta for to, delta in gossip.deltas(at(60), ready=True) if to == "b/w0"]
    assert [(one.map, one.base) for one in again if isinstance(one, GossipDelta)] == [
        (PRESENCE, NOTHING)
    ]


def test_another_zone_gets_rows_in_idle_rounds_and_must_answer() -> None:
    """A replica that is not a bridge sends no promises that could acknowledge them."""
    gossip = between_zones("a/w0", "b/w0", rows=[entry(origin=W1)])
    for transfer in dict(gossip)[NodeName("b/w0")].transfers:
        transfer.note_seen(NOTHING, Origin("b/w0/01"))
    assert gossip.deltas(at(0), ready=True) == []
    (delta,) = [one for _, one in idle_round(gossip, 0) if isinstance(one, GossipDelta)]
    assert (delta.receiver, delta.urgent) == ("b/w0/01", True)


def test_the_live_replica_with_the_smallest_name_acts_for_its_zone() -> None:
    """This decides, for example, which replica sends webhooks."""
    assert between_zones("a/w0", "a/w1", "a/w2").is_zone_leader(at(0))
    assert not between_zones("a/w1", "a/w0", "a/w2").is_zone_leader(at(0))


def test_the_smallest_name_that_receives_from_a_zone_is_its_bridge() -> None:
    """Each bridge announces its role to its local peers, which get the zone's changes from it."""
    gossip = between_zones("a/w1", "a/w0", "a/w2")
    assert gossip.bridges(at(0)) == ()
    hear(gossip, "b/w1", 0)
    assert gossip.bridges(at(0)) == ("b",)
    hear(gossip, "a/w2", 0, "b")
    assert gossip.bridges(at(0)) == ("b",)
    hear(gossip, "a/w0", 0, "b", "c")
    assert gossip.bridges(at(0)) == ()
    assert recipients(gossip) == ["a/w0", "a/w2"]


def test_every_replica_probes_a_zone_without_a_bridge() -> None:
    """A bridge that has fallen silent does not count."""
    gossip = between_zones("a/w1", "a/w2")
    hear(gossip, "a/w0", 0, "c")
    assert recipients(gossip) == ["a/w0", "a/w2", "b/w0", "b/w1"]
    assert "c/w0" in recipients(gossip, KNOBS.peer_silence_ms)


def test_a_non_bridge_answers_only_remote_bridges_and_probes() -> None:
    """Otherwise two non-bridges would gossip with each other forever."""
    gossip = between_zones("a/w1", "b/w0")
    hear(gossip, "a/w0", 0, "b", "c")
    hear(gossip, "b/w1", 0, greets=True)
    assert recipients(gossip) == ["a/w0", "a/w2", "b/w1"]
    hear(gossip, "b/w1", 1, "a")
    assert recipients(gossip, 1) == ["a/w0", "a/w2", "b/w1"]
    hear(gossip, "b/w1", 2, "c")
    assert recipients(gossip, 2) == ["a/w0", "a/w2"]


def test_an_acknowledgement_does_not_request_gossip() -> None:
    """Otherwise two former bridges would gossip with each other forever after a partition."""
    gossip = between_zones("a/w1", "b/w0")
    hear(gossip, "b/w1", 0, "a")
    later = KNOBS.peer_silence_ms
    hear(gossip, "a/w0", later, "b", "c")
    answer = GossipAck(
        shard=SHARD,
        receiver=NodeId("a/w1/01"),
        map=PRESENCE,
        transfer=1,
        accepted=True,
        seen=NOTHING,
    )
    gossip.note_ack(NodeId("b/w1/01"), answer, at(later))
    assert not dict(gossip)["b/w1"].is_silent(at(later).instant, KNOBS.peer_silence_ms)
    assert recipients(gossip, later) == ["a/w0", "a/w2"]


def test_the_next_replica_takes_over_while_the_bridge_is_silent() -> None:
    gossip = between_zones("a/w1", "a/w0", "a/w2")
    silent = KNOBS.peer_silence_ms
    assert gossip.is_zone_leader(at(silent))
    hear(gossip, "a/w0", silent + 1)
    assert not gossip.is_zone_leader(at(silent + 1))


def test_a_bridge_gossips_with_the_first_connected_peer_of_each_zone() -> None:
    """It also greets smaller names, so that the preferred bridges reconnect after a partition."""
    gossip = between_zones("a/w0", "a/w1", "a/w2", "b/w0", "b/w1", "c/w0")
    assert recipients(gossip) == ["a/w1", "a/w2", "b/w0", "c/w0"]
    gossip = between_zones("a/w0", "a/w1", "a/w2", "b/w1", "c/w0")
    assert recipients(gossip) == ["a/w1", "a/w2", "b/w0", "b/w1", "c/w0"]
    hear(gossip, "b/w0", 1)
    assert recipients(gossip, 1) == ["a/w1", "a/w2", "b/w0", "c/w0"]


def test_peers_of_other_zones_do_not_decide_whether_all_have_started_together() -> None:
    """A zone that is partitioned from all others must be able to start."""
    gossip = between_zones("a/w0")
    assert not gossip.all_restarted()
    for peer in ("a/w1", "a/w2"):
        assert gossip.note_message(NodeId(f"{peer}/01"), promise(ready=False), at(0)) is not None
    assert gossip.all_restarted()
