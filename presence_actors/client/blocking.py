"""The client for programs without an event loop: the same API, with blocking calls.

::

    from presence_actors.client import blocking

    with blocking.connect("ws://127.0.0.1:4000", "dev:alice") as client:
        room = client.join("lobby", meta={"mood": "curious"})
        print(room.who())
        for event in room:
            print(event)

Each client runs an asyncio client in a background thread, which sends heartbeats and reconnects
while the program does other work. All methods may be called from any thread, also concurrently. A
stream allows one reader at a time.
"""

import asyncio
import concurrent.futures
import contextlib
import datetime as dt
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self

from msgspec import UNSET, UnsetType

from presence_actors.client import client as asyncio_client
from presence_actors.client import events as asyncio_events
from presence_actors.client import group as asyncio_group
from presence_actors.client import room as asyncio_room
from presence_actors.client.arguments import PermitSource
from presence_actors.client.events import Count, Event, GroupCounts, GroupEvent, RoomEvent, Status
from presence_actors.config import Knobs
from presence_actors.core.entries import Meta
from presence_actors.core.session.interface import SessionView
from presence_actors.core.vocabulary import Entry, Member, OwnIntent, ViewFrame
from presence_actors.errors import UsageError

__all__ = ["EventStream", "Group", "PresenceClient", "Room", "Watch", "connect"]


def connect(  # noqa: PLR0913  # keyword-only options with defaults
    urls: str | Iterable[str],
    token: str | Callable[[], str],
    *,
    device: str = "desktop",
    status: str = "online",
    home: str | None = None,
    encoding: str = "json",
    knobs: Knobs | None = None,
    timeout_s: float = 10.0,
    request_timeout_s: float = 30.0,
) -> PresenceClient:
    """Create a client for use in a ``with`` block; see `presence_actors.connect`.

    Raises:
        UsageError: A URL, the token, the device, the status, the home or the encoding is invalid.
    """
    return PresenceClient(
        asyncio_client.connect(
            urls,
            _in_thread(token),
            device=device,
            status=status,
            home=home,
            encoding=encoding,
            knobs=knobs,
            timeout_s=timeout_s,
            request_timeout_s=request_timeout_s,
        )
    )


@dataclass(frozen=True)
class _InThread:
    """Runs a function in a separate thread, where it may block without delaying heartbeats.

    Two are equal if their functions are, so that they share one permit.
    """

    function: Callable[[], str]

    async def __call__(self) -> str:
        return await asyncio.to_thread(self.function)


def _in_thread(source: str | Callable[[], str]) -> PermitSource:
    return _InThread(source) if callable(source) else source


def _source_of(permit: str | Callable[[], str] | None) -> PermitSource | None:
    return None if permit is None else _in_thread(permit)


class _Ended(UsageError):
    """The client was closed before or during the call."""

    def __init__(self) -> None:
        super().__init__(
            "the client is closed", remedy="use it within `with blocking.connect(...)`"
        )


class _Loop:
    """Runs an event loop in a background thread."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        # A daemon thread, so that a program can exit even if it never closes its client.
        self._thread = threading.Thread(target=self._work, name="presence-client", daemon=True)
        #: Keeps `run` from submitting work while `end` stops the loop.
        self._lock = threading.Lock()
        self._is_ending = False
        self._thread.start()

    def _work(self) -> None:
        self._loop.run_forever()
        # Cancel calls submitted just before the stop. Otherwise they would block forever.
        self._loop.run_until_complete(_cancel_all())

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the loop and return its result; cancel it if the wait is interrupted.

        Raises:
            UsageError: The loop has stopped, or the caller is the loop's own thread.
        """
        with self._lock:
            if self._is_ending or threading.current_thread() is self._thread:
                work.close()
                raise _Ended
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        except concurrent.futures.CancelledError:
            raise _Ended from None
        except BaseException:
            future.cancel()
            raise

    def call[T](self, read: Callable[[], T]) -> T:
        """Call `read` in the loop's thread, so that the state cannot change under it."""

        async def reading() -> T:
            return read()

        return self.run(reading())

    def end(self) -> None:
        """Stop the loop and wait for its thread to exit. Idempotent."""
        with self._lock:
            if self._is_ending:
                return
            self._is_ending = True
            self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


