"""Tests how a process spaces its ticks."""

from __future__ import annotations

from itertools import pairwise

import pytest

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant
from presence_actors.core.shared.ticks import TickSchedule, tick_order

KNOBS = Knobs()
QUIET_MS, BUSY_MS = KNOBS.flush_ms, KNOBS.gateway_tick_ms


def evenly(per_second: int, *, start: int = 0, seconds: int = 5) -> list[int]:
    """Return the instants of evenly spaced inputs."""
    return [start + number * 1_000 // per_second for number in range(per_second * seconds)]


def served_at(inputs: list[int], knobs: Knobs = KNOBS) -> list[int]:
    """Return, for each input, the instant of the tick that serves it."""
    schedule = TickSchedule(knobs)
    ticks: list[int] = []
    for index, now in enumerate(inputs):
        schedule.note_input(Instant(now))
        tick = max(now, schedule.next_tick(Instant(inputs[len(ticks)])))
        if index + 1 == len(inputs) or tick < inputs[index + 1]:
            schedule.note_tick(Instant(tick))
            ticks += (index + 1 - len(ticks)) * [tick]
    return ticks


def gaps(ticks: list[int]) -> set[int]:
    """Return the intervals between consecutive ticks."""
    return {later - earlier for earlier, later in pairwise(ticks)} - {0}


def test_a_process_with_60_inputs_a_second_ticks_at_once() -> None:
    assert served_at(evenly(60)) == evenly(60)


@pytest.mark.parametrize("per_second", [200, 5_000])
def test_a_busy_process_ticks_once_per_interval(per_second: int) -> None:
    """It is busy within half a second, and no input waits for longer than the interval."""
    inputs = evenly(per_second)
    ticks = served_at(inputs)
    assert gaps(ticks[per_second // 2 :]) == {BUSY_MS}
    assert max(tick - now for now, tick in zip(inputs, ticks, strict=True)) <= BUSY_MS


def test_a_short_burst_leaves_a_process_quiet() -> None:
    """Even a quiet process keeps a short distance between its ticks."""
    assert gaps(served_at(list(range(1_000, 1_015)))) == {QUIET_MS}


@pytest.mark.parametrize("per_second", [200, 5_000])
def test_a_process_is_quiet_again_soon_after_any_load(per_second: int) -> None:
    """The bucket has a limit. Otherwise a long load would be followed by a long busy time."""
    calm = evenly(60, start=5_000)
    assert served_at(evenly(per_second) + calm)[-len(calm) + 30 :] == calm[30:]


def test_a_later_deadline_is_kept() -> None:
    schedule = TickSchedule(KNOBS)
    schedule.note_tick(Instant(0))
    assert schedule.next_tick(Instant(700)) == 700


def test_a_quiet_process_never_ticks_less_often_than_a_busy_one() -> None:
    knobs = Knobs(flush_ms=10, gateway_tick_ms=4)
    assert gaps(served_at(list(range(10)), knobs)) == {4}


def test_a_node_ticks_its_gateway_before_and_after_its_worker() -> None:
    """A process with one machine ticks that machine once."""
    assert tick_order("g0", "w0") == ["g0", "w0", "g0"]
    assert (tick_order("g0", None), tick_order(None, "w0")) == (["g0"], ["w0"])
