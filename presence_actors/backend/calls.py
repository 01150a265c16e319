"""Every call of a backend, as a coroutine over `Gateways`."""

import contextlib
import datetime as dt
import inspect
import math
import time
import warnings
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, ClassVar, Final, Literal, Self
from urllib.parse import quote

import msgspec
from msgspec import UNSET, UnsetType

from presence_actors.backend import webhooks
from presence_actors.backend.async_transport import AsyncTransport
from presence_actors.backend.changes import EventReader, follow
from presence_actors.backend.gateways import Access, Call, Gateways, RequestRefused, base_urls
from presence_actors.backend.groups import GroupCalls
from presence_actors.backend.results import (
    Absent,
    AsyncOccupiedRooms,
    AsyncOnlineUsers,
    AsyncTriggers,
    Erasure,
    HttpSession,
    OnlineCount,
    OnlinePage,
    Page,
    Privacy,
    RoomsPage,
    RoomState,
    TriggersPage,
)
from presence_actors.client.arguments import (
    checked,
    intent_of,
    is_given,
    string_of,
    topic_of,
    user_of,
)
from presence_actors.client.events import Event, Status
from presence_actors.core.attention import Attention, AttentionState
from presence_actors.core.grants import Scope
from presence_actors.core.ids import DEFAULT_NAMESPACE
from presence_actors.core.limits import BLOCKS_PER_COMMAND_MAX, QUERY_ROOMS_MAX, QUERY_TOPICS_MAX
from presence_actors.core.vocabulary import Activity, OwnIntent, Quality, Set, Speak, UserStatus
from presence_actors.errors import UsageError
from presence_actors.runtime.transports import Transport
from presence_actors.signing.keys import usual_reading
from presence_actors.signing.names import Exact, Name, Prefix, names_in, revoked_as
from presence_actors.signing.slips import slip_in, slip_in_token_key
from presence_actors.signing.tokens import KEY_REMEDY, NameList, checked_profile, mint, mint_permit
from presence_actors.signing.webhooks import webhook_keys
from presence_actors.wire.validation import FrameRefused, identifier

_Moment = int | str | dt.datetime | dt.timedelta

#: The names in one URL. A gateway takes 40 kB, but a proxy often only 8 kB.
_URL_NAMES_BYTES: Final = 7_000
#: The names in the URL of a stream, which cannot be split, and which also carries a cursor.
_STREAM_NAMES_BYTES: Final = 32_000
#: The names in one body, which may have 64 kB.
_BODY_NAMES_BYTES: Final = 60_000
#: For the routes at which a gateway waits for other processes in turn.
_PATIENT_S: Final = 7.0
#: An earlier time (1973) was meant in seconds. A revocation until then would have no effect.
_WALL_MS_MIN: Final = 10**11
_STATES: Final = {UserStatus.AWAY: AttentionState.IDLE, UserStatus.OFFLINE: AttentionState.OFFLINE}


class _Users(msgspec.Struct, frozen=True):
    users: list[Status]


class _Attentions(msgspec.Struct, frozen=True):
    users: list[Attention]


class _RoomPage(RoomState, frozen=True, kw_only=True):
    topic: str = ""
    next: str | None = None


class _Rooms(msgspec.Struct, frozen=True):
    rooms: list[_RoomPage]


class _Forgotten(Erasure, frozen=True, kw_only=True):
    at: int | None


class _Blocks(msgspec.Struct, frozen=True):
    hidden_from: list[str]


class _Cancelled(msgspec.Struct, frozen=True):
    ended: bool


class _Done(msgspec.Struct, frozen=True):
    """Any JSON object."""


