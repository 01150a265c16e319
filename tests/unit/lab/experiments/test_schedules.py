import hashlib
from itertools import combinations

import pytest
from msgspec.structs import replace

from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.losses import Strays
from presence_actors.lab.experiments.schedule import Action, Status, Stranded, Verb
from presence_actors.lab.experiments.topologies import LOSSES, TOPOLOGIES, topology_named
from presence_actors.lab.experiments.workload import draw_schedule


def schedule(topology="halves", seed=0, **parameters):
    return draw_schedule(Experiment(topology=topology, **parameters), seed)


def both_ways(text):
    pairs = [(int(one), int(other)) for one, other in text.split()]
    return {*pairs, *((other, one) for one, other in pairs)}


@pytest.mark.parametrize(
    ("topology", "sites", "links"),
    [
        ("halves", 4, both_ways("02 03 12 13")),
        ("majority", 5, both_ways("03 04 13 14 23 24")),
        ("majority", 4, both_ways("03 13 23")),
        ("islands", 3, both_ways("01 02 12")),
        ("bridge", 5, both_ways("03 04 13 14")),
        ("one-way", 3, {(2, 0), (2, 1)}),
        ("zone-cut", 3, both_ways("02 12")),
        ("client-cut", 2, set()),
    ],
)
def test_a_topology_affects_its_links(topology, sites, links):
    (fault,) = schedule(topology, sites=sites).faults
    assert set(fault.links) == links


@pytest.mark.parametrize("topology", TOPOLOGIES)
@pytest.mark.parametrize("duration_ms", [1_000, 7_001, 60_000])
def test_faults_fill_the_duration_and_never_share_a_link(topology, duration_ms):
    drawn = schedule(topology, users=1, duration_ms=duration_ms)
    assert drawn.fault_ms >= 10_000
    assert drawn.heal_ms == (None if topology == "never-heal" else 10_000 + duration_ms)
    assert all(fault.start_ms < (fault.end_ms or drawn.end_ms) for fault in drawn.faults)
    for one, other in combinations(drawn.faults, 2):
        assert one.end_ms < other.start_ms or not set(one.links) & set(other.links)


def test_flapping_cuts_for_half_of_each_period_and_a_staged_heal_joins_one_link_at_a_time():
    flaps = schedule("flapping", duration_ms=20_000).faults
    assert [(one.start_ms, one.end_ms) for one in flaps] == [(15_000, 20_000), (25_000, 30_000)]
    assert [one.end_ms for one in schedule("staged-heal").faults] == [40_000, 55_000, 70_000]


def test_the_skew_is_the_difference_between_the_first_and_the_last_clock():
    assert schedule("islands", skew_ms=1_501).clocks_ms == (750, 0, -751)


def test_a_seed_determines_the_actions_and_more_users_leave_them_unchanged():
    few, many = schedule(users=20), schedule(users=50)
    assert few.actions == tuple(action for action in many.actions if action.user < 20)
    assert few.actions != schedule(seed=1, users=20).actions


def test_users_beyond_a_thousand_are_loaded_in_bulk():
    drawn = schedule(users=100_000)
    assert (len(drawn.initial), drawn.bulk_users) == (1_000, 99_000)


@pytest.mark.parametrize("topology", ["islands", "client-cut"])
def test_every_action_is_possible_and_has_time_to_show(topology):
    drawn = schedule(topology, actions=6)
    sites, last_ms = list(drawn.initial), {}
    for action in drawn.actions:
        before = sites[action.user]
        assert (before is None) == (action.verb is Verb.SIGN_IN)
        assert before is None or (action.site != before) == (action.verb is Verb.MOVE)
        assert last_ms.get(action.user, -1) < action.at_ms
        last_ms[action.user] = action.at_ms + (15_000 if action.verb is Verb.CRASH else 0)
        assert last_ms[action.user] < drawn.end_ms - 5_000
        if topology == "client-cut" and 10_000 <= action.at_ms < 70_000:
            assert 1 not in (before, action.site)
        sites[action.user] = None if action.status is Status.OFFLINE else action.site
    assert {action.verb for action in drawn.actions} == set(Verb)


