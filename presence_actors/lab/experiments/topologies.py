"""Defines the topologies: which sites a run has, and the lines of the faults between them.

A topology draws nothing, so all seeds of an experiment have the same faults. The last sites are the
ones that are cut off.
"""

import difflib
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import combinations
from typing import Final

from presence_actors.cli.quantities import span_text
from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.experiments.definition import CUSTOM, Experiment, Strategy
from presence_actors.lab.experiments.fault_lines import SITES_MAX, read_faults, sites_named
from presence_actors.lab.experiments.schedule import (
    Form,
    Layout,
    SiteFault,
    SiteFaultKind,
    site_name,
)


@dataclass(frozen=True, slots=True)
class Topology:
    """One shape of fault."""

    name: str
    description: str
    #: The default number of sites, which is also the least.
    sites: int
    #: Takes the experiment and the letters of its sites.
    lines: Callable[[Experiment, str], list[str]]
    #: The form that the fault needs, if it needs one.
    form: Form | None = None
    nodes: int = 1


def _line(start_ms: int, fault: str, end_ms: int | None = None) -> str:
    span = "" if end_ms is None else f" for {span_text(end_ms - start_ms)}"
    return f"{span_text(start_ms)} {fault}{span}"


def _throughout(experiment: Experiment, fault: str) -> list[str]:
    return [_line(experiment.warm_up_ms, fault, experiment.fault_end_ms)]


def _cut(*groups: str) -> str:
    return "cut " + " | ".join(map(" ".join, groups))


def _across(sites: str) -> str:
    middle = (len(sites) + 1) // 2
    return _cut(sites[:middle], sites[middle:])


def _halves(experiment: Experiment, sites: str) -> list[str]:
    if len(sites) % 2:
        raise ConfigError("sites", len(sites), "must be even for halves; or choose majority")
    return _throughout(experiment, _across(sites))


def _majority(experiment: Experiment, sites: str) -> list[str]:
    majority = len(sites) // 2 + 1
    return _throughout(experiment, _cut(sites[:majority], sites[majority:]))


def _islands(experiment: Experiment, sites: str) -> list[str]:
    return _throughout(experiment, _cut(*sites))


def _bridge(experiment: Experiment, sites: str) -> list[str]:
    middle = len(sites) // 2
    return _throughout(experiment, _cut(sites[:middle], sites[middle + 1 :]))


def _one_way(experiment: Experiment, sites: str) -> list[str]:
    return _throughout(experiment, f"cut {sites[-1]} -> {' '.join(sites[:-1])}")


def _flapping(experiment: Experiment, sites: str) -> list[str]:
    # Counted back from the heal, so that the last cut ends with it. The first may be shorter.
    start_ms, end_ms, period_ms = (
        experiment.warm_up_ms,
        experiment.fault_end_ms,
        experiment.period_ms,
    )
    first_ms, down_ms = range(end_ms, start_ms, -period_ms)[-1], period_ms // 2
    lines = [_line(max(start_ms, first_ms - down_ms), _across(sites), first_ms)]
    if (next_ms := first_ms + period_ms) <= end_ms:
        again = f" every {span_text(period_ms)} until {span_text(end_ms)}"
        lines.append(_line(next_ms - down_ms, _across(sites), next_ms) + again)
    return lines


def _lossy(experiment: Experiment, _sites: str) -> list[str]:
    return _throughout(experiment, f"loss {experiment.loss}")


def _slow(experiment: Experiment, _sites: str) -> list[str]:
    return _throughout(experiment, f"delay {span_text(experiment.delay_ms)}")


def _of_the_last(verb: str, experiment: Experiment, sites: str) -> list[str]:
    return _throughout(experiment, f"{verb} {sites[-1]}")


