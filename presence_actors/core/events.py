"""The input of the machines: facts that a driver reports, named by past participles.

Events carry no time. It is passed with each event, as `Now`.

A client must not load this module, which needs `crdt`. Its events are defined in
`core.session.interface`.
"""

import msgspec

from crdt import Row
from presence_actors.core.commands import Command
from presence_actors.core.contract import DeadlineReached
from presence_actors.core.entries import Device, Meta
from presence_actors.core.grants import Permit
from presence_actors.core.homes import HomePlan
from presence_actors.core.ids import (
    ConnectionId,
    Namespace,
    NodeId,
    NodeName,
    RequestId,
    ShardId,
    UserId,
    ZoneId,
)
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import QUERY_ENTRIES_MAX
from presence_actors.core.messages import Layout, PeerMessage, Roster, Worker, ZoneReport
from presence_actors.core.stored import ShardKey, StoredRoll, StoredShard
from presence_actors.core.vocabulary import Broadcast, ClientMessage, Hello, Identity, Talk

__all__ = [
    "ActRequested",
    "BroadcastPosted",
    "ClientCaughtUp",
    "ClientConnected",
    "ClientDisconnected",
    "ClientLagging",
    "ClientRefused",
    "ClientSent",
    "ClientTurnedAway",
    "ClusterChanged",
    "ConfirmRequested",
    "DeadlineReached",
    "DiskEvent",
    "DiskRead",
    "DrainCancelled",
    "DrainRequested",
    "FlushRequested",
    "GatewayEvent",
    "GuestConnected",
    "HeartbeatsReceived",
    "MessagesReceived",
    "NoticeAnswered",
    "OpenRequested",
    "PeerLinked",
    "PermitShown",
    "QueryDropped",
    "QueryReceived",
    "RefusalSent",
    "ReplicaEvent",
    "RestoreEvent",
    "RestoreRequested",
    "SaveAnswered",
    "ShedRequested",
    "SocketAnswered",
    "TokenRenewed",
    "Worker",
    "WorkerEvent",
]


class ClusterChanged(msgspec.Struct, frozen=True, tag=True):
    """The supervisor's list of workers, its layout, or the gateways' public URLs changed."""

    workers: list[Worker]
    gateways: dict[NodeName, str] = {}
    #: The version of the supervisor's directory; a greater one is newer.
    version: int = 0
    #: Zones that an operator has retired.
    retired: list[ZoneId] = []
    #: Reports about other zones, collected from the workers of this zone.
    reports: list[ZoneReport] = []
    #: The workers of the other zones; a worker fills it in for its replicas.
    zones: dict[ZoneId, list[Worker]] = {}
    #: Without a layout, shards are placed on all of `workers`.
    layout: Layout | None = None
    #: The layouts of the other zones, filled in like `zones`.
    layouts: dict[ZoneId, Layout] = {}
    #: Without a roster, no gateway is known to have ended.
    roster: Roster | None = None
    #: The rosters of the other zones, filled in like `zones`.
    rosters: dict[ZoneId, Roster | None] = {}
    #: {newest incarnation of a worker that keeps a roll: the machine on which it runs}.
    witnesses: dict[NodeId, str] = {}
    #: The same for replaced workers on other machines, beside gateways that may still serve.
    apart: dict[NodeId, str] = {}
    #: Whether a backup may still be marked as complete, so that no write may be confirmed.
    is_sealed: bool = False


class PeerLinked(msgspec.Struct, frozen=True, tag=True):
    """A peer link was opened."""

    node: NodeId


class MessagesReceived(msgspec.Struct, frozen=True, tag=True):
    """A peer frame arrived."""

    sender: NodeId
    messages: list[PeerMessage]


class NoticeAnswered(msgspec.Struct, frozen=True, tag=True):
    """An app server accepted a notification, or the delivery failed. `reason` has the status."""

    shard: ShardId
    id: str
    taken: bool
    reason: str = ""
    #: The receiver asks for this pause before the next attempt at this notification.
    retry_after_ms: int = 0
    #: The start of the answer's body. It may name users, so it is for consoles and not for logs.
    text: str = ""


