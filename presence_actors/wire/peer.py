"""What our own processes say to each other: one frame is all messages of one turn, in MessagePack.

A frame is an array of two: the version of this format, and the CRC-32 of the messages with these.
The version is read before anything else, so that a frame of another release is refused by name and
not misread. The checksum is there because a frame with one wrong byte may well be another frame,
and what it claims to have been seen would never be sent again; that of TCP misses some.

Rows go one by one, as arrays: most messages have a few, and to write and read columns costs more
than a hundred microseconds however short they are. Deltas between replicas may be long: those of
more than `LISTED_ROWS_MAX` rows go in columns (`crdt.packed_rows`).
"""

from __future__ import annotations

import zlib
from typing import Final, cast

import msgspec

from crdt import PackedRow, PackedRows, Row, Rows, VersionVector
from presence_actors.core.messages import PeerMessage
from presence_actors.errors import RemoteProtocolError, VersionRefused

__all__ = ["VERSION", "decode_frame", "encode_frame"]

#: Grows with the form of a message, and with the meaning of a row's status byte or value.
VERSION: Final = 8
#: Packed rows of one message that are not worth columns.
LISTED_ROWS_MAX: Final = 12


def encode_frame(messages: list[PeerMessage]) -> bytes:
    """The frame that carries these messages, in their order."""
    body = _ENCODER.encode(messages)
    return _ENCODER.encode((VERSION, (zlib.crc32(body), msgspec.Raw(body))))


def decode_frame(data: bytes, *, peer: str = "peer") -> list[PeerMessage]:
    """The messages of a frame; takes time and memory in proportion to its length.

    Raises:
        VersionRefused: It is of another version of this format.
        RemoteProtocolError: It is no such frame. Nothing else is ever raised.
    """
    try:
        version, checked = _HEAD.decode(data)
        if version != VERSION:
            raise VersionRefused(peer=peer, theirs=version, ours=[VERSION])
        checksum, body = _HEAD.decode(checked)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise _malformed(peer, error) from error
    if zlib.crc32(body) != checksum:
        raise _malformed(peer, ValueError("its checksum is another one"))
    try:
        return _BODY.decode(body)
    except (msgspec.DecodeError, ValueError, OverflowError, RecursionError) as error:
        raise _malformed(peer, error) from error


def _malformed(peer: str, error: Exception) -> RemoteProtocolError:
    return RemoteProtocolError(
        peer=peer,
        code="bad_frame",
        reason=f"sent a peer frame that cannot be read ({error})",
        remedy="run the same release on both sides",
    )


class _Listed(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """Rows, one by one. What a type holds is looked up for structs once, for `list[Row]` always."""

    rows: list[Row]


class _ListedPacked(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    fingerprint: bytes
    rows: list[PackedRow]


def _to_plain(value: object) -> object:
    match value:
        case Rows():
            return list(value)
        case VersionVector():
            return value.to_wire()
        case PackedRows() if 0 < len(value) <= LISTED_ROWS_MAX:
            return value.fingerprint, value.listed()
        case PackedRows():
            return value.to_wire()
    raise NotImplementedError(f"no peer message holds a {type(value).__name__}")


def _from_plain(kind: type, value: object) -> object:
    if kind is Rows:
        return _rows_of(msgspec.convert((value,), _Listed).rows)
    if kind is PackedRows:
        if isinstance(value, list):
            packed = msgspec.convert(value, _ListedPacked)
            return PackedRows.of_listed(packed.rows, packed.fingerprint)
        return PackedRows.from_wire(value)
    if kind is VersionVector:
        return VersionVector.from_wire(value)
    raise NotImplementedError(f"no peer message holds a {kind.__name__}")


def _rows_of(rows: list[Row]) -> Rows:
    """What a gateway announces has no stamps yet: the replica gives them."""
    if len({row.key for row in rows}) < len(rows):
        raise ValueError("a key comes twice")
    return Rows.of(rows)


_ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=_to_plain)
_HEAD: Final = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw])
_BODY: Final = cast(
    "msgspec.msgpack.Decoder[list[PeerMessage]]",
    msgspec.msgpack.Decoder(list[PeerMessage], dec_hook=_from_plain),
)
