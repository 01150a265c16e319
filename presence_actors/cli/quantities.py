"""Parses counts, rates, durations and sizes as people write them."""

import re
from typing import Final

from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError

__all__ = ["parse_bits", "parse_bytes", "parse_count", "parse_rate", "parse_seconds", "parse_share"]

#: A comma only groups thousands. Otherwise 0,2 would be read as 2.
_NUMBER: Final = (
    r"((?:[1-9][0-9]{0,2}(?:[,_ ][0-9]{3})+|[0-9]+)(?:\.[0-9]*)?|\.[0-9]+)(e[+-]?[0-9]{1,2})?"
)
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


def parse_count(name: str, text: str) -> float:
    """Parse a number such as 50M, 1.5k or 50,000,000. All parsers raise `ConfigError`."""
    return _scaled(name, text, _COUNTS, "a number such as 5, 1.5k, 50M or 50,000,000")


def parse_rate(name: str, text: str) -> float:
    """Parse a rate such as 0.2/min, 12/h or 1/5min into events per second."""
    expected = "a rate such as 0.2/min, 12/h or 1/s"
    count, _, period = text.lower().replace(" per ", "/").partition("/")
    try:
        events = parse_count(name, count)
        if not events and not period:
            return 0.0
        return events / (_PERIODS_S.get(period.strip()) or parse_seconds(name, period))
    except ConfigError:
        raise ConfigError(name, text, f"must be {expected}") from None


def parse_seconds(name: str, text: str) -> float:
    """Parse a positive duration with a unit, such as 30min or 1h30m."""
    if not text.strip()[-1:].isalpha():
        raise ConfigError(name, text, "must be a duration with a unit, such as 30min or 2h")
    if not (milliseconds := parse_duration(name, text.lower())):
        raise ConfigError(name, text, "must be longer than 0")
    return milliseconds / 1_000


def parse_bytes(name: str, text: str) -> float:
    """Parse a size such as 64GB or 512MiB. A bare number is in gigabytes."""
    return _scaled(name, text, _BYTES, "a size such as 64GB or 512MiB")


def parse_bits(name: str, text: str) -> float:
    """Parse a bandwidth such as 10Gbit into bits per second. A bare number is in Gbit/s."""
    return _scaled(name, text, _BITS, "a bandwidth such as 10Gbit or 500Mbit")


def parse_share(name: str, text: str) -> float:
    """Parse a share such as 30%, 30 or 0.3."""
    share = _scaled(name, text, {"": 1, "%": 0.01}, "a share such as 30%")
    return share / 100 if share >= 1 and "%" not in text else share


def _scaled(name: str, text: str, units: dict[str, float], expected: str) -> float:
    match = re.fullmatch(rf"{_NUMBER} *(\S*)", text.strip().lower())
    if match is None or match[3] not in units:
        raise ConfigError(name, text, f"must be {expected}")
    return float(re.sub("[,_ ]", "", match[1]) + (match[2] or "")) * units[match[3]]
