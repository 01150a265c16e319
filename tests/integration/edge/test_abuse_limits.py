"""The limits per user and per address, as clients of a real gateway meet them.

Loopback is a trusted proxy, so a test chooses its address with `X-Forwarded-For`.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable

import aiohttp
import pytest

from presence_actors.client import connect
from presence_actors.config import AbuseLimits
from presence_actors.core.gateway.machine import GatewayMachine
from presence_actors.core.vocabulary import Hello, Ping
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.errors import PresenceError
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Client
from tests.integration.quick_zone import QuickZone
from tests.unit.wire.test_urgency import SAY

pytestmark = [pytest.mark.sockets, pytest.mark.usefixtures("no_refill")]

OFFICE, HOME = "192.0.2.7", "198.51.100.1"
SERVER = mint("shop", key=KEY, scopes=["presence:read"])


class Visitor:
    """Sends requests to one gateway from any address."""

    def __init__(self, cluster: QuickZone, http: aiohttp.ClientSession) -> None:
        self.cluster = cluster
        self.sockets: list[aiohttp.ClientWebSocketResponse] = []
        self._http = http

    async def get(self, path: str, token: str, address: str = "", **more: str) -> tuple:
        """Return the status, the body and `Retry-After`."""
        headers = {"Authorization": f"Bearer {token}", "X-Forwarded-For": address, **more}
        async with self._http.get(path, headers=headers) as response:
            return response.status, await response.text(), response.headers.get("Retry-After")

    async def socket(self, address: str, path: str = "/ws") -> Client:
        headers = {"X-Forwarded-For": address}
        socket = await self._http.ws_connect(path, protocols=[SUBPROTOCOL], headers=headers)
        self.sockets.append(socket)
        return Client(socket)

    async def greet(self, user: str, address: str) -> Client:
        client = await self.socket(address)
        await client.say(Hello(token=mint(user, key=KEY)))
        assert (await client.hear())["type"] == "welcome"
        return client

    async def refusals(self, expected: dict[str, int]) -> None:
        """Wait until the statistics have these counts. The machine reports on its next tick."""
        async with asyncio.timeout(STEP_SECONDS):
            while True:
                _, stats, _ = await self.get("/v1/stats", SERVER)
                if json.loads(stats)["edge"]["limits"] == expected:
                    return


def play(story: Callable[[Visitor], Awaitable[None]], **limits: int) -> None:
    async def run() -> None:
        async with (
            QuickZone(
                nodes=1,
                token_key=KEY,
                abuse=AbuseLimits(**limits),
                limits=EdgeLimits(refusal_ms=1, unauthenticated_per_address_max=3),
            ) as cluster,
            aiohttp.ClientSession(cluster.urls[0].replace("ws", "http", 1)) as http,
        ):
            visitor = Visitor(cluster, http)
            await story(visitor)
            await asyncio.gather(*(socket.close() for socket in visitor.sockets))

    asyncio.run(run())


def test_s_scrape_a_scraper_is_stopped_on_every_path_and_logged_without_its_name(
    caplog: pytest.LogCaptureFixture,
) -> None:
    token = mint("scraper", key=KEY)

    async def story(visitor: Visitor) -> None:
        async with connect(visitor.cluster.urls, token) as client:
            await client.watch(["a", "b"])
            with pytest.raises(PresenceError, match="2 different users a day"):
                await client.watch(["c"])
            await client.join("lobby")
        status, body, retry_s = await visitor.get("/v1/users?ids=c", token)
        assert (status, "user_watched" in body, int(retry_s) > 86_000) == (429, True, True)
        assert "user_watched" in (await visitor.get("/v1/events?users=c", token))[1]
        assert (await visitor.get("/v1/users?ids=a,b", token))[0] == 200
        await visitor.refusals({"user_watched": 3})

    play(story, user_watched=2)
    (line,) = (one for one in caplog.messages if not one.startswith("ClientRefused"))
    assert line.startswith("LimitReached limit=user_watched user=")
    assert "scraper" not in line


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["address_connections", "address_connects"])
def test_s_rate_an_address_is_refused_on_every_path(limit: str) -> None:
    token = mint("eve", key=KEY)

    async def story(visitor: Visitor) -> None:
        clients = [await visitor.greet(user, f"2001:db8::{user}") for user in "ab"]
        for path in ("/ws", f"/socket/websocket?vsn=2.0.0&token={token}"):
            with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
                await visitor.socket("2001:db8::c", path)
            assert (refused.value.status, "Retry-After" in refused.value.headers) == (429, True)
        assert (await visitor.get("/v1/events?users=a", token, "2001:db8::c"))[0] == 429
        stream = visitor.get("/v1/events?users=a", token, "2001:db8::c", Accept="text/event-stream")
        assert limit in (await stream)[1]
        poll = visitor.get(f"/socket/longpoll?vsn=2.0.0&token={token}", token, "2001:db8::c")
        assert json.loads((await poll)[1])["status"] == 500
        await visitor.refusals({limit: 5})
        others = ("2001:db8:0:1::c", *["10.0.0.1", ""] * 3)
        clients += [await visitor.greet("c", address) for address in others]
        assert await clients[0].is_served()

    play(story, **{limit: 2})


def test_s_rate_a_closed_socket_frees_the_place_of_its_user_and_its_address() -> None:
    async def story(visitor: Visitor) -> None:
        first = await visitor.greet("eve", OFFICE)
        second = await visitor.socket(HOME)
        await second.say(Hello(token=mint("eve", key=KEY)))
        assert (await second.hear())["retry_after_ms"] > 0
        assert (await second.end())[0] == 4529
        await first.socket.close()
        async with asyncio.timeout(STEP_SECONDS):
            while visitor.cluster.machines[0].inspect().connections:  # noqa: ASYNC110  # no event
                await asyncio.sleep(0.01)
        await visitor.greet("eve", OFFICE)

    play(story, user_connections=1, address_connections=1)


def test_s_rate_the_requests_of_an_address_are_limited_except_for_app_servers() -> None:
    async def story(visitor: Visitor) -> None:
        tokens = [("forged", OFFICE)] * 3 + [(mint("eve", key=KEY), OFFICE), (SERVER, OFFICE)]
        tokens.append((mint("eve", key=KEY), HOME))
        statuses = [(await visitor.get("/v1/users?ids=a", *one))[0] for one in tokens]
        assert statuses == [401, 401, 429, 429, 200, 200]
        await visitor.refusals({"address_requests": 2})

    play(story, address_requests=2)


def test_s_rate_a_flood_of_frames_closes_the_socket_and_heartbeats_are_free() -> None:
    async def story(visitor: Visitor) -> None:
        flooder, other = await visitor.greet("eve", OFFICE), await visitor.greet("bob", HOME)
        for _ in range(20):
            await flooder.say(Ping(quiet=True))
        assert [await flooder.is_served() for _ in range(3)] == [True, True, False]
        assert (await flooder.end())[0] == 4529
        assert await other.is_served()
        await visitor.refusals({"address_frames": 1})

    play(story, address_frames=3)


def test_s_rate_messages_that_a_flood_drops_count_against_their_address(monkeypatch) -> None:
    async def story(visitor: Visitor) -> None:
        flooder = await visitor.greet("eve", OFFICE)
        monkeypatch.setattr(GatewayMachine, "is_flooded", True)
        for _ in range(3):
            await flooder.socket.send_json(SAY)
        assert (await flooder.end())[0] == 4529
        await visitor.refusals({"address_frames": 1})

    play(story, address_frames=3)


def test_s_preauth_a_refused_address_is_counted_once() -> None:
    async def story(visitor: Visitor) -> None:
        silent = [await visitor.socket(OFFICE) for _ in range(3)]
        with pytest.raises(aiohttp.WSServerHandshakeError, match="503"):
            await visitor.socket(OFFICE)
        await visitor.refusals({"address_unauthenticated": 1})
        assert not any(client.socket.closed for client in silent)

    play(story)


@pytest.mark.slow
def test_s_rate_the_visitors_of_an_app_share_its_supabase_key() -> None:
    path = f"/realtime/v1/websocket?vsn=2.0.0&apikey={mint('app', key=KEY)}"

    async def story(visitor: Visitor) -> None:
        clients = []

        async def joins(address: str, **payload: str) -> bool:
            clients.append(client := await visitor.socket(address, path))
            await client.say(json.dumps(["1", "1", "realtime:lobby", "phx_join", payload]))
            return (await client.socket.receive(STEP_SECONDS)).type is aiohttp.WSMsgType.TEXT

        assert [await joins(one) for one in ("", "", OFFICE, HOME, HOME)] == [*[True] * 4, False]
        eve = mint("eve", key=KEY)
        assert [await joins(one, access_token=eve) for one in (OFFICE, HOME)] == [True, False]

    play(story, user_connections=1)
