"""Tests which clients a gateway sends on to their home, and which it keeps."""

from presence_actors.core.effects import GatewayEffect
from presence_actors.core.events import ClientConnected, ShedRequested
from presence_actors.core.homes import HOMES, Home, HomePlan, Move, Way
from presence_actors.core.ids import ConnectionId, Namespace, NodeName, SessionId, UserId
from presence_actors.core.vocabulary import HOMES_CAP, Goaway, Hello, Identity, Welcome
from tests.unit.core.gateway.clients.test_shedding import moved
from tests.unit.core.gateway.gateway_stage import Stage, only

HERE, THERE = NodeName("a/g0"), NodeName("a/g1")
WAYS = {HERE: Way("wss://proxy", [3]), THERE: Way("wss://proxy", [7])}
VIA = "route=7&to=g1"


def plan(stage: Stage, *places: NodeName, moves: list[Move] | None = None, clients: int = 0):
    everywhere = {Home(home): list(places) for home in range(HOMES)}
    homes = HomePlan(WAYS, everywhere, redirects_max=3, lasts_ms=40_000, moves=moves or [])
    stage.happens(ShedRequested(clients, 2_000, ["ws://any"], homes))


def greets(stage: Stage, namespace: str = "acme", **fields) -> Welcome | Goaway:
    stage.connections += 1
    connection, hello = ConnectionId(stage.connections), Hello(**{"caps": [HOMES_CAP], **fields})
    identity = Identity(Namespace(namespace), UserId(f"user{connection}"))
    effects: list[GatewayEffect] = stage.happens(ClientConnected(connection, identity, hello=hello))
    return only(effects + stage.says(connection, hello), connection)


def test_a_new_client_is_sent_on_before_it_costs_anything() -> None:
    stage = Stage()
    plan(stage, THERE)
    topics = stage.machine.inspect().topics
    for answer in (greets(stage), greets(stage, "default", home="team")):
        assert (type(answer), answer.gateways, answer.via) == (Goaway, ["wss://proxy"], VIA)
    stage.ticks()
    view = stage.machine.inspect()
    assert (view.connections, view.sessions, view.topics) == (0, 0, topics)


def test_those_stay_who_have_no_home_or_a_session_or_were_sent_here() -> None:
    stage = Stage()
    plan(stage, THERE)
    answers = [
        greets(stage, "default"),
        greets(stage, caps=[]),
        greets(stage, session=SessionId("s1"), resume=1),
        greets(stage, via="route=3&to=g0"),
    ]
    assert [(type(one), one.via) for one in answers] == [(Welcome, "")] * 4
    assert [*stage.machine.home_sizes().values()] == [2]


def test_a_client_at_its_home_is_told_the_way_back_unless_any_gateway_will_do() -> None:
    stage = Stage()
    plan(stage, HERE)
    assert greets(stage).via == "route=3&to=g0"
    plan(stage, HERE, THERE)
    assert greets(stage).via == ""


def test_a_rush_of_one_home_stays_spread_and_holds_up_no_other() -> None:
    stage = Stage()
    plan(stage, THERE)
    assert [type(greets(stage)) for _ in range(5)] == [Goaway] * 3 + [Welcome] * 2
    assert isinstance(greets(stage, "other"), Goaway)


def test_nobody_is_sent_on_by_an_old_plan_or_while_a_server_is_silent() -> None:
    stage = Stage()
    plan(stage, THERE)
    stage.passes(40_000)
    assert isinstance(greets(stage), Welcome)
    plan(stage, THERE)
    for replica in stage.replicas.values():
        replica.is_there = False
    stage.passes(10_000)
    assert isinstance(greets(stage), Welcome)


def test_a_way_that_leads_astray_is_tried_ever_more_seldom_for_that_home_alone() -> None:
    stage = Stage()
    plan(stage, THERE)
    greets(stage, via=VIA)
    assert (type(greets(stage)), stage.machine.home_sizes()) == (Welcome, {})
    assert isinstance(greets(stage, "other"), Goaway)
    for expected in (Goaway, Welcome):
        stage.passes(60_000)
        plan(stage, THERE)
        assert isinstance(greets(stage), expected)
        greets(stage, via=VIA)


def test_namespaces_share_no_home_by_name_and_a_client_that_leaves_is_forgotten() -> None:
    stage = Stage()
    for namespace in ("acme", "acme", "other"):
        greets(stage, namespace, home="team")
    assert sorted(stage.machine.home_sizes().values()) == [1, 2]
    for connection in (1, 2, 3):
        stage.loses(ConnectionId(connection))
    assert stage.machine.home_sizes() == {}


def test_an_order_moves_the_homes_that_it_names_and_otherwise_clients_without_one() -> None:
    stage = Stage()
    for _ in range(3):
        greets(stage)
    [home] = stage.machine.home_sizes()
    greets(stage, "other")
    homeless = stage.enters()
    plan(stage, THERE, moves=[Move(home, THERE, 2)], clients=5)
    assert moved(stage.passes(3_000)) == {
        1: ["wss://proxy"],
        2: ["wss://proxy"],
        homeless: ["ws://any"],
    }
