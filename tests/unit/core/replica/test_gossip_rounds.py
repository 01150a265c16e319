"""Tests the timing, recipients and messages of gossip rounds."""

from __future__ import annotations

import pytest

from crdt import Origin, PackedDelta, PackedRows, Stamp, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    GossipAck,
    GossipDelta,
    GossipPromise,
    PeerMessage,
)
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.gossip_rounds import Gossip, Peer
from tests.unit.core.builders import (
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

KNOBS = Knobs()
CLOCK = stamp(0)
PEER = Origin(W1)
USERS = [entry(f"user{number}", written=number + 1) for number in range(5)]


def test_a_new_incarnation_of_a_peer_starts_with_fresh_transfers() -> None:
    """It lacks even the rows that its old incarnation wrote."""
    peer = Peer()
    peer.note(W1, Instant(5), ready=True)
    peer.transfers[PRESENCE].note_seen(VersionVector({Origin(W1): Stamp(9)}), PEER)
    peer.note(W1, Instant(6), ready=True)
    assert peer.transfers[PRESENCE].acked is not None
    peer.note(incarnation("a/w1", 2), Instant(7), ready=False)
    assert peer.transfers[PRESENCE].acked is None
    assert (peer.ready, peer.last_message_at) == (False, 7)


def test_a_late_answer_from_before_a_change_of_incarnation_is_ignored() -> None:
    """Messages of a worker's old and new incarnations can alternate on slow links.

    Otherwise the answer would count for the second delta, and the peer could lack its rows forever.
    """
    peer, source = Peer(), map_of(*USERS)

    def tell() -> tuple[int, int]:
        """Build a delta for the new incarnation, and return its number and row count."""
        peer.note(incarnation("a/w1", 2), Instant(5), ready=True)
        peer.transfers[PRESENCE].note_seen(VersionVector({PEER: Stamp(9)}), PEER)
        told = peer.transfers[PRESENCE].next_delta(
            source,
            VersionVector(),
            clock=CLOCK,
            now=Instant(5),
            repeat_at=Instant(9),
            idle=False,
            greet=False,
        )
        assert told is not None
        delta, transfer, _ = told
        return transfer, len(delta.rows)

    first = tell()
    peer.note(W1, Instant(6), ready=True)
    again = tell()
    assert first[1] == again[1] > 0
    assert not peer.transfers[PRESENCE].note_answer(first[0], accepted=True)
    assert peer.transfers[PRESENCE].note_answer(again[0], accepted=True)


def test_a_peer_is_silent_before_its_first_message_and_after_the_timeout() -> None:
    peer = Peer()
    silent = [peer.is_silent(Instant(0), 1_000)]
    peer.note(W1, Instant(5), ready=True)
    silent += [peer.is_silent(Instant(1_004), 1_000), peer.is_silent(Instant(1_005), 1_000)]
    assert silent == [True, False, True]


# Rounds.


class Replica:
    """The gossip of W0, with rows that all peers lack."""

    def __init__(self) -> None:
        self.gossip = Gossip(W0, SHARD, KNOBS, at(0))
        self.gossip.note_peers([name(W1), name(W2)], at(0))
        self.maps = (map_of(*USERS), map_of())

    def round(self, now: int, *, idle: bool = False) -> list[tuple[str, PeerMessage]]:
        """Run one round and return its messages."""
        return [
            (str(to), message)
            for to, message in self.gossip.round(
                self.maps,
                (NOTHING, NOTHING),
                CLOCK,
                [],
                GatewayReports(),
                at(now),
                idle=idle,
                ready=True,
            )
        ]

    def hear(self, node: NodeId, now: int) -> Peer:
        """Deliver gossip from a peer with empty vectors."""
        peer = self.gossip.note_message(node, at(now), ready=True)
        assert peer is not None
        for transfer in peer.transfers:
            transfer.note_seen(NOTHING, PEER)
        return peer


def test_silent_peers_are_only_greeted_and_only_when_idle() -> None:
    """A greeting names no receiver and has no rows."""
    replica = Replica()
    assert replica.round(0) == []
    greeting = GossipPromise(
        shard=SHARD,
        sender=W0,
        receiver=None,
        clock=CLOCK,
        bases=(NOTHING, NOTHING),
        seen=(replica.maps[PRESENCE].vector, NOTHING),
        stretches=((0, 0), (0, 0)),
        ready=True,
        holders=[],
    )
    assert replica.round(0, idle=True) == [("a/w1", greeting), ("a/w2", greeting)]
    assert [greeting.of(which).delta for which in (PRESENCE, DURABLE)] == [
        PackedDelta.nothing(CLOCK)
    ] * 2


def test_promises_for_both_maps_share_one_message() -> None:
    """Each promise leads from the peer's vector to ours."""
    replica = Replica()
    vector = replica.maps[PRESENCE].vector
    peer = replica.hear(W1, 0)
    peer.transfers[PRESENCE].note_seen(vector, PEER)
    ((_, promise),) = [one for one in replica.round(0, idle=True) if one[0] == "a/w1"]
    assert isinstance(promise, GossipPromise)
    assert (promise.receiver, promise.bases, promise.seen) == (
        W1,
        (vector, NOTHING),
        (vector, NOTHING),
    )
    assert promise.of(PRESENCE) == GossipDelta(
        shard=SHARD,
        sender=W0,
        receiver=W1,
        map=PRESENCE,
        delta=PackedDelta(vector, vector, PackedRows.empty(), CLOCK),
        transfer=0,
        seen=vector,
        ready=True,
        holders=[],
        stretch=(0, replica.maps[PRESENCE].log_position),
    )
    assert promise.of(DURABLE).map == DURABLE


def test_a_map_with_rows_to_send_gets_its_own_message() -> None:
    """Nothing more is sent for that map while the answer is outstanding."""
    replica = Replica()
    replica.hear(W1, 0)
    first = [one for to, one in replica.round(0, idle=True) if to == "a/w1"]
    assert [
        (type(one), one.map, one.transfer) for one in first if isinstance(one, GossipDelta)
    ] == [
        (GossipDelta, PRESENCE, 1),
        (GossipDelta, DURABLE, 0),
    ]
    second = [one for to, one in replica.round(1, idle=True) if to == "a/w1"]
    assert [one.map for one in second if isinstance(one, GossipDelta)] == [DURABLE]


def test_a_greeting_and_a_promise_are_sent_separately() -> None:
    """The peer has reported its vector for only one map."""
    replica = Replica()
    peer = replica.gossip.note_message(W1, at(0), ready=True)
    assert peer is not None
    peer.transfers[PRESENCE].note_seen(replica.maps[PRESENCE].vector, PEER)
    said = [one for to, one in replica.round(0, idle=True) if to == "a/w1"]
    assert [(one.map, one.receiver) for one in said if isinstance(one, GossipDelta)] == [
        (PRESENCE, W1),
        (DURABLE, None),
    ]


def test_a_connected_peer_gets_missing_rows_immediately() -> None:
    """A map without missing rows waits for an idle round."""
    replica = Replica()
    replica.hear(W1, 0)
    ((to, message),) = replica.round(0)
    assert isinstance(message, GossipDelta)
    assert (to, message.map, message.receiver, len(message.delta.rows)) == (
        "a/w1",
        PRESENCE,
        W1,
        5,
    )
    assert message.seen == replica.maps[PRESENCE].vector


def test_a_returning_peer_gets_rows_only_after_it_reports_its_vector() -> None:
    """Other replicas may have sent it the rows in the meantime. Each map is reported separately."""
    replica = Replica()
    peer = replica.hear(W1, 0)
    silent = KNOBS.peer_silence_ms
    assert [to for to, _ in replica.round(silent, idle=True)] == ["a/w1", "a/w2"]
    assert replica.gossip.note_message(W1, at(silent + 1), ready=True) is peer
    peer.transfers[DURABLE].note_seen(NOTHING, PEER)
    assert replica.round(silent + 1) == []
    peer.transfers[PRESENCE].note_seen(NOTHING, PEER)
    ((_, message),) = replica.round(silent + 1)
    assert isinstance(message, GossipDelta)
    assert (message.map, len(message.delta.rows)) == (PRESENCE, 5)


def test_gossip_from_an_old_incarnation_or_an_unknown_node_is_ignored() -> None:
    """A late message must not reset the state of the current incarnation."""
    replica = Replica()
    replica.hear(incarnation("a/w1", 2), 0)
    assert replica.gossip.note_message(W1, at(1), ready=True) is None
    assert replica.gossip.note_message(incarnation("a/w9"), at(1), ready=True) is None


def test_an_incarnation_that_sorts_before_a_silent_one_replaces_it() -> None:
    """The clock of its host is behind."""
    replica = Replica()
    replica.hear(incarnation("a/w1", 2), 0)
    later = at(KNOBS.peer_silence_ms)
    peer = replica.gossip.note_message(W1, later, ready=False)
    assert peer is not None
    assert peer.node == W1


def ack(sender: NodeId, receiver: NodeId, *, accepted: bool = True) -> GossipAck:
    """Return an answer to the first delta."""
    return GossipAck(
        shard=SHARD,
        sender=sender,
        receiver=receiver,
        map=PRESENCE,
        transfer=1,
        accepted=accepted,
        seen=NOTHING,
    )


@pytest.mark.parametrize(
    "message",
    [
        ack(incarnation("a/w1", 9), W0),
        ack(W1, incarnation("a/w0", 9)),
        ack(incarnation("a/w9"), W0),
    ],
)
def test_answers_from_or_to_other_incarnations_are_ignored(message: GossipAck) -> None:
    replica = Replica()
    replica.hear(W1, 0)
    replica.round(0)
    replica.gossip.note_ack(message, at(5))
    assert replica.round(5) == []
    replica.gossip.note_ack(ack(W1, W0), at(6))
    assert replica.gossip.next_round <= 6 + KNOBS.gossip_interval_ms


def test_rounds_come_soon_after_a_change_and_slowly_without() -> None:
    """Each idle round schedules the next one."""
    gossip = Gossip(W0, SHARD, KNOBS, at(0))
    assert gossip.is_idle_round(at(0))
    assert gossip.next_round == KNOBS.gossip_idle_ms
    gossip.want_round(at(10))
    assert gossip.next_round == 10 + KNOBS.gossip_interval_ms
    assert not gossip.is_idle_round(at(30))
    assert gossip.next_round == KNOBS.gossip_idle_ms


def test_removed_peers_are_forgotten_and_the_others_keep_their_state() -> None:
    replica = Replica()
    peer = replica.hear(W1, 0)
    replica.gossip.note_peers([name(W1)], at(1))
    assert list(replica.gossip) == [(name(W1), peer)]


def test_all_restarted_requires_every_peer_to_report_that_it_is_unsynced() -> None:
    """It is also true without peers."""
    replica = Replica()
    assert not replica.gossip.all_restarted()
    replica.gossip.note_message(W1, at(0), ready=False)
    replica.gossip.note_message(W2, at(0), ready=False)
    anew = [replica.gossip.all_restarted()]
    replica.gossip.note_message(W2, at(0), ready=True)
    anew.append(replica.gossip.all_restarted())
    replica.gossip.note_peers([], at(0))
    anew.append(replica.gossip.all_restarted())
    assert anew == [True, False, True]


def test_a_peer_that_does_not_receive_from_us_cannot_be_our_zone_leader() -> None:
    """Its greeting shows that the link from us may be down, even if the other direction works."""
    gossip = Gossip(W1, SHARD, KNOBS, at(0))
    gossip.note_peers([name(W0)], at(0))
    speaks = [gossip.is_zone_leader(at(0))]
    for greets in (False, True):
        gossip.note_message(W0, at(0), ready=True, greets=greets)
        speaks.append(gossip.is_zone_leader(at(0)))
    assert speaks == [True, False, True]


def test_silent_peers_include_those_never_seen() -> None:
    replica = Replica()
    replica.hear(W1, 0)
    assert replica.gossip.silent_peers(at(10)) == [name(W2)]
    assert replica.gossip.silent_peers(at(KNOBS.peer_silence_ms)) == [name(W1), name(W2)]
