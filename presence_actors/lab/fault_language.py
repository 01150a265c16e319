"""Reads the language of faults, in lines such as `10s cut a | b c for 30s`.

A line has a time, a verb, and what the verb applies to. It may end with `for TIME`, and then with
`every TIME until TIME`. Sites are letters. Links are given as groups of sites: `a | b c` are those
between the groups, `a -> b c` only those that leave the first, and one group stands against the
rest. Experiments and the simulator play such lines. docs/experiments.md has the verbs of both, and
docs/internals/simulator.md has the rest.
"""

import difflib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import pairwise, permutations, product
from random import Random
from string import ascii_lowercase
from typing import Final

from presence_actors.cli.quantities import parse_share, parse_span
from presence_actors.errors import ConfigError

NEVER: Final = 1 << 62

_FAULTS_MAX: Final = 100_000
#: A judge needs some calm before the first fault.
_FIRST_MS: Final = 1_000
_LAST_MS: Final = 2 * 86_400_000

_OF_LINKS: Final = ("cut", "loss", "delay")
_OF_SITES: Final = ("pause", "kill", "power-off", "cut-gateway", "cut-devices")
_ENDINGS: Final = ("heal", "resume", "restart")
_OF_RAY: Final = ("kill-gateway", "kill-worker", "clock", "overload", "join", "drain", "upgrade")
#: What happens to single frames, although TCP rules it out, and what liars send.
OF_FRAMES: Final = ("corrupt", "duplicate", "reorder")
_OF_LIARS: Final = ("poison", "garbage")
#: {verb with an amount: an example}.
_AMOUNTS: Final = {
    "loss": "loss 20% a | b",
    "corrupt": "corrupt 2% a",
    "duplicate": "duplicate 20% a",
    "delay": "delay 200ms a | b",
    "reorder": "reorder 400ms a",
    "clock": "clock -5s a",
}
_LINE: Final = re.compile(
    r"(?:at )?(?P<at>\S+?):? (?P<verb>\S+)"
    r"(?: (?P<amount>[+-]?[\d.]\S*)(?: (?P<drawn>(?!rising|for|every|until)[a-z]{3,}))?)?"
    r"(?P<sites>.*?)"
    r"(?P<rising> rising)?(?: for (?P<span>\S+))?(?: every (?P<every>\S+))?"
    r"(?: until (?P<until>\S+))?(?P<remove>,? then remove)?"
)
_FORM: Final = "must be a time, a verb and sites, as in '10s cut a | b for 30s'"


class Distribution(StrEnum):
    """How the delay of each frame is drawn, from its mean."""

    EXPONENTIAL = "exponential"
    #: From zero to twice the mean.
    UNIFORM = "uniform"

    def draw(self, mean: float, random: Random) -> float:
        """Return one delay."""
        return mean * (random.uniform(0, 2) if self is self.UNIFORM else random.expovariate(1))


class BadLine(ConfigError):
    """A line makes no sense. `index` is its position among the lines."""

    def __init__(self, index: int, text: str, constraint: str) -> None:
        super().__init__(f"fault {index + 1}", text, constraint)
        self.index = index


