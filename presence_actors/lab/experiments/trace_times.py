"""Reads the times of a trace: numbers, spans and dates, in the spellings of common exports.

A text such as `03/04/2026` or `1,500` has several readings. The other times of the file or the
user's formats must leave only one, or the text is refused. General date parsers choose a reading
for each text and fill in missing parts, which would silently reorder a trace.
"""

import datetime as dt
import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError, UsageError

_ORDERS: Final = {"dmy": "%d %m %Y", "mdy": "%m %d %Y", "ymd": "%Y %m %d"}
#: {format: (decimal sign, signs between thousands)}.
_SIGNS: Final = {"decimal-point": (".", ",' "), "decimal-comma": (",", ".' ")}
UNITS_MS: Final = {"ms": 1, "s": 1_000, "min": 60_000, "h": 3_600_000, "days": 86_400_000}
#: The values of `--trace-format`.
FORMATS: Final = (*_ORDERS, *_SIGNS, *UNITS_MS)

#: The clocks. An abbreviation with several meanings, such as IST, is a clock of its own.
ELAPSED: Final = "elapsed time"
_LOCAL: Final = "a date without a zone"
_UTC: Final = "UTC"

_EPOCH: Final = dt.datetime(1970, 1, 1)  # noqa: DTZ001  # the start of each clock
_MS: Final = dt.timedelta(milliseconds=1)
#: A greater time counts from 1970, and is after 1973 and before 5138.
_UNIX_MS: Final = range(10**11, 10**14)
#: Spreadsheets count days, and reach 1970 on the first of these. The last is in 2064.
_SHEET_DAYS: Final = (25_569, 60_000)
_ZONE_HOURS: Final = {
    name: hours
    for hours, names in {
        -8: "pst",
        -7: "pdt mst",
        -6: "mdt",
        -5: "est",
        -4: "edt",
        0: "z utc gmt wet",
        1: "cet west",
        2: "cest eet",
        3: "eest",
        9: "jst",
    }.items()
    for name in names.split()
}

_NUMBERS: Final = {
    name: re.compile(
        rf"[+-]?(\d+|[1-9]\d{{0,2}}([{groups}]\d{{3}})+|(?=[{sign}]\d))([{sign}]\d*)?(e[+-]?\d\d?)?",
        re.IGNORECASE,
    )
    for name, (sign, groups) in _SIGNS.items()
}
_COMPACT: Final = re.compile(r"((?:19|20)\d\d)([01]\d)([0-3]\d)[T ]?([0-2]\d)([0-5]\d)([0-5]\d)?")
_TIME: Final = re.compile(
    r"""(?<!\d) (?: (?P<hour>\d{1,4}) : (?P<minute>[0-5]\d) (?: : (?P<second>[0-5]\d([.,]\d+)?) )?
        | (?<=[ -]) (?<!^) (?P<h>\d\d?) \. (?P<m>[0-5]\d) \. (?P<s>[0-5]\d([.,]\d+)?) ) (?![\d:.])
    \ ? (?: (?P<half>[ap]) \.? \ ? m \b \.? )?
    \ ? (?: (?P<zone>[a-z]{1,5}) (?![a-z/]) )?
    \ ? (?: (?P<sign>[+-]) (?P<hours>[01]?\d) (?: :? (?P<minutes>[0-5]\d) )? (?!\d) )?
    \ ? (?: \[? (?P<place>[a-z]+/[a-z_/-]+) \]? | \( [a-z ]+ \) | (?-i:[A-Z]{3,5})$ )?""",
    re.VERBOSE | re.IGNORECASE,
)
#: A span with days: `2:03:04:05`, `2.03:04:05`, `2-03:04:05`, `2 days, 3:04:05` or `2 days`.
_DAYS: Final = re.compile(
    r"(\d{1,4})(?:(?:[-:. ]| ?d(?:ays?)?,? ?)"
    r"((?:[01]?\d|2[0-3])(?::[0-5]\d){2}(?:[.,]\d+)?)| days?)"
)
_FILLER: Final = re.compile(r"(mon|tue|wed|thu|fri|sat|sun)[a-z]*|st|nd|rd|th|t|at|of")


class Time(NamedTuple):
    """A moment. Only times of one clock can be compared."""

    ms: int
    clock: str

    def __str__(self) -> str:
        if self.clock == ELAPSED:
            return f"{Decimal(self.ms) / 1_000:f} s"
        text = (_EPOCH + self.ms * _MS).isoformat(" ", "milliseconds").removesuffix(".000")
        return text if self.clock == _LOCAL else f"{text} {self.clock}"


