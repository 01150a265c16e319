"""Lists the operations of the HTTP API and their responses, for the OpenAPI document.

A test checks that each response can occur and that no route is missing.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from presence_actors.core.effects import TopicAnswer
from presence_actors.core.explanation import Explanation
from presence_actors.core.grants import Action, Scope
from presence_actors.core.limits import QUERY_ENTRIES_MAX
from presence_actors.core.vocabulary import StatusFrame
from presence_actors.edge.http.commands import (
    Block,
    BlockList,
    BlocksChanged,
    Carried,
    Chosen,
    Ended,
    Forgotten,
    Kicked,
    PrivacySettings,
    Revoked,
)
from presence_actors.wire.http_bodies import (
    BlocksBody,
    HeartbeatBody,
    IntentBody,
    PresenceBody,
    PrivacyBody,
    RevocationBody,
)

__all__ = ["ANY_USER", "JSON", "Body", "Failure", "Operation", "operations"]

JSON: Final = "application/json"
_EVENTS: Final = "text/event-stream"


class Failure(msgspec.Struct, frozen=True):
    """An error, with a machine-readable code and a human-readable message."""

    code: str
    message: str
    #: For a missing permission: the topic, and the action that is not allowed there.
    target: str | None = None
    action: Action | None = None


class Stale(msgspec.Struct, frozen=True):
    """An error for data that is too stale or not loaded yet, with its quality and time."""

    code: str
    message: str
    quality: str
    as_of: int | None


class Users(msgspec.Struct, frozen=True):
    """The statuses of the requested users, in request order."""

    users: list[StatusFrame]
    cursor: str | None


class Health(msgspec.Struct, frozen=True):
    """The result of a successful liveness check."""

    status: str
    gateway: str


class Readiness(msgspec.Struct, frozen=True):
    """Whether the gateway is ready for clients. Includes its state if the caller may read."""

    ready: bool
    gateway: str
    #: Why the gateway is not ready.
    reason: Literal["starting", "draining", "stopped"] | None
    machine: dict[str, object] | None = None


class Polled(msgspec.Struct, frozen=True):
    """A Phoenix long-poll response. As in Phoenix, the status is in the body."""

    status: int
    #: The session token.
    token: str | None = None
    #: The frames for the client.
    messages: list[str] = []


class Edge(msgspec.Struct, frozen=True):
    """Connection counts and event counters."""

    connections: int
    unauthenticated: int
    counts: dict[str, int]
    #: Refusals by limit of abuse.
    limits: dict[str, int]


class Stats(msgspec.Struct, frozen=True):
    """The statistics of the gateway's edge and machine."""

    gateway: str
    edge: Edge
    machine: dict[str, object]


#: A response body: a type, a media type without a schema, or None for no body.
Body = type | str | None


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """One operation of the API."""

    method: str
    path: str
    summary: str
    #: The scope that the token needs; empty if no token is required.
    scope: str = ""
    #: Query parameters as (name, description, required).
    query: tuple[tuple[str, str, bool], ...] = ()
    #: Whether permits add to the token's permissions.
    permits: bool = False
    body: type | None = None
    #: The media type of a request body without a schema.
    takes: str = ""
    answers: dict[int, tuple[str, Body]]


_REFUSED: Final[dict[int, tuple[str, Body]]] = {
    400: ("A name, parameter or field is invalid.", Failure),
    401: ("The token is missing, invalid or revoked.", Failure),
    403: ("A scope or a permission is missing, or a permit is invalid.", Failure),
    409: ("The session was kicked and cannot continue under this name.", Failure),
    413: ("The body is too big.", Failure),
    429: ("Too many requests; see Retry-After.", Failure),
    503: ("Unavailable; a command may still take effect. Retry after Retry-After.", Failure),
}
_POLL_PARAMETERS: Final = (
    ("cursor", "The cursor of an earlier response, to get only later changes.", False),
    ("wait", "If nothing changed, how long to wait for a change, such as 30s.", False),
    ("max_staleness", "Return 503 if any part of the data is older than this; 4s or more.", False),
)
_NAMES: Final = "{}, comma-separated; write a comma in a name as %2C. May be repeated."
_READ: Final = Scope.READ.value
ANY_USER: Final = "the token of a user"
_FOREIGN: Final = "The origin is not allowed."


