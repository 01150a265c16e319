"""Splits a byte stream into frames: a four-byte length, a one-byte kind, and the payload.

The length is the payload's, big-endian. It is checked as soon as its four bytes arrive, so that a
peer cannot make this side buffer more than the limit.
"""

import struct
from typing import Final

from presence_actors.errors import RemoteProtocolError

HELLO: Final = 1
PROOF: Final = 2
REFUSAL: Final = 3
KEEP_ALIVE: Final = 4
DATA: Final = 5
_KIND_LAST: Final = DATA
#: The first byte of a TLS connection. No plain link starts with it, because a hello is short.
TLS_HANDSHAKE: Final = 0x16

_HEADER: Final = struct.Struct(">IB")
HEADER_SIZE: Final = _HEADER.size


def frame_header(kind: int, payload_size: int) -> bytes:
    """Return the five-byte header for a payload."""
    return _HEADER.pack(payload_size, kind)


def frame(kind: int, payload: bytes) -> bytes:
    """Return a frame with its header."""
    return _HEADER.pack(len(payload), kind) + payload


class FrameReader:
    """Reassembles frames from arbitrary chunks of bytes.

    Args:
        payload_bytes_max: The payload size limit. It may be raised between frames.
    """

    def __init__(self, payload_bytes_max: int) -> None:
        self.payload_bytes_max = payload_bytes_max
        #: Unread bytes start at `_at`. A chunk of whole frames is kept as received, so that small
        #: frames are copied once. Only a fragmented frame is collected in a bytearray.
        self._buffer: bytes | bytearray = b""
        self._at = 0

    def feed(self, data: bytes) -> None:
        """Add received bytes."""
        if not self._buffer:
            self._buffer = data
            return
        buffer = self._buffer
        if isinstance(buffer, bytearray):
            del buffer[: self._at]
        else:
            buffer = bytearray(memoryview(buffer)[self._at :])
        buffer += data
        self._buffer = buffer
        self._at = 0

    def take_frame(self) -> tuple[int, bytes] | None:
        """Return the next frame as (kind, payload), or None if it is incomplete.

        Raises:
            RemoteProtocolError: The length exceeds the limit or the kind is unknown. The rest of
                the stream is unreadable.
        """
        buffer = self._buffer
        start = self._at + HEADER_SIZE
        if len(buffer) < start:
            self._check_partial_header(buffer)
            return None
        payload_size, kind = _HEADER.unpack_from(buffer, self._at)
        if payload_size > self.payload_bytes_max or not HELLO <= kind <= _KIND_LAST:
            raise self._refusal(payload_size, kind)
        end = start + payload_size
        if len(buffer) < end:
            return None
        payload = (
            bytes(memoryview(buffer)[start:end])
            if isinstance(buffer, bytearray)
            else buffer[start:end]
        )
        if end == len(buffer):
            self._buffer = b""
            self._at = 0
        else:
            self._at = end
        return kind, payload

    def take_rest(self) -> bytes:
        """Remove and return all unread bytes."""
        rest = bytes(memoryview(self._buffer)[self._at :])
        self._buffer = b""
        self._at = 0
        return rest

    def _check_partial_header(self, buffer: bytes | bytearray) -> None:
        """Refuse an excessive length before the kind byte has arrived."""
        if len(buffer) - self._at == HEADER_SIZE - 1:
            payload_size = int.from_bytes(buffer[self._at :], "big")
            if payload_size > self.payload_bytes_max:
                raise self._refusal(payload_size, DATA)

    def _refusal(self, payload_size: int, kind: int) -> RemoteProtocolError:
        if not HELLO <= kind <= _KIND_LAST:
            return RemoteProtocolError(
                peer="peer",
                code="malformed",
                reason=f"sent a frame of the unknown kind {kind}",
                remedy="check that the address is that of a peer link",
            )
        return RemoteProtocolError(
            peer="peer",
            code="too_long",
            reason=f"announced a frame of {payload_size} bytes, above {self.payload_bytes_max}",
            remedy="send it in parts",
        )
