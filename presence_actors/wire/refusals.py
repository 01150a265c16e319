"""The error for an invalid client frame."""

from __future__ import annotations

import json
from typing import Final

from presence_actors.core.vocabulary import ErrorCode
from presence_actors.errors import PresenceError

__all__ = ["LONE_SURROGATE", "FrameRefused", "json_error_reason"]

#: The message for a string that UTF-8 cannot encode.
LONE_SURROGATE: Final = (
    r"a string has half of a surrogate pair, such as \ud83d; write both halves, or the character"
)


class FrameRefused(PresenceError):
    """A frame was refused and had no effect.

    Attributes:
        code: The machine-readable cause.
        message: A human-readable account of what is wrong, where, and what is allowed.
        id: The frame's request id, if it could be read.
        retry_after_ms: The delay after which the same frame may succeed.
    """

    definite = True

    def __init__(
        self,
        code: ErrorCode,
        message: str,
        id: int | str | None = None,  # noqa: A002  # its name on the wire
        *,
        retry_after_ms: int | None = None,
    ) -> None:
        super().__init__()
        self.code = code
        self.message = message
        self.id = id
        self.retry_after_ms = retry_after_ms

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


def json_error_reason(data: str | bytes, error: Exception) -> str:
    """Return a clear reason for JSON that `msgspec` refused with `error`.

    `msgspec` reports a lone surrogate as truncated input, and NaN, which Python's `json` writes, as
    an invalid character.
    """
    constants: list[str] = []
    try:
        parsed = json.loads(data, parse_constant=constants.append)
        json.dumps(parsed, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        return LONE_SURROGATE
    except (ValueError, RecursionError):
        pass
    return f"{constants[0]} is not a JSON value" if constants else str(error)
