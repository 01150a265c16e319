"""The output of the machines: instructions as data, which drivers perform in order.

A client must not load this module, which needs `crdt`. Its effects are defined in
`core.session.interface`.
"""

import msgspec

from presence_actors.core.attention import Attention
from presence_actors.core.commands import Privacy
from presence_actors.core.explanation import Standing
from presence_actors.core.ids import ConnectionId, NodeId, NodeName, RequestId, ShardId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import PeerMessage, Said, Verdict
from presence_actors.core.online import Occupant, Sources
from presence_actors.core.stored import Restored, ShardChanges, ShardKey, StoredRoll
from presence_actors.core.vocabulary import (
    Entry,
    Err,
    GroupCounts,
    Leave,
    Members,
    OwnIntent,
    Quality,
    ServerMessage,
    StatusFrame,
    UserStatus,
)


class Send(msgspec.Struct, frozen=True, tag=True):
    """Send messages to a node, in one frame. The machines tolerate its loss."""

    to: NodeName
    messages: list[PeerMessage]


class Dial(msgspec.Struct, frozen=True, tag=True):
    """Keep links to these workers of other zones too. Replaces the previous `Dial`."""

    targets: dict[NodeName, tuple[str, int]]
    #: The workers of other zones that are to dial this one.
    awaited: list[NodeName] = []


class Report(msgspec.Struct, frozen=True, tag=True):
    """Log a fault that needs an operator. Emitted once, when the fault begins."""

    #: What happened, in one word.
    event: str
    peer: NodeId
    reason: str


class Notify(msgspec.Struct, frozen=True, tag=True, kw_only=True):
    """Notify an app server that a user's status changed. Answered by `NoticeAnswered`."""

    shard: ShardId
    #: Equal at all replicas that send the same notification.
    id: str
    namespace: str
    user: UserId
    status: UserStatus
    #: The status that was announced before, delivered or not; offline if there was none. It can
    #: equal `status` after two replicas sent conflicting notifications.
    previous: UserStatus
    #: Orders the notifications about this user: a greater number is newer.
    number: int
    #: The time of the latest change that led to this status.
    at: WallMs
    #: For `offline` while a server is silent at this attempt: the last contact with it.
    #: The same `offline` follows without it and with the next number, unless the user returns.
    as_of: WallMs | None = None
    #: For `offline`: why her last session ended, if that is known.
    reason: str | None = None
    #: For `offline`: as in her status.
    last_seen: WallMs | None = None


class NotifyGone(msgspec.Struct, frozen=True, tag=True, kw_only=True):
    """Notify an app server that its trigger has fired. Answered by `NoticeAnswered`."""

    shard: ShardId
    #: Equal at all replicas that post the same trigger.
    id: str
    namespace: str
    #: The app's id.
    trigger: str
    user: UserId | None
    room: str | None
    #: Why and when the last entry ended, if one has since the trigger was set.
    reason: str | None
    left_at: WallMs | None
    #: When `after` was over.
    at: WallMs
    #: For consoles, as in `ListedTrigger`.
    is_unseen: bool = False
    #: Whether the trigger has waited for an arrival. Then `at` is the time of this attempt.
    is_back: bool = False


class Save(msgspec.Struct, frozen=True, tag=True):
    """Write changes to the worker's file, all or none. Answered by `SaveAnswered`."""

    changes: list[ShardChanges]
    #: Set on the periodic save, which is the time to tidy the file.
    is_whole: bool
    #: Whether to remove every trace of deleted records from the file afterwards.
    purges: bool = False
    #: The shards to delete before the changes are written, because they have moved away.
    cleared: list[ShardKey] = []
    #: Whether to wait for the disk, so that this save and all before it survive a loss of power.
    syncs: bool = False
    #: Replaces the file's roll.
    roll: StoredRoll | None = None


class Discard(msgspec.Struct, frozen=True, tag=True):
    """Delete shards from the worker's file, and other files. Their records are saved elsewhere."""

    shards: list[ShardKey]
    files: list[str]


class RestoreResult(msgspec.Struct, frozen=True, tag=True):
    """The number of records with each outcome; None if the worker cannot serve the shard."""

    counts: dict[Restored, int] | None


