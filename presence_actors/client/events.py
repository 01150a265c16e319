"""The events that an application receives, and the queue from which it reads them.

Each change is one small value. Match on them::

    async for event in room:
        match event:
            case Join(entry=entry):
                ...
            case Leave(entry=entry, reason=reason):
                ...
"""

import asyncio
from collections import deque
from typing import Final, Self, assert_never

import msgspec
from msgspec.structs import asdict, astuple

from presence_actors.core import vocabulary
from presence_actors.core.entries import Activities
from presence_actors.core.instants import WallMs
from presence_actors.core.session.interface import (
    CountHappened,
    GroupHappened,
    InterruptionHappened,
    JoinHappened,
    LagHappened,
    LeaveHappened,
    MessageCame,
    Presence,
    RefusalHappened,
    SessionEnded,
    SnapshotCame,
    StatusHappened,
    TypingHappened,
    UpdateHappened,
    ViewHappened,
    WelcomeHappened,
)
from presence_actors.core.vocabulary import Entry, Member, Quality, StatusFrame, UserStatus
from presence_actors.errors import UsageError

#: The most events buffered for one reader. On overflow all are dropped, and the next read raises.
EVENTS_MAX: Final = 10_000


class Join(msgspec.Struct, frozen=True):
    """A device joined a room."""

    topic: str
    entry: Entry

    @property
    def user(self) -> str:
        """The user that the device belongs to."""
        return self.entry.key


class Update(msgspec.Struct, frozen=True):
    """A device in a room changed its status, meta or profile."""

    topic: str
    entry: Entry
    previous: Entry

    @property
    def user(self) -> str:
        """The user that the device belongs to."""
        return self.entry.key


class Leave(msgspec.Struct, frozen=True):
    """A device left a room.

    `reason` is `left`, `timeout`, `replaced`, `kicked`, `forbidden`, `gateway_lost`, `retired` or
    `erased`. It is empty if the device left while this client was disconnected and the reason is
    lost.
    """

    topic: str
    entry: Entry
    reason: str

    @property
    def user(self) -> str:
        """The user that the device belongs to."""
        return self.entry.key


class View(msgspec.Struct, frozen=True):
    """The view of a room became more or less complete."""

    topic: str
    quality: Quality
    #: The parts of the service that are unreachable from here.
    silent: list[str]
    as_of: WallMs | None
    #: Refs of the entries that can be confirmed neither as present nor as gone.
    unreachable: list[str]


class Snapshot(msgspec.Struct, frozen=True):
    """A room is fully synced again. The missed changes were delivered just before this event."""

    topic: str


class Count(msgspec.Struct, frozen=True):
    """The number of users and devices in a room: with `counts`, or for a reader that is slow."""

    topic: str
    users: int
    devices: int


class GroupCounts(msgspec.Struct, frozen=True, kw_only=True):
    """The number of a group's members with each status. A hidden member counts as `offline`."""

    group: str
    online: int = 0
    away: int = 0
    dnd: int = 0
    unreachable: int = 0
    offline: int = 0
    unknown: int = 0
    #: False while a member's status is in doubt, or no gateway confirms the numbers.
    certain: bool = False

    @property
    def present(self) -> int:
        """`online`, `away` and `dnd` together."""
        return self.online + self.away + self.dnd

    @property
    def total(self) -> int:
        """The size of the group."""
        return self.present + self.unreachable + self.offline + self.unknown


class Members(msgspec.Struct, frozen=True, kw_only=True):
    """A window of a group's list: present members first, then `unreachable` ones, then the rest."""

    group: str
    start: int
    #: The size that was asked for. The list may end earlier.
    size: int
    members: list[Member]
    #: As in `GroupCounts`.
    certain: bool


class Message(msgspec.Struct, frozen=True):
    """A message arrived in a room in which this client listens."""

    topic: str
    event: str
    payload: object
    #: The sender, as the gateway has verified it. None for HTTP and some Supabase senders.
    user: str | None
    #: With `user`: the sending device, as the key of its entry in `Room.entries`. Equality ignores
    #: this field and the next, so that a test can spell out what it expects.
    ref: str | None = None
    #: Whether your backend has sent it. No user can set this.
    from_backend: bool = False

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Message) and astuple(self)[:-2] == astuple(other)[:-2]

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(astuple(self)[:-2])


class Typing(msgspec.Struct, frozen=True):
    """The other users that are typing in a room changed. They are in the order of their start."""

    topic: str
    users: list[str]


