"""Provides real reports of experiments, for the tests of their pages."""

from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from presence_actors.lab.experiments.definition import Experiment, Strategy
from presence_actors.lab.experiments.report.study import Kind, Study
from presence_actors.lab.experiments.results import Outcome, Provenance, Report, estimate
from presence_actors.lab.experiments.runner import report_of, run_trial, trials_of

#: Two runs of `halves` with clock skew, in which ours is valid and the four others are invalid.
GOLDEN: Final = Path(__file__).parent / "golden" / "report-v1"
#: The same with more moves in version 2, which adds `gossip-marked` and the marked counts.
GOLDEN_V2: Final = GOLDEN.with_name("report-v2")
#: A trace in version 3, with ours, the example `phi.py`, and a strategy that failed.
GOLDEN_V3: Final = GOLDEN.with_name("report-v3")
#: A real system whose machine loses its power, with its history.
GOLDEN_V4: Final = GOLDEN.with_name("report-v4")
#: Ours through a kill, a restart and a cut, with second devices and its history.
GOLDEN_V5: Final = GOLDEN.with_name("report-v5")
#: The example `chen.py` with an argument, a drawn delay beside a loss, and a site that restarts.
GOLDEN_V6: Final = GOLDEN.with_name("report-v6")
#: Ours with waits too short for its devices, through a lost machine, with each kind of leave.
GOLDEN_V7: Final = GOLDEN.with_name("report-v7")


def quick_report(topology: str, **parameters: Any) -> Report:
    """Run a short experiment on the model of gossip."""
    defaults: dict[str, Any] = {
        "users": 6,
        "actions": 6,
        "warm_up_ms": 2_000,
        "duration_ms": 12_000,
        "cool_down_ms": 10_000,
        "down_after_ms": 3_000,
        "strategies": (Strategy.GOSSIP,),
    }
    experiment = Experiment(topology=topology, **defaults | parameters)
    provenance = Provenance(release="0.1.0", commit="", command=f"presence experiment {topology}")
    return report_of([run_trial(trial) for trial in trials_of(experiment)], provenance)


def with_measures(outcome: Outcome, label: str, **values: list[float | None]) -> Outcome:
    """Return an outcome as that of a real system, with a run for each value of these measures."""
    first = outcome.runs[0]
    runs = [
        replace(first, seed=seed, measures=first.measures | dict(zip(values, row, strict=True)))
        for seed, row in enumerate(zip(*values.values(), strict=True))
    ]
    estimates = outcome.estimates | {key: estimate(some) for key, some in values.items()}
    return replace(outcome, label=label, strategy=None, runs=runs, estimates=estimates)


def comparison(**reports: Report) -> Study:
    """Return the study that compares some reports."""
    return Study(Kind.COMPARISON, ("report",), {(name,): reports[name] for name in reports})