@dataclass(frozen=True, slots=True)
class Line:
    """One fault, or the end of some. Sites are numbers."""

    index: int
    text: str
    verb: str
    #: A share, or milliseconds.
    amount: float
    distribution: Distribution | None
    groups: list[list[int]]
    is_one_way: bool
    #: The start and the end of each time that the line takes effect.
    spans: list[tuple[int, int]]
    #: The period of a fault that repeats, or else 0, and the end of all repetitions.
    every_ms: int
    end_ms: int
    #: Whether a delay builds up, as when a queue fills.
    is_rising: bool
    #: Whether a machine without power is removed at the end, and does not start again.
    is_removed: bool

    @property
    def at_ms(self) -> int:
        """When it begins."""
        return self.spans[0][0]

    @property
    def loses_disk(self) -> bool:
        """Whether it takes a machine away for good, unless a later line restarts that."""
        return self.verb == "power-off" and (self.is_removed or self.end_ms == NEVER)

    @property
    def sites(self) -> list[int]:
        """All that it names."""
        return [site for group in self.groups for site in group]

    def sides(self, sites: int) -> list[list[int]]:
        """Return the groups between which it strikes the links."""
        groups = self.groups or [[site] for site in range(sites)]
        if len(groups) == 1:
            return [*groups, [site for site in range(sites) if site not in groups[0]]]
        return groups

    def links(self, sites: int) -> list[tuple[int, int]]:
        """Return the sender and the receiver of each link that it strikes."""
        groups = self.sides(sites)
        sides = pairwise(groups) if self.is_one_way else permutations(groups, 2)
        return [link for senders, receivers in sides for link in product(senders, receivers)]

    def error(self, constraint: str) -> BadLine:
        """Return the error that names this line."""
        return BadLine(self.index, self.text, constraint)


def read_lines(lines: Sequence[str], *, sites_max: int = len(ascii_lowercase)) -> list[Line]:
    """Return what the lines say, or raise `BadLine`.

    >>> read_lines(["5s pause b for 1s every 3s until 10s"])[0].spans
    [(5000, 6000), (8000, 9000)]
    """
    read, count = [], 0
    for index, text in enumerate(lines):
        try:
            read.append(_read(index, text, ascii_lowercase[:sites_max]))
        except ConfigError as error:
            part = f"{error.knob} {error.value!r} " if error.knob else ""
            raise BadLine(index, text, part + error.constraint) from None
        if (count := count + len(read[-1].spans)) > _FAULTS_MAX:
            raise read[-1].error(f"makes more than {_FAULTS_MAX:,} faults")
    return read


def with_compact_amounts(line: str) -> str:
    """Return a line in which each time and each share is one word.

    >>> with_compact_amounts("1 h loss 5 % d for 1 m 30 s, 2 h")
    '1h loss 5% d for 1m30s, 2h'
    """
    # In `loss 0.1 d`, the letter is a site.
    line = re.sub(
        r"((?:loss|corrupt|duplicate) [\d., ]+)|(?<=\d) (?=[hd]\b)",
        lambda found: found[1] or "",
        line,
    )
    line = re.sub(r"(?<=\d) (?=(?:ms|s|min|m)\b|%)", "", line)
    return re.sub(r"(\d(?:s|min|m|h|d)) (?=[\d.]+(?:ms|s|min|m|h)\b)", r"\1", line)


def _refusal(constraint: str) -> ConfigError:
    return ConfigError("", "", constraint)


def _read(index: int, text: str, letters: str) -> Line:
    plain = with_compact_amounts(" ".join(text.lower().replace("→", "->").split()))
    plain = re.sub(r"\b(power|cut|kill)[ _]?(off|gateway|devices|worker)\b", r"\1-\2", plain)
    if (found := _LINE.fullmatch(plain)) is None or not found["at"][0].isdigit():
        raise _refusal(_FORM)
    verb = found["verb"]
    verbs = [*_OF_LINKS, *_OF_SITES, *_ENDINGS, *_OF_RAY, *OF_FRAMES, *_OF_LIARS]
    if verb not in verbs:
        close = difflib.get_close_matches(verb, verbs, n=1)
        advice = f"did you mean {close[0]}?" if close else f"choose one of {', '.join(verbs)}"
        raise _refusal(f"{verb} is no verb; {advice}")
    groups, is_one_way = _groups(verb, found["sites"], letters)
    amount, (spans, every_ms, end_ms) = _amount(verb, found["amount"]), _times(verb, found)
    is_rising, is_removed = bool(found["rising"]), bool(found["remove"])
    if is_rising and verb != "delay":
        raise _refusal("only a delay can be rising")
    if is_removed and (verb != "power-off" or every_ms or end_ms == NEVER):
        raise _refusal("a machine is removed as in 'power-off c for 30s then remove'")
    times = spans, every_ms, end_ms
    drawn = _distribution(verb, found["drawn"])
    return Line(index, text, verb, amount, drawn, groups, is_one_way, *times, is_rising, is_removed)


