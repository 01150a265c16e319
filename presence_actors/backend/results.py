"""What the calls of a backend return."""

from collections.abc import AsyncGenerator, Callable, Generator, Mapping

import msgspec

from presence_actors.client.events import Status
from presence_actors.core.attention import AttentionState
from presence_actors.core.vocabulary import Entry, Quality, UserStatus
from presence_actors.runtime.transports import iterate


class Absent(list[str]):
    """The users that are not known to be using a device.

    Attributes:
        away: Those of them that are certainly idle or offline.
        unknown: The others, who may be behind a silent server or on their way back after a restart.
    """

    def __init__(self, states: Mapping[str, AttentionState]) -> None:
        super().__init__(user for user, one in states.items() if one != AttentionState.ACTIVE)
        self.away = [user for user in self if states[user] != AttentionState.UNKNOWN]
        self.unknown = [user for user in self if states[user] == AttentionState.UNKNOWN]


class RoomState(msgspec.Struct, frozen=True, kw_only=True):
    """The devices in a room, and how far that list can be trusted."""

    entries: list[Entry]
    quality: Quality
    #: The parts of the service that are out of contact, and since when.
    silent: list[str]
    as_of: int | None
    #: Refs of the entries that can be confirmed neither as present nor as gone.
    unreachable: list[str]

    def who(self) -> dict[str, list[Entry]]:
        """Return the users in the room by name, with one entry per device."""
        users: dict[str, list[Entry]] = {}
        for entry in sorted(self.entries, key=lambda entry: (entry.key, entry.since, entry.ref)):
            users.setdefault(entry.key, []).append(entry)
        return users


class OnlineCount(msgspec.Struct, frozen=True, kw_only=True):
    """The number of users that have a session, without the invisible ones."""

    count: int
    by_status: dict[UserStatus, int]
    #: False if users may be missing.
    complete: bool


class RoomCount(msgspec.Struct, frozen=True):
    """An occupied room, with the numbers of its visible users and of their devices."""

    room: str
    users: int
    devices: int


class Trigger(msgspec.Struct, frozen=True, kw_only=True):
    """A trigger of `when_gone` or `when_back` whose webhook the app has not yet accepted."""

    id: str
    user: str | None = None
    room: str | None = None
    after_ms: int
    #: When it was set, in milliseconds since 1970, and in which zone. Only that zone posts it.
    set_at: int
    zone: str
    #: `leave`, `arrival`, `after`, `contact`, `returns`, `shard`, `receiver`, `sender`, or
    #: `webhook` if its zone has none.
    waits_for: str
    #: As in `Gone`. That of a forgotten user has the reason `erased`, and neither user nor room.
    reason: str | None = None
    left_at: int | None = None
    #: Whether it is one of `when_back`.
    is_back: bool = False

    @property
    def target(self) -> dict[str, str]:
        """Those of `user` and `room` that it has, as in ``cancel_when_gone(id, **target)``."""
        return {what: name for what, name in (("user", self.user), ("room", self.room)) if name}


class Page[T](msgspec.Struct, frozen=True, kw_only=True):
    """One answer of a route that lists."""

    items: list[T]
    complete: bool
    next: str | None


class OnlinePage(Page[Status], frozen=True, kw_only=True):
    """One answer of `GET /v1/online`."""

    items: list[Status] = msgspec.field(name="users")


class RoomsPage(Page[RoomCount], frozen=True, kw_only=True):
    """One answer of `GET /v1/rooms`."""

    items: list[RoomCount] = msgspec.field(name="rooms")


class TriggersPage(Page[Trigger], frozen=True, kw_only=True):
    """One answer of `GET /v1/triggers`."""

    items: list[Trigger] = msgspec.field(name="triggers")


class _Listing[T]:
    def __init__(self, pages: Callable[[], AsyncGenerator[Page[T]]]) -> None:
        self._pages = pages
        self.complete = False

    async def _items(self) -> AsyncGenerator[T]:
        self.complete, is_complete = False, True
        async for page in self._pages():
            is_complete &= page.complete
            for item in page.items:
                yield item
        self.complete = is_complete


class OnlineUsers(_Listing[Status]):
    """The statuses of all users that have a session. Iterating fetches them page by page.

    Attributes:
        complete: Set at the end of an iteration, unless users may have been missing from it.
    """


class AsyncOnlineUsers(OnlineUsers):
    """`OnlineUsers` for `async for`."""

    def __aiter__(self) -> AsyncGenerator[Status]:
        return self._items()


class BlockingOnlineUsers(OnlineUsers):
    """`OnlineUsers` for `for`."""

    def __iter__(self) -> Generator[Status]:
        return iterate(self._items())


class OccupiedRooms(_Listing[RoomCount]):
    """The rooms that have a visible user. Iterating fetches them page by page.

    Attributes:
        complete: Set at the end of an iteration, unless rooms or users may have been missing.
    """


class AsyncOccupiedRooms(OccupiedRooms):
    """`OccupiedRooms` for `async for`."""

    def __aiter__(self) -> AsyncGenerator[RoomCount]:
        return self._items()


class BlockingOccupiedRooms(OccupiedRooms):
    """`OccupiedRooms` for `for`."""

    def __iter__(self) -> Generator[RoomCount]:
        return iterate(self._items())


class Triggers(_Listing[Trigger]):
    """The armed triggers. Iterating fetches them page by page.

    Attributes:
        complete: Set at the end of an iteration, unless triggers may have been missing from it.
    """


class AsyncTriggers(Triggers):
    """`Triggers` for `async for`."""

    def __aiter__(self) -> AsyncGenerator[Trigger]:
        return self._items()


class BlockingTriggers(Triggers):
    """`Triggers` for `for`."""

    def __iter__(self) -> Generator[Trigger]:
        return iterate(self._items())


class Privacy(msgspec.Struct, frozen=True, kw_only=True):
    """A user's privacy settings."""

    #: The audience of the last-seen time: `everybody` or `nobody`.
    last_seen: str


class HttpSession(msgspec.Struct, frozen=True, kw_only=True):
    """The session of a device without a socket."""

    since: int
    #: How long the session lasts without another `publish`, and how often to send one.
    lease_ms: int
    beat_ms: int


class Erasure(msgspec.Struct, frozen=True, kw_only=True):
    """How far the erasure of a user has come. It goes on by itself."""

    done: bool
    #: The workers, gateways and shards that may still have data of the user.
    awaited: list[str]
