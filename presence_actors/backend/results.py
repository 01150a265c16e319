"""What the calls of a backend return."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator

import msgspec

from presence_actors.backend.transports import iterate
from presence_actors.client.events import Status
from presence_actors.core.vocabulary import Entry, Quality, UserStatus

__all__ = ["Erasure", "HttpSession", "OnlineCount", "OnlineUsers", "Privacy", "RoomState"]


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


class OnlinePage(msgspec.Struct, frozen=True, kw_only=True):
    """One answer of `GET /v1/online`."""

    users: list[Status]
    complete: bool
    next: str | None


class OnlineUsers:
    """The statuses of all users that have a session. Iterating fetches them page by page.

    Attributes:
        complete: Set at the end of an iteration, unless users may have been missing from it.
    """

    def __init__(self, pages: Callable[[], AsyncGenerator[OnlinePage]]) -> None:
        self._pages = pages
        self.complete = False

    async def _statuses(self) -> AsyncGenerator[Status]:
        self.complete, is_complete = False, True
        async for page in self._pages():
            is_complete &= page.complete
            for status in page.users:
                yield status
        self.complete = is_complete


class AsyncOnlineUsers(OnlineUsers):
    """`OnlineUsers` for `async for`."""

    def __aiter__(self) -> AsyncGenerator[Status]:
        return self._statuses()


class BlockingOnlineUsers(OnlineUsers):
    """`OnlineUsers` for `for`."""

    def __iter__(self) -> Generator[Status]:
        return iterate(self._statuses())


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