def test_users_act_at_the_given_rate():
    drawn = schedule(users=1_000, actions=6, moves=0, crashes=0)
    during = [action for action in drawn.actions if 10_000 <= action.at_ms < 70_000]
    assert len(during) == pytest.approx(6_000, rel=0.03)
    assert not schedule(actions=0).actions


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ({"skew_ms": 2_001}, "drift_ms_max = 2000ms"),
        ({"sites": 3}, "must be even"),
        ({"topology": "bridge", "sites": 2}, "from 3 to 9 for bridge"),
        ({"topology": "zone-cut", "one_zone": True}, "cannot be combined with zone-cut"),
        ({"cool_down_ms": 9_000}, "cool_down"),
        ({"moves": 0.7, "crashes": 0.4}, "together with crashes"),
        ({"users": 0}, "users = 0"),
        ({"ttl_ms": ()}, "at least one duration"),
        ({"settings": {"heartbeat_ms": 50_000}}, "2 x heartbeat_ms"),
    ],
)
def test_an_impossible_experiment_is_refused(parameters, message):
    with pytest.raises(ConfigError, match=message):
        schedule(**parameters)


def test_a_topology_is_found_as_people_spell_it():
    assert {topology_named(name).name for name in ("One Way", "one_way")} == {"one-way"}
    with pytest.raises(UsageError, match="did you mean halves"):
        topology_named("halfs")


@pytest.mark.parametrize("topology", ["kill", "power-off"])
def test_the_devices_of_a_lost_site_move_or_vanish_and_none_returns_there(topology):
    experiment = Experiment(topology=topology, on=Target.HOSTS, strategies=("ours",), users=600)
    schedule = draw_schedule(experiment, 0)
    sites, vanished = dict(enumerate(schedule.initial)), set()
    for one in schedule.actions:
        assert one.user not in vanished
        if one.at_ms >= schedule.fault_ms and 2 in (one.site, sites[one.user]):
            assert one.verb is (Verb.CRASH if one.site == 2 else Verb.MOVE)
            assert 1_000 <= one.at_ms - schedule.fault_ms <= 5_000
            vanished |= {one.user} if one.site == 2 else set()
        sites[one.user] = None if one.status is Status.OFFLINE else one.site
    assert 2 not in sites.values()
    assert 25 < len(vanished) < 55
    assert schedule.watched_sites == [0, 1]


#: Of the faults and actions that release 0.3.0 drew.
RELEASED = {
    "halves": "e1846a0940a5",
    "majority": "17b483aa7c8d",
    "islands": "e8c3f45390b4",
    "bridge": "aeaad05e9893",
    "one-way": "9e5dba7a12d3",
    "flapping": "f99b760dbd20",
    "lossy": "1e001f7fc8fe",
    "slow": "c78cb63cfb85",
    "gateway-cut": "164c5f22fd75",
    "client-cut": "764b06f3d114",
    "zone-cut": "c0c2cc8f9199",
    "staged-heal": "8c7b48f8a534",
    "never-heal": "a35936d8b592",
    "kill": "a24a40fa1e5b",
    "power-off": "f9f767742035",
}


@pytest.mark.parametrize("name", RELEASED)
def test_a_seed_gives_the_faults_and_actions_of_the_last_release(name):
    digest, sites = hashlib.sha256(), (TOPOLOGIES | LOSSES)[name].sites + 2
    odd = {"seed": 7, "sites": sites, "duration_ms": 47_000, "period_ms": 9_001, "actions": 4}
    for more in ({}, odd | {"warm_up_ms": 3_500, "loss": 0.35, "delay_ms": 75}):
        drawn = schedule(name, strategies=("ours",), users=60, **more)
        faults = [
            (one.kind.value, one.start_ms, one.end_ms, one.links, one.site, float(one.amount))
            for one in drawn.faults
        ]
        actions = [(a.at_ms, a.user, a.verb.value, a.site, int(a.status)) for a in drawn.actions]
        digest.update(repr((faults, actions, drawn.initial, drawn.end_ms)).encode())
    assert digest.hexdigest()[:12] == RELEASED[name]


def custom(lines, **parameters):
    parameters = {"strategies": ("ours",), "sites": 3, "actions": 4} | parameters
    return schedule("custom", faults=tuple(lines.split(";")), **parameters)


def test_second_devices_leave_the_first_ones_as_they_were():
    one, two = schedule(), schedule(second_devices=0.3)
    assert one.actions == tuple(action for action in two.actions if not action.device)
    assert 45 < len({action.user for action in two.actions if action.device}) < 75


