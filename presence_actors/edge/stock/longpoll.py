"""Serves Phoenix's long-poll transport: clients GET frames by polling, and POST their own.

::

    GET  without a session   {"status": 410, "token": ..., "messages": []}, starting a session
    GET  with one            {"status": 200, "messages": [frames]} or, after a timeout, 204
    POST frames              {"status": 200}, or 410 without a session

The HTTP status is 200, except in `_elsewhere`. A session exists on one gateway only, so a load
balancer must route all requests of a client to the same gateway; in a pool, to the same machine.

A GET for an ended session gets 500, where a stock server starts a new session. Clients before
phoenix 1.8.16 mistake a new session for the old one, and never rejoin their channels. After 500 all
versions reconnect and rejoin.

A client sends nothing when it disconnects, and starts a new session when a poll fails. The gateway
cannot distinguish the two. So a session ends when the connection of its latest poll drops, or when
its client posts in a new session. Its grace period then starts, as for a lost WebSocket.
"""

import asyncio
import base64
import binascii
import re
import secrets
from typing import Final

import msgspec
from aiohttp import web

from presence_actors.core.events import ClientSent, RefusalSent
from presence_actors.core.ids import ConnectionId, Namespace, UserId
from presence_actors.core.vocabulary import ErrorCode, Identity, Ping
from presence_actors.edge.driver.connection import FlushOnlyConn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.calls import body_in_time
from presence_actors.edge.http.cors import CorsPolicy
from presence_actors.edge.http.responses import answer
from presence_actors.edge.sockets.upgrades import Upgrades
from presence_actors.edge.sockets.websocket import TOO_MANY, Refused
from presence_actors.edge.stock.endpoints import PhoenixEndpoint
from presence_actors.edge.stock.siblings import Siblings
from presence_actors.wire.stock.claims import Claims
from presence_actors.wire.validation import FrameRefused

_PREFIX: Final = "poll-"
_TOKEN_HEADER: Final = "X-Phoenix-Longpoll-Token"  # noqa: S105  # a name
_TOKEN: Final = re.compile(rf"{_PREFIX}(\w+)\.[\w-]+", re.ASCII)
#: Frames of one body to handle before yielding to the event loop.
_LINES_AT_ONCE: Final = 100
#: The media type of a body with one frame per line. Any other body is a single frame.
_LINES: Final = "application/x-ndjson"
_OK: Final = 200
_NO_CONTENT: Final = 204
_FORBIDDEN: Final = 403
_GONE: Final = 410
_SERVER_ERROR: Final = 500
_UNAVAILABLE: Final = 503

#: The best available identification of a client: its namespace, user and family
#: (core/gateway/sessions/guest_slots.py).
_Client = tuple[Namespace, UserId, str]


class Polled(msgspec.Struct, frozen=True, omit_defaults=True):
    """A Phoenix long-poll response. As in Phoenix, the status is in the body."""

    status: int
    #: The session token.
    token: str | msgspec.UnsetType | None = msgspec.UNSET
    #: The frames for the client.
    messages: list[str] = []


class _Session(FlushOnlyConn):
    """One client's connection; see `Conn`."""

    def __init__(self, client: _Client) -> None:
        self.client = client
        self.connection = ConnectionId(0)
        #: The timer that ends the session. Each poll restarts it.
        self.end: asyncio.TimerHandle | None = None
        self.is_over = False
        self._buffered: list[bytes] = []
        self._bytes = 0
        #: Set to wake the pending poll.
        self._wakeup = asyncio.Event()
        #: The number of polls so far. Only the latest poll receives frames.
        self.polls = 0
        #: Whether the latest poll is pending.
        self.is_polled = False
        #: The sessions that this one may replace, with their poll counts when this one started.
        #: Cleared by the first POST.
        self.predecessors: dict[str, int] = {}

    # Called by the driver.

    def write(self, data: bytes, *, binary: bool = False) -> None:
        """Buffer a text frame. In this dialect only clients send binary frames."""
        if not binary:
            self._buffered.append(data)
            self._bytes += len(data)

    def flush(self) -> None:
        """Wake the pending poll, if any, to send the buffered frames."""
        if self._buffered:
            self._wakeup.set()

    def close(self, _code: int, _reason: str) -> None:
        """End the session once the client has fetched the buffered frames."""
        self.is_over = True
        self._wakeup.set()

    def abort(self) -> None:
        """End the session and discard the buffered frames."""
        self._buffered, self._bytes = [], 0
        self.close(0, "")

    @property
    def is_backed_up(self) -> bool:
        """Whether any frame waits to be fetched."""
        return self._bytes > 0

    @property
    def unsent_bytes(self) -> int:
        """The size of the frames that wait to be fetched."""
        return self._bytes

    # Called by the request handlers.

    async def frames(self, within_ms: int) -> list[bytes]:
        """Wait for frames and return them. Return none on timeout, or if a newer poll arrives."""
        self.polls += 1
        self.is_polled = True
        poll_number = self.polls
        # Wake an older poll, which returns no frames.
        self._wakeup.set()
        try:
            await asyncio.sleep(0)
            if not self._buffered and not self.is_over:
                self._wakeup.clear()
            async with asyncio.timeout(within_ms / 1_000):
                await self._wakeup.wait()
        except TimeoutError:
            return []
        finally:
            if poll_number == self.polls:
                self.is_polled = False
        if poll_number != self.polls:
            return []
        buffered, self._buffered, self._bytes = self._buffered, [], 0
        return buffered