class DiskRead(msgspec.Struct, frozen=True, tag=True):
    """The worker's disk was read, or given up for now. Repeated whenever its file is reopened."""

    #: The content of the file to which the worker saves.
    own: list[StoredShard] = []
    #: The content of other files, and the names of those to discard after a handover.
    strays: list[StoredShard] = []
    files: list[str] = []
    #: False if only other files were read, which have arrived from another machine.
    is_own_read: bool = True
    #: In the first read: whether a file was damaged, missing or out of reach.
    is_partial: bool = False
    #: The roll in the worker's file, and that of each other file with the shards it has in full.
    roll: StoredRoll | None = None
    other_rolls: list[tuple[StoredRoll, list[ShardKey]]] = []


class OpenRequested(msgspec.Struct, frozen=True, tag=True):
    """An operator lets the shards that wait for their records serve without them."""

    #: None for all.
    shards: list[ShardId] | None = None


class SaveAnswered(msgspec.Struct, frozen=True, tag=True):
    """A `Save` has ended. A failed one has changed nothing."""

    is_saved: bool


class FlushRequested(msgspec.Struct, frozen=True, tag=True):
    """The worker is about to stop, and should save all changes."""


class RestoreRequested(msgspec.Struct, frozen=True, tag=True):
    """An operator restores records of one shard from a backup. Answered by `RestoreResult`."""

    shard: ShardId
    records: list[Row]
    #: Whether these records supersede newer ones.
    replace: bool = False


class ConfirmRequested(msgspec.Struct, frozen=True, tag=True):
    """An operator waits until a replica's records so far are saved. Answered by `Confirmed`."""

    shard: ShardId
    request: RequestId


# --- gateway ------------------------------------------------------------------------------------


class ClientConnected(msgspec.Struct, frozen=True, tag=True):
    """A client's first frame was read and its token verified."""

    connection: ConnectionId
    identity: Identity
    #: Whether the client only receives. Such a client has no session and needs no heartbeats.
    watches_only: bool = False
    #: The `hello` that follows, so that a client who belongs elsewhere causes no work here.
    hello: Hello | None = None


class GuestConnected(msgspec.Struct, frozen=True, tag=True):
    """A guest was admitted. It has no session id, so its first room selects its session.

    Replaces `ClientConnected` and `Hello`.
    """

    connection: ConnectionId
    identity: Identity
    #: A digest of what the client sends about itself on every connect.
    family: str
    device: Device
    topic: str
    meta: Meta
    #: Set if all visitors of an app may share the token: the client's address, at which its user is
    #: limited separately. Empty for an address without limits.
    shared_at: str | None = None


