"""Derives the cost of each term of the capacity model from measured runs."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np

from benchmarks.plan_samples import Run, Sample
from presence_actors.capacity.costs import TERMS, Resource
from presence_actors.capacity.work import Work, count_work
from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import BeatAck, Worker

__all__ = ["fit_units", "measure_scan_us", "work_of"]

#: An amount of work, what it used, and the amount that its error is relative to.
_Equation = tuple[Work, float, float]

#: Memory grows in steps, so a smaller growth is mostly noise.
_GROWTH_BYTES_MIN: Final = 8_000_000
_TOMBSTONES_MIN: Final = 8_000


def work_of(run: Run, sample: Sample, *, age_s: float | None = None) -> Work:
    """Return the model's counts for a section, by default at its end."""
    age_s = sample.age_s if age_s is None else age_s
    knobs = Knobs(gateway_beat_ms=run.beat_ms)
    return count_work(sample.workload, run.size, age_s=age_s, knobs=knobs)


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


def measure_scan_us(*, nodes: int = 200, shards: int = 512) -> float:
    """Return the CPU time of one step of a loop over shards or peers.

    A cluster that fits one machine takes too few steps to show them, so this times the beats of a
    gateway with many workers, without I/O.
    """
    knobs, now = Knobs(), Now(Instant(0), WallMs(0))
    names = [NodeName(f"a/w{index}") for index in range(nodes)]
    upstreams = Upstreams(
        NodeId("a/g0/1"), host="", shards=shards, replicas=2, knobs=knobs, now=now
    )
    upstreams.note_cluster(ClusterChanged([Worker(name, name) for name in names]), now)
    for name in names:
        upstreams.note_beat_ack(BeatAck(NodeId(f"{name}/1"), []), now)
    times = []
    for beat in range(1, 10):
        at = 10 * beat * knobs.unreachable_after_ms
        began = time.process_time()
        beats = upstreams.take_beats(Now(Instant(at), WallMs(at)), may_leave=False)
        times.append(time.process_time() - began)
        assert len(beats) == nodes
    return float(np.median(times)) * 1e6 / (nodes * (2 * shards + nodes))
