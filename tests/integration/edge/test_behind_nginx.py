"""Gateways behind nginx, with the exact configuration from `docs/production.md`."""

import asyncio
import re
import ssl
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from presence_actors.backend import AsyncBackend
from presence_actors.cli.commands import app
from presence_actors.client import connect
from presence_actors.core.effects import Deliver
from presence_actors.core.events import ClientConnected
from presence_actors.core.ids import UserId
from presence_actors.core.vocabulary import Hello, StatusFrame, UserStatus
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.signing.tokens import mint, mint_permit
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Client, Gateway
from tests.integration.nginx import below_prefix, run_nginx, self_signed
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets


class Outside:
    """Makes requests through the proxy."""

    def __init__(self, url: str, certificate: Path, http: aiohttp.ClientSession) -> None:
        self.url = url
        self.http = http
        self._trust = ssl.create_default_context(cafile=certificate)

    async def connect(self, *, forwarded_for: str = "192.0.2.7") -> Client:
        """Connect a client from this address, as if through a further proxy."""
        socket = await self.http.ws_connect(
            f"{self.url}/ws",
            protocols=[SUBPROTOCOL],
            ssl=self._trust,
            headers={"X-Forwarded-For": forwarded_for, "Origin": self.url},
        )
        return Client(socket)

    def get(self, path: str) -> aiohttp.client._RequestContextManager:
        """Send a GET with a user's token."""
        headers = {"Authorization": f"Bearer {mint('ann', key=KEY)}"}
        return self.http.get(self.url + path, ssl=self._trust, headers=headers)


@asynccontextmanager
async def proxied(folder: Path, *gateways: Gateway) -> AsyncIterator[Outside]:
    """Run the documented proxy in front of two gateways."""
    tls, urls = self_signed(folder), [f"ws://127.0.0.1:{one.port}" for one in gateways]
    async with run_nginx(folder, urls, tls=tls) as url, aiohttp.ClientSession() as http:
        yield Outside(url, tls[0], http)


@pytest.mark.slow
async def test_clients_find_a_gateway_behind_nginx(tmp_path: Path) -> None:
    """Same-origin clients connect over TLS, and nginx skips a draining gateway.

    Event streams pass through without buffering.
    """
    async with (
        Gateway(key=KEY) as emptied,
        Gateway(key=KEY) as gateway,
        proxied(tmp_path, emptied, gateway) as outside,
    ):
        emptied.driver.drain("as the story has it")
        for _ in range(4):
            client = await outside.connect()
            await client.say(Hello(token=mint("ann", key=KEY)))
            assert (await client.hear())["type"] == "welcome"
            assert await client.is_served()
        async with outside.get("/v1/events?users=bob") as events:
            assert await events.content.readline() == b"retry: 2000\n"
            await events.content.readline()
            told = await gateway.machine.until(ClientConnected, 5)
            bob = StatusFrame(user=UserId("bob"), status=UserStatus.ONLINE)
            gateway.perform(Deliver([told.connection], bob))
            async with asyncio.timeout(STEP_SECONDS):
                assert await events.content.readline() == b"event: status\n"


@pytest.mark.slow
async def test_clients_behind_a_proxy_are_limited_per_address(tmp_path: Path) -> None:
    """Too many silent connections from one address do not lock out other addresses."""
    limits = EdgeLimits(unauthenticated_per_address_max=2)
    async with (
        Gateway(key=KEY, limits=limits) as gateway,
        Gateway(key=KEY, limits=limits) as other,
        proxied(tmp_path, gateway, other) as outside,
    ):
        # Two at each gateway.
        silent = [await outside.connect(forwarded_for="192.0.2.7") for _ in range(4)]
        with pytest.raises(aiohttp.WSServerHandshakeError, match="503"):
            await outside.connect(forwarded_for="1.1.1.1, 192.0.2.7")
        silent.append(await outside.connect(forwarded_for="192.0.2.8"))
        assert not any(client.socket.closed for client in silent)
        for client in silent:
            await client.socket.close()


