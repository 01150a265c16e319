"""The HTTP routes for queries, health checks and the web page."""

import asyncio
import re
import socket
import uuid

import pytest
import yarl
from aiohttp import ClientSession

from presence_actors.core.events import ActRequested, QueryDropped, QueryReceived
from presence_actors.core.grants import Scope
from presence_actors.core.limits import QUERY_TOPICS_MAX
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.server import EdgeServer
from presence_actors.errors import ConfigError, UsageError
from presence_actors.signing.tokens import mint
from tests.integration.edge.raw_socket import RawSocket
from tests.integration.edge.scripted import KEY, Gateway, Play, ScriptedMachine
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets

BEARER = f"Bearer {mint('alice', key=KEY, namespace='shop')}"


def driver(key: bytes | None) -> GatewayDriver:
    """Return a driver that is never started."""
    return GatewayDriver(
        ScriptedMachine(),
        verifier=TokenVerifier(key),
        send_peer=lambda _to, _messages: None,
        on_broken=lambda _error: None,
    )


async def test_a_room_can_be_polled(play: Play) -> None:
    """The `room:` prefix is optional, and any valid name works."""
    async with Gateway() as gateway:
        status, body, headers = await gateway.get("/v1/topics/lobby")
        assert status == 200
        assert body == {
            "topic": "room:lobby",
            "quality": "complete",
            "silent": [],
            "as_of": None,
            "entries": [],
            "unreachable": [],
            "cursor": None,
            "leaves": [],
            "resumed": False,
            "check": None,
            "next": None,
        }
        assert headers["Cache-Control"] == "private, no-cache"
        for path, topic in (("room:lobby", "room:lobby"), ("a%2Fb%20c", "room:a/b c")):
            assert (await gateway.get(f"/v1/topics/{path}"))[1]["topic"] == topic


async def test_users_can_be_polled_many_at_once(play: Play) -> None:
    """Users are returned in request order, without duplicates."""
    async with Gateway() as gateway:
        status, body, _ = await gateway.get("/v1/users?ids=bob,alice,bob&ids=Zo%C3%AB")
        assert status == 200
        assert [user["user"] for user in body["users"]] == ["bob", "alice", "Zoë"]
        assert body["users"][0] == {
            "type": "status",
            "user": "bob",
            "status": "offline",
            "last_seen": 1,
            "certain": True,
        }


async def test_an_escaped_comma_is_part_of_a_name(play: Play) -> None:
    """The list must be split before it is percent-decoded."""
    async with Gateway() as gateway:
        url = yarl.URL(f"{gateway.url}/v1/users?ids=Smith%2C%20John,bob+1&%69ds=", encoded=True)
        async with gateway.http.get(yarl.URL(f"{url}a%26b", encoded=True)) as answer:
            shown = [user["user"] for user in (await answer.json())["users"]]
        assert shown == ["Smith, John", "bob 1", "a&b"]


