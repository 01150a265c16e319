"""The parts of RFC 6455 that both socket libraries share: the upgrade, and the server's frames."""

import base64
import hashlib
import re
import struct
from collections.abc import Callable, Collection
from typing import Final, Protocol
from urllib.parse import parse_qsl

import msgspec
from multidict import CIMultiDict, CIMultiDictProxy, MultiDict, MultiDictProxy, MultiMapping

from presence_actors.core.ids import DEFAULT_NAMESPACE, ConnectionId
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.driver.admission import AdmissionGate
from presence_actors.edge.driver.connection import Conn
from presence_actors.wire.native import NAMESPACE_PARAMETER
from presence_actors.wire.validation import FrameRefused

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
_CLAIM: Final = re.compile(rb"GET [!-~]*?[?&]%b=([\w.-]{1,64})[& ]" % NAMESPACE_PARAMETER.encode())
_KEY_SUFFIX: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
SWITCHING = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"

TEXT: Final = 0x1
BINARY: Final = 0x2
CLOSE: Final = 0x8
PING: Final = 0x9
_FINAL: Final = 0x80
_SHORT_MAX: Final = 125
_MEDIUM_MAX: Final = 0xFFFF
#: Section 5.5: a control frame carries at most 125 bytes, two of them the code.
_REASON_BYTES_MAX: Final = 123
#: The error for an oversized frame.
TOO_BIG: Final = FrameRefused(
    ErrorCode.TOO_BIG, f"a frame may have at most {CLIENT_FRAME_BYTES_MAX} bytes"
)
#: How long input is read and discarded after a protocol error. If the socket were closed at once,
#: the client's kernel would discard the close frame too.
DISCARD_MS: Final = 500


class UpgradeRequest(Protocol):
    """The parts of a request that an upgrade check needs."""

    @property
    def headers(self) -> CIMultiDictProxy[str]:
        """The headers, with case-insensitive names."""
        ...

    @property
    def query(self) -> MultiMapping[str]:
        """The query parameters."""
        ...

    @property
    def remote(self) -> str | None:
        """The client's address."""
        ...


class Admitted(msgspec.Struct, frozen=True):
    """An admitted upgrade."""

    #: The subprotocol to answer with, if any.
    protocol: str | None
    #: Passes the open connection to the driver.
    opened: Callable[[Conn], ConnectionId]
    #: Returns whether a client that closes with this code and reason has left for good.
    is_orderly_close: Callable[[int, str], bool]
    #: Where the upgrade waits for its turn, if the client accepts no retry delay afterwards.
    gate: AdmissionGate | None = None
    #: Its namespace in that queue.
    tenant: str = DEFAULT_NAMESPACE
    #: The largest accepted frame, in bytes. Beyond: close 1009.
    frame_bytes_max: int = CLIENT_FRAME_BYTES_MAX


class Refused(msgspec.Struct, frozen=True):
    """A refused upgrade, with its HTTP response."""

    status: int
    code: str
    message: str
    headers: dict[str, str] = {}
    #: Whether to delay the response, because the client would retry at once.
    late: bool = False
    #: The limit of abuse that the client's address has exceeded, if any.
    limit: str = ""
    #: Whether the gateway takes no connection from this address, whatever its token.
    is_full: bool = False
    #: The user of a token that has the right signature.
    bearer: Identity | None = None


#: The refusal for a client that would wait too long for admission.
TOO_MANY: Final = Refused(503, ErrorCode.UNAVAILABLE, "too many clients are connecting", late=True)

UpgradeCheck = Callable[[UpgradeRequest], Admitted | Refused]


def offered_protocols(request: UpgradeRequest) -> list[str]:
    """Return the subprotocols that a client offers, in its order of preference."""
    header = ",".join(request.headers.getall("Sec-WebSocket-Protocol", []))
    return [name.strip() for name in header.split(",")]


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


def claim_of(head: bytes) -> str:
    """Return the namespace that the URL of a request names, or an empty string.

    >>> claim_of(b"GET /ws?ns=acme&to=g1 HTTP/1.1"), claim_of(b"GET /ws?dns=x HTTP/1.1 &ns=y ")
    ('acme', '')
    """
    found = _CLAIM.match(head)
    return "" if found is None else found[1].decode()


def is_whole(start: bytes) -> bool:
    """Return whether the head is complete."""
    return _END in start


def after_head(data: bytes) -> bytes:
    """Return the data that follows a complete head."""
    return data[data.index(_END) + len(_END) :]


def read_upgrade(data: bytes, *, paths: Collection[str]) -> SocketRequest | None:
    """Parse a WebSocket upgrade for one of these paths. Return None for any other request.

    Parsing is strict. Anything unusual (another method, a folded line, a body, an old protocol
    version) does not count as an upgrade here. The full HTTP server answers such a request, with
    the proper error if it is invalid.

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


def upgrade_response(key: str, protocol: str) -> bytes:
    """Return the response that opens a WebSocket (section 4.2.2)."""
    digest = hashlib.sha1(key.encode() + _KEY_SUFFIX, usedforsecurity=False).digest()
    headers = b"Sec-WebSocket-Accept: %b\r\nSec-WebSocket-Protocol: %b\r\n\r\n"
    return SWITCHING + headers % (base64.b64encode(digest), protocol.encode())


def data_frame(opcode: int, payload: bytes) -> bytes:
    r"""Return a final, unmasked server frame (section 5.2).

    >>> data_frame(TEXT, b"hi")
    b'\x81\x02hi'
    """
    first, size = _FINAL | opcode, len(payload)
    if size <= _SHORT_MAX:
        return bytes((first, size)) + payload
    if size <= _MEDIUM_MAX:
        return struct.pack("!BBH", first, 126, size) + payload
    return struct.pack("!BBQ", first, 127, size) + payload


def truncate_reason(reason: str) -> bytes:
    """Truncate a close reason to fit a close frame, at a character boundary.

    >>> len(truncate_reason("é" * 100))
    122
    """
    return reason.encode()[:_REASON_BYTES_MAX].decode(errors="ignore").encode()