class Signer:
    """The part of a backend that sends no request, and so is the same blocking and in asyncio.

    A backend can be pickled, and **the pickle contains its keys**.

    Args:
        urls: The HTTP or WebSocket URLs of one or more gateways, in order of preference.
        key: The secret or the private key in PEM that signs tokens. Leave it out in development
            mode.
        webhook_key: The content of the webhook key file, for `read_webhook`.
        namespace: The tenant of all tokens and calls.
        timeout_s: How long each request is tried, over all gateways.

    Raises:
        UsageError: A URL, the namespace or the timeout is invalid.
        ConfigError: A key is unusable.
    """

    _transport: ClassVar[type[Transport]]

    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        key: str | bytes | UnsetType = UNSET,
        webhook_key: str | bytes | None = None,
        namespace: str = DEFAULT_NAMESPACE,
        timeout_s: float = 10.0,
    ) -> None:
        has_key = is_given(key, "key", without="for development mode")
        access = Access(
            base_urls(urls),
            usual_reading(_bytes(key, "key")) if has_key else None,
            () if webhook_key is None else (*webhook_keys(_bytes(webhook_key, "webhook_key")),),
        )
        if not access.urls:
            raise UsageError("urls is empty", remedy="give the URL of at least one gateway")
        _check_timeout(timeout_s)
        self._gateways = Gateways(
            access, string_of(namespace, "namespace"), timeout_s, self._transport()
        )
        self.token("anybody")  # Reports a bad key or namespace here, and not at the first call.
        if slip := slip_in_token_key(access.key or b""):
            _warn(f"key {slip}, unless the service has the very same.")
        if slip := slip_in(_bytes(webhook_key or b"", "webhook_key")):
            _warn(f"webhook_key {slip}, unless the service has the very same.")

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.urls!r}, namespace={self.namespace!r})"

    @property
    def urls(self) -> list[str]:
        """The HTTP URLs of the gateways."""
        return list(self._gateways.access.urls)

    @property
    def namespace(self) -> str:
        """The tenant of all tokens and calls."""
        return self._gateways.namespace

    def token(  # noqa: PLR0913  # one for each claim
        self,
        user: str,
        *,
        join: NameList = UNSET,
        watch: NameList = UNSET,
        say: NameList = UNSET,
        users: NameList = UNSET,
        groups: NameList = UNSET,
        ttl_s: int = 3_600,
        token_id: str | UnsetType = UNSET,
        ephemeral: bool = False,
        profile: Mapping[str, object] | None = None,
        keep: NameList = UNSET,
        visible_in: NameList = UNSET,
    ) -> str:
        """Return a login token for a user's clients.

        It opens the rooms to `join`, `watch` or `say` something in, and the `users` and `groups` to
        watch. Each is a list of literal names and of `Prefix`es; None is an empty list. The
        `profile`, such as a name and an avatar, appears in the user's entries in rooms. In the
        rooms to `keep`, the user counts for triggers even while invisible. In those of
        `visible_in`, she is then an ordinary member. These two lists open and close no room, and
        take a name that ends in `*` only as `Exact`.
        """
        return mint(
            user_of(user),
            key=self._gateways.access.key,
            ttl_ms=_span_ms(ttl_s, "ttl_s"),
            namespace=self._gateways.namespace,
            join=join,
            watch=watch,
            say=say,
            users=users,
            groups=groups,
            token_id=_token_id(token_id),
            ephemeral=ephemeral,
            profile=profile,
            keep=keep,
            visible_in=visible_in,
        )

    def permit(  # noqa: PLR0913  # one for each claim
        self,
        user: str,
        *,
        join: NameList = UNSET,
        watch: NameList = UNSET,
        say: NameList = UNSET,
        users: NameList = UNSET,
        groups: NameList = UNSET,
        ttl_s: int = 3_600,
        token_id: str | UnsetType = UNSET,
        profile: Mapping[str, object] | None = None,
        keep: NameList = UNSET,
        visible_in: NameList = UNSET,
    ) -> str:
        """Return a permit that adds exactly these rooms, users and groups to a user's token.

        It takes no `Prefix`. In the rooms to `join`, the keys of `profile` override those of the
        token's profile. In those of them to `keep`, the user counts for triggers even while
        invisible. In those of `visible_in`, she is then an ordinary member.
        """
        key = self._gateways.access.key
        if key is None:
            raise UsageError("a permit needs a key", remedy=KEY_REMEDY)
        return mint_permit(
            user_of(user),
            key=key,
            ttl_ms=_span_ms(ttl_s, "ttl_s"),
            namespace=self._gateways.namespace,
            join=join,
            watch=watch,
            say=say,
            users=users,
            groups=groups,
            token_id=_token_id(token_id),
            profile=profile,
            keep=keep,
            visible_in=visible_in,
        )

    def read_webhook(
        self, headers: webhooks.Headers, body: bytes | str
    ) -> webhooks.StatusChange | webhooks.Gone | webhooks.Back | webhooks.OtherNamespace:
        """Return what a webhook request reports about this namespace; `type` says what it is.

        Raises:
            WebhookRefused: The request is forged, altered, or more than 5 minutes old.
        """
        event = self.read_any_webhook(headers, body)
        if event.namespace == self.namespace:
            return event
        _warn(
            f"read_webhook has skipped a webhook of the namespace {event.namespace!r}; to serve "
            "several, call read_any_webhook; see CHANGELOG.md#say-whose-webhooks-you-read"
        )
        return webhooks.OtherNamespace(event.namespace)

    def read_any_webhook(
        self, headers: webhooks.Headers, body: bytes | str
    ) -> webhooks.StatusChange | webhooks.Gone | webhooks.Back:
        """Do what `read_webhook` does, for a receiver that serves all namespaces."""
        keys = self._gateways.access.webhook_keys
        if not keys:
            raise UsageError("the backend has no key for webhooks", remedy="give webhook_key=")
        return webhooks.read(keys, headers, _bytes(body, "body"), time.time())


