"""Hand-written histories of one user at two sites, with a fault from 10 s to 70 s of 100 s."""

import msgspec
import pytest

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.judge import judge
from presence_actors.lab.experiments.results import (
    MEASURES,
    OFFLINE_COUNTS,
    Latency,
    Leave,
    Rule,
    Verdict,
)
from presence_actors.lab.experiments.schedule import (
    Action,
    Belief,
    History,
    Served,
    Status,
    Stranded,
    Verb,
)
from presence_actors.lab.experiments.workload import draw_schedule

OFFLINE, ONLINE, AWAY, DND, DOUBT, MARKED = Status
A, B = 0, 1


def act(seconds, verb, status, site=B, device=0):
    return Action(round(seconds * 1_000), 0, verb, site, status, device)


def show(seconds, site, status, why="a cause"):
    return Belief(round(seconds * 1_000), site, 0, status, why)


def judged(actions, beliefs, *, topology="halves", initial=B, stranded=(), given=(), **observed):
    experiment = Experiment(topology=topology, users=1, **dict(given))
    schedule = msgspec.structs.replace(
        draw_schedule(experiment, 0), initial=(initial,), actions=tuple(actions), stranded=stranded
    )
    observed = {"traffic": [], "fault_hits": 1} | observed
    history = History(beliefs=sorted(beliefs, key=lambda belief: belief.at_ms), **observed)
    return judge(experiment, schedule, history)


def broken(run):
    return [finding.rule for finding in run.findings]


def offlines(run):
    """Return [false offlines, missed arrivals], each as (unmarked, marked)."""
    return [tuple(run.measures[key] for key in pair) for pair in OFFLINE_COUNTS]


def test_doubt_during_a_fault_is_valid_and_is_measured():
    run = judged([], [show(13, A, DOUBT), show(70.4, A, ONLINE)])
    assert run.verdict is Verdict.VALID
    assert run.measures.keys() == MEASURES.keys()
    assert run.measures["agree_s"] == 0.4
    assert run.measures["doubt_share"] == 47.5
    assert run.measures["wrong_share"] == 0
    assert run.measures["right_share"] == 52.5


def test_a_run_whose_fault_hit_nothing_is_unknown_unless_it_broke_a_rule():
    assert judged([], [], fault_hits=0).verdict is Verdict.UNKNOWN
    assert judged([], [show(5, A, OFFLINE)], fault_hits=0).verdict is Verdict.INVALID


def test_a_leave_of_a_user_who_stayed_is_a_false_offline_with_its_cause():
    run = judged([], [show(40, A, OFFLINE, "the key expired"), show(71, A, ONLINE)])
    (finding,) = run.findings
    assert (finding.rule, finding.count) == (Rule.FALSE_OFFLINE, 1)
    assert finding.cause == "the key expired"
    assert finding.example == (
        "Site a showed u0 as offline from 40.0 s until 71.0 s. "
        "In truth, u0 had been online since the start."
    )
    assert run.measures["false_offlines"] == 1


def test_a_false_offline_counts_however_short_it_is_and_also_after_a_doubt():
    beliefs = [show(13, A, DOUBT), show(70.2, A, OFFLINE), show(70.2, A, ONLINE)]
    assert broken(judged([], beliefs)) == [Rule.FALSE_OFFLINE]


