"""All that a driver exchanges with a `SessionMachine`: its events, its effects and its view."""

import enum
from typing import Final, Literal

import msgspec

from presence_actors.core.contract import DeadlineReached
from presence_actors.core.grants import Action
from presence_actors.core.ids import RequestId, SessionId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import (
    ClientMessage,
    Entry,
    Err,
    ErrorCode,
    GroupCounts,
    Members,
    MessageFrame,
    Ok,
    OwnIntent,
    Quality,
    ServerMessage,
    StatusFrame,
    UserStatus,
)

# --- events ---------------------------------------------------------------------------------------


class ConnectionOpened(msgspec.Struct, frozen=True, tag=True):
    """The requested connection is open."""

    url: str


class ConnectDelayed(msgspec.Struct, frozen=True, tag=True):
    """The driver needs up to this long for a token, and only then dials. 0 means that it dials."""

    within_ms: int


class ConnectFailed(msgspec.Struct, frozen=True, tag=True):
    """The requested connection could not be opened."""

    url: str
    reason: str


class ConnectionLost(msgspec.Struct, frozen=True, tag=True):
    """An open connection was closed or lost."""

    code: int
    reason: str
    #: Whether the connection was the fallback (see `OpenConnection`).
    fallback: bool = False


class LogoutReported(msgspec.Struct, frozen=True, tag=True):
    """The application has no further token, because its user is logged out."""

    reason: str


class ServerSent(msgspec.Struct, frozen=True, tag=True):
    """A frame from the gateway."""

    message: ServerMessage
    #: As in `ConnectionLost`.
    fallback: bool = False


class AppAsked(msgspec.Struct, frozen=True, tag=True):
    """The application made a request. `request` is returned with the answer.

    The application passes `message` once. The machine remembers joined rooms and subscriptions, and
    sends them again after each reconnect.
    """

    request: RequestId
    message: ClientMessage
    #: For a `Speak`: send only the latest one of its room and event in each period of this length.
    throttle_ms: int = 0


class AppMoved(msgspec.Struct, frozen=True, tag=True):
    """The application went into the background, where it may stop running, or came back."""

    to_background: bool


class RefreshAsked(msgspec.Struct, frozen=True, tag=True):
    """The application wants a new token shown. `request` is returned with the gateway's answer."""

    request: RequestId


class RefreshFailed(msgspec.Struct, frozen=True, tag=True):
    """The driver got no token for a `hello` on an established connection."""

    reason: str


class PermitOffered(msgspec.Struct, frozen=True, tag=True):
    """The application gave a permit. `request` is returned with the gateway's answer.

    The machine shows the permit on each connection, while any of its `topics` is joined or watched.
    """

    request: RequestId
    topics: list[str]
    permit: str
    expires: WallMs | None = None
    #: Whether the driver can perform `FetchPermit` for it.
    is_renewable: bool = False
    #: Offers of one source share one permit: that of the greatest `request`.
    source: int | None = None
    #: For each of `topics`, the watch that needs it. A user in two watches keeps both permits.
    owners: list[int] = []


class PermitsReleased(msgspec.Struct, frozen=True, tag=True):
    """One of the `owners` of a `PermitOffered` no longer needs these topics."""

    owner: int
    topics: list[str]


class PermitFetched(msgspec.Struct, frozen=True, tag=True):
    """The result of `FetchPermit`. Without a permit, the fetch has failed."""

    offer: RequestId
    permit: str | None = None
    expires: WallMs | None = None
    #: Whether the application has answered that there is no permit, which is no failure.
    is_refused: bool = False


SessionEvent = (
    ConnectionOpened
    | ConnectDelayed
    | ConnectFailed
    | ConnectionLost
    | LogoutReported
    | ServerSent
    | AppAsked
    | AppMoved
    | RefreshAsked
    | RefreshFailed
    | PermitOffered
    | PermitsReleased
    | PermitFetched
    | DeadlineReached
)


# --- effects --------------------------------------------------------------------------------------


class OpenConnection(msgspec.Struct, frozen=True, tag=True):
    """Open a WebSocket to this gateway.

    A connection that is already open stays open as the fallback. The fallback replaces the new
    connection if that fails or is closed.
    """

    url: str
    #: A query to add to the URL.
    via: str = ""


class CloseConnection(msgspec.Struct, frozen=True, tag=True):
    """Close the newest WebSocket, even while it is opening, or close the fallback."""

    code: int
    reason: str
    fallback: bool = False


class Say(msgspec.Struct, frozen=True, tag=True):
    """Send a frame on the newest WebSocket that is open."""

    message: ClientMessage


