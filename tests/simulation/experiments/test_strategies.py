"""The models of other strategies err where their idea does, and nowhere else."""

import os
import pickle
import subprocess
import sys
from bisect import bisect_left

import pytest
from msgspec.structs import replace

from presence_actors.lab.experiments.definition import LIVE_USERS_MAX, Experiment, Strategy
from presence_actors.lab.experiments.judge import judge
from presence_actors.lab.experiments.results import Rule, RunResult, Verdict
from presence_actors.lab.experiments.schedule import (
    Action,
    History,
    Schedule,
    SiteFault,
    SiteFaultKind,
    Status,
    Verb,
)
from presence_actors.lab.experiments.strategies import Variant, variants
from presence_actors.lab.experiments.workload import draw_schedule
from tests.long_runs import seeds
from tests.project_files import ROOT

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

VARIANTS = {variant.label: variant for variant in variants(Experiment(topology="halves"))}
#: One of each strategy.
LABELS = [*{variant.strategy: label for label, variant in reversed(VARIANTS.items())}.values()]

DOWN = (Rule.FALSE_OFFLINE, "declared down")
EXPIRED = (Rule.FALSE_OFFLINE, "the key expired")
MOVED = (Rule.FALSE_OFFLINE, "the device had moved")
KEPT = (Rule.GHOST, "the store keeps a key for 90 s")
SKEWED = (Rule.LOST_UPDATE, "whose clock is behind")


def play(variant: Variant, experiment: Experiment, schedule: Schedule) -> History:
    return variant.play(experiment, schedule, lambda *_: None)


def run(label: str, topology: str, **parameters) -> RunResult:
    experiment = Experiment(topology=topology, **{"users": 60, "actions": 3, **parameters})
    schedule = draw_schedule(experiment, seed=7)
    return judge(experiment, schedule, play(VARIANTS[label], experiment, schedule))


