"""When a draining gateway sends its clients away, and when they reconnect."""

from presence_actors.core.effects import Deliver, GatewayEffect
from presence_actors.core.events import ClusterChanged, DrainRequested
from presence_actors.core.gateway.clients.lifecycle import (
    RECONNECT_STEP_MS,
    Drain,
    reconnect_groups,
)
from presence_actors.core.ids import ConnectionId, NodeName
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Worker
from presence_actors.core.vocabulary import Goaway, Hello, Welcome
from tests.unit.core.builders import G0, name
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, only


def test_clients_go_evenly_over_the_spread_and_each_once() -> None:
    """1,000 over two seconds: never more than one step's share at a time."""
    clients = [ConnectionId(number) for number in range(1_000)]
    drain = Drain()
    drain.begin(clients, "deploy", spread_ms=2_000, now=Instant(100))
    gone: list[ConnectionId] = []
    while (deadline := drain.deadline()) is not None:
        due = drain.take_due(deadline)
        assert 0 < len(due) <= 25
        share = (deadline - 100) / 2_000
        assert abs(len(gone) / 1_000 - share) <= 0.026
        gone += due
    assert gone == clients
    assert drain.reason == "deploy"


def test_cancelling_a_drain_keeps_the_remaining_clients() -> None:
    """The gateway also admits clients again."""
    drain = Drain()
    drain.begin([ConnectionId(1), ConnectionId(2)], "no", spread_ms=1_000, now=Instant(0))
    assert drain.take_due(Instant(0)) == [ConnectionId(1)]
    drain.end()
    assert drain.reason is None
    assert drain.deadline() is None
    assert drain.take_due(Instant(9_999)) == []


def test_the_chosen_gateways_take_turns_and_the_others_follow_them() -> None:
    """A drain that is spread over time sends its clients away one by one."""
    drain = Drain()
    drain.begin([], "deploy", spread_ms=1_000, now=Instant(0), to=["c", "d"])
    turns = [[*drain.take_turns([ConnectionId(n)], ["b", "c", "d"])] for n in range(3)]
    assert ["".join(urls) for ((urls, _),) in turns] == ["cdb", "dcb", "cdb"]


def test_reconnects_are_spread_evenly() -> None:
    """Each client appears once, in order, and no step exceeds its share."""
    clients = [ConnectionId(number) for number in range(1_000)]
    groups = list(reconnect_groups(clients, within_ms=10_000))
    assert [one for _, group in groups for one in group] == clients
    assert [at for at, _ in groups] == list(range(0, 10_000, RECONNECT_STEP_MS))
    assert {len(group) for _, group in groups} == {5}


def test_reconnect_groups_handles_no_time_and_no_clients() -> None:
    """A grace period may be shorter than a step."""
    both = [ConnectionId(1), ConnectionId(2)]
    assert list(reconnect_groups(both, within_ms=0)) == [(0, both)]
    assert list(reconnect_groups([], within_ms=10_000)) == []


def slots(effects: list[GatewayEffect]) -> dict[int, int]:
    """Return the number of clients for each reconnect delay."""
    told = [one for one in effects if isinstance(one, Deliver) and isinstance(one.message, Goaway)]
    return {
        one.message.retry_in_ms: len(one.connections)
        for one in told
        if isinstance(one.message, Goaway)
    }


def test_a_stopping_gateway_staggers_the_reconnects() -> None:
    """Other gateways can admit twenty per step without delaying their own clients."""
    stage = Stage()
    for number in range(100):
        stage.connects(f"user{number}")
    found = slots(stage.happens(DrainRequested("stop")))
    assert found == {0: 20, 50: 20, 100: 20, 150: 20, 200: 20}


def test_clients_of_the_only_gateway_reconnect_slowly_but_within_the_grace_period() -> None:
    """No gateway can admit them until this one is back."""
    stage = Stage()
    workers = [Worker(worker, worker) for worker in stage.replicas]
    stage.happens(ClusterChanged(workers, {name(G0): "ws://g0"}, version=2))
    for number in range(4):
        stage.connects(f"user{number}")
    found = slots(stage.happens(DrainRequested("stop")))
    assert found == {0: 1, 2_500: 1, 5_000: 1, 7_500: 1}
    assert KNOBS.reconnect_jitter_ms <= KNOBS.grace_connection_ms * 2 // 3


def test_clients_pause_before_they_reconnect_to_another_zone() -> None:
    """Otherwise they could be shown an older state there than they were shown here."""
    stage = Stage()
    stage.connects("alice")
    drain = DrainRequested("takeover", spread_ms=1_000, to=["ws://b"], pause_ms=500)
    assert slots(stage.happens(drain)) == {500: 1}


def test_a_welcome_lists_each_url_once_and_many_out_of_order() -> None:
    """Neighbours share a machine, and a client that tried them in turn could waste its grace."""
    stage = Stage()
    workers = [Worker(worker, worker) for worker in stage.replicas]
    stage.passes(1_000)  # Among so many machines, a new gateway awaits the votes on its clock.

    def listed(urls: list[str], version: int) -> list[str]:
        named = {NodeName(f"a/g{index:02}"): url for index, url in enumerate(urls)}
        stage.happens(ClusterChanged(workers, named, version=version))
        connection = stage.connects()
        welcome = only(stage.says(connection, Hello()), connection)
        assert isinstance(welcome, Welcome)
        return welcome.gateways

    assert listed(["wss://a", "wss://b"] * 32, 2) == ["wss://a", "wss://b"]
    many = [f"wss://g{index:02}" for index in range(64)]
    shuffled = listed(many, 3)
    assert sorted(shuffled) == many != shuffled
