"""The search for the capacity, and the load of its steps."""

from collections import Counter

import pytest

from presence_actors.lab.bench.day_capacity import Rush, search
from presence_actors.lab.bench.day_schedule import Population
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.results import InvalidRun


@pytest.mark.parametrize("limit", [1.2, 7, 8, 300])
@pytest.mark.parametrize("beyond", [{"p99_ms": 250}, {"late_ms": 250}, {"setbacks": 1}])
def test_the_search_ends_just_below_the_limit(limit, beyond):
    found = search(lambda at: Rush(at, 10)._replace(**beyond if at > limit else {}), 8)
    assert limit / 1.11 <= found.multiple <= limit


def test_one_pause_does_not_end_the_search():
    pauses = iter([900])
    assert search(lambda at: Rush(at, next(pauses, 10 * at)), 8).multiple > 22


def test_a_system_that_cannot_carry_the_day_has_no_capacity():
    with pytest.raises(InvalidRun, match="fewer --users"):
        search(lambda at: Rush(at, 900), 8)


@pytest.mark.slow
def test_a_rush_may_have_more_sessions_than_there_are_accounts():
    events = Population(DayPlan(users=120), 0).rush(6, 3_200).events
    assert Counter(one.action for one in events) == {"change": 3_840, "bye": 1_920, "start": 1_920}
    times = [one.at_s for one in events]
    assert times == sorted(times)
    assert 5.9 < times[-1] <= 6