def shown(label: str, topology: str, *actions: Action, **parameters) -> list[list[tuple]]:
    """Return (whole second, status) of each site's changes, for one user who starts at site 0."""
    experiment = Experiment(topology=topology, users=1, **parameters)
    schedule = replace(draw_schedule(experiment, seed=7), initial=(0,), actions=actions)
    beliefs = play(VARIANTS[label], experiment, schedule).beliefs
    return [
        [(one.at_ms // 1000, one.shown) for one in beliefs if one.site == site and one.at_ms]
        for site in range(schedule.layout.sites)
    ]


def bytes_between(history: History, start_ms: int, end_ms: int) -> int:
    start, end = (history.traffic[bisect_left(history.traffic, (at,))] for at in (start_ms, end_ms))
    return end[1] - start[1]


def test_variants_follow_the_experiment_and_can_be_pickled():
    experiment = Experiment(
        topology="halves",
        strategies=(Strategy.LWW, Strategy.OURS, Strategy.TTL, Strategy.LWW),
        ttl_ms=(1_500, 30_000, 1_500),
    )
    copies = pickle.loads(pickle.dumps(variants(experiment)))  # noqa: S301
    assert [variant.label for variant in copies] == ["lww", "ttl 1.5s", "ttl 30s"]


@pytest.mark.parametrize("topology", ["islands", "one-way", "gateway-cut", "client-cut"])
@pytest.mark.parametrize("label", LABELS)
def test_a_short_fault_leaves_every_strategy_valid(label, topology):
    result = run(label, topology, actions=6, warm_up_ms=20_000, duration_ms=5_000)
    assert (result.verdict, result.findings) == (Verdict.VALID, [])
    assert result.measures["agree_s"] < 2


@pytest.mark.parametrize("topology", ["lossy", "slow", "flapping", "client-cut"])
@pytest.mark.parametrize("label", LABELS)
def test_retries_outlast_a_long_fault_that_is_no_lasting_partition(label, topology):
    result = run(label, topology)
    assert (result.verdict, result.findings) == (Verdict.VALID, [])


@pytest.mark.parametrize(
    ("label", "topology", "parameters", "errors"),
    [
        ("gossip", "halves", {}, [DOWN, MOVED]),
        ("gossip", "halves", {"moves": 0}, [DOWN]),
        ("gossip", "bridge", {}, []),
        ("gossip", "slow", {"skew_ms": 2_000}, []),
        ("gossip-marked", "halves", {}, []),
        ("gossip-marked", "one-way", {}, []),
        ("gossip-marked", "staged-heal", {"skew_ms": 2_000}, []),
        ("ttl 10s", "halves", {"moves": 0}, [EXPIRED]),
        ("ttl 30s", "one-way", {}, [EXPIRED, MOVED]),
        ("ttl 30s", "slow", {"skew_ms": 2_000}, []),
        ("ttl 90s", "halves", {"moves": 0, "duration_ms": 58_000}, [KEPT]),
        ("lww", "halves", {}, [MOVED]),
        ("lww", "halves", {"moves": 0}, []),
        ("lww", "bridge", {}, []),
        ("lww", "slow", {"skew_ms": 2_000}, [MOVED, SKEWED]),
        ("lww", "lossy", {"skew_ms": 2_000}, [MOVED, SKEWED]),
    ],
)
def test_a_strategy_makes_exactly_the_errors_of_its_idea(label, topology, parameters, errors):
    findings = run(label, topology, **parameters).findings
    assert len(findings) == len(errors), findings
    for rule, words in errors:
        assert any(one.rule is rule and words in one.cause for one in findings), findings


@pytest.mark.parametrize("label", LABELS)
def test_the_old_site_of_a_move_neither_ends_nor_revives_the_session(label):
    move = Action(20_000, 0, Verb.MOVE, 1, Status.ONLINE)
    assert shown(label, "slow", move) == [[], []]
    for changes in shown(label, "slow", move, Action(22_000, 0, Verb.SIGN_OFF, 1, Status.OFFLINE)):
        assert changes in ([(22, Status.OFFLINE)], [(23, Status.OFFLINE)])


@pytest.mark.parametrize("label", LABELS)
def test_a_crash_shows_after_the_grace_period_of_the_settings(label):
    crash = Action(20_000, 0, Verb.CRASH, 0, Status.OFFLINE)
    changes = shown(label, "slow", crash, settings={"grace_connection_ms": 7_000})
    assert changes[0] == [(27, Status.OFFLINE)]


@pytest.mark.parametrize("label", LABELS)
def test_a_cut_off_device_leaves_after_lease_and_grace_and_returns_at_the_heal(label):
    move = Action(5_000, 0, Verb.MOVE, 1, Status.ONLINE)
    changes = shown(label, "client-cut", move, duration_ms=90_000)
    assert changes[1] == [(80, Status.OFFLINE), (100, Status.ONLINE)]


@pytest.mark.parametrize("label", ["gossip-marked", "lww"])
def test_a_model_that_marks_doubts_a_silent_sites_user_and_marks_an_offline_one(label):
    near, far = shown(label, "halves", Action(30_000, 0, Verb.SIGN_OFF, 0, Status.OFFLINE))
    assert near == [(30, Status.MARKED_OFFLINE), (70, Status.OFFLINE)]
    assert far in ([(at, Status.DOUBT), (70, Status.OFFLINE)] for at in (12, 13))


def test_gossip_that_marks_corrects_a_move_across_a_cut_before_it_drops_the_mark():
    old, _ = shown("gossip-marked", "halves", Action(20_000, 0, Verb.MOVE, 1, Status.ONLINE))
    assert old == [(35, Status.MARKED_OFFLINE), (70, Status.ONLINE)]


def test_gossip_that_marks_keeps_an_end_for_as_long_as_a_silent_site_lists_the_session():
    move = Action(15_000, 0, Verb.MOVE, 1, Status.ONLINE)
    leave = Action(16_000, 0, Verb.SIGN_OFF, 1, Status.OFFLINE)
    _, new = shown("gossip-marked", "halves", move, leave)
    assert new[-2:] == [(16, Status.MARKED_OFFLINE), (70, Status.OFFLINE)]


def test_gossip_that_marks_doubts_nobody_across_a_bridge():
    assert run("gossip-marked", "bridge").measures["doubt_share"] == 0


def test_gossip_that_marks_takes_no_old_list_for_a_sign_of_life():
    experiment = Experiment(topology="islands", users=1, actions=0)
    # Site 1 hears site 2 for longer than site 0 does, and later reaches site 0 again.
    faults = (
        SiteFault(kind=SiteFaultKind.CUT, start_ms=10_000, end_ms=None, links=((2, 0),)),
        SiteFault(kind=SiteFaultKind.CUT, start_ms=10_000, end_ms=40_000, links=((1, 0),)),
        SiteFault(kind=SiteFaultKind.CUT, start_ms=20_000, end_ms=None, links=((2, 1),)),
    )
    schedule = replace(draw_schedule(experiment, seed=7), initial=(2,), faults=faults)
    beliefs = play(VARIANTS["gossip-marked"], experiment, schedule).beliefs
    assert [one.shown for one in beliefs if one.site == 0] == [Status.ONLINE, Status.DOUBT]


def test_lww_shows_the_old_sites_end_from_the_heal_until_the_next_heartbeat():
    old, new = shown("lww", "halves", Action(20_000, 0, Verb.MOVE, 1, Status.ONLINE))
    assert old[:2] == [(35, Status.MARKED_OFFLINE), (70, Status.OFFLINE)]
    assert new[-2] == (70, Status.OFFLINE)
    assert old[2:] == new[-1:]
    assert new[-1][1] is Status.ONLINE


@pytest.mark.parametrize("seed", seeds(0, 1, 2))
def test_lww_keeps_doubting_a_site_that_no_returning_link_leads_to(seed):
    experiment = Experiment(topology="staged-heal", actions=0)
    beliefs = play(
        VARIANTS["lww"], experiment, replace(draw_schedule(experiment, seed), initial=(2,))
    ).beliefs
    # The user is at site c. The link a-b returns at 40 s, and a-c at 55 s.
    for site in (0, 1):
        changes = [(one.at_ms // 1000, one.shown) for one in beliefs if one.site == site]
        assert changes[2:] == [(55, Status.ONLINE)]


@pytest.mark.parametrize(
    ("label", "topology", "lost", "copies_per_s", "copies_at_heal"),
    [
        ("gossip", "halves", 0, 1, 1),
        ("gossip", "never-heal", 6_000, 1, 1),
        ("gossip-marked", "never-heal", 0, 1, 1),
        # The far half is written again and the whole is read. The near half costs no traffic.
        ("ttl 30s", "halves", 0, 0.05, 1.55),
        ("ttl 30s", "never-heal", 3_000, 0.05, 0),
        ("lww", "halves", 0, 0, 0),
    ],
)
def test_bulk_users_cost_their_bytes_and_can_be_lost(
    label, topology, lost, copies_per_s, copies_at_heal
):
    experiment = Experiment(topology=topology, actions=0, users=LIVE_USERS_MAX + 6_000)
    schedule = replace(draw_schedule(experiment, seed=7), initial=(None,) * 256)
    history = play(VARIANTS[label], experiment, schedule)
    # A session is an array of a 16-bit id and four fields of one byte.
    copy = 6_000 * 8
    assert history.bulk_lost == lost
    assert bytes_between(history, 0, 10_000) / copy / 10 == pytest.approx(copies_per_s, abs=0.01)
    assert bytes_between(history, 70_000, 71_000) / copy == pytest.approx(copies_at_heal, abs=0.05)


@pytest.mark.parametrize("seed", seeds(*range(6)))
def test_ttl_reads_the_store_once_and_promptly_after_the_heal(seed):
    experiment = Experiment(topology="halves", actions=10, duration_ms=9_000, cool_down_ms=10_000)
    schedule = replace(draw_schedule(experiment, seed), bulk_users=10_000)
    history = play(VARIANTS["ttl 90s"], experiment, schedule)
    assert bytes_between(history, 19_000, 23_000) < 1.5 * 10_000 * 8
    assert judge(experiment, schedule, history).measures["agree_s"] < 0.4


def test_ttl_reads_the_store_once_although_it_repeats_the_request_on_a_slow_link():
    experiment = Experiment(topology="slow", users=1, delay_ms=4_000)
    schedule = replace(draw_schedule(experiment, seed=7), bulk_users=10_000)
    history = play(VARIANTS["ttl 90s"], experiment, schedule)
    # The whole store is read once, and less than the far half is refreshed.
    assert 1 < bytes_between(history, 10_000, 30_000) / (10_000 * 8) < 1.5


def test_a_history_does_not_depend_on_the_hash_seed():
    program = """if True:
        from presence_actors.lab.experiments.definition import Experiment
        from presence_actors.lab.experiments.strategies import variants
        from presence_actors.lab.experiments.workload import draw_schedule
        experiment = Experiment(topology="islands", users=40, skew_ms=1000, ttl_ms=(30_000,))
        schedule = draw_schedule(experiment, seed=7)
        for variant in variants(experiment):
            print(variant.play(experiment, schedule, lambda *_: None))
    """
    first, second = (
        subprocess.check_output(
            [sys.executable, "-c", program], cwd=ROOT, env={**os.environ, "PYTHONHASHSEED": seed}
        )
        for seed in "12"
    )
    assert b"declared down" in first
    assert first == second


@pytest.mark.parametrize("label", LABELS)
def test_a_model_does_not_hear_from_a_site_that_is_lost(label: str) -> None:
    result = run(label, "power-off", strategies=(VARIANTS[label].strategy,), duration_ms=120_000)
    gives_up = label.startswith("ttl") or label == "gossip"
    assert result.fault_hits > 0
    assert (result.measures["unreported_share"] == 0) is gives_up
