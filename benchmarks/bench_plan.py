"""Calibrates the costs of `presence plan` on real clusters, and checks them on other sizes.

Run it on an idle machine. It rewrites the package's costs and the measurements in `plan_runs.json`.
Each cluster is saved as it ends, and `--clusters NAME` measures one again.

With `--costs FILE`, it leaves the package's files alone. The fit determines sums better than single
costs: work that occurs together, such as a write and its merges, can trade cost between runs. Ray's
own processes are measured while idle, and bytes are without TCP/IP headers.
"""

import datetime as dt
import os
import platform
import statistics
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import numpy as np
import psutil
from msgspec.structs import replace

from benchmarks.plan_trials import CALIBRATION, CHECKS, Run, Sample, measure
from benchmarks.runner import RunContext, Runner
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant
from presence_actors.core.replica.gateways.attachments import GatewayStreams
from presence_actors.errors import PresenceError, UsageError
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import this_machine
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.capacity.model import (
    FILE_NAME,
    TERMS,
    Costs,
    Largest,
    Resource,
    Work,
    count_work,
)
from presence_actors.lab.commits import commit_of

_ROOT: Final = Path(__file__).parent.parent
COSTS_FILE: Final = _ROOT / "presence_actors" / "lab" / "capacity" / FILE_NAME
RUNS_FILE: Final = _ROOT / "benchmarks" / "plan_runs.json"
_TRIALS: Final = CALIBRATION | CHECKS

#: {resource: the greatest error of a prediction, relative to the measured value}.
TOLERANCES: Final[dict[Resource, float]] = {
    "cpu_us": 0.3,
    "memory_bytes": 0.15,
    "client_bytes": 0.15,
    "link_bytes": 0.25,
}
#: The most of a machine that idle clusters use by themselves.
_IDLE_SHARE_MAX: Final = 0.5
#: {resource: its title, its unit, and the size of that unit}.
_TITLES: Final[dict[Resource, tuple[str, str, float]]] = {
    "cpu_us": ("CPU", "cores", 1e6),
    "memory_bytes": ("memory", "MB", 1e6),
    "client_bytes": ("with clients", "kB/s", 1e3),
    "link_bytes": ("between nodes", "kB/s", 1e3),
}


class Measurements(msgspec.Struct, frozen=True, kw_only=True):
    """All that one run of this benchmark has measured."""

    machine: str
    commit: str
    date: str
    scan_us: float
    calibration: dict[str, Run] = {}
    checks: dict[str, Run] = {}

    @property
    def is_busy(self) -> bool:
        """Whether most runs shared the machine. The nodes then fall behind their load."""
        shares = [
            run.machine_share for run in self.calibration.values() if "cpu_us" in run.idle.use
        ]
        return statistics.median(shares) > _IDLE_SHARE_MAX


class Comparison(NamedTuple):
    """A prediction for a check, and the measured value."""

    check: str
    resource: Resource
    predicted: float
    measured: float

    @property
    def error(self) -> float:
        """The error of the prediction, relative to the measured value."""
        return self.predicted / self.measured - 1

    @property
    def is_met(self) -> bool:
        """Whether the error is within the tolerance."""
        return abs(self.error) <= TOLERANCES[self.resource]


def costs_of(measured: Measurements) -> Costs:
    """Return the costs that the calibration gives. The checks add only their sizes."""
    runs = list(measured.calibration.values())
    works = [work_of(run, one) for run in (*runs, *measured.checks.values()) for one in run.samples]
    return Costs(
        machine=measured.machine + (", busy with other work" if measured.is_busy else ""),
        commit=measured.commit,
        date=measured.date,
        largest=Largest(
            connections=round(max(work["connection"] for work in works)),
            connections_per_node=round(max(work["connection"] / work["node"] for work in works)),
            writes_per_s=round(max(work["write"] for work in works)),
            nodes=max(run.size.nodes for run in runs),
            shards=max(run.size.shards for run in runs),
        ),
        ray_cores=round(statistics.median(run.ray_cores for run in runs), 4),
        ray_memory_bytes=statistics.median(run.ray_memory_bytes for run in runs),
        units=fit_units(runs, scan_us=measured.scan_us),
    )


