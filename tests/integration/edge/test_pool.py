"""The ports that the nodes of a machine share: one for clients, and one for metrics."""

import asyncio
import json
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families

from presence_actors import connect
from presence_actors.actors import one_process
from presence_actors.actors.one_process import OneProcessZone
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.edge.stock.siblings import Siblings
from presence_actors.errors import UsageError
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.test_longpoll import joined
from tests.integration.free_ports import first_of_free_ports
from tests.integration.quick_zone import QUICK

pytestmark = pytest.mark.sockets

ALICE = {"Authorization": "Bearer dev:alice"}
#: With three gateways, so many connections miss one of them once in ten million runs.
MANY = 45


class Machine(OneProcessZone):
    """Three nodes. Each request of `http` is a new connection, as that of a proxy may be."""

    def __init__(self, first: int, token: bytes | None = None) -> None:
        config = ClusterConfig(
            dev=True,
            nodes=3,
            nodes_per_machine=3,
            shards=2,
            port=first + 1,
            metrics_port=first + 5,
            knobs=QUICK,
        )
        settings = Settings(
            config=config,
            link_secret=Secret(b"the secret of a zone in one test"),
            metrics_token=token and Secret(token),
            awaits_clients=False,
        )
        self.errors: list[BaseException] = []
        super().__init__(settings, on_broken=self.errors.append)
        self.port, self.url = first, f"http://127.0.0.1:{first}"
        self.metrics = f"http://127.0.0.1:{first + 4}"

    async def answering(self) -> set[str]:
        """Return the gateways that are behind the port."""
        return {json.loads(await self.get(f"{self.url}/healthz"))["gateway"] for _ in range(MANY)}

    async def get(self, url: str, **headers: str) -> str:
        async with self.http.get(url, headers=headers, raise_for_status=True) as response:
            return await response.text()

    async def scrape(self, **headers: str) -> dict[str, dict[str, float]]:
        """Return the values of each metric by seat or process."""
        text = await self.get(f"{self.metrics}/metrics", **headers)
        samples = [one for family in text_string_to_metric_families(text) for one in family.samples]
        series = Counter((one.name, *sorted(one.labels.items())) for one in samples)
        assert set(series.values()) == {1}
        values: dict[str, dict[str, float]] = {}
        for name, labels, value, *_ in samples:
            values.setdefault(name, {})[labels.get("seat") or labels.get("process", "")] = value
        return values


