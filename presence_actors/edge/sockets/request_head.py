"""The head of a request that arrives, read just far enough to know who is to serve it.

It is read by the letter. Whatever is unusual (another method, a folded line, a body, an old version
of anything) is no upgrade for us: a full HTTP server answers it, with the right refusal if it is
wrong.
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
    "behind_head",
    "is_whole",
    "may_be_request",
    "may_be_upgrade",
    "read_upgrade",
]

#: Bytes of a head. Beyond: it is not read here.
HEAD_BYTES_MAX: Final = 16 * 1024
#: The same of a request that is none for a socket: addresses may hold a thousand names.
_ANY_HEAD_BYTES_MAX: Final = 64 * 1024

_EOL: Final = b"\r\n"
_END: Final = _EOL + _EOL
_LINE: Final = re.compile(r"GET (/[!-~]*) HTTP/1\.1")
#: Headers, each a name (RFC 9110, section 5.6.2) and a value on one line.
_FIELD: Final = re.compile(r"([!#$%&'*+.^_`|~0-9A-Za-z-]+):([^\x00-\x08\x0a-\x1f\x7f]*)\r\n")
_FIELDS: Final = re.compile(f"(?:{_FIELD.pattern})*")
_KEY: Final = re.compile(r"[A-Za-z0-9+/]{22}==")


class SocketRequest:
    """A request for a WebSocket that is well-formed; see `UpgradeRequest`."""

    __slots__ = ("_query", "headers", "path", "remote")

    def __init__(self, path: str, query: str, headers: CIMultiDict[str]) -> None:
        self.path = path
        self._query = query
        self.headers: CIMultiDictProxy[str] = CIMultiDictProxy(headers)
        #: The address that it comes from, as far as that is known.
        self.remote: str | None = None

    @property
    def key(self) -> str:
        """What the answer has to prove that it has read."""
        return self.headers["Sec-WebSocket-Key"]

    @property
    def query(self) -> MultiDictProxy[str]:
        """The parameters behind the question mark."""
        return MultiDictProxy(MultiDict(parse_qsl(self._query, keep_blank_values=True)))


def may_be_upgrade(start: bytes) -> bool:
    """Whether what begins so may become a request that `read_upgrade` takes.

    >>> may_be_upgrade(b"GE"), may_be_upgrade(b"GET /ws"), may_be_upgrade(b"POST /v1/heartbeat")
    (True, True, False)
    """
    return start[:5] == b"GET /"[: len(start)] and len(start) <= HEAD_BYTES_MAX


def may_be_request(start: bytes) -> bool:
    """Whether what begins so may become the head of a request, be it for a socket or not.

    >>> may_be_request(b"POST /v1/heart"), may_be_request(b"{}")
    (True, False)
    """
    return start[:1].isupper() and len(start) <= _ANY_HEAD_BYTES_MAX


def is_whole(start: bytes) -> bool:
    """Whether the head has come in to its end."""
    return _END in start


def behind_head(data: bytes) -> bytes:
    """What came in behind a head that is whole."""
    return data[data.index(_END) + len(_END) :]


def read_upgrade(data: bytes, *, paths: Collection[str]) -> SocketRequest | None:
    """The request for a WebSocket at one of these paths, if that is what stands here.

    Args:
        data: A whole head, and whatever came in behind it.
        paths: Where there are sockets.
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
    """As aiohttp reads the values of headers: names of people are in UTF-8."""
    return text if text.isascii() else text.encode("latin-1").decode(errors="surrogateescape")


def _is_upgrade(headers: CIMultiDict[str]) -> bool:
    """RFC 6455, section 4.2.1."""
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
