"""Encodes and decodes Phoenix Channels frames, in versions 1 and 2 of the JSON serialiser.

=========  =========================================================
version 2  ``[join_ref, ref, topic, event, payload]``
version 1  ``{"topic":…, "event":…, "payload":…, "ref":…}``
binary     version 2 only: a kind, sizes of one byte each, texts, raw payload
=========  =========================================================

====  ==============  =====================================================  ==================
kind  direction       sizes, then texts                                      payload
====  ==============  =====================================================  ==================
0     from a client   join_ref, ref, topic, event                            any bytes
3     from a client   join_ref, ref, topic, event, metadata; encoding        bytes or JSON
4     to a client     topic, event, metadata; encoding                       bytes or JSON
====  ==============  =====================================================  ==================

Kinds 3 and 4 are Supabase's broadcasts, with a byte for the payload's encoding. This server never
sends kinds 1 and 2, Phoenix's binary reply and binary broadcast.

A ref is a client's counter and is echoed unchanged. A push to many subscribers is encoded once:
only the `join_ref` at the start of the frame differs between them.
"""

import enum
import json
from collections.abc import Mapping
from typing import Final, cast

import msgspec

from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX, ID_CHARACTERS_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.wire.validation import FrameRefused, json_error_reason

BROADCAST: Final = "broadcast"
CLOSE: Final = "phx_close"
ERROR: Final = "phx_error"
JOIN: Final = "phx_join"

Ref = str | int | None

_PUSH: Final = 0
_USER_PUSH: Final = 3
_USER_BROADCAST: Final = 4
#: Per kind: the number of leading strings, and whether an encoding byte follows their sizes.
_TEXTS: Final = {_PUSH: (4, 0), _USER_PUSH: (5, 1)}
_RAW: Final = 0
_JSON: Final = 1
_FIELDS: Final = 5
TEXT_BYTES_MAX: Final = 255
_INTEGER_MAX: Final = (1 << 63) - 1

_DECODER: Final = msgspec.json.Decoder()
_ENCODER: Final = msgspec.json.Encoder()


class _Head(msgspec.Struct):
    """A frame of version 1 without its payload."""

    topic: str
    event: str
    ref: str | int | None = None
    join_ref: str | int | None = None


_OBJECT_HEAD: Final = msgspec.json.Decoder(_Head)
_LIST_HEAD: Final = msgspec.json.Decoder(
    tuple[str | int | None, str | int | None, str, str, msgspec.Raw]
)


class Version(enum.IntEnum):
    """The version of the frame format."""

    V1 = 1
    V2 = 2


class BroadcastPayload(msgspec.Struct, frozen=True):
    """The event and payload of a broadcast. The payload is JSON, or raw bytes if `binary`."""

    event: str
    payload: bytes
    binary: bool
    #: The client's options for the server, as JSON.
    metadata: str = ""
    #: As in `Broadcast`.
    whole: bytes = b""


class Frame(msgspec.Struct, frozen=True, kw_only=True):
    """A frame from a client.

    The payload is any JSON value, the bytes of a binary push, or the `BroadcastPayload` of a binary
    broadcast.
    """

    join_ref: Ref
    ref: Ref
    topic: str
    event: str
    payload: object
    #: Why the payload was not read.
    refusal: str | None = None


def version_of(vsn: str | None) -> Version | None:
    """Return the version that the `vsn` parameter requests, or None if it is unsupported.

    >>> version_of(None), version_of("2.0.0"), version_of("3.0.0")
    (<Version.V1: 1>, <Version.V2: 2>, None)
    """
    if vsn is None:
        return Version.V1
    major, _, rest = vsn.partition(".")
    minor, _, patch = rest.partition(".")
    if minor != "0" or not patch.isdecimal() or not patch.isascii():
        return None
    return {"1": Version.V1, "2": Version.V2}.get(major)


# --- from clients -------------------------------------------------------------------------------


def decode_frame(version: Version, data: str | bytes) -> Frame:
    """Decode a client's text frame (str) or binary frame (bytes).

    If the frame is too long or its payload is unreadable, decode only the refs, topic and event,
    which suffice for a reply, and set `refusal`.

    Raises:
        FrameRefused: The data is not a frame of this version.
    """
    try:
        size = len(data.encode() if isinstance(data, str) else data)
    except UnicodeEncodeError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "the frame is not UTF-8") from error
    if size > CLIENT_FRAME_BYTES_MAX:
        reason = f"the frame has {size} bytes; at most {CLIENT_FRAME_BYTES_MAX} are allowed"
        try:
            head = _decode_head(version, data)
        except (FrameRefused, msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise FrameRefused(ErrorCode.TOO_BIG, reason) from error
        return msgspec.structs.replace(head, payload=None, refusal=reason)
    if isinstance(data, bytes):
        return _decode_binary(version, data)
    try:
        parsed: object = _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeError) as error:
        reason = f"the frame is not valid JSON: {json_error_reason(data, error)}"
        return _decode_refused(version, data, reason)
    except RecursionError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "the frame is nested too deep") from error
    return _decode_parsed(version, parsed)


