"""A gateway machine with a manual clock and minimal fake replicas."""

import random
from collections.abc import Iterable
from typing import Final

from crdt import Origin, Row, Stamp, VersionVector
from crdt.hlc import pack_stamp
from presence_actors.config import AbuseLimits, Knobs
from presence_actors.core.effects import CloseClient, Deliver, GatewayEffect, Send
from presence_actors.core.events import (
    ClientConnected,
    ClientDisconnected,
    ClientSent,
    ClusterChanged,
    DeadlineReached,
    GatewayEvent,
    GuestConnected,
    MessagesReceived,
    Worker,
)
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import ConnectionId, Namespace, NodeId, SessionId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import (
    Attach,
    Beat,
    BeatAck,
    Changed,
    Memory,
    Operations,
    PeerMessage,
    Reach,
    Segment,
)
from presence_actors.core.replica.writer import resolve_unsure
from presence_actors.core.values import decode_end
from presence_actors.core.vocabulary import (
    ClientMessage,
    Err,
    ErrorCode,
    Hello,
    Identity,
    ServerMessage,
    Talk,
    Welcome,
)
from tests.unit.core.builders import G0, LOBBY, SHARD, W0, W1, WALL, at, name

KNOBS: Final = Knobs()
ALL_REACHABLE: Final = Reach(ready=True, origins={}, holders={}, zones={}, memory=Memory.WHOLE)
NOT_READY: Final = Reach(ready=False, origins={}, holders={}, zones={})


class Replica:
    """A fake replica that stamps rows and sends the changes of watched topics at once."""

    def __init__(self, node: NodeId) -> None:
        self.node = node
        #: Whether the replica is reachable.
        self.is_there = True
        #: Whether it loads the topics that are asked for.
        self.loads = True
        #: Whether it is synced.
        self.ready = True
        #: The number of the gateway's current stream, and all segments that it sent.
        self.stream = 0
        self.segments: list[Segment] = []
        self.rows: dict[tuple[str, str, str], Row] = {}
        self.durable: dict[tuple[str, str, str], Row] = {}
        #: The newest row of each key as received, and all stored rows in order.
        self.heard: dict[tuple[str, str, str], Row] = {}
        self.written: list[Row] = []
        self.chosen: list[Row] = []
        self.attachments: list[Attach] = []
        self.beats: list[Beat] = []
        self.topics: dict[Topic, None] = {}
        self.clock: int = pack_stamp(WALL, 0)
        #: How many of its segments the gateway has acknowledged.
        self.acknowledged = 0
        self._sent = 0
        self._received = 0

    @property
    def vector(self) -> VersionVector:
        """The vector of all rows that the replica has stamped."""
        return VersionVector({Origin(self.node): Stamp(self.clock)})

    def hears(self, messages: Iterable[PeerMessage]) -> list[PeerMessage]:
        """Handle messages from the gateway, and return the answers."""
        answers: list[PeerMessage] = []
        for message in messages:
            match message:
                case Beat():
                    self.beats.append(message)
                    answers.append(
                        BeatAck(
                            self.node,
                            [SHARD] if self.ready else [],
                            {},
                            message.sent,
                            at(message.sent).wall,
                        )
                    )
                case Segment() if message.receiver == self.node:
                    answers.extend(self._take_segment(message))
                case _:
                    pass
        return answers

    def _take_segment(self, segment: Segment) -> list[Segment]:
        self.segments.append(segment)
        if segment.stream != self.stream:
            self.stream, self._sent, self._received = segment.stream, 0, 0
        self.acknowledged = segment.ack
        if not segment.bodies or segment.sequence != self._received + 1:
            return []
        self._received = segment.sequence
        answers = [
            self._attach(body) if isinstance(body, Attach) else self._operate(body)
            for body in segment.bodies
        ]
        return [answer for answer in answers if answer is not None] or [self._segment()]

    def _attach(self, message: Attach) -> Segment:
        self.attachments.append(message)
        self.topics = dict.fromkeys(message.topics)
        self.heard.update((row.key, row) for row in message.rows)
        rows = [self.stamped(row) for row in self._settled(message.rows)]
        self.written.extend(rows)
        told = [row for row in self.rows.values() if row.key[0] in self.topics]
        return self.says(*told, reach=ALL_REACHABLE if self.ready else NOT_READY)

    def _operate(self, body: Operations) -> Segment | None:
        self.heard.update((row.key, row) for row in body.rows)
        rows = [self.stamped(row) for row in self._settled((*body.rows, *body.end_requests))]
        durable = [self.stamped(row, durable=True) for row in body.durable]
        self.written.extend(rows)
        self.chosen.extend(durable)
        loaded = list(body.watch) if self.loads else []
        for topic in body.unwatch:
            self.topics.pop(topic, None)
        rows = [row for row in rows if row.key[0] in self.topics]
        durable = [row for row in durable if row.key[0] in self.topics]
        self.topics.update(dict.fromkeys(loaded))
        rows += [row for row in self.rows.values() if row.key[0] in loaded]
        durable += [row for row in self.durable.values() if row.key[0] in loaded]
        if not (rows or durable or loaded):
            return None
        return self.says(*rows, durable=durable, loaded=loaded)

    def _segment(self, *bodies: Changed) -> Segment:
        self._sent += bool(bodies)
        return Segment(G0, self.stream, self._sent, self._received, list(bodies))

    def _settled(self, rows: Iterable[Row]) -> list[Row]:
        found = (resolve_unsure(row, self.rows.get(row.key)) for row in rows)
        return [row for row in found if row is not None]

    def stamped(self, row: Row, *, durable: bool = False) -> Row:
        """Stamp, store and return a row."""
        self.clock += 1
        rows = self.durable if durable else self.rows
        kept = row._replace(stamp=Stamp(self.clock), origin=Origin(self.node))
        rows[kept.key] = kept
        return kept

    def says(
        self,
        *rows: Row,
        durable: Iterable[Row] = (),
        loaded: Iterable[str] = (),
        defeats: Iterable[Row] = (),
        reach: Reach | None = None,
        more: bool = False,
    ) -> Segment:
        """Return the next segment of the replica's stream."""
        body = Changed(
            shard=SHARD,
            vectors=(self.vector, self.vector),
            rows=list({row.key: row for row in rows}.values()),
            durable=list(durable),
            loaded=[Topic(topic) for topic in loaded],
            superseding=list(defeats),
            reach=reach,
            more=more,
        )
        return self._segment(body)


