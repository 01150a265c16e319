"""Builds JSON responses. Errors have the same codes as on the WebSocket."""

from collections.abc import Mapping
from typing import Final

import msgspec
from aiohttp import web

from presence_actors.core.grants import Action
from presence_actors.core.vocabulary import Err, ErrorCode, Identity

_ENCODER: Final = msgspec.json.Encoder()
_UNAUTHORIZED: Final = 401
#: The HTTP status for each error code. All other codes map to 400.
_STATUSES: Final = {
    ErrorCode.UNAUTHORIZED: 401,
    ErrorCode.TOKEN_EXPIRED: 401,
    ErrorCode.FORBIDDEN: 403,
    ErrorCode.KICKED: 409,
    ErrorCode.TOO_BIG: 413,
    ErrorCode.RATE_LIMITED: 429,
    ErrorCode.UNAVAILABLE: 503,
}
_RETRIED: Final = (429, 503)
#: The headers of every JSON response.
HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}


class Failure(msgspec.Struct, frozen=True, omit_defaults=True):
    """An error, with a machine-readable code and a human-readable message."""

    code: str
    message: str
    #: For a missing permission: the topic, and the action that is not allowed there.
    target: str | None = None
    action: Action | None = None


class ErrorResponse(web.Response):
    """A JSON response that refuses a request. The server counts these by `code`."""

    def __init__(
        self, status: int, body: Mapping[str, object], headers: dict[str, str] | None = None
    ) -> None:
        super().__init__(
            status=status,
            body=encode(body),
            content_type="application/json",
            headers={**HEADERS, **(headers or {})},
        )
        self.code, self.message = str(body["code"]), str(body["message"])
        self.action, self.target = str(body.get("action", "")), str(body.get("target", ""))
        #: The caller, if a token with the right signature has named her.
        self.bearer: Identity | None = None
        #: A fixed text for the log, which never gets the body.
        self.cause = ""


def encode(body: object) -> bytes:
    """Encode a body as JSON."""
    return _ENCODER.encode(body)


def answer(
    body: object, *, status: int = 200, headers: dict[str, str] | None = None
) -> web.Response:
    """Return a JSON response that must not be cached."""
    return web.Response(
        status=status,
        body=encode(body),
        content_type="application/json",
        headers={**HEADERS, **(headers or {})},
    )


def failure(
    status: int, code: str, message: str, *, headers: dict[str, str] | None = None
) -> ErrorResponse:
    """Return an error response with a machine-readable code and a human-readable message."""
    if status == _UNAUTHORIZED:
        # RFC 9110, section 15.5.2: a 401 names the required scheme.
        headers = {"WWW-Authenticate": "Bearer", **(headers or {})}
    return ErrorResponse(status, {"code": code, "message": message}, headers)


def refusal(err: Err) -> ErrorResponse:
    """Return the error response for a refusal. A missing permission adds `target` and `action`."""
    status = _STATUSES.get(err.code, 400)
    if err.topic is not None and err.action is not None:
        body = {"code": err.code, "message": err.message, "target": err.topic, "action": err.action}
        return ErrorResponse(status, body)
    retry_s = -(-(err.retry_after_ms or 1_000) // 1_000)
    headers = {"Retry-After": str(retry_s)} if status in _RETRIED else None
    return failure(status, err.code, err.message, headers=headers)