async def _cancel_all() -> None:
    # Let the most recently submitted coroutines become tasks first.
    await asyncio.sleep(0)
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class EventStream[E]:
    """A blocking iterator over events. It ends when the client closes."""

    def __init__(self, loop: _Loop, stream: asyncio_events.EventStream[E]) -> None:
        self._loop = loop
        self._stream = stream

    def get(self, timeout_s: float | None = None) -> E:
        """Wait for the next event and return it.

        Raises:
            TimeoutError: No event arrived in time. A late event is kept for the next call.
            StopIteration: The stream has ended.
            UsageError: The reader fell behind, or another reader is already waiting.
        """
        try:
            try:
                return self._loop.run(self._next(timeout_s))
            except _Ended:
                # The loop has stopped, so only buffered events are left to return.
                event = self._stream.take()
        except StopAsyncIteration:
            raise StopIteration from None
        if event is None:
            raise StopIteration
        return event

    async def _next(self, timeout_s: float | None) -> E:
        async with asyncio.timeout(timeout_s):
            return await anext(self._stream)

    def __iter__(self) -> Iterator[E]:
        return self

    def __next__(self) -> E:
        return self.get()


class Room:
    """A room that this client has joined or observes; see `presence_actors.Room`."""

    def __init__(self, loop: _Loop, room: asyncio_room.Room) -> None:
        self._loop = loop
        self._room = room
        #: The room's full name, such as ``room:lobby``.
        self.topic = room.topic
        self.stream: EventStream[RoomEvent] = EventStream(loop, room.stream)

    def who(self, *, oldest_first: bool = False) -> dict[str, list[Entry]]:
        """Return the users in the room, with one entry per device: by name, or by age."""
        return self._loop.call(lambda: self._room.who(oldest_first=oldest_first))

    @property
    def entries(self) -> dict[str, Entry]:
        """The entry of every device in the room, by ref."""
        return self._loop.call(lambda: self._room.entries)

    @property
    def view(self) -> ViewFrame:
        """The completeness of `who`, and the entries that are unreachable."""
        return self._loop.call(lambda: self._room.view)

    @property
    def meta(self) -> Meta | None:
        """This device's meta in the room, or None if it has not joined."""
        return self._loop.call(lambda: self._room.meta)

    @property
    def count(self) -> Count:
        """The number of users and devices. With `keys`, only those in the range count."""
        return self._loop.call(lambda: self._room.count)

    @property
    def typists(self) -> list[str]:
        """The other users that are typing. Empty unless this client listens."""
        return self._loop.call(lambda: self._room.typists)

    def listen(self) -> None:
        """Add `Message` and `Typing` to the room's events, also after reconnects."""
        self._loop.run(self._room.listen())

    def unlisten(self) -> None:
        """Stop receiving messages and typing."""
        self._loop.run(self._room.unlisten())

    def send(
        self, event: str, payload: object = None, *, echo: bool = False, throttle_ms: int = 0
    ) -> None:
        """Send a message to the room's listeners at most once; see `presence_actors.Room`."""
        self._loop.run(self._room.send(event, payload, echo=echo, throttle_ms=throttle_ms))

    def keystroke(self) -> None:
        """Show this user as typing. Call it for every key."""
        self._loop.run(self._room.keystroke())

    def stop_typing(self) -> None:
        """Stop showing this user as typing now, instead of within 5 s."""
        self._loop.run(self._room.stop_typing())

    def update(self, /, **fields: object) -> None:
        """Update fields of this device's meta. A value of None removes the field."""
        self._loop.run(self._room.update(**fields))

    def replace(self, meta: Mapping[str, object]) -> None:
        """Replace this device's entire meta in the room."""
        self._loop.run(self._room.replace(meta))

    def leave(self) -> None:
        """Leave the room without a grace period, whichever call has joined it, and `close`."""
        self._loop.run(self._room.leave())

    def close(self) -> None:
        """End this `Room`. The device leaves if it has joined only through this one."""
        self._loop.run(self._room.close())

    def __iter__(self) -> Iterator[RoomEvent]:
        return self.stream