class Resolve(msgspec.Struct, frozen=True, tag=True):
    """Answer a request of the application."""

    request: RequestId
    answer: Ok | Err


class FetchPermit(msgspec.Struct, frozen=True, tag=True):
    """Get a newer permit for a `PermitOffered`, and always answer with `PermitFetched`."""

    offer: RequestId


class WelcomeHappened(msgspec.Struct, frozen=True, tag=True):
    """The session was established or resumed."""

    gateway: str
    resumed: bool


class InterruptionHappened(msgspec.Struct, frozen=True, tag=True):
    """The connection was lost. The local state is kept until the client reconnects."""

    reason: str
    #: The delay before the first attempt to reconnect.
    retry_ms: int


class JoinHappened(msgspec.Struct, frozen=True, tag=True):
    """A device joined a room."""

    topic: str
    entry: Entry


class UpdateHappened(msgspec.Struct, frozen=True, tag=True):
    """An entry changed."""

    topic: str
    entry: Entry
    previous: Entry


class LeaveHappened(msgspec.Struct, frozen=True, tag=True):
    """A device left a room."""

    topic: str
    entry: Entry
    reason: str


class SnapshotCame(msgspec.Struct, frozen=True, tag=True):
    """A room's local state is synced. The events for its net changes precede this one."""

    topic: str


class CountHappened(msgspec.Struct, frozen=True, tag=True):
    """The gateway sent only the numbers of users and devices in a room."""

    topic: str
    users: int
    devices: int


class GroupHappened(msgspec.Struct, frozen=True, tag=True):
    """The counts or a window of a group changed, or became more or less certain."""

    part: GroupCounts | Members


class LagHappened(msgspec.Struct, frozen=True, tag=True):
    """This client fell behind with reading. `step` names what the gateway sends next."""

    step: str
    behind_ms: int


class StatusHappened(msgspec.Struct, frozen=True, tag=True):
    """The status of a watched user changed, or its mark (`as_of`) came or went."""

    status: StatusFrame
    previous: UserStatus | None


class ViewHappened(msgspec.Struct, frozen=True, tag=True):
    """The view of a room became more or less complete."""

    topic: str
    quality: Quality
    silent: list[str]
    as_of: WallMs | None
    unreachable: list[str]


class MessageCame(msgspec.Struct, frozen=True, tag=True):
    """A message arrived in a room."""

    frame: MessageFrame


class TypingHappened(msgspec.Struct, frozen=True, tag=True):
    """The other users that are typing in a room changed."""

    topic: str
    users: list[UserId]


#: The action of a `RefusalHappened` that concerns only the messages of a room.
LISTEN: Final = "listen"


class RefusalHappened(msgspec.Struct, frozen=True, tag=True):
    """The gateway has ended or refused what had been accepted, or a message without an id."""

    #: The room, group or user. The client has dropped what was refused, unless it is `retrying`.
    topic: str
    code: ErrorCode
    message: str
    #: The missing permission, if that is the cause. Without `join`, a room may still be watched.
    action: Action | Literal["listen"] | None = None
    #: Whether the client asks again once the permit function has answered.
    retrying: bool = False


class SessionEnded(msgspec.Struct, frozen=True, tag=True):
    """The session ended, and the client will not reconnect."""

    code: int
    reason: str


Presence = (
    WelcomeHappened
    | InterruptionHappened
    | JoinHappened
    | UpdateHappened
    | LeaveHappened
    | SnapshotCame
    | CountHappened
    | GroupHappened
    | LagHappened
    | StatusHappened
    | ViewHappened
    | MessageCame
    | TypingHappened
    | RefusalHappened
    | SessionEnded
)


class Tell(msgspec.Struct, frozen=True, tag=True):
    """Pass an event to the application."""

    event: Presence


class TellIntent(msgspec.Struct, frozen=True, tag=True):
    """Pass the own user's intent to the application, because it became known or changed."""

    intent: OwnIntent


SessionEffect = OpenConnection | CloseConnection | Say | Resolve | Tell | TellIntent | FetchPermit


# --- view -----------------------------------------------------------------------------------------


class Phase(enum.StrEnum):
    """The connection state of a session."""

    WAITING = "waiting"
    CONNECTING = "connecting"
    GREETING = "greeting"
    STANDING = "standing"
    SUSPENDED = "suspended"
    ENDED = "ended"


class SessionView(msgspec.Struct, frozen=True):
    """A session, for diagnostics and metrics."""

    phase: Phase
    url: str
    urls: list[str]
    session: SessionId | None
    user: UserId | None
    resume: int
    attempts: int
    rooms: list[str]
    topics: int
    users: int
    entries: int
    pending: int
    rtt_ms: int | None
