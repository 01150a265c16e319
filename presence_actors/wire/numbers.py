"""Checks that other clients can read a client's numbers. JSON has no limits, but parsers do."""

from __future__ import annotations

import math
from typing import Final

from presence_actors.core.vocabulary import ErrorCode
from presence_actors.wire.refusals import FrameRefused

__all__ = ["check_exact", "is_representable"]

_INTEGER_MAX: Final = (1 << 63) - 1
#: Browsers silently round larger integers (RFC 8259, section 6).
_EXACT_MAX: Final = (1 << 53) - 1


def is_representable(value: object) -> bool:
    """Return whether a number is finite and fits in 64 bits. Return True for other types."""
    if isinstance(value, float):
        return math.isfinite(value)
    return not isinstance(value, int) or -_INTEGER_MAX <= value <= _INTEGER_MAX


def check_exact(value: object, request: int | str | None = None) -> None:
    """Refuse an integer that browsers in the same room would round.

    Raises:
        FrameRefused: The integer is out of range. The error has `request` as its id.
    """
    if isinstance(value, int) and not -_EXACT_MAX <= value <= _EXACT_MAX:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"the number {str(value)[:20]} is beyond 2^53, where browsers lose precision; "
            "send it as a string",
            request,
        )