class AsyncBackend(Signer, GroupCalls):
    """An app server's access to a cluster, for asyncio. See `Signer` for the arguments.

    It works in any event loop, and opens a connection for each request. Within ``async with`` it
    keeps its connections, and shares them with the other backends of the loop. Each call may raise
    `RequestRefused`, or `Unavailable` if no gateway answers. A command may then still take effect.
    Any number of calls may be made at once: they wait for their turn.
    """

    _transport: ClassVar[type[Transport]] = AsyncTransport

    @classmethod
    def _over(cls, gateways: Gateways) -> Self:
        """Return the calls over these gateways, with whichever transport they have."""
        backend = cls.__new__(cls)
        backend._gateways = gateways  # noqa: SLF001  # its own class
        return backend

    async def __aenter__(self) -> Self:
        if isinstance(transport := self._gateways.transport, AsyncTransport):
            transport.start_pooling()
        return self

    async def __aexit__(self, *_: object) -> None:
        if isinstance(transport := self._gateways.transport, AsyncTransport):
            await transport.close()

    # Reads.

    async def statuses(self, users: Iterable[str]) -> dict[str, Status]:
        """Return the status of any number of users, in their order and by their given spelling."""
        names = _users(users)
        found: dict[str, Status] = {}
        for part in _parts(names.values(), QUERY_TOPICS_MAX, _URL_NAMES_BYTES):
            call = Call("GET", f"/v1/users?ids={_listed(part)}", (Scope.READ,))
            found |= {one.user: one for one in (await self._gateways.ask(call, _Users)).users}
        return {given: found[name] for given, name in names.items()}

    async def attention(
        self, users: Iterable[str], *, reveal: bool = False
    ) -> dict[str, Attention]:
        """Return whether any number of users are using a device, whatever status they have chosen.

        An invisible user is as if she had signed off, unless you `reveal` her.
        """
        names = _users(users)
        flag, scopes = ("&reveal=true", (Scope.INTENT,)) if _flag(reveal, "reveal") else ("", ())
        found: dict[str, Attention] = {}
        for part in _parts(names.values(), QUERY_TOPICS_MAX, _URL_NAMES_BYTES):
            call = Call("GET", f"/v1/attention?ids={_listed(part)}{flag}", (Scope.READ, *scopes))
            found |= {one.user: one for one in (await self._gateways.ask(call, _Attentions)).users}
        return {given: found[name] for given, name in names.items()}

    async def absent(self, users: Iterable[str], *, reveal: bool = False) -> Absent:
        """Return the users whose `attention` is not `active`, and who may need a push or a mail.

        In the result, `away` has those of whom that is certain, and `unknown` the others.
        """
        names = _names(users, "users")
        try:
            found = await self.attention(names, reveal=reveal)
        except RequestRefused as refusal:
            if reveal or refusal.status != HTTPStatus.NOT_FOUND:
                raise
            # Gateways of release 0.5.0 have only statuses.
            statuses = (await self.statuses(names)).items()
            return Absent({user: _state_by(status) for user, status in statuses})
        return Absent({user: one.state for user, one in found.items()})

    async def absent_in(self, group: str, *, reveal: bool = False) -> Absent:
        """Return `absent` of all members of a group."""
        _flag(reveal, "reveal")
        return await self.absent([*await self.group_members(group)], reveal=reveal)

    def online(self) -> AsyncOnlineUsers:
        """Return the statuses of all users that have a session, except invisible ones.

        A user that stays for the whole iteration appears exactly once, in no particular order.
        Afterwards, `complete` of the result says whether users may be missing.
        """
        return AsyncOnlineUsers(partial(self._pages, "/v1/online", OnlinePage))

    def rooms(self, *, prefix: str = "") -> AsyncOccupiedRooms:
        """Return the rooms that have a visible user and whose names begin with `prefix`.

        A room that stays occupied for the whole iteration appears exactly once, in no particular
        order. Afterwards, `complete` of the result says whether rooms or users may be missing.
        """
        chosen = f"prefix={_quoted(string_of(prefix, 'prefix'))}"
        return AsyncOccupiedRooms(partial(self._pages, "/v1/rooms", RoomsPage, chosen))

    async def _pages[T](
        self, route: str, kind: type[Page[T]], *query: str, scope: Scope = Scope.LIST
    ) -> AsyncGenerator[Page[T]]:
        """Yield the pages of a list."""
        parameters = query
        while True:
            path = f"{route}?{'&'.join(parameters)}" if parameters else route
            call = Call("GET", path, (scope,), silence_s=_PATIENT_S)
            page = await self._gateways.ask(call, kind)
            yield page
            if page.next is None:
                return
            parameters = (*query, f"page={_quoted(page.next)}")

    async def count_online(self) -> OnlineCount:
        """Return the number of users that `online` would list."""
        call = Call("GET", "/v1/online/count", (Scope.LIST,), silence_s=self._gateways.timeout_s)
        return await self._gateways.ask(call, OnlineCount)

    async def room(self, room: str) -> RoomState:
        """Return all entries of a room. The quality is that of its worst page."""
        return await self._whole_room(topic_of(room), [])

    async def read_rooms(self, names: Iterable[str]) -> dict[str, RoomState]:
        """Return `room` of any number of rooms, in their order and by their given spelling.

        One request reads hundreds of rooms. Only a large room needs further ones.
        """
        topics = {name: topic_of(name) for name in _names(names, "names")}
        found: dict[str, RoomState] = {}
        for part in _parts(dict.fromkeys(topics.values()), QUERY_ROOMS_MAX, _URL_NAMES_BYTES):
            call = Call("GET", f"/v1/topics?names={_listed(part)}", (Scope.READ,))
            for first in (await self._gateways.ask(call, _Rooms)).rooms:
                found[first.topic] = await self._whole_room(first.topic, [first])
        return {name: found[topic] for name, topic in topics.items()}

    async def _whole_room(self, topic: str, pages: list[_RoomPage]) -> RoomState:
        """Read the pages that follow these, and join them all."""
        path = f"/v1/topics/{_quoted(topic)}"
        while not pages or pages[-1].next:
            call = Call("GET", f"{path}?page={pages[-1].next}" if pages else path, (Scope.READ,))
            pages.append(await self._gateways.ask(call, _RoomPage))
        return RoomState(
            entries=[entry for page in pages for entry in page.entries],
            quality=max((page.quality for page in pages), key=list(Quality).index),
            silent=sorted({name for page in pages for name in page.silent}),
            as_of=min((page.as_of for page in pages if page.as_of), default=None),
            unreachable=[ref for page in pages for ref in page.unreachable],
        )

    def changes(
        self, *, rooms: Iterable[str] = (), users: Iterable[str] = ()
    ) -> AsyncGenerator[Event]:
        """Yield the present state of rooms and users, and then their changes, as a client's events.

        The reader does not appear online. After an `Interrupted` the stream resumes at any gateway
        with the net changes, for as long as it takes. After 2 s without a gateway, it reports its
        rooms as `partial` and its statuses as uncertain.

        It follows up to 2,000 names of 32 kB in all. They go into one URL, which a proxy must
        allow.
        """
        topics = [topic_of(room) for room in _names(rooms, "rooms")]
        names = list(_users(users).values())
        lists = (("topics", topics), ("users", names))
        query = "&".join(f"{key}={_listed(values)}" for key, values in lists if values)
        if not query:
            raise UsageError("there is nothing to follow", remedy="give rooms or users")
        if len(query) > _STREAM_NAMES_BYTES:
            raise UsageError(
                f"the names need {len(query)} bytes, and a stream takes {_STREAM_NAMES_BYTES}",
                remedy="divide them among several streams",
            )
        return follow(self._gateways, f"/v1/events?{query}", EventReader(topics, names))

    async def explain(self, user: str, *, watcher: str | UnsetType = UNSET) -> dict[str, Any]:
        """Return why a user has a status, as JSON for operators. It reveals invisible users."""
        path = f"/v1/explain?user={_quoted(user_of(user))}"
        if is_given(watcher, "watcher", without="to apply no blocks"):
            path += f"&watcher={_quoted(user_of(watcher))}"
        call = Call("GET", path, (Scope.EXPLAIN,), silence_s=_PATIENT_S)
        return await self._gateways.ask(call, dict[str, Any])

    async def intent(self, user: str) -> OwnIntent:
        """Return what a user has chosen, also if that is `invisible`."""
        call = Call("GET", f"{_path(user)}/intent", (Scope.INTENT,))
        return await self._gateways.ask(call, OwnIntent)

    # Commands.

    async def set_intent(
        self,
        user: str,
        status: str | UnsetType = UNSET,
        *,
        text: str | UnsetType | None = UNSET,
        emoji: str | UnsetType | None = UNSET,
        until: _Moment | UnsetType | None = UNSET,
    ) -> None:
        """Replace a user's intent on all devices: `away`, `dnd`, `invisible`, or `online` for none.

        With no argument but the user, clear it. A text without a status leaves her `invisible`, and
        `until` then ends only the text. That is a time with a zone or its ISO text, milliseconds
        since 1970, or a span from now.
        """
        end = until if until is None or until is UNSET else _wall_ms(until)
        intent = intent_of(status, text, emoji, end)
        body = {"status": intent.status or "", **intent.changes, "until": intent.until}
        # Gateways take an empty body as a clearing, and an empty status beside a text as none.
        is_empty = not any(body.values())
        if intent.keeps_hiding and is_empty:
            body["until"] = int(time.time() * 1_000)
        elif intent.status == "" and not is_empty:
            body["status"] = "online"
        await self._command("PUT", f"{_path(user)}/intent", Scope.INTENT, body)

    async def update_intent(
        self, user: str, *, text: str | None = None, emoji: str | None = None
    ) -> None:
        """Change the text or the emoji of a user's intent, and keep its status and its expiry."""
        body = {name: new for name, new in (("text", text), ("emoji", emoji)) if new is not None}
        await self._command("PATCH", f"{_path(user)}/intent", Scope.INTENT, body)

    async def update_intents(
        self, users: Iterable[str], *, status: str, until: _Moment | UnsetType = UNSET
    ) -> None:
        """Give any number of users the status `away` or `dnd`, or with `online` none.

        Invisible users stay as they are, and all keep their texts. `until` is as for `set_intent`,
        and ends only the status. After an error, some users may have the status: repeat the call.
        """
        if string_of(status, "status") not in ("online", "away", "dnd"):
            raise UsageError(f"status = {status!r:.40}: give away, dnd, or online for none")
        body: dict[str, object] = {"status": status}
        if is_given(until, "until", without="for a status without an end"):
            body["until"] = _wall_ms(until)
        for part in _parts(_users(users).values(), QUERY_TOPICS_MAX):
            await self._command("PATCH", "/v1/intents", Scope.INTENT, {**body, "users": part})

    async def set_activity(
        self,
        user: str,
        name: str,
        data: Mapping[str, object],
        *,
        until: _Moment,
        offline: bool = False,
    ) -> None:
        """Show what a user is doing, without changing the status or the intent.

        `until` is as for `set_intent`, and at most 30 days ahead. The activity shows only while the
        user is shown as present, or with `offline` always.
        """
        if not isinstance(data, Mapping):
            raise UsageError("data is no dictionary", remedy="give one, or call clear_activity")
        checked(Activity(name=name, data=dict(data)))
        body = {"data": dict(data), "until": _wall_ms(until), "offline": offline}
        await self._command("PUT", f"{_path(user)}/activities/{_quoted(name)}", Scope.INTENT, body)

    async def clear_activity(self, user: str, name: str) -> None:
        """End an activity of `set_activity` at once."""
        checked(Activity(name=name))
        await self._command("DELETE", f"{_path(user)}/activities/{_quoted(name)}", Scope.INTENT)

    async def send(
        self, room: str, event: str, payload: object = None, *, timeout_s: float | None = None
    ) -> None:
        """Send a message without a user to a room's listeners, at most once.

        If the answer is lost, this raises `Unavailable`, and the message may have arrived.
        `timeout_s` replaces the backend's timeout, and includes the wait behind other messages.
        """
        if timeout_s is not None:
            _check_timeout(timeout_s)
        topic = topic_of(room)
        checked(Speak(topic=topic, event=event, payload=payload))
        body = {"messages": [{"topic": topic, "event": event, "payload": payload}]}
        # The route has no scope. This one opens all rooms, also those of a closed cluster.
        call = Call("POST", "/realtime/v1/api/broadcast", (Scope.READ,), body, is_repeatable=False)
        await self._gateways.ask(call._replace(timeout_s=timeout_s), _Done)

    async def publish(
        self,
        user: str,
        session: str,
        *,
        rooms: Mapping[str, Mapping[str, object]] | UnsetType = UNSET,
        status: str = "online",
        device: str = "web",
        lease_s: float | UnsetType = UNSET,
        profile: Mapping[str, object] | None = None,
    ) -> HttpSession:
        """Keep a device without a socket online, in exactly these rooms and with these metas.

        `session` names the device among the user's. Repeat the call before the lease ends.
        """
        if not is_given(rooms, "rooms", without="to leave all rooms"):
            rooms = {}
        if not isinstance(rooms, Mapping):
            raise UsageError("rooms is no dictionary", remedy="give {room: meta}")
        metas = {room: dict(meta) for room, meta in rooms.items()}
        for room, meta in metas.items():
            checked(Set(topic=room, meta=meta))
        has_lease = is_given(lease_s, "lease_s", without="for three heartbeats")
        lease = f"{_span_ms(lease_s, 'lease_s')}ms" if has_lease else None
        body: dict[str, object] = {
            "rooms": metas,
            "status": status,
            "device": device,
            "lease": lease,
        }
        if profile:
            body["profile"] = checked_profile(profile)
        call = Call("PUT", _session_path(user, session), (Scope.PUBLISH,), body)
        return await self._gateways.ask(call, HttpSession)

    async def withdraw(self, user: str, session: str) -> None:
        """End a session of `publish` at once."""
        await self._command("DELETE", _session_path(user, session), Scope.PUBLISH)

    async def kick(
        self, user: str, *, reason: str = "", revoke: bool = False, ref: str | UnsetType = UNSET
    ) -> None:
        """End all sessions of a user, or the one that has the entry `ref`.

        With `revoke`, also refuse the user's tokens up to the end of this second.
        """
        path = f"{_path(user)}/sessions"
        if is_given(ref, "ref", without="to end all sessions"):
            path += f"/{_segment(ref, 'ref')}"
        path += f"?reason={_quoted(string_of(reason, 'reason'))}"
        call = Call("DELETE", path, (Scope.KICK,))
        if revoke:
            scopes = (Scope.KICK, Scope.REVOKE)
            call = Call("DELETE", f"{path}&revoke=true", scopes, issued_before=int(time.time()))
        await self._gateways.ask(call, _Done)

    async def block(self, user: str, *watchers: str) -> None:
        """Hide a user from watchers. To them the user has signed off."""
        await self._change_blocks(user, "add", watchers)

    async def unblock(self, user: str, *watchers: str) -> None:
        """Show a user to these watchers again."""
        await self._change_blocks(user, "remove", watchers)

    async def blocked(self, user: str) -> list[str]:
        """Return the watchers from which a user is hidden."""
        call = Call("GET", f"{_path(user)}/hidden-from", (Scope.PRIVACY,))
        return (await self._gateways.ask(call, _Blocks)).hidden_from

    async def privacy(self, user: str) -> Privacy:
        """Return what `set_privacy` has set."""
        call = Call("GET", f"{_path(user)}/privacy", (Scope.PRIVACY,))
        return await self._gateways.ask(call, Privacy)

    async def set_privacy(self, user: str, *, last_seen: Literal["everybody", "nobody"]) -> None:
        """Set the audience of a user's last-seen time."""
        body = {"last_seen": last_seen}
        await self._command("PUT", f"{_path(user)}/privacy", Scope.PRIVACY, body)

    async def revoke(
        self,
        user: str,
        *,
        room: Name | UnsetType = UNSET,
        users: Iterable[Name] | UnsetType = UNSET,
        group: Name | UnsetType = UNSET,
    ) -> None:
        """Refuse a user's tokens and permits up to the end of this second.

        With `room`, `users` or `group`, they stay valid for everything else. An empty list revokes
        nothing. Give a name that ends in `*` as `Exact`, which also revokes those that begin so.
        """
        body = {"user": user_of(user), "issued_before": int(time.time())}
        limits: list[dict[str, object]] = [{}] if room is users is group is UNSET else []
        for what, given in (("room", room), ("group", group)):
            if is_given(given, what, without="to revoke all her tokens"):
                limits += [{what: revoked_as(name, what)} for name in names_in([given], what)]
        if is_given(users, "users", without="to revoke all her tokens"):
            watched = _users([revoked_as(name, "users") for name in names_in(users, "users")])
            limits += [{"users": part} for part in _parts(watched.values())]
        for limit in limits:
            await self._command("POST", "/v1/revocations", Scope.REVOKE, {**body, **limit})

    async def revoke_token(self, token_id: str, *, until: _Moment) -> None:
        """Refuse the token or permit with this `token_id`, which expires by `until`."""
        body = {"jti": token_id, "exp": -(-_wall_ms(until) // 1_000)}
        await self._command("POST", "/v1/revocations", Scope.REVOKE, body)

    async def revoke_all(self) -> None:
        """Refuse all tokens and permits of the namespace up to the end of this second."""
        body = {"issued_before": int(time.time())}
        await self._gateways.transport.sleep(1)  # Otherwise it would cover our next tokens too.
        await self._command("POST", "/v1/revocations", Scope.REVOKE, body)

    async def forget(self, user: str) -> Erasure:
        """End a user's sessions, revoke the tokens, and erase all records. Repeat until `done`."""
        call = Call("DELETE", _path(user), (Scope.FORGET,), silence_s=_PATIENT_S)
        return await self._gateways.ask(call._replace(issued_before=int(time.time())), Erasure)

    async def forgotten(self, user: str) -> Erasure | None:
        """Return how far the erasure of a user has come, or None if none was ordered."""
        call = Call("GET", f"{_path(user)}/forgotten", (Scope.FORGET,))
        found = await self._gateways.ask(call, _Forgotten)
        return None if found.at is None else Erasure(done=found.done, awaited=found.awaited)

    # Triggers.

    async def when_gone(
        self,
        id: str,  # noqa: A002  # its name
        *,
        user: str | UnsetType = UNSET,
        room: str | UnsetType = UNSET,
        after_s: float = 15,
    ) -> None:
        """Ask for one webhook, `Gone`, once a user has certainly been gone for `after_s`.

        With both names it waits until the user has left the room, with only `user` until the user
        is offline, and with only `room` until the room is empty. It returns once the trigger is
        saved, and a repeat does not restart the count. Never use an id twice: then a late or
        repeated webhook cannot hit a newer grant.
        """
        path, body = _trigger_path(id), _awaited(user, room)
        body["after"] = f"{_span_ms(after_s, 'after_s')}ms"
        await self._command("PUT", path, Scope.TRIGGER, body)

    async def cancel_when_gone(
        self,
        id: str,  # noqa: A002  # its name
        *,
        user: str | UnsetType = UNSET,
        room: str | UnsetType = UNSET,
    ) -> bool:
        """End the trigger that has this id, user and room. Its webhook may be under way.

        Return whether one was armed. If not, it has fired, was cancelled before, or has other
        names.
        """
        return await self._cancel(_trigger_path(id), _awaited(user, room))

    async def when_back(
        self,
        id: str,  # noqa: A002  # its name
        *,
        user: str | UnsetType = UNSET,
        room: str | UnsetType = UNSET,
    ) -> None:
        """Ask for one webhook, `Back`, as soon as a user is there, which may be at once.

        With both names it waits until the user is in the room, with only `user` until the user is
        using a device, and with only `room` until anybody is in it. An invisible user is not there.
        """
        await self._command("PUT", f"{_trigger_path(id)}/back", Scope.TRIGGER, _awaited(user, room))

    async def cancel_when_back(
        self,
        id: str,  # noqa: A002  # its name
        *,
        user: str | UnsetType = UNSET,
        room: str | UnsetType = UNSET,
    ) -> bool:
        """Do what `cancel_when_gone` does, for a trigger of `when_back`."""
        return await self._cancel(f"{_trigger_path(id)}/back", _awaited(user, room))

    async def _cancel(self, path: str, names: Mapping[str, str]) -> bool:
        call = Call("DELETE", f"{path}?{'&'.join(_query(names))}", (Scope.TRIGGER,))
        return (await self._gateways.ask(call, _Cancelled)).ended

    def triggers(
        self,
        *,
        user: str | UnsetType = UNSET,
        room: str | UnsetType = UNSET,
        id: str | UnsetType = UNSET,  # noqa: A002  # its name
    ) -> AsyncTriggers:
        """Return the armed triggers that match all given names, and what each waits for.

        They come in no particular order. Afterwards, `complete` of the result says whether some
        may be missing.
        """
        chosen = _query(_trigger_names(user=user, room=room, id=id))
        pages = partial(self._pages, "/v1/triggers", TriggersPage, *chosen, scope=Scope.TRIGGER)
        return AsyncTriggers(pages)

    async def _change_blocks(self, user: str, change: str, watchers: Iterable[str]) -> None:
        path = f"{_path(user)}/hidden-from"
        for part in _parts(_users(watchers).values()):
            await self._command("PATCH", path, Scope.PRIVACY, {change: part})

    async def _command(self, method: str, path: str, scope: Scope, body: object = None) -> None:
        await self._gateways.ask(Call(method, path, (scope,), body), _Done)


def _bytes(value: object, what: str) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, str):
        return value.encode(errors="surrogatepass")
    raise UsageError(f"{what} is a {type(value).__name__}", remedy="give its bytes or its text")


def _flag(value: object, what: str) -> bool:
    if not isinstance(value, bool):
        raise UsageError(f"{what} = {value!r:.40}: give True or False")
    return value


def _state_by(status: Status) -> AttentionState:
    known = _STATES.get(status.status, AttentionState.ACTIVE)
    return known if status.certain else AttentionState.UNKNOWN


def _check_timeout(timeout_s: float) -> None:
    if not hasattr(timeout_s, "__round__") or not timeout_s > 0:
        raise UsageError(f"timeout_s = {timeout_s!r:.40}: must be a number greater than 0")


def _span_ms(seconds: Any, what: str) -> int:  # noqa: ANN401  # any kind of number
    if not hasattr(seconds, "__round__") or not 0 < seconds < math.inf:
        raise UsageError(f"{what} = {seconds!r:.40}: give a number of seconds, such as 15")
    return int(round(seconds * 1_000))  # noqa: RUF046  # not all numbers round to an int


def _token_id(token_id: str | UnsetType) -> str | None:
    return token_id if is_given(token_id, "token_id", without="for a token without an id") else None


def _names(names: Iterable[str], what: str) -> list[str]:
    listed = names_in(names, what)
    if any(isinstance(name, Prefix | Exact) for name in listed):
        raise UsageError(f"{what} takes only plain names", remedy="list each as a string")
    return [string_of(name, what) for name in listed]


def _users(users: Iterable[str]) -> dict[str, str]:
    """Return {user as given: as gateways spell it}."""
    return {user: user_of(user) for user in _names(users, "users")}


def _quoted(name: str) -> str:
    return quote(name, safe="", errors="surrogatepass")


def _listed(names: Iterable[str]) -> str:
    return ",".join(map(_quoted, names))


def _path(user: str) -> str:
    return f"/v1/users/{_quoted(user_of(user))}"


def _segment(name: str, what: str) -> str:
    """Return a name for a path. An empty one would name another route."""
    if not string_of(name, what):
        raise UsageError(f"{what} is empty")
    return _quoted(name)


def _session_path(user: str, session: str) -> str:
    return f"{_path(user)}/presence/{_segment(session, 'session')}"


def _trigger_id(given: str) -> str:
    try:
        spelt = identifier(string_of(given, "id"), what="id")
    except FrameRefused as error:
        raise UsageError(error.message) from error
    if spelt != given:  # The app would not find the webhook's id in its database.
        raise UsageError(f"the id {given!a:.60} is not in Unicode's form NFC", remedy="use a UUID")
    return spelt


def _trigger_path(given: str) -> str:
    return f"/v1/triggers/{_quoted(_trigger_id(given))}"


def _trigger_names(**names: str | UnsetType) -> dict[str, str]:
    """Return those of a trigger's names that are given, as gateways spell them."""
    spellings: dict[str, Callable[[str], str]] = {
        "user": user_of,
        "room": topic_of,
        "id": _trigger_id,
    }
    return {
        what: spellings[what](name)
        for what, name in names.items()
        if is_given(name, what, without=f"for any {what}")
    }


def _awaited(user: str | UnsetType, room: str | UnsetType) -> dict[str, str]:
    if user is UNSET and room is UNSET:
        raise UsageError("a trigger waits for a user or a room", remedy="give user=, room= or both")
    return _trigger_names(user=user, room=room)


def _query(parameters: Mapping[str, str]) -> list[str]:
    return [f"{name}={_quoted(value)}" for name, value in parameters.items()]


def _warn(message: str) -> None:
    """Warn at the app's line."""
    level, frame = 1, inspect.currentframe()
    while frame and frame.f_globals.get("__name__", "").startswith("presence_actors."):
        level, frame = level + 1, frame.f_back
    warnings.warn(message, stacklevel=level)


def _parts(
    names: Iterable[str],
    count_max: int = BLOCKS_PER_COMMAND_MAX,
    bytes_max: int = _BODY_NAMES_BYTES,
) -> Iterator[list[str]]:
    """Split names into lists that fit a request. A name is no longer in JSON than in a URL."""
    part: list[str] = []
    size = 0
    for name in names:
        length = len(_quoted(name)) + len('"",')
        if len(part) == count_max or size + length > bytes_max:
            yield part
            part, size = [], 0
        part.append(name)
        size += length
    if part:
        yield part


def _wall_ms(until: _Moment) -> int:
    """Return a fixed time, so that a repeated request means the same."""
    if isinstance(until, dt.timedelta):
        until = dt.datetime.now(dt.UTC) + until
    if isinstance(until, str):
        with contextlib.suppress(ValueError):
            until = dt.datetime.fromisoformat(until.strip())
    if not isinstance(until, dt.datetime):
        if isinstance(until, str) or not hasattr(until, "__int__") or not math.isfinite(until):
            raise UsageError(
                f"until = {until!r:.60}: is no moment",
                remedy="give a datetime with a time zone, a timedelta, or milliseconds since 1970",
            )
        if until < _WALL_MS_MIN:
            raise UsageError(f"until = {until}: give milliseconds since 1970, and not seconds")
        return int(until)
    if until.tzinfo is None:
        raise UsageError(f"until = {until}: has no time zone", remedy="give one, or a timedelta")
    return int(until.timestamp() * 1_000)
