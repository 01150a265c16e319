"""Tests the timing, recipients and messages of gossip rounds."""

from collections.abc import Sequence

import msgspec
import pytest

from crdt import Origin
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
    Position,
)
from presence_actors.core.replica.peers.gossip import Gossip, Peer
from presence_actors.core.replica.store import ShardStore
from tests.unit.core.builders import (
    HASHER,
    NOTHING,
    SHARD,
    W0,
    W1,
    W2,
    at,
    entry,
    incarnation,
    name,
)
from tests.unit.core.replica.replica_stage import gossip, merge, promise

KNOBS = Knobs()
PEER = Origin(W1)
W1_LATER = incarnation("a/w1", 2)
USERS = [entry(f"user{number}", written=number + 1) for number in range(5)]


class Replica:
    """The gossip of a replica, with rows that all peers lack."""

    def __init__(self, node: NodeId = W0, peers: Sequence[NodeId] = (W1, W2)) -> None:
        self.store = ShardStore(node, horizon=KNOBS.horizon, hasher=HASHER)
        merge(self.store, gossip(*USERS), at(0))
        self.gossip = Gossip(node, SHARD, self.store, KNOBS, at(0))
        self.gossip.note_peers(map(name, peers), at(0))

    def round(self, now: int, *, idle: bool = False) -> list[tuple[str, PeerMessage]]:
        """Run one round and return its messages."""
        if idle:
            return [*self.gossip.promises([], at(now), ready=True)]
        return [*self.gossip.deltas(at(now), ready=True)]

    def delta(self, now: int) -> GossipDelta:
        """Run a round between two idle ones, and return its only message."""
        ((_, message),) = self.round(now)
        assert isinstance(message, GossipDelta)
        return message

    def note(self, node: NodeId, now: int, *, ready: bool = True) -> Peer | None:
        """Record the arrival of gossip, but not its vectors."""
        return self.gossip.note_message(node, promise(ready=ready), at(now))

    def hear(self, node: NodeId, now: int) -> Peer:
        """Deliver gossip from a peer with empty vectors."""
        peer = self.note(node, now)
        assert peer is not None
        for transfer in peer.transfers:
            transfer.note_seen(NOTHING, PEER)
        return peer


def test_a_new_incarnation_of_a_peer_starts_with_fresh_transfers() -> None:
    """It lacks even the rows that its old incarnation wrote, and numbers its deltas from 1."""
    replica = Replica()
    peer = replica.hear(W1, 5)
    peer.transfers[PRESENCE].accepted = 9
    replica.note(W1, 6)
    assert peer.transfers[PRESENCE].acked is not None
    replica.note(W1_LATER, 7, ready=False)
    assert (peer.transfers[PRESENCE].acked, peer.transfers[PRESENCE].accepted) == (None, 0)
    assert (peer.ready, peer.last_message_at) == (False, 7)


def test_a_late_answer_from_before_a_change_of_incarnation_is_ignored() -> None:
    """Messages of a worker's old and new incarnations can alternate on slow links.

    Otherwise the answer would count for the second delta, and the peer could lack its rows forever.
    """
    replica, later = Replica(), KNOBS.peer_silence_ms
    replica.hear(W1_LATER, 0)
    first = replica.delta(0)
    replica.hear(W1, later)
    transfer = replica.hear(W1_LATER, later).transfers[PRESENCE]
    again = replica.delta(later)
    assert first.rows == again.rows == USERS
    transfer.note_accepted(first.transfer, Instant(later))
    assert transfer.note_loss(again.transfer)
    assert replica.delta(later).rows == USERS


def test_a_peer_is_silent_before_its_first_message_and_after_the_timeout() -> None:
    assert Peer(KNOBS).is_silent(Instant(0), 1_000)
    peer = Replica().hear(W1, 5)
    assert [peer.is_silent(Instant(now), 1_000) for now in (1_004, 1_005)] == [False, True]


