"""Schedules played on our machines in the simulator."""

import os
import pickle
import subprocess
import sys
from itertools import pairwise

import msgspec
import pytest

from presence_actors.lab.experiments.definition import Experiment, Strategy
from presence_actors.lab.experiments.judge import judge
from presence_actors.lab.experiments.results import RunResult, Verdict
from presence_actors.lab.experiments.schedule import (
    TRAFFIC_STEP_MS,
    Action,
    History,
    Schedule,
    Status,
    Verb,
)
from presence_actors.lab.experiments.simulated import play
from presence_actors.lab.experiments.topologies import TOPOLOGIES
from presence_actors.lab.experiments.workload import draw_schedule
from presence_actors.lab.sim.cluster.tcp import REDIAL_MS_MAX

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

FAULT_MS, HEAL_MS = 1_000, 11_000


def _short(topology: str, **changes: object) -> Experiment:
    """Return an experiment with a fault that outlasts the grace period and the ghost limit."""
    experiment = Experiment(
        topology=topology,
        users=24,
        actions=12,
        moves=0.4,
        warm_up_ms=FAULT_MS,
        duration_ms=HEAL_MS - FAULT_MS,
        cool_down_ms=10_000,
        period_ms=8_000,
        ghost_limit_ms=8_000,
        settings={"grace_connection_ms": 5_000, "grace_gateway_ms": 1_000},
    )
    return msgspec.structs.replace(experiment, **changes)


def _play(experiment: Experiment, schedule: Schedule) -> History:
    return play(experiment, schedule, lambda _step, _share: None)


def _scripted(experiment: Experiment, *actions: Action, **changes: object) -> Schedule:
    """Return a schedule with user 0 at site 0, user 1 at site 1, and these actions."""
    drawn = draw_schedule(experiment, 0)
    return msgspec.structs.replace(drawn, initial=(0, 1), actions=actions, **changes)


def _shown(history: History, *, site: int, user: int) -> list[tuple[int, Status]]:
    beliefs = history.beliefs
    return [(one.at_ms, one.shown) for one in beliefs if (one.site, one.user) == (site, user)]


@pytest.mark.parametrize(
    ("topology", "one_zone"),
    [
        *(
            pytest.param(name, False, marks=() if name == "halves" else pytest.mark.long)
            for name in TOPOLOGIES
        ),
        pytest.param("halves", True, marks=pytest.mark.long),
        ("bridge", True),
    ],
)
def test_ours_is_valid_with_the_greatest_skew(topology: str, one_zone: bool) -> None:
    """A valid run also has a fault that took effect."""
    experiment = _short(topology, one_zone=one_zone, skew_ms=2_000)
    schedule = draw_schedule(experiment, 1)
    run = judge(experiment, schedule, _play(experiment, schedule))
    assert (run.verdict, run.findings) == (Verdict.VALID, [])


def test_each_action_shows_at_the_other_site_when_the_semantics_say() -> None:
    """A move shows nothing, and a crash shows after the grace period. Zones lag by up to 250 ms."""
    experiment = _short("halves")
    actions = (
        Action(100, 0, Verb.MOVE, 1, Status.ONLINE),
        Action(110, 0, Verb.SET, 1, Status.DND),
        Action(1_000, 0, Verb.SIGN_OFF, 1, Status.OFFLINE),
        Action(2_000, 0, Verb.SIGN_IN, 1, Status.ONLINE),
        Action(3_000, 0, Verb.CRASH, 1, Status.OFFLINE),
    )
    history = _play(experiment, _scripted(experiment, *actions, faults=(), end_ms=10_000))
    times, shown = zip(*_shown(history, site=0, user=0), strict=True)
    assert shown == (Status.DND, Status.OFFLINE, Status.ONLINE, Status.OFFLINE)
    for at_ms, due_ms in zip(times, (110, 1_000, 2_000), strict=False):
        assert due_ms < at_ms < due_ms + 300
    assert 8_000 < times[-1] < 9_300, "a timeout also waits for a second of news from all servers"
    assert history.fault_hits == 0


def test_a_user_who_moves_across_a_cut_acts_at_the_new_site() -> None:
    """The old site sees the change only after the heal."""
    experiment = _short("halves", duration_ms=2_000)
    move = Action(1_500, 0, Verb.MOVE, 1, Status.ONLINE)
    change = Action(1_600, 0, Verb.SET, 1, Status.AWAY)
    history = _play(experiment, _scripted(experiment, move, change, end_ms=5_000 + REDIAL_MS_MAX))
    here, there = (_shown(history, site=site, user=0) for site in (1, 0))
    assert here[0][1] is there[-1][1] is Status.AWAY
    assert here[0][0] < 1_700
    assert there[-1][0] > 3_000


