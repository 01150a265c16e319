"""Parsing counts, rates, shares, durations and times of day."""

import time
from collections.abc import Iterator

import pytest

from presence_actors.cli.quantities import (
    parse_count,
    parse_end,
    parse_rate,
    parse_share,
    parse_span,
)
from presence_actors.errors import ConfigError

HOUR_MS = 3_600_000
#: Saturday, 24 October 2026, 12:00 in Berlin. Daylight saving time ends that night.
NOON_MS = 1_792_836_000_000


@pytest.fixture(autouse=True)
def _berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("text", "hours"),
    [
        ("30m", 0.5),
        ("1h30m", 1.5),
        ("2d", 48),
        ("17:30", 5.5),
        ("12:00", 25),
        ("8:15", 21.25),
    ],
)
def test_an_end_is_a_span_from_now_or_the_next_time_of_day(text: str, hours: float) -> None:
    assert parse_end("--until", text, NOON_MS) == NOON_MS + hours * HOUR_MS


@pytest.mark.parametrize(
    "text", ["30", "1798054453000", "0.5", "0m", "-5m", "soon", "25:00", "17:3", "5 pm", ""]
)
def test_anything_else_is_refused(text: str) -> None:
    """This includes a bare number, which could be seconds, minutes or milliseconds."""
    with pytest.raises(ConfigError, match=r"with its unit, such as 90s.*, or a time of day such"):
        parse_end("--until", text, NOON_MS)
    with pytest.raises(ConfigError, match="with its unit, such as 90s"):
        parse_span("--timeout", text)


@pytest.mark.parametrize(
    "text", ["50M", "50m", "50,000,000", "50_000_000", "50 000 000", "5e7", "50 million", ".05B"]
)
def test_counts_are_read_as_people_write_them(text):
    assert parse_count("n", text) == pytest.approx(50_000_000)


@pytest.mark.parametrize("text", ["0.2/min", "12/h", "12 per hour", "1/5min", "288/day", ".2/M"])
def test_rates_are_read_as_people_write_them(text):
    assert parse_rate("r", text) == pytest.approx(1 / 300)


def test_a_bare_number_is_a_percentage_only_on_request():
    assert [parse_share("s", text) for text in ("35%", ".35", "35e-2", "1")] == [
        0.35,
        0.35,
        0.35,
        1,
    ]
    assert [parse_share("s", text, bare_percent=True) for text in ("35", "1")] == [0.35, 0.01]
    with pytest.raises(ConfigError, match="from 0 to 100%"):
        parse_share("s", "35")


@pytest.mark.parametrize(
    "text", ["5\N{NO-BREAK SPACE}%", "\N{FULLWIDTH DIGIT FIVE}%", "0.050_0", "5e-002"]
)
def test_a_share_may_be_spelled_like_a_float(text):
    assert parse_share("s", text) == 0.05