# Rounds.


def test_silent_peers_are_only_greeted_and_only_when_idle() -> None:
    """A greeting names no receiver and covers no range."""
    replica = Replica()
    assert replica.round(0) == []
    greeting = GossipPromise(
        receiver=None,
        clock=replica.store.clock.last,
        bases=(NOTHING, NOTHING),
        seen=replica.store.vectors,
        ready=True,
        holders=[],
        bridges=(),
        shards={SHARD: (Position(0), Position(0))},
        can_save=True,
        is_spare=False,
    )
    assert replica.round(0, idle=True) == [("a/w1", greeting), ("a/w2", greeting)]


def test_promises_for_both_maps_share_one_message() -> None:
    """Each promise leads from the peer's vector to ours."""
    replica = Replica(peers=[W1])
    vector = replica.store.presence.vector
    peer = replica.hear(W1, 0)
    peer.transfers[PRESENCE].note_seen(vector, PEER)
    peer.ready = False
    ((_, both),) = replica.round(0, idle=True)
    assert isinstance(both, GossipPromise)
    assert (both.receiver, both.bases, both.seen) == (W1, (vector, NOTHING), (vector, NOTHING))
    assert both.shards == {SHARD: (Position(0, 0, (0, len(USERS))), Position(0, 0, (0, 0)))}
    # A synced peer that has confirmed the durable map gets no promise for it.
    peer.ready = True
    ((_, later),) = replica.round(1, idle=True)
    assert later.shards[SHARD][DURABLE] == Position(0)


def test_a_map_with_rows_to_send_gets_its_own_message() -> None:
    """A later promise for that map holds only after the unacknowledged delta."""
    replica = Replica(peers=[W1])
    replica.hear(W1, 0)
    (_, delta), (_, first) = replica.round(0, idle=True)
    ((_, second),) = replica.round(1, idle=True)
    assert isinstance(delta, GossipDelta)
    assert isinstance(first, GossipPromise)
    assert isinstance(second, GossipPromise)
    assert (delta.map, delta.transfer) == (PRESENCE, 1)
    assert first.shards[SHARD][PRESENCE] == Position(0)
    assert second.shards[SHARD][PRESENCE] == Position(0, 1, (len(USERS), len(USERS)))


def test_a_peer_is_greeted_until_it_has_reported_both_vectors() -> None:
    replica = Replica(peers=[W1])
    peer = replica.note(W1, 0)
    assert peer is not None
    peer.transfers[PRESENCE].note_seen(replica.store.presence.vector, PEER)
    ((_, greeting),) = replica.round(0, idle=True)
    assert isinstance(greeting, GossipPromise)
    assert (greeting.receiver, greeting.shards) == (None, {SHARD: (Position(0), Position(0))})


def test_a_connected_peer_gets_missing_rows_immediately() -> None:
    """A map without missing rows waits for an idle round."""
    replica = Replica()
    replica.hear(W1, 0)
    delta = replica.delta(0)
    assert (delta.map, delta.receiver, delta.rows, delta.urgent) == (PRESENCE, W1, USERS, False)
    assert (delta.base, delta.seen) == (NOTHING, replica.store.presence.vector)


def test_a_returning_peer_gets_rows_only_after_it_reports_its_vector() -> None:
    """Other replicas may have sent it the rows in the meantime. Each map is reported separately."""
    replica = Replica()
    peer = replica.hear(W1, 0)
    silent = KNOBS.peer_silence_ms
    assert [to for to, _ in replica.round(silent, idle=True)] == ["a/w1", "a/w2"]
    assert replica.note(W1, silent + 1) is peer
    peer.transfers[DURABLE].note_seen(NOTHING, PEER)
    assert replica.round(silent + 1) == []
    peer.transfers[PRESENCE].note_seen(NOTHING, PEER)
    assert replica.delta(silent + 1).rows == USERS