def _distribution(verb: str, text: str | None) -> Distribution | None:
    if text and verb != "delay":
        raise _refusal(f"{text} is no site, and only a delay has a distribution")
    if text and text not in tuple(Distribution):
        choice = " or ".join(Distribution)
        raise _refusal(f"{text} is no site, and no distribution; choose {choice}")
    return Distribution(text) if text else None


def _amount(verb: str, text: str | None) -> float:
    if verb not in _AMOUNTS:
        if text:
            raise _refusal(f"{verb} takes letters for sites, and a length only after 'for'")
        return 0
    if not text:
        raise _refusal(f"needs its amount after the verb, as in '{_AMOUNTS[verb]}'")
    if verb == "clock":
        return (-1 if text[0] == "-" else 1) * _time("the error", text.lstrip("+-"))
    if verb in ("delay", "reorder"):
        return _time("the delay", text)
    return parse_share("the loss" if verb == "loss" else "the share", text)


def _groups(verb: str, text: str, letters: str) -> tuple[list[list[int]], bool]:
    is_one_way = "->" in text
    groups = [part.replace(",", " ").split() for part in re.split(r"\||->", text)]
    names = [name for group in groups for name in group]
    if odd := [name for name in names if name not in [*letters]]:
        raise _refusal(f"{odd[0]} is no site; sites are letters from a to {letters[-1]}")
    if twice := [name for name in names if names.count(name) > 1]:
        raise _refusal(f"names site {twice[0]} twice")
    if groups == [[]] and verb in ("heal", "loss", "delay"):
        return [], False
    if not all(groups):
        raise _refusal("needs sites on each side" if len(groups) > 1 else f"{verb} needs a site")
    if len(groups) > 1 and verb not in (*_OF_LINKS, "heal"):
        raise _refusal(f"{verb} takes sites, and no links")
    if is_one_way and len(groups) > 2:  # noqa: PLR2004
        raise _refusal("a one-way fault has two sides")
    return [[letters.index(name) for name in group] for group in groups], is_one_way


def _time(name: str, text: str) -> int:
    if (span_ms := parse_span(name, text)) > _LAST_MS:
        raise ConfigError(name, text, "must be at most 2d")
    return span_ms


def _times(verb: str, found: re.Match[str]) -> tuple[list[tuple[int, int]], int, int]:
    at_ms = 0 if re.fullmatch(r"0+\D*", found["at"]) else _time("the time", found["at"])
    if at_ms < _FIRST_MS and verb != "clock":
        raise _refusal("must not begin before 1s, since a run starts with a calm")
    span_ms, every_ms, until_ms = (
        _time(name, found[key]) if found[key] else 0
        for name, key in (("the length", "span"), ("the period", "every"), ("the end", "until"))
    )
    if verb in _ENDINGS and (span_ms or every_ms or until_ms):
        raise _refusal(f"{verb} happens once; give the fault itself a 'for' and an 'every'")
    if until_ms and until_ms <= at_ms:
        raise _refusal("'until' must be later than the start")
    if not every_ms:
        if span_ms and until_ms:
            raise _refusal("has both 'for' and 'until', which needs an 'every'")
        end_ms = at_ms + span_ms if span_ms else until_ms or NEVER
        return [(at_ms, end_ms)], 0, end_ms
    if not (span_ms and until_ms):
        raise _refusal("a fault repeats as in 'for 5s every 20s until 2m'")
    if span_ms >= every_ms:
        raise _refusal("'for' must be shorter than 'every', or the fault would never pause")
    starts = range(at_ms, until_ms, every_ms)[: _FAULTS_MAX + 1]
    return (
        [(start_ms, min(start_ms + span_ms, until_ms)) for start_ms in starts],
        every_ms,
        until_ms,
    )