class Group:
    """The counts of a group, and one window of its members; see `presence_actors.Group`."""

    def __init__(self, loop: _Loop, group: asyncio_group.Group) -> None:
        self._loop = loop
        self._group = group
        #: The group's name.
        self.name = group.name
        self.stream: EventStream[GroupEvent] = EventStream(loop, group.stream)

    @property
    def counts(self) -> GroupCounts:
        """The number of members with each status."""
        return self._loop.call(lambda: self._group.counts)

    @property
    def members(self) -> list[Member]:
        """The window that has come last. Empty without one."""
        return self._loop.call(lambda: self._group.members)

    @property
    def start(self) -> int:
        """The place of the first of `members` in the group's list."""
        return self._loop.call(lambda: self._group.start)

    @property
    def certain(self) -> bool:
        """Whether both `counts` and `members` are certain."""
        return self._loop.call(lambda: self._group.certain)

    def move(self, start: int, size: int) -> None:
        """Watch another window, and wait for it."""
        self._loop.run(self._group.move(start, size))

    def close(self) -> None:
        """Stop watching. Other `Group`s of this name go on."""
        self._loop.run(self._group.close())

    def __iter__(self) -> Iterator[GroupEvent]:
        return self.stream


class Watch:
    """A set of watched users, independent of rooms; see `presence_actors.Watch`."""

    def __init__(self, loop: _Loop, watch: asyncio_room.Watch) -> None:
        self._loop = loop
        self._watch = watch
        self.stream: EventStream[Status] = EventStream(loop, watch.stream)

    @property
    def users(self) -> list[str]:
        """The names of the watched users."""
        return self._loop.call(lambda: self._watch.users)

    @property
    def statuses(self) -> dict[str, Status]:
        """The current status of each watched user."""
        return self._loop.call(lambda: self._watch.statuses)

    def add(self, users: Iterable[str], *, permit: str | Callable[[], str] | None = None) -> Self:
        """Start watching additional users."""
        self._loop.run(self._watch.add(users, permit=_source_of(permit)))
        return self

    def remove(self, users: Iterable[str]) -> Self:
        """Stop watching these users. Names that are not in this watch are ignored."""
        self._loop.run(self._watch.remove(users))
        return self

    def close(self) -> None:
        """Stop watching all users of this watch."""
        self._loop.run(self._watch.close())

    def __iter__(self) -> Iterator[Status]:
        return self.stream