@pytest.mark.parametrize(
    ("path", "status", "code"),
    [
        pytest.param("/v1/users", 400, "bad_frame", id="no ids"),
        pytest.param("/v1/users?ids=", 400, "bad_frame", id="an empty id"),
        pytest.param("/v1/users?ids=a,,b", 400, "bad_frame", id="an empty id between"),
        pytest.param("/v1/users?ids=" + "x" * 129, 400, "too_long", id="an over-long id"),
        pytest.param("/v1/topics/" + "x" * 129, 400, "too_long", id="an over-long topic"),
        pytest.param("/v1/topics/a%00b", 400, "bad_frame", id="a control character"),
        pytest.param("/v1/topics/room:", 400, "bad_frame", id="no name"),
        pytest.param("/v1/topics/user:alice", 403, "forbidden", id="a user's topic"),
        pytest.param("/v1/topics/a?wiat=1s", 400, "bad_frame", id="an unknown parameter"),
        pytest.param("/v1/users?ids=a&limit=3", 400, "bad_frame", id="pages of users"),
        pytest.param("/v1/topics/a?limit=0000000002500", 400, "bad_frame", id="a long limit"),
        pytest.param("/v1/topics/a?limit=" + "1" * 5_000, 400, "bad_frame", id="an endless limit"),
        pytest.param("/v1/topics/a?limit=1&limit=2", 400, "bad_frame", id="a parameter twice"),
        pytest.param("/v1/topics/a?limit=0", 400, "bad_frame", id="no entries"),
        pytest.param("/v1/topics/a?limit=1001", 400, "bad_frame", id="too many entries"),
        pytest.param(
            "/v1/topics/a?limit=%C2%B2", 400, "bad_frame", id="a limit that is not a number"
        ),
        pytest.param("/v1/topics/a?wait=1s", 400, "bad_frame", id="a wait without a cursor"),
        pytest.param("/v1/topics/a?cursor=x&wait=soon", 400, "bad_frame", id="no duration"),
        pytest.param("/v1/topics/a?cursor=x&wait=56s", 400, "bad_frame", id="too long a wait"),
        pytest.param("/v1/topics/a?cursor=x&page=y", 400, "bad_frame", id="cursor and page"),
        pytest.param("/v1/topics/a?page=2", 400, "bad_frame", id="the number of a page"),
        pytest.param("/v1/topics/a?max_staleness=-1s", 400, "bad_frame", id="a negative age"),
        pytest.param("/v1/users?ids=%ff", 400, "bad_request", id="a user that is not UTF-8"),
        pytest.param("/v1/topics/%c3", 400, "bad_request", id="a room that is not UTF-8"),
        pytest.param("/v1/nothing", 404, "not_found", id="no such address"),
        pytest.param("/static/../server.py", 404, "not_found", id="a way out of the page"),
        pytest.param("/static/%2e%2e%2fserver.py", 404, "not_found", id="the same in disguise"),
    ],
)
async def test_a_bad_request_gets_a_code_and_a_message(
    play: Play, path: str, status: int, code: str
) -> None:
    """The codes are the same as on the WebSocket."""
    async with Gateway() as gateway:
        answered, body, _ = await gateway.get(path)
        assert (answered, body["code"]) == (status, code)
        assert body["message"]
        assert gateway.machine.told(QueryReceived) == []


@pytest.mark.parametrize(
    ("method", "path", "status", "words"),
    [
        pytest.param("GET", "/v1/topics/a/b", 404, "a / in a name is written as %2F", id="a slash"),
        pytest.param("GET", "/v1/user?ids=a", 404, "/v1/openapi.json", id="a typo"),
        pytest.param("POST", "/v1/topics/a", 405, "accepts GET, HEAD, OPTIONS", id="a method"),
    ],
)
async def test_a_wrong_path_or_method_gets_a_hint(
    play: Play, method: str, path: str, status: int, words: str
) -> None:
    """The error has the usual JSON form."""
    async with (
        Gateway() as gateway,
        gateway.http.request(method, f"{gateway.url}{path}") as answer,
    ):
        assert answer.status == status
        assert ("GET" in answer.headers.get("Allow", "")) == (status == 405)
        assert words in (await answer.json())["message"]


async def test_the_number_of_users_per_query_is_limited(play: Play) -> None:
    """Beyond the limit nothing is looked up."""
    async with Gateway() as gateway:
        names = [f"u{index}" for index in range(QUERY_TOPICS_MAX)]
        assert (await gateway.get(f"/v1/users?ids={','.join(names)}"))[0] == 200
        status, body, _ = await gateway.get(f"/v1/users?ids={','.join(names)},more")
        assert (status, body["code"]) == (400, "too_many")


@pytest.mark.parametrize("path", ["/v1/topics/lobby", "/v1/users?ids=bob", "/v1/stats"])
async def test_a_gateway_with_a_key_answers_to_tokens_only(play: Play, path: str) -> None:
    """The query runs in the token's namespace."""
    async with Gateway(key=KEY) as gateway:
        for wrong in ({}, {"Authorization": "Bearer dev:alice"}, {"Authorization": "Basic x"}):
            status, body, headers = await gateway.get(path, **wrong)
            assert (status, body["code"]) == (401, "unauthorized")
            assert headers["WWW-Authenticate"] == "Bearer"
        assert (await gateway.get(path, Authorization=BEARER))[0] == 200
        assert {query.namespace for query in gateway.machine.told(QueryReceived)} <= {"shop"}


