"""The search for the highest rate is bounded, and names what limited it."""

import pytest

from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.rooms import search_highest_rate
from tests.unit.lab.bench.samples import changes


def search(capacity, *, steps=10, has_time=lambda: True, **overloaded):
    def measure(rate):
        return changes(rate) if rate <= capacity else changes(rate, p99_ms=250, **overloaded)

    plan = Plan(clients=5_000, search_steps=steps)
    known = [measure(200), measure(2_000)]
    return search_highest_rate(measure, known, plan, cores=4, has_time=has_time)


@pytest.mark.parametrize("capacity", [60, 199, 200, 777, 2_000, 5_100, 19_000])
def test_the_search_ends_close_below_the_capacity(capacity):
    found = search(capacity)
    assert found.rate <= capacity < found.failed_rate <= found.rate * 1.1
    assert found.limit == "system"


def test_a_system_that_is_always_late_has_no_rate_after_one_step():
    found = search(0)
    assert (found.rate, found.failed_rate, len(found.steps)) == (None, 50, 1)


@pytest.mark.parametrize(
    ("arguments", "rate", "limit"),
    [
        ({"capacity": 1e9}, 20_000, "clients"),
        ({"capacity": 1e9, "steps": 2}, 8_000, "steps"),
        ({"capacity": 1e9, "has_time": lambda: False}, 2_000, "time"),
        ({"capacity": 4_000, "cpu_s": 3.0, "load_cpu_s": 0.6}, 4_000, "cores"),
        ({"capacity": 4_000, "other_cpu_s": 3.5}, 4_000, "cores"),
        ({"capacity": 4_000, "load_cpu_s": 0.98}, 4_000, "load generator"),
        ({"capacity": 4_000, "load_lag_p99_ms": 200}, 4_000, "load generator"),
    ],
)
def test_a_limit_outside_the_system_is_named(arguments, rate, limit):
    found = search(**arguments)
    assert (found.rate, found.limit) == (rate, limit)


def test_a_step_that_breaks_the_system_ends_the_search_and_keeps_the_rate_before():
    def measure(_rate):
        raise InvalidRun("client 3 lost its connection")

    found = search_highest_rate(measure, [changes(2_000)], Plan(), cores=2)
    assert (found.rate, found.failed_rate) == (2_000, 4_000)
    assert found.failure == "at 4,000 changes/s, client 3 lost its connection"
