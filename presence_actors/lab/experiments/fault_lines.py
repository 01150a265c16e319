"""Turns the lines of a schedule (`lab.fault_language`) into the faults of an experiment.

The named topologies are such lines too. Faults of one link may overlap. A loss and a delay then
combine. A cut hides both, and a later fault an earlier one of its kind.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import permutations
from typing import Final

from presence_actors.lab.experiments.schedule import Link, SiteFault, SiteFaultKind, site_name
from presence_actors.lab.fault_language import NEVER, BadLine, Line, read_lines

__all__ = ["SITES_MAX", "BadLine", "read_faults", "sites_named"]

SITES_MAX: Final = 9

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


@dataclass(slots=True)
class _Effect:
    """One time that a line impairs one link or one site."""

    line: Line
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
    lost = [one for one in active if one.kind.is_loss_of_site and one.end_ms == NEVER]
    if len(lost) == sites:
        raise lost[-1].line.error("ends the last site for good, so nobody would watch")
    return tuple(sorted(_faults_of(effects, sites), key=lambda fault: fault.start_ms))


def _read_all(lines: Sequence[str]) -> list[Line]:
    read = read_lines(lines, sites_max=SITES_MAX)
    for line in read:
        if line.verb not in (*_KINDS, *_ENDINGS) or line.is_rising or line.is_removed:
            raise line.error("only the simulator can make this; use `presence sim --schedule`")
    return read


def _require_fit(lines: list[Line], sites: int) -> None:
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
    line: Line, start_ms: int, end_ms: int, active: list[_Effect], sites: int
) -> list[_Effect]:
    kind = _KINDS[line.verb]
    if line.verb in _OF_LINKS:
        return [_Effect(line, kind, link, start_ms, end_ms) for link in line.links(sites)]
    for one in active:
        if isinstance(one.target, int) and one.target in line.sites:
            name, earlier = site_name(one.target), one.line.text
            raise line.error(f"at that time, {earlier!r} still holds for site {name}")
    return [_Effect(line, kind, site, start_ms, end_ms) for site in line.sites]


def _end(line: Line, at_ms: int, active: list[_Effect], sites: int) -> None:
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
    """Yield the spans in which no other effect on its link hides an effect."""
    waiting, active = effects[::-1], list[_Effect]()
    #: {the id of an effect that is not hidden: the effect, and since when}.
    shown: dict[int, tuple[_Effect, int]] = {}
    for at_ms in sorted({at for one in effects for at in (one.start_ms, one.end_ms)}):
        while waiting and waiting[-1].start_ms <= at_ms:
            active.append(waiting.pop())
        active = [one for one in active if one.end_ms > at_ms]
        latest = {one.kind: one for one in active}
        cut = latest.get(SiteFaultKind.CUT)
        upper = [cut] if cut else latest.values()
        before, shown = shown, {id(one): shown.get(id(one), (one, at_ms)) for one in upper}
        yield from ((*hidden, at_ms) for key, hidden in before.items() if key not in shown)


def _fault(
    effect: _Effect, start_ms: int, end_ms: int, links: Iterable[Link], site: int | None = None
) -> SiteFault:
    return SiteFault(
        kind=effect.kind,
        start_ms=start_ms,
        end_ms=None if end_ms == NEVER else end_ms,
        links=tuple(sorted(links)),
        site=site,
        amount=effect.line.amount,
        distribution=effect.line.distribution,
    )
