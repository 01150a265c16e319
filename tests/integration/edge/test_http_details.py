"""Requirements of RFC 9110, and names that must be escaped in a URL."""

import asyncio
from urllib.parse import quote

import pytest
import yarl

from presence_actors.core.events import ActRequested
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.signing.tokens import mint
from tests.integration.edge.raw_socket import RawSocket, upgrade
from tests.integration.edge.scripted import KEY, Gateway, Play

pytestmark = pytest.mark.sockets

PAGE = "https://app.example"
NAMES = ["{4F1C}", "}{", "a/b", "50%", "%7Bx%7D", "a?b#c", "Smith, John", "Zoë", "+1 555"]


async def test_any_name_can_be_used_in_a_url(play: Play) -> None:
    """Covers each route that contains a name."""
    async with Gateway() as gateway:
        headers = {"Authorization": "Bearer dev-server:shop"}
        for name in NAMES:
            user = f"{gateway.url}/v1/users/{quote(name, safe='')}"
            for method, path, body in (
                ("DELETE", "/sessions", None),
                ("DELETE", "/intent", None),
                ("PUT", "/intent", {"status": "dnd"}),
                ("DELETE", f"/presence/{quote(name, safe='')}", None),
                ("PUT", f"/presence/{quote(name, safe='')}", {}),
            ):
                url = yarl.URL(user + path, encoded=True)
                async with gateway.http.request(method, url, json=body, headers=headers) as answer:
                    assert answer.status == 200, (name, method, path)
                    assert (await answer.json())["user"] == name
            acts = gateway.machine.told(ActRequested)[-5:]
            assert {act.act.user for act in acts} == {name}
            url = yarl.URL(f"{gateway.url}/v1/topics/{quote(name, safe='')}", encoded=True)
            async with gateway.http.get(url) as answer:
                assert (await answer.json())["topic"] == f"room:{name}"


async def test_a_426_has_the_upgrade_headers(play: Play) -> None:
    """RFC 9110, section 7.8: `Connection` must name the `Upgrade` header."""
    async with Gateway(limits=EdgeLimits(refusal_ms=1)) as gateway:
        for path in ("/ws", "/socket/websocket", "/realtime/v1/websocket"):
            raw = await RawSocket.connect(gateway)
            raw.send(upgrade(gateway, path, Upgrade=None, Connection=None))
            status, headers = await raw.response()
            assert status == 426
            assert (headers["connection"], headers["upgrade"]) == ("Upgrade", "websocket")


async def test_each_401_names_the_scheme_that_it_asks_for(play: Play) -> None:
    """RFC 9110, section 15.5.2. This includes the broadcast route of stock clients."""
    async with Gateway(key=KEY) as gateway:
        for method, path in (
            ("GET", "/v1/stats"),
            ("DELETE", "/v1/users/bob/sessions"),
            ("POST", "/realtime/v1/api/broadcast"),
        ):
            async with gateway.http.request(method, gateway.url + path) as answer:
                assert answer.status == 401
                assert answer.headers["WWW-Authenticate"] == "Bearer"


async def test_the_longest_token_fits_into_a_header(play: Play) -> None:
    """A token may have 8,192 characters, as in a frame."""
    padding = 0
    while len(token := mint("x", key=KEY, issuer="i" * padding)) < 8_190:
        padding += max(1, (8_190 - len(token)) * 3 // 4 - 2)
    assert 8_184 < len(token) <= 8_192

    async with Gateway(key=KEY) as gateway:
        assert (await gateway.get("/v1/stats", Authorization=f"Bearer {token}"))[0] == 200


async def test_tags_may_come_in_several_lines(play: Play) -> None:
    """RFC 9110, section 5.3: repeated header lines form one list."""
    async with Gateway() as gateway:
        _, _, headers = await gateway.get("/v1/topics/lobby")
        request = "GET /v1/topics/lobby HTTP/1.1\r\nHost: localhost\r\n"
        raw = await RawSocket.connect(gateway)
        tags = f'If-None-Match: "x"\r\nIf-None-Match: {headers["Etag"]}\r\n\r\n'
        raw.send((request + tags).encode())
        assert (await raw.response())[0] == 304


@pytest.mark.parametrize(
    "path", ["/socket/websocket", "/realtime/v1/websocket", "/socket/longpoll?vsn=2.0.0"]
)
async def test_a_stock_client_of_a_foreign_page_waits_for_its_refusal(
    play: Play, path: str
) -> None:
    """Stock clients retry at once and forever, so the refusal is delayed."""
    async with Gateway(limits=EdgeLimits(refusal_ms=300)) as gateway:
        raw = await RawSocket.connect(gateway)
        loop = asyncio.get_running_loop()
        began = loop.time()
        raw.send(upgrade(gateway, path, Origin="https://evil.example"))
        assert (await raw.response())[0] == 403
        assert round(loop.time() - began, 3) >= 0.3


async def test_a_page_of_an_allowed_origin_reads_over_http(play: Play) -> None:
    """Covers preflights, errors and streams. The page cannot send commands."""
    page = {"Origin": PAGE}
    asks = {**page, "Access-Control-Request-Headers": "authorization,if-none-match"}

    async with Gateway(key=KEY, allowed_origins=[PAGE]) as gateway:
        token = mint("alice", key=KEY)
        for path in (
            "/v1/topics/lobby",
            "/v1/users?ids=bob",
            "/v1/stats",
            "/v1/events?users=b",
        ):
            async with gateway.http.options(gateway.url + path, headers=asks) as answer:
                assert answer.status == 204
                assert answer.headers["Access-Control-Allow-Origin"] == PAGE
                allowed = answer.headers["Access-Control-Allow-Headers"]
                assert allowed == "authorization,if-none-match"
            for status, more in ((200, {"Authorization": f"Bearer {token}"}), (401, {})):
                async with gateway.http.get(gateway.url + path, headers={**page, **more}) as answer:
                    assert answer.status == status
                    assert answer.headers["Access-Control-Allow-Origin"] == PAGE
                    assert "Origin" in answer.headers.getall("Vary")
        foreign = {"Origin": "https://evil.example", "Authorization": f"Bearer {token}"}
        async with gateway.http.get(gateway.url + "/v1/stats", headers=foreign) as answer:
            assert "Access-Control-Allow-Origin" not in answer.headers
        async with gateway.http.options(
            f"{gateway.url}/v1/users/bob/sessions", headers=asks
        ) as answer:
            assert answer.status == 405