def _staged_heal(experiment: Experiment, sites: str) -> list[str]:
    # The first link returns halfway, and the others follow at equal intervals.
    pairs, half_ms = list(combinations(sites, 2)), experiment.duration_ms // 2
    start_ms, end_ms = experiment.warm_up_ms, experiment.fault_end_ms
    return [
        _line(start_ms, _cut(*pair), end_ms - half_ms * left // (len(pairs) - 1))
        for left, pair in zip(reversed(range(len(pairs))), pairs, strict=True)
    ]


def _never_heal(experiment: Experiment, sites: str) -> list[str]:
    return [_line(experiment.warm_up_ms, _across(sites))]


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
            partial(_of_the_last, "cut-gateway"),
        ),
        Topology(
            "client-cut",
            "The devices at the last site lose their network, and the servers keep theirs.",
            2,
            partial(_of_the_last, "cut-devices"),
        ),
        Topology(
            "zone-cut",
            "Each site is a zone of two nodes, and the last zone is cut off.",
            2,
            partial(_of_the_last, "cut"),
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


def _lost(kind: SiteFaultKind, experiment: Experiment, sites: str) -> list[str]:
    return [_line(experiment.warm_up_ms, f"{kind} {sites[-1]}")]


#: Here the sites are the machines of one cluster.
LOSSES: Final = {
    kind.value: Topology(kind.value, description, 3, partial(_lost, kind), Form.MACHINES)
    for kind, description in (
        (SiteFaultKind.KILL, "All processes on one machine of a cluster are killed for good."),
        (SiteFaultKind.POWER_OFF, "One machine of a cluster loses its power for good."),
    )
}

_CUSTOM: Final = Topology(CUSTOM, "A schedule of your own.", 2, lambda one, _: list(one.faults))


def topology_named(name: str) -> Topology:
    """Return a topology. Case does not matter, and a space or `_` can stand for the hyphen.

    Raises:
        UsageError: No topology has this name.
    """
    key = "-".join(name.lower().replace("_", " ").split())
    if key in (known := TOPOLOGIES | LOSSES | {CUSTOM: _CUSTOM}):
        return known[key]
    close = difflib.get_close_matches(key, known, n=1)
    remedy = f"did you mean {close[0]}?" if close else f"choose one of {', '.join(known)}"
    raise UsageError(f"unknown topology {name!r}", remedy=remedy)


def lines_of(experiment: Experiment) -> tuple[str, ...]:
    """Return the lines of an experiment's faults. Raises like `layout_of`."""
    letters = "".join(map(site_name, range(_sites_of(experiment))))
    return tuple(topology_named(experiment.topology).lines(experiment, letters))


def faults_of(experiment: Experiment) -> tuple[SiteFault, ...]:
    """Return an experiment's faults. Raises like `layout_of`."""
    return read_faults(lines_of(experiment), _sites_of(experiment))


def _sites_of(experiment: Experiment) -> int:
    topology = topology_named(experiment.topology)
    if bool(experiment.faults) != (topology is _CUSTOM):
        if experiment.faults:
            raise ConfigError("topology", topology.name, f"must be {CUSTOM} for faults of your own")
        raise ConfigError("faults", "[]", "must have a line, such as '10s cut a | b for 30s'")
    sites = experiment.sites or max(topology.sites, sites_named(experiment.faults))
    if not topology.sites <= sites <= SITES_MAX:
        constraint = f"must be from {topology.sites} to {SITES_MAX} for {topology.name}"
        raise ConfigError("sites", sites, constraint)
    return sites


def _require_models_fit(experiment: Experiment) -> None:
    models = set(experiment.strategies) - set(experiment.ours)
    stops = [fault for fault in faults_of(experiment) if fault.kind.stops_site]
    if models and any(fault.kind is SiteFaultKind.PAUSE for fault in stops):
        constraint = "must be ours or none if a site pauses, since a model has no machine"
    elif models & set(Strategy) and any(fault.end_ms for fault in stops):
        constraint = "must be ours or files if a site restarts, since no built-in model can"
    else:
        return
    raise ConfigError("strategies", ",".join(experiment.strategies), constraint)


def layout_of(experiment: Experiment) -> Layout:
    """Return the servers that an experiment runs on.

    Raises:
        ConfigError: The sites or the strategies do not fit the faults, or a line makes no sense.
    """
    topology, sites = topology_named(experiment.topology), _sites_of(experiment)
    kinds, zones = {fault.kind for fault in faults_of(experiment)}, experiment.zones
    form = Form.GATEWAYS if SiteFaultKind.GATEWAY_CUT in kinds else topology.form
    if experiment.one_zone and (form is Form.ZONES or zones > 1):
        other = "zones" if zones else topology.name
        raise ConfigError("one_zone", "true", f"cannot be combined with {other}")
    if zones and form in (Form.ZONES, Form.GATEWAYS):
        raise ConfigError("zones", zones, f"cannot be combined with {topology.name}")
    if zones and sites % zones:
        raise ConfigError("zones", zones, f"must divide the number of sites, which is {sites}")
    has_stops = any(kind.stops_site for kind in kinds)
    _require_models_fit(experiment)
    if zones or has_stops:
        is_one = experiment.one_zone or form is Form.MACHINES
        return Layout(sites=sites, form=Form.MACHINES, zones=zones or (1 if is_one else sites))
    form = form or (Form.NODES if experiment.one_zone else Form.ZONES)
    return Layout(sites=sites, form=form, nodes=topology.nodes)