@pytest.mark.parametrize(
    "path", ["/v1/topics/lobby", "/v1/users?ids=bob", "/v1/events?topics=lobby", "/v1/stats"]
)
async def test_users_cannot_read_over_http_if_reads_require_a_scope(play: Play, path: str) -> None:
    """Neither can app servers with only other scopes. Nothing reaches the machine."""
    async with Gateway(key=KEY, reads_need_scope=True) as gateway:
        other = f"Bearer {mint('shop', key=KEY, scopes=[Scope.KICK, Scope.PUBLISH])}"
        for wrong in (BEARER, other):
            status, body, _ = await gateway.get(path, Authorization=wrong)
            assert (status, body["code"]) == (403, "forbidden")
            assert "presence:read" in body["message"]
        assert (await gateway.get(path))[0] == 401
        assert gateway.machine.events == []
        reader = f"Bearer {mint('shop', key=KEY, scopes=[Scope.READ])}"
        if "events" not in path:
            assert (await gateway.get(path, Authorization=reader))[0] == 200
        _client, _ = await gateway.greet("alice", token=mint("alice", key=KEY))


async def test_an_open_gateway_checks_a_token_that_is_there(play: Play) -> None:
    """An invalid token is an error even where none is required."""
    async with Gateway() as gateway:
        assert (await gateway.get("/v1/stats", Authorization="Bearer dev:alice"))[0] == 200
        assert (await gateway.get("/v1/stats", Authorization=BEARER))[0] == 401


async def test_a_query_that_times_out_gets_503_with_retry_after(play: Play) -> None:
    """The room must not be reported as empty while its state is unknown."""
    async with Gateway(limits=EdgeLimits(query_ms=30)) as gateway:
        gateway.machine.mute = True
        status, body, headers = await gateway.get("/v1/topics/lobby")
        assert (status, body["code"], headers["Retry-After"]) == (503, "unavailable", "1")
        gateway.machine.mute = False
        assert (await gateway.get("/v1/topics/lobby"))[0] == 200


async def test_polls_that_wait_have_a_limit(play: Play) -> None:
    """Beyond the limit they are refused at once."""
    async with Gateway(limits=EdgeLimits(queries_max=0)) as gateway:
        status, _, headers = await gateway.get("/v1/topics/lobby")
        assert (status, headers["Retry-After"]) == (503, "1")
        assert gateway.machine.told(QueryReceived) == []


async def test_query_parameters_reach_the_machine(play: Play) -> None:
    """Durations are converted to milliseconds."""
    async with Gateway() as gateway:
        await gateway.get("/v1/topics/a?cursor=xyz&wait=1.5s&max_staleness=2m&limit=10")
        await gateway.get("/v1/topics/a?page=0123456789abcdef")
        await gateway.get("/v1/topics/a?cursor=xyz&wait=500ms")
        first, second, short = gateway.machine.told(QueryReceived)
        assert (first.cursor, first.wait_ms, first.limit) == ("xyz", 1_500, 10)
        assert short.wait_ms == 500
        assert first.max_staleness_ms == 120_000
        assert (second.after, second.cursor, second.max_staleness_ms) == (
            "0123456789abcdef",
            None,
            None,
        )


async def test_a_matching_etag_gets_304(play: Play) -> None:
    """The tag depends only on the view, so it is the same at another gateway."""
    async with Gateway() as gateway, Gateway() as other:
        for path in ("/v1/topics/lobby", "/v1/users?ids=bob"):
            _, _, headers = await gateway.get(path)
            tag = headers["Etag"]
            for known in (tag, f'"x", {tag}', tag.removeprefix("W/"), "*"):
                status, body, again = await other.get(path, If_None_Match=known)
                assert (status, body, again["Etag"]) == (304, b"", tag)
            assert (await other.get(path, If_None_Match='W/"x"'))[0] == 200
        _, _, headers = await gateway.get("/v1/topics/lobby")
        known = headers["Etag"]
        assert (await gateway.get("/v1/topics/b", If_None_Match=known))[0] == 200


async def test_a_difference_has_no_tag(play: Play) -> None:
    """A diff depends on the cursor."""
    async with Gateway() as gateway:
        _, _, headers = await gateway.get("/v1/topics/lobby?cursor=xyz")
        assert "Etag" not in headers
        assert headers["Cache-Control"] == "no-store"


