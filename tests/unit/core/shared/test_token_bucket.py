"""So much in a second, and so much at once."""

from __future__ import annotations

from presence_actors.core.ids import Topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import REQUESTS_PER_SECOND_MAX
from presence_actors.core.messages import Said
from presence_actors.core.shared.token_bucket import TokenBucket, size_of
from presence_actors.core.vocabulary import Ok, Patch, Ping, Pong, Set
from tests.unit.core.gateway.gateway_stage import Stage, only


def test_what_is_spent_comes_back_with_time() -> None:
    """Ten at once, then one every tenth of a second, and never more than ten at once."""
    allowance = TokenBucket(10)
    assert [allowance.take(1, Instant(5_000)) for _ in range(11)] == [True] * 10 + [False]
    assert not allowance.take(1, Instant(5_099))
    assert allowance.take(1, Instant(5_100))
    assert not allowance.take(1, Instant(5_100))
    assert [allowance.take(1, Instant(99_000)) for _ in range(11)] == [True] * 10 + [False]


def test_what_is_refused_costs_nothing() -> None:
    """A large amount that is refused leaves room for a small one."""
    allowance = TokenBucket(10)
    assert not allowance.take(11, Instant(0))
    assert allowance.take(10, Instant(0))


def test_who_wanted_too_much_gets_nothing_for_a_while() -> None:
    """So that what was refused first can be asked for first."""
    allowance = TokenBucket(10, rest_ms=500)
    assert [allowance.take(1, Instant(0)) for _ in range(11)] == [True] * 10 + [False]
    assert not allowance.take(1, Instant(499))
    assert [allowance.take(1, Instant(500)) for _ in range(6)] == [True] * 5 + [False]


def test_a_broadcast_costs_its_texts_and_a_little_more() -> None:
    """So that empty ones are not free."""
    small, large = Said(Topic("d/room:a"), "e", b""), Said(Topic("d/room:a"), "e", b"x" * 100)
    assert size_of([large]) - size_of([small]) == 100
    assert size_of([small, small]) == 2 * size_of([small]) > 2 * len("d/room:ae")


def test_a_client_that_asks_for_too_much_is_told_to_slow_down() -> None:
    """It stays connected, and is heard again after a while. Signs of life are always heard."""
    stage = Stage()
    alice = stage.enters("alice")
    words = [Set(id=n, topic="room:lobby", meta={"n": n}) for n in range(REQUESTS_PER_SECOND_MAX)]
    assert all(isinstance(only(stage.says(alice, word), alice), Ok) for word in words)
    refused = stage.refuses(alice, Patch(id=7, topic="room:lobby", meta={"n": -1}))
    assert (refused.code, refused.id, refused.retry_after_ms) == ("rate_limited", 7, 1_000)
    assert isinstance(only(stage.says(alice, Ping(t=1)), alice), Pong)
    stage.passes(refused.retry_after_ms or 0)
    assert isinstance(only(stage.says(alice, words[0]), alice), Ok)