async def wait_for(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110  # nothing signals it
            await asyncio.sleep(0.02)


@asynccontextmanager
async def machine(token: bytes | None = None) -> AsyncIterator[Machine]:
    connector = aiohttp.TCPConnector(force_close=True)
    async with (
        Machine(first_of_free_ports(8), token) as zone,
        aiohttp.ClientSession(connector=connector) as zone.http,
    ):
        for gateway in zone.gateways:
            gateway._server.follow_readiness()
        yield zone
    assert not zone.errors


async def test_the_port_leads_to_the_gateways_that_are_ready(monkeypatch) -> None:
    async with machine() as zone:
        assert await zone.answering() == {"a/g0", "a/g1", "a/g2"}
        zone.gateways[0].drain(0)
        await zone.gateways[1].stop()
        assert await zone.answering() == {"a/g2"}
        zone.gateways[0].end_drain()
        assert await zone.answering() == {"a/g0", "a/g2"}

        # Nobody tells the server of a lapse, or of its end.
        with monkeypatch.context() as patch:
            patch.setattr(type(zone.gateways[0]._machine), "unready", "lapsed")
            await asyncio.sleep(0.3)
            async with aiohttp.request("GET", f"http://127.0.0.1:{zone.port}/readyz") as answer:
                assert answer.status == 503
        await asyncio.sleep(0.3)
        assert await zone.answering() == {"a/g0", "a/g2"}


async def test_connections_that_wait_when_the_port_closes_get_an_answer_and_no_more() -> None:
    async with machine() as zone:
        waiting = [socket.create_connection(("127.0.0.1", zone.port)) for _ in range(MANY)]
        for gateway in zone.gateways:
            gateway.drain(0)
        for one in waiting:
            reader, writer = await asyncio.open_connection(sock=one)
            writer.write(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            answer = await asyncio.wait_for(reader.read(), 10)
            writer.close()
            assert answer.startswith(b"HTTP/1.1 503")
            assert b"Connection: close" in answer


@pytest.mark.parametrize(("offset", "flag"), [(0, "--port"), (4, "--metrics-port")])
async def test_another_program_on_a_shared_port_is_an_error(
    offset: int, flag: str, monkeypatch
) -> None:
    """A node finds that by itself, as it must on a machine that no command has checked."""
    monkeypatch.setattr(one_process.preconditions, "require_free_ports", lambda _: None)
    first = first_of_free_ports(8)
    message = f"port {first + offset}.* the pool's port below {flag}"
    with (
        socket.create_server(("127.0.0.1", first + offset)),
        pytest.raises(UsageError, match=message),
    ):
        async with Machine(first):
            pass


async def test_clients_that_are_shed_resume_through_the_port() -> None:
    async with machine() as zone, AsyncExitStack() as stack:
        first, url = zone.gateways[0], f"ws://127.0.0.1:{zone.port}"
        for number in range(MANY):
            await stack.enter_async_context(connect(zone.urls[0], f"dev:user{number}"))
        await asyncio.sleep(0.1)
        first.shed(MANY, 1_500, [url])

        def are_spread() -> bool:
            states = [one.seat_state() for one in zone.gateways]
            counts = [one.connections for one in states]
            return all(counts) and sum(counts) == sum(one.sessions for one in states) == MANY

        await wait_for(are_spread)


async def test_a_socket_is_handed_to_the_gateway_that_its_url_names_if_that_is_ready() -> None:
    async with machine() as zone:

        async def welcoming(query: str) -> set[str]:
            names = set()
            for _ in range(MANY // 3):
                async with zone.http.ws_connect(
                    f"{zone.url}/ws?{query}", protocols=[SUBPROTOCOL]
                ) as client:
                    await client.send_json({"type": "hello", "token": "dev:alice"})
                    names.add((await client.receive_json(timeout=10))["gateway"])
            return names

        assert await welcoming("route=7&to=g1") == {"a/g1"}
        assert await welcoming("to=g9") <= {"a/g0", "a/g1", "a/g2"}
        zone.gateways[1].drain(0)
        await zone.gateways[2].kill()
        assert await welcoming("to=g1") == await welcoming("to=g2") == {"a/g0"}
        zone.gateways[1].end_drain()
        assert await welcoming("to=g1") == {"a/g1"}


async def test_a_long_poll_session_is_found_from_any_gateway() -> None:
    async with machine() as zone:
        poller = await joined(zone)
        for ref in map(str, range(10, 10 + MANY // 2)):
            await poller.say(None, ref, "phoenix", "heartbeat", {})
            while (await poller.hear())[1] != ref:
                pass
        (owner,) = [one for one in zone.gateways if one.seat_state().connections]
        await owner.kill()
        assert (await poller.poll())["status"] == 500
        assert await poller.post("[]") == 410


async def test_a_forwarded_poll_that_is_dropped_ends_its_session() -> None:
    async with machine() as zone:
        urls = [url.replace("ws", "http", 1) for url in zone.urls]
        poller = await joined(SimpleNamespace(url=urls[0], http=zone.http))
        poller._url = poller._url.replace(urls[0], urls[1])
        with suppress(TimeoutError):
            while (await asyncio.wait_for(poller.poll(), 0.3))["status"] == 200:
                pass
        await wait_for(lambda: not zone.gateways[0]._driver.connections)


def test_a_route_leads_only_to_a_port_that_this_machine_has_signed() -> None:
    here, sibling, far = (Siblings("127.0.0.1", key) for key in (b"one", b"one", b"two"))
    here.port, sibling.port, far.port = 4000, 4001, 4002
    assert here.port_of(sibling.route) == 4001
    others = [here.route, far.route, sibling.route.replace("4001_", "4003_"), "", "_", "é_é"]
    assert [here.port_of(route) for route in others] == [None] * len(others)


async def test_http_sessions_and_event_streams_need_no_particular_gateway() -> None:
    async with machine() as zone:
        url, bob = f"{zone.url}/v1/events?topics=lobby", {"Authorization": "Bearer dev:bob"}

        async def beat(body: object) -> None:
            async with zone.http.post(
                f"{zone.url}/v1/heartbeat", json=body, headers=ALICE
            ) as answer:
                assert answer.status == 200, await answer.text()

        async def read_until(stream: aiohttp.ClientResponse, text: bytes) -> bytes:
            return await asyncio.wait_for(stream.content.readuntil(text), 10)

        await beat({"session": "phone", "rooms": {"lobby": {}}})
        async with zone.http.get(url, headers=bob) as stream:
            assert b"alice" in await read_until(stream, b"id: ")
            cursor = (await read_until(stream, b"\n")).decode().strip()
            for _ in range(15):
                await beat({"session": "phone", "rooms": {"lobby": {}}})
            await beat({"session": "phone", "rooms": {"lobby": {"last": 1}}})
            assert b"reason" not in await read_until(stream, b'"last"')
        await beat({"session": "phone", "rooms": {"lobby": {"later": 1}}})
        async with zone.http.get(url, headers={**bob, "Last-Event-ID": cursor}) as stream:
            await read_until(stream, b'"later"')


async def test_one_scrape_has_all_nodes_of_the_machine_but_a_dead_one() -> None:
    token = {
        "Authorization": "Bearer a-token-for-metrics",
        "X-Prometheus-Scrape-Timeout-Seconds": "1",
    }
    async with machine(b"a-token-for-metrics") as zone:
        with pytest.raises(aiohttp.ClientResponseError, match="401"):
            await zone.scrape()
        await joined(SimpleNamespace(url=zone.urls[1].replace("ws", "http", 1), http=zone.http))
        for _ in range(5):
            values = await zone.scrape(Authorization="Bearer a-token-for-metrics")
            assert values["presence_connections"] == {"g0": 0, "g1": 1, "g2": 0}
            assert values["presence_sessions"] == {"g0": 0, "g1": 1, "g2": 0}
            assert set(values["presence_batch_wait_seconds_count"]) == {"g0", "g1", "g2"}
            assert set(values["presence_replicas"]) == {"w0", "w1", "w2"}
        own = await zone.get(zone.metrics_urls[0], **token)
        assert {one.name for one in text_string_to_metric_families(own)} <= {
            one.name
            for one in text_string_to_metric_families(
                await zone.get(f"{zone.metrics}/metrics", **token)
            )
        }
        assert json.loads(await zone.get(f"{zone.metrics}/targets", **token)) == [
            {"targets": [zone.metrics[7:]], "labels": {"gateway": "a/127.0.0.1"}}
        ]

        await asyncio.gather(zone.kill_gateway(1), zone.workers[1].close())
        values = await zone.scrape(**token)
        assert set(values["presence_connections"]) == {"g0", "g2"}
        assert values["presence_seat_up"]["g1"] == 0


async def test_a_scrape_leaves_out_other_machines_and_waits_for_no_slow_node(monkeypatch) -> None:
    runtime = one_process.SeatRuntime

    def placed(*, seat, **more):
        return runtime(seat=seat, **more | ({"ray_node": "127.0.0.2"} if seat.index == 2 else {}))

    monkeypatch.setattr(one_process, "SeatRuntime", placed)
    async with machine() as zone:
        await zone.gateways[2]._metrics[1].stop()
        values = await zone.scrape()
        assert set(values["presence_seat_up"]) == {"g0", "g1", "g2", "w0", "w1", "w2"}
        for name in ("presence_seat_up", "presence_clock_offset_seconds"):
            values.pop(name)
        of_here = {"", "g0", "g1", "w0", "w1", "node-0", "node-1"}
        assert {owner for by_owner in values.values() for owner in by_owner} == of_here

        await zone.gateways[1]._metrics[1].stop()
        monkeypatch.setattr(zone.gateways[1].process.inquiries, "receive", lambda *_: None)
        values = await zone.scrape(**{"X-Prometheus-Scrape-Timeout-Seconds": "1"})
        assert set(values["presence_connections"]) == {"g0"}
