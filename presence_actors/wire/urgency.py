"""Sorts the frames of clients before they are decoded. A wrong guess costs only time."""

from typing import Final, Literal

import msgspec

#: The first byte of a binary broadcast of Supabase.
_USER_PUSH: Final = b"\x03"


def may_be_ping(frame: str | bytes) -> bool:
    """Guess whether a frame is a ping."""
    return '"ping"' in frame[:16] if isinstance(frame, str) else b"\xa4ping" in frame[:16]


def may_be_message(frame: str | bytes) -> bool:
    """Guess whether a frame is a message to a room, in any order of its keys."""
    if isinstance(frame, str):
        return '"say"' in frame or ('"broadcast"' in frame and '"phx_join"' not in frame)
    return b"\xa3say" in frame or frame.startswith(_USER_PUSH) or b"broadcast" in frame


class _Unanswered(msgspec.Struct):
    type: Literal["say"]
    id: None = None
    permit: None = None


def is_unanswered_message(frame: str | bytes) -> bool:
    """Return whether a native frame is certainly a message, and has neither an id nor a permit."""
    try:
        if isinstance(frame, str):
            msgspec.json.decode(frame, type=_Unanswered)
        else:
            msgspec.msgpack.decode(frame, type=_Unanswered)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return False
    return True
