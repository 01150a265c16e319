"""When a gateway may be drained."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from presence_actors.actors import drain
from presence_actors.actors.directory import Description, Inspection, Seat
from presence_actors.actors.drain import require_another
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.views import GatewayView, HttpSessionsView
from presence_actors.errors import UsageError

LEAVING = Seat("b", "gateway", 1)


def gateway(*, draining: str | None = None, url: str | None = "ws://127.0.0.1:1") -> Inspection:
    """Return the inspection of a gateway."""
    name, node = NodeName("b/g0"), NodeId("b/g0/00")
    view = GatewayView(
        node=node,
        ready=draining is None,
        connections=0,
        sessions=0,
        lingering=0,
        subscriptions=0,
        topics=0,
        attachments=[],
        zones=[],
        heartbeats=0,
        changes_in=0,
        frames_out=0,
        deliveries_out=0,
        draining=draining,
    )
    return Inspection(
        Description(name, node, "gateway", "host", 1, 1, None, url, None), view, [], []
    )


def refusal_of(*others: Inspection | None) -> str:
    """Return the error for draining a gateway given these other gateways; empty if allowed."""
    config = ClusterConfig(zone="b", nodes=1 + len(others))
    seats = [0, *range(2, 1 + len(others))]
    inspections = dict(zip((f"gateway-{index}" for index in seats), others, strict=False))
    leaving = LEAVING if others else Seat("b", "gateway", 0)
    try:
        require_another(config, leaving, {**inspections, leaving.actor_name: gateway()})
    except UsageError as error:
        return str(error)
    return ""


def test_the_remedy_for_a_single_node_is_more_nodes() -> None:
    with pytest.raises(UsageError, match=r"start more: presence scale --nodes 2$"):
        require_another(ClusterConfig(nodes=1), Seat("a", "gateway", 0), {})


def test_a_gateway_can_be_drained_if_another_accepts_clients() -> None:
    assert refusal_of(gateway()) == ""
    assert refusal_of(gateway(draining="deploy"), None, gateway()) == ""


@pytest.mark.parametrize(
    ("others", "says"),
    [
        ((), "start more: presence scale --nodes 2 --zone b"),
        (
            (gateway(draining="deploy"), None),
            "undo a drain first: presence drain g0 --undo --zone b",
        ),
        (
            (gateway(url=None), None),
            "wait until one does: presence status --zone b",
        ),
    ],
)
def test_the_last_gateway_that_accepts_clients_cannot_be_drained(
    others: tuple[Inspection | None, ...], says: str
) -> None:
    """Its clients would have nowhere to go."""
    why = "no gateway other than b/g1 accepts clients" if others else "b/g0 is the only gateway"
    assert refusal_of(*others) == f"{why}; {says}"


@pytest.mark.parametrize(("renewal_s", "waited_s"), [(25, 25), (3_600, 35)])
def test_a_drain_waits_one_heartbeat_for_http_sessions(renewal_s, waited_s, monkeypatch) -> None:
    door, pauses = HttpSessionsView(1, "default", "ann", "door", 0), []
    clock = SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append)
    monkeypatch.setattr(drain, "time", clock)

    def ask(_seat, _method):
        return replace(gateway(), http_sessions=door if sum(pauses) < renewal_s else None)

    cluster = SimpleNamespace(config=ClusterConfig(), ask=ask)
    left = drain.wait_until_empty(cluster, "g0", spread_ms=0)
    assert (left, int(sum(pauses))) == (door if renewal_s > waited_s else None, waited_s)