class LongPoll:
    """Serves ``/socket/longpoll`` of one gateway.

    Args:
        driver: Receives the connections.
        endpoint: Authenticates clients.
        upgrades: Delays refusals.
        cors: Checks origins.
        siblings: In a pool, the gateways that share a port with this one.
    """

    def __init__(
        self,
        driver: GatewayDriver,
        endpoint: PhoenixEndpoint,
        upgrades: Upgrades,
        cors: CorsPolicy,
        siblings: Siblings | None = None,
    ) -> None:
        self._siblings = siblings
        self._driver = driver
        self._endpoint = endpoint
        self._upgrades = upgrades
        self._cors = cors
        self._sessions: dict[str, _Session] = {}
        #: The session tokens of each client.
        self._tokens: dict[_Client, list[str]] = {}

    async def get(self, request: web.Request) -> web.StreamResponse:
        """Start a session, or wait for its frames."""
        refusal = self._cors.refusal(request)
        if refusal is not None:
            await self._upgrades.delay_refusal()
            return refusal
        token = _session_in(request)
        session = self._sessions.get(token)
        if not token:
            status, new_token = await self._begin(request)
            begun = {"status": status, "token": new_token, "messages": ()}
            return answer(begun) if new_token else self._elsewhere(begun)
        if session is None:
            return await self._forward(request, None, {"status": _SERVER_ERROR, "messages": []})
        # Long-poll clients send no heartbeats, so each poll counts as one.
        self._driver.host.post(ClientSent(session.connection, Ping(quiet=True)))
        self._extend(token, session, self._driver.limits.poll_ms)
        try:
            frames = await session.frames(self._driver.limits.poll_ms)
        except asyncio.CancelledError:
            if not session.is_polled:
                self._end_session(token)
            raise
        self._extend(token, session, 0)
        if session.is_over and not frames:
            self._end_session(token)
            return answer({"status": _SERVER_ERROR, "messages": []})
        body: dict[str, object] = {
            "status": _OK if frames else _NO_CONTENT,
            "token": token,
            "messages": [frame.decode() for frame in frames],
        }
        return answer(body)

    async def post(self, request: web.Request) -> web.StreamResponse:
        """Pass the frames of a session to the driver."""
        refusal = self._cors.refusal(request)
        if refusal is not None:
            return refusal
        session = self._sessions.get(_session_in(request))
        async with body_in_time():
            body = await request.read()
        if session is None:
            return await asyncio.shield(self._forward(request, body, {"status": _GONE}))
        if session.is_over:
            return self._elsewhere({"status": _GONE})
        self._end_replaced(session)
        # Some clients batch all their frames into one body.
        lines = body.splitlines() if request.content_type == _LINES else [body]
        # Shielded, because a client may disconnect right after sending the body.
        await asyncio.shield(self._handle_lines(session, lines))
        return answer({"status": _OK})

    async def _forward(
        self, request: web.Request, body: bytes | None, otherwise: object
    ) -> web.Response:
        """Answer for the sibling that has the session, if any."""
        siblings, found = self._siblings, _TOKEN.fullmatch(_session_in(request))
        if siblings is None or found is None or (port := siblings.port_of(found[1])) is None:
            return self._elsewhere(otherwise)
        kind = _LINES if request.content_type == _LINES else "application/json"
        headers = {_TOKEN_HEADER: found[0], "Content-Type": kind}
        timeout_ms = self._driver.limits.poll_ms + self._driver.limits.poll_gone_ms
        response = await siblings.forward(port, request, headers, body, timeout_ms=timeout_ms)
        return self._elsewhere(otherwise) if response is None else response

    def _elsewhere(self, body: object) -> web.Response:
        """Answer a client that has no session here.

        A full or draining gateway uses 503, so that a proxy with sticky sessions tries the next
        gateway. Clients read only the body.
        """
        return answer(body, status=_OK if self._driver.refusal("") is None else _UNAVAILABLE)

    async def _handle_lines(self, session: _Session, lines: list[bytes]) -> None:
        for index, line in enumerate(lines, 1):
            self._handle_line(session, line.strip())
            if index % _LINES_AT_ONCE == 0:
                await asyncio.sleep(0)

    def _handle_line(self, session: _Session, line: bytes) -> None:
        """Handle one frame: JSON, or binary data in base64."""
        if not line:
            return
        try:
            if line[:1] in (b"[", b"{"):
                frame: str | bytes = line.decode()
            else:
                frame = base64.b64decode(line, validate=True)
        except UnicodeDecodeError, binascii.Error:
            refused = FrameRefused(ErrorCode.BAD_FRAME, "a line is neither JSON nor base64")
            self._driver.refused(session.connection, refused)
            return
        self._driver.received(session.connection, frame)

    async def _begin(self, request: web.Request) -> tuple[int, str | None]:
        """Start a session. Return the status and the session token, which is None if refused."""
        address = request.remote or ""
        refusals = self._driver.refusals
        if (full := self._driver.refusal(address)) is not None:
            refusals.note(
                RefusalSent(bearer=None, code=ErrorCode.UNAVAILABLE, message=full), cause=full
            )
            self._driver.note_refused(address)
            return _SERVER_ERROR, None
        over = self._driver.abuse.connect(address)
        if over is not None:
            self._driver.abuse.report_address(over.name, address)
            refusals.note_error(over.err, None)
            await self._upgrades.delay_refusal()
            return _SERVER_ERROR, None
        token = (
            request.headers.get("X-Phoenix-AuthToken")
            or next(
                (value for value in request.query.getall("token", []) if _is_user_token(value)),
                None,
            )
            or None
        )
        result = self._endpoint.negotiate(request.query, token, request.headers)
        if isinstance(result, Refused):
            refusals.note(
                RefusalSent(bearer=result.bearer, code=result.code, message=result.message)
            )
            await self._upgrades.delay_refusal()
            return (_FORBIDDEN if result.status == _FORBIDDEN else _SERVER_ERROR), None
        dialog, identity = result
        if await self._driver.admission.admit_stock(self._driver.note_verified(identity)):
            sent = RefusalSent(bearer=identity, code=TOO_MANY.code, message=TOO_MANY.message)
            refusals.note(sent, cause=TOO_MANY.message)
            await self._upgrades.delay_refusal()
            return _SERVER_ERROR, None
        client = _client_of(request, identity)
        session = _Session(client)
        session.predecessors = self._idle_sessions(client)
        session.connection = self._driver.opened_dialog(
            session, dialog=dialog, identity=identity, address=address
        )
        route = "" if self._siblings is None else f"{self._siblings.route}."
        new_token = _PREFIX + route + secrets.token_urlsafe(24)
        self._sessions[new_token] = session
        self._tokens.setdefault(client, []).append(new_token)
        self._extend(new_token, session, 0)
        return _GONE, new_token

    def _idle_sessions(self, client: _Client) -> dict[str, int]:
        """Return the poll count of each of the client's sessions that is between polls."""
        sessions = {token: self._sessions[token] for token in self._tokens.get(client, ())}
        return {
            token: session.polls
            for token, session in sessions.items()
            if session.polls and not session.is_polled
        }

    def _end_replaced(self, session: _Session) -> None:
        """End the client's sessions that were not polled since this one started.

        This session then takes over their entries. Another tab with equal parameters has polled
        again in the meantime, and keeps its session.
        """
        predecessors, session.predecessors = session.predecessors, {}
        for token, polls in predecessors.items():
            other = self._sessions.get(token)
            if other is not None and other.polls == polls:
                self._end_session(token)

    def _extend(self, token: str, session: _Session, for_ms: int) -> None:
        """Keep the session for `for_ms`, plus the time that a client has to poll again."""
        if session.end is not None:
            session.end.cancel()
        if token in self._sessions:
            span_ms = for_ms + self._driver.limits.poll_gone_ms
            session.end = asyncio.get_running_loop().call_later(
                span_ms / 1_000, self._end_session, token
            )

    def _end_session(self, token: str) -> None:
        """End a session as a lost connection, which starts its grace period."""
        session = self._sessions.pop(token, None)
        if session is None:
            return
        tokens = self._tokens[session.client]
        tokens.remove(token)
        if not tokens:
            del self._tokens[session.client]
        if session.end is not None:
            session.end.cancel()
        session.close(0, "")
        self._driver.closed(session.connection)


def _session_in(request: web.Request) -> str:
    """Return the session token, from the header or else the last `token` parameter."""
    header = request.headers.get(_TOKEN_HEADER)
    values = [header] if header else request.query.getall("token", [])
    return values[-1] if values and values[-1].startswith(_PREFIX) else ""


def _client_of(request: web.Request, identity: Identity | None) -> _Client:
    """Identify the client that requests a session. It must have a valid token."""
    if identity is None:
        raise TypeError("a client without a user")
    return identity.namespace, identity.user, Claims.of(request.query).family()


def _is_user_token(token: str) -> bool:
    """Return whether this can be a user's token. Older clients also send `token=null`."""
    return token not in ("", "null") and not token.startswith(_PREFIX)