def test_the_old_site_of_a_move_across_a_cut_counts_no_false_offline_even_with_a_mark() -> None:
    """The grace period ends during the cut."""
    experiment = _short("halves")
    schedule = _scripted(experiment, Action(2_000, 0, Verb.MOVE, 1, Status.ONLINE), end_ms=14_000)
    run = judge(experiment, schedule, _play(experiment, schedule))
    assert (run.verdict, run.measures["marked_false_offlines"]) == (Verdict.VALID, 0)


def test_a_one_way_cut_closes_the_link_so_that_both_sites_doubt() -> None:
    """Site 1 keeps receiving until site 0 closes the silent link."""
    experiment = _short("one-way")
    history = _play(experiment, _scripted(experiment, end_ms=HEAL_MS + 2_000 + REDIAL_MS_MAX))
    (deaf_ms, doubt), (back_ms, online) = _shown(history, site=0, user=1)
    (mute_ms, _), _ = _shown(history, site=1, user=0)
    assert (doubt, online) == (Status.DOUBT, Status.ONLINE)
    assert FAULT_MS + 2_500 < deaf_ms < mute_ms - 500 < FAULT_MS + 5_000
    assert HEAL_MS < back_ms < HEAL_MS + 1_500 + REDIAL_MS_MAX


def test_a_slow_link_delays_a_change_by_its_delay() -> None:
    """The writer's own site is not delayed."""
    experiment = _short("slow", delay_ms=400)
    change = Action(2_000, 0, Verb.SET, 0, Status.DND)
    history = _play(experiment, _scripted(experiment, change, end_ms=3_000))
    ((near_ms, _),), ((far_ms, _),) = (_shown(history, site=site, user=0) for site in (0, 1))
    assert near_ms < 2_100
    assert 2_400 < far_ms < 2_700


@pytest.mark.parametrize(("loss", "changes"), [(0.01, 0), (1, 2)])
def test_a_lossy_link_drops_the_given_share(loss: float, changes: int) -> None:
    """Losing every frame is a partition."""
    experiment = _short("lossy", loss=loss)
    history = _play(experiment, _scripted(experiment, end_ms=6_000))
    assert [one.shown for one in history.beliefs] == [Status.DOUBT] * changes


def test_devices_that_are_cut_off_for_long_time_out_and_return() -> None:
    """The watcher at their site keeps its connection, and never doubts."""
    settings = {"heartbeat_ms": 1_000, "client_lease_ms": 2_000, "grace_connection_ms": 2_000}
    experiment = _short("client-cut", settings=settings)
    history = _play(experiment, _scripted(experiment, end_ms=HEAL_MS + 2_000))
    assert {one.user for one in history.beliefs} == {1}
    (gone_ms, offline), (back_ms, online) = _shown(history, site=1, user=1)
    assert (offline, online) == (Status.OFFLINE, Status.ONLINE)
    assert FAULT_MS + 3_000 <= gone_ms < HEAL_MS < back_ms


def test_bulk_users_outlive_their_leases_and_are_announced_again() -> None:
    """The gateway's announcement after the heal costs bytes for each of its bulk users."""
    settings = {"heartbeat_ms": 1_000, "client_lease_ms": 2_000, "grace_connection_ms": 2_000}
    experiment = _short("gateway-cut", settings=settings)
    steps: list[tuple[str, float]] = []
    bare = _scripted(experiment, end_ms=HEAL_MS + 2_000)
    loaded = msgspec.structs.replace(bare, bulk_users=1_200)
    history = play(experiment, loaded, lambda step, share: steps.append((step, share)))
    assert history.bulk_lost == 0
    assert history.traffic[-1][1] > _play(experiment, bare).traffic[-1][1] + 600 * 50
    assert [*dict(steps).items()] == [("connecting", 1), ("loading in bulk", 1), ("playing", 1)]
    times = [at_ms for at_ms, _ in history.traffic]
    assert (times[0], times[-1]) == (0, bare.end_ms)
    assert all(0 < later - at_ms <= TRAFFIC_STEP_MS for at_ms, later in pairwise(times))


def test_bulk_users_that_the_replicas_have_ended_count_as_lost() -> None:
    """The gateway stays cut off for longer than `unreachable_ms_max`."""
    settings = {"grace_gateway_ms": 1_000, "unreachable_ms_max": 2_000}
    experiment = _short("gateway-cut", settings=settings)
    schedule = _scripted(experiment, bulk_users=10, end_ms=HEAL_MS - 1)
    assert _play(experiment, schedule).bulk_lost == 5


def test_a_history_is_the_same_in_another_process_with_other_hashes() -> None:
    """The schedule has loss, moves and bulk users."""
    experiment = _short("lossy", one_zone=True, duration_ms=2_000)
    schedule = msgspec.structs.replace(draw_schedule(experiment, 2), bulk_users=50, end_ms=4_000)
    program = (
        "import pickle, sys, msgspec; from presence_actors.lab.experiments.simulated import play;"
        "history = play(*pickle.load(sys.stdin.buffer), lambda *_: None);"
        "sys.stdout.buffer.write(msgspec.json.encode(history))"
    )
    other = "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"
    printed = subprocess.run(
        [sys.executable, "-c", program],
        input=pickle.dumps((experiment, schedule)),
        env={**os.environ, "PYTHONHASHSEED": other},
        capture_output=True,
        check=True,
    ).stdout
    history = _play(experiment, schedule)
    assert history.beliefs
    assert msgspec.json.decode(printed, type=History) == history


