"""Parses counts, rates, shares, sizes, durations and times of day as people write them.

A parser takes an option's name and its text, and raises `ConfigError`. As a duration, a bare number
could mean seconds, minutes or milliseconds, so it is refused.
"""

import contextlib
import datetime as dt
import re
from decimal import Decimal
from enum import StrEnum
from typing import Final

from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError

_DIGITS: Final = r"\d+(?:_\d+)*"
#: A comma only groups thousands. Otherwise 0,2 would be read as 2.
_WHOLE: Final = rf"(?!0)\d+(?:[,_ ]\d{{3}})+|{_DIGITS}"
_NUMBER: Final = rf"\+?((?:{_WHOLE})(?:\.(?:{_DIGITS})?)?|\.{_DIGITS})(e[+-]?0*\d{{1,2}})?"
_COUNTS: Final = {
    "": 1,
    **dict.fromkeys(("k", "thousand"), 1e3),
    **dict.fromkeys(("m", "million"), 1e6),
    **dict.fromkeys(("b", "bn", "g", "billion"), 1e9),
}
_BYTES: Final = {
    "": 1e9,
    **{f"{letter}{end}": 1e3**n for n, letter in enumerate("mgt", 2) for end in ("", "b")},
    **{f"{letter}{end}": 1024**n for n, letter in enumerate("mgt", 2) for end in ("i", "ib")},
}
_BITS: Final = {
    "": 1e9,
    **{
        f"{letter}{end}": 1e3**n
        for n, letter in enumerate("mg", 2)
        for end in ("", "bit", "bit/s", "bps")
    },
}
_PERIODS_S: Final = {
    **dict.fromkeys(("s", "sec", "second"), 1),
    **dict.fromkeys(("m", "min", "minute"), 60),
    **dict.fromkeys(("h", "hr", "hour"), 3_600),
    **dict.fromkeys(("d", "day"), 86_400),
}
_SWITCHES: Final = {
    **dict.fromkeys(("true", "yes", "on"), True),
    **dict.fromkeys(("false", "no", "off"), False),
}
_BARE: Final = re.compile(r"-?\d+(\.\d+)?")
_SPAN: Final = "a duration with its unit, such as 90s, 30m, 1h30m or 2d"
_UNITS: Final = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))
_TIME_OF_DAY: Final = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)")


def parse_count(name: str, text: str) -> float:
    """Parse a number such as 50M, 1.5k or 50,000,000."""
    return _scaled(name, text, _COUNTS, "a number such as 5, 1.5k, 50M or 50,000,000")


def parse_whole(name: str, text: str) -> int:
    """Parse a count that has no fraction."""
    expected = "a whole number, such as 200 or 100k"
    count = _scaled(name, text, _COUNTS, expected)
    if not count.is_integer():
        raise ConfigError(name, text, f"must be {expected}")
    return int(count)


def parse_rate(name: str, text: str, *, default_period: str = "") -> float:
    """Parse a rate such as 0.2/min, 12/h or 1/5min into events per second."""
    count, slash, period = text.lower().replace(" per ", "/").partition("/")
    period = period.strip() if slash else default_period
    try:
        events = parse_count(name, count)
        if not events and not period:
            return 0.0
        return events / (_PERIODS_S.get(period) or parse_span(name, period) / 1_000)
    except ConfigError:
        raise ConfigError(name, text, "must be a rate such as 0.2/min, 12/h or 1/s") from None


def parse_bytes(name: str, text: str) -> float:
    """Parse a size such as 64GB or 512MiB. A bare number is in gigabytes."""
    return _scaled(name, text, _BYTES, "a size such as 64GB or 512MiB")


def parse_bits(name: str, text: str) -> float:
    """Parse a bandwidth such as 10Gbit into bits per second. A bare number is in Gbit/s."""
    return _scaled(name, text, _BITS, "a bandwidth such as 10Gbit or 500Mbit")


def parse_share(name: str, text: str, *, bare_percent: bool = False) -> float:
    """Parse a share such as 20% or 0.2. With `bare_percent`, a number from 1 on is in percent."""
    expected = "a share from 0 to 100%, such as 20% or 0.2"
    share = _scaled(name, text, {"": 1, "%": 0.01}, expected)
    if bare_percent and share >= 1 and "%" not in text:
        share /= 100
    if share > 1:
        raise ConfigError(name, text, f"must be {expected}")
    return share


def parse_switch(name: str, given: object) -> bool:
    """Parse true, yes or on, or their opposites."""
    switch = _SWITCHES.get(str(given).strip().lower())
    if switch is None:
        raise ConfigError(name, given, "must be true or false")
    return switch


def parse_choice(among: type[StrEnum], name: str, given: object) -> StrEnum:
    """Parse a member of an enumeration, in any letter case."""
    try:
        return among(str(given).strip().lower())
    except ValueError:
        raise ConfigError(name, given, f"must be one of {', '.join(among)}") from None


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


def _scaled(name: str, text: str, units: dict[str, float], expected: str) -> float:
    match = re.fullmatch(rf"{_NUMBER}\s*(\S*)", text.strip().lower())
    if match is None or match[3] not in units:
        raise ConfigError(name, text, f"must be {expected}")
    # In binary arithmetic, 35% would not be 0.35.
    number = Decimal(re.sub("[,_ ]", "", match[1]) + (match[2] or ""))
    return float(number * Decimal(str(units[match[3]])))
