"""Defines the topologies: which sites a run has, and which faults it puts between them.

A topology draws nothing, so all seeds of an experiment have the same faults. The last sites are the
ones that are cut off.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import combinations, permutations
from typing import Final

from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.experiments.definition import Experiment, Strategy, Target
from presence_actors.lab.experiments.schedule import Form, Layout, Link, SiteFault, SiteFaultKind

__all__ = ["LOSSES", "SITES_MAX", "TOPOLOGIES", "Topology", "layout_of", "topology_named"]

SITES_MAX: Final = 9

#: Takes the experiment and its sites.
_Faults = Callable[[Experiment, range], list[SiteFault]]


@dataclass(frozen=True, slots=True)
class Topology:
    """One shape of fault."""

    name: str
    description: str
    #: The default number of sites, which is also the least.
    sites: int
    faults: _Faults
    #: The form that the fault needs, if it needs one.
    form: Form | None = None
    nodes: int = 1


def _between(left: Iterable[int], right: Sequence[int]) -> list[Link]:
    return [link for one in left for other in right for link in ((one, other), (other, one))]


def _throughout(
    experiment: Experiment,
    links: Iterable[Link],
    kind: SiteFaultKind = SiteFaultKind.CUT,
    *,
    site: int | None = None,
    amount: float = 0,
) -> list[SiteFault]:
    start_ms = experiment.warm_up_ms
    end_ms = start_ms + experiment.duration_ms
    ordered = tuple(sorted(links))
    return [
        SiteFault(
            kind=kind, start_ms=start_ms, end_ms=end_ms, links=ordered, site=site, amount=amount
        )
    ]


def _cut(links: Iterable[Link], start_ms: int, end_ms: int | None) -> SiteFault:
    return SiteFault(
        kind=SiteFaultKind.CUT, start_ms=start_ms, end_ms=end_ms, links=tuple(sorted(links))
    )


def _across(sites: range) -> list[Link]:
    middle = (len(sites) + 1) // 2
    return _between(sites[:middle], sites[middle:])


def _halves(experiment: Experiment, sites: range) -> list[SiteFault]:
    if len(sites) % 2:
        raise ConfigError("sites", len(sites), "must be even for halves; or choose majority")
    return _throughout(experiment, _across(sites))


def _majority(experiment: Experiment, sites: range) -> list[SiteFault]:
    majority = len(sites) // 2 + 1
    return _throughout(experiment, _between(sites[:majority], sites[majority:]))


def _islands(experiment: Experiment, sites: range) -> list[SiteFault]:
    return _throughout(experiment, permutations(sites, 2))


def _bridge(experiment: Experiment, sites: range) -> list[SiteFault]:
    middle = len(sites) // 2
    return _throughout(experiment, _between(sites[:middle], sites[middle + 1 :]))


def _one_way(experiment: Experiment, sites: range) -> list[SiteFault]:
    return _throughout(experiment, [(sites[-1], other) for other in sites[:-1]])


def _flapping(experiment: Experiment, sites: range) -> list[SiteFault]:
    # Counted back from the heal, so that the last cut ends with it.
    start_ms, period_ms = experiment.warm_up_ms, experiment.period_ms
    ends = range(start_ms + experiment.duration_ms, start_ms, -period_ms)
    return [
        _cut(_across(sites), max(start_ms, end_ms - period_ms // 2), end_ms)
        for end_ms in reversed(ends)
    ]


def _lossy(experiment: Experiment, sites: range) -> list[SiteFault]:
    return _throughout(
        experiment, permutations(sites, 2), SiteFaultKind.LOSS, amount=experiment.loss
    )


def _slow(experiment: Experiment, sites: range) -> list[SiteFault]:
    links = permutations(sites, 2)
    return _throughout(experiment, links, SiteFaultKind.DELAY, amount=experiment.delay_ms)


def _gateway_cut(experiment: Experiment, sites: range) -> list[SiteFault]:
    links = _between(sites[:-1], sites[-1:])
    return _throughout(experiment, links, SiteFaultKind.GATEWAY_CUT, site=sites[-1])


def _client_cut(experiment: Experiment, sites: range) -> list[SiteFault]:
    return _throughout(experiment, (), SiteFaultKind.CLIENT_CUT, site=sites[-1])


def _zone_cut(experiment: Experiment, sites: range) -> list[SiteFault]:
    return _throughout(experiment, _between(sites[:-1], sites[-1:]))


def _staged_heal(experiment: Experiment, sites: range) -> list[SiteFault]:
    # The first link returns halfway, and the others follow at equal intervals.
    pairs = list(combinations(sites, 2))
    start_ms, half_ms = experiment.warm_up_ms, experiment.duration_ms // 2
    end_ms = start_ms + experiment.duration_ms
    return [
        _cut(_between([one], [other]), start_ms, end_ms - half_ms * left // (len(pairs) - 1))
        for left, (one, other) in zip(reversed(range(len(pairs))), pairs, strict=True)
    ]


def _never_heal(experiment: Experiment, sites: range) -> list[SiteFault]:
    return [_cut(_across(sites), experiment.warm_up_ms, None)]


TOPOLOGIES: Final = {
    topology.name: topology
    for topology in (
        Topology("halves", "The sites split into two equal sides.", 2, _halves),
        Topology("majority", "A minority of the sites is cut from the majority.", 3, _majority),
        Topology("islands", "Every site is alone.", 3, _islands),
        Topology("bridge", "Two sides are cut apart, and one site still reaches both.", 3, _bridge),
        Topology(
            "one-way", "The last site receives, but nothing that it sends arrives.", 2, _one_way
        ),
        Topology("flapping", "Two sides are cut apart for half of each period.", 2, _flapping),
        Topology("lossy", "Every link between sites drops a share of its frames.", 2, _lossy),
        Topology("slow", "Every link between sites delays its frames.", 2, _slow),
        Topology(
            "gateway-cut",
            "The last gateway keeps its clients, and loses every replica.",
            2,
            _gateway_cut,
            Form.GATEWAYS,
        ),
        Topology(
            "client-cut",
            "The devices at the last site lose their network, and the servers keep theirs.",
            2,
            _client_cut,
        ),
        Topology(
            "zone-cut",
            "Each site is a zone of two nodes, and the last zone is cut off.",
            2,
            _zone_cut,
            Form.ZONES,
            nodes=2,
        ),
        Topology(
            "staged-heal",
            "Every site is alone, and from halfway the links return one by one.",
            3,
            _staged_heal,
        ),
        Topology("never-heal", "Two sides are cut apart for good.", 2, _never_heal),
    )
}


def _lost(kind: SiteFaultKind, experiment: Experiment, sites: range) -> list[SiteFault]:
    return [SiteFault(kind=kind, start_ms=experiment.warm_up_ms, end_ms=None, site=sites[-1])]


#: Here the sites are the machines of one cluster. Only real systems can lose one.
LOSSES: Final = {
    kind.value: Topology(kind.value, description, 3, partial(_lost, kind), Form.NODES)
    for kind, description in (
        (SiteFaultKind.KILL, "All processes on one machine of a cluster are killed for good."),
        (SiteFaultKind.POWER_OFF, "One machine of a cluster loses its power for good."),
    )
}


def topology_named(name: str) -> Topology:
    """Return a topology. Case does not matter, and a space or `_` can stand for the hyphen.

    Raises:
        UsageError: No topology has this name.
    """
    key = "-".join(name.lower().replace("_", " ").split())
    if key in (known := TOPOLOGIES | LOSSES):
        return known[key]
    close = difflib.get_close_matches(key, known, n=1)
    remedy = f"did you mean {close[0]}?" if close else f"choose one of {', '.join(known)}"
    raise UsageError(f"unknown topology {name!r}", remedy=remedy)


def layout_of(experiment: Experiment) -> Layout:
    """Return the servers that an experiment runs on.

    Raises:
        ConfigError: The number or form of the sites does not fit the topology.
    """
    topology = topology_named(experiment.topology)
    sites = experiment.sites or topology.sites
    if not topology.sites <= sites <= SITES_MAX:
        constraint = f"must be from {topology.sites} to {SITES_MAX} for {topology.name}"
        raise ConfigError("sites", sites, constraint)
    if experiment.one_zone and topology.form is Form.ZONES:
        raise ConfigError("one_zone", "true", f"cannot be combined with {topology.name}")
    if topology.name in LOSSES and experiment.on is not Target.HOSTS:
        raise ConfigError("on", experiment.on.value, f"must be hosts for {topology.name}")
    if topology.name in LOSSES and set(experiment.strategies) - {Strategy.OURS}:
        constraint = f"must be ours or none for {topology.name}, since a model has no machine"
        raise ConfigError("strategies", ",".join(experiment.strategies), constraint)
    form = topology.form or (Form.NODES if experiment.one_zone else Form.ZONES)
    return Layout(sites=sites, form=form, nodes=topology.nodes)