async def test_stale_data_gets_503(play: Play) -> None:
    """The error reports the quality, `as_of`, and when to retry."""
    async with Gateway() as gateway:
        gateway.machine.stale = True
        status, body, headers = await gateway.get("/v1/topics/lobby?max_staleness=5s")
        assert (status, body["code"], headers["Retry-After"]) == (503, "stale", "1")
        assert (body["quality"], body["as_of"]) == ("complete", None)
        status, body, _ = await gateway.get("/v1/users?ids=bob&max_staleness=5s")
        assert (status, body["code"]) == (503, "stale")


async def test_a_max_staleness_below_the_minimum_is_refused(play: Play) -> None:
    """Until a silent peer is detected, a response would claim to be fresher than it is."""
    async with QuickZone(nodes=1) as cluster, ClientSession() as http:
        url = cluster.urls[0].replace("ws:", "http:", 1)
        for path in ("/v1/topics/lobby?", "/v1/users?ids=bob&"):
            async with http.get(f"{url}{path}max_staleness=200ms") as answer:
                assert answer.status == 400
                assert "give at least that" in (await answer.json())["message"]
            async with http.get(f"{url}{path}max_staleness=5s") as answer:
                assert answer.status == 200


async def test_long_polls_are_counted_separately(play: Play) -> None:
    """They use no slots of ordinary queries, and have a longer timeout."""
    limits = EdgeLimits(queries_max=1, long_polls_max=1, query_ms=30)
    async with Gateway(limits=limits) as gateway:
        gateway.machine.mute = True
        waits = "/v1/topics/lobby?cursor=x&wait=200ms"
        loop = asyncio.get_running_loop()
        began = loop.time()
        first = asyncio.ensure_future(gateway.get(waits))
        await gateway.machine.until(QueryReceived)
        assert (await gateway.get(waits))[0] == 503
        gateway.machine.mute = False
        assert (await gateway.get("/v1/topics/lobby"))[0] == 200
        assert (await first)[0] == 503
        assert loop.time() - began >= 0.2


async def test_an_abandoned_long_poll_frees_its_slot(play: Play) -> None:
    """The machine drops it too, and stops watching for changes."""
    async with Gateway(limits=EdgeLimits(long_polls_max=3)) as gateway:
        gateway.machine.mute = True
        request = "GET /v1/topics/lobby?cursor=x&wait=55s HTTP/1.1\r\nHost: localhost\r\n\r\n"
        for round_ in (1, 2):
            polls = [await RawSocket.connect(gateway) for _ in range(3)]
            for poll in polls:
                poll.send(request.encode())
            await gateway.machine.until(QueryReceived, 3 * round_)
            for poll in polls:
                poll.vanish()
            await gateway.machine.until(QueryDropped, 3 * round_)
        asked = {query.request for query in gateway.machine.told(QueryReceived)}
        assert {dropped.request for dropped in gateway.machine.told(QueryDropped)} == asked


async def test_a_command_runs_even_if_its_client_disconnects_at_once(play: Play) -> None:
    """A closing page does not wait for the response."""
    async with Gateway() as gateway:
        body = '{"session":"door"}'
        head = f"POST /v1/heartbeat HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
        for number in range(20):
            raw = await RawSocket.connect(gateway)
            raw.send(f"{head}Authorization: Bearer dev:u{number}\r\n\r\n{body}".encode())
            raw.close()
        await gateway.machine.until(ActRequested, 20)


async def test_health_is_not_readiness(play: Play) -> None:
    """A gateway that is not ready yet must not be restarted."""
    async with Gateway(gateway_name="a/g0") as gateway:
        gateway.machine.ready = False
        assert await _status(gateway, "/healthz") == (200, {"status": "ok", "gateway": "a/g0"})
        status, body, headers = await gateway.get("/readyz")
        assert status == 503
        assert body == {
            "ready": False,
            "gateway": "a/g0",
            "reason": "starting",
            "machine": {"ready": False, "why": "scripted"},
        }
        assert headers["Retry-After"] == "1"
        gateway.machine.ready = True
        assert (await gateway.get("/readyz"))[0] == 200