class Times:
    """Reads the times of one file. Its methods raise `UsageError` with a clause about the text.

    Args:
        texts: All times of the file.
        formats: The user's choices among `FORMATS`.
        trusts_points: Whether `1.500` is one and a half if no other number decides.
    """

    def __init__(
        self, texts: Iterable[str], formats: Collection[str], *, trusts_points: bool
    ) -> None:
        plain = [_plain(text) for text in dict.fromkeys(texts)]
        numbers = [found for text in plain if (found := _numbers(text))]
        dates = (_dates(_TIME.sub(" ", text, count=1)) for text in plain if not _numbers(text))
        self._orders = [one for one in _ORDERS if one in formats] or _fitting(_ORDERS, dates)
        self._signs = [one for one in _SIGNS if one in formats] or _fitting(_SIGNS, numbers)
        if trusts_points and not any("," in text for text in plain):
            self._signs = self._signs[:1]
        self._unit = next((one for one in UNITS_MS if one in formats), "")
        values = [min(found.values()) for found in numbers]
        #: A spreadsheet's days have more than three decimals, and seconds seldom do.
        self._may_be_days = any(value * 1_000 % 1 for value in values if _is_sheet_day(value)) and (
            not any(value > _SHEET_DAYS[1] for value in values)
        )

    def moment(self, text: str, unit: str = "") -> Time:
        """Return the time of a start or an end. `unit` is that of the text's column, if any."""
        text, unit = _plain(text), unit or self._unit
        if numbers := _numbers(text):
            return self._of_number(_only(numbers, self._signs), unit)
        found = _TIME.search(text)
        date = text if found is None else f"{text[: found.start()]} {text[found.end() :]}"
        if dates := _dates(date):
            day = _only(dates, self._orders)
            return Time((day - _EPOCH) // _MS, _LOCAL) if found is None else _of_date(day, found)
        if _DAYS.fullmatch(text) and "d" not in text:
            # It may as well be a time of day with hundredths, or a date without its month.
            raise UsageError("is not a time", remedy="write elapsed days as 2 days 03:04:05")
        return Time(self.span_ms(text), ELAPSED)

    def span_ms(self, text: str, unit: str = "") -> int:
        """Return the length of a span such as `90`, `0:01:30` or `1m30s`."""
        text = _plain(text)
        if numbers := _numbers(text):
            return round(_only(numbers, self._signs) * UNITS_MS[unit or self._unit or "s"])
        if found := _DAYS.fullmatch(text):
            return int(found[1]) * UNITS_MS["days"] + self.span_ms(found[2] or "0")
        if found := _TIME.fullmatch(text):
            if not (found["second"] or found["half"]):
                raise UsageError("may be hours or minutes", remedy="write it as 0:01:30")
            if not (found["zone"] or found["sign"] or found["place"]):
                return _of_day_ms(found)
        with suppress(ConfigError):
            return 0 if text == "0 s" else parse_duration("", text)
        raise UsageError("is not a time", remedy="write seconds, or a date as 2026-03-16 09:30:00")

    def _of_number(self, number: Decimal, unit: str) -> Time:
        if not unit and self._may_be_days and _is_sheet_day(number):
            remedy = "add --trace-format s or --trace-format days"
            raise UsageError("may be seconds, or a date as a spreadsheet counts it", remedy=remedy)
        if unit == "days" and _is_sheet_day(number):
            return Time(round((number - _SHEET_DAYS[0]) * UNITS_MS[unit]), _LOCAL)
        # The size of a Unix time tells seconds from milli-, micro- and nanoseconds.
        scales = [Decimal(UNITS_MS[unit])] if unit else [Decimal(10) ** n for n in (3, 0, -3, -6)]
        for scale in scales:
            if round(number * scale) in _UNIX_MS:
                if Decimal(1).scaleb(int(number.as_tuple().exponent)) * scale > UNITS_MS["min"]:
                    raise UsageError("has lost digits", remedy="export it without an exponent")
                return Time(round(number * scale), _UTC)
        if abs(number * scales[0]) >= _UNIX_MS.start:
            raise UsageError("is too large for a time")
        return Time(round(number * scales[0]), ELAPSED)


def is_time_of_day(text: str) -> bool:
    """Return whether a text is a time that lacks its date."""
    return bool(_TIME.fullmatch(_plain(text)))


def _plain(text: str) -> str:
    """Return a text with plain spaces and signs, and with separators in a compact date."""
    text = " ".join(text.replace("−", "-").replace("\u2019", "'").split())
    found = _COMPACT.match(text)
    if found is None or text[found.end() :][:1].isdigit():
        return text
    return "{}-{}-{} {}:{}:{}".format(*found.groups("00")) + text[found.end() :]


def _is_sheet_day(number: Decimal) -> bool:
    return _SHEET_DAYS[0] <= number <= _SHEET_DAYS[1]


# Readings: {format: the value in that format}.


def _numbers(text: str) -> dict[str, Decimal]:
    return {
        name: Decimal(re.sub(f"[{groups}]", "", text).replace(sign, "."))
        for name, (sign, groups) in _SIGNS.items()
        if _NUMBERS[name].fullmatch(text)
    }


@lru_cache(maxsize=4_096)
def _dates(text: str) -> dict[str, dt.datetime]:
    words = [
        word for word in re.findall(r"\d+|[^\W\d]+", text.lower()) if not _FILLER.fullmatch(word)
    ]
    if all(map(str.isdigit, words)):
        plain = " ".join(words)
        readings = {order: _date(plain, form) for order, form in _ORDERS.items()}
        if len(words[0] if words else "") != len("2026"):
            # With a short year, only an order that some country writes in this way counts.
            is_padded = "." not in text and all(len(word) > 1 for word in words)
            for order, form in list(_ORDERS.items())[: None if is_padded else -1]:
                readings[order] = readings[order] or _date(plain, form.replace("Y", "y"))
            return {order: date for order, date in readings.items() if date}
        date = readings["ymd"]
    else:
        plain = " ".join(word if word.isdigit() else word[:3] for word in words)
        forms = ("%d %b %Y", "%b %d %Y", "%Y %b %d", "%d %b %y", "%b %d %y")
        date = next(filter(None, (_date(plain, form) for form in forms)), None)
    return dict.fromkeys(_ORDERS, date) if date else {}


def _date(text: str, form: str) -> dt.datetime | None:
    with suppress(ValueError):
        return dt.datetime.strptime(text, form)  # noqa: DTZ007  # `_of_date` adds the zone
    return None


def _fitting(formats: Iterable[str], readings: Iterable[Mapping[str, object]]) -> list[str]:
    """Return the formats that fit all texts. A text that contradicts earlier ones is skipped."""
    left = list(formats)
    for reading in readings:
        left = [name for name in left if name in reading] or left
    return left


def _only[T](readings: Mapping[str, T], formats: list[str]) -> T:
    fitting = [name for name in formats if name in readings]
    if not fitting:
        reason = f"is written as {' or '.join(readings)}, and the trace as {' or '.join(formats)}"
        raise UsageError(reason, remedy="write all times in one way")
    if len({readings[name] for name in fitting}) > 1:
        meanings = (str(readings[name]).removesuffix(" 00:00:00") for name in fitting)
        remedy = "add " + " or ".join(f"--trace-format {name}" for name in fitting)
        raise UsageError(f"may be {' or '.join(meanings)}", remedy=remedy)
    return readings[fitting[0]]


# Times of day, and zones.


def _of_day_ms(found: re.Match[str]) -> int:
    hour, minute = int(found["hour"] or found["h"]), int(found["minute"] or found["m"])
    second = Decimal((found["second"] or found["s"] or "0").replace(",", "."))
    if found["half"] and hour <= 12:  # noqa: PLR2004  # noon
        hour = hour % 12 + (12 if found["half"] in "pP" else 0)
    return round(1_000 * (3_600 * hour + 60 * minute + second))


def _of_date(day: dt.datetime, found: re.Match[str]) -> Time:
    if (of_day_ms := _of_day_ms(found)) > UNITS_MS["days"]:
        raise UsageError("is not a time: a day has 24 hours")
    ms, zone = (day - _EPOCH) // _MS + of_day_ms, (found["zone"] or "").lower()
    if found["sign"]:
        minutes = 60 * int(found["hours"]) + int(found["minutes"] or 0)
        return Time(ms - int(found["sign"] + "1") * minutes * UNITS_MS["min"], _UTC)
    if zone in _ZONE_HOURS:
        return Time(ms - _ZONE_HOURS[zone] * UNITS_MS["h"], _UTC)
    if not found["place"]:
        return Time(ms, zone.upper() or _LOCAL)
    remedy = "export the times in UTC, or with their offsets"
    try:
        local = (_EPOCH + ms * _MS).replace(tzinfo=ZoneInfo(found["place"]))
    except KeyError, ValueError, OSError, OverflowError:
        raise UsageError("has an unknown time zone", remedy=remedy) from None
    if local.utcoffset() != local.replace(fold=1).utcoffset():
        raise UsageError("falls into a change of the clocks", remedy=remedy)
    return Time(round(1_000 * local.timestamp()), _UTC)
