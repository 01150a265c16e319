"""The table of a gateway's routes. It feeds the router, the check of scopes, and OpenAPI.

To add a route, write a function of a `Call` in `http/commands.py` or `http/queries.py`, and give it
an `ApiRoute` in `_TABLE`. Then add a valid request to `tests/integration/edge/test_openapi.py`,
which provokes each of the route's answers. A new kind of query or command also needs its half in
the machine, `core/gateway/http`.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from presence_actors.core.effects import TopicAnswer
from presence_actors.core.explanation import Explanation
from presence_actors.core.grants import Scope
from presence_actors.core.limits import (
    ACTIVITIES_PER_USER_MAX,
    ACTIVITY_CHANGES_MAX,
    ACTIVITY_CHANGES_MS,
    BROADCASTS_PER_SECOND_MAX,
    EVENT_ID_CHARACTERS_MAX,
    GROUP_MEMBERS_MAX,
    HTTP_SESSIONS_PER_USER_MAX,
    ID_CHARACTERS_MAX,
    QUERY_ENTRIES_MAX,
    QUERY_ROOMS_MAX,
    QUERY_SHARED_ENTRIES_MAX,
    QUERY_TOPICS_MAX,
    RECENT_PER_TENANT_MAX,
    RECENT_PER_USER_MAX,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
    TRIGGERS_PER_SHARD_MAX,
    TRIGGERS_PER_TARGET_MAX,
)
from presence_actors.core.online import OnlineCount, OnlinePage, RoomsPage, TriggersPage
from presence_actors.core.views import ZoneSummary
from presence_actors.edge.auth.console_tokens import CONSOLE_SCOPES
from presence_actors.edge.http import (
    commands,
    console,
    groups,
    monitoring,
    online,
    queries,
    schemas,
    trigger_routes,
)
from presence_actors.edge.http.calls import EVENTS, Api, Call
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.openapi import (
    ANY_USER,
    JSON,
    Answers,
    Operation,
    Parameter,
    describe,
)
from presence_actors.edge.http.pages import Pages
from presence_actors.edge.http.responses import Failure, answer
from presence_actors.edge.sockets.upgrades import Upgrades
from presence_actors.edge.sockets.websocket import UpgradeCheck
from presence_actors.edge.stock.broadcasts import Broadcasts
from presence_actors.edge.stock.endpoints import PhoenixEndpoint, SupabaseEndpoint
from presence_actors.edge.stock.longpoll import LongPoll, Polled
from presence_actors.wire import http_bodies


class Endpoints(msgspec.Struct, frozen=True, kw_only=True):
    """The objects that serve the routes of one gateway."""

    api: Api
    cors: CorsPolicy
    upgrades: Upgrades
    phoenix: PhoenixEndpoint
    supabase: SupabaseEndpoint
    longpoll: LongPoll
    broadcasts: Broadcasts
    probes: monitoring.Probes
    status: monitoring.StatusApi
    pages: Pages


class _Route(Operation, frozen=True, kw_only=True):
    #: Whether pages call it, although its token is not in a header.
    preflight: bool = False

    @property
    def is_for_pages(self) -> bool:
        """Whether a user's or a console's token will do, so that the path must answer OPTIONS."""
        scopes = {self.scope, self.or_scope}
        return self.preflight or self.or_own or not scopes.isdisjoint((ANY_USER, *CONSOLE_SCOPES))


class ApiRoute(_Route, frozen=True, kw_only=True):
    """A route whose handler runs only for a token with `scope`: a `Scope`, or `ANY_USER`."""

    handler: Callable[[Call], Awaitable[web.StreamResponse]]
    #: Whether to refuse a parameter that is repeated or not in `query`. Else the handler decides.
    strict: bool = True
    #: For `Turns`: what each name of a request can cost, where reading one user costs 1.
    work: int = 1

    def bind(self, on: Endpoints) -> Handler:
        """Return the handler behind its checks."""
        scope = None if self.scope == ANY_USER else Scope(self.scope)
        parameters = tuple(one.name for one in self.query) if self.strict else None
        return partial(
            on.api.serve,
            self.handler,
            scope,
            parameters,
            or_own=self.or_own,
            or_scope=Scope(self.or_scope) if self.or_scope else None,
            work=self.work,
        )


class RawRoute(_Route, frozen=True, kw_only=True):
    """A route whose handler gets every request, and so must check any `scope` itself."""

    handler: Callable[[Endpoints], Handler]

    def bind(self, on: Endpoints) -> Handler:
        """Return the handler."""
        return self.handler(on)


class SocketRoute(_Route, frozen=True, kw_only=True):
    """A route that opens a WebSocket if its check admits the request."""

    check: Callable[[Endpoints], UpgradeCheck]

    def bind(self, on: Endpoints) -> Handler:
        """Return the handler of the requests that picows has not taken."""
        return partial(on.upgrades.serve, self.check(on))


_ERRORS: Final[Answers] = {
    400: ("A name, parameter or field is invalid.", Failure),
    401: ("The token is missing, invalid or revoked.", Failure),
    403: ("A scope or a permission is missing, or a permit is invalid.", Failure),
    409: ("The session was kicked and cannot continue under this name.", Failure),
    413: ("The body is too big.", Failure),
    429: ("Too many requests; see Retry-After.", Failure),
    503: ("Unavailable; a command may still take effect. Retry after Retry-After.", Failure),
}


def _errors(*statuses: int) -> Answers:
    return {status: _ERRORS[status] for status in statuses}


_USUAL: Final = _errors(400, 401, 403, 503)
_FOREIGN: Final = ("The origin is not allowed.", Failure)
_QUERIED: Final[Answers] = {
    304: ("Nothing changed since the response with this ETag.", None),
    **_errors(400, 401, 403),
    503: ("The data is too stale, or the query timed out.", queries.Stale),
}
_SOCKET: Final[Answers] = {
    101: ("Upgraded. See docs/protocol.md and related pages for the protocols.", None),
    403: ("The token is missing or invalid, or the origin is not allowed.", Failure),
    426: ("The request is not a WebSocket upgrade.", Failure),
    503: ("The gateway is full or draining.", Failure),
}
_POLLED: Final[Answers] = {
    403: _FOREIGN,
    503: ("The gateway is full or draining, and does not hold the session.", Polled),
}

_NAMES: Final = "{}. Repeat the parameter, or separate them by plain commas; %2C is part of a name."
_MAX_STALENESS: Final = Parameter(
    "max_staleness",
    schemas.DURATION,
    "Return 503 if any part of the data is older than this; 4s or more.",
)
_POLL: Final = (
    Parameter(
        "cursor", schemas.CURSOR, "The cursor of an earlier response, to get only later changes."
    ),
    Parameter("wait", schemas.DURATION, "With `cursor`: how long to wait for a change; up to 55s."),
    _MAX_STALENESS,
)
_SEARCH: Final = Parameter(
    "search", schemas.text(ID_CHARACTERS_MAX), "Only those whose name contains this, in any case."
)
_LATEST: Final = Parameter("limit", schemas.LIMIT, f"How many; up to {RECENT_PER_TENANT_MAX}.")
_REASON: Final = Parameter("reason", schemas.TEXT, "The reason to show to the user.")
_TRIGGER_NAMES: Final = (
    Parameter("user", schemas.ID, "The trigger's user, if it has one."),
    Parameter("room", schemas.ROOM, "The trigger's room, if it has one."),
)
_IDS: Final = Parameter(
    "ids", schemas.array(schemas.ID, QUERY_TOPICS_MAX), _NAMES.format("Users"), required=True
)
_VSN: Final = Parameter(
    "vsn", schemas.STRING | {"enum": ["1.0.0", "2.0.0"]}, "The format of frames."
)

_TABLE: Final[tuple[ApiRoute | RawRoute | SocketRoute, ...]] = (
    # Reads.
    ApiRoute(
        "GET /v1/topics/{topic}",
        "Get a page of a room's entries, or the changes since a cursor.",
        {200: ("The room.", TopicAnswer)} | _QUERIED,
        scope=Scope.READ,
        query=(
            Parameter("limit", schemas.LIMIT, "Entries per page."),
            Parameter("page", schemas.REF, "The `next` of the previous page; not with `cursor`."),
            *_POLL,
        ),
        permits=True,
        strict=False,
        work=100,
        handler=queries.room,
    ),
    ApiRoute(
        "GET /v1/topics",
        "Get the first page of several rooms.",
        {200: ("The rooms.", queries.Rooms)} | _QUERIED,
        details=f"The rooms get equal shares of {QUERY_SHARED_ENTRIES_MAX:,} entries, so that a "
        "large one cannot crowd out the others. If one has `next`, read on at its own route.",
        scope=Scope.READ,
        query=(
            Parameter(
                "names",
                schemas.array(schemas.ROOM, QUERY_ROOMS_MAX),
                _NAMES.format("Rooms"),
                required=True,
            ),
            _MAX_STALENESS,
        ),
        permits=True,
        strict=False,
        work=100,
        handler=queries.rooms,
    ),
    ApiRoute(
        "GET /v1/users",
        "Get the statuses of users.",
        {200: ("The users.", queries.Users)} | _QUERIED,
        details="The URL may have 48 kB, but many proxies allow only 8 kB.",
        scope=Scope.READ,
        query=(_IDS, *_POLL),
        permits=True,
        strict=False,
        handler=queries.statuses,
    ),
    ApiRoute(
        "GET /v1/attention",
        "Get whether users are using a device, whatever status they have chosen.",
        {200: ("The users.", queries.Attentions)} | _USUAL,
        details="Unlike the other reads, it always needs its scope.",
        scope=Scope.READ,
        query=(
            _IDS,
            Parameter(
                "reveal",
                schemas.FLAG,
                "true: invisible users count like all others. Needs the scope "
                f"`{Scope.INTENT}` or `{Scope.EXPLAIN}` too.",
            ),
        ),
        strict=False,
        handler=queries.attention,
    ),
    ApiRoute(
        f"GET {EVENTS}",
        "Stream server-sent events about rooms and users. Name at least one.",
        {200: ("The stream.", "text/event-stream")} | _USUAL,
        details="An event's id grows with the number of shards that the stream touches. Above "
        f"{EVENT_ID_CHARACTERS_MAX:,} characters it is left out, and the stream cannot resume, so "
        "split such a stream. A reader that leaves 1 MB unread is disconnected. `EventSource` "
        "would give up after a 503, so a request that accepts `text/event-stream` gets a 200 "
        "instead, with only `retry` and `close`.",
        scope=Scope.READ,
        query=(
            Parameter(
                "topics",
                schemas.array(schemas.TOPIC, SUBSCRIPTIONS_PER_CONNECTION_MAX),
                _NAMES.format("Rooms"),
            ),
            Parameter(
                "users",
                schemas.array(schemas.ID, SUBSCRIPTIONS_PER_CONNECTION_MAX),
                _NAMES.format("Users"),
            ),
            Parameter(
                "cursor", schemas.CURSOR, "The id of the last event; or the header Last-Event-ID."
            ),
            Parameter(
                "token",
                schemas.STRING,
                "For EventSource, which sets no headers. Must expire within 1 h.",
            ),
            Parameter("permit", schemas.STRING, "A permit, for EventSource. May be repeated."),
        ),
        permits=True,
        strict=False,
        handler=queries.stream,
    ),
    ApiRoute(
        "GET /v1/online",
        "Get a page of the users that have a session, without the invisible ones.",
        {200: ("The page.", OnlinePage)} | _USUAL,
        scope=Scope.LIST,
        query=(
            _SEARCH,
            Parameter("limit", schemas.LIMIT, "Users per page."),
            Parameter("page", schemas.ID, "The value of `next` in the previous page."),
        ),
        handler=online.page,
    ),
    ApiRoute(
        "GET /v1/online/count",
        "Count the users that have a session, without the invisible ones.",
        {200: ("The number.", OnlineCount)} | _USUAL,
        scope=Scope.LIST,
        handler=online.count,
    ),
    ApiRoute(
        "GET /v1/rooms",
        "Get a page of the rooms that have a visible user, with their counts.",
        {200: ("The page.", RoomsPage)} | _USUAL,
        details="Send the same `prefix` for each page. A room's name has no `room:` in front, "
        "unless the name itself begins with `room:` or `user:`.",
        scope=Scope.LIST,
        query=(
            Parameter("prefix", schemas.text(ID_CHARACTERS_MAX), "How the rooms' names begin."),
            _SEARCH,
            Parameter("limit", schemas.LIMIT, "Rooms per page."),
            Parameter("page", schemas.ROOM, "The value of `next` in the previous page."),
        ),
        handler=online.rooms,
    ),
    ApiRoute(
        "GET /v1/stats",
        "Get the statistics of this gateway. Without the scope, get only its name.",
        {200: ("The statistics.", monitoring.Stats)} | _errors(401, 403),
        scope=Scope.READ,
        strict=False,
        handler=monitoring.stats,
    ),
    # Groups.
    ApiRoute(
        "GET /v1/groups/{group}",
        "Get a group's counts by status, and a window of its members, the present ones first.",
        {200: ("The group.", groups.Group)} | _USUAL | _errors(429),
        scope=Scope.READ,
        query=(
            Parameter("start", schemas.integer(0, GROUP_MEMBERS_MAX), "The window's first place."),
            Parameter("size", schemas.integer(0, QUERY_ENTRIES_MAX), "Its members; 0 by default."),
        ),
        permits=True,
        work=20,
        handler=groups.read,
    ),
    ApiRoute(
        "GET /v1/groups/{group}/members",
        "Get all members of a group with their keys, and without their statuses.",
        {200: ("The members.", groups.GroupMembers)} | _USUAL,
        scope=Scope.GROUPS,
        work=200,
        handler=groups.members,
    ),
    ApiRoute(
        "PUT /v1/groups/{group}/members",
        "Declare all members of a group. Only the difference is written.",
        {200: ("The group is saved.", groups.GroupSize)} | _USUAL | _errors(413),
        details=f"A group can have {GROUP_MEMBERS_MAX:,} members, which take several seconds. "
        "Watchers may see a large change in parts.",
        scope=Scope.GROUPS,
        body=groups.MembersBody,
        handler=groups.declare,
    ),
    ApiRoute(
        "PATCH /v1/groups/{group}/members",
        "Add and remove members of a group.",
        {200: ("The group is saved.", groups.GroupSize)} | _USUAL | _errors(413),
        scope=Scope.GROUPS,
        body=groups.MembersChangeBody,
        handler=groups.change,
    ),
    # Kicks and intents.
    ApiRoute(
        "DELETE /v1/users/{user}/sessions",
        "End all current sessions of a user.",
        {200: ("The sessions are being ended.", commands.Kicked)} | _USUAL,
        details="A kick waits for up to an hour for a gateway behind a partition, and then spares "
        "the sessions that have started since.",
        scope=Scope.KICK,
        revokes=True,
        query=(
            _REASON,
            Parameter(
                "revoke",
                schemas.FLAG,
                f"true also revokes the user's tokens; needs {Scope.REVOKE}.",
            ),
        ),
        strict=False,
        handler=commands.kick,
    ),
    ApiRoute(
        "DELETE /v1/users/{user}/sessions/{ref}",
        "End the session that owns the entry with this ref.",
        {200: ("The sessions are being ended.", commands.Kicked)} | _USUAL,
        details="Only a gateway that has held the entry can tell its session. So this can miss a "
        "device that has left the room and changed its gateway, unlike a kick of the whole user.",
        scope=Scope.KICK,
        query=(_REASON,),
        strict=False,
        handler=commands.kick,
    ),
    ApiRoute(
        "GET /v1/users/{user}/intent",
        "Get a user's intent, also if it is `invisible`.",
        {200: ("The intent.", commands.Chosen)} | _USUAL | _errors(429),
        scope=Scope.INTENT,
        or_own=True,
        handler=commands.get_intent,
    ),
    ApiRoute(
        "PATCH /v1/users/{user}/intent",
        "Change the text or the emoji of a user's intent. An invisible user stays invisible.",
        {200: ("The intent.", commands.Chosen)} | _USUAL | _errors(413, 429),
        scope=Scope.INTENT,
        or_own=True,
        body=http_bodies.IntentChangeBody,
        handler=commands.amend_intent,
    ),
    ApiRoute(
        "PUT /v1/users/{user}/intent",
        "Replace a user's intent: the status shown on all devices. A status ends `invisible`.",
        {200: ("The intent.", commands.Chosen)} | _USUAL | _errors(413, 429),
        scope=Scope.INTENT,
        or_own=True,
        body=http_bodies.IntentBody,
        handler=commands.set_intent,
    ),
    ApiRoute(
        "DELETE /v1/users/{user}/intent",
        "Clear a user's intent. This ends `invisible`.",
        {200: ("The cleared intent.", commands.Chosen)} | _USUAL | _errors(429),
        scope=Scope.INTENT,
        or_own=True,
        handler=commands.clear_intent,
    ),
    ApiRoute(
        "PATCH /v1/intents",
        "Change the status in the intents of many users. Texts and `invisible` stay.",
        {200: ("The intents are saved.", commands.StatusesChanged)} | _USUAL | _errors(413),
        scope=Scope.INTENT,
        body=http_bodies.IntentsBody,
        work=5,
        handler=commands.change_statuses,
    ),
    # Activities.
    ApiRoute(
        "PUT /v1/users/{user}/activities/{activity}",
        "Show what a user is doing, until a time. The status and the intent stay as they are.",
        {200: ("The activity.", commands.UserActivity)} | _USUAL | _errors(413),
        details=f"A backend can have {ACTIVITIES_PER_USER_MAX} running for each user. If one of "
        "her devices uses the same name, the backend's is shown.",
        scope=Scope.INTENT,
        body=http_bodies.ActivityBody,
        handler=commands.set_activity,
    ),
    ApiRoute(
        "DELETE /v1/users/{user}/activities/{activity}",
        "End an activity that an app server has set.",
        {200: ("The cleared activity.", commands.UserActivity)} | _USUAL,
        scope=Scope.INTENT,
        handler=commands.clear_activity,
    ),
    # Triggers.
    ApiRoute(
        "PUT /v1/triggers/{trigger}",
        "Have one webhook posted once a user has left a room or is offline, or a room is empty.",
        {200: ("The trigger is saved.", trigger_routes.TriggerSet)} | _USUAL | _errors(413),
        details=f"A namespace can have {TRIGGERS_PER_SHARD_MAX:,} armed triggers in each shard, "
        f"and {TRIGGERS_PER_TARGET_MAX:,} with the same user and room. More get `too_many`.",
        scope=Scope.TRIGGER,
        body=http_bodies.TriggerBody,
        handler=trigger_routes.set_trigger,
    ),
    ApiRoute(
        "DELETE /v1/triggers/{trigger}",
        "Cancel a trigger. Give the user and the room with which it was set.",
        {200: ("The trigger is not armed.", trigger_routes.TriggerCancelled)} | _USUAL,
        scope=Scope.TRIGGER,
        query=_TRIGGER_NAMES,
        handler=trigger_routes.cancel,
    ),
    ApiRoute(
        "PUT /v1/triggers/{trigger}/back",
        "Have one webhook posted once a user is in a room or uses a device, or a room has anybody.",
        {200: ("The trigger is saved.", trigger_routes.BackSet)} | _USUAL | _errors(413),
        details="It counts against the same limits as the other triggers.",
        scope=Scope.TRIGGER,
        body=http_bodies.BackBody,
        handler=trigger_routes.set_back,
    ),
    ApiRoute(
        "DELETE /v1/triggers/{trigger}/back",
        "Cancel such a trigger. Give the user and the room with which it was set.",
        {200: ("The trigger is not armed.", trigger_routes.TriggerCancelled)} | _USUAL,
        scope=Scope.TRIGGER,
        query=_TRIGGER_NAMES,
        handler=trigger_routes.cancel_back,
    ),
    ApiRoute(
        "GET /v1/triggers",
        "Get a page of the armed triggers, with what each waits for.",
        {200: ("The page.", TriggersPage)} | _USUAL,
        details=f"The scope `{Scope.EXPLAIN}` will do too.",
        scope=Scope.TRIGGER,
        or_scope=Scope.EXPLAIN,
        query=(
            Parameter("id", schemas.ID, "Only those with this id."),
            Parameter("user", schemas.ID, "Only those of this user."),
            Parameter("room", schemas.ROOM, "Only those of this room."),
            Parameter(
                "notable",
                schemas.FLAG,
                "true: only those that cannot be posted, or are unseen although their user is not "
                f"invisible. Needs the scope `{Scope.EXPLAIN}`.",
            ),
            Parameter("limit", schemas.LIMIT, "Triggers per page."),
            Parameter("page", schemas.PLACE, "The value of `next` in the previous page."),
        ),
        handler=trigger_routes.page,
    ),
    # HTTP sessions.
    ApiRoute(
        "PUT /v1/users/{user}/presence/{session}",
        "Start or renew an HTTP session for a user's device without a socket.",
        {200: ("The session.", commands.Carried)} | _USUAL | _errors(409, 413, 429),
        details=f"A user can have {HTTP_SESSIONS_PER_USER_MAX} at each gateway. If different "
        "bodies reach two gateways within 250 ms, either may win. Activities may change "
        f"{ACTIVITY_CHANGES_MAX} times in {ACTIVITY_CHANGES_MS // 1_000} s: a further change gets "
        "429, but the rest of its request applies.",
        scope=Scope.PUBLISH,
        body=http_bodies.PresenceBody,
        permits=True,
        handler=commands.publish,
    ),
    ApiRoute(
        "DELETE /v1/users/{user}/presence/{session}",
        "End a user's HTTP session immediately.",
        {200: ("The session has ended.", commands.Ended)} | _USUAL,
        scope=Scope.PUBLISH,
        handler=commands.withdraw,
    ),
    ApiRoute(
        "POST /v1/heartbeat",
        "Start or renew the caller's HTTP session, for a device without a socket.",
        {200: ("The session.", commands.Carried)} | _USUAL | _errors(409, 413, 429),
        details="A user may send two a second, in bursts of 20. Whatever `lease` says, the session "
        "ends a grace period after the token expires, or after the next heartbeat is due if that "
        "is later. The limits of a backend's HTTP sessions apply too.",
        scope=ANY_USER,
        body=http_bodies.HeartbeatBody,
        permits=True,
        handler=commands.beat,
    ),
    ApiRoute(
        "DELETE /v1/heartbeat",
        "End the caller's HTTP session.",
        {200: ("The session has ended.", commands.Ended)} | _errors(400, 401, 429, 503),
        scope=ANY_USER,
        query=(
            Parameter(
                "session", schemas.ID, "The session name that the device chose.", required=True
            ),
        ),
        handler=commands.leave,
    ),
    # Blocks, last-seen privacy and revocations.
    ApiRoute(
        "PUT /v1/users/{user}/hidden-from/{watcher}",
        "Hide a user from a watcher.",
        {200: ("Done.", commands.Block)} | _USUAL,
        scope=Scope.PRIVACY,
        handler=commands.change_block,
    ),
    ApiRoute(
        "DELETE /v1/users/{user}/hidden-from/{watcher}",
        "Show a user to a watcher again.",
        {200: ("Done.", commands.Block)} | _USUAL,
        scope=Scope.PRIVACY,
        handler=commands.change_block,
    ),
    ApiRoute(
        "GET /v1/users/{user}/hidden-from",
        "List the watchers from which a user is hidden.",
        {200: ("Done.", commands.BlockList)} | _USUAL,
        scope=Scope.PRIVACY,
        work=200,
        handler=commands.list_blocks,
    ),
    ApiRoute(
        "PATCH /v1/users/{user}/hidden-from",
        "Set and lift several blocks of a user.",
        {200: ("Done.", commands.BlocksChanged)} | _USUAL | _errors(413),
        scope=Scope.PRIVACY,
        body=http_bodies.BlocksBody,
        work=20,
        handler=commands.change_blocks,
    ),
    ApiRoute(
        "GET /v1/users/{user}/privacy",
        "Get the audience of a user's last seen.",
        {200: ("Done.", commands.PrivacySettings)} | _USUAL,
        scope=Scope.PRIVACY,
        handler=commands.get_privacy,
    ),
    ApiRoute(
        "PUT /v1/users/{user}/privacy",
        "Set the audience of a user's last seen.",
        {200: ("Done.", commands.PrivacySettings)} | _USUAL | _errors(413),
        scope=Scope.PRIVACY,
        body=http_bodies.PrivacyBody,
        handler=commands.set_privacy,
    ),
    ApiRoute(
        "POST /v1/revocations",
        "Revoke tokens and permits.",
        {200: ("Done.", commands.Revoked)} | _USUAL | _errors(413),
        scope=Scope.REVOKE,
        body=http_bodies.RevocationBody,
        work=20,
        handler=commands.revoke,
    ),
    # Forgetting and explaining a user.
    ApiRoute(
        "DELETE /v1/users/{user}",
        "Forget a user: end the sessions, revoke the tokens and erase the records.",
        {
            200: ("The user is erased.", commands.Forgotten),
            202: ("Nodes are still awaited.", commands.Forgotten),
            **_USUAL,
        },
        scope=Scope.FORGET,
        revokes=True,
        handler=commands.forget,
    ),
    ApiRoute(
        "GET /v1/users/{user}/forgotten",
        "Get whether a user was forgotten, and whether the erasure is done.",
        {200: ("The state.", commands.Forgotten)} | _USUAL,
        scope=Scope.FORGET,
        handler=commands.get_forgotten,
    ),
    ApiRoute(
        "GET /v1/explain",
        "Explain a user's status: the rule, the sessions and the last transitions.",
        {200: ("The explanation.", Explanation)} | _USUAL,
        scope=Scope.EXPLAIN,
        query=(
            Parameter("user", schemas.ID, "The user to explain.", required=True),
            Parameter("watcher", schemas.ID, "Explain what this user sees, with blocks."),
        ),
        handler=monitoring.explanation,
    ),
    # What a console shows, beside the lists.
    ApiRoute(
        "GET /v1/refusals",
        "Get what the zone's gateways have refused lately, and why.",
        {200: ("The refusals.", console.LatestRefusals)} | _USUAL,
        details=f"A gateway keeps {RECENT_PER_USER_MAX} of each user and {RECENT_PER_TENANT_MAX} "
        "of each namespace, until it restarts. An operator also gets up to `limit` of callers "
        "without a valid token, such as pages of a wrong origin.",
        scope=Scope.EXPLAIN,
        query=(_LATEST, Parameter("notable", schemas.FLAG, "true: without those of consoles.")),
        handler=console.refusals,
    ),
    ApiRoute(
        "GET /v1/webhooks",
        "Get the latest webhooks of the zone, with the app's answers.",
        {200: ("The webhooks.", console.LatestWebhooks)} | _USUAL,
        scope=Scope.EXPLAIN,
        query=(
            _LATEST,
            Parameter(
                "notable",
                schemas.FLAG,
                "true: only those that are not accepted, or whose trigger has never seen anybody.",
            ),
        ),
        handler=console.webhooks,
    ),
    ApiRoute(
        "GET /v1/zone",
        "Get the zone's machines and nodes, its troubles, and whether an `offline` is certain.",
        {200: ("The zone.", ZoneSummary)} | _USUAL,
        details="Only for an operator: with the token in the link of `presence console`, or with "
        "an app server's at a gateway without a key.",
        scope=Scope.EXPLAIN,
        handler=console.zone,
    ),
    ApiRoute(
        "GET /v1/token",
        "Get the namespace, the user and the scopes of the caller's token.",
        {200: ("The token.", console.Bearer)} | _errors(400, 401),
        scope=ANY_USER,
        handler=console.bearer,
    ),
    # WebSockets.
    SocketRoute(
        "GET /ws",
        "Open a WebSocket for native clients.",
        _SOCKET | {400: ("No supported subprotocol was offered.", Failure), 403: _FOREIGN},
        check=lambda on: on.upgrades.check_native,
    ),
    SocketRoute(
        "GET /socket/websocket",
        "Open a WebSocket for Phoenix clients.",
        _SOCKET,
        query=(_VSN, Parameter("token", schemas.STRING, "The token of the user.")),
        check=lambda on: on.phoenix.check_upgrade,
    ),
    SocketRoute(
        "GET /realtime/v1/websocket",
        "Open a WebSocket for Supabase clients.",
        _SOCKET,
        query=(_VSN, Parameter("apikey", schemas.STRING, "The token of the user.")),
        check=lambda on: on.supabase.check_upgrade,
    ),
    # Stock clients without a socket.
    RawRoute(
        "GET /socket/longpoll",
        "Start a Phoenix long-poll session, or poll for frames.",
        {200: ("The status and any frames.", Polled)} | _POLLED,
        query=(_VSN, Parameter("token", schemas.STRING, "Session or user token.")),
        preflight=True,
        handler=lambda on: on.longpoll.get,
    ),
    RawRoute(
        "POST /socket/longpoll",
        "Send frames in a Phoenix long-poll session, one per line.",
        {200: ("Whether the frames were accepted.", Polled)} | _POLLED | _errors(413),
        query=(Parameter("token", schemas.STRING, "The session token."),),
        body="application/x-ndjson",
        preflight=True,
        handler=lambda on: on.longpoll.post,
    ),
    RawRoute(
        "POST /realtime/v1/api/broadcast",
        "Send several broadcasts to rooms, as Supabase clients do.",
        {202: ("Accepted.", None), 403: _FOREIGN, **_errors(400, 401, 413, 429)},
        details=f"Each user may send {BROADCASTS_PER_SECOND_MAX} messages a second at each "
        "gateway. One invalid message refuses all. A permit goes in `Presence-Permit`.",
        scope=ANY_USER,
        body=schemas.BROADCASTS,
        handler=lambda on: on.broadcasts.post_many,
    ),
    RawRoute(
        "POST /realtime/v1/api/broadcast/{topic}/events/{event}",
        "Send one broadcast to a room.",
        {202: ("Accepted.", None), 403: _FOREIGN, **_errors(400, 401, 413, 429)},
        scope=ANY_USER,
        body="*/*",
        handler=lambda on: on.broadcasts.post_one,
    ),
    # Load balancers and operators.
    RawRoute(
        "GET /healthz",
        "Check whether the gateway is running.",
        {200: ("Running.", monitoring.Health), 503: ("Stopped.", Failure)},
        handler=lambda on: on.probes.health,
    ),
    RawRoute(
        "GET /v1/status",
        "Get the state of all processes of the zone, for `presence status`.",
        {200: ("The state. Its form may change.", JSON)} | _errors(400, 401),
        scope="the token of operators",
        query=(
            Parameter(
                "timeout_ms",
                schemas.integer(1, 60_000),
                "How long to wait for each process; 300 by default.",
            ),
            Parameter("digests", schemas.FLAG, "true adds the digests of small replicas."),
        ),
        handler=lambda on: on.status.serve,
    ),
    RawRoute(
        "GET /readyz",
        "Check whether the gateway is ready for clients.",
        {200: ("Ready.", monitoring.Readiness), 503: ("Not ready.", monitoring.Readiness)},
        handler=lambda on: on.probes.readiness,
    ),
    # Public files.
    RawRoute(
        "GET /v1/openapi.json",
        "Get this document.",
        {200: ("The document.", JSON)},
        handler=lambda _: _serve_document,
    ),
    RawRoute(
        "GET /v1/presence.js",
        "Get the JavaScript client, an ES module, for pages of any origin.",
        {200: ("The module.", "text/javascript"), 304: ("Unchanged.", None)},
        handler=lambda on: on.pages.client_file,
    ),
    RawRoute(
        "GET /v1/presence.d.ts",
        "Get the TypeScript declarations of the JavaScript client.",
        {200: ("The types.", "text/plain"), 304: ("Unchanged.", None)},
        handler=lambda on: on.pages.client_file,
    ),
    RawRoute(
        "GET /",
        "Get the console.",
        {200: ("The page.", "text/html")},
        handler=lambda on: on.pages.page_file,
    ),
    RawRoute(
        "GET /static/{name}",
        "Get a static file of the console.",
        {200: ("The file.", "text/css"), 404: ("There is no such file.", Failure)},
        handler=lambda on: on.pages.page_file,
    ),
)

#: The table, and the preflights that it asks for.
ROUTES: Final = _TABLE + tuple(
    RawRoute(
        f"OPTIONS {path}",
        "Check whether a cross-origin request is allowed (CORS preflight).",
        {204: ("The origin is allowed.", None), 403: _FOREIGN},
        handler=lambda on: on.cors.preflight,
    )
    for path in dict.fromkeys(route.path for route in _TABLE if route.is_for_pages)
)


def bind_routes(on: Endpoints) -> list[web.RouteDef]:
    """Return the routes for aiohttp."""
    bound = []
    for route in ROUTES:
        # A plain `{user}` matches no id with braces. The names of static files have none.
        is_file = route.path.startswith("/static/")
        pattern = route.path if is_file else route.path.replace("}", ":[^/]+}")
        # No HEAD for streams: the response would have no body and never end.
        options = {"allow_head": False} if route.path == EVENTS and route.method == "get" else {}
        bound.append(web.route(route.method.upper(), pattern, route.bind(on), **options))
    return bound


def upgrade_checks(on: Endpoints) -> dict[str, UpgradeCheck]:
    """Return the check of each WebSocket path, for `PortRouter`."""
    return {route.path: route.check(on) for route in ROUTES if isinstance(route, SocketRoute)}


def document() -> dict[str, object]:
    """Return the OpenAPI document."""
    return describe(ROUTES)


async def _serve_document(_request: web.Request) -> web.Response:
    return answer(document())