class Stage:
    """Runs one gateway against one shard with two replicas, which answer at once.

    Only `passes` and `ticks` tick. They do so at each deadline, like a quiet process.
    """

    def __init__(
        self,
        knobs: Knobs = KNOBS,
        *,
        ready: bool = True,
        cluster: bool = True,
        limits: AbuseLimits | None = None,
    ) -> None:
        self.knobs = knobs
        self.at = 0
        self.replicas = {name(node): Replica(node) for node in (W0, W1)}
        for replica in self.replicas.values():
            replica.ready = ready
        self.rng = random.Random(7)
        self.machine = GatewayMachine(
            G0, shards=1, replicas=2, knobs=knobs, rng=self.rng, now=at(0), limits=limits
        )
        self.connections = 0
        if cluster:
            workers = [Worker(worker, worker) for worker in self.replicas]
            urls = {name(G0): "ws://g0", name(NodeId("a/g1/0")): "ws://g1"}
            assert self.happens(ClusterChanged(workers, urls)) == []
            self.passes(2 * knobs.flush_ms)

    @property
    def replica(self) -> Replica:
        """The replica that the gateway is attached to."""
        (view,) = self.machine.inspect().attachments
        assert view.worker is not None
        return self.replicas[view.worker]

    @property
    def other(self) -> Replica:
        """The replica that the gateway is not attached to."""
        (found,) = [one for one in self.replicas.values() if one is not self.replica]
        return found

    # Time and events.

    def happens(self, event: GatewayEvent) -> list[GatewayEffect]:
        """Handle an event and the replicas' answers. Return all effects other than `Send`."""
        effects: list[GatewayEffect] = []
        for effect in self.machine.handle(event, at(self.at)):
            self.machine.check()
            if not isinstance(effect, Send):
                effects.append(effect)
                continue
            replica = self.replicas[effect.to]
            answers = replica.hears(effect.messages) if replica.is_there else []
            if answers:
                effects.extend(self.happens(MessagesReceived(replica.node, answers)))
        return effects

    def passes(self, span_ms: int) -> list[GatewayEffect]:
        """Advance the clock, and return the effects of the deadlines on the way."""
        end = self.at + span_ms
        effects: list[GatewayEffect] = []
        while (due := self.machine.deadline()) is not None and due <= end:
            self.at = max(self.at, due)
            effects.extend(self.happens(DeadlineReached()))
        self.at = end
        return effects

    def ticks(self) -> list[GatewayEffect]:
        """Advance the clock until pending changes have been stored and published."""
        return self.passes(2 * (self.knobs.flush_ms + self.knobs.gateway_tick_ms))

    def hears(self, *messages: PeerMessage) -> list[GatewayEffect]:
        """Deliver messages from the attached replica."""
        return self.happens(MessagesReceived(self.replica.node, list(messages)))

    # Clients.

    def connects(self, user: str = "alice", *, expires: int | None = None) -> ConnectionId:
        """Open a connection without sending `hello`."""
        self.connections += 1
        connection = ConnectionId(self.connections)
        end = None if expires is None else WallMs(WALL + expires)
        identity = Identity(Namespace("default"), UserId(user), end)
        assert self.happens(ClientConnected(connection, identity)) == []
        return connection

    def says(self, connection: ConnectionId, message: ClientMessage | Talk) -> list[GatewayEffect]:
        """Deliver a client's frame, and return its immediate effects."""
        return self.happens(ClientSent(connection, message))

    def enters(
        self, user: str = "alice", *, session: str = "s1", resume: int = 0, status: str = "online"
    ) -> ConnectionId:
        """Connect a native client, and wait until the replica has its entry."""
        connection = self.connects(user)
        hello = Hello(session=SessionId(session), resume=resume, status=status)
        effects = self.says(connection, hello)
        assert isinstance(only(effects, connection), Welcome)
        self.ticks()
        return connection

    def seats(self, user: str) -> ConnectionId:
        """Connect a guest, and wait until the replica has its entry."""
        self.connections += 1
        connection = ConnectionId(self.connections)
        identity = Identity(Namespace("default"), UserId(user))
        self.happens(GuestConnected(connection, identity, "family", "web", "room:lobby", {}))
        self.ticks()
        return connection

    def refuses(self, connection: ConnectionId, message: ClientMessage | Talk) -> Err:
        """Assert that a frame's only effect is an error, and return the error."""
        (effect,) = self.says(connection, message)
        assert isinstance(effect, Deliver)
        assert effect.connections == [connection]
        assert isinstance(effect.message, Err)
        return effect.message

    def loses(self, connection: ConnectionId, *, orderly: bool = False) -> list[GatewayEffect]:
        """Disconnect a client."""
        return self.happens(ClientDisconnected(connection, orderly=orderly))


def told(effects: Iterable[GatewayEffect], connection: ConnectionId) -> list[ServerMessage]:
    """Return the frames sent to one client."""
    return [
        effect.message
        for effect in effects
        if isinstance(effect, Deliver) and connection in effect.connections
    ]


def only(effects: Iterable[GatewayEffect], connection: ConnectionId) -> ServerMessage:
    """Return the only frame sent to a client."""
    (message,) = told(effects, connection)
    return message


def closed(effects: Iterable[GatewayEffect]) -> list[CloseClient]:
    """Return the effects that close connections."""
    return [effect for effect in effects if isinstance(effect, CloseClient)]


def ends(stage: Stage) -> list[tuple[str, str]]:
    """Return the topic and the reason of each tombstone that the replicas stored."""
    written = [row for replica in stage.replicas.values() for row in replica.written]
    return [(row.key[0], decode_end(row.value).reason) for row in written if not row.live]


def last_row(stage: Stage, topic: str = LOBBY) -> Row:
    """Return the replica's newest row of Alice's entry."""
    return stage.replica.rows[topic, "alice", "s1"]


def refused(code: ErrorCode, message: str, request: int | None = None) -> Err:
    """Return an error frame."""
    return Err(code=code, message=message, id=request)
