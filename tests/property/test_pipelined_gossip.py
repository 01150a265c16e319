"""Real replicas gossip over a network that loses, duplicates and reorders frames.

After every step, a vector covers no write that its map lacks. Once the network is reliable, the
replicas converge. Lists and parts are short, so that a few rows take every path.
"""

import heapq
import random
from collections import Counter

import pytest

from crdt import Row
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged, DeadlineReached, MessagesReceived, Worker
from presence_actors.core.ids import NodeId, NodeName, zone_of
from presence_actors.core.messages import GossipAck, GossipDelta, PeerMessage
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.peers import repair
from presence_actors.wire.peer import decode_frame, encode_frame
from tests.long_runs import seeds
from tests.unit.core.builders import HASHER, SHARD, at, end, entry, incarnation, intent
from tests.unit.core.replica.replica_stage import KNOBS, attach, operations

pytestmark = pytest.mark.slow

STEP_MS = 10
FAULTS_MS = 4_000
#: The time to converge. A lost answer costs a resend, and each part for another zone a round trip.
CALM_MS = 3_000
USERS = [f"user{number}" for number in range(24)]


class Network:
    """Runs one replica per name, each with a gateway of its own that writes at random."""

    def __init__(self, names: list[NodeName], seed: int) -> None:
        self.rng = random.Random(seed)
        self.names = names
        self.now = 0
        self.is_faulty = True
        #: A heap of (time of arrival, tie-break, sender, receiver, frame).
        self.frames: list[tuple[int, float, NodeId, NodeName, bytes]] = []
        #: Every row that an origin stamped, per map.
        self.written: tuple[set[Row], set[Row]] = (set(), set())
        #: How often each kind of gossip was sent.
        self.kinds: Counter[str] = Counter()
        self.replicas: dict[NodeName, ReplicaMachine] = {}
        for name in names:
            self.start(name)

    def start(self, name: NodeName) -> None:
        """Start a new incarnation of a replica, with empty maps."""
        self.replicas[name] = replica = ReplicaMachine(
            incarnation(name, 1 + self.now),
            SHARD,
            replicas=len(self.names),
            knobs=KNOBS,
            hasher=HASHER,
            first=not self.now,
            now=at(self.now),
        )
        zones: dict[str, list[Worker]] = {}
        for one in self.names:
            zones.setdefault(zone_of(one), []).append(Worker(one, f"host of {one}"))
        replica.handle(ClusterChanged(zones.pop(zone_of(name)), zones=zones), at(self.now))
        self.deliver(gateway_of(replica), name, [attach(gateway=gateway_of(replica))])

    def write(self) -> None:
        """Let one gateway change, take over or end the entries of some users, or set intents."""
        rng, name = self.rng, self.rng.choice(self.names)
        gateway = gateway_of(self.replicas[name])
        users = rng.sample(USERS, rng.choice([1, 1, 1, 2, 4, 12]))
        rows = [entry(user, holder=gateway, resume=self.now) for user in users]
        rows = [end(row, written=0) if rng.random() < 0.3 else row for row in rows]
        intents = [intent(user, status="dnd", epoch=self.now) for user in users]
        body = operations(*rows) if rng.random() < 0.8 else operations(durable=intents)
        self.deliver(gateway, name, [body])

    def deliver(self, sender: NodeId, name: NodeName, messages: list[PeerMessage]) -> None:
        """Hand messages to a replica, and check that its vectors claim nothing that it lacks."""
        replica = self.replicas[name]
        replica.handle(MessagesReceived(sender, messages), at(self.now))
        for source, written in zip(replica.maps(), self.written, strict=True):
            stored = {row.key: row for row in source.all_rows()}
            written.update(row for row in stored.values() if row.origin == replica.node)
            for row in written:
                if source.vector.covers(row.origin, row.stamp):
                    assert row.key in stored, f"{name} lacks {row}"
                    assert stored[row.key].order >= row.order, f"{name} lacks {row}"

    def send(self, sender: NodeId, send: Send) -> None:
        """Put none, one or two copies of a frame on their way, each with a delay of its own."""
        self.kinds.update(map(kind_of, send.messages))
        frame = encode_frame(send.messages)
        for _ in range(self.rng.choice([0, 1, 1, 1, 1, 1, 2]) if self.is_faulty else 1):
            delay = self.rng.choice([0, 0, 0, 0, 0, 30, 100, 900]) if self.is_faulty else 0
            arrival = (
                self.now + delay,
                self.rng.random() if self.is_faulty else self.kinds.total(),
            )
            heapq.heappush(self.frames, (*arrival, sender, send.to, frame))

    def step(self) -> None:
        """Advance the clock, deliver the frames that have arrived, and tick the due replicas."""
        self.now += STEP_MS
        while self.frames and self.frames[0][0] <= self.now:
            _, _, sender, name, frame = heapq.heappop(self.frames)
            self.deliver(sender, name, decode_frame(frame))
        for replica in self.replicas.values():
            if replica.deadline() <= self.now:
                for effect in replica.handle(DeadlineReached(), at(self.now)):
                    assert isinstance(effect, Send), effect
                    if effect.to in self.replicas:
                        self.send(replica.node, effect)


def gateway_of(replica: ReplicaMachine) -> NodeId:
    """Return the gateway that shares a node with the replica."""
    return NodeId(replica.node.replace("/w", "/g"))


def kind_of(message: PeerMessage) -> str:
    """Return the path of the protocol that a message takes."""
    match message:
        case GossipDelta(more=True):
            return "part"
        case GossipDelta(transfer=number) if number:
            form = "list" if message.packed is None else "columns"
            return f"{form} in flight" if message.follows else form
        case GossipAck(lost=True):
            return "loss"
        case _:
            return "other"


@pytest.mark.parametrize("seed", seeds(1, 2, fresh=3))
@pytest.mark.parametrize("restarts", [False, True], ids=["steady", "restart"])
@pytest.mark.parametrize("names", ["a/w0 a/w1", "a/w0 a/w1 a/w2", "a/w0 a/w1 b/w0"])
def test_no_vector_covers_a_missing_write_and_the_replicas_converge(
    names: str, seed: int, monkeypatch: pytest.MonkeyPatch, *, restarts: bool
) -> None:
    """Invariant A3."""
    monkeypatch.setattr(repair, "GOSSIP_LISTED_MAX", 4)
    monkeypatch.setattr(repair, "GOSSIP_ROWS_MAX", 9)
    network = Network([NodeName(name) for name in names.split()], seed)
    while network.now < FAULTS_MS:
        network.step()
        if restarts and network.now == FAULTS_MS // 2:
            network.start(network.rng.choice(network.names))
        if network.rng.random() < 0.4:
            network.write()
    network.is_faulty = False
    while network.now < FAULTS_MS + CALM_MS:
        network.step()

    assert {"list", "list in flight", "columns", "part", "loss"} <= network.kinds.keys()
    for replica in network.replicas.values():
        replica.check()
        assert replica.is_ready
    for which, written in enumerate(network.written):
        maps = [replica.maps()[which] for replica in network.replicas.values()]
        assert len({source.digest() for source in maps}) == 1
        living = {replica.node for replica in network.replicas.values()}
        for row in written:
            if row.origin in living:
                assert all(source.vector.covers(row.origin, row.stamp) for source in maps)
    network.kinds.clear()
    while network.now < FAULTS_MS + CALM_MS + 1_000:
        network.step()
    assert network.kinds.keys() == {"other"}, "converged replicas still send rows"
