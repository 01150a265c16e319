"""The package's costs against the stored measurements.

After a change of the model, `python -m benchmarks.bench_plan --refit` derives the costs again.
"""

from argparse import Namespace

import msgspec
import pytest
from msgspec.structs import replace

from benchmarks import bench_plan
from benchmarks.bench_plan import (
    COSTS_FILE,
    RUNS_FILE,
    Measurements,
    compare,
    costs_of,
    fit_units,
    measure_scan_us,
    work_of,
)
from benchmarks.plan_trials import CALIBRATION
from benchmarks.runner import RunContext
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.capacity.model import TERMS, decode_costs

COSTS = decode_costs(COSTS_FILE.read_bytes(), name="costs")
MEASURED = msgspec.json.decode(RUNS_FILE.read_bytes(), type=Measurements)


def test_the_model_predicts_the_checks_within_the_tolerances():
    assert not MEASURED.is_busy
    comparisons = list(compare(COSTS, MEASURED.checks))
    assert len(comparisons) == len(MEASURED.checks) * len(TERMS) >= 12
    assert [(one.check, one.resource, one.error) for one in comparisons if not one.is_met] == []


def test_the_checks_have_sizes_that_the_calibration_lacks():
    def sizes(runs):
        return {
            pair
            for run in runs.values()
            for one in run.samples
            for pair in enumerate(
                (run.size.nodes, one.workload.users, one.workload.rooms, one.workload.changes_per_s)
            )
        }

    assert not sizes(MEASURED.checks) & sizes(MEASURED.calibration)


def test_the_packaged_costs_follow_from_the_stored_calibration():
    fitted = costs_of(MEASURED)
    assert replace(fitted, units={}) == replace(COSTS, units={})
    for resource in TERMS:
        assert fitted.units[resource] == pytest.approx(COSTS.units[resource], rel=0.01)


def test_the_calibration_tells_all_costs_of_cpu_apart():
    truth = {term: 10.0 + place for place, term in enumerate(TERMS["cpu_us"])}

    def exact(run, sample):
        used = sum(cost * work_of(run, sample)[term] for term, cost in truth.items())
        return replace(sample, use=sample.use | {"cpu_us": used})

    runs = [
        replace(run, idle=exact(run, run.idle), samples=[exact(run, one) for one in run.samples])
        if "cpu_us" in run.idle.use
        else run
        for run in MEASURED.calibration.values()
    ]
    assert fit_units(runs, scan_us=truth["scan"])["cpu_us"] == pytest.approx(truth, rel=0.01)


def test_the_steps_of_a_tick_can_be_timed():
    assert measure_scan_us(nodes=8) > 0


def test_a_cluster_that_fails_loses_no_other_and_can_be_repeated_alone(tmp_path, monkeypatch):
    tried = []

    def measure(trial, _report):
        tried.append(trial)
        if len(tried) == 1:
            raise InvalidRun("a node has died")
        return MEASURED.calibration["mesh"]

    def run(*clusters):
        options = Namespace(costs=tmp_path / "mine.json", refit=False, clusters=clusters)
        list(bench_plan.calibration(RunContext(options, tmp_path, print)))

    monkeypatch.setattr(bench_plan, "measure", measure)
    first, *others, last = CALIBRATION
    with pytest.raises(InvalidRun, match=f"--clusters {first} {last}$"):
        run(first, *others)
    with pytest.raises(InvalidRun, match=f"--clusters {last}$"):
        run(first)
    assert len(tried) == len(CALIBRATION)
