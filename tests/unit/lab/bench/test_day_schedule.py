"""The day's schedule has the rates of its plan, and depends only on the seed."""

from collections import Counter

from presence_actors.lab.bench.day_schedule import make_schedule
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


def test_the_seed_decides_the_schedule():
    assert make_schedule(PLAN, 1) == make_schedule(PLAN, 1) != make_schedule(PLAN, 2)
