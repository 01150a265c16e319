"""Who speaks for a zone, to whom, and of whose gateways."""

from __future__ import annotations

from collections.abc import Sequence

from crdt import Origin, Row, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName, ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import (
    PRESENCE,
    GatewayReport,
    GossipAck,
    GossipDelta,
    GossipPromise,
)
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.gossip import Gossip
from tests.unit.core.builders import G0, G1, NOTHING, SHARD, W1, W2, at, entry, map_of, stamp

KNOBS = Knobs()
CLOCK = stamp(0)
OF_THREE_ZONES = ("a/w0", "a/w1", "a/w2", "b/w0", "b/w1", "c/w0")


def between_zones(own: str, *heard: str) -> Gossip:
    """A replica in the middle of three zones, which has just heard these."""
    gossip = Gossip(NodeId(f"{own}/01"), SHARD, KNOBS, at(0))
    gossip.note_peers((NodeName(peer) for peer in OF_THREE_ZONES if peer != own), at(0))
    for peer in heard:
        hear(gossip, peer, 0)
    return gossip


def hear(gossip: Gossip, peer: str, ms: int, *bridges: str, greets: bool = False) -> None:
    """A peer says something; to these zones it speaks for its own."""
    zones = tuple(ZoneId(zone) for zone in bridges)
    heeded = gossip.heed(NodeId(f"{peer}/01"), at(ms), ready=True, greets=greets, bridges=zones)
    assert heeded is not None


def idle_round(
    gossip: Gossip,
    ms: int,
    *rows: Row,
    holders: Sequence[GatewayReport] = (),
    book: GatewayReports | None = None,
    idle: bool = True,
) -> list[tuple[NodeName, GossipDelta | GossipPromise]]:
    """What an idle round says, and to whom."""
    maps = (map_of(*rows), map_of())
    known = book or GatewayReports()
    return gossip.round(
        maps,
        (VersionVector(), VersionVector()),
        CLOCK,
        list(holders),
        known,
        at(ms),
        idle=idle,
        ready=True,
    )


def spoken_to(gossip: Gossip, ms: int = 0) -> list[str]:
    """Whom an idle round reaches."""
    return sorted({str(to) for to, _ in idle_round(gossip, ms)})


def test_a_bridge_speaks_of_the_gateways_of_its_whole_zone_and_at_home_of_those_it_hears() -> None:
    """What is silent here may beat at a neighbour, whom no other zone hears.

    At home nobody else hears what the other zone says of its gateways.
    """
    gossip = between_zones("a/w0", "a/w1", "a/w2", "b/w0", "c/w0")
    ours = [GatewayReport(G0, WallMs(10))]
    book = GatewayReports()
    book.note(NodeName("a/w0"), ours)
    book.note(NodeName("a/w1"), [GatewayReport(G0, None), GatewayReport(G1, WallMs(20))])
    theirs = [GatewayReport(NodeId("b/g0/01"), None)]
    book.note(NodeName("b/w0"), theirs)
    said = {str(to): one.holders for to, one in idle_round(gossip, 0, holders=ours, book=book)}
    assert said["a/w1"] == said["a/w2"] == [*ours, *theirs]
    assert said["b/w0"] == said["c/w0"] == [GatewayReport(G0, None), GatewayReport(G1, WallMs(20))]


def test_what_another_zone_refused_is_made_anew_at_once() -> None:
    """It built on a dead life that had just lapsed there.

    Before, it came an idle round later, and after a rolling restart the next life had lapsed by
    then (seed 303 with other timings).
    """
    here, there = NodeId("a/w0/01"), NodeId("b/w0/01")
    gossip = between_zones("a/w0", "b/w0")
    (peer,) = [peer for _, peer in gossip if peer.node == there]
    for flow in peer.transfers:
        flow.note_seen(VersionVector.at(Origin(W2), stamp(3)), Origin(there))
    news = entry(origin=W1, written=5)
    first = next(delta for to, delta in idle_round(gossip, 0, news) if to == "b/w0")
    assert isinstance(first, GossipDelta)
    gossip.next_round = at(KNOBS.gossip_idle_ms).instant
    gossip.note_ack(
        GossipAck(SHARD, there, here, PRESENCE, first.transfer, accepted=False, seen=NOTHING), at(5)
    )
    assert gossip.next_round <= 5 + KNOBS.gossip_interval_ms
    again = [delta for to, delta in idle_round(gossip, 60, news, idle=False) if to == "b/w0"]
    assert [(one.map, one.delta.base) for one in again if isinstance(one, GossipDelta)] == [
        (PRESENCE, NOTHING)
    ]


