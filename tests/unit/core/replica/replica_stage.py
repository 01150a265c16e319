"""Drives one replica under test. The test plays its peers and gateways."""

from collections.abc import Sequence
from typing import Final

from crdt import Row, Rows, Stamp, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Notify, Report, Send
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    MessagesReceived,
    ReplicaEvent,
    Worker,
)
from presence_actors.core.ids import NodeId, NodeName, Topic, ZoneId, name_of
from presence_actors.core.instants import Now
from presence_actors.core.messages import (
    PRESENCE,
    Attach,
    Beat,
    Changed,
    GatewayReport,
    GossipDelta,
    GossipPromise,
    Operations,
    PeerMessage,
    Position,
    Roster,
)
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.store import Interest, MergeResult, OriginResync, ShardStore
from tests.unit.core.builders import (
    G0,
    HASHER,
    NOTHING,
    SHARD,
    W0,
    at,
    delta_of,
    packed_of,
    unstamped,
)

#: With a short doubt, since tests tick through all of it.
KNOBS: Final = Knobs(unreachable_ms_max=120_000)
BEAT: Final = Beat(1, [SHARD])
#: The messages that a replica sends, each with its destination.
Said = list[tuple[NodeName, PeerMessage]]


class Stage:
    """A replica of W0 with a manual clock. It has no worker, so bodies travel without a stream."""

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
        #: Notifications sent to app servers.
        self.told: list[Notify] = []
        names = [name_of(node), *map(name_of, peers)]
        self._workers = [Worker(name, f"host of {name}") for name in names]
        self.happens(ClusterChanged(self._workers))
        self.ticks()

    def learns_of_restart(self, successor: NodeId, *others: NodeId) -> None:
        """Give the replica a roster on which these gateways run, and so no predecessor does."""
        roster = Roster(dict.fromkeys((successor, *others), "machine"))
        self.happens(ClusterChanged(self._workers, roster=roster))

    def happens(self, event: ReplicaEvent, *, wall: int | None = None) -> Said:
        """Handle one event at the current time, and return the messages sent."""
        effects = self.machine.handle(event, at(self.at, wall=wall))
        self.machine.check()
        self.reports += [effect for effect in effects if isinstance(effect, Report)]
        self.told += [effect for effect in effects if isinstance(effect, Notify)]
        sends = [effect for effect in effects if isinstance(effect, Send)]
        return [(send.to, message) for send in sends for message in send.messages]

    def hears(self, sender: NodeId, *messages: PeerMessage, wall: int | None = None) -> None:
        """Deliver one frame to the replica, which sends nothing before its next tick."""
        assert self.happens(MessagesReceived(sender, list(messages)), wall=wall) == []

    def accepts(self, sender: NodeId, message: PeerMessage, *, wall: int | None = None) -> bool:
        """Deliver one message, and return whether the gateway's stream may go on."""
        return self.machine.receive(sender, message, at(self.at, wall=wall))

    def ticks(self) -> Said:
        """Tick at the current time, and return the messages sent."""
        return self.happens(DeadlineReached())

    def replies(self, sender: NodeId, *messages: PeerMessage) -> Said:
        """Deliver one frame, and return the messages of the next tick."""
        self.hears(sender, *messages)
        return self.ticks()

    def passes(self, instant: int, *, beating: Sequence[NodeId] = ()) -> Said:
        """Advance the clock to `instant`, waking the replica at each deadline.

        Before each wake-up, the gateways in `beating` send a beat.
        """
        said: Said = []
        while self.machine.deadline() <= instant:
            self.at = max(self.at, self.machine.deadline())
            for gateway in beating:
                self.hears(gateway, BEAT)
            said += self.ticks()
        self.at = instant
        return said

    def flushes(self) -> list[Changed]:
        """Tick, and return the bodies sent to gateways."""
        return bodies(self.ticks())

    def operates(
        self,
        *rows: Row,
        durable: Sequence[Row] = (),
        watch: Sequence[Topic] = (),
        unwatch: Sequence[Topic] = (),
        gateway: NodeId = G0,
        whole: bool = False,
    ) -> None:
        """Deliver a gateway's next operations."""
        body = operations(*rows, durable=durable, watch=watch, unwatch=unwatch, whole=whole)
        self.hears(gateway, body)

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
        SHARD,
        list(map(unstamped, rows)),
        list(map(unstamped, durable)),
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


def gossip(  # noqa: PLR0913 - one parameter per field, so that a test sets only those it needs
    *rows: Row,
    which: int = PRESENCE,
    receiver: NodeId = W0,
    base: VersionVector = NOTHING,
    seen: VersionVector | None = None,
    clock: Stamp | None = None,
    stretch: tuple[int, int] = (0, 0),
    transfer: int = 1,
    follows: int = 0,
    accepted: int = 0,
    ready: bool = True,
    more: bool = False,
    urgent: bool = False,
    packed: bool = False,
) -> GossipDelta:
    """Return a delta from a peer. By default it leads from `base` to the stamps of the rows."""
    delta = delta_of(*rows, base=base, new=seen, clock=clock)
    return GossipDelta(
        shard=SHARD,
        receiver=receiver,
        map=which,
        base=base,
        seen=delta.new,
        clock=delta.clock,
        stretch=stretch,
        ready=ready,
        transfer=transfer if rows else 0,
        follows=follows,
        accepted=accepted,
        rows=[] if packed else list(rows),
        packed=packed_of(*rows).rows if packed else None,
        more=more,
        urgent=urgent,
    )


def promise(
    *,
    receiver: NodeId | None = W0,
    base: VersionVector = NOTHING,
    seen: VersionVector = NOTHING,
    accepted: int = 0,
    follows: int = 0,
    ready: bool = True,
    holders: Sequence[GatewayReport] = (),
    bridges: Sequence[str] = (),
) -> GossipPromise:
    """Return a peer's promise, or without a receiver its greeting. Its durable map is empty."""
    stretch = None if receiver is None else (0, 0)
    return GossipPromise(
        receiver=receiver,
        clock=max(seen.stamps(), default=Stamp(0)),
        bases=(base, NOTHING),
        seen=(seen, NOTHING),
        ready=ready,
        holders=list(holders),
        bridges=tuple(map(ZoneId, bridges)),
        shards={SHARD: (Position(accepted, follows, stretch), Position(0, 0, stretch))},
    )


def bodies(said: Said) -> list[Changed]:
    """Return the changes that these messages carry to gateways."""
    return [message for _, message in said if isinstance(message, Changed)]


def merge(
    store: ShardStore,
    delta: GossipDelta,
    now: Now,
    *,
    resync: OriginResync | None = None,
    interest: Interest | None = None,
) -> MergeResult | None:
    """Merge a delta into a store, by default as the first one from its sender."""
    return store.merge(delta, now, resync=resync or OriginResync(), interest=lambda: interest)
