"""The package's costs against the stored measurements.

After a change of the model, `python -m benchmarks.bench_plan --refit` derives the costs again.
"""

import msgspec
import pytest
from msgspec.structs import replace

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
from presence_actors.lab.capacity.model import TERMS, decode_costs

COSTS = decode_costs(COSTS_FILE.read_bytes(), name="costs")
MEASURED = msgspec.json.decode(RUNS_FILE.read_bytes(), type=Measurements)


def test_the_model_predicts_the_checks_within_the_tolerances_but_for_one_known_miss():
    assert not MEASURED.is_busy
    comparisons = list(compare(COSTS, MEASURED.checks))
    assert len(comparisons) == 3 * len(TERMS)
    missed = [(one.resource, round(one.error, 2)) for one in comparisons if not one.is_met]
    # That of the friend lists, which docs/operating.md names among its limits.
    assert missed == [("link_bytes", -0.36)]


def test_the_checks_have_sizes_that_the_calibration_lacks():
    def sizes(runs):
        return {
            pair
            for run in runs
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
        for run in MEASURED.calibration
    ]
    assert fit_units(runs, scan_us=truth["scan"])["cpu_us"] == pytest.approx(truth, rel=0.01)


def test_the_steps_of_a_tick_can_be_timed():
    assert measure_scan_us(nodes=8) > 0
