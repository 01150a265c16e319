"""When a client says that it lives, and whether it asks for an answer."""

from __future__ import annotations

import itertools
import random

import pytest

from presence_actors.core.events import HeartbeatsReceived
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.session.heartbeat import Heartbeat
from presence_actors.core.vocabulary import Ping
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, closed


def moments(beating: Heartbeat, *, until: int, answers_ms: int = 30) -> list[tuple[int, Ping]]:
    """What a client says beside a gateway that says nothing unless it is asked."""
    said: list[tuple[int, Ping]] = []
    beating.note_received(now := Instant(0))
    beating.note_sent(now)
    while (now := beating.deadline()) < until:
        assert not beating.is_unanswered(now)
        ping = beating.take_due(now)
        assert ping is not None
        said.append((now, ping))
        beating.note_sent(now)
        if not ping.quiet:
            beating.note_received(Instant(now + answers_ms))
    return said


@pytest.mark.parametrize(("heartbeat_ms", "lease_ms"), [(25_000, 60_000), (100, 200), (50, 900)])
@pytest.mark.parametrize("seed", range(5))
def test_a_silent_gateway_is_asked_once_in_a_heartbeat(
    seed: int, heartbeat_ms: int, lease_ms: int
) -> None:
    """Not more often: thousands of idle clients do so."""
    beating = Heartbeat(heartbeat_ms, lease_ms, random.Random(seed))
    said = moments(beating, until=10 * lease_ms, answers_ms=heartbeat_ms // 100)
    assert not any(ping.quiet for _, ping in said)
    waits = [later - before for (before, _), (later, _) in itertools.pairwise([(0, None), *said])]
    assert min(waits) >= heartbeat_ms * 0.8
    assert max(waits) <= heartbeat_ms * 1.01


def test_a_gateway_that_speaks_is_not_asked() -> None:
    """Until it has been silent for half a heartbeat when the next one is due."""
    beating = Heartbeat(25_000, 60_000, random.Random(1))
    beating.note_sent(Instant(0))
    beating.note_received(Instant(15_000))
    quiet_at = beating.deadline()
    assert beating.take_due(quiet_at) == Ping(quiet=True)
    beating.note_sent(quiet_at)
    asked_at = beating.deadline()
    assert asked_at <= 15_000 + 25_000
    assert beating.take_due(asked_at) == Ping(t=asked_at)


def test_silence_says_nothing_about_a_gateway_that_was_not_asked() -> None:
    """As after a pause of the client; then the gateway has 5 s to answer."""
    beating = Heartbeat(25_000, 60_000, random.Random(1))
    beating.note_received(Instant(0))
    beating.note_sent(late := Instant(500_000))
    assert not beating.is_unanswered(late)
    assert beating.deadline() <= late
    assert beating.take_due(late) == Ping(t=late)
    assert not beating.is_unanswered(Instant(late + 4_999))
    assert beating.is_unanswered(Instant(late + 5_000))


def test_heartbeats_of_many_renew_all_their_leases_and_get_no_answer() -> None:
    """Whoever has gone meanwhile does not come back by it."""
    stage = Stage()
    alice, bob = stage.connects(), stage.connects("bob")
    stage.passes(KNOBS.client_lease_ms - 1)
    assert stage.happens(HeartbeatsReceived([ConnectionId(99), alice])) == []
    lost = closed(stage.passes(KNOBS.client_lease_ms - 1))
    assert [close.connection for close in lost] == [bob]
    assert [close.connection for close in closed(stage.passes(1))] == [alice]