def _answers(*statuses: int, **others: tuple[str, Body]) -> dict[int, tuple[str, Body]]:
    given = {int(name.removeprefix("s")): answer for name, answer in others.items()}
    refused = {status: _REFUSED[status] for status in statuses}
    return dict(sorted({**refused, **given}.items()))


def _preflight(path: str) -> Operation:
    """Return the CORS preflight operation of a path."""
    return Operation(
        method="options",
        path=path,
        summary="Check whether a cross-origin request is allowed (CORS preflight).",
        answers=_answers(s204=("The origin is allowed.", None), s403=(_FOREIGN, Failure)),
    )


def _queries() -> list[Operation]:
    stale = ("The data is too stale, or the query timed out.", Stale)
    same = ("Nothing changed since the response with this ETag.", None)
    queries = [
        Operation(
            method="get",
            path="/v1/topics/{topic}",
            summary="Get a page of a room's entries, or the changes since a cursor.",
            scope=_READ,
            permits=True,
            query=(
                ("limit", f"Entries per page, 1 to {QUERY_ENTRIES_MAX}.", False),
                ("page", "The value of `next` in the previous page.", False),
                *_POLL_PARAMETERS,
            ),
            answers=_answers(400, 401, 403, s200=("The room.", TopicAnswer), s304=same, s503=stale),
        ),
        Operation(
            method="get",
            path="/v1/users",
            summary="Get the statuses of users.",
            scope=_READ,
            permits=True,
            query=(("ids", _NAMES.format("Users"), True), *_POLL_PARAMETERS),
            answers=_answers(400, 401, 403, s200=("The users.", Users), s304=same, s503=stale),
        ),
        Operation(
            method="get",
            path="/v1/events",
            summary="Stream server-sent events about rooms and users.",
            scope=_READ,
            permits=True,
            query=(
                ("topics", _NAMES.format("Rooms"), False),
                ("users", _NAMES.format("Users"), False),
                ("cursor", "The id of the last event; or the header Last-Event-ID.", False),
                ("token", "For EventSource, which sets no headers. Must expire within 1 h.", False),
                ("permit", "A permit, for EventSource. May be repeated.", False),
            ),
            answers=_answers(400, 401, 403, 503, s200=("The stream.", _EVENTS)),
        ),
        Operation(
            method="get",
            path="/v1/stats",
            summary="Get the statistics of this gateway.",
            scope=_READ,
            answers=_answers(401, 403, s200=("The statistics.", Stats)),
        ),
    ]
    return [*queries, *(_preflight(operation.path) for operation in queries)]


def _commands() -> list[Operation]:
    reason = (("reason", "The reason to show to the user.", False),)
    revoke = ("revoke", f"true also revokes the user's tokens; needs {Scope.REVOKE}.", False)
    kicked = ("The sessions are being ended.", Kicked)
    return [
        Operation(
            method="delete",
            path="/v1/users/{user}/sessions",
            summary="End all current sessions of a user.",
            scope=Scope.KICK,
            query=(*reason, revoke),
            answers=_answers(400, 401, 403, 503, s200=kicked),
        ),
        Operation(
            method="delete",
            path="/v1/users/{user}/sessions/{ref}",
            summary="End the session that owns the entry with this ref.",
            scope=Scope.KICK,
            query=reason,
            answers=_answers(400, 401, 403, 503, s200=kicked),
        ),
        Operation(
            method="put",
            path="/v1/users/{user}/intent",
            summary="Set a user's intent: the status shown on all devices.",
            scope=Scope.INTENT,
            body=IntentBody,
            answers=_answers(400, 401, 403, 413, 503, s200=("The intent.", Chosen)),
        ),
        Operation(
            method="delete",
            path="/v1/users/{user}/intent",
            summary="Clear a user's intent.",
            scope=Scope.INTENT,
            answers=_answers(400, 401, 403, 503, s200=("The cleared intent.", Chosen)),
        ),
        Operation(
            method="put",
            path="/v1/users/{user}/presence/{session}",
            summary="Start or renew an HTTP session for a user's device without a socket.",
            scope=Scope.PUBLISH,
            permits=True,
            body=PresenceBody,
            answers=_answers(400, 401, 403, 409, 413, 503, s200=("The session.", Carried)),
        ),
        Operation(
            method="delete",
            path="/v1/users/{user}/presence/{session}",
            summary="End a user's HTTP session immediately.",
            scope=Scope.PUBLISH,
            answers=_answers(400, 401, 403, 503, s200=("The session has ended.", Ended)),
        ),
        Operation(
            method="post",
            path="/v1/heartbeat",
            summary="Start or renew the caller's HTTP session, for a device without a socket.",
            scope=ANY_USER,
            permits=True,
            body=HeartbeatBody,
            answers=_answers(400, 401, 403, 409, 413, 429, 503, s200=("The session.", Carried)),
        ),
        Operation(
            method="delete",
            path="/v1/heartbeat",
            summary="End the caller's HTTP session.",
            scope=ANY_USER,
            query=(("session", "The session name that the device chose.", True),),
            answers=_answers(400, 401, 429, 503, s200=("The session has ended.", Ended)),
        ),
    ]


