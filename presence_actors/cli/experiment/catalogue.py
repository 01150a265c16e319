"""Prints what `presence experiment list` explains: topologies, strategies and targets."""

from __future__ import annotations

from typing import Final

from presence_actors.cli.terminal import console, table
from presence_actors.experiments.definition import Experiment, Target
from presence_actors.experiments.runner import trials_of, why_left_out
from presence_actors.experiments.topologies import TOPOLOGIES

__all__ = ["print_catalogue"]

_TARGETS: Final = {
    Target.SIM: "The real machines in virtual time. Equal seeds give equal results.",
    Target.RAY: "Real actors on this machine, with the faults in their links.",
    Target.HOSTS: "A network namespace and a Ray for each site, with the faults in the kernel.",
}


def print_catalogue() -> None:
    """Print each topology, strategy and target, and what this machine cannot run."""
    topologies = table(None, "Topology", "Sites", "Fault")
    for topology in TOPOLOGIES.values():
        topologies.add_row(topology.name, str(topology.sites), topology.description)

    strategies = table(None, "Strategy", "With the default parameters")
    for trial in trials_of(Experiment(topology="halves", ttl_ms=(30_000,))):
        strategies.add_row(trial.contender.strategy, trial.contender.description)

    targets = table(None, "--on", "Runs")
    for target, description in _TARGETS.items():
        targets.add_row(target, "\n".join([description, *_left_out(target)]))
    console().print(topologies, strategies, targets, soft_wrap=False)


def _left_out(target: Target) -> list[str]:
    by_reason: dict[str, list[str]] = {}
    for name in TOPOLOGIES:
        if reason := why_left_out(Experiment(topology=name, on=target)):
            by_reason.setdefault(reason, []).append(name)
    return [
        f"Left out here: {'all' if len(names) == len(TOPOLOGIES) else ', '.join(names)}: {reason}"
        for reason, names in by_reason.items()
    ]
