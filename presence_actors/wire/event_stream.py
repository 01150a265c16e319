"""Encodes a gateway's messages as server-sent events, with cursors as event ids.

`data` is the frame of the native protocol and `event` is its type. An id is sent in a separate
event, after all the events that it covers.
"""

from typing import Final

import msgspec

from presence_actors.core.vocabulary import ClientMessage, ErrorCode, ServerMessage, StatusFrame
from presence_actors.wire.certainty import with_certain
from presence_actors.wire.validation import FrameRefused

#: The heartbeat. A comment would be hidden by `EventSource`, and an event without a name would
#: reach every `onmessage`.
BEAT: Final = b"event: beat\ndata: {}\n\n"

_ENCODER: Final = msgspec.json.Encoder()


class EventAdapter:
    """Adapts server-sent events to the edge's codec interface. Output only."""

    #: An event stream is text.
    binary: Final = False
    heartbeat: Final = ""

    def decode(self, _frame: str | bytes) -> ClientMessage | None:
        """Refuse the frame, since an event stream has no input."""
        raise FrameRefused(ErrorCode.BAD_FRAME, "an event stream is read-only")

    def encode(self, message: ServerMessage) -> bytes:
        """Encode a message as one event."""
        data = with_certain(message) if isinstance(message, StatusFrame) else message
        return _event(str(message.__struct_config__.tag), data)


def mark_event(cursor: str) -> bytes:
    r"""Encode the id from which a client resumes, with data since some readers skip empty events.

    >>> mark_event("gQA")
    b'id: gQA\nevent: mark\ndata: {}\n\n'
    """
    return b"id: " + cursor.encode() + b"\n" + _event("mark", {})


def close_event(code: int, reason: str) -> bytes:
    """Encode the final event, with a WebSocket close code and a reason."""
    return _event("close", {"code": code, "reason": reason})


def retry_later_stream(retry_ms: int, code: int, reason: str) -> bytes:
    """Encode a complete stream that contains only a retry delay and a close event.

    An HTTP error cannot do this: `EventSource` never reconnects after a status other than 200.
    """
    return retry_event(retry_ms) + close_event(code, reason)


def retry_event(retry_ms: int) -> bytes:
    """Encode the delay after which a disconnected reader reconnects."""
    return b"retry: %d\n\n" % retry_ms


def _event(kind: str, data: object) -> bytes:
    # The encoder's JSON contains no line breaks.
    return b"event: " + kind.encode() + b"\ndata: " + _ENCODER.encode(data) + b"\n\n"
