"""Reads the faults of an experiment from lines such as `10s cut a | b c for 30s`.

A line has a time, a verb, and what the verb applies to. It may end with `for TIME`, and then with
`every TIME until TIME`. Sites are letters. Links are given as groups of sites: `a | b c` are those
between the groups, `a -> b c` only those that leave the first, and one group stands against the
rest. The named topologies are such lines too.

Faults of one link may overlap. A cut then hides the others, and a later fault an earlier one.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import groupby, pairwise, permutations, product
from string import ascii_lowercase
from typing import Final

from presence_actors.cli.quantities import parse_share, parse_span
from presence_actors.errors import ConfigError
from presence_actors.lab.experiments.schedule import Link, SiteFault, SiteFaultKind, site_name

__all__ = ["SITES_MAX", "BadLine", "read_faults", "sites_named"]

SITES_MAX: Final = 9

_FAULTS_MAX: Final = 100_000
#: The judge needs some calm before the first fault.
_FIRST_MS: Final = 1_000
_LAST_MS: Final = 2 * 86_400_000
_NEVER: Final = 1 << 62

_OF_LINKS: Final = {
    "cut": SiteFaultKind.CUT,
    "loss": SiteFaultKind.LOSS,
    "delay": SiteFaultKind.DELAY,
}
_OF_SITES: Final = {
    "pause": SiteFaultKind.PAUSE,
    "kill": SiteFaultKind.KILL,
    "power-off": SiteFaultKind.POWER_OFF,
    "cut-gateway": SiteFaultKind.GATEWAY_CUT,
    "cut-devices": SiteFaultKind.CLIENT_CUT,
}
_KINDS: Final = _OF_LINKS | _OF_SITES
#: {verb: the kinds that it ends}.
_ENDINGS: Final = {
    "heal": (*_OF_LINKS.values(), SiteFaultKind.GATEWAY_CUT, SiteFaultKind.CLIENT_CUT),
    "resume": (SiteFaultKind.PAUSE,),
    "restart": (SiteFaultKind.KILL, SiteFaultKind.POWER_OFF),
}
_LINE: Final = re.compile(
    r"(?:at )?(?P<at>\S+?):? (?P<verb>\S+)(?: (?P<amount>[\d.]\S*))?(?P<sites>.*?)"
    r"(?: for (?P<span>\S+))?(?: every (?P<every>\S+))?(?: until (?P<until>\S+))?"
)
_FORM: Final = "must be a time, a verb and sites, as in '10s cut a | b for 30s'"


class BadLine(ConfigError):
    """A line makes no sense. `index` is its position among the lines."""

    def __init__(self, index: int, text: str, constraint: str) -> None:
        super().__init__(f"fault {index + 1}", text, constraint)
        self.index = index


@dataclass(frozen=True, slots=True)
class _Line:
    index: int
    text: str
    verb: str
    amount: float
    groups: list[list[int]]
    is_one_way: bool
    #: The start and the end of each time that the line takes effect.
    spans: list[tuple[int, int]]

    @property
    def sites(self) -> list[int]:
        return [site for group in self.groups for site in group]

    def links(self, sites: int) -> list[Link]:
        groups = self.groups or [[site] for site in range(sites)]
        if len(groups) == 1:
            groups = [*groups, [site for site in range(sites) if site not in groups[0]]]
        sides = pairwise(groups) if self.is_one_way else permutations(groups, 2)
        return [link for senders, receivers in sides for link in product(senders, receivers)]

    def error(self, constraint: str) -> BadLine:
        return BadLine(self.index, self.text, constraint)


@dataclass(slots=True)
class _Effect:
    """One time that a line impairs one link or one site."""

    line: _Line
    kind: SiteFaultKind
    target: Link | int
    start_ms: int
    end_ms: int


def sites_named(lines: Sequence[str]) -> int:
    """Return how many sites the lines need, or raise `BadLine`."""
    return max([2, *(site + 1 for line in _read_all(lines) for site in line.sites)])


@lru_cache(maxsize=32)
def read_faults(lines: tuple[str, ...], sites: int) -> tuple[SiteFault, ...]:
    """Return the faults in order of their start.

    >>> [(one.start_ms, one.end_ms, one.links) for one in read_faults(("5s cut b", "9s heal"), 2)]
    [(5000, 9000, ((0, 1), (1, 0)))]

    Raises:
        BadLine: A line cannot be read, or does not fit the sites or the lines before it.
    """
    read = _read_all(lines)
    _require_fit(read, sites)
    effects: list[_Effect] = []
    active: list[_Effect] = []
    for start_ms, _, end_ms, line in sorted(
        (span[0], one.index, span[1], one) for one in read for span in one.spans
    ):
        active = [one for one in active if one.end_ms > start_ms]
        if line.verb in _ENDINGS:
            _end(line, start_ms, active, sites)
        else:
            begun = _begin(line, start_ms, end_ms, active, sites)
            effects += begun
            active += begun
    lost = [one for one in active if one.kind.is_loss_of_site and one.end_ms == _NEVER]
    if len(lost) == sites:
        raise lost[-1].line.error("ends the last site for good, so nobody would watch")
    return tuple(sorted(_faults_of(effects, sites), key=lambda fault: fault.start_ms))


# One line.


def _read_all(lines: Sequence[str]) -> list[_Line]:
    read, count = [], 0
    for index, text in enumerate(lines):
        try:
            read.append(_read(index, text))
        except ConfigError as error:
            part = f"{error.knob} {error.value!r} " if error.knob else ""
            raise BadLine(index, text, part + error.constraint) from None
        if (count := count + len(read[-1].spans)) > _FAULTS_MAX:
            raise read[-1].error(f"makes more than {_FAULTS_MAX:,} faults")
    return read


def _refusal(constraint: str) -> ConfigError:
    return ConfigError("", "", constraint)


def _read(index: int, text: str) -> _Line:
    plain = " ".join(text.lower().replace("→", "->").split())
    plain = re.sub(r"(?<=\d) (?=(?:ms|s|min|m)\b|%)", "", plain)
    plain = re.sub(r"\b(power|cut)[ _]?(off|gateway|devices)\b", r"\1-\2", plain)
    if (found := _LINE.fullmatch(plain)) is None or not found["at"][0].isdigit():
        raise _refusal(_FORM)
    verb, verbs = found["verb"], [*_KINDS, *_ENDINGS]
    if verb not in verbs:
        close = difflib.get_close_matches(verb, verbs, n=1)
        advice = f"did you mean {close[0]}?" if close else f"choose one of {', '.join(verbs)}"
        raise _refusal(f"{verb} is no verb; {advice}")
    groups, is_one_way = _groups(verb, found["sites"])
    amount, spans = _amount(verb, found["amount"]), _spans(verb, found)
    return _Line(index, text, verb, amount, groups, is_one_way, spans)


def _amount(verb: str, text: str | None) -> float:
    if verb not in ("loss", "delay"):
        if text:
            raise _refusal(f"{verb} takes letters for sites, and a length only after 'for'")
        return 0
    if not text:
        example = "loss 20%" if verb == "loss" else "delay 200ms"
        raise _refusal(f"needs its amount after the verb, as in '{example} a | b'")
    return parse_share("the loss", text) if verb == "loss" else _time("the delay", text)


def _groups(verb: str, text: str) -> tuple[list[list[int]], bool]:
    is_one_way, letters = "->" in text, ascii_lowercase[:SITES_MAX]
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


def _spans(verb: str, found: re.Match[str]) -> list[tuple[int, int]]:
    if re.fullmatch(r"0+\D*", found["at"]) or (at_ms := _time("the time", found["at"])) < _FIRST_MS:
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
        return [(at_ms, at_ms + span_ms if span_ms else until_ms or _NEVER)]
    if not (span_ms and until_ms):
        raise _refusal("a fault repeats as in 'for 5s every 20s until 2m'")
    if span_ms >= every_ms:
        raise _refusal("'for' must be shorter than 'every', or the fault would never pause")
    starts = range(at_ms, until_ms, every_ms)[: _FAULTS_MAX + 1]
    return [(start_ms, min(start_ms + span_ms, until_ms)) for start_ms in starts]


# The lines together.


def _require_fit(lines: list[_Line], sites: int) -> None:
    kinds = {_KINDS[line.verb] for line in lines if line.verb in _KINDS}
    for line in lines:
        if beyond := [site for site in line.sites if site >= sites]:
            raise line.error(f"there are {sites} sites, so there is no site {site_name(beyond[0])}")
        if line.verb in _OF_LINKS and not line.links(sites):
            raise line.error("leaves no site on the other side")
        # The first has a layout of its own, and the second holds back the users' actions.
        if line.verb == "cut-gateway" and len(kinds) > 1:
            raise line.error("cannot be combined with other faults")
        if line.verb == "cut-devices" and any(kind.stops_site for kind in kinds):
            raise line.error("cannot be combined with pause, kill or power-off")


def _begin(
    line: _Line, start_ms: int, end_ms: int, active: list[_Effect], sites: int
) -> list[_Effect]:
    kind = _KINDS[line.verb]
    if line.verb in _OF_LINKS:
        return [_Effect(line, kind, link, start_ms, end_ms) for link in line.links(sites)]
    for one in active:
        if isinstance(one.target, int) and one.target in line.sites:
            name, earlier = site_name(one.target), one.line.text
            raise line.error(f"at that time, {earlier!r} still holds for site {name}")
    return [_Effect(line, kind, site, start_ms, end_ms) for site in line.sites]


def _end(line: _Line, at_ms: int, active: list[_Effect], sites: int) -> None:
    targets: list[Link | int] = [*line.links(sites), *(line.sites or range(sites))]
    ended = [
        one
        for one in active
        if one.kind in _ENDINGS[line.verb] and one.target in targets and one.start_ms < at_ms
    ]
    if line.verb == "heal" and not ended:
        raise line.error("no such link has a fault at that time")
    if line.verb != "heal" and (well := {*line.sites} - {one.target for one in ended}):
        state = "paused" if line.verb == "resume" else "killed or off"
        raise line.error(f"site {site_name(min(well))} is not {state} at that time")
    for one in ended:
        one.end_ms = at_ms


def _faults_of(effects: list[_Effect], sites: int) -> Iterator[SiteFault]:
    """Yield a fault for each site's effect, and for all links that have one fate at one time."""
    by_link: dict[Link, list[_Effect]] = {}
    for one in effects:
        if not isinstance(one.target, int):
            by_link.setdefault(one.target, []).append(one)
        elif one.kind is SiteFaultKind.GATEWAY_CUT:
            links = (pair for pair in permutations(range(sites), 2) if one.target in pair)
            yield _fault(one, one.start_ms, one.end_ms, links, site=one.target)
        else:
            yield _fault(one, one.start_ms, one.end_ms, (), site=one.target)
    alike: dict[tuple[int, int, int], tuple[_Effect, list[Link]]] = {}
    for link, own in by_link.items():
        for one, start_ms, end_ms in _uppermost(own):
            alike.setdefault((start_ms, one.line.index, end_ms), (one, []))[1].append(link)
    for (start_ms, _, end_ms), (one, same) in sorted(alike.items()):
        yield _fault(one, start_ms, end_ms, same)


def _uppermost(effects: list[_Effect]) -> Iterator[tuple[_Effect, int, int]]:
    """Yield the spans in which each effect on one link hides the others."""
    waiting, active = effects[::-1], list[_Effect]()
    pieces = []
    for span in pairwise(sorted({at for one in effects for at in (one.start_ms, one.end_ms)})):
        while waiting and waiting[-1].start_ms <= span[0]:
            active.insert(0, waiting.pop())
        if active := [one for one in active if one.end_ms > span[0]]:
            pieces.append((max(active, key=lambda one: one.kind is SiteFaultKind.CUT), span))
    for _, group in groupby(pieces, lambda piece: id(piece[0])):
        same = list(group)
        yield same[0][0], same[0][1][0], same[-1][1][1]


def _fault(
    effect: _Effect, start_ms: int, end_ms: int, links: Iterable[Link], site: int | None = None
) -> SiteFault:
    return SiteFault(
        kind=effect.kind,
        start_ms=start_ms,
        end_ms=None if end_ms == _NEVER else end_ms,
        links=tuple(sorted(links)),
        site=site,
        amount=effect.line.amount,
    )
