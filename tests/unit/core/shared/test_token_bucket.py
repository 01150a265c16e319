"""Tests the limits on rates and bursts."""

from __future__ import annotations

from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import REQUESTS_PER_SECOND_MAX
from presence_actors.core.messages import Said
from presence_actors.core.shared.token_bucket import TokenBucket, size_of
from presence_actors.core.vocabulary import Ok, Patch, Ping, Pong, Set
from tests.unit.core.gateway.gateway_stage import Stage, only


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
