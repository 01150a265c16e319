"""The limits that all connections and queries of one user share."""

from itertools import chain

import pytest

from presence_actors.config import AbuseLimits, load_limits
from presence_actors.core.effects import Answer, GatewayEffect, LimitReached
from presence_actors.core.events import ClientConnected, GuestConnected, QueryDropped, QueryReceived
from presence_actors.core.gateway.access.quotas import DAY_MS, WatchedUsers
from presence_actors.core.grants import Grants, Scope
from presence_actors.core.ids import ConnectionId, Namespace, RequestId, UserId
from presence_actors.core.limits import REQUESTS_COOLDOWN_MS, REQUESTS_PER_SECOND_MAX
from presence_actors.core.vocabulary import (
    Broadcast,
    CloseCode,
    Err,
    ErrorCode,
    Identity,
    Ok,
    Set,
    Sub,
    Unsub,
)
from tests.unit.core.gateway.access_stage import AccessStage, permit, token
from tests.unit.core.gateway.gateway_stage import Stage, closed, only, told

EVE = Identity(Namespace("default"), UserId("eve"))
SERVER = Identity(Namespace("default"), UserId("eve"), scopes=(Scope.READ,))


def stage_with(**limits: int) -> Stage:
    return Stage(limits=AbuseLimits(**limits))


def next_id(stage: Stage) -> ConnectionId:
    stage.connections += 1
    return ConnectionId(stage.connections)


def connect(stage: Stage, identity: Identity = EVE) -> Err | None:
    """Connect, and return the refusal if there is one."""
    connection = next_id(stage)
    effects = stage.happens(ClientConnected(connection, identity))
    assert [one.code for one in closed(effects)] == ([CloseCode.TOO_MANY] if effects else [])
    return only(effects, connection) if effects else None


def read(stage: Stage, *users: str, identity: Identity = EVE) -> Err | None:
    """Query users, and return the refusal if there is one."""
    query = QueryReceived(RequestId(0), "default", [], [*map(UserId, users)], identity=identity)
    effects = stage.happens(query)
    if not effects:
        effects = stage.ticks()
    (answer,) = [one for one in effects if isinstance(one, Answer)]
    return answer.refusal


def reports(effects: list[GatewayEffect]) -> list[LimitReached]:
    return [one for one in effects if isinstance(one, LimitReached)]


def test_s_rate_a_user_has_a_number_of_connections_and_others_are_unaffected() -> None:
    stage = stage_with(user_connections=2)
    first, _second = stage.enters("eve"), stage.connects("eve")
    for _ in range(3):
        err = connect(stage)
        assert (err.code, "user_connections" in err.message) == (ErrorCode.RATE_LIMITED, True)
    assert reports(stage.ticks()) == [LimitReached("user_connections", "default/eve", 3)]
    assert reports(stage.ticks()) == []
    for other in (SERVER, Identity(Namespace("shop"), EVE.user)):
        assert connect(stage, other) is None
    stage.loses(first)
    assert connect(stage) is None
    for connection in range(stage.connections):
        stage.loses(ConnectionId(connection + 1))
    assert len(stage.machine._gateway.quotas) == 0


def test_s_rate_a_waiting_query_counts_as_a_connection() -> None:
    stage = stage_with(user_connections=1)
    stage.replica.loads = False
    stage.happens(QueryReceived(RequestId(7), "default", ["room:a"], [], identity=EVE))
    assert "user_connections" in read(stage, "bob").message
    assert connect(stage) is not None
    stage.happens(QueryDropped(RequestId(7)))
    assert connect(stage) is None


def test_s_rate_a_user_that_keeps_reconnecting_must_wait() -> None:
    stage = stage_with(user_connects=60)
    for _ in range(60):
        stage.loses(stage.connects("eve"))
    assert connect(stage).retry_after_ms == 1_000
    stage.passes(1_000)
    assert connect(stage) is None


@pytest.mark.parametrize(
    ("addresses", "refused"),
    [([None, None], 1), (["192.0.2.1", "192.0.2.1"], 1), (["192.0.2.1", "192.0.2.2", "", ""], 0)],
)
def test_s_rate_a_shared_token_counts_at_each_address(addresses: list, refused: int) -> None:
    stage, effects = stage_with(user_connections=1), []
    for address in addresses:
        guest = GuestConnected(next_id(stage), EVE, "family", "web", "room:lobby", {}, address)
        effects += stage.happens(guest)
    assert len(closed(effects)) == refused
    assert reports(stage.ticks()) == [LimitReached("user_connections", "default/eve", 1)][:refused]


def test_s_rate_the_connections_of_a_user_share_its_requests() -> None:
    """After a refusal all requests wait, so that none overtakes the retry."""
    stage = stage_with(user_requests=600)
    tabs = [stage.enters("eve", session=name) for name in ("s1", "s2")]
    bob, request = stage.enters("bob"), Set(status="away", id=1)
    for tab in tabs * 300:
        assert only(stage.says(tab, request), tab) == Ok(id=1)
    err = stage.refuses(tabs[0], request)
    assert (err.code, err.id, err.retry_after_ms) == ("rate_limited", 1, REQUESTS_COOLDOWN_MS)
    assert only(stage.says(bob, request), bob) == Ok(id=1)
    assert only(stage.says(tabs[0], Unsub(users=["bob"], id=2)), tabs[0]) == Ok(id=2)
    stage.passes(REQUESTS_COOLDOWN_MS - 1)
    assert stage.refuses(tabs[1], request).retry_after_ms == 1
    stage.passes(1)
    assert only(stage.says(tabs[1], request), tabs[1]) == Ok(id=1)


