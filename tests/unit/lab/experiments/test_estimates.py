from random import Random

import pytest

from presence_actors.lab.experiments.results import estimate


@pytest.mark.parametrize(
    ("count", "low", "high", "confidence"),
    [(1, 1, 1, 0), (5, 1, 5, 0.938), (10, 2, 9, 0.979), (100, 40, 61, 0.965)],
)
def test_the_interval_has_the_ranks_of_the_sign_test(count, low, high, confidence):
    found = estimate(range(count, 0, -1))
    assert (found.low, found.high, found.confidence) == (low, high, confidence)
    assert found.median == (count + 1) / 2


def test_the_interval_holds_the_true_median_as_often_as_it_says():
    random = Random(1)
    found = [estimate(random.lognormvariate(0, 2) for _ in range(5)) for _ in range(2_000)]
    share = sum(one.low <= 1 <= one.high for one in found) / len(found)
    assert share == pytest.approx(found[0].confidence, abs=0.015)


def test_runs_without_a_value_are_left_out_and_not_counted():
    assert estimate([None, None]) is None
    assert estimate([None, 0, 4]).runs == 2
