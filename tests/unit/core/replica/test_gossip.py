"""When and with whom: the rounds of a replica."""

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
from presence_actors.core.replica.gossip import Gossip, Peer
from tests.unit.core.builders import (
    NOTHING,
    SHARD,
    W0,
    W1,
    W2,
    at,
    entry,
    life,
    map_of,
    name,
    stamp,
)

KNOBS = Knobs()
CLOCK = stamp(0)
PEER = Origin(W1)
PEOPLE = [entry(f"user{number}", written=number + 1) for number in range(5)]


def test_a_new_life_of_a_peer_knows_nothing_of_what_the_old_one_was_told() -> None:
    """Echoes of its own rows among it."""
    peer = Peer()
    peer.note(W1, Instant(5), ready=True)
    peer.transfers[PRESENCE].note_seen(VersionVector({Origin(W1): Stamp(9)}), PEER)
    peer.note(W1, Instant(6), ready=True)
    assert peer.transfers[PRESENCE].acked is not None
    peer.note(life("a/w1", 2), Instant(7), ready=False)
    assert peer.transfers[PRESENCE].acked is None
    assert (peer.ready, peer.last_message_at) == (False, 7)


def test_a_late_answer_to_what_was_told_before_another_life_spoke_counts_nothing() -> None:
    """The old life of a worker and the new one take turns, as where links are narrow.

    Before, the new one was thought to have what it was told the first time, and lacked it for good
    (seed 2298).
    """
    peer, source = Peer(), map_of(*PEOPLE)

    def tell() -> tuple[int, int]:
        """Tells the new life, of which we have just heard; the number, and how many rows."""
        peer.note(life("a/w1", 2), Instant(5), ready=True)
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


def test_a_peer_is_silent_before_it_was_heard_and_after_a_while() -> None:
    """At the very instant, not before."""
    peer = Peer()
    silent = [peer.is_silent(Instant(0), 1_000)]
    peer.note(W1, Instant(5), ready=True)
    silent += [peer.is_silent(Instant(1_004), 1_000), peer.is_silent(Instant(1_005), 1_000)]
    assert silent == [True, False, True]


# Rounds.


class Replica:
    """The gossip of W0, with a map that everybody lacks."""

    def __init__(self) -> None:
        self.gossip = Gossip(W0, SHARD, KNOBS, at(0))
        self.gossip.note_peers([name(W1), name(W2)], at(0))
        self.maps = (map_of(*PEOPLE), map_of())

    def round(self, now: int, *, idle: bool = False) -> list[tuple[str, PeerMessage]]:
        """One round."""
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
        """The peer speaks, and knows nothing."""
        peer = self.gossip.heed(node, at(now), ready=True)
        assert peer is not None
        for flow in peer.transfers:
            flow.note_seen(NOTHING, PEER)
        return peer


def test_silent_peers_are_only_greeted_and_only_when_idle() -> None:
    """A greeting names no life and has no rows."""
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


def test_two_maps_that_only_promise_do_so_in_one_message() -> None:
    """From what the peer has seen of each to what we have seen of it."""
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


def test_a_map_that_has_rows_to_send_goes_apart_from_the_other() -> None:
    """What wants an answer does, and what waits for one says nothing meanwhile."""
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


def test_a_greeting_of_one_map_goes_apart_from_a_promise_of_the_other() -> None:
    """The peer has told what it has seen of one of them only."""
    replica = Replica()
    peer = replica.gossip.heed(W1, at(0), ready=True)
    assert peer is not None
    peer.transfers[PRESENCE].note_seen(replica.maps[PRESENCE].vector, PEER)
    said = [one for to, one in replica.round(0, idle=True) if to == "a/w1"]
    assert [(one.map, one.receiver) for one in said if isinstance(one, GossipDelta)] == [
        (PRESENCE, W1),
        (DURABLE, None),
    ]


def test_a_peer_that_was_heard_gets_what_it_lacks_at_once() -> None:
    """The map that has nothing for it waits for an idle round."""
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