def test_s_rate_the_limit_of_one_connection_is_reported_too() -> None:
    stage = Stage(limits=load_limits(["all=off"]))
    eve = stage.enters("eve")
    for _ in range(REQUESTS_PER_SECOND_MAX + 2):
        stage.says(eve, Set(status="away"))
    assert reports(stage.ticks()) == [LimitReached("connection_requests", "default/eve", 2)]


def test_s_rate_a_large_broadcast_counts_several_times() -> None:
    stage = stage_with(user_broadcasts=4)
    one, other = (stage.enters("eve", session=name) for name in ("s1", "s2"))
    small, large = (
        Broadcast(topic="room:a", event="e", payload=b"1" * size, id=1) for size in (1, 25_000)
    )
    assert only(stage.says(one, large), one) == Ok(id=1)
    assert only(stage.says(other, small), other) == Ok(id=1)
    assert "user_broadcasts" in stage.refuses(other, small).message


def test_s_rate_reads_are_limited_except_for_app_servers() -> None:
    stage = stage_with(user_reads=2)
    anonymous = Identity(Namespace("default"), UserId(""))
    assert [read(stage, "bob") is None for _ in range(3)] == [True, True, False]
    assert not any(read(stage, "bob", identity=one) for one in (SERVER, anonymous) * 3)


def test_s_rate_each_room_of_a_query_counts_as_a_read() -> None:
    stage, eve = stage_with(user_reads=4), Identity(Namespace("default"), UserId("eve"))
    rooms = ["room:a", "room:b", "room:c"]
    effects = [stage.happens(QueryReceived(n, "default", rooms, [], identity=eve)) for n in (1, 2)]
    refused = [one.request for one in chain(*effects) if isinstance(one, Answer) and one.refusal]
    assert refused == [2]


def test_s_scrape_subscriptions_queries_and_streams_share_one_count() -> None:
    stage = stage_with(user_watched=3)
    eve = stage.enters("eve")
    stage.says(eve, Sub(topics=["room:a", "room:b"], users=["a", "b"]))
    stage.says(eve, Unsub(users=["a", "b"]))
    assert read(stage, "b", "c") is None

    err = stage.refuses(eve, Sub(users=["a", "d"], id=4))
    assert (err.code, err.id) == (ErrorCode.TOO_MANY, 4)
    assert DAY_MS - 1_000 < err.retry_after_ms < DAY_MS
    assert read(stage, "d").code is ErrorCode.RATE_LIMITED
    stream = next_id(stage)
    stage.happens(ClientConnected(stream, EVE, watches_only=True))
    assert [one.code for one in closed(stage.says(stream, Sub(users=["d"])))] == [4529]
    assert reports(stage.ticks()) == [LimitReached("user_watched", "default/eve", 3)]
    assert "default/user:d" not in stage.replica.topics

    stage.loses(eve)
    again = stage.enters("eve", resume=1)
    assert Ok(id=5) in told(stage.says(again, Sub(users=["a", "b", "c"], id=5)), again)
    assert read(stage, *"defgh", identity=SERVER) is None


def test_users_in_a_permit_do_not_count_and_can_be_watched_beyond_the_limit() -> None:
    stage = AccessStage(limits=AbuseLimits(user_watched=1))
    eve, page = stage.opens(token("eve")), permit("eve", users=["a", "b"])
    stage.shows(eve, page)
    assert Ok(id=2) in told(stage.says(eve, Sub(users=["a", "b", "c"], id=2)), eve)
    assert stage.refuses(eve, Sub(users=["d"], id=3)).code is ErrorCode.TOO_MANY
    stage.shows(eve, permit("eve", users=["d"]))
    assert Ok(id=4) in told(stage.says(eve, Sub(users=["d"], id=4)), eve)
    assert stage.queries(token("eve"), [], ["a", "b"], permits=(page,)).refusal is None
    assert stage.queries(token("eve"), [], ["a"]).refusal.code is ErrorCode.RATE_LIMITED


def test_by_default_a_user_can_page_through_a_directory_of_100_000() -> None:
    watched = WatchedUsers(AbuseLimits().user_watched)
    pages = ([f"u{n}" for n in range(at, at + 20_000)] for at in range(0, 100_000, 20_000))
    assert [watched.wait_ms("eve", page, 0) for page in pages] == [0] * 5


def test_s_scrape_a_forbidden_watch_does_not_count() -> None:
    stage = stage_with(user_watched=1)
    closed_token = Identity(EVE.namespace, EVE.user, grants=Grants())
    assert read(stage, "a", identity=closed_token).code is ErrorCode.FORBIDDEN
    assert read(stage, "b") is None
