"""The application's handles for a room and for a set of watched users."""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable, Mapping
from typing import Protocol, Self, TypeVar, overload

from presence_actors.client.arguments import PermitSource
from presence_actors.client.events import EventStream, RoomEvent, Status, status_of
from presence_actors.core.entries import Meta
from presence_actors.core.session import SessionMachine
from presence_actors.core.vocabulary import Entry, KeyRange, Ok, Patch, Set, ViewFrame
from presence_actors.errors import UsageError

__all__ = ["Room", "Watch"]

Value = TypeVar("Value")
Other = TypeVar("Other")


class ByName(dict[str, Value]):
    """A dict by user name that accepts any canonically equivalent Unicode spelling in lookups."""

    def __missing__(self, name: str) -> Value:
        normal = unicodedata.normalize("NFC", name)
        if normal == name:
            raise KeyError(name)
        return self[normal]

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and super().__contains__(unicodedata.normalize("NFC", name))

    @overload
    def get(self, name: str, default: None = None, /) -> Value | None: ...
    @overload
    def get(self, name: str, default: Value, /) -> Value: ...
    @overload
    def get(self, name: str, default: Other, /) -> Value | Other: ...
    def get(self, name: str, default: object = None, /) -> object:
        """Return the value for a user, or `default`."""
        return super().get(unicodedata.normalize("NFC", name), default)


class Session(Protocol):
    """The part of the client that rooms and watches use."""

    machine: SessionMachine

    async def ask(self, message: Set | Patch) -> Ok:
        """Send a request and return the response, or raise the corresponding error."""
        ...

    async def watch_more(
        self, watch: Watch, users: Iterable[str], permit: PermitSource | None = None
    ) -> None:
        """Add users to `watch`."""
        ...

    async def watch_fewer(self, watch: Watch, users: Iterable[str]) -> None:
        """Remove users from `watch`."""
        ...

    async def forget(self, held: Room | Watch) -> None:
        """Close the stream of a room or watch, drop unshared subscriptions, and leave the room."""
        ...


class Room:
    """A room that this client has joined or observes.

    Iterate over it to receive the changes since `join` or `observe` returned. The stream allows one
    reader, and ends when the room is left or the client closes. It continues across reconnects, and
    delivers only the net changes.
    """

    def __init__(self, session: Session, topic: str) -> None:
        self._session = session
        #: The room's full name, such as ``room:lobby``.
        self.topic = topic
        #: The range of user names to watch, or None for all users.
        self.keys: KeyRange | None = None
        self.stream: EventStream[RoomEvent] = EventStream(topic)

    def who(self) -> dict[str, list[Entry]]:
        """Return the users in the room by name, with one entry per device."""
        who = self._session.machine.who(self.topic)
        return ByName({str(user): entries for user, entries in who.items()})

    @property
    def entries(self) -> dict[str, Entry]:
        """The entry of every device in the room, by ref."""
        return self._session.machine.entries(self.topic)

    @property
    def view(self) -> ViewFrame:
        """The completeness of `who`, and the entries that are unreachable."""
        return self._session.machine.view(self.topic)

    @property
    def meta(self) -> Meta | None:
        """This device's meta in the room, or None if it has not joined."""
        return self._session.machine.meta(self.topic)

    async def update(self, /, **fields: object) -> None:
        """Update fields of this device's meta. A value of None removes the field.

        Raises:
            UsageError: The room is not joined, or the meta is too large.
        """
        self._require_joined()
        await self._session.ask(Patch(topic=self.topic, meta=fields))

    async def replace(self, meta: Mapping[str, object]) -> None:
        """Replace this device's entire meta in the room."""
        self._require_joined()
        await self._session.ask(Set(topic=self.topic, meta=dict(meta)))

    async def leave(self) -> None:
        """Leave the room without a grace period, and stop watching it."""
        await self._session.forget(self)

    def __aiter__(self) -> EventStream[RoomEvent]:
        return self.stream

    def _require_joined(self) -> None:
        if self.meta is None:
            raise UsageError(
                f"{self.topic} is not joined", remedy="call client.join() before you change it"
            )


class Watch:
    """A set of watched users, independent of rooms. Iterate over it to receive status changes."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._users: ByName[None] = ByName()
        self.stream: EventStream[Status] = EventStream("watched users")

    @property
    def users(self) -> list[str]:
        """The names of the watched users."""
        return list(self._users)

    @property
    def statuses(self) -> dict[str, Status]:
        """The current status of each watched user."""
        frames = self._session.machine.statuses
        return ByName({user: status_of(frames[user]) for user in self._users if user in frames})

    def has(self, user: str) -> bool:
        """Return whether `user` is in this watch."""
        return user in self._users

    def include(self, users: Iterable[str]) -> None:
        """Add users to the local set only; the client manages the subscriptions."""
        self._users.update(dict.fromkeys(users))

    def exclude(self, users: Iterable[str]) -> None:
        """Remove users from the local set only."""
        for user in users:
            self._users.pop(user, None)

    async def add(self, users: Iterable[str], *, permit: PermitSource | None = None) -> Self:
        """Start watching additional users."""
        await self._session.watch_more(self, users, permit)
        return self

    async def remove(self, users: Iterable[str]) -> Self:
        """Stop watching these users. Names that are not in this watch are ignored."""
        await self._session.watch_fewer(self, users)
        return self

    async def close(self) -> None:
        """Stop watching all users of this watch."""
        await self._session.forget(self)

    def __aiter__(self) -> EventStream[Status]:
        return self.stream