class Confirmed(msgspec.Struct, frozen=True, tag=True):
    """Answers `ConfirmRequested`."""

    verdict: Verdict


# --- gateway ------------------------------------------------------------------------------------


class Deliver(msgspec.Struct, frozen=True, tag=True):
    """Send one message to many clients: encode it once per protocol."""

    connections: list[ConnectionId]
    message: ServerMessage


class PassOn(msgspec.Struct, frozen=True, tag=True):
    """Relay a broadcast to clients. A client that is behind with reading misses it."""

    connections: list[ConnectionId]
    said: Said


class Mark(msgspec.Struct, frozen=True, tag=True):
    """Send a watch-only client a cursor from which it can resume at any gateway."""

    connection: ConnectionId
    cursor: str


class CloseClient(msgspec.Struct, frozen=True, tag=True):
    """Close a client's connection with a WebSocket code (never 1000)."""

    connection: ConnectionId
    code: int
    reason: str


class PingSocket(msgspec.Struct, frozen=True, tag=True):
    """Send a WebSocket ping, which needs no program to answer it. Answered by `SocketAnswered`."""

    connection: ConnectionId


class LimitReached(msgspec.Struct, frozen=True, tag=True):
    """Count and log the refusals of one user since the last tick."""

    limit: str
    #: `NAMESPACE/USER`. The log must show only a keyed hash of it.
    user: str
    count: int


class TopicAnswer(msgspec.Struct, frozen=True):
    """The result of a query for a room: a page or, if `resumed`, the changes since a cursor."""

    topic: str
    quality: Quality
    silent: list[str]
    #: The earliest time since which a node that may have newer data has been silent.
    as_of: WallMs | None
    entries: list[Entry]
    unreachable: list[str]
    cursor: str | None
    #: Entries that are gone since the cursor.
    leaves: list[Leave] = []
    resumed: bool = False
    #: If `resumed`: the XOR of all refs. A client that computes another value must reload the room.
    check: str | None = None
    #: The value that requests the next page; None on the last page.
    next: str | None = None


class Answer(msgspec.Struct, frozen=True, tag=True):
    """The answer to a `QueryReceived`."""

    request: RequestId
    topics: list[TopicAnswer]
    users: list[StatusFrame]
    #: Identifies the users' statuses. A query with this cursor can wait for them to change.
    cursor: str | None = None
    #: Whether part of the answer is older than the query allows.
    stale: bool = False
    #: The error, if the query was refused.
    refusal: Err | None = None
    #: In place of `users`, if the query asks for it.
    attention: list[Attention] = []


class CommandResult(msgspec.Struct, frozen=True, tag=True):
    """The answer to an `ActRequested`: stored by a replica, or refused without any effect."""

    request: RequestId
    #: For `Publish`, the session's start. For other commands, the time up to which they apply.
    at: WallMs | None = None
    refusal: Err | None = None
    #: The answer to `ReadPrivacy`.
    privacy: Privacy | None = None
    #: The answer to `Forget`: the nodes and shards that may still have data of the user.
    awaited: list[str] = []
    #: The answer to `Explain`.
    standing: Standing | None = None
    #: The answer to `FindSources`.
    sources: Sources | None = None
    #: The answer to `ReadIntent` and `AmendIntent`.
    intent: OwnIntent | None = None
    #: The answer to `FindHidden`.
    hidden: list[Occupant] = []
    #: For `WhenGone`: whether it has ended an armed trigger, if the replica says so.
    ended: bool | None = None
    #: The answers to `ChangeGroup`, to `ListMembers` and to `ReadGroup`.
    size: int = 0
    members: dict[UserId, str] = {}
    counts: GroupCounts | None = None
    window: Members | None = None


ReplicaEffect = Send | Report | Notify | NotifyGone | Confirmed
WorkerEffect = ReplicaEffect | Dial | Save | Discard | RestoreResult
GatewayEffect = (
    Send
    | Deliver
    | PassOn
    | Mark
    | CloseClient
    | PingSocket
    | Answer
    | CommandResult
    | LimitReached
)
