"""The pace and the order of admissions, under a virtual clock."""

import math
from functools import partial

import pytest

from presence_actors.edge.driver.admission import STEP_MS, AdmissionQueue, Lane, Waiter


class Stage:
    """A queue whose burst is used up, and the outcomes of its clients."""

    def __init__(self, per_s: int = 10_000) -> None:
        self.queue = AdmissionQueue(per_s=per_s, burst=64, retry_ms_max=1_000)
        self.now = 0.0
        self.admitted: list[Lane] = []
        self.refused: list[Lane] = []
        assert sum(self.queue.take(Lane.NEW, 0, is_loading=False) for _ in range(99)) == 64

    def add(self, lane: Lane, count: int, until_ms: float = math.inf, *, there: bool = True):
        def admit() -> bool:
            self.admitted += [lane] * there
            return there

        for _ in range(count):
            self.queue.add(lane, Waiter(admit, partial(self.refused.append, lane), until_ms))

    def step(self, count: int = 1, *, is_loading: bool = False) -> None:
        for _ in range(count):
            self.now += STEP_MS
            self.queue.step(self.now, is_loading=is_loading)

    def serve(self, cost_ms: float) -> list[float]:
        """Do the clients' work in a batch after every third step. Return how long each took."""
        batches = []
        while len(self.queue):
            before = len(self.admitted)
            self.step(3)
            batches.append((len(self.admitted) - before) * cost_ms)
            self.now += batches[-1]
        return batches


@pytest.mark.parametrize(("cost_ms", "batch_ms_max"), [(0.3, 50), (1, 180), (4, 180), (10, 450)])
def test_the_process_stays_busy_and_responsive_whatever_a_client_costs(
    cost_ms: float, batch_ms_max: int
) -> None:
    stage = Stage()
    stage.add(Lane.RESUMING, 10_000)
    batches = stage.serve(cost_ms)
    assert max(batches[10:]) <= batch_ms_max
    assert sum(batches) >= 0.6 * stage.now


def test_long_ticks_with_another_cause_do_not_keep_clients_out() -> None:
    stage = Stage()
    stage.add(Lane.RESUMING, 1_000)
    for _ in range(50):
        stage.now += 100
        stage.step()
    assert len(stage.admitted) >= 750


def test_a_stall_does_not_send_clients_away_for_long() -> None:
    stage = Stage()
    stage.now += 60_000
    stage.step()
    assert [stage.queue.assign_retry(stage.now) for _ in range(2)] == [10, 20]


def test_the_expected_wait_follows_the_cost_of_recent_clients() -> None:
    stage = Stage()
    stage.add(Lane.RESUMING, 2_000)
    stage.serve(5)
    stage.add(Lane.RESUMING, 500)
    began, expected_ms = stage.now, stage.queue.wait_ms(Lane.RESUMING)
    stage.serve(5)
    assert stage.now - began == pytest.approx(expected_ms, rel=0.2)
    stage.step(100)
    assert not stage.queue.needs_steps


def test_resuming_and_stock_clients_take_turns_before_new_ones() -> None:
    stage = Stage()
    for lane in (Lane.NEW, Lane.RESUMING, Lane.STOCK):
        stage.add(lane, 2)
    stage.step(2)
    assert stage.admitted == [Lane.STOCK, Lane.RESUMING] * 2 + [Lane.NEW] * 2


def test_lists_that_wait_slow_down_only_new_sessions() -> None:
    stage = Stage()
    stage.add(Lane.NEW, 10)
    stage.step(3, is_loading=True)
    assert len(stage.admitted) == 3
    assert not stage.queue.take(Lane.NEW, stage.now, is_loading=False)
    assert stage.queue.take(Lane.RESUMING, stage.now, is_loading=True)


def test_a_client_that_is_overtaken_is_refused_within_its_patience() -> None:
    stage = Stage()
    stage.add(Lane.NEW, 1, 2 * STEP_MS)
    stage.add(Lane.RESUMING, 100)
    stage.step()
    assert stage.refused == []
    stage.step()
    assert stage.refused == [Lane.NEW]


def test_abandoned_attempts_delay_nobody() -> None:
    stage = Stage()
    stage.add(Lane.RESUMING, 1_000, there=False)
    stage.add(Lane.NEW, 1)
    stage.step()
    assert stage.admitted == [Lane.NEW]


def test_retries_follow_the_admissions_and_not_the_credit_that_nobody_used() -> None:
    """While handshakes are the bottleneck, the queue is nearly empty, and its steps punctual."""
    delays = []
    for is_there in (True, False):
        stage = Stage()
        for _ in range(2_000):
            stage.add(Lane.RESUMING, 2, there=is_there)
            stage.step()
        delays.append([stage.queue.assign_retry(stage.now) for _ in range(80)][-1])
    assert delays == pytest.approx([100, 800], rel=0.02)


def test_retry_slots_are_spaced_and_wrap_around() -> None:
    queue = Stage(per_s=4).queue
    assert [queue.assign_retry(0) for _ in range(5)] == [250, 500, 750, 1_000, 500]
