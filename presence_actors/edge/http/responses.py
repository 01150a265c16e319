"""Builds JSON responses, including errors."""

from __future__ import annotations

from typing import Final

import msgspec
from aiohttp import web

__all__ = ["HEADERS", "answer", "encode", "failure"]

_ENCODER: Final = msgspec.json.Encoder()
_UNAUTHORIZED: Final = 401
#: The headers of every JSON response.
HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}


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
) -> web.Response:
    """Return an error response with a machine-readable code and a human-readable message."""
    if status == _UNAUTHORIZED:
        # RFC 9110, section 15.5.2: a 401 names the required scheme.
        headers = {"WWW-Authenticate": "Bearer", **(headers or {})}
    return answer({"code": code, "message": message}, status=status, headers=headers)