def compare(costs: Costs, checks: Mapping[str, Run]) -> Iterator[Comparison]:
    """Yield the prediction and the measurement of each resource in each check.

    A prediction is told how much the nodes batched, because here they also wait for shared cores.
    """
    for check, run in checks.items():
        for sample in run.samples:
            for name, used in sample.use.items():
                yield Comparison(check, name, costs.total(name, work_of(run, sample)), used)


def _begin(earlier: Path | None) -> Measurements:
    """Return measurements without a run, or those of a file that are to be continued."""
    machine, commit = this_machine(), commit_of(_ROOT) or "unknown"
    if earlier is not None and earlier.exists():
        measured = _read(earlier)
        # The results of the earlier run are enough to make the checkout dirty.
        is_same = commit.removesuffix("-dirty") in measured.commit
        return measured if is_same else replace(measured, commit=f"{measured.commit}, {commit}")
    return Measurements(
        machine=f"{machine.cores} cores of {machine.cpu}, Python {platform.python_version()}",
        commit=commit,
        date=dt.datetime.now(dt.UTC).date().isoformat(),
        scan_us=measure_scan_us(),
    )


def _measure(names: Sequence[str] | None, path: Path) -> None:
    """Measure these clusters, or all, and save each. One that fails is left out of the file."""
    measured, report = _begin(path if names else None), partial(print, flush=True)
    for name in names or _TRIALS:
        runs, began = measured.checks if name in CHECKS else measured.calibration, time.monotonic()
        report(name)
        try:
            runs[name] = measure(_TRIALS[name], report)
            report(f"  took {time.monotonic() - began:.0f} s")
        except (InvalidRun, PresenceError, OSError, psutil.Error) as error:
            runs.pop(name, None)
            report(f"  failed: {error}")
        _write(path, measured)


def _read(path: Path) -> Measurements:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Measurements)
    except (OSError, msgspec.DecodeError) as error:
        raise UsageError(f"cannot read {path}: {error}", remedy="measure all clusters") from error


def _write(path: Path, value: msgspec.Struct) -> None:
    path.write_bytes(msgspec.json.format(msgspec.json.encode(value), indent=1) + b"\n")


def _require(trials: Iterable[str], runs: Mapping[str, Run]) -> None:
    if missing := [name for name in trials if name not in runs]:
        raise InvalidRun(f"measurements are missing; add them with --clusters {' '.join(missing)}")


def calibration(context: RunContext) -> Iterator[Figure]:
    """Write the costs, and yield each prediction beside its measurement. Fail if one misses."""
    path = context.options.costs or COSTS_FILE
    if path.is_dir() or not os.access(path.parent, os.W_OK):
        raise UsageError(f"{path} cannot be written", remedy="name a file in a writable folder")
    runs_path = RUNS_FILE if path == COSTS_FILE else path.with_suffix(".runs.json")
    if not context.options.refit:
        _measure(context.options.clusters, runs_path)
    measured = _read(runs_path)
    _require(CALIBRATION, measured.calibration)
    costs, missed = costs_of(measured), []
    _write(path, costs)
    print(f"wrote {path}, from {runs_path}")
    for one in compare(costs, measured.checks):
        title, unit, size = _TITLES[one.resource]
        name = f"{one.check}, {title} ({one.error:+.0%})"
        yield Figure(name, 1, one.predicted / size, unit, one.measured / size)
        if not one.is_met:
            missed.append(f"{name}, allowed {TOLERANCES[one.resource]:.0%}")
    for check, run in measured.checks.items():
        for sample in run.samples:
            busy = costs.busy_share(sample.workload, run.size)
            yield Figure(f"{check}, time in batches", 1, 100 * busy, "%", 100 * sample.busy)
    _require(CHECKS, measured.checks)
    if missed:
        raise InvalidRun(f"predictions beyond their tolerance: {'; '.join(missed)}")


# --- fitting the costs to the runs ----------------------------------------------------------------

#: An amount of work, what it used, and the amount that its error is relative to.
_Equation = tuple[Work, float, float]

#: Memory grows in steps, so a smaller growth is mostly noise.
_GROWTH_BYTES_MIN: Final = 8_000_000
_TOMBSTONES_MIN: Final = 8_000


def work_of(run: Run, sample: Sample, *, age_s: float | None = None) -> Work:
    """Return the model's counts for a section, by default at its end."""
    age_s = sample.age_s if age_s is None else age_s
    knobs = Knobs(gateway_beat_ms=run.beat_ms)
    return count_work(sample.workload, run.size, busy=sample.busy, age_s=age_s, knobs=knobs)


