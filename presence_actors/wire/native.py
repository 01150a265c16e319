"""The native protocol ``presence.v1.json``: one JSON object with a `type` per text frame.

Converts between frames and `core.vocabulary`. This module and `wire.native_messages` make all
checks that need only the frame: its structure, its values and the limits in `core.limits`. The
gateway machine makes the checks that need the session, such as room membership and rate limits.
`wire.native_msgpack` encodes the same frames in MessagePack.

Gateways use `NativeAdapter`; clients use `encode_client` and `decode_server`.
Unknown fields are ignored in both directions, so that either side may be older. docs/protocol.md
describes every frame.
"""

import json
from typing import Final, cast

import msgspec

from presence_actors.core.vocabulary import ClientMessage, ErrorCode, Ping, ServerMessage
from presence_actors.wire.native_messages import (
    DuplicateField,
    FrameType,
    check_newer_type,
    check_size,
    message_of,
    request_id,
    unique_fields,
)
from presence_actors.wire.validation import LONE_SURROGATE, FrameRefused, is_representable

SUBPROTOCOL: Final = "presence.v1.json"
#: In the URL of a socket, it names the namespace of the token that will follow.
NAMESPACE_PARAMETER: Final = "ns"

_PING_START: Final = b'{"type":"ping"'
_PING_BYTES_MAX: Final = 64

_ENCODER: Final = msgspec.json.Encoder()
_PING: Final = msgspec.json.Decoder(Ping)
_SERVER: Final = msgspec.json.Decoder(ServerMessage)
_TYPE: Final = msgspec.json.Decoder(FrameType)


# --- a gateway's side ---------------------------------------------------------------------------


def encode_server(message: ServerMessage) -> str:
    """Encode a message to a client."""
    return _ENCODER.encode(message).decode()


class NativeAdapter:
    """Adapts this protocol to the edge's codec interface."""

    #: Whether its frames are binary.
    binary: Final = False
    #: A heartbeat that needs no reply, as sent by our clients and any that omit whitespace.
    heartbeat: Final = _ENCODER.encode(Ping(quiet=True)).decode()

    def decode(self, frame: str | bytes) -> ClientMessage | None:
        """Decode a client's text frame; see `decode_client`."""
        if isinstance(frame, bytes):
            raise FrameRefused(
                ErrorCode.BAD_FRAME, "the frame is binary; this protocol has text frames only"
            )
        return decode_client(frame)

    def encode(self, message: ServerMessage) -> bytes:
        """Encode a message to a client."""
        return _ENCODER.encode(message)


def decode_client(frame: str | bytes) -> ClientMessage | None:
    """Decode a client's frame. Return None for an unknown type marked optional (``"opt":1``).

    Ids are normalised and topics get their prefix.

    Raises:
        FrameRefused: The frame is invalid.
    """
    data = _as_bytes(frame)
    if len(data) <= _PING_BYTES_MAX and data.startswith(_PING_START):
        ping = _plain_ping(data)
        if ping is not None:
            return ping
    try:
        fields = _parse(data)
    except FrameRefused as refused:
        refused.id = _id_in(data)
        raise
    return message_of(fields)


def _id_in(data: bytes) -> int | str | None:
    """Return the id of a frame that only the strict parser refuses, so that its call can fail."""
    try:
        parsed = json.loads(data.decode())
        request = request_id(parsed) if isinstance(parsed, dict) else None
        _ENCODER.encode(request)
    except ValueError, RecursionError:
        return None
    return request


def _as_bytes(frame: str | bytes) -> bytes:
    try:
        data = frame.encode() if isinstance(frame, str) else frame
    except UnicodeEncodeError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "the frame is not UTF-8") from error
    check_size(data)
    return data


def _plain_ping(data: bytes) -> Ping | None:
    """Decode a heartbeat, by far the most common frame, or return None to use the full parser."""
    try:
        ping = _PING.decode(data)
    except msgspec.DecodeError:
        return None
    # One colon per decoded field rules out duplicate fields.
    if data.count(b":") != 1 + (ping.t is not None) + ping.quiet or not is_representable(ping.t):
        return None
    return ping


def _parse(data: bytes) -> dict[str, object]:
    try:
        text = data.decode()
        parsed: object = _PARSER.decode(text)
        if "\\" in text:
            # Only an escape can produce a lone surrogate, which could not be encoded for peers.
            _ENCODER.encode(parsed)
    except DuplicateField as duplicate:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"the field {duplicate} appears twice"
        ) from duplicate
    except UnicodeEncodeError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, LONE_SURROGATE) from error
    except UnicodeDecodeError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "the frame is not UTF-8") from error
    except RecursionError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "the frame is nested too deep") from error
    except ValueError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, f"the frame is not valid JSON: {error}") from error
    if not isinstance(parsed, dict):
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"the frame must be a JSON object, not a {type(parsed).__name__}"
        )
    return cast("dict[str, object]", parsed)


def _refuse_constant(name: str) -> float:
    raise ValueError(f"{name} is not a JSON value")


_PARSER: Final = json.JSONDecoder(object_pairs_hook=unique_fields, parse_constant=_refuse_constant)


# --- a client's side ----------------------------------------------------------------------------


def encode_client(message: ClientMessage) -> str:
    """Encode a message to a gateway."""
    return _ENCODER.encode(message).decode()


def decode_server(frame: str | bytes) -> ServerMessage | None:
    """Decode a gateway's frame. Return None for a type that is newer than this code.

    Raises:
        RemoteProtocolError: The frame is not valid in this protocol.
    """
    try:
        return _SERVER.decode(frame)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        check_newer_type(frame, error, _TYPE.decode, SUBPROTOCOL)
        return None
