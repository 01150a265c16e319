"""When a client sends heartbeats, and whether they request a pong."""

import itertools
import random

import pytest

from presence_actors.core.events import HeartbeatsReceived
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.session.connection import Heartbeat
from presence_actors.core.vocabulary import Ping
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, closed


def moments(heartbeat: Heartbeat, *, until: int, answers_ms: int = 30) -> list[tuple[int, Ping]]:
    """Return the pings, with their times, sent to a gateway that sends only pongs."""
    sent: list[tuple[int, Ping]] = []
    heartbeat.note_received(now := Instant(0))
    heartbeat.note_sent(now)
    while (now := heartbeat.deadline()) < until:
        assert not heartbeat.is_unanswered(now)
        ping = heartbeat.take_due(now)
        assert ping is not None
        sent.append((now, ping))
        heartbeat.note_sent(now)
        if not ping.quiet:
            heartbeat.note_received(Instant(now + answers_ms))
    return sent


@pytest.mark.parametrize(("heartbeat_ms", "lease_ms"), [(25_000, 60_000), (100, 200), (50, 900)])
@pytest.mark.parametrize("seed", range(5))
def test_a_silent_gateway_is_pinged_once_per_interval(
    seed: int, heartbeat_ms: int, lease_ms: int
) -> None:
    """More pings would be costly with thousands of idle clients."""
    heartbeat = Heartbeat(heartbeat_ms, lease_ms, random.Random(seed))
    sent = moments(heartbeat, until=10 * lease_ms, answers_ms=heartbeat_ms // 100)
    assert not any(ping.quiet for _, ping in sent)
    waits = [later - before for (before, _), (later, _) in itertools.pairwise([(0, None), *sent])]
    assert min(waits) >= heartbeat_ms * 0.8
    assert max(waits) <= heartbeat_ms * 1.01


def test_an_active_gateway_gets_quiet_pings() -> None:
    """A ping requests a pong only after half an interval of silence."""
    heartbeat = Heartbeat(25_000, 60_000, random.Random(1))
    heartbeat.note_sent(Instant(0))
    heartbeat.note_received(Instant(15_000))
    quiet_at = heartbeat.deadline()
    assert heartbeat.take_due(quiet_at) == Ping(quiet=True)
    heartbeat.note_sent(quiet_at)
    asked_at = heartbeat.deadline()
    assert asked_at <= 15_000 + 25_000
    assert heartbeat.take_due(asked_at) == Ping(t=asked_at)


def test_silence_without_a_ping_is_not_a_timeout() -> None:
    """This happens after the client was suspended. The gateway then has 5 s to answer."""
    heartbeat = Heartbeat(25_000, 60_000, random.Random(1))
    heartbeat.note_received(Instant(0))
    heartbeat.note_sent(late := Instant(500_000))
    assert not heartbeat.is_unanswered(late)
    assert heartbeat.deadline() <= late
    assert heartbeat.take_due(late) == Ping(t=late)
    assert not heartbeat.is_unanswered(Instant(late + 4_999))
    assert heartbeat.is_unanswered(Instant(late + 5_000))


def test_a_batch_of_heartbeats_renews_leases_and_gets_no_answer() -> None:
    """A heartbeat does not revive a connection that has closed meanwhile."""
    stage = Stage()
    alice, bob = stage.connects(), stage.connects("bob")
    stage.passes(KNOBS.client_lease_ms - 1)
    assert stage.happens(HeartbeatsReceived([ConnectionId(99), alice])) == []
    lost = closed(stage.passes(KNOBS.client_lease_ms - 1))
    assert [close.connection for close in lost] == [bob]
    assert [close.connection for close in closed(stage.passes(1))] == [alice]
