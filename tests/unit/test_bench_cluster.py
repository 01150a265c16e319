"""The cluster benchmark's schedule, accounting and targets."""

import random
from array import array
from itertools import pairwise

import pytest

from benchmarks.cluster_changes import Changes, Run
from benchmarks.cluster_figures import OURS, Measured
from benchmarks.cluster_plan import Plan
from benchmarks.cluster_targets import judge
from presence_actors.lab.bench.errors import InvalidRun
from presence_actors.lab.bench.meters import Usage
from presence_actors.lab.bench.node_redis import NAME as BASELINE
from presence_actors.lab.bench.rooms_load import account, random_senders


def test_senders_are_seeded_and_rarely_follow_a_member_of_their_room():
    senders = random_senders(1_000, 20_000, random.Random(1))
    assert senders == random_senders(1_000, 20_000, random.Random(1))
    assert set(senders) == set(range(1_000))
    assert sum(one // 20 == other // 20 for one, other in pairwise(senders)) < 0.03 * len(senders)


def test_half_of_the_clients_change_between_two_changes_of_one_client():
    latest = {}
    for change, sender in enumerate(random_senders(40, 5_000, random.Random(1))):
        assert change - latest.get(sender, -100) > 20
        latest[sender] = change


def nanoseconds(*milliseconds):
    return array("q", [value * 1_000_000 for value in milliseconds]).tobytes()


def test_a_merged_change_counts_as_delivered_with_the_next_one_of_its_client():
    """Changes are 100 ms apart, in a room of two. One member gets only client 0's third."""
    found = account([0, 1, 0, 0], 10, nanoseconds(5, 0, 6, 7, 8, 0, 9, 4))
    assert found.latencies_ms.tolist() == [5, 304, 6, 7, 8, 104, 9, 4]
    assert found.merged == 2


def test_a_lost_change_invalidates_the_run():
    with pytest.raises(InvalidRun, match="client 0"):
        account([0, 1], 10, nanoseconds(5, 0, 6, 7))


def section(*, cpu_s=1.0, p99_ms=5.0, merged=0):
    return Changes(
        sent=1_000,
        deliveries=20_000,
        merged=merged,
        seconds=2.0,
        usage={"all": Usage(cpu_s, 2.0), "ray": Usage(9.0, 2.0)},
        p50_ms=1.0,
        p99_ms=p99_ms,
        p999_ms=p99_ms,
        load_share=0.1,
        lag_p99_ms=0.1,
    )


def verdicts(*runs):
    """Judge runs at 500 changes per second, each a list of our section and the baseline's."""
    found = Measured(
        plan=Plan(rates=(500.0,), idle=False),
        processes=3,
        connect_s=1.0,
        connection_bytes=1.0,
        runs=[
            Run(changes=dict(zip([(OURS, 500.0), (BASELINE, 500.0)], run, strict=False)))
            for run in runs
        ],
    )
    return {one.target.what: (one.value, one.text) for one in judge(found)}


def test_a_noisy_run_counts_for_cpu_but_not_for_times():
    quiet = [section(cpu_s=0.5, p99_ms=70), section()]
    noisy = [section(cpu_s=1.5, p99_ms=500), section(p99_ms=20)]
    found = verdicts(quiet, noisy, noisy)
    assert found["p99"] == (70, "met")
    assert found["CPU per change"] == (1.5, "MISSED")
    assert verdicts(noisy)["p99"] == (500, "too noisy")


def test_a_cost_target_is_not_met_by_merging_changes_or_without_a_baseline():
    assert verdicts([section(cpu_s=0.5), section()])["CPU per change"] == (0.5, "met")
    behind = verdicts([section(cpu_s=0.5, merged=1_000), section()])
    assert behind["CPU per change"] == (0.5, "MISSED: falls behind")
    assert verdicts([section()])["CPU per change"] == (None, "no baseline")
