"""The asyncio client: drives a session machine and its socket, and tracks pending requests.

`core.session` makes all protocol decisions; this module only manages futures and streams.
"""

import asyncio
import contextlib
import datetime as dt
import itertools
import logging
import random
import weakref
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import Final, Self, assert_never

from msgspec import UNSET, UnsetType

from presence_actors.client.arguments import (
    PermitRenewals,
    PermitSource,
    checked,
    group_of,
    intent_of,
    text_of,
    topic_of,
    user_of,
)
from presence_actors.client.batches import Batches
from presence_actors.client.connector import Connector
from presence_actors.client.events import (
    Connected,
    Count,
    Ended,
    Event,
    EventStream,
    GroupCounts,
    Interrupted,
    Join,
    Lagging,
    Leave,
    Members,
    Message,
    Refused,
    Snapshot,
    Status,
    Typing,
    Update,
    View,
    translate,
)
from presence_actors.client.group import Group, GroupUses
from presence_actors.client.room import Room, Watch
from presence_actors.client.room_uses import RoomUses
from presence_actors.config import Knobs
from presence_actors.core.contract import DeadlineReached, Rng
from presence_actors.core.grants import GROUP, Action
from presence_actors.core.ids import RequestId
from presence_actors.core.limits import SUBSCRIPTIONS_PER_CONNECTION_MAX
from presence_actors.core.session import Phase, SessionMachine
from presence_actors.core.session.credentials import NO_OWNER
from presence_actors.core.session.interface import (
    LISTEN,
    AppAsked,
    AppMoved,
    CloseConnection,
    FetchPermit,
    OpenConnection,
    PermitOffered,
    PermitsReleased,
    RefreshAsked,
    Resolve,
    Say,
    SessionEffect,
    SessionEvent,
    SessionView,
    Tell,
    TellIntent,
)
from presence_actors.core.session.requests import NAMES_PER_SUB_MAX, in_parts
from presence_actors.core.vocabulary import (
    Activity,
    Amend,
    Bye,
    ClientMessage,
    CloseCode,
    Err,
    ErrorCode,
    Hello,
    KeyRange,
    Ok,
    OwnIntent,
    Set,
    ShowPermit,
    Speak,
    Sub,
    Unlisten,
    Unset,
    Unsub,
    UserStatus,
    Window,
)
from presence_actors.errors import (
    GatewayBusy,
    PresenceError,
    RemoteProtocolError,
    SessionLost,
    Unavailable,
    UsageError,
)
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.gateway_urls import gateway_url
from presence_actors.runtime.host import MachineHost
from presence_actors.wire.permit_claims import expiry_of
from presence_actors.wire.validation import USER

_log: Final = logging.getLogger(__name__)

#: The most warnings that one client logs.
_WARNINGS_MAX: Final = 20
#: How long `join` waits for the client's own entry to appear.
_OWN_ENTRY_S: Final = 0.5

_UNAUTHORIZED: Final = 4401
#: The calls whose errors are not named after their frames.
_CALLS: Final[dict[type, str]] = {Speak: "send", Amend: "update_intent", Activity: "set_activity"}


def connect(  # noqa: PLR0913  # keyword-only options with defaults
    urls: str | Iterable[str],
    token: str | Callable[[], str | Awaitable[str]],
    *,
    device: str = "desktop",
    status: str = "online",
    home: str | None = None,
    encoding: str = "json",
    knobs: Knobs | None = None,
    timeout_s: float = 10.0,
    request_timeout_s: float = 30.0,
    rng: Rng | None = None,
) -> PresenceClient:
    """Create a client of a presence cluster, for use in an ``async with`` block.

    Args:
        urls: One or more gateways, such as ``ws://127.0.0.1:4000``. The client discovers the others
            from the first. If a gateway is lost, the session resumes on the next one, and other
            clients see no change.
        token: The client's identity: a signed token, or ``dev:NAME`` in development mode. A
            function is called for each connection, and again before a token expires; it must be
            async if it waits for anything. It raises `LoggedOut` to end the client.
        device: The kind of device: ``desktop``, ``mobile``, ``web`` or a custom name.
        status: The initial status of the device: ``online``, ``away`` or ``dnd``.
        home: A name such as the workspace's. Clients with the same home meet at one gateway, which
            saves a cluster work. By default it is the token's namespace, if it names one.
        encoding: The frame encoding: ``json``, or ``msgpack``, which is a quarter smaller.
        knobs: The settings for the delays between reconnect attempts.
        timeout_s: The timeout of the first connection. Reconnects are retried forever.
        request_timeout_s: How long to wait for a gateway's response.
        rng: The source of randomness for jitter.

    Raises:
        UsageError: A URL, the token, the device, the status, the home or the encoding is invalid.
    """
    return PresenceClient(
        [urls] if isinstance(urls, str) else list(urls),
        token,
        device=device,
        status=status,
        home="" if home is None else home,
        encoding=encoding,
        knobs=knobs if knobs is not None else Knobs(),
        timeout_s=timeout_s,
        request_timeout_s=request_timeout_s,
        rng=rng if rng is not None else random.Random(),  # noqa: S311  # only for jitter
    )


