"""Parses durations and times of day from the command line, and formats times.

A bare number could mean seconds, minutes or milliseconds, so it is refused or gets a warning.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import re
from typing import Final

from presence_actors.cli.output import warn
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError

__all__ = ["parse_end", "parse_or_warn", "parse_span", "span_text", "unit_warning"]

_BARE: Final = re.compile(r"-?\d+(\.\d+)?")
_NAME_WITH_UNIT: Final = re.compile(r"ms([-_]?max)?\s*$", re.IGNORECASE)
_SPAN: Final = "a duration with its unit, such as 90s, 30m, 1h30m or 2d"
_UNITS: Final = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))
_TIME_OF_DAY: Final = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)")


def parse_span(option: str, text: str) -> int:
    """Parse a duration such as `30m` or `1h30m` into milliseconds.

    Raises:
        ConfigError: The text is not a duration, has no unit, or is zero.
    """
    if not _BARE.fullmatch(text.strip()):
        with contextlib.suppress(ConfigError):
            span_ms = parse_duration(option, text)
            if span_ms > 0:
                return span_ms
    raise ConfigError(option, text, f"must be {_SPAN}")


def parse_or_warn(option: str, text: str) -> int:
    """Parse a duration like `parse_duration`, and print its `unit_warning`."""
    span_ms = parse_duration(option, text)
    if warning := unit_warning(option, text):
        warn(f"warning: {warning}")
    return span_ms


def unit_warning(name: str, text: str) -> str:
    """Return a warning if neither a duration nor its name has a unit; otherwise an empty text."""
    number = text.strip()
    if not _BARE.fullmatch(number) or not float(number) or _NAME_WITH_UNIT.search(name):
        return ""
    return f'{name} = {number} means {number} ms; write "{number}s" for seconds, or "{number}ms"'


def span_text(span_ms: int) -> str:
    """Return a duration in the largest unit that keeps it exact, such as `90s`."""
    return next(f"{span_ms // size}{unit}" for unit, size in _UNITS if span_ms % size == 0)


def parse_end(option: str, text: str, now_ms: int) -> int:
    """Parse an end time: a duration from `now_ms`, or the next local time such as `17:30`.

    Args:
        option: The option's name, for error messages.
        text: The duration or time of day.
        now_ms: The current time in milliseconds since 1970. The result has the same unit.

    Raises:
        ConfigError: The text is neither a duration nor a time of day.
    """
    of_day = _TIME_OF_DAY.fullmatch(text.strip())
    if of_day is None:
        try:
            return now_ms + parse_span(option, text)
        except ConfigError as error:
            raise ConfigError(
                option, text, f"{error.constraint}, or a time of day such as 17:30"
            ) from error
    # Use a naive datetime, so that adding a day keeps the time of day across a DST change.
    now = dt.datetime.fromtimestamp(now_ms / 1_000)  # noqa: DTZ006
    end = now.replace(hour=int(of_day[1]), minute=int(of_day[2]), second=0, microsecond=0)
    if end <= now:
        end += dt.timedelta(days=1)
    return int(end.timestamp() * 1_000)