class Lagging(msgspec.Struct, frozen=True):
    """This client read changes more slowly than they arrived.

    `step` is `snapshot` (it received the full state instead of the missed changes), `counts` (it
    receives only counts for its rooms) or `whole` (it receives all changes again).
    """

    step: str
    behind_ms: int


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The current status of a watched user, combined over all devices.

    As an event, it also reports that `as_of` has come or gone. `previous` then equals `status`.
    """

    user: str
    status: UserStatus
    devices: list[str] = []
    text: str = ""
    emoji: str = ""
    since: WallMs | None = None
    #: While the status is uncertain: the time up to which it is confirmed.
    as_of: WallMs | None = None
    last_seen: WallMs | None = None
    reason: str | None = None
    #: The previous status, or None for the first one.
    previous: UserStatus | None = None
    #: Those of `devices` that are away, if another one is not.
    idle_devices: list[str] = []
    #: {name: data}, from the user's devices and from the backend. A device can write any name.
    activities: Activities = {}

    @property
    def certain(self) -> bool:
        """Whether the status is confirmed: not `unreachable`, not `unknown`, and no `as_of`.

        A user whose `offline` is not certain may be connected to a server that is out of contact.
        """
        is_known = self.status not in (UserStatus.UNREACHABLE, UserStatus.UNKNOWN)
        return is_known and self.as_of is None


class Connected(msgspec.Struct, frozen=True):
    """The session is established. `resumed` is true if it continues the previous session.

    Other clients do not see an interruption that is shorter than the grace period.
    """

    gateway: str
    resumed: bool


class Interrupted(msgspec.Struct, frozen=True):
    """The connection was lost and the client will reconnect. Its state is kept but may go stale."""

    reason: str
    retry_ms: int


class Refused(msgspec.Struct, frozen=True):
    """The gateway has refused a user in a list, or a room, group or user that it had allowed.

    If a permission has ended, `action` names it: after `join` the device is out of the room, and
    after `watch` the client gets no more events of the topic. After `listen` only the room's
    messages are missing, and `say` reports a throttled message or a keystroke that was forbidden.
    """

    topic: str
    code: str
    message: str
    action: str = ""
    #: Whether the permit function is failing. The room or user then returns by itself.
    retrying: bool = False


class Ended(msgspec.Struct, frozen=True):
    """The session has ended permanently."""

    code: int
    reason: str


RoomEvent = Join | Update | Leave | View | Snapshot | Count | Message | Typing | Refused
GroupEvent = GroupCounts | Members | Refused
Event = RoomEvent | GroupEvent | Lagging | Status | Connected | Interrupted | Ended


def translate(event: Presence) -> Event:  # noqa: C901, PLR0911, PLR0912  # one case per event type
    """Convert an event of the session machine to its public form."""
    match event:
        case JoinHappened():
            return Join(event.topic, event.entry)
        case UpdateHappened():
            return Update(event.topic, event.entry, event.previous)
        case LeaveHappened():
            return Leave(event.topic, event.entry, event.reason)
        case ViewHappened():
            return View(event.topic, event.quality, event.silent, event.as_of, event.unreachable)
        case SnapshotCame():
            return Snapshot(event.topic)
        case CountHappened():
            return Count(event.topic, event.users, event.devices)
        case GroupHappened(part=part):
            kind = Members if isinstance(part, vocabulary.Members) else GroupCounts
            return kind(**asdict(part))
        case MessageCame(frame=frame):
            return Message(
                frame.topic, frame.event, frame.payload, frame.user, frame.ref, frame.from_backend
            )
        case TypingHappened():
            return Typing(event.topic, list(event.users))
        case LagHappened():
            return Lagging(event.step, event.behind_ms)
        case StatusHappened():
            return status_of(event.status, event.previous)
        case WelcomeHappened():
            return Connected(event.gateway, event.resumed)
        case InterruptionHappened():
            return Interrupted(event.reason, event.retry_ms)
        case RefusalHappened():
            action = str(event.action or "")
            return Refused(event.topic, event.code.value, event.message, action, event.retrying)
        case SessionEnded():
            return Ended(event.code, event.reason)
        case never:
            assert_never(never)


def status_of(frame: StatusFrame, previous: UserStatus | None = None) -> Status:
    """Convert a status frame to its public form."""
    return Status(
        user=frame.user,
        status=frame.status,
        devices=frame.devices,
        text=frame.text,
        emoji=frame.emoji,
        since=frame.since,
        as_of=frame.as_of,
        last_seen=frame.last_seen,
        reason=frame.reason,
        previous=previous,
        idle_devices=frame.idle_devices,
        activities=frame.activities,
    )


class EventStream[E]:
    """An asynchronous iterator over events, for one reader at a time.

    If more than `EVENTS_MAX` events are unread, the reader gets a `UsageError` instead of them.
    `who()` and `statuses` are still correct: read those, then continue iterating.
    """

    def __init__(self, what: str) -> None:
        self._name = what
        self._buffer: deque[E] = deque()
        self._lost = 0
        self._reader: asyncio.Future[None] | None = None
        self._is_closed = False
        self._error: Exception | None = None
        self._was_read = False

    def put(self, event: E) -> None:
        """Queue an event for the reader. Never blocks."""
        if self._is_closed:
            return
        if self._lost or len(self._buffer) >= EVENTS_MAX:
            self._lost += len(self._buffer) + 1
            self._buffer.clear()
        else:
            self._buffer.append(event)
        self._wake()

    def clear(self) -> None:
        """Discard the buffered events, when the reader gets the full state another way."""
        self._buffer.clear()
        self._lost = 0

    def close(self, error: Exception | None = None) -> None:
        """Close the stream. After the buffered events, iteration ends or raises `error`."""
        if not self._is_closed:
            self._is_closed = True
            self._error = error
            self._wake()

    def __aiter__(self) -> Self:
        return self

    def take(self) -> E | None:
        """Return the next buffered event, or None if the buffer is empty.

        Raises:
            StopAsyncIteration: The stream is closed and empty.
            UsageError: The reader fell behind.
        """
        self._was_read = True
        if self._lost:
            lost, self._lost = self._lost, 0
            raise UsageError(
                f"{self._name}: the reader fell behind, and {lost} events were dropped",
                remedy="read the current state and continue iterating; do slow work elsewhere",
            )
        if self._buffer:
            return self._buffer.popleft()
        if self._is_closed:
            if self._error is not None:
                raise self._error
            raise StopAsyncIteration
        return None

    async def __anext__(self) -> E:
        while (event := self.take()) is None:
            await self._wait_for_event()
        return event

    async def _wait_for_event(self) -> None:
        if self._reader is not None:
            raise UsageError(
                f"{self._name}: two readers at once", remedy="give each reader its own stream"
            )
        self._reader = asyncio.get_running_loop().create_future()
        try:
            await self._reader
        finally:
            self._reader = None

    def _wake(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)
