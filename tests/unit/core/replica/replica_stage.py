"""Drives one replica under test. The test plays its peers and gateways."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from crdt import Row, Rows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Notify, Report, Send
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    MessagesReceived,
    ReplicaEvent,
    Worker,
)
from presence_actors.core.ids import NodeId, NodeName, Topic, name_of
from presence_actors.core.messages import (
    PRESENCE,
    Attach,
    Beat,
    Changed,
    Detached,
    GatewayReport,
    GossipDelta,
    Operations,
    PeerMessage,
    Segment,
)
from presence_actors.core.replica import ReplicaMachine
from tests.unit.core.builders import G0, HASHER, NOTHING, SHARD, W0, W1, at, packed_of, unstamped

__all__ = ["KNOBS", "Said", "Stage", "attach", "bodies", "detached", "gossip", "operations"]

KNOBS: Final = Knobs()
#: The messages that a replica sends, each with its destination.
Said = list[tuple[NodeName, PeerMessage]]


class Stage:
    """A replica of W0 with a manual clock and the sequence numbers of its gateways."""

    def __init__(
        self,
        *,
        node: NodeId = W0,
        first: bool = True,
        peers: Sequence[NodeId] = (),
        speaks: bool = False,
    ) -> None:
        self.at = 0
        #: Reports to the operator.
        self.reports: list[Report] = []
        self.node = node
        self.machine = ReplicaMachine(
            node,
            SHARD,
            replicas=1 + len(peers),
            knobs=KNOBS,
            hasher=HASHER,
            first=first,
            now=at(0),
            speaks=speaks,
        )
        self._sequences: dict[NodeId, int] = {}
        #: Notifications sent to app servers.
        self.told: list[Notify] = []
        names = [name_of(node), *map(name_of, peers)]
        self.happens(ClusterChanged([Worker(name, f"host of {name}") for name in names]))

    def happens(self, event: ReplicaEvent, *, wall: int | None = None) -> Said:
        """Handle one event at the current time, and return the messages sent."""
        effects = self.machine.handle(event, at(self.at, wall=wall))
        self.machine.check()
        self.reports += [effect for effect in effects if isinstance(effect, Report)]
        self.told += [effect for effect in effects if isinstance(effect, Notify)]
        sends = [effect for effect in effects if isinstance(effect, Send)]
        return [(send.to, message) for send in sends for message in send.messages]

    def hears(self, sender: NodeId, *messages: PeerMessage, wall: int | None = None) -> Said:
        """Deliver one frame to the replica."""
        return self.happens(MessagesReceived(sender, list(messages)), wall=wall)

    def passes(self, instant: int, *, beating: Sequence[NodeId] = ()) -> Said:
        """Advance the clock to `instant`, waking the replica at each deadline.

        Before each wake-up, the gateways in `beating` send a beat for attachment 1.
        """
        said: Said = []
        while self.machine.deadline() <= instant:
            self.at = max(self.at, self.machine.deadline())
            for gateway in beating:
                said += self.hears(gateway, Beat(gateway, self.node, {SHARD: 1}))
            said += self.happens(DeadlineReached())
        self.at = instant
        return said

    def flushes(self) -> list[Changed]:
        """Advance by one flush interval, and return the bodies sent to gateways."""
        return bodies(self.passes(self.at + KNOBS.flush_ms))

    def operates(
        self,
        *rows: Row,
        durable: Sequence[Row] = (),
        watch: Sequence[Topic] = (),
        unwatch: Sequence[Topic] = (),
        gateway: NodeId = G0,
        whole: bool = False,
    ) -> Said:
        """Deliver the next segment of a gateway's first attachment, acknowledging everything."""
        self._sequences[gateway] = sequence = self._sequences.get(gateway, 0) + 1
        body = operations(*rows, durable=durable, watch=watch, unwatch=unwatch, whole=whole)
        return self.hears(gateway, Segment(SHARD, gateway, self.node, 1, sequence, 99, body))

    def entry(self, row: Row) -> Row | None:
        """Return the presence map's row for the key of `row`."""
        return self.machine.maps()[0].get(row.key)

    def record(self, row: Row) -> Row | None:
        """Return the durable map's row for the key of `row`."""
        return self.machine.maps()[1].get(row.key)

    def ended(self, row: Row) -> bool:
        """Return whether the entry, which must be stored, is a tombstone."""
        stored = self.entry(row)
        assert stored is not None
        return not stored.live


def operations(
    *rows: Row,
    durable: Sequence[Row] = (),
    watch: Sequence[Topic] = (),
    unwatch: Sequence[Topic] = (),
    whole: bool = False,
) -> Operations:
    """Return a gateway's operations, with unstamped rows."""
    return Operations(
        Rows.of(map(unstamped, rows)),
        Rows.of(map(unstamped, durable)),
        list(watch),
        list(unwatch),
        whole=whole,
    )


def attach(
    *rows: Row,
    gateway: NodeId = G0,
    number: int = 1,
    topics: Sequence[Topic] = (),
    superseded: Sequence[Row] = (),
    more: bool = False,
) -> Attach:
    """Return a gateway's announcement, or with `more` its first part."""
    return Attach(
        SHARD,
        gateway,
        number,
        Rows.of(map(unstamped, rows)),
        list(topics),
        (NOTHING, NOTHING),
        beaten=Rows.of(superseded),
        more=more,
    )


def detached(gateway: NodeId = G0, *, number: int = 1) -> tuple[NodeName, PeerMessage]:
    """Return the answer of W0 for an attachment that it does not have."""
    return name_of(gateway), Detached(SHARD, W0, gateway, number)


def gossip(
    *rows: Row,
    which: int = PRESENCE,
    sender: NodeId = W1,
    receiver: NodeId | None = W0,
    base: VersionVector = NOTHING,
    transfer: int = 1,
    seen: VersionVector = NOTHING,
    ready: bool = True,
    holders: Sequence[GatewayReport] = (),
) -> GossipDelta:
    """Return a delta from a peer."""
    return GossipDelta(
        shard=SHARD,
        sender=sender,
        receiver=receiver,
        map=which,
        delta=packed_of(*rows, base=base),
        transfer=transfer,
        seen=seen,
        ready=ready,
        holders=list(holders),
    )


def bodies(said: Said) -> list[Changed]:
    """Return the bodies that these messages carry to gateways."""
    return [
        message.body
        for _, message in said
        if isinstance(message, Segment) and isinstance(message.body, Changed)
    ]
