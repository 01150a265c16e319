from itertools import combinations

import pytest

from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.schedule import Status, Verb
from presence_actors.lab.experiments.topologies import TOPOLOGIES, topology_named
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
    assert schedule.watched_sites == range(2)
