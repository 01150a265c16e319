"""Serves server-sent events: connections on which the client only receives.

Events go straight to the transport, as on a WebSocket, so a slow reader delays no other client.
"""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import HttpVersion11, web

from presence_actors.core.commands import CheckAccess
from presence_actors.core.limits import SUBSCRIPTIONS_PER_CONNECTION_MAX
from presence_actors.core.vocabulary import CloseCode, ErrorCode, Identity, Sub
from presence_actors.edge.driver.connection import FlushOnlyConn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.http.authorization import (
    PERMIT,
    TOKEN,
    Authorizer,
    RequestRefused,
    check_access,
)
from presence_actors.edge.http.parameters import cursor_of, named_in, only
from presence_actors.errors import Unavailable
from presence_actors.wire.event_stream import (
    BEAT,
    EventAdapter,
    close_event,
    retry_event,
    retry_later_stream,
)
from presence_actors.wire.validation import USER, FrameRefused, split_watched

__all__ = ["EventConn", "EventStreams"]

#: The reconnect delay after a lost stream. Readers add no jitter of their own, so those of a
#: gateway that stops reconnect together.
_RETRY_MS: Final = 2_000
#: The reconnect delay if the gateway is full or draining.
_BUSY_RETRY_MS: Final = 5_000
#: The longest heartbeat interval. A reader that allows 5 s of silence tolerates one late heartbeat.
_BEAT_MS_MAX: Final = 2_000
_MEDIA_TYPE: Final = "text/event-stream"
_HEADERS: Final = {
    "Cache-Control": "no-store",
    "Content-Type": f"{_MEDIA_TYPE}; charset=utf-8",
    "X-Accel-Buffering": "no",
    "X-Content-Type-Options": "nosniff",
}


class EventConn(FlushOnlyConn):
    """One client's stream; see `Conn`."""

    def __init__(self, transport: asyncio.Transport, *, chunked: bool) -> None:
        self._transport = transport
        self._chunked = chunked
        self._buffered: list[bytes] = []
        #: Set when the stream is to end.
        self.ended = asyncio.Event()

    def write(self, data: bytes, *, binary: bool = False) -> None:  # noqa: ARG002  # text only
        """Buffer an event."""
        self._buffered.append(data)

    def flush(self) -> None:
        """Write the buffered events to the transport as one chunk."""
        buffered, self._buffered = self._buffered, []
        if not buffered or self.ended.is_set() or self._transport.is_closing():
            return
        data = b"".join(buffered)
        self._transport.write(b"%x\r\n%b\r\n" % (len(data), data) if self._chunked else data)

    def close(self, code: int, reason: str) -> None:
        """Send the close code and reason, and end the stream."""
        if code == CloseCode.DRAIN:
            # Otherwise up to 6 s would pass between two heartbeats, and the reader would doubt.
            self.write(BEAT)
        self.write(close_event(code, reason))
        self.flush()
        self.ended.set()

    @property
    def is_backed_up(self) -> bool:
        """Whether any data is unsent."""
        return self._transport.get_write_buffer_size() > 0

    @property
    def unsent_bytes(self) -> int:
        """The size of the transport's write buffer."""
        return self._transport.get_write_buffer_size()

    def abort(self) -> None:
        """Drop the connection and discard unsent data."""
        self._transport.abort()


class EventStreams:
    """Serves ``/v1/events``."""

    def __init__(self, driver: GatewayDriver, authorizer: Authorizer, *, beat_ms: int) -> None:
        self._driver = driver
        self._authorizer = authorizer
        self._adapter = EventAdapter()
        self._beat_ms = min(beat_ms, _BEAT_MS_MAX)

    async def serve(self, request: web.Request, identity: Identity) -> web.StreamResponse:
        """Serve one stream until either side ends it.

        Raises:
            FrameRefused: The request names no topics or users, too many, or invalid ones.
            RequestRefused: The token is revoked, or does not open all topics and users.
            Unavailable: The gateway is refusing connections, and `Accept` lacks text/event-stream.
        """
        sub = _subscription_of(request)
        permits = self._authorizer.permits_of(request, identity)
        # This turns a refusal into an HTTP status. The machine checks the subscription again.
        watched = [*sub.topics, *(USER + user for user in sub.users)]
        await check_access(self._driver, identity, CheckAccess(topics=watched), permits)
        address = request.remote or ""
        full = self._driver.refusal(address)
        if full is not None:
            return self._retry_later(request, ErrorCode.UNAVAILABLE, full)
        over = self._driver.abuse.connect(address)
        if over is not None:
            self._driver.abuse.report_address(over.name, address)
            if _MEDIA_TYPE not in request.headers.get("Accept", ""):
                raise RequestRefused(over.err)
            return self._retry_later(request, over.err.code, over.err.message)
        response = web.StreamResponse(headers=_HEADERS)
        await response.prepare(request)
        transport = request.transport
        if transport is None:
            return response
        conn = EventConn(transport, chunked=request.version >= HttpVersion11)
        conn.write(retry_event(_RETRY_MS))
        conn.flush()
        connection = self._driver.opened_watcher(
            conn,
            adapter=self._adapter,
            identity=identity,
            address=address,
            sub=sub,
            permits=permits,
        )
        try:
            await self._keep_alive(conn)
        finally:
            self._driver.closed(connection)
        await self._finish(response, conn)
        return response

    def _retry_later(self, request: web.Request, code: ErrorCode, reason: str) -> web.Response:
        """Return a response that makes the reader reconnect in its own retry slot."""
        if _MEDIA_TYPE not in request.headers.get("Accept", ""):
            raise Unavailable(what=reason, where="", retry_after_ms=_BUSY_RETRY_MS)
        self._driver.refusals.note(code, cause=reason if code is ErrorCode.UNAVAILABLE else "")
        retry_ms = _BUSY_RETRY_MS + self._driver.admission.assign_retry()
        return web.Response(
            body=retry_later_stream(retry_ms, CloseCode.BUSY, reason), headers=_HEADERS
        )

    async def _keep_alive(self, conn: EventConn) -> None:
        """Send heartbeats until the gateway ends the stream. A disconnect cancels this."""
        while not conn.ended.is_set():
            try:
                async with asyncio.timeout(self._beat_ms / 1_000):
                    await conn.ended.wait()
            except TimeoutError:
                conn.write(BEAT)
                conn.flush()

    async def _finish(self, response: web.StreamResponse, conn: EventConn) -> None:
        try:
            async with asyncio.timeout(self._driver.limits.close_ms / 1_000):
                await response.write_eof()
        except (TimeoutError, ConnectionError):
            conn.abort()


def _subscription_of(request: web.Request) -> Sub:
    query = request.query
    repeated = ("topics", "users", PERMIT)
    only(query, known=(*repeated, "cursor", TOKEN), repeated=repeated)
    topics, users = split_watched(named_in(request, "topics"), named_in(request, "users"))
    count = len(topics) + len(users)
    if not count:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "name at least one room or user: ?topics=lobby,design&users=alice",
        )
    if count > SUBSCRIPTIONS_PER_CONNECTION_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY,
            f"{count} topics and users; at most {SUBSCRIPTIONS_PER_CONNECTION_MAX} are allowed",
        )
    last = request.headers.get("Last-Event-ID") or query.get("cursor") or None
    return Sub(topics=topics, users=users, cursor=cursor_of(last, what="Last-Event-ID"))