def _decode_refused(version: Version, data: str, reason: str) -> Frame:
    """Decode a frame that has NaN, a lone surrogate or the like, and mark it as refused."""
    try:
        frame = _decode_parsed(version, json.loads(data))
    except (ValueError, RecursionError, FrameRefused) as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, reason) from error
    return msgspec.structs.replace(frame, payload=None, refusal=reason)


def _decode_parsed(version: Version, parsed: object) -> Frame:
    return _decode_list(parsed) if version is Version.V2 else _decode_object(parsed)


def _decode_head(version: Version, data: str | bytes) -> Frame:
    """Decode a frame without its payload. Skipping the payload costs almost nothing."""
    if isinstance(data, bytes):
        return _decode_binary(version, data)
    if version is Version.V1:
        return _decode_object(msgspec.structs.asdict(_OBJECT_HEAD.decode(data)))
    return _decode_list([*_LIST_HEAD.decode(data)])


def _decode_list(parsed: object) -> Frame:
    if not isinstance(parsed, list) or len(parsed) < _FIELDS:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "a version 2 frame must be an array of join_ref, ref, topic, event, payload",
        )
    fields = cast("list[object]", parsed)
    return _frame(fields[0], fields[1], fields[2], fields[3], fields[4])


def _decode_object(parsed: object) -> Frame:
    if not isinstance(parsed, dict):
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "a version 1 frame must be an object with topic, event, payload and ref",
        )
    fields = cast("dict[str, object]", parsed)
    return _frame(
        fields.get("join_ref"),
        fields.get("ref"),
        fields.get("topic"),
        fields.get("event"),
        fields.get("payload", {}),
    )


def _decode_binary(version: Version, data: bytes) -> Frame:
    if version is not Version.V2:
        raise FrameRefused(ErrorCode.BAD_FRAME, "version 1 has text frames only")
    count, extra = _TEXTS.get(data[0] if data else -1, (0, 0))
    start = 1 + count + extra
    if not count or len(data) < start:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "a binary frame must start with kind 0 (push) and four sizes, or kind 3 (broadcast), "
            "five sizes and an encoding",
        )
    texts: list[str] = []
    try:
        for size in data[1 : 1 + count]:
            piece = data[start : start + size]
            if len(piece) < size:
                raise FrameRefused(ErrorCode.BAD_FRAME, "the binary frame ends too early")
            texts.append(_text_of(piece, kind=data[0]))
            start += size
    except UnicodeDecodeError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "the frame is not UTF-8") from error
    join_ref, ref, topic, event, *rest = texts
    payload: object = data[start:]
    if extra:
        encoding = data[count + 1]
        if encoding not in (_RAW, _JSON):
            raise FrameRefused(
                ErrorCode.BAD_FRAME, "the encoding of a broadcast must be 0 (bytes) or 1 (JSON)"
            )
        payload = BroadcastPayload(event, data[start:], encoding == _RAW, rest[0])
        event = BROADCAST
    return _frame(join_ref or None, ref or None, topic, event, payload)


def _text_of(piece: bytes, *, kind: int) -> str:
    """Decode a string in a binary frame.

    Broadcasts fall back to Latin-1, because realtime-js before 2.111 writes one byte per character.
    """
    try:
        return piece.decode()
    except UnicodeDecodeError:
        if kind != _USER_PUSH:
            raise
        return piece.decode("latin-1")


def _frame(join_ref: object, ref: object, topic: object, event: object, payload: object) -> Frame:
    if not isinstance(topic, str) or not isinstance(event, str):
        raise FrameRefused(ErrorCode.BAD_FRAME, "topic and event must be strings")
    return Frame(
        join_ref=_ref(join_ref, "join_ref"),
        ref=_ref(ref, "ref"),
        topic=topic,
        event=event,
        payload=payload,
    )


def _ref(value: object, what: str) -> Ref:
    if value is None:
        return None
    if isinstance(value, str) and len(value) <= ID_CHARACTERS_MAX:
        return value
    if isinstance(value, int) and not isinstance(value, bool) and abs(value) <= _INTEGER_MAX:
        return value
    raise FrameRefused(ErrorCode.BAD_FRAME, f"{what} must be a short string or null")


# --- to clients ---------------------------------------------------------------------------------


def encode_json(value: object) -> bytes:
    """Encode a value as JSON."""
    return _ENCODER.encode(value)