class _UserRefused(UsageError):
    """A `sub` has failed because of this one user."""

    def __init__(self, user: str, answer: Err) -> None:
        super().__init__(answer.message)
        self.user, self.answer = user, answer


class PresenceClient:
    """The connection of one device of one user. Create it with `connect`; use it in one event loop.

    Exiting the context ends the session: other clients see this device leave immediately. A device
    that loses its connection stays visible for a grace period, and usually reconnects within it.
    """

    def __init__(  # noqa: PLR0913  # the arguments of `connect`
        self,
        urls: list[str],
        token: str | Callable[[], str | Awaitable[str]],
        *,
        device: str,
        status: str,
        home: str,
        encoding: str,
        knobs: Knobs,
        timeout_s: float,
        request_timeout_s: float,
        rng: Rng,
    ) -> None:
        if not urls:
            raise UsageError("no gateway is given", remedy="give at least one, ws://HOST:PORT")
        # Normalise to the form that gateways advertise, so that no gateway is tried twice.
        addresses = [gateway_url(url) for url in urls]
        if not token:
            raise UsageError("the token is empty", remedy="`presence token NAME` creates one")
        static_token = None if callable(token) else token
        checked(Hello(token=static_token, device=device, status=status, home=home))
        self.urls = urls
        #: The session's state machine. Treat it as read-only.
        self.machine = SessionMachine(
            addresses,
            static_token,
            device=device,
            knobs=knobs,
            rng=rng,
            status=status,
            follows_intent=True,
            home=home,
        )
        self._timeout_s = timeout_s
        self._request_timeout_s = request_timeout_s
        self._host: MachineHost[SessionEvent, SessionEffect] = MachineHost(
            self.machine,
            carry_out=self._perform,
            deadline_reached=DeadlineReached(),
            on_broken=self._on_broken,
            name="client",
        )
        get_token = token if callable(token) else None
        self._connector = Connector(
            self._host.post, encoding=encoding, get_token=get_token, token=static_token
        )
        self._renewals = PermitRenewals(self._host.post)
        #: Keeps the older permit of a slow refresh from arriving after that of the next one.
        self._refreshing = asyncio.Lock()
        self._pending: dict[RequestId, asyncio.Future[Ok | Err]] = {}
        self._request_ids = map(RequestId, itertools.count(1))
        #: Futures, each with the condition that resolves it. Checked after every event.
        self._waiters: dict[asyncio.Future[None], Callable[[], bool]] = {}
        self._rooms = RoomUses(self.machine)
        self._groups = GroupUses(
            self, self._post, lambda holds, what: self._until(holds, request_timeout_s, what)
        )
        self._watches: list[Watch] = []
        #: The open watches that have each user.
        self._watches_of: dict[str, list[Watch]] = {}
        #: Of (topic, owner) and of users.
        self._offers: Batches[tuple[str, int]] = Batches(SUBSCRIPTIONS_PER_CONNECTION_MAX)
        self._subs: Batches[str] = Batches(NAMES_PER_SUB_MAX, of_one_item=(UsageError,))
        self._room_subs: Batches[str] = Batches(NAMES_PER_SUB_MAX, of_one_item=(UsageError,))
        self._streams: weakref.WeakSet[EventStream[Event]] = weakref.WeakSet()
        self._intent_streams: weakref.WeakSet[EventStream[OwnIntent]] = weakref.WeakSet()
        self._error: Exception | None = None
        self._is_closing = False
        #: The codes and rooms of which the log has warned.
        self._warned: set[tuple[str, str]] = set()

    # --- lifecycle ------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Connect, and wait until the session is established.

        Raises:
            UsageError: The token was refused, or the client is already closed.
            LoggedOut: The token function raised it.
            Unavailable: No gateway accepted the client in time.
        """
        if self._is_closing:
            raise UsageError("the client was closed", remedy="create a new one with connect()")
        self._host.start()
        try:
            await self._until(
                lambda: self.connected, self._timeout_s, "a connection to a presence gateway"
            )
        except BaseException as error:
            failure = self._connector.failure
            await self.abandon()
            if isinstance(error, Unavailable) and (refusal := self.machine.token_refusal):
                raise _token_refused(", ".join(self.urls), refusal) from error
            if isinstance(error, Unavailable) and self._connector.awaits_token:
                what = failure if failure.startswith("no token") else "no token in time"
                raise Unavailable(what=what, where="the token function") from error
            if isinstance(error, Unavailable) and failure:
                raise Unavailable(what=failure, where=", ".join(self.urls)) from error
            raise
        return self

    async def close(self) -> None:
        """End the session and disconnect; other clients see this device leave immediately."""
        if not self._is_closing:
            self._is_closing = True
            self._post(Bye())
            await self._connector.settle()
        await self.abandon()

    async def abandon(self) -> None:
        """Disconnect silently, like a killed process; the device leaves after the grace period."""
        self._is_closing = True
        self._host.close()
        await self._connector.abandon()
        self._finish(None)

    async def drop(self) -> None:
        """Abort the connection, like a network failure. The client reconnects automatically."""
        await self._connector.drop()

    async def suspend(self) -> None:
        """Disconnect until `resume`, for a program that is about to stop running.

        Others see `away` in place of `online`, and a leave after the grace period. The client keeps
        its rooms, watches and activities, and sends nothing meanwhile.
        """
        self._host.post(AppMoved(to_background=True))
        await self._connector.settle()

    async def resume(self) -> None:
        """Begin to reconnect after `suspend`. The event `Connected` follows.

        Also call it when the network is back or the machine has slept. The client then dials at
        once, or checks its connection and is uncertain until the answer.
        """
        self._host.post(AppMoved(to_background=False))

    async def refresh(self) -> None:
        """Call the token and permit functions now, and wait until the gateway has their results.

        Call it when the user's profile or permissions have changed. If one function fails, the
        results of the others still apply, and the session goes on.

        Raises:
            UsageError: The gateway refused the new token or a new permit.
            Unavailable: The token function failed, or the gateway did not respond in time.
        """
        async with self._refreshing:
            sources = self._renewals.functions_of(self.machine.needed_offers)
            results = await asyncio.gather(
                self._request("refresh", RefreshAsked(next(self._request_ids))),
                # The newest permit of a source takes over the topics of its earlier ones.
                *(self._show_permit(source, []) for source in sources),
                return_exceptions=True,
            )
        for result in results:
            if isinstance(result, BaseException):
                raise result

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    # --- properties -----------------------------------------------------------------------------

    @property
    def connected(self) -> bool:
        """Whether the session is established. If not, the client is reconnecting or suspended."""
        return self.machine.inspect().phase is Phase.STANDING

    @property
    def user(self) -> str | None:
        """The user name that the gateway read from the token."""
        return self.machine.inspect().user

    @property
    def session(self) -> str | None:
        """The session id. It stays the same across reconnects within the grace period."""
        return self.machine.inspect().session

    @property
    def intent(self) -> OwnIntent | None:
        """What this user has chosen for all devices. None means unknown: it may be `invisible`."""
        return self.machine.intent

    def inspect(self) -> SessionView:
        """Return the state of the session, for debugging and metrics."""
        return self.machine.inspect()

    # --- operations -----------------------------------------------------------------------------

    async def join(
        self,
        room: str,
        meta: Mapping[str, object] | None = None,
        *,
        status: str | None = None,
        counts: bool | None = None,
        permit: PermitSource | None = None,
    ) -> Room:
        """Join and watch a room, and wait for all its members, or with `counts` only for its count.

        By default, `counts` is true only for a room of which nothing but the count is watched.

        `permit` opens the room if the token does not. A function, plain or async, is called again
        before its permit expires, and if a gateway refuses that permit after a reconnect. If such
        a later call fails, it is repeated until it returns a permit or raises `LoggedOut`.

        Raises:
            UsageError: The name or the meta is invalid, or the gateway refused the request.
            Unavailable: The gateway did not respond in time.
        """
        topic = topic_of(room)
        await self._offer(permit, [topic])
        was_joined = self.machine.meta(topic) is not None
        await self.ask(Set(topic=topic, meta=dict(meta or {}), status=status))
        members, counted = (self._rooms.loaded(topic, counts=kind) for kind in (False, True))
        counts = bool(counted and not members) if counts is None else counts
        before = counted if counts else members
        try:
            joined = await self._watched_room(topic, before.keys if before else None, counts=counts)
        except BaseException:
            # The caller sees the join fail, so the device must not stay visible in the room.
            if not was_joined:
                self._post(Unset(topic=topic))
            raise
        for one in self._rooms.of(topic):
            one.joins = one is joined or (one.joins and was_joined)
        # The client's own entry travels separately and may arrive just after the first snapshot. An
        # invisible user's entry never arrives, so the wait is short.
        with contextlib.suppress(Unavailable):
            await self._until(
                lambda: counts or self.user in self.machine.who(topic),
                _OWN_ENTRY_S,
                "the client's entry",
            )
        if before is None:
            joined.stream.clear()
        return joined

    async def observe(
        self,
        room: str,
        *,
        keys: tuple[str, str | None] | None = None,
        counts: bool = False,
        permit: PermitSource | None = None,
    ) -> Room:
        """Watch a room without joining it, and wait for its member list.

        ``keys=(start, end)`` limits the room to users with ``start <= name < end``. To change the
        range, call this again: users outside the new range leave with an empty reason.
        With `counts`, it loads no members, only the whole room's `count` and its events; a later
        `join` keeps it so. `permit` is as for `join`.

        Raises:
            UsageError: `counts` is given with `keys`.
        """
        topic = topic_of(room)
        if counts and keys:
            raise UsageError(
                f"{topic}: counts are of the whole room, and keys name a part",
                remedy="make one call for each",
            )
        key_range = keys and KeyRange(start=keys[0], end=keys[1])
        checked(Sub(topics=[topic], keys=key_range))
        await self._offer(permit, [topic])
        return await self._watched_room(topic, key_range, counts=counts)

    async def group(
        self,
        name: str,
        *,
        window: tuple[int, int] | None = None,
        permit: PermitSource | None = None,
    ) -> Group:
        """Watch a group, and wait for its counts.

        ``window=(start, size)`` adds that part of its members, who are listed online first. Each
        call returns a `Group` of its own. `permit` is as for `join`.

        Raises:
            UsageError: The name or the window is invalid, or the group is forbidden.
            Unavailable: The group did not load in time.
        """
        name = group_of(name)
        try:
            wanted = None if window is None else Window(*window)
        except TypeError:
            raise UsageError(f"window = {window!r:.40}: give (start, size)") from None
        await self._offer(permit, [GROUP + name])
        return await self._groups.open(name, wanted)

    async def watch(self, users: Iterable[str], *, permit: PermitSource | None = None) -> Watch:
        """Watch users, independent of rooms, and wait for the status of each.

        A forbidden user is left out, and the watch gets an `unknown` status for her with the reason
        ``forbidden``. `permit` is as for `join`.

        Raises:
            UsageError: A name or the permit is invalid, or all of the users are forbidden.
        """
        watch = Watch(self)
        self._watches.append(watch)
        try:
            refusals = await self._add_users(watch, users, permit)
        except BaseException:
            self._watches.remove(watch)
            raise
        watch.stream.clear()
        self._leave_out(watch, refusals)
        return watch

    async def set_status(self, status: str) -> None:
        """Set this device's status in all rooms: ``online``, ``away`` or ``dnd``."""
        await self.ask(Set(status=status))

    async def set_activity(self, name: str, data: Mapping[str, object] | None) -> None:
        """Show what this device is doing, until its session ends. None clears the activity.

        A gateway takes 5 changes in 20 s. A further call waits for its turn, and only the latest
        data of each name is sent then.

        Raises:
            UsageError: The name or the data exceeds a limit, or the device has 4 other activities.
        """
        await self.ask(Activity(name=name, data=dict(data) if isinstance(data, Mapping) else data))

    async def set_intent(
        self,
        status: str | UnsetType = UNSET,
        *,
        text: str | UnsetType | None = UNSET,
        emoji: str | UnsetType | None = UNSET,
        until: int | dt.datetime | UnsetType | None = UNSET,
    ) -> None:
        """Set the user's status for all devices. The intent persists while no device is connected.

        This replaces the whole intent, and without arguments clears it. But a text without a status
        leaves her `invisible`, and `until` then ends only the text. It returns once the intent is
        saved. After `Unavailable` it may be in force, so repeat the call.

        Args:
            status: ``away``, ``dnd``, ``invisible``, or ``online`` for none.
            text: A short text to display with the status.
            emoji: An emoji to display with the status.
            until: When the intent expires: a timezone-aware datetime, or Unix time in milliseconds.
        """
        if isinstance(until, dt.datetime):
            if until.tzinfo is None:
                raise UsageError(
                    f"until = {until}: has no time zone",
                    remedy="use datetime.now(datetime.UTC) + timedelta(...)",
                )
            until = int(until.timestamp() * 1000)
        await self.ask(intent_of(status, text, emoji, until))

    async def update_intent(self, *, text: str | None = None, emoji: str | None = None) -> None:
        """Change the text or emoji of the user's intent, and keep its status and expiry.

        None keeps a field, and "" clears it. The call waits until the gateway knows the intent. If
        another device sets an intent at the same time, that intent wins.
        """
        await self.ask(Amend(text=text, emoji=emoji))

    def intents(self) -> EventStream[OwnIntent]:
        """Return a new stream of this user's intent: as soon as it is known, and on each change."""
        stream: EventStream[OwnIntent] = EventStream("own intent")
        if self.intent is not None:
            stream.put(self.intent)
        if self._host.stopped or self._error is not None:
            stream.close(self._error)
        self._intent_streams.add(stream)
        return stream

    def events(self) -> EventStream[Event]:
        """Return a new stream of all future events of this client."""
        stream: EventStream[Event] = EventStream("all events")
        if self._host.stopped:
            stream.close(self._error)
        self._streams.add(stream)
        return stream

    # --- requests -------------------------------------------------------------------------------

    async def ask(self, message: ClientMessage, *, throttle_ms: int = 0) -> Ok:
        """Send a request and return the response. All but a `Speak` are resent after a reconnect.

        Raises:
            UsageError: The request is forbidden or invalid, and had no effect.
            Unavailable: No response arrived in time. The request may or may not take effect.
            SessionLost: The session has ended.
        """
        message = checked(message)
        if isinstance(message, Speak):
            self._connector.check_size(message)
        what = _CALLS.get(type(message)) or type(message).__name__.lower()
        return await self._request(what, AppAsked(next(self._request_ids), message, throttle_ms))

    async def _offer(
        self, source: PermitSource | None, topics: list[str], owner: int = NO_OWNER
    ) -> None:
        """Show a permit for these topics, and keep it valid while any of them is in use."""
        if source is not None:
            uses = [(topic, owner) for topic in topics]
            await self._offers.run(partial(self._show_permit, source), uses, key=source)

    async def _show_permit(self, source: PermitSource, uses: list[tuple[str, int]]) -> None:
        # Number the offer before the fetch: the one that begins last covers the earlier topics.
        request = next(self._request_ids)
        text = await text_of(source)
        self._connector.check_size(ShowPermit(permit=text))
        topics, owners = [topic for topic, _ in uses], [owner for _, owner in uses]
        number = self._renewals.add(request, source, keep=self.machine.permit_offers)
        offer = PermitOffered(
            request, topics, text, expiry_of(text), callable(source), number, owners
        )
        await self._request("permit", offer)

    async def _request(self, what: str, event: AppAsked | RefreshAsked | PermitOffered) -> Ok:
        answer = await self._answer(what, event)
        if isinstance(answer, Err):
            raise self._refusal(answer, what)
        return answer

    async def _answer(self, what: str, event: AppAsked | RefreshAsked | PermitOffered) -> Ok | Err:
        if self._host.stopped:
            raise self._error or UsageError(
                "the client is closed", remedy="use it within `async with connect(...)`"
            )
        future: asyncio.Future[Ok | Err] = asyncio.get_running_loop().create_future()
        self._pending[event.request] = future
        try:
            self._host.post(event)
            async with asyncio.timeout(self._request_timeout_s):
                return await future
        except TimeoutError as error:
            raise Unavailable(
                what=f"{what} got no response within {self._request_timeout_s:g} s",
                where=self.machine.inspect().url,
            ) from error
        finally:
            self._pending.pop(event.request, None)

    async def watch_more(
        self, watch: Watch, users: Iterable[str], permit: PermitSource | None = None
    ) -> None:
        """Add users to `watch`, and wait for the status of each."""
        self._leave_out(watch, await self._add_users(watch, users, permit))

    async def _add_users(
        self, watch: Watch, users: Iterable[str], permit: PermitSource | None
    ) -> dict[str, Err]:
        """Subscribe to users, and return the refusal of each new one that is forbidden."""
        names = _names_of(users)
        await self._offer(permit, [USER + name for name in names], id(watch))
        fresh = [name for name in dict.fromkeys(names) if not watch.has(name)]
        # Add them before subscribing. Otherwise another watch that closes in the meantime would
        # unsubscribe from them.
        watch.include(fresh)
        for name in fresh:
            self._watches_of.setdefault(name, []).append(watch)
        refusals: dict[str, Err] = {}
        try:
            for part in in_parts(names):
                refusals |= await self._subscribe_allowed(part)
            allowed = [name for name in names if name not in refusals]
            if refusals and not allowed:
                raise self._refusal(refusals[names[0]], "sub")  # noqa: TRY301  # undone below
            await self._until(
                lambda: all(map(self.machine.status, filter(watch.has, allowed))),
                self._request_timeout_s,
                "the status of every watched user",
            )
        except BaseException:
            watch.exclude(fresh)
            self._post(*self._release(watch, fresh))
            raise
        return {name: refusals[name] for name in fresh if name in refusals and watch.has(name)}

    async def _subscribe_allowed(self, users: list[str]) -> dict[str, Err]:
        """One user fails a whole `sub`. Repeat it without each such user, and return them."""
        refusals: dict[str, Err] = {}
        while wanted := [one for one in users if one not in refusals]:
            try:
                await self._subs.run(self._subscribe, wanted)
                break
            except _UserRefused as refused:
                refusals[refused.user] = refused.answer
        return refusals

    def _leave_out(self, watch: Watch, refusals: dict[str, Err]) -> None:
        for user, error in refusals.items():
            for stream in list(self._streams):
                stream.put(
                    Refused(USER + user, error.code.value, error.message, Action.WATCH.value)
                )
            self._warn(USER + user, error.code.value, error.message)
            self._drop_user(watch, user, error.code.value)

    def _drop_user(self, watch: Watch, user: str, reason: str) -> None:
        """Take a user out of a watch, since the gateway does not show her."""
        watch.exclude([user])
        self._release(watch, [user])
        watch.stream.put(Status(user=user, status=UserStatus.UNKNOWN, reason=reason))

    async def _subscribe(self, users: list[str]) -> None:
        if wanted := [user for user in users if user in self._watches_of]:
            asked = AppAsked(next(self._request_ids), checked(Sub(users=wanted)))
            answer = await self._answer("sub", asked)
            if isinstance(answer, Err):
                user = (answer.topic or "").removeprefix(USER)
                raise _UserRefused(user, answer) if user in wanted else self._refusal(answer, "sub")

    async def watch_fewer(self, watch: Watch, users: Iterable[str]) -> None:
        """Remove users from `watch`, and drop unshared subscriptions."""
        names = [name for name in _names_of(users) if watch.has(name)]
        watch.exclude(names)
        self._wake_waiters()
        await self._ask_together(self._release(watch, names))

    async def unlisten(self, topic: str) -> None:
        """Stop listening in a room, unless another `Room` of it listens."""
        if not any(room.listens for room in self._rooms.of(topic)):
            await self.ask(Unlisten(topic=topic))

    async def forget(self, held: Room | Watch, *, leaves: bool = False) -> None:
        """Close the stream of a room or watch, and drop what nothing else needs.

        With `leaves`, the device leaves the room even if another `Room` has joined it.
        """
        held.stream.close()
        messages: list[ClientMessage] = []
        if isinstance(held, Room):
            messages = self._rooms.remove(held)
            if leaves and held.meta is not None and Unset(topic=held.topic) not in messages:
                messages.append(Unset(topic=held.topic))
        elif held in self._watches:
            self._watches.remove(held)
            messages.extend(self._release(held, held.users))
        await self._ask_together(messages)

    async def _ask_together(self, messages: Sequence[ClientMessage]) -> None:
        # Post all messages without yielding. Otherwise a late `Unsub` could cancel a subscription
        # that another task made in between.
        self._post(*messages[:-1])
        if messages:
            await self.ask(messages[-1])

    def _release(self, watch: Watch, users: list[str]) -> list[Unsub]:
        """Record that a watch is done with users. Return an `Unsub` for those in no other watch."""
        self._host.post(PermitsReleased(id(watch), [USER + user for user in users]))
        for user in users:
            if others := [one for one in self._watches_of.pop(user, ()) if one is not watch]:
                self._watches_of[user] = others
        unwatched = [user for user in users if user not in self._watches_of]
        return [Unsub(users=part) for part in in_parts(unwatched)]

    def _post(self, *messages: ClientMessage) -> None:
        for message in messages:
            self._host.post(AppAsked(request=RequestId(0), message=message))

    async def _watched_room(self, topic: str, keys: KeyRange | None, *, counts: bool) -> Room:
        rooms = self._rooms
        room = rooms.loaded(topic, counts=counts)
        if room is None:
            rooms.add(room := Room(self, topic, counts=counts))
        elif room.keys == keys:
            return room
        room.keys = keys
        try:
            if not (rooms.is_current(topic) and any(one.is_open for one in rooms.of(topic))):
                await self._room_subs.run(self._subscribe_rooms, [topic], key=(counts, keys))
            await self._until(
                lambda: rooms.has_state(room),
                self._request_timeout_s,
                f"the {'count' if counts else 'snapshot'} of {topic}",
            )
        except BaseException:
            if not room.is_open:
                self._post(*rooms.remove(room))
            raise
        first = rooms.loaded(topic, counts=counts)
        if first is None:
            room.stream.clear()
            room.is_open, room.told = True, room.count
        elif first is not room:
            # Another call has returned meanwhile.
            first.keys = keys
            self._post(*rooms.remove(room))
        return first or room

    async def _subscribe_rooms(self, topics: list[str]) -> None:
        await self._ask_together(self._rooms.subs(topics))

    def _refusal(self, error: Err, what: str) -> PresenceError:
        where = self.machine.inspect().url
        match error.code:
            case ErrorCode.RATE_LIMITED:
                return GatewayBusy(
                    what=f"{what}: {error.message}",
                    where=where,
                    retry_after_ms=error.retry_after_ms,
                )
            case ErrorCode.UNAVAILABLE:
                if isinstance(self._error, PresenceError):
                    return self._error
                return Unavailable(
                    what=f"{what}: {error.message}",
                    where=where,
                    retry_after_ms=error.retry_after_ms,
                )
            case ErrorCode.UNKNOWN_TYPE | ErrorCode.BAD_VERSION:
                return RemoteProtocolError(peer=where, code=error.code, reason=error.message)
            case _:
                return UsageError(f"{what}: {error.message}")

    async def _until(self, condition: Callable[[], bool], timeout_s: float, what: str) -> None:
        """Wait until `condition` returns true."""
        if condition():
            return
        if self._error is not None:
            raise self._error
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[future] = condition
        try:
            async with asyncio.timeout(timeout_s):
                await future
        except TimeoutError as error:
            raise Unavailable(
                what=f"timed out after {timeout_s:g} s waiting for {what}",
                where=", ".join(self.urls),
            ) from error
        finally:
            self._waiters.pop(future, None)

    # --- effects --------------------------------------------------------------------------------

    def _perform(self, effect: SessionEffect) -> None:
        match effect:
            case OpenConnection(url=url, via=via):
                self._connector.open(url, via)
            case CloseConnection(code=code, reason=reason, fallback=fallback):
                self._connector.close(code, reason, fallback=fallback)
            case Say(message=message):
                self._connector.send(message)
            case Resolve(request=request, answer=answer):
                future = self._pending.pop(request, None)
                if future is not None and not future.done():
                    future.set_result(answer)
            case FetchPermit(offer=offer):
                self._renewals.fetch(offer)
            case Tell(event=event):
                self._deliver(translate(event))
            case TellIntent(intent=intent):
                for stream in list(self._intent_streams):
                    stream.put(intent)
            case never:
                assert_never(never)

    def _deliver(self, event: Event) -> None:
        for stream in list(self._streams):
            stream.put(event)
        self._route(event)
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        for future, condition in list(self._waiters.items()):
            if not future.done() and condition():
                future.set_result(None)

    def _route(self, event: Event) -> None:
        """Pass an event to the rooms, groups or watches that it concerns."""
        match event:
            case Join() | Update() | Leave() | View() | Snapshot() | Count() | Message() | Typing():
                self._rooms.route(event)
            case GroupCounts() | Members():
                self._groups.route(event)
            case Refused():
                self._on_refused(event)
            case Lagging():
                pass  # It concerns the whole connection, so only `events()` reports it.
            case Status():
                for watch in self._watches_of.get(event.user, ()):
                    watch.stream.put(event)
            case Ended(code=code, reason=reason):
                self._on_ended(code, reason)
            case Connected() | Interrupted():
                pass
            case never:
                assert_never(never)

    def _on_refused(self, refused: Refused) -> None:
        rooms = [room for room in self._rooms.of(refused.topic) if room.is_open]
        if not any(map(_is_read, rooms or self._groups.of(refused.topic))):
            self._warn(refused.topic, refused.code, refused.message)
        self._groups.refuse(refused)
        for room in rooms:
            room.stream.put(refused)
            # A client that may no longer join a room, or talk in it, may still watch it.
            if not refused.retrying and refused.action not in (Action.JOIN, Action.SAY, LISTEN):
                room.joins = False
                room.stream.close()
                self._post(*self._rooms.remove(room))
        user = refused.topic.removeprefix(USER)
        if refused.topic.startswith(USER) and not refused.retrying:
            for watch in list(self._watches_of.get(user, ())):
                self._drop_user(watch, user, refused.code)

    def _warn(self, topic: str, code: str, message: str) -> None:
        """Log a refusal unless `events` has it, once for each code and room.

        All users count as one, since a list may have thousands.
        """
        cause = (code, USER if topic.startswith(USER) else topic)
        if not (self._streams or cause in self._warned or len(self._warned) >= _WARNINGS_MAX):
            self._warned.add(cause)
            _log.warning("RefusalUnhandled code=%s reason=%r", code, message)

    def _on_ended(self, code: int, reason: str) -> None:
        if self._is_closing:
            return
        view = self.machine.inspect()
        error: PresenceError
        if view.session is not None:
            error = SessionLost(session=view.session, reason=reason)
            held: list[Room | Group | Watch] = [*self._rooms, *self._groups, *self._watches]
            # A kick is the app's own act, and no mistake.
            is_meant = self._connector.logout or code == CloseCode.KICKED
            if not (is_meant or any(map(_is_read, held))):
                self._warn("", str(code), reason)
        elif code == _UNAUTHORIZED:
            error = self._connector.logout or _token_refused(view.url, reason)
        else:
            error = RemoteProtocolError(peer=view.url, code=str(code), reason=reason)
        self._finish(error)

    def _on_broken(self, error: Exception) -> None:
        self._connector.close(1011, "internal client error")
        self._finish(error)

    def _finish(self, error: Exception | None) -> None:
        """Close every stream, and fail every pending call."""
        self.machine.stop(SystemClock().now())
        self._renewals.cancel()
        self._error = self._error or error
        reason = self._error or UsageError("the client was closed during this call")
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_exception(reason)
        for answer in self._pending.values():
            if not answer.done():
                answer.set_exception(reason)
        for stream in list(self._streams):
            stream.close(self._error)
        for intents in list(self._intent_streams):
            intents.close(self._error)
        held: list[Room | Group | Watch] = [*self._rooms, *self._groups, *self._watches]
        for one in held:
            one.stream.close(self._error)


def _is_read(held: Room | Group | Watch) -> bool:
    """Return whether the application has ever asked a room, group or watch for an event."""
    return held.stream._was_read  # noqa: SLF001  # not for applications


def _names_of(users: Iterable[str]) -> list[str]:
    return [user_of(user) for user in ([users] if isinstance(users, str) else users)]


def _token_refused(where: str, reason: str) -> UsageError:
    return UsageError(
        f"{where} refused the token: {reason}",
        remedy="`presence token NAME` creates one that is signed with the gateway's key",
    )
