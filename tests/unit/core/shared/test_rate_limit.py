"""The rate limiter: bursts, the sustained rate, and memory."""

from presence_actors.core.shared.rate_limit import RateLimiter


def test_the_sustained_rate_is_limited() -> None:
    """The client sends at ten times the rate."""
    rates = RateLimiter(per_second=2, burst=5)
    let_in = sum(rates.wait_s("alice", tick / 20) == 0 for tick in range(20 * 60))
    assert 120 <= let_in <= 125


def test_a_request_is_allowed_after_the_returned_wait() -> None:
    """It is refused before that."""
    rates = RateLimiter(per_second=4, burst=1)
    assert rates.wait_s("alice", 10.0) == 0
    wait = rates.wait_s("alice", 10.0)
    assert wait == 0.25
    assert rates.wait_s("alice", 10.0 + wait / 2) > 0
    assert rates.wait_s("alice", 10.0 + wait) == 0


def test_each_name_has_its_own_bucket() -> None:
    rates = RateLimiter(per_second=1, burst=1)
    assert rates.wait_s("alice", 0.0) == 0
    assert rates.wait_s("alice", 0.0) > 0
    assert rates.wait_s("bob", 0.0) == 0


def test_several_tokens_are_taken_together_or_not_at_all() -> None:
    """The whole burst is available at any clock value, despite rounding."""
    for now in (0.0, 0.1, 123_456.7):
        rates = RateLimiter(per_second=100, burst=100)
        assert rates.wait_s("alice", now, count=101) > 0
        assert rates.wait_s("alice", now, count=60) == 0
        assert rates.wait_s("alice", now, count=41) > 0
        assert rates.wait_s("alice", now, count=40) == 0
        assert rates.wait_s("alice", now + 0.5, count=50) == 0
        assert rates.wait_s("alice", now + 0.5) > 0


def test_full_buckets_are_discarded() -> None:
    """Memory use depends only on the recently active names."""
    rates = RateLimiter(per_second=1, burst=1)
    for number in range(10_000):
        rates.wait_s(str(number), float(number))
    assert len(rates._full_at) <= 1_024
