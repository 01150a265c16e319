"""The native protocol ``presence.v1.msgpack``: the objects of `wire.native`, as MessagePack.

Each binary frame is one map with the same field names, validated by the same `message_of`. Frames
are a quarter smaller than in JSON and take no longer to encode or decode.
"""

from typing import Final, cast

import msgpack
import msgspec

from presence_actors.core.vocabulary import ClientMessage, ErrorCode, Ping, ServerMessage
from presence_actors.wire.native_messages import (
    DuplicateField,
    FrameType,
    check_newer_type,
    check_size,
    message_of,
    unique_fields,
)
from presence_actors.wire.validation import FrameRefused, is_representable

SUBPROTOCOL: Final = "presence.v1.msgpack"

_ENCODER: Final = msgspec.msgpack.Encoder()
_SERVER: Final = msgspec.msgpack.Decoder(ServerMessage)
_TYPE: Final = msgspec.msgpack.Decoder(FrameType)
#: A heartbeat, by far the most common frame: a map of one field, or of two with `t`.
_PLAIN_PING: Final = _ENCODER.encode({"type": "ping"})
_PING_WITH_T: Final = b"\x82" + _PLAIN_PING[1:] + _ENCODER.encode("t")
_NUMBER: Final = msgspec.msgpack.Decoder(int | float)
#: Types common to MessagePack and JSON (a bool is an int). This excludes bytes and extensions.
_JSON_KINDS: Final = (int, float, str, list, dict)


# --- a gateway's side ---------------------------------------------------------------------------


def encode_server(message: ServerMessage) -> bytes:
    """Encode a message to a client."""
    return _ENCODER.encode(message)


class MsgpackAdapter:
    """Adapts this protocol to the edge's codec interface."""

    #: Whether its frames are binary.
    binary: Final = True
    #: A heartbeat that needs no reply, as our clients encode it.
    heartbeat: Final = _ENCODER.encode(Ping(quiet=True))

    def decode(self, frame: str | bytes) -> ClientMessage | None:
        """Decode a client's binary frame; see `decode_client`."""
        if isinstance(frame, str):
            raise FrameRefused(
                ErrorCode.BAD_FRAME, "the frame is text; this protocol has binary frames only"
            )
        return decode_client(frame)

    def encode(self, message: ServerMessage) -> bytes:
        """Encode a message to a client."""
        return _ENCODER.encode(message)


def decode_client(frame: bytes) -> ClientMessage | None:
    """Decode a client's frame. Return None for an unknown type marked optional (`opt` is 1).

    Ids are normalised and topics get their prefix.

    Raises:
        FrameRefused: The frame is invalid.
    """
    if frame == _PLAIN_PING:
        return Ping()
    check_size(frame)
    if frame.startswith(_PING_WITH_T):
        ping = _plain_ping(frame)
        if ping is not None:
            return ping
    return message_of(_parse(frame))


def _plain_ping(frame: bytes) -> Ping | None:
    try:
        t = _NUMBER.decode(memoryview(frame)[len(_PING_WITH_T) :])
    except msgspec.DecodeError:
        return None
    return Ping(t=t) if is_representable(t) else None


def _parse(frame: bytes) -> dict[str, object]:
    try:
        parsed: object = msgpack.unpackb(frame, object_pairs_hook=_checked_map, strict_map_key=True)
    except DuplicateField as duplicate:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"the field {duplicate} appears twice"
        ) from duplicate
    except UnicodeError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "a string of the frame is not UTF-8") from error
    except (ValueError, RecursionError) as error:
        # Some of msgpack's errors have no message.
        reason = str(error) or type(error).__name__
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"the frame is not valid MessagePack: {reason:.200}"
        ) from error
    if not isinstance(parsed, dict):
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"the frame must be a MessagePack map, not a {type(parsed).__name__}",
        )
    return cast("dict[str, object]", parsed)


def _checked_map(pairs: list[tuple[object, object]]) -> dict[str, object]:
    for name, value in pairs:
        if not isinstance(name, str):
            raise ValueError("a field name is not a string")  # noqa: TRY004  # like all parse errors
        _check_kind(value)
    return unique_fields(cast("list[tuple[str, object]]", pairs))


def _check_kind(value: object) -> None:
    """Refuse a value that JSON cannot represent. Other clients in the room may use JSON."""
    if value is not None and not isinstance(value, _JSON_KINDS):
        raise ValueError(f"JSON cannot represent a value of type {type(value).__name__}")
    if isinstance(value, list):
        for member in value:
            _check_kind(member)


# --- a client's side ----------------------------------------------------------------------------


def encode_client(message: ClientMessage) -> bytes:
    """Encode a message to a gateway."""
    return _ENCODER.encode(message)


def decode_server(frame: bytes) -> ServerMessage | None:
    """Decode a gateway's frame. Return None for a type that is newer than this code.

    Raises:
        RemoteProtocolError: The frame is not valid in this protocol.
    """
    try:
        return _SERVER.decode(frame)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        check_newer_type(frame, error, _TYPE.decode, SUBPROTOCOL)
        return None
