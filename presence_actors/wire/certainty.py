"""Writes `certain` into the statuses of HTTP answers and event streams.

On a socket our clients derive that flag, because a `doubt` frame changes it for many users at once.
A program that reads plain JSON has no such client, and must not have to know the rule.
"""

from msgspec.structs import asdict

from presence_actors.core.vocabulary import StatusFrame


class _WithCertain(StatusFrame, frozen=True, tag="status", kw_only=True):
    certain: bool


def with_certain(status: StatusFrame) -> StatusFrame:
    """Return a status that is encoded with the field `certain`."""
    return _WithCertain(**asdict(status), certain=status.certain)