async def test_readiness_omits_the_machine_state_without_a_token(play: Play) -> None:
    """A load balancer has no token. The machine's counters require read access."""
    async with Gateway(key=KEY, gateway_name="a/g0") as gateway:
        ready = {"ready": True, "gateway": "a/g0", "reason": None}
        assert await _status(gateway, "/readyz") == (200, ready)
        assert "machine" not in (await gateway.get("/readyz", Authorization=BEARER))[1]
        gateway.driver.drain("as the test has it")
        drained = {"ready": False, "gateway": "a/g0", "reason": "draining"}
        assert await _status(gateway, "/readyz") == (503, drained)


async def _status(gateway: Gateway, path: str) -> tuple[int, object]:
    status, body, _ = await gateway.get(path)
    return status, body


async def test_the_stats_are_those_of_the_machine_and_the_edge(play: Play) -> None:
    async with Gateway(gateway_name="a/g0") as gateway:
        _client, _ = await gateway.greet()
        _, body, _ = await gateway.get("/v1/stats")
        assert body["gateway"] == "a/g0"
        assert body["machine"] == {"ready": True, "why": "scripted"}
        assert body["edge"]["connections"] == 1
        assert body["edge"]["unauthenticated"] == 0
        assert body["edge"]["counts"]["greeted"] == 1


async def test_the_page_loads_nothing_from_elsewhere(play: Play) -> None:
    """The content security policy forbids it, and no file refers to another origin."""
    async with Gateway() as gateway:
        kinds = {
            "/": "text/html",
            "/static/app.js": "text/javascript",
            "/static/presence.js": "text/javascript",
            "/static/style.css": "text/css",
        }
        for path, kind in kinds.items():
            status, body, headers = await gateway.get(path)
            assert status == 200
            assert headers["Content-Type"] == f"{kind}; charset=utf-8"
            assert "default-src 'none'" in headers["Content-Security-Policy"]
            assert headers["X-Content-Type-Options"] == "nosniff"
            assert not re.search(rb"https?://|@import|url\(", body)
            assert b"style=" not in body
            assert b"onclick" not in body


async def test_no_response_has_a_server_header(play: Play) -> None:
    """This includes errors."""
    async with Gateway() as gateway:
        for path in ("/", "/healthz", "/v1/nothing", "/ws", "/v1/users"):
            _, _, headers = await gateway.get(path)
            assert "Server" not in headers


async def test_a_port_in_use_gives_a_one_line_error_with_a_remedy(play: Play) -> None:
    """The failed server can still be stopped."""
    async with Gateway() as gateway:
        other = EdgeServer(driver(None), host="127.0.0.1", port=gateway.port)
        with pytest.raises(UsageError) as refused:
            await other.start()
        assert str(refused.value) == (
            f"port {gateway.port} is taken on 127.0.0.1; choose another with --port"
        )
        await other.stop()


@pytest.mark.parametrize("host", ["192.0.2.1", "no.such.host.invalid"])
async def test_a_nonlocal_address_gives_a_usage_error(play: Play, host: str) -> None:
    """The error names the address."""
    server = EdgeServer(driver(KEY), host=host, port=0)
    with pytest.raises(UsageError, match=host):
        await server.start()


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "192.0.2.1", "presence.example"])  # noqa: S104
def test_an_open_gateway_listens_on_loopback_only(host: str) -> None:
    """The error names the setting, its value and the constraint."""
    with pytest.raises(ConfigError) as refused:
        EdgeServer(driver(None), host=host, port=0)
    assert (refused.value.knob, refused.value.value) == ("host", host)
    assert "loopback" in refused.value.constraint
    EdgeServer(driver(KEY), host=host, port=0)


async def test_a_server_listens_on_both_kinds_of_loopback(play: Play) -> None:
    """Skipped without IPv6."""
    if not socket.has_ipv6:
        pytest.skip("no IPv6 here")

    server = EdgeServer(driver(None), host="::1", port=0)
    try:
        assert await server.start() > 0
    except UsageError:
        pytest.skip("no IPv6 loopback here")
    finally:
        await server.stop()


async def test_a_thousand_users_with_names_like_uuids_fit_into_a_url(play: Play) -> None:
    """That is the most that one query may name."""
    async with Gateway() as gateway:
        ids = ",".join(str(uuid.UUID(int=number)) for number in range(QUERY_TOPICS_MAX))
        assert (await gateway.get(f"/v1/users?ids={ids}"))[0] == 200