def _access_rules() -> list[Operation]:
    blocks, privacy = "/v1/users/{user}/hidden-from", "/v1/users/{user}/privacy"
    block = blocks + "/{watcher}"
    rows: list[tuple[str, str, str, type | None, type]] = [
        ("put", block, "Hide a user from a watcher.", None, Block),
        ("delete", block, "Show a user to a watcher again.", None, Block),
        ("get", blocks, "List the watchers from which a user is hidden.", None, BlockList),
        ("patch", blocks, "Set and lift several blocks of a user.", BlocksBody, BlocksChanged),
        ("get", privacy, "Get the audience of a user's last seen.", None, PrivacySettings),
        ("put", privacy, "Set the audience of a user's last seen.", PrivacyBody, PrivacySettings),
        ("post", "/v1/revocations", "Revoke tokens and permits.", RevocationBody, Revoked),
    ]
    return [
        Operation(
            method=method,
            path=path,
            summary=summary,
            scope=Scope.REVOKE if result is Revoked else Scope.PRIVACY,
            body=body,
            answers=_answers(400, 401, 403, 503, *([413] if body else []), s200=("Done.", result)),
        )
        for method, path, summary, body, result in rows
    ]


def _forgetting() -> list[Operation]:
    done, begun = ("The user is erased.", Forgotten), ("Nodes are still awaited.", Forgotten)
    return [
        Operation(
            method="delete",
            path="/v1/users/{user}",
            summary="Forget a user: end the sessions, revoke the tokens and erase the records.",
            scope=Scope.FORGET,
            answers=_answers(400, 401, 403, 503, s200=done, s202=begun),
        ),
        Operation(
            method="get",
            path="/v1/users/{user}/forgotten",
            summary="Get whether a user was forgotten, and whether the erasure is done.",
            scope=Scope.FORGET,
            answers=_answers(400, 401, 403, 503, s200=("The state.", Forgotten)),
        ),
    ]


def _explanation() -> Operation:
    return Operation(
        method="get",
        path="/v1/explain",
        summary="Explain a user's status: the rule, the sessions and the last transitions.",
        scope=Scope.EXPLAIN,
        query=(
            ("user", "The user to explain.", True),
            ("watcher", "Explain what this user sees, with blocks.", False),
        ),
        answers=_answers(400, 401, 403, 503, s200=("The explanation.", Explanation)),
    )


def _long_polling() -> list[Operation]:
    """Return the operations of Phoenix's long-poll transport."""
    path, foreign = "/socket/longpoll", (_FOREIGN, Failure)
    full = ("The gateway is full or draining, and does not hold the session.", Polled)
    return [
        Operation(
            method="get",
            path=path,
            summary="Start a Phoenix long-poll session, or poll for frames.",
            query=(("vsn", "1.0.0 or 2.0.0.", False), ("token", "Session or user token.", False)),
            answers=_answers(s200=("The status and any frames.", Polled), s403=foreign, s503=full),
        ),
        Operation(
            method="post",
            path=path,
            summary="Send frames in a Phoenix long-poll session, one per line.",
            query=(("token", "The session token.", False),),
            takes="application/x-ndjson",
            answers=_answers(
                413, s200=("Whether the frames were accepted.", Polled), s403=foreign, s503=full
            ),
        ),
        _preflight(path),
    ]