@pytest.mark.parametrize(
    "lines",
    [
        "10s power-off a b for 20s",
        "10s kill b; 12s power-off c; 40s restart b; 45s kill a for 5s",
        "5s pause a for 3s every 10s until 30s; 31s pause b for 20s",
        "10s kill a b c for 10s",
        "10s kill a b for 10s; 10s power-off c",
    ],
)
@pytest.mark.parametrize("pinned", [False, True])
def test_each_action_is_possible_whichever_sites_stop(lines, pinned):
    drawn = custom(lines, second_devices=0.5, pinned=pinned, notice_ms=(2_000, 9_000))
    sites = {(user, 0): site for user, site in enumerate(drawn.initial)}
    for action in drawn.actions:
        before = sites.get(action.key)
        assert (before is None) == (action.verb is Verb.SIGN_IN)
        assert action.verb in (Verb.SIGN_IN, Verb.MOVE) or action.site == before
        sites[action.key] = None if action.status is Status.OFFLINE else action.site
    assert set(sites.values()) <= {None, *drawn.watched_sites} or pinned


def test_devices_take_the_given_time_to_notice_and_do_not_notice_a_shorter_pause():
    lost = custom("10s power-off a", notice_ms=(20_000, 45_000), actions=0)
    moves = [one.at_ms - 10_000 for one in lost.actions if one.verb is Verb.MOVE]
    assert 20_000 <= min(moves) < 25_000
    assert 40_000 < max(moves) <= 45_000
    assert sorted(one.end_ms - one.start_ms for one in lost.stranded) == moves
    assert lost.watched_sites == [1, 2]
    paused = custom("10s pause a for 15s", notice_ms=(20_000, 45_000), actions=0)
    assert not paused.actions
    assert {(one.start_ms, one.end_ms) for one in paused.stranded} == {(10_000, 25_000)}


def test_a_pinned_device_returns_with_its_site():
    drawn = custom("10s kill b for 30s", pinned=True, actions=0)
    moves = {(one.at_ms, one.site) for one in drawn.actions if one.verb is Verb.MOVE}
    assert moves == {(40_000, 1)}


def test_a_run_cools_down_after_its_last_fault_or_the_counted_part_of_an_endless_one():
    assert custom("10s cut a for 5s; 20s cut b; 50s heal").end_ms == 80_000
    assert custom("10s cut a for 5s; 20s kill b", duration_ms=40_000).end_ms == 90_000


@pytest.mark.parametrize(
    ("parameters", "message"),
    [
        ({"zones": 2}, "must divide the number of sites, which is 3"),
        ({"strategies": ("ttl",), "faults": ("10s pause a",)}, "a model has no machine"),
        ({"strategies": ("ttl",), "faults": ("10s kill a for 5s",)}, "no built-in model can"),
        ({"arguments": ("bound=1s",)}, "must go to a strategy from a file"),
        ({"notice_ms": (5_000, 1_000)}, "notice"),
    ],
)
def test_a_schedule_must_fit_its_sites_and_strategies(parameters, message):
    with pytest.raises(ConfigError, match=message):
        schedule(
            "custom",
            **{"faults": ("10s kill a",), "strategies": ("ours",), "sites": 3} | parameters,
        )


def test_only_a_device_that_was_sent_to_a_stopped_site_strays_and_it_moves_once():
    drawn = custom("10s power-off c", notice_ms=(2_000, 4_000), actions=0)
    strays = Strays(replace(drawn, initial=(1, 1, 2, 1, 1)))
    strays.note(Action(5_000, 0, Verb.SET, 1, Status.AWAY))
    strays.note(Action(11_000, 3, Verb.MOVE, 0, Status.ONLINE))
    strays.note(Action(11_000, 4, Verb.SIGN_OFF, 1, Status.OFFLINE))
    serving = {(user, 0): 2 for user in range(5)} | {(1, 0): 0}

    moves = [strays.take_moves(at_ms, serving) for at_ms in (11_999, 14_000, 20_000)]

    assert moves == [[], [Action(14_000, 0, Verb.MOVE, 1, Status.AWAY)], []]
    assert strays.stranded == [Stranded(10_000, 14_000, 0, 0)]
