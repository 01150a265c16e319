"""The application's handles for a room and for a set of watched users."""

import unicodedata
from collections.abc import Iterable, Mapping
from typing import Protocol, Self, overload

from presence_actors.client.arguments import PermitSource
from presence_actors.client.events import Count, EventStream, RoomEvent, Status, status_of
from presence_actors.core.entries import Meta
from presence_actors.core.session import SessionMachine
from presence_actors.core.session.typists import typing_message
from presence_actors.core.vocabulary import (
    ClientMessage,
    Entry,
    KeyRange,
    Listen,
    Ok,
    Patch,
    Set,
    Speak,
    ViewFrame,
)
from presence_actors.errors import UsageError


class ByName[Value](dict[str, Value]):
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
    def get[Other](self, name: str, default: Other, /) -> Value | Other: ...
    def get(self, name: str, default: object = None, /) -> object:
        """Return the value for a user, or `default`."""
        return super().get(unicodedata.normalize("NFC", name), default)


class Session(Protocol):
    """The part of the client that rooms and watches use."""

    machine: SessionMachine

    async def ask(self, message: ClientMessage, *, throttle_ms: int = 0) -> Ok:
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

    async def forget(self, held: Room | Watch, *, leaves: bool = False) -> None:
        """Close the stream of a room or watch, and drop what nothing else needs."""
        ...

    async def unlisten(self, topic: str) -> None:
        """Stop listening in a room, unless another `Room` of it listens."""
        ...


class Room:
    """A room that this client has joined or observes.

    Iterate over it to receive the changes since `join` or `observe` returned. The stream allows one
    reader, and ends when the room is left or the client closes. It continues across reconnects, and
    delivers only the net changes.

    All calls for the members of a room return one `Room`, and all calls for its count another.
    """

    def __init__(self, session: Session, topic: str, *, counts: bool = False) -> None:
        self._session = session
        #: The room's full name, such as ``room:lobby``.
        self.topic = topic
        #: The range of user names to watch, or None for all users.
        self.keys: KeyRange | None = None
        #: Whether it needs only the room's count.
        self.counts = counts
        self.stream: EventStream[RoomEvent] = EventStream(topic)
        # For the client: what this use of the room needs, and the count that its reader got last.
        self.is_open = self.joins = self.listens = False
        self.told: Count | None = None

    def who(self, *, oldest_first: bool = False) -> dict[str, list[Entry]]:
        """Return the users in the room, with one entry per device.

        They are sorted by name, or with `oldest_first` as in JavaScript: by `since`, then `ref`.
        """
        who = list(self._session.machine.who(self.topic).items())
        if oldest_first:
            who.sort(key=lambda item: (item[1][0].since, item[1][0].ref))
        return ByName({str(user): entries for user, entries in who})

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

    @property
    def count(self) -> Count:
        """The number of users and devices. With `keys`, only those in the range count."""
        machine = self._session.machine
        size = machine.size(self.topic) if self.keys else machine.count(self.topic)
        return Count(self.topic, size.users, size.devices) if size else Count(self.topic, 0, 0)

    @property
    def typists(self) -> list[str]:
        """Up to 100 other users that are typing. Empty unless this client listens."""
        return list(self._session.machine.typists(self.topic))

    async def listen(self) -> None:
        """Add `Message` and `Typing` to the room's events, also after reconnects."""
        self._require_open()
        self.listens = True
        await self._session.ask(Listen(topic=self.topic))

    async def unlisten(self) -> None:
        """Stop receiving messages and typing."""
        self._require_open()
        self.listens = False
        await self._session.unlisten(self.topic)

    async def send(
        self, event: str, payload: object = None, *, echo: bool = False, throttle_ms: int = 0
    ) -> None:
        """Send a message to the room's listeners at most once, and wait for the gateway's answer.

        Args:
            event: The kind of message, such as ``cursor``.
            payload: Any JSON value.
            echo: Whether this client gets the message too, if it listens.
            throttle_ms: Send the first message of this event at once, and then the latest of each
                such period. The call does not wait, and a lost message raises nothing.

        Raises:
            UsageError: The message is invalid, or the permission `say` is missing.
            Unavailable: The client is reconnecting or sends too much. Nothing is sent later.
        """
        self._require_open()
        if type(throttle_ms) is not int or throttle_ms < 0:
            raise UsageError(f"throttle_ms = {throttle_ms!r}: give whole milliseconds, 0 or more")
        message = Speak(topic=self.topic, event=event, payload=payload, echo=echo)
        await self._session.ask(message, throttle_ms=throttle_ms)

    async def keystroke(self) -> None:
        """Show this user as typing for 5 s. Call it for every key; it sends once in 3 s.

        Like a throttled `send`, it does not wait, and a missing permission is the event `Refused`.
        """
        self._require_open()
        await self._session.ask(typing_message(self.topic, is_typing=True))

    async def stop_typing(self) -> None:
        """Stop showing this user as typing now, instead of within 5 s."""
        self._require_open()
        await self._session.ask(typing_message(self.topic, is_typing=False))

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
        """Leave the room without a grace period, whichever call has joined it, and `close`."""
        await self._session.forget(self, leaves=True)

    async def close(self) -> None:
        """End this `Room`. The device leaves if it has joined only through this one."""
        await self._session.forget(self)

    def __aiter__(self) -> EventStream[RoomEvent]:
        return self.stream

    def _require_open(self) -> None:
        if self._session.machine.subscription(self.topic) is None:
            raise UsageError(
                f"{self.topic} is no longer watched", remedy="call client.join() or observe() again"
            )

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
        """Watch additional users. Forbidden ones are left out, as by `PresenceClient.watch`."""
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