def _broadcasts() -> list[Operation]:
    """Return Supabase's HTTP broadcast operations and their preflights."""
    found: list[Operation] = []
    for path, summary in (
        ("/realtime/v1/api/broadcast", "Send several broadcasts to rooms, as Supabase clients do."),
        ("/realtime/v1/api/broadcast/{topic}/events/{event}", "Send one broadcast to a room."),
    ):
        found += [
            Operation(
                method="post",
                path=path,
                summary=summary,
                scope=ANY_USER,
                takes="*/*",
                answers=_answers(
                    400, 401, 413, 429, s202=("Accepted.", None), s403=(_FOREIGN, Failure)
                ),
            ),
            _preflight(path),
        ]
    return found


def _sockets() -> list[Operation]:
    upgraded = ("Upgraded. See docs/protocol.md and related pages for the protocols.", None)
    full = ("The gateway is full or draining.", Failure)
    plain = ("The request is not a WebSocket upgrade.", Failure)
    found = [
        Operation(
            method="get",
            path="/ws",
            summary="Open a WebSocket for native clients.",
            answers=_answers(
                s101=upgraded,
                s400=("No supported subprotocol was offered.", Failure),
                s403=(_FOREIGN, Failure),
                s426=plain,
                s503=full,
            ),
        )
    ]
    for path, dialect, token in (
        ("/socket/websocket", "Phoenix", "token"),
        ("/realtime/v1/websocket", "Supabase", "apikey"),
    ):
        query = (("vsn", "1.0.0 or 2.0.0.", False), (token, "The token of the user.", False))
        refused = ("The token is missing or invalid, or the origin is not allowed.", Failure)
        found.append(
            Operation(
                method="get",
                path=path,
                summary=f"Open a WebSocket for {dialect} clients.",
                query=query,
                answers=_answers(s101=upgraded, s403=refused, s426=plain, s503=full),
            )
        )
    return found


def _open() -> list[Operation]:
    missing = ("There is no such file.", Failure)
    return [
        Operation(
            method="get",
            path="/healthz",
            summary="Check whether the gateway is running.",
            answers=_answers(s200=("Running.", Health), s503=("Stopped.", Failure)),
        ),
        Operation(
            method="get",
            path="/v1/status",
            summary="Get the state of all processes of the zone, for `presence status`.",
            scope="the token of operators",
            query=(
                ("timeout_ms", "How long to wait for each process; 300 by default.", False),
                ("digests", "true adds the digests of small replicas.", False),
            ),
            answers=_answers(400, 401, s200=("The state. Its form may change.", JSON)),
        ),
        Operation(
            method="get",
            path="/readyz",
            summary="Check whether the gateway is ready for clients.",
            answers=_answers(s200=("Ready.", Readiness), s503=("Not ready.", Readiness)),
        ),
        Operation(
            method="get",
            path="/v1/openapi.json",
            summary="Get this document.",
            answers=_answers(s200=("The document.", JSON)),
        ),
        Operation(
            method="get",
            path="/v1/presence.js",
            summary="Get the JavaScript client, an ES module, for pages of any origin.",
            answers=_answers(s200=("The module.", "text/javascript"), s304=("Unchanged.", None)),
        ),
        Operation(
            method="get",
            path="/v1/presence.d.ts",
            summary="Get the TypeScript declarations of the JavaScript client.",
            answers=_answers(s200=("The types.", "text/plain"), s304=("Unchanged.", None)),
        ),
        Operation(
            method="get",
            path="/",
            summary="Get the web page that shows live presence.",
            answers=_answers(s200=("The page.", "text/html")),
        ),
        Operation(
            method="get",
            path="/static/{name}",
            summary="Get a static file of the web page.",
            answers=_answers(s200=("The file.", "text/css"), s404=missing),
        ),
    ]


def operations() -> list[Operation]:
    """Return all operations of the server."""
    return [
        *_queries(),
        *_commands(),
        *_access_rules(),
        *_forgetting(),
        _explanation(),
        *_sockets(),
        *_long_polling(),
        *_broadcasts(),
        *_open(),
    ]