class ClientSent(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A client sent a message. Its `Hello` comes right after `ClientConnected`."""

    connection: ConnectionId
    message: ClientMessage | Talk
    #: Whether a message to a room waits for the next tick, to share a frame between servers.
    is_batched: bool = False


class HeartbeatsReceived(msgspec.Struct, frozen=True, tag=True):
    """These clients sent heartbeats that need no answer. Equivalent to a quiet `Ping` each.

    Only for clients admitted by `ClientConnected`, because the lease of a guest may be longer.
    """

    connections: list[ConnectionId]


class SocketAnswered(msgspec.Struct, frozen=True, tag=True):
    """A WebSocket pong came after a `PingSocket`."""

    connection: ConnectionId


class ClientRefused(msgspec.Struct, frozen=True, tag=True):
    """The adapter could not read a frame; the connection is kept up to a limit."""

    connection: ConnectionId


class ClientDisconnected(msgspec.Struct, frozen=True, tag=True):
    """A client's connection is gone."""

    connection: ConnectionId
    #: True if the client left on purpose, as with `bye`. Otherwise the session gets a grace period.
    orderly: bool = False


class ClientLagging(msgspec.Struct, frozen=True, tag=True):
    """A client is behind with reading."""

    connection: ConnectionId


class ClientCaughtUp(msgspec.Struct, frozen=True, tag=True):
    """A client that was behind has read everything that it was sent."""

    connection: ConnectionId


class QueryReceived(msgspec.Struct, frozen=True, tag=True):
    """A client queried the entries of rooms or the statuses of users.

    With a cursor, the query asks only for later changes. If `wait_ms` is set too, the answer may
    wait that long for a change.
    """

    request: RequestId
    namespace: str
    topics: list[str]
    users: list[UserId]
    cursor: str | None = None
    wait_ms: int = 0
    #: The page of each room: at most `limit` entries, following the entry with the ref `after`.
    limit: int = QUERY_ENTRIES_MAX
    after: str = ""
    #: How old the oldest part of the answer may be.
    max_staleness_ms: int | None = None
    #: The client's token and permits. Without an identity, the query may see everything.
    identity: Identity | None = None
    permits: tuple[Permit, ...] = ()
    #: Whether to answer with the users' attention, and whether with that of invisible ones too.
    attention: bool = False
    reveals_invisible: bool = False


class QueryDropped(msgspec.Struct, frozen=True, tag=True):
    """The client of a `QueryReceived` has gone, and needs no answer."""

    request: RequestId


class BroadcastPosted(msgspec.Struct, frozen=True, tag=True):
    """A sender without a connection posted broadcasts, after `CheckAccess` allowed them."""

    namespace: str
    broadcasts: list[Broadcast]
    sender: UserId | None = None
    #: Whether the sender is an app server.
    from_backend: bool = False


class PermitShown(msgspec.Struct, frozen=True, tag=True):
    """A client showed a permit with a valid signature, before the request that needs it.

    `request` gets `ok` or `err`. Without one, a permit that does not apply is ignored.
    """

    connection: ConnectionId
    permit: Permit
    request: int | str | None = None


class TokenRenewed(msgspec.Struct, frozen=True, tag=True):
    """A client sent a newer token for the same user. The connection may last until it expires."""

    connection: ConnectionId
    identity: Identity


class ActRequested(msgspec.Struct, frozen=True, tag=True):
    """A command arrived over HTTP. The caller's scopes have been checked."""

    request: RequestId
    namespace: Namespace
    act: Command
    #: The caller's token and permits. The machine checks revocations and the rooms of `Publish`.
    identity: Identity | None = None
    permits: tuple[Permit, ...] = ()
    #: When the caller stops waiting. After that the command is refused.
    deadline: Instant | None = None
    #: For a repeat, when the command was first made, by this machine's clock.
    made: WallMs | None = None


class DrainRequested(msgspec.Struct, frozen=True, tag=True):
    """The gateway was asked to drain: clients move elsewhere, unnoticed by subscribers.

    From then on the gateway admits no clients.
    """

    reason: str
    #: The period over which the disconnects are spread evenly; 0 for all at once.
    spread_ms: int = 0
    #: The URLs of the gateways that are to share the clients; by default all others of the zone.
    to: list[str] = []
    #: How long each client is to wait before it reconnects. Set only if another zone takes over.
    pause_ms: int = 0


class ShedRequested(msgspec.Struct, frozen=True, tag=True):
    """The gateway was asked to move some clients, unnoticed by subscribers. It stays open."""

    clients: int
    #: The period over which they leave. Those not found by then stay.
    spread_ms: int
    #: The URLs that the clients are to try first, in turns.
    to: list[str] = []
    #: The clients of homes follow this instead.
    homes: HomePlan | None = None


class RefusalSent(msgspec.Struct, frozen=True, tag=True, kw_only=True):
    """The driver has sent an error, its own or the machine's, which consoles should list."""

    #: The caller, if a token with the right signature has named her.
    bearer: Identity | None
    code: str
    message: str
    action: str = ""
    target: str = ""
    #: The method and the path of an HTTP request, and the origin of its page.
    request: str = ""
    origin: str = ""
    #: Whether that request says that it is a console's.
    is_of_console: bool = False


class ClientTurnedAway(msgspec.Struct, frozen=True, tag=True):
    """The driver has refused a client, or has kept one waiting until it gave up."""

    retry_after_ms: int
    #: Whether the client has shown that it resumes no session.
    is_new: bool = False
    #: Whether its own address was over a limit, so that the gateway may have room for others.
    is_over_limit: bool = False


class DrainCancelled(msgspec.Struct, frozen=True, tag=True):
    """The gateway may admit clients again."""


ReplicaEvent = MessagesReceived | ClusterChanged | NoticeAnswered | DeadlineReached
DiskEvent = DiskRead | SaveAnswered | FlushRequested | OpenRequested
RestoreEvent = RestoreRequested | ConfirmRequested
WorkerEvent = ReplicaEvent | PeerLinked | DiskEvent | RestoreEvent
GatewayEvent = (
    ClientConnected
    | GuestConnected
    | ClientSent
    | HeartbeatsReceived
    | SocketAnswered
    | ClientRefused
    | ClientDisconnected
    | ClientLagging
    | ClientCaughtUp
    | QueryReceived
    | QueryDropped
    | BroadcastPosted
    | TokenRenewed
    | PermitShown
    | ActRequested
    | DrainRequested
    | DrainCancelled
    | ShedRequested
    | ClientTurnedAway
    | RefusalSent
    | MessagesReceived
    | ClusterChanged
    | DeadlineReached
)
