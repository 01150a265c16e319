"""Parses a request head just far enough to route the connection.

Parsing is strict. Anything unusual (another method, a folded line, a body, an old protocol version)
does not count as an upgrade here. The full HTTP server answers such a request, with the proper
error if it is invalid.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final
from urllib.parse import parse_qsl

from multidict import CIMultiDict, CIMultiDictProxy, MultiDict, MultiDictProxy

__all__ = [
    "HEAD_BYTES_MAX",
    "SocketRequest",
    "after_head",
    "is_whole",
    "may_be_request",
    "may_be_upgrade",
    "read_upgrade",
]

#: The maximum size of an upgrade's head. Beyond: it is not parsed here.
HEAD_BYTES_MAX: Final = 16 * 1024
#: The maximum size of any other request's head. Its URL may contain a thousand names.
_ANY_HEAD_BYTES_MAX: Final = 64 * 1024

_EOL: Final = b"\r\n"
_END: Final = _EOL + _EOL
_LINE: Final = re.compile(r"GET (/[!-~]*) HTTP/1\.1")
#: Headers, each a name (RFC 9110, section 5.6.2) and a value on one line.
_FIELD: Final = re.compile(r"([!#$%&'*+.^_`|~0-9A-Za-z-]+):([^\x00-\x08\x0a-\x1f\x7f]*)\r\n")
_FIELDS: Final = re.compile(f"(?:{_FIELD.pattern})*")
_KEY: Final = re.compile(r"[A-Za-z0-9+/]{22}==")


class SocketRequest:
    """A well-formed WebSocket upgrade request; see `UpgradeRequest`."""

    __slots__ = ("_query", "headers", "path", "remote")

    def __init__(self, path: str, query: str, headers: CIMultiDict[str]) -> None:
        self.path = path
        self._query = query
        self.headers: CIMultiDictProxy[str] = CIMultiDictProxy(headers)
        #: The client's address, if known.
        self.remote: str | None = None

    @property
    def key(self) -> str:
        """The Sec-WebSocket-Key, from which the response derives its accept key."""
        return self.headers["Sec-WebSocket-Key"]

    @property
    def query(self) -> MultiDictProxy[str]:
        """The query parameters."""
        return MultiDictProxy(MultiDict(parse_qsl(self._query, keep_blank_values=True)))


def may_be_upgrade(start: bytes) -> bool:
    """Return whether these bytes can start a request that `read_upgrade` accepts.

    >>> may_be_upgrade(b"GE"), may_be_upgrade(b"GET /ws"), may_be_upgrade(b"POST /v1/heartbeat")
    (True, True, False)
    """
    return start[:5] == b"GET /"[: len(start)] and len(start) <= HEAD_BYTES_MAX


def may_be_request(start: bytes) -> bool:
    """Return whether these bytes can start any HTTP request head.

    >>> may_be_request(b"POST /v1/heart"), may_be_request(b"{}")
    (True, False)
    """
    return start[:1].isupper() and len(start) <= _ANY_HEAD_BYTES_MAX


def is_whole(start: bytes) -> bool:
    """Return whether the head is complete."""
    return _END in start


def after_head(data: bytes) -> bytes:
    """Return the data that follows a complete head."""
    return data[data.index(_END) + len(_END) :]


def read_upgrade(data: bytes, *, paths: Collection[str]) -> SocketRequest | None:
    """Parse a WebSocket upgrade for one of these paths. Return None for any other request.

    Args:
        data: A complete head, and any data after it.
        paths: The WebSocket paths.
    """
    text = data[: data.index(_END) + len(_EOL)].decode("latin-1")
    line, _, rest = text.partition("\r\n")
    match = _LINE.fullmatch(line)
    if match is None:
        return None
    path, _, query = match[1].partition("?")
    if path not in paths:
        return None
    headers = _headers(rest)
    if headers is None or not _is_upgrade(headers):
        return None
    return SocketRequest(path, query, headers)


def _headers(text: str) -> CIMultiDict[str] | None:
    if _FIELDS.fullmatch(text) is None:
        return None
    return CIMultiDict([(name, _value(value.strip(" \t"))) for name, value in _FIELD.findall(text)])


def _value(text: str) -> str:
    """Decode a header value as UTF-8, as aiohttp does. It may contain a user name."""
    return text if text.isascii() else text.encode("latin-1").decode(errors="surrogateescape")


def _is_upgrade(headers: CIMultiDict[str]) -> bool:
    """Return whether the headers satisfy RFC 6455, section 4.2.1."""
    return (
        headers.get("Upgrade", "").lower() == "websocket"
        and "upgrade" in [word.strip() for word in headers.get("Connection", "").lower().split(",")]
        and headers.getall("Sec-WebSocket-Version", []) == ["13"]
        and len(headers.getall("Sec-WebSocket-Key", [])) == 1
        and _KEY.fullmatch(headers["Sec-WebSocket-Key"]) is not None
        and len(headers.getall("Host", [])) == 1
        and headers.get("Content-Length", "0") == "0"
        and "Transfer-Encoding" not in headers
    )