async def _join_and_ask(url: str, room: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Check that a client joins a room at this URL, and that `who` and `explain` find it."""
    async with connect(url, "dev:ann") as ann:
        await ann.join(room)
        for command in (["who", room], ["explain", "ann"]):
            await asyncio.to_thread(app, [*command, "--url", url], standalone_mode=False)
            assert "online" in capsys.readouterr().out


@pytest.mark.slow
def test_clients_and_commands_work_below_a_prefix(tmp_path, capsys):
    async def story():
        async with QuickZone(replicas=1) as cluster, below_prefix(tmp_path, cluster) as url:
            for ending in ("", "/", "/ws", "?via=a"):
                await _join_and_ask(url + ending, "a//b? 100%", capsys)

    asyncio.run(story())
    assert set(re.findall(r'" (\d+) ', (tmp_path / "access.log").read_text())) == {"101", "200"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "edits",
    [
        {"location / ": "location /live/ ", "http://$presence;": "http://presence/;"},
        {"location / {": "location / { rewrite ^/live$ /ws break;"},
    ],
    ids=["the usual prefix", "another name for the socket"],
)
async def test_a_path_is_a_prefix_or_the_socket_itself(edits, tmp_path, capsys):
    async with (
        QuickZone(replicas=1) as cluster,
        run_nginx(tmp_path, cluster.urls, edits=edits) as url,
    ):
        await _join_and_ask(f"{url}/live", "lobby", capsys)


@pytest.mark.slow
async def test_a_drain_moves_http_sessions_and_event_streams_without_an_event(tmp_path):
    headers = {"Authorization": "Bearer dev:ann", "Accept": "text/event-stream"}
    door = {"session": "door", "rooms": {"lobby": {}}}
    async with (
        QuickZone(replicas=1) as cluster,
        run_nginx(tmp_path, cluster.urls) as url,
        aiohttp.ClientSession(headers=headers, raise_for_status=True) as http,
        asyncio.timeout(STEP_SECONDS),
    ):
        leaving = cluster.urls[0].replace("ws", "http")
        await (await http.post(f"{leaving}/v1/heartbeat", json=door)).read()
        old = await http.get(f"{leaving}/v1/events?topics=lobby")
        await old.content.readuntil(b"event: snap")
        cluster.drivers[0].drain("as the story has it")
        assert re.findall("event: (.*)", await old.text())[-2:] == ["beat", "close"]
        # Once a stream is open, nginx prefers the draining gateway: it has fewer connections.
        streams = [await http.get(f"{url}/v1/events?topics=lobby") for _ in range(2)]
        await (await http.post(f"{url}/v1/heartbeat", json=door)).read()
        async with connect(url, "dev:bob") as bob:
            await bob.join("lobby")
            for stream in streams:
                async with stream:
                    events = await stream.content.readuntil(b'"bob"')
                assert events.count(b'"ann"') == 1
                assert b"leaves" not in events


@pytest.mark.slow
async def test_long_polling_leaves_the_draining_gateway_that_it_sticks_to(tmp_path):
    async with (
        QuickZone(replicas=1) as cluster,
        run_nginx(tmp_path, cluster.urls, edits={"least_conn": "ip_hash"}) as url,
        aiohttp.ClientSession(url) as http,
    ):

        async def poll(method, token, frame=None):
            query = {"vsn": "2.0.0", "token": token}
            response = await http.request(method, "/socket/longpoll", params=query, json=frame)
            return await response.json()

        for driver in cluster.drivers:
            driver.drain("as the story has it")
            begun = await poll("GET", "dev:ann")
            assert begun["status"] == 410
            beat = [None, "1", "phoenix", "heartbeat", {}]
            assert await poll("POST", begun["token"], beat) == {"status": 200}
            assert "phx_reply" in (await poll("GET", begun["token"]))["messages"][0]
            driver.end_drain()


@pytest.mark.slow
async def test_the_longest_urls_and_headers_that_a_gateway_takes_pass_the_proxy(tmp_path):
    users = [f"{n:036}" for n in range(1_000)]
    headers = [("Authorization", f"Bearer {mint('ann', key=KEY)}")]
    headers += 100 * [("Presence-Permit", mint_permit("ann", key=KEY, users=users[:300]))]
    async with (
        QuickZone(replicas=1, token_key=KEY) as cluster,
        run_nginx(tmp_path, cluster.urls) as url,
        aclosing(AsyncBackend(url, key=KEY).changes(users=users[:500])) as events,
        aiohttp.ClientSession(raise_for_status=True) as http,
    ):
        assert (await anext(events)).gateway == url
        answer = await http.get(f"{url}/v1/users?ids={','.join(users)}", headers=headers)
        assert len((await answer.json())["users"]) == len(users)