def test_a_marked_false_offline_is_counted_with_its_cause_and_breaks_no_rule():
    run = judged([], [show(13, A, DOUBT), show(40, A, MARKED, "it moved"), show(71, A, ONLINE)])
    assert (run.verdict, offlines(run)) == (Verdict.VALID, [(0, 1), (0, 0)])
    (finding,) = run.marked_findings
    assert (finding.count, finding.cause) == (1, "it moved")
    assert "as offline with a mark from 40.0 s until 71.0 s" in finding.example
    assert (run.measures["wrong_share"], run.measures["doubt_share"]) == (0, 47.5)
    assert run.series.doubted[A][50_000 // run.series.step_ms] == 1
    assert max(run.series.false_offline) == 0


@pytest.mark.parametrize(
    ("case", "actions", "counts"),
    [
        ("stayed", [], [1, 0]),
        ("left", [act(29, Verb.SIGN_OFF, OFFLINE)], [0, 0]),
        ("just back", [act(29, Verb.SIGN_OFF, OFFLINE), act(56, Verb.SIGN_IN, ONLINE)], [0, 0]),
        ("long back", [act(29, Verb.SIGN_OFF, OFFLINE), act(54, Verb.SIGN_IN, ONLINE)], [0, 1]),
    ],
)
def test_an_offline_is_counted_alike_with_a_mark_and_without(case, actions, counts):
    unmarked, marked = (
        offlines(judged(actions, [show(30, A, shown), show(60, A, DOUBT)]))
        for shown in (OFFLINE, MARKED)
    )
    assert unmarked == [(count, 0) for count in counts], case
    assert marked == [(0, count) for count in counts], case


@pytest.mark.parametrize(("first", "second"), [(MARKED, OFFLINE), (OFFLINE, MARKED)])
def test_a_false_offline_that_gains_or_loses_its_mark_counts_as_both(first, second):
    run = judged([], [show(30, A, first), show(40, A, second), show(71, A, ONLINE)])
    assert (broken(run), offlines(run)) == ([Rule.FALSE_OFFLINE], [(1, 1), (0, 0)])


def test_a_real_leave_with_a_mark_does_not_excuse_a_later_false_offline():
    actions = [act(20, Verb.SIGN_OFF, OFFLINE), act(30, Verb.SIGN_IN, ONLINE)]
    at_b = [show(20, B, MARKED), show(30, B, ONLINE), show(70, B, OFFLINE), show(71, B, ONLINE)]
    assert broken(judged(actions, at_b)) == [Rule.FALSE_OFFLINE]


def test_a_mark_on_an_offline_user_must_be_gone_at_the_end():
    assert broken(judged([], [show(13, A, MARKED)], initial=None)) == [Rule.NO_AGREEMENT]


def test_an_arrival_behind_a_cut_is_wrong_but_no_false_offline():
    run = judged(
        [act(20, Verb.SIGN_IN, ONLINE)], [show(20, B, ONLINE), show(71, A, ONLINE)], initial=None
    )
    assert run.verdict is Verdict.VALID
    # Site a is wrong from 25 s to the heal: 45 of 2 x 60 seconds.
    assert run.measures["wrong_share"] == 37.5
    assert run.measures["right_share"] == 62.5
    assert max(run.series.stale) == 1


def test_a_late_report_of_a_real_leave_is_no_false_offline():
    actions = [act(20, Verb.SIGN_OFF, OFFLINE), act(30, Verb.SIGN_IN, ONLINE)]
    at_b = [show(20, B, OFFLINE), show(30, B, ONLINE)]
    run = judged(actions, [*at_b, show(70.1, A, OFFLINE), show(70.2, A, ONLINE)])
    # An app still acts on it, although the user is back.
    assert (run.findings, run.verdict) == ([], Verdict.ACTED_WRONGLY)


@pytest.mark.parametrize(
    ("verb", "gone_s", "ghost_s", "rules"),
    [
        (Verb.SIGN_OFF, 16, 0, []),
        (Verb.SIGN_OFF, 51, 40, []),
        (Verb.SIGN_OFF, 52, 41, [Rule.GHOST]),
        (Verb.CRASH, 31, 0, []),
        (Verb.CRASH, 66, 40, []),
        (Verb.CRASH, 67, 41, [Rule.GHOST]),
    ],
)
def test_a_ghost_counts_from_the_sign_off_or_the_end_of_the_grace(verb, gone_s, ghost_s, rules):
    run = judged([act(11, verb, OFFLINE)], [show(12, B, OFFLINE), show(gone_s, A, OFFLINE)])
    assert broken(run) == rules
    assert run.measures["longest_ghost_s"] == ghost_s
    assert run.measures["ghosts"] == bool(ghost_s)


@pytest.mark.parametrize(("shown_s", "rules"), [(80, []), (80.1, [Rule.LOST_UPDATE])])
def test_an_update_is_lost_if_it_is_missing_ten_seconds_after_the_heal(shown_s, rules):
    run = judged([act(20, Verb.SET, AWAY)], [show(20, B, AWAY), show(shown_s, A, AWAY)])
    assert broken(run) == rules


def test_an_update_is_lost_before_the_fault_too_even_if_a_later_one_covers_it():
    actions = [act(1, Verb.SET, AWAY), act(8, Verb.SET, DND)]
    run = judged(actions, [show(1, B, AWAY), show(8, B, DND), show(8.1, A, DND)])
    (finding,) = run.findings
    assert finding.rule is Rule.LOST_UPDATE
    assert finding.example.endswith("u0 changed to away at site b at 1.0 s.")


def test_sites_that_agree_on_a_wrong_status_have_not_agreed():
    run = judged([act(20, Verb.SET, AWAY)], [])
    assert run.measures["lost_updates"] == 2
    assert run.measures["agree_s"] is run.measures["repair_bytes"] is None
    assert run.agreement_ms == [0]


def test_doubt_at_the_end_is_invalid_only_if_the_network_was_healed():
    assert broken(judged([], [show(13, A, DOUBT)])) == [Rule.NO_AGREEMENT]
    run = judged([], [show(13, A, DOUBT)], topology="never-heal")
    assert (run.verdict, run.measures["agree_s"], run.agreement_ms) == (Verdict.VALID, None, [])


def test_a_device_without_a_network_may_be_shown_offline_until_it_is_back():
    def leave(back_s):
        return [
            show(at, site, shown)
            for site in (A, B)
            for at, shown in ((60, OFFLINE), (back_s, ONLINE))
        ]

    assert judged([], leave(77), topology="client-cut").verdict is Verdict.VALID
    assert broken(judged([], leave(90), topology="client-cut")) == [Rule.LOST_UPDATE]
    spared = judged([], leave(71), topology="client-cut", initial=A)
    assert broken(spared) == [Rule.FALSE_OFFLINE]


def test_lost_users_of_the_bulk_make_a_run_invalid():
    assert broken(judged([], [], bulk_lost=3)) == [Rule.LOST_UPDATE]


def test_latency_is_to_the_other_site_by_the_phase_of_the_action():
    actions = [
        act(2, Verb.SET, AWAY),
        act(20, Verb.SET, ONLINE),
        act(30, Verb.SET, DND),
        act(80, Verb.SIGN_OFF, OFFLINE),
    ]
    at_b = [show(action.at_ms / 1_000, B, action.status) for action in actions]
    run = judged(actions, [*at_b, show(2.2, A, AWAY), show(70.5, A, DND), show(80.1, A, OFFLINE)])
    assert run.latency == {
        "before": Latency(shown=1, missed=0, p50_ms=200, p99_ms=200),
        "during": Latency(shown=1, missed=1, p50_ms=40_500, p99_ms=40_500),
        "after": Latency(shown=1, missed=0, p50_ms=100, p99_ms=100),
    }
    assert run.measures["events_per_change"] == 7 / 8
    assert run.changed_users == 1


def test_a_status_that_a_device_brings_along_has_no_latency():
    actions = [act(20, Verb.SET, AWAY), act(20.4, Verb.MOVE, AWAY, site=A)]
    run = judged(actions, [show(20, B, AWAY), show(20.4, A, AWAY)])
    assert run.latency["during"] == Latency(shown=0, missed=0, p50_ms=None, p99_ms=None)


def test_the_example_of_a_cause_is_its_longest_violation():
    beliefs = [show(20, A, OFFLINE), show(21, A, ONLINE), show(30, A, OFFLINE), show(40, A, ONLINE)]
    (finding,) = judged([], beliefs).findings
    assert (finding.count, "from 30.0 s until 40.0 s" in finding.example) == (2, True)


def test_repair_is_the_traffic_from_the_heal_until_the_sites_agree():
    traffic = [(10_000, 500), (70_000, 600), (70_500, 1_600), (100_000, 9_000)]
    run = judged([], [show(13, A, DOUBT), show(70.4, A, ONLINE)], traffic=traffic)
    assert (run.measures["repair_bytes"], run.measures["steady_bytes_per_s"]) == (1_000, 50)


def test_the_series_sample_what_each_site_shows():
    beliefs = [show(13, A, DOUBT), show(30, B, OFFLINE), show(70.5, A, OFFLINE)]
    series = judged([act(30, Verb.SIGN_OFF, OFFLINE)], beliefs).series

    def at(values):
        return [values[seconds * 1_000 // series.step_ms] for seconds in (0, 20, 40, 100)]

    assert at(series.truth) == at(series.present[B]) == [1, 1, 0, 0]
    assert (at(series.present[A]), at(series.doubted[A])) == ([1, 0, 0, 0], [0, 1, 1, 0])
    assert (sum(series.changes), sum(series.events)) == (1, 1.5)


def app(actions, *shown_at_a):
    """Return the app's measures, while site b shows each action at once."""
    at_b = [show(one.at_ms / 1_000, B, one.status) for one in actions]
    run = judged(actions, [*at_b, *(show(at, A, status) for at, status in shown_at_a)])
    keys = "wrong_actions", "wrong_action_s", "leave_s", "longest_leave_s", "unreported_share"
    return [run.measures[key] for key in keys]


LEAVE, RETURN = act(20, Verb.SIGN_OFF, OFFLINE), act(50, Verb.SIGN_IN, ONLINE)


def test_a_wrong_action_stands_through_doubt_until_the_user_is_shown_again():
    shown = (30, OFFLINE), (40, DOUBT), (50, OFFLINE), (72, ONLINE)
    assert app([], *shown) == [1, 42, None, None, None]


def test_a_wrong_action_ends_with_a_real_leave_for_which_the_app_then_need_not_wait():
    assert app([LEAVE], (15, OFFLINE)) == [1, 5, 0, 0, 0]


def test_the_app_waits_for_an_offline_without_a_mark():
    assert app([LEAVE], (21, MARKED), (72, OFFLINE)) == [0, None, 26, 52, 0]


def test_a_leave_is_never_reported_if_the_return_or_the_end_comes_first():
    assert app([LEAVE, RETURN], (13, DOUBT), (71, ONLINE)) == [0, None, 0, 0, 50]
    assert app([LEAVE]) == app([LEAVE], (0, OFFLINE)) == [0, None, 0, 0, 50]


def test_a_report_that_comes_after_the_return_is_a_wrong_action():
    assert app([LEAVE, RETURN], (60, OFFLINE), (71, ONLINE)) == [1, 11, 0, 0, 50]


def test_leaves_outside_the_fault_do_not_dilute_the_wait():
    assert app([act(5, Verb.SIGN_OFF, OFFLINE)], (5, OFFLINE)) == [0, None, None, None, None]


def test_a_ghost_that_reappears_is_as_long_as_it_is_shown_and_still_breaks_the_rule():
    beliefs = [
        show(20, B, OFFLINE),
        show(21, A, OFFLINE),
        show(71, A, ONLINE),
        show(71.9, A, OFFLINE),
    ]
    run = judged([LEAVE], beliefs)
    assert (run.measures["longest_ghost_s"], broken(run)) == (0.9, [Rule.GHOST])


def test_all_systems_wait_for_the_same_leaves_and_one_never_reported_counts_until_the_return():
    def run(*at_a):
        return judged([LEAVE, RETURN], [show(22, B, OFFLINE), show(50, B, ONLINE), *at_a])

    early, late, never = run(show(15, A, OFFLINE)), run(show(30, A, OFFLINE)), run()
    assert [one.waits_ms for one in (early, late, never)] == [
        [0, 2_000],
        [10_000, 2_000],
        [None, 2_000],
    ]
    assert [one.measures["wait_s"] for one in (early, late, never)] == [1, 6, 16]
    assert {one.measures["leaves"] for one in (early, late, never)} == {1}
    # She was present for 10 + 50 s from the fault on, at two sites.
    assert early.measures["mistake_rate"] == 30


def test_the_wait_is_split_by_the_kind_of_leave():
    leaves = [
        act(11, Verb.CRASH, OFFLINE),  # With its site, which is lost at 10 s.
        act(35, Verb.SIGN_IN, ONLINE, site=A),
        act(36, Verb.SIGN_OFF, OFFLINE, site=A),
        act(50, Verb.SIGN_IN, ONLINE, site=A),
        act(60, Verb.CRASH, OFFLINE, site=A),
    ]
    shown = [(31, OFFLINE), (35, ONLINE), (38, OFFLINE), (50, ONLINE), (75, OFFLINE)]
    given = {"faults": ("10s power-off b",), "strategies": ("ours",)}
    beliefs = [show(at_s, A, status) for at_s, status in shown]
    measures = judged(leaves, beliefs, topology="custom", given=given).measures
    assert {kind: (measures[kind.count_key], measures[kind.wait_key]) for kind in Leave} == {
        Leave.VANISHED: (1, 20),
        Leave.SIGNED_OFF: (1, 2),
        Leave.BROKEN: (1, 15),
    }


def test_the_measures_of_a_detector_leave_out_the_users_own_site():
    at_a = [show(12, A, OFFLINE), show(13, A, ONLINE), show(30, A, OFFLINE), show(50, A, ONLINE)]
    at_b = [show(12, B, OFFLINE), show(13, B, ONLINE), show(22, B, OFFLINE), show(50, B, ONLINE)]
    measures = judged([LEAVE, RETURN], at_a + at_b).measures
    # During the fault, she was present for 10 + 20 s.
    assert (measures["remote_mistake_rate"], measures["detection_s"]) == (120, 10)
    assert (measures["wrong_actions"], measures["wait_s"]) == (2, 6)


SECOND = act(2, Verb.SIGN_IN, ONLINE, site=A, device=1)


def test_a_goodbye_is_no_leave_while_a_second_device_is_there():
    run = judged([SECOND, LEAVE], [show(20, B, OFFLINE), show(71, B, ONLINE)])
    assert (run.measures["wrong_actions"], run.measures["leaves"]) == (1, 0)
    assert broken(run) == [Rule.FALSE_OFFLINE]


def test_the_status_of_a_crashed_device_may_return_until_its_grace_ends():
    actions = [SECOND, act(4, Verb.SET, DND), act(80, Verb.CRASH, OFFLINE, site=A, device=1)]
    actions.append(act(82, Verb.SIGN_OFF, OFFLINE))

    def shown(*changes):
        return [show(at, site, status) for at, status in ((4, DND), *changes) for site in (A, B)]

    assert not broken(judged(actions, shown((82, ONLINE), (95, OFFLINE))))
    assert broken(judged(actions, shown((82, AWAY), (95, OFFLINE)))) == [Rule.LOST_UPDATE]


def served(*changes):
    return [Served(round(at * 1_000), 0, 0, is_served) for at, is_served in changes]


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        (None, [None, None, None]),
        (served((0, True), (54, True)), [1, 100, 4]),
        (served((0, True), (15, False), (56, True)), [1, 0, 11]),
    ],
)
def test_service_counts_logins_and_the_time_without_a_server(service, expected):
    run = judged([LEAVE, RETURN], [], service=service)
    assert [run.measures[key] for key in ("logins", "served_share", "unserved_s")] == expected


def test_a_device_at_a_stopped_site_has_no_service_whatever_its_driver_believes():
    run = judged([], [], stranded=(Stranded(10_000, 40_000, 0, 0),), service=served((0, True)))
    assert run.measures["unserved_s"] == 30


@pytest.mark.parametrize(("site", "unserved_s"), [(A, 0), (B, 30)])
def test_a_device_that_was_sent_on_keeps_its_service_when_its_first_site_stops(site, unserved_s):
    run = judged(
        [],
        [],
        topology="custom",
        given={"faults": ("10s power-off b",)},
        stranded=(Stranded(10_000, 40_000, 0, 0),),
        service=[Served(0, 0, 0, is_served=True, site=site)],
    )
    assert run.measures["unserved_s"] == unserved_s


@pytest.mark.parametrize(
    ("offline_s", "case", "rules"),
    [
        (41, "stranded", []),
        (39, "stranded", [Rule.FALSE_OFFLINE]),
        (16, "pinned", []),
        (14, "pinned", [Rule.FALSE_OFFLINE]),
        (41, "refused everywhere", [Rule.FALSE_OFFLINE]),
    ],
)
def test_only_a_device_that_the_experiment_held_back_too_long_may_be_offline(
    offline_s, case, rules
):
    run = judged(
        [],
        [show(offline_s, A, OFFLINE), show(71, A, ONLINE)],
        stranded=(Stranded(10_000, 70_000, 0, 0),) * (case == "stranded"),
        given={"pinned": case == "pinned"},
        service=served((0, True), (10, False), (70, True)),
        patience_ms=30_000,
    )
    assert (broken(run), run.measures["wrong_actions"]) == (rules, 1)
    assert run.verdict is (Verdict.INVALID if rules else Verdict.ACTED_WRONGLY)


@pytest.mark.parametrize(("cool_down_ms", "rules"), [(119_000, []), (120_000, [Rule.NO_AGREEMENT])])
def test_doubt_may_last_two_minutes_after_a_restart(cool_down_ms, rules):
    given = {
        "faults": ("10s kill b for 5s",),
        "strategies": ("ours",),
        "cool_down_ms": cool_down_ms,
    }
    assert broken(judged([], [show(13, A, DOUBT)], topology="custom", given=given)) == rules
