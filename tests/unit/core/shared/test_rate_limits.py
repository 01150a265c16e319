"""Token buckets: alone, and one for each name."""

from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import REQUESTS_PER_SECOND_MAX
from presence_actors.core.messages import Said
from presence_actors.core.shared.rate_limits import RateLimiter, TokenBucket, size_of
from presence_actors.core.vocabulary import Ok, Patch, Ping, Pong, Set
from tests.unit.core.gateway.gateway_stage import Stage, only

# Tests the limits on rates and bursts.


def test_tokens_refill_over_time() -> None:
    """Ten at once, then one every tenth of a second, and never more than ten at once."""
    bucket = TokenBucket(10)
    assert [bucket.take(1, Instant(5_000)) for _ in range(11)] == [True] * 10 + [False]
    assert not bucket.take(1, Instant(5_099))
    assert bucket.take(1, Instant(5_100))
    assert not bucket.take(1, Instant(5_100))
    assert [bucket.take(1, Instant(99_000)) for _ in range(11)] == [True] * 10 + [False]


def test_a_refusal_costs_no_tokens() -> None:
    """A large amount that is refused leaves room for a small one."""
    bucket = TokenBucket(10)
    assert not bucket.take(11, Instant(0))
    assert bucket.take(10, Instant(0))


def test_everything_is_refused_for_a_while_after_a_refusal() -> None:
    """Refused requests can then be retried in their original order."""
    bucket = TokenBucket(10, rest_ms=500)
    assert [bucket.take(1, Instant(0)) for _ in range(11)] == [True] * 10 + [False]
    assert not bucket.take(1, Instant(499))
    assert [bucket.take(1, Instant(500)) for _ in range(6)] == [True] * 5 + [False]


def test_a_broadcast_costs_its_texts_and_a_little_more() -> None:
    """Empty broadcasts are not free."""
    small, large = Said(Topic("d/room:a"), "e", b""), Said(Topic("d/room:a"), "e", b"x" * 100)
    assert size_of([large]) - size_of([small]) == 100
    assert size_of([small, small]) == 2 * size_of([small]) > 2 * len("d/room:ae")


def test_a_client_that_sends_too_many_requests_is_rate_limited() -> None:
    """It stays connected and is served again later. Pings are always answered."""
    stage = Stage()
    alice = stage.enters("alice")
    words = [Set(id=n, topic="room:lobby", meta={"n": n}) for n in range(REQUESTS_PER_SECOND_MAX)]
    assert all(isinstance(only(stage.says(alice, word), alice), Ok) for word in words)
    refused = stage.refuses(alice, Patch(id=7, topic="room:lobby", meta={"n": -1}))
    assert (refused.code, refused.id, refused.retry_after_ms) == ("rate_limited", 7, 1_000)
    assert isinstance(only(stage.says(alice, Ping(t=1)), alice), Pong)
    stage.passes(refused.retry_after_ms or 0)
    assert isinstance(only(stage.says(alice, words[0]), alice), Ok)


# The rate limiter: bursts, the sustained rate, and memory.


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
