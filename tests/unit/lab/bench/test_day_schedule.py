"""The day's schedule has the rates of its plan, and depends only on the seed."""

from collections import Counter

from presence_actors.lab.bench.day_schedule import Population, make_schedule
from presence_actors.lab.bench.plan import DayPlan

PLAN = DayPlan(users=100, seconds=120)


def test_sessions_end_and_change_at_the_planned_rates_and_none_ends_after_the_kill():
    schedule = make_schedule(PLAN, 0)
    actions = [event.action for event in schedule.day.events]
    assert Counter(actions) == {"change": 20, "start": 10, "bye": 7, "drop": 3}
    assert "drop" not in actions[actions.index("bye") :]
    assert {event.action for event in schedule.storm.events} == {"change"}
    assert {len(set(one.friends) - {one.user}) for one in schedule.sessions} == {100}
    rooms = Counter(room for one in schedule.sessions[:100] for room in one.rooms)
    assert list(rooms.values()) == [20] * 10


def test_users_spread_over_the_nodes_and_all_watch_a_celebrity_who_stays():
    schedule = make_schedule(DayPlan(users=20, seconds=360, nodes=4, celebrity=True), 0)
    assert Counter(one.server for one in schedule.sessions[:20]) == dict.fromkeys(range(4), 5)
    celebrity = schedule.sessions[1]
    assert [one for one in schedule.sessions if celebrity.user not in one.friends] == [celebrity]
    assert {len(set(one.friends)) for one in schedule.sessions} == {100}
    assert [one.action for one in schedule.day.events if one.session == 1] == ["change"] * 72


def test_with_homes_no_user_friend_or_room_is_at_two_servers():
    people = Population(DayPlan(users=120, nodes=3, homes=True), 0)
    people.rush(1, 2_000)
    assert len(people.sessions) > 2 * 120
    met = {(n, one.server) for one in people.sessions for n in (one.user, *one.friends, *one.rooms)}
    assert len(met) == len(dict(met))
    rooms = Counter(room for one in people.sessions[:120] for room in one.rooms)
    assert list(rooms.values()) == [20] * 12


def test_with_the_visitors_each_server_has_seen_each_account_once_or_more():
    people = Population(DayPlan(users=200, nodes=2, friends=5), 0)
    assert len(people.add_visitors()) > 2
    seen = {(one.server, friend) for one in people.sessions for friend in one.friends}
    assert len(seen) == 2 * 2_000


def test_the_seed_decides_the_schedule():
    assert make_schedule(PLAN, 1) == make_schedule(PLAN, 1) != make_schedule(PLAN, 2)
