"""What all parts of one replica share: its identity, its store, the time, and its effects."""

from dataclasses import dataclass, field

from presence_actors.config import Knobs
from presence_actors.core.effects import ReplicaEffect, Send
from presence_actors.core.ids import NodeId, NodeName, ShardId
from presence_actors.core.instants import Now
from presence_actors.core.messages import PeerMessage, Reach
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.returns import WorkerReturns


@dataclass(slots=True)
class Context:
    """The state that any part of a replica may read."""

    #: The origin of the replica's stamps, and its id among its peers.
    node: NodeId
    shard: ShardId
    knobs: Knobs
    store: ShardStore
    #: The time of the current event. Only the machine sets it.
    now: Now
    #: Whether a missing entry means an absent user. Only `Readiness` sets it.
    is_ready: bool
    #: What the gateways were last told of unreachable nodes. Only `Reachability` sets it.
    reach: Reach
    #: The rule for lost clients, with what the zone's gateways have told this worker.
    returns: WorkerReturns
    #: The number of shards in the cluster.
    shards: int = 1
    #: What the next tick returns.
    effects: list[ReplicaEffect] = field(default_factory=list)

    def send(self, to: NodeName, message: PeerMessage) -> None:
        """Send a message on the next tick."""
        self.effects.append(Send(to, [message]))
