"""Names and reads the headers that date a command."""

from collections.abc import Mapping
from typing import Final

from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.wire.validation import FrameRefused, wall_of_seconds

#: In each response: the gateway's clock, in milliseconds since 1970.
TIME_HEADER: Final = "Presence-Time"
#: In a list for the scope `presence:explain`: how many full slices it has read. A console paces
#: itself by that.
COST_HEADER: Final = "Presence-Cost"
#: In each request of a console, so that it can tell its own refusals from those of an app.
CONSOLE_HEADER: Final = "Presence-Console"
#: When the caller stops waiting for the answer, by that clock.
DEADLINE_HEADER: Final = "Presence-Deadline"
#: In a repeated command: when it was first made, by that clock.
MADE_HEADER: Final = "Presence-Made"
#: The last second of the tokens that a logout or an erasure revokes, by their issuer's clock.
ISSUED_BEFORE_HEADER: Final = "Presence-Issued-Before"

_DIGITS_MAX: Final = 15


def time_in(headers: Mapping[str, str], name: str) -> WallMs | None:
    """Return the time in one of these headers, if it is there.

    >>> time_in({ISSUED_BEFORE_HEADER: "1800000000"}, ISSUED_BEFORE_HEADER)
    1800000000000

    Raises:
        FrameRefused: The value is not a whole number.
    """
    text = headers.get(name)
    if text is None:
        return None
    unit = "seconds" if name == ISSUED_BEFORE_HEADER else "milliseconds"
    if not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{name}: give whole {unit} since 1970")
    return wall_of_seconds(name, int(text)) if unit == "seconds" else WallMs(int(text))