def test_gossip_from_an_old_incarnation_or_an_unknown_node_is_ignored() -> None:
    """A late message must not reset the state of the current incarnation.

    Known bug of another system: such a message displaced the new incarnation.
    """
    replica = Replica()
    replica.hear(incarnation("a/w1", 2), 0)
    assert replica.note(W1, 1, ready=True) is None
    assert replica.note(incarnation("a/w9"), 1, ready=True) is None


def test_an_incarnation_that_sorts_before_a_silent_one_replaces_it() -> None:
    """The clock of its host is behind."""
    replica = Replica()
    replica.hear(incarnation("a/w1", 2), 0)
    peer = replica.note(W1, KNOBS.peer_silence_ms, ready=False)
    assert peer is not None
    assert peer.node == W1


@pytest.mark.parametrize(
    ("sender", "receiver"),
    [(incarnation("a/w1", 9), W0), (W1, incarnation("a/w0", 9)), (incarnation("a/w9"), W0)],
)
def test_answers_from_or_to_other_incarnations_are_ignored(
    sender: NodeId, receiver: NodeId
) -> None:
    replica = Replica()
    replica.hear(W1, 0)
    number = replica.delta(0).transfer
    loss = GossipAck(SHARD, W0, PRESENCE, number, accepted=False, seen=NOTHING, lost=True)
    replica.gossip.note_ack(sender, msgspec.structs.replace(loss, receiver=receiver), at(5))
    assert replica.round(5) == []
    replica.gossip.note_ack(W1, loss, at(6))
    assert replica.delta(6).rows == USERS


def test_rounds_come_soon_after_a_change_and_slowly_without() -> None:
    """Only an urgent delta delays the next round. Each idle round schedules the next one."""
    replica = Replica()
    replica.hear(W1, 0)
    rounds = replica.gossip
    assert rounds.is_idle_round(at(0))
    assert rounds.next_round == KNOBS.gossip_idle_ms
    rounds.want_round(at(10))
    assert rounds.next_round == 10
    assert not rounds.is_idle_round(at(10))
    assert rounds.next_round == KNOBS.gossip_idle_ms
    replica.delta(10)
    rounds.want_round(at(11))
    assert rounds.next_round == 11
    replica.hear(W1, 900)
    assert rounds.is_idle_round(at(900))
    (_, repeated), _ = [one for one in rounds.promises([], at(900), ready=True) if one[0] == "a/w1"]
    assert isinstance(repeated, GossipDelta)
    rounds.want_round(at(901))
    assert rounds.next_round == 900 + KNOBS.gossip_interval_ms


def test_removed_peers_are_forgotten_and_the_others_keep_their_state() -> None:
    replica = Replica()
    peer = replica.hear(W1, 0)
    replica.gossip.note_peers([name(W1)], at(1))
    assert list(replica.gossip) == [(name(W1), peer)]


def test_all_restarted_requires_every_peer_to_report_that_it_is_unsynced() -> None:
    """It is also true without peers."""
    replica = Replica()
    assert not replica.gossip.all_restarted()
    replica.note(W1, 0, ready=False)
    replica.note(W2, 0, ready=False)
    anew = [replica.gossip.all_restarted()]
    replica.note(W2, 0, ready=True)
    anew.append(replica.gossip.all_restarted())
    replica.gossip.note_peers([], at(0))
    anew.append(replica.gossip.all_restarted())
    assert anew == [True, False, True]


def test_a_peer_that_does_not_receive_from_us_cannot_be_our_zone_leader() -> None:
    """Its greeting shows that the link from us may be down, even if the other direction works."""
    rounds = Replica(W1, [W0]).gossip
    speaks = [rounds.is_zone_leader(at(0))]
    for receiver in (W1, None):
        rounds.note_message(W0, promise(receiver=receiver), at(0))
        speaks.append(rounds.is_zone_leader(at(0)))
    assert speaks == [True, False, True]