def fit_units(measured: Sequence[Run], *, scan_us: float) -> dict[Resource, dict[str, float]]:
    """Return the costs that best explain the runs. A run counts for the resources that it has."""
    units: dict[Resource, dict[str, float]] = {}
    for resource, terms in TERMS.items():
        runs = [run for run in measured if resource in run.idle.use]
        if resource == "memory_bytes":
            # The growth is small beside the idle processes, so each has its own fit.
            idle = [_total(run, run.idle, resource) for run in runs]
            known = _solve(idle, terms, {})
            equations = [one for run in runs for one in _growths(run)]
        else:
            known = {"scan": scan_us} if "scan" in terms else {}
            equations = [
                _total(run, one, resource) for run in runs for one in (run.idle, *run.samples)
            ]
        first = known | _solve(equations, terms, known)
        # Errors relative to the measured values alone would give a low outlier too much weight.
        equations = [
            (work, used, (scale + sum(first[term] * work.get(term, 0.0) for term in terms)) / 2)
            for work, used, scale in equations
            if scale
        ]
        known |= _solve(equations, terms, known)
        units[resource] = {term: float(f"{known[term]:.4g}") for term in terms}
    return units


def _total(run: Run, sample: Sample, resource: Resource) -> _Equation:
    return work_of(run, sample), sample.use[resource], sample.use[resource]


def _growths(run: Run) -> Iterator[_Equation]:
    """Yield the memory that new clients added, and that ended sessions left behind."""
    idle = work_of(run, run.idle)
    for sample in run.samples:
        if (grown := sample.connected_bytes) is not None:
            connected = _less(work_of(run, sample, age_s=0), idle)
            yield connected, grown, max(grown, _GROWTH_BYTES_MIN)
        if (tombstones := work_of(run, sample)["tombstone"]) >= _TOMBSTONES_MIN:
            grown = sample.grown_bytes
            yield {"tombstone": tombstones}, grown, max(grown, _GROWTH_BYTES_MIN)


def _less(work: Work, other: Work) -> Work:
    return {term: count - other.get(term, 0.0) for term, count in work.items()}


def _solve(
    equations: Sequence[_Equation], terms: Sequence[str], known: dict[str, float]
) -> dict[str, float]:
    """Return the unknown costs with the least sum of squared relative errors, none negative."""
    rows = [(work, used, scale) for work, used, scale in equations if scale > 0]
    free = [term for term in terms if term not in known and any(w.get(term) for w, _, _ in rows)]
    costs = dict.fromkeys(free, 0.0)
    rest = [
        (used - sum(cost * work.get(term, 0.0) for term, cost in known.items())) / scale
        for work, used, scale in rows
    ]
    while free:
        counts = np.array(
            [[work.get(term, 0.0) / scale for term in free] for work, _, scale in rows]
        )
        norms = np.linalg.norm(counts, axis=0)
        shares = np.linalg.lstsq(counts / norms, np.array(rest))[0]
        if shares.min() >= 0:
            return costs | dict(zip(free, (shares / norms).tolist(), strict=True))
        del free[shares.argmin()]
    return costs


def measure_scan_us(*, nodes: int = 200) -> float:
    """Return the CPU time of one step of a loop over peers.

    A cluster that fits one machine takes too few steps to show them, so this times the two loops of
    a worker's tick over the streams of many gateways, without I/O.
    """
    streams, now = GatewayStreams(NodeId("a/w0/1"), Knobs()), Instant(0)
    for index in range(nodes):
        streams.note_message(NodeId(f"a/g{index}/1"), 1, now)
    times = []
    for _ in range(99):
        began = time.process_time()
        streams.take_segments(now)
        streams.deadline(now)
        times.append(time.process_time() - began)
    return float(np.median(times)) * 1e6 / (2 * nodes)


if __name__ == "__main__":
    runner = Runner("The capacity model, against measurements", [calibration], quick=None)
    runner.add_argument("--costs", type=Path, help="write the costs here, and the runs beside them")
    part = runner.add_mutually_exclusive_group()
    part.add_argument("--refit", action="store_true", help="use the stored measurements")
    part.add_argument(
        "--clusters",
        nargs="+",
        choices=_TRIALS,
        metavar="NAME",
        help="measure only these, and keep the stored others: %(choices)s",
    )
    runner.run()