def _encode_echoed(value: object) -> bytes:
    """Encode a value that is echoed to its sender, even if it has a lone surrogate."""
    try:
        return _ENCODER.encode(value)
    except UnicodeEncodeError:
        return json.dumps(value).encode()


def reply_frame(
    version: Version, *, join_ref: Ref, ref: Ref, topic: str, status: str, response: object
) -> bytes:
    """Encode the reply to a frame. `response` is an object."""
    payload = _ENCODER.encode({"status": status, "response": response})
    return _encode_frame(version, join_ref, ref, topic, "phx_reply", payload)


def close_frame(version: Version, *, join_ref: Ref, topic: str) -> bytes:
    """Encode `phx_close`, which ends a channel permanently."""
    return _encode_frame(version, join_ref, join_ref, topic, CLOSE, b"{}")


def error_frame(version: Version, *, join_ref: Ref, topic: str, reason: str) -> bytes:
    """Encode `phx_error`, which ends a channel but lets the client rejoin."""
    payload = _ENCODER.encode({"reason": reason})
    return _encode_frame(version, join_ref, join_ref, topic, ERROR, payload)


def tail(version: Version, *, topic: str, event: str, payload: bytes) -> bytes:
    """Encode the part of a push that all subscribers share. `push_frame` completes it."""
    if version is Version.V2:
        return b"".join(
            (b",null,", _ENCODER.encode(topic), b",", _ENCODER.encode(event), b",", payload, b"]")
        )
    return _object(topic, event, payload, None)


def push_frame(version: Version, join_ref: Ref, shared: bytes) -> bytes:
    """Complete a shared push with one subscriber's `join_ref`."""
    if version is Version.V2:
        return b"[" + _ENCODER.encode(join_ref) + shared
    return shared


def broadcast_frame(
    *, topic: str, event: str, payload: bytes, is_json: bool = False, metadata: bytes = b""
) -> bytes:
    """Encode a binary broadcast in version 2. Topic and event have at most 255 bytes each."""
    texts = (topic.encode(), event.encode(), metadata)
    sizes = bytes(len(text) for text in texts)
    head = bytes((_USER_BROADCAST, *sizes, _JSON if is_json else _RAW))
    return b"".join((head, *texts, payload))


def _encode_frame(
    version: Version, join_ref: Ref, ref: Ref, topic: str, event: str, payload: bytes
) -> bytes:
    if version is Version.V1:
        return _object(topic, event, payload, ref)
    head = _encode_echoed([join_ref, ref, topic, event])
    return b"".join((head[:-1], b",", payload, b"]"))


def _object(topic: str, event: str, payload: bytes, ref: Ref) -> bytes:
    # The stock Python client's parser requires `ref`, even if it is null.
    return b"".join(
        (
            b'{"topic":',
            _encode_echoed(topic),
            b',"event":',
            _ENCODER.encode(event),
            b',"payload":',
            payload,
            b',"ref":',
            _encode_echoed(ref),
            b"}",
        )
    )


# --- stock clients that need other frames than the JavaScript ones --------------------------------


class Quirks(msgspec.Struct, frozen=True, kw_only=True, cache_hash=True):
    """How a stock client differs from the JavaScript ones."""

    #: It closes the connection on a frame above 1 MiB.
    small_frames: bool = False
    #: It keeps one meta per key, applies leaves before joins, and reads a state as joins.
    one_meta: bool = False
    #: After `phx_error` it rejoins only on a new connection.
    stalls_on_error: bool = False
    #: In version 1 it would apply the `phx_close` of a channel that it left to a later channel.
    misreads_close: bool = False
    #: It reads only the `payload` of a broadcast.
    payload_only: bool = False
    #: It disconnects on a text broadcast whose `payload` is not an object.
    objects_only: bool = False


NO_QUIRKS: Final = Quirks()
PYTHON: Final = Quirks(small_frames=True, misreads_close=True, payload_only=True)
SWIFT: Final = Quirks(small_frames=True, one_meta=True, stalls_on_error=True)
KOTLIN: Final = Quirks(one_meta=True, stalls_on_error=True, payload_only=True, objects_only=True)

_LIBRARIES: Final = {"supabase-swift": SWIFT, "realtime-swift": SWIFT, "supabase-kt": KOTLIN}


def quirks_of(headers: Mapping[str, str]) -> Quirks:
    """Return the quirks of the client that sent these request headers.

    >>> quirks_of({"User-Agent": "Python/3.11 websockets/15.0.1"}) is PYTHON
    True
    """
    library = headers.get("X-Client-Info", "").partition("/")[0]
    is_python = " websockets/" in f" {headers.get('User-Agent', '')}"
    return _LIBRARIES.get(library, PYTHON if is_python else NO_QUIRKS)
