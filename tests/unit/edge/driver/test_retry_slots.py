"""A crowd returns to two gateways by their retry slots, under a virtual clock."""

import heapq
import random
from collections.abc import Callable
from typing import NamedTuple

import pytest

from presence_actors.config import Knobs
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.driver.retry_slots import RetrySlots

STEP_MS = 100
#: What a refusal costs a gateway, in admissions.
REFUSAL_COST = 0.15
LIMITS = EdgeLimits()


class Return(NamedTuple):
    seconds: float
    mean_attempts: float
    delay_ms_max: int


def new_slots() -> RetrySlots:
    return RetrySlots(per_s=LIMITS.admissions_per_s, delay_ms_max=LIMITS.retry_ms_max)


def play(clients: int, per_s: Callable[[float], float]) -> Return:
    """Lose the second gateway for 6 s. At each second, each can admit `per_s` clients."""
    rng, slots, credit = random.Random(0), [new_slots(), new_slots()], [0.0, 0.0]
    due = sorted(rng.uniform(0, 4_000) for _ in range(clients))
    now_ms = attempts = delay_ms_max = 0
    while due:
        now_ms += STEP_MS
        rate = per_s(now_ms / 1_000)
        credit = [min(rate, one + rate * STEP_MS / 1_000) for one in credit]
        while due and due[0] <= now_ms:
            heapq.heappop(due)
            attempts += 1
            gateway = rng.randrange(2) if now_ms > 6_000 else 0
            if credit[gateway] >= 1:
                credit[gateway] -= 1
                slots[gateway].note_admitted(1, now_ms)
            else:
                credit[gateway] = max(-5, credit[gateway] - REFUSAL_COST)
                delay_ms = slots[gateway].assign(now_ms)
                delay_ms_max = max(delay_ms_max, delay_ms)
                heapq.heappush(due, now_ms + delay_ms + rng.uniform(0, 1_000))
    return Return(now_ms / 1_000, attempts / clients, delay_ms_max)


@pytest.mark.parametrize(("clients", "per_s"), [(9_500, 60), (9_500, 100), (2_500, 140)])
def test_a_crowd_returns_nearly_as_fast_as_it_can_get_in(clients: int, per_s: int) -> None:
    found = play(clients, lambda _: per_s)
    assert found.seconds <= 6 + 1.4 * clients / (2 * per_s)
    assert found.mean_attempts <= 6


@pytest.mark.parametrize("stalled_s", [3, 5, 15])
def test_a_gateway_that_recovers_waits_the_less_the_shorter_it_was_slow(stalled_s: int) -> None:
    found = play(9_500, lambda at_s: 10 if at_s < stalled_s else 2_000)
    assert found.seconds <= 10 + 3 * stalled_s


def test_no_client_sleeps_longer_than_its_session_is_kept_for_a_backoff() -> None:
    """That holds even for a refusal of which the machine is told no delay."""
    found = play(9_500, lambda at_s: 1 if at_s < 120 else 2_000)
    assert 50_000 < found.delay_ms_max <= Knobs().reconnect_ms_max


def test_slots_follow_the_admissions_that_have_happened() -> None:
    slots = new_slots()
    for now_ms in range(10_000):
        slots.note_admitted(1, now_ms)
    assert [slots.assign(10_000) for _ in range(2_000)][-1] == pytest.approx(1_000, rel=0.01)
    assert [slots.assign(20_000) for _ in range(2)] == [10, 20]


def test_a_later_storm_begins_with_short_delays_again() -> None:
    slots = new_slots()
    longest = [max(slots.assign(now_ms) for _ in range(9_000)) for now_ms in (0, 5_000, 99_000)]
    assert longest == [8_000, 18_000, 8_000]


def test_a_crowd_that_has_taken_all_slots_gets_no_near_one_twice() -> None:
    slots = new_slots()
    delays = [slots.assign(0) for _ in range(9_000)]
    assert (min(delays[800:]), max(delays)) == (4_000, 8_000)