def test_the_smallest_name_that_lives_speaks_for_its_zone() -> None:
    """Where that is all there is to decide, as of whom a hook tells."""
    assert between_zones("a/w0", "a/w1", "a/w2").is_bridge(at(0))
    assert not between_zones("a/w1", "a/w0", "a/w2").is_bridge(at(0))


def test_the_smallest_name_that_hears_a_zone_speaks_to_it() -> None:
    """Each says so at home, and the others hear of that zone there."""
    gossip = between_zones("a/w1", "a/w0", "a/w2")
    assert gossip.bridges(at(0)) == ()
    hear(gossip, "b/w1", 0)
    assert gossip.bridges(at(0)) == ("b",)
    hear(gossip, "a/w2", 0, "b")
    assert gossip.bridges(at(0)) == ("b",)
    hear(gossip, "a/w0", 0, "b", "c")
    assert gossip.bridges(at(0)) == ()
    assert spoken_to(gossip) == ["a/w0", "a/w2"]


def test_while_nobody_speaks_to_a_zone_everybody_looks_for_a_way() -> None:
    """Also if the one who does at home has fallen silent: what it said counts no more."""
    gossip = between_zones("a/w1", "a/w2")
    hear(gossip, "a/w0", 0, "c")
    assert spoken_to(gossip) == ["a/w0", "a/w2", "b/w0", "b/w1"]
    assert "c/w0" in spoken_to(gossip, KNOBS.peer_silence_ms)


def test_who_is_no_bridge_answers_one_and_whoever_looks_for_a_way() -> None:
    """And nobody else, or two that are none would keep each other talking."""
    gossip = between_zones("a/w1", "b/w0")
    hear(gossip, "a/w0", 0, "b", "c")
    hear(gossip, "b/w1", 0, greets=True)
    assert spoken_to(gossip) == ["a/w0", "a/w2", "b/w1"]
    hear(gossip, "b/w1", 1, "a")
    assert spoken_to(gossip, 1) == ["a/w0", "a/w2", "b/w1"]
    hear(gossip, "b/w1", 2, "c")
    assert spoken_to(gossip, 2) == ["a/w0", "a/w2"]


def test_who_only_answers_has_not_asked() -> None:
    """After a cut two that are no bridges any more would keep each other talking for ever."""
    gossip = between_zones("a/w1", "b/w0")
    hear(gossip, "b/w1", 0, "a")
    later = KNOBS.peer_silence_ms
    hear(gossip, "a/w0", later, "b", "c")
    answer = GossipAck(
        shard=SHARD,
        sender=NodeId("b/w1/01"),
        receiver=NodeId("a/w1/01"),
        map=PRESENCE,
        transfer=1,
        accepted=True,
        seen=NOTHING,
    )
    gossip.note_ack(answer, at(later))
    assert "b/w1" not in gossip.silent_peers(at(later))
    assert spoken_to(gossip, later) == ["a/w0", "a/w2"]


def test_when_the_bridge_falls_silent_the_next_one_speaks() -> None:
    """Until it is heard again."""
    gossip = between_zones("a/w1", "a/w0", "a/w2")
    silent = KNOBS.peer_silence_ms
    assert gossip.is_bridge(at(silent))
    hear(gossip, "a/w0", silent + 1)
    assert not gossip.is_bridge(at(silent + 1))


def test_a_bridge_speaks_to_the_first_that_it_hears_of_each_other_zone() -> None:
    """One link carries it all. It greets those before, so that the first ones meet after a cut."""
    gossip = between_zones("a/w0", "a/w1", "a/w2", "b/w0", "b/w1", "c/w0")
    assert spoken_to(gossip) == ["a/w1", "a/w2", "b/w0", "c/w0"]
    gossip = between_zones("a/w0", "a/w1", "a/w2", "b/w1", "c/w0")
    assert spoken_to(gossip) == ["a/w1", "a/w2", "b/w0", "b/w1", "c/w0"]
    hear(gossip, "b/w0", 1)
    assert spoken_to(gossip, 1) == ["a/w1", "a/w2", "b/w0", "c/w0"]


def test_peers_of_other_zones_do_not_decide_whether_all_have_started_together() -> None:
    """A zone that is cut off from all others must be able to start."""
    gossip = between_zones("a/w0")
    assert not gossip.all_restarted()
    for peer in ("a/w1", "a/w2"):
        assert gossip.heed(NodeId(f"{peer}/01"), at(0), ready=False) is not None
    assert gossip.all_restarted()