def _judged(lines: str, strategy: Strategy = Strategy.OURS, **changes: object) -> RunResult:
    given = {"users": 30, "actions": 2, "sites": 3, "one_zone": True, "cool_down_ms": 10_000}
    experiment = Experiment(
        topology="custom", faults=tuple(lines.split(";")), strategies=(strategy,), **given | changes
    )
    schedule = draw_schedule(experiment, 0)
    return judge(experiment, schedule, play(experiment, schedule, lambda *_: None, strategy))


@pytest.mark.parametrize(
    ("lines", "one_zone"),
    [
        ("2s pause a for 4s; 8s power-off b for 5s", True),
        pytest.param("2s kill a for 30s; 10s pause c for 30s", True, marks=pytest.mark.long),
        pytest.param("2s power-off a b for 30s", True, marks=pytest.mark.long),
        pytest.param("2s kill a for 5s; 9s cut c for 5s", False, marks=pytest.mark.long),
    ],
)
def test_sites_that_stop_and_return_end_right_and_certain(lines: str, one_zone: bool) -> None:
    changes = {"one_zone": one_zone, "second_devices": 0.3, "cool_down_ms": 120_000}
    run = _judged(lines, Strategy.OURS_QUICK, **changes)
    assert (run.verdict, run.measures["wrong_actions"]) == (Verdict.VALID, 0), run.findings
    assert run.measures["unserved_s"] > 0 < run.measures["doubt_share"]


@pytest.mark.long
def test_the_minority_signs_off_only_devices_that_cannot_reach_another_site() -> None:
    free, pinned = (
        _judged("2s cut c for 40s", Strategy.OURS_QUICK, pinned=one) for one in (False, True)
    )
    assert (free.verdict, pinned.verdict) == (Verdict.VALID, Verdict.ACTED_WRONGLY)
    assert free.measures["wrong_actions"] == 0 < pinned.measures["wrong_actions"]
    assert free.measures["unserved_s"] < 1 < pinned.measures["unserved_s"]


@pytest.mark.long
def test_an_app_that_acts_on_a_goodbye_waits_less_in_a_cut() -> None:
    plain, eager = (
        _judged("2s cut b for 40s", strategy, sites=2, one_zone=False).measures
        for strategy in (Strategy.OURS, Strategy.OURS_GOODBYE)
    )
    assert eager["leaves"] == plain["leaves"]
    assert eager["wait_s"] < plain["wait_s"]


def test_devices_that_were_sent_to_another_site_notice_its_loss() -> None:
    experiment = Experiment(
        topology="custom",
        faults=("2s cut b for 15s", "40s power-off c"),
        strategies=(Strategy.OURS,),
        # With the quick heartbeats too, a device might notice before the schedule moves it.
        settings={"lease_ms": 9_000},
        zones=1,
        users=9,
        actions=0,
        duration_ms=20_000,
        cool_down_ms=10_000,
    )
    schedule = draw_schedule(experiment, 0)
    history = _play(experiment, schedule)
    sites = {one.user: one.site for one in history.service if one.is_served and one.at_ms < 40_000}
    strays = {user for user, site in sites.items() if (schedule.initial[user], site) == (1, 2)}
    assert {one.user for one in history.stranded} == strays != set()
    assert all(41_000 <= one.end_ms <= 45_000 for one in history.stranded)
    assert judge(experiment, schedule, history).measures["wrong_actions"] == 0


def test_a_change_crosses_a_link_late_although_a_loss_began_after_its_delay() -> None:
    lines = ("1s delay 400ms for 9s", "2s loss 1% for 8s")
    experiment = _short("custom", faults=lines, users=2)
    schedule = _scripted(experiment, Action(5_000, 0, Verb.SET, 0, Status.AWAY))
    ((at_ms, shown),) = _shown(_play(experiment, schedule), site=1, user=0)
    assert (at_ms >= 5_400, shown) == (True, Status.AWAY)


@pytest.mark.long
@pytest.mark.parametrize("cool_down_ms", [30_000, 120_000])
def test_a_short_cool_down_does_not_blame_the_wait_for_devices_that_were_kept_out(cool_down_ms):
    experiment = Experiment(
        topology="custom",
        faults=("10s cut c for 12s every 1m until 2m",),
        sites=3,
        zones=1,
        pinned=True,
        users=40,
        cool_down_ms=cool_down_ms,
        settings={"lease_ms": 9_000},
    )
    schedule = draw_schedule(experiment, 811)
    result = judge(experiment, schedule, _play(experiment, schedule))
    assert (result.verdict, result.findings) == (Verdict.VALID, [])