def test_who_was_silent_gets_at_once_only_what_it_still_lacks() -> None:
    """Others may have told it since. What it has of a map comes with its next word about that one.

    Before, it was sent again what it had lacked before a cut (seed 1766).
    """
    replica = Replica()
    peer = replica.hear(W1, 0)
    silent = KNOBS.peer_silence_ms
    assert [to for to, _ in replica.round(silent, idle=True)] == ["a/w1", "a/w2"]
    assert replica.gossip.heed(W1, at(silent + 1), ready=True) is peer
    peer.transfers[DURABLE].note_seen(NOTHING, PEER)
    assert replica.round(silent + 1) == []
    peer.transfers[PRESENCE].note_seen(NOTHING, PEER)
    ((_, message),) = replica.round(silent + 1)
    assert isinstance(message, GossipDelta)
    assert (message.map, len(message.delta.rows)) == (PRESENCE, 5)


def test_an_old_life_of_a_peer_and_a_stranger_are_not_heeded() -> None:
    """A late word of the past must not undo the present."""
    replica = Replica()
    replica.hear(life("a/w1", 2), 0)
    assert replica.gossip.heed(W1, at(1), ready=True) is None
    assert replica.gossip.heed(life("a/w9"), at(1), ready=True) is None


def test_a_life_that_sorts_before_a_silent_one_is_the_new_one() -> None:
    """The clock of its machine is behind."""
    replica = Replica()
    replica.hear(life("a/w1", 2), 0)
    later = at(KNOBS.peer_silence_ms)
    peer = replica.gossip.heed(W1, later, ready=False)
    assert peer is not None
    assert peer.node == W1


def ack(sender: NodeId, receiver: NodeId, *, accepted: bool = True) -> GossipAck:
    """An answer to the first transfer."""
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
    "message", [ack(life("a/w1", 9), W0), ack(W1, life("a/w0", 9)), ack(life("a/w9"), W0)]
)
def test_answers_of_other_lives_count_nothing(message: GossipAck) -> None:
    """Neither of another sender nor to another receiver."""
    replica = Replica()
    replica.hear(W1, 0)
    replica.round(0)
    replica.gossip.note_ack(message, at(5))
    assert replica.round(5) == []
    replica.gossip.note_ack(ack(W1, W0), at(6))
    assert replica.gossip.next_round <= 6 + KNOBS.gossip_interval_ms


def test_rounds_come_soon_after_a_change_and_slowly_without() -> None:
    """Each idle round sets the next one."""
    gossip = Gossip(W0, SHARD, KNOBS, at(0))
    assert gossip.is_idle_round(at(0))
    assert gossip.next_round == KNOBS.gossip_idle_ms
    gossip.want_round(at(10))
    assert gossip.next_round == 10 + KNOBS.gossip_interval_ms
    assert not gossip.is_idle_round(at(30))
    assert gossip.next_round == KNOBS.gossip_idle_ms


def test_who_is_no_replica_any_more_is_forgotten_and_who_stays_is_kept() -> None:
    """With what is known of it."""
    replica = Replica()
    peer = replica.hear(W1, 0)
    replica.gossip.note_peers([name(W1)], at(1))
    assert list(replica.gossip) == [(name(W1), peer)]


def test_all_started_anew_only_if_each_was_heard_and_none_may_vouch() -> None:
    """Or if there is nobody else."""
    replica = Replica()
    assert not replica.gossip.all_restarted()
    replica.gossip.heed(W1, at(0), ready=False)
    replica.gossip.heed(W2, at(0), ready=False)
    anew = [replica.gossip.all_restarted()]
    replica.gossip.heed(W2, at(0), ready=True)
    anew.append(replica.gossip.all_restarted())
    replica.gossip.note_peers([], at(0))
    anew.append(replica.gossip.all_restarted())
    assert anew == [True, False, True]


def test_who_does_not_hear_us_speaks_for_us_to_nobody() -> None:
    """A greeting says so: the link from us to that peer may be cut, and the other way not."""
    gossip = Gossip(W1, SHARD, KNOBS, at(0))
    gossip.note_peers([name(W0)], at(0))
    speaks = [gossip.is_bridge(at(0))]
    for greets in (False, True):
        gossip.heed(W0, at(0), ready=True, greets=greets)
        speaks.append(gossip.is_bridge(at(0)))
    assert speaks == [True, False, True]


def test_peers_are_silent_by_name() -> None:
    """Also those that were never heard."""
    replica = Replica()
    replica.hear(W1, 0)
    assert replica.gossip.silent_peers(at(10)) == [name(W2)]
    assert replica.gossip.silent_peers(at(KNOBS.peer_silence_ms)) == [name(W1), name(W2)]
