"""Converts a broadcast to the frame that the listeners of the native protocol get."""

import msgspec

from presence_actors.core.ids import UserId
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import MessageFrame
from presence_actors.wire.native_messages import check_values
from presence_actors.wire.validation import FrameRefused


def message_frame(said: Said) -> MessageFrame | None:
    """Return the frame of a broadcast, or None unless both encodings can carry its payload."""
    if said.binary:
        return None
    try:
        # Another zone can relay any bytes. Stock clients may send integers that browsers round.
        payload: object = msgspec.json.decode(said.payload)
        check_values({"type": "say", "payload": payload}, exact=False)
    except msgspec.DecodeError, UnicodeError, RecursionError, FrameRefused:
        return None
    user = UserId(said.sender) if said.is_named and said.sender else None
    return MessageFrame(
        topic=said.topic.partition("/")[2],
        event=said.event,
        payload=payload,
        user=user,
        ref=None if user is None else said.ref,
        from_backend=said.from_backend,
    )