class PresenceClient:
    """The connection of one device of one user. Create it with `connect`.

    Exiting the context ends the session: other clients see this device leave immediately.
    """

    def __init__(self, client: asyncio_client.PresenceClient) -> None:
        self._client = client
        self._opened: _Loop | None = None
        self._lock = threading.Lock()

    def open(self) -> Self:
        """Connect, and wait until the session is established.

        Raises:
            UsageError: The token was refused, or the client was already opened.
            Unavailable: No gateway accepted the client in time.
        """
        with self._lock:
            if self._opened is not None:
                raise UsageError(
                    "the client was opened before", remedy="create a new one with connect()"
                )
            self._opened = _Loop()
        try:
            self._opened.run(self._client.open())
        except BaseException:
            self._opened.end()
            raise
        return self

    def close(self) -> None:
        """End the session and disconnect; the device leaves immediately. Idempotent."""
        self._end(self._client.close)

    def abandon(self) -> None:
        """Disconnect silently, like a killed process; the device leaves after the grace period."""
        self._end(self._client.abandon)

    def suspend(self) -> None:
        """Disconnect until `resume`; the device leaves after the grace period."""
        self._loop.run(self._client.suspend())

    def resume(self) -> None:
        """Begin to reconnect after `suspend`, a sleep of the machine or a loss of its network."""
        self._loop.run(self._client.resume())

    def refresh(self) -> None:
        """Call the token and permit functions now, and wait until the gateway has their results."""
        self._loop.run(self._client.refresh())

    def _end(self, end: Callable[[], Coroutine[Any, Any, None]]) -> None:
        loop = self._opened
        if loop is None:
            return
        with self._lock, contextlib.suppress(UsageError):
            try:
                loop.run(end())
            finally:
                loop.end()

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    @property
    def connected(self) -> bool:
        """Whether the session is established. If not, the client is reconnecting or suspended."""
        return self._loop.call(lambda: self._client.connected)

    @property
    def user(self) -> str | None:
        """The user name that the gateway read from the token."""
        return self._loop.call(lambda: self._client.user)

    @property
    def session(self) -> str | None:
        """The session id. It stays the same across reconnects within the grace period."""
        return self._loop.call(lambda: self._client.session)

    @property
    def intent(self) -> OwnIntent | None:
        """What this user has chosen for all devices. None means unknown: it may be `invisible`."""
        return self._loop.call(lambda: self._client.intent)

    def inspect(self) -> SessionView:
        """Return the state of the session, for debugging and metrics."""
        return self._loop.call(self._client.inspect)

    def join(
        self,
        room: str,
        meta: Mapping[str, object] | None = None,
        *,
        status: str | None = None,
        counts: bool | None = None,
        permit: str | Callable[[], str] | None = None,
    ) -> Room:
        """Join and watch a room, and wait for all its members, or with `counts` for its count."""
        loop, source = self._loop, _source_of(permit)
        joining = self._client.join(room, meta, status=status, counts=counts, permit=source)
        return Room(loop, loop.run(joining))

    def observe(
        self,
        room: str,
        *,
        keys: tuple[str, str | None] | None = None,
        counts: bool = False,
        permit: str | Callable[[], str] | None = None,
    ) -> Room:
        """Watch a room without joining it, and wait for its member list.

        ``keys=(start, end)`` limits the room to users with ``start <= name < end``, and
        `counts` to its `count`.
        """
        loop = self._loop
        observing = self._client.observe(room, keys=keys, counts=counts, permit=_source_of(permit))
        return Room(loop, loop.run(observing))

    def group(
        self,
        name: str,
        *,
        window: tuple[int, int] | None = None,
        permit: str | Callable[[], str] | None = None,
    ) -> Group:
        """Watch the counts of a group, and with ``window=(start, size)`` some of its members."""
        loop = self._loop
        opening = self._client.group(name, window=window, permit=_source_of(permit))
        return Group(loop, loop.run(opening))

    def watch(
        self, users: Iterable[str], *, permit: str | Callable[[], str] | None = None
    ) -> Watch:
        """Watch users, independent of rooms, and wait for the status of each."""
        return Watch(
            self._loop, self._loop.run(self._client.watch(users, permit=_source_of(permit)))
        )

    def set_status(self, status: str) -> None:
        """Set this device's status in all rooms: ``online``, ``away`` or ``dnd``."""
        self._loop.run(self._client.set_status(status))

    def set_activity(self, name: str, data: Mapping[str, object] | None) -> None:
        """Show what this device is doing, or clear that; see `presence_actors.PresenceClient`."""
        self._loop.run(self._client.set_activity(name, data))

    def set_intent(
        self,
        status: str | UnsetType = UNSET,
        *,
        text: str | UnsetType | None = UNSET,
        emoji: str | UnsetType | None = UNSET,
        until: int | dt.datetime | UnsetType | None = UNSET,
    ) -> None:
        """Replace the user's intent, or clear it; see `presence_actors.PresenceClient`."""
        self._loop.run(self._client.set_intent(status, text=text, emoji=emoji, until=until))

    def update_intent(self, *, text: str | None = None, emoji: str | None = None) -> None:
        """Change the text or emoji of the user's intent, and keep its status and expiry."""
        self._loop.run(self._client.update_intent(text=text, emoji=emoji))

    def intents(self) -> EventStream[OwnIntent]:
        """Return a new stream of this user's intent: as soon as it is known, and on each change."""
        return EventStream(self._loop, self._loop.call(self._client.intents))

    def events(self) -> EventStream[Event]:
        """Return a new stream of all future events of this client."""
        return EventStream(self._loop, self._loop.call(self._client.events))

    @property
    def _loop(self) -> _Loop:
        if self._opened is None:
            raise UsageError(
                "the client is not open", remedy="use it within `with blocking.connect(...)`"
            )
        return self._opened
