"""Whom a gateway sends away when it has too many clients, and when."""

from presence_actors.config import Knobs
from presence_actors.core.effects import Deliver, GatewayEffect
from presence_actors.core.events import (
    ClientConnected,
    ClientLagging,
    DrainCancelled,
    DrainRequested,
    ShedRequested,
)
from presence_actors.core.ids import ConnectionId, Namespace, UserId
from presence_actors.core.vocabulary import CloseCode, Goaway, Hello, Identity, Ping
from tests.unit.core.gateway.gateway_stage import Stage, closed


def moved(effects: list[GatewayEffect]) -> dict[ConnectionId, list[str]]:
    """Return the URLs in each client's `goaway`. Those clients and no others must be closed."""
    told = {
        connection: one.message.gateways
        for one in effects
        if isinstance(one, Deliver) and isinstance(one.message, Goaway)
        for connection in one.connections
    }
    closes = [(one.connection, one.code) for one in closed(effects)]
    assert closes == [(connection, CloseCode.DRAIN) for connection in told]
    return told


def test_the_oldest_clients_leave_evenly_and_the_gateway_stays_open() -> None:
    stage = Stage(Knobs())
    clients = [stage.enters(f"user{number}") for number in range(6)]
    stage.happens(ShedRequested(4, 2_000, ["ws://b", "ws://c"]))
    assert moved(stage.passes(850)) == {clients[0]: ["ws://b"], clients[1]: ["ws://c"]}
    assert stage.machine.ready
    stage.enters("newcomer")
    assert list(moved(stage.passes(3_000))) == clients[2:4]
    assert stage.machine.inspect().sessions == 7


def test_those_stay_who_might_not_resume_unseen() -> None:
    stage = Stage(Knobs())
    in_a_tunnel = stage.enters("silent")
    stage.passes(stage.knobs.heartbeat_ms // 2)
    stage.seats("guest")
    stage.connects("before her hello")
    stage.says(stage.connects("expiring", expires=stage.at + 10_000), Hello())
    stage.happens(ClientLagging(stage.enters("slow")))
    stream = Identity(Namespace("default"), UserId("stream"))
    stage.happens(ClientConnected(ConnectionId(99), stream, watches_only=True))
    fit = stage.enters("fit")
    stage.happens(ShedRequested(100, 2_000))
    assert list(moved(stage.passes(1_000))) == [fit]
    stage.says(in_a_tunnel, Ping(quiet=True))
    assert list(moved(stage.passes(1_000))) == [in_a_tunnel]


def test_an_order_ends_with_its_time() -> None:
    stage = Stage(Knobs())
    client = stage.enters()
    stage.passes(stage.knobs.heartbeat_ms // 2)
    stage.happens(ShedRequested(1, 1_000))
    assert not moved(stage.passes(1_100))
    stage.says(client, Ping(quiet=True))
    assert not moved(stage.passes(1_000))


def test_a_drain_ends_an_order_for_good() -> None:
    stage = Stage(Knobs())
    clients = [stage.enters(f"user{number}") for number in range(4)]
    stage.happens(ShedRequested(4, 2_000))
    effects = stage.happens(DrainRequested("deploy", spread_ms=60_000)) + stage.passes(600)
    stage.happens(DrainCancelled())
    assert list(moved(effects + stage.passes(2_000))) == clients[:1]
