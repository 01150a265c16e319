"""The metrics port of a gateway: its address, its token and its two paths."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Iterator

import aiohttp
import pytest

from presence_actors.actors.directory import Directory, GatewayEntry
from presence_actors.actors.health.metrics import Reading
from presence_actors.actors.health.metrics_server import Address, MetricsServer
from presence_actors.errors import UsageError

pytestmark = pytest.mark.sockets

LOOPBACK = "127.0.0.1"
DIRECTORY = Directory(
    gateways=(
        GatewayEntry("a/g0", "a/g0/01", "ws://10.0.0.1:4000", "http://10.0.0.1:9480/metrics"),
        GatewayEntry("a/g1", "a/g1/01", "ws://10.0.0.2:4001"),
    )
)


@contextlib.asynccontextmanager
async def serving(
    port: int = 0, *, gives_way: bool = False, token: bytes | None = None
) -> AsyncIterator[str]:
    """Yield the URL of a server that reports how long it may wait, as the number of users."""

    async def read(wait_s: float) -> list[Reading]:
        return [Reading("users", {"zone": "a"}, wait_s)]

    address = Address(LOOPBACK, port, LOOPBACK, gives_way)
    server = MetricsServer(address, token=token, read=read, directory=lambda: DIRECTORY)
    try:
        yield await server.start()
    finally:
        await server.stop()


def get(path: str, headers: dict[str, str] | None = None, **options: object) -> tuple[int, str]:
    """Return the status and the body of one request to a new server."""

    async def request() -> tuple[int, str]:
        async with (
            serving(**options) as url,
            aiohttp.request("GET", url.replace("/metrics", path), headers=headers) as response,
        ):
            return response.status, await response.text()

    return asyncio.run(request())


@pytest.fixture
def used_port() -> Iterator[int]:
    with socket.create_server((LOOPBACK, 0)) as listener:
        yield listener.getsockname()[1]


def test_the_default_port_gives_way_to_a_free_one(used_port: int) -> None:
    assert get("/metrics", port=used_port, gives_way=True)[0] == 200


def test_a_chosen_port_that_is_in_use_is_an_error(used_port: int) -> None:
    with pytest.raises(UsageError, match=f"port {used_port} .* is in use.*--metrics-port"):
        get("/metrics", port=used_port)


@pytest.mark.parametrize("path", ["/metrics", "/targets"])
@pytest.mark.parametrize(
    ("sent", "status"), [(None, 401), ("Bearer wrong", 401), ("Bearer é", 401), ("Bearer abc", 200)]
)
def test_with_a_token_each_path_needs_it(path: str, sent: str | None, status: int) -> None:
    headers = {} if sent is None else {"Authorization": sent}
    assert get(path, headers, token=b"abc")[0] == status


def test_without_a_token_a_foreign_host_name_is_refused() -> None:
    assert get("/metrics", {"Host": "rebound.example"})[0] == 403


def test_targets_are_the_gateways_that_serve_metrics() -> None:
    assert get("/targets") == (200, '[{"targets":["10.0.0.1:9480"],"labels":{"gateway":"a/g0"}}]')


def test_another_path_names_the_right_ones() -> None:
    status, body = get("/")
    assert (status, "/metrics and /targets" in body) == (404, True)


@pytest.mark.parametrize(
    ("timeout", "wait_s"), [("10", 1.0), ("1", 0.5), ("", 1.0), ("nan", 1.0), ("-1", 1.0)]
)
def test_a_scrape_waits_for_at_most_half_of_its_timeout(timeout: str, wait_s: float) -> None:
    _, body = get("/metrics", {"X-Prometheus-Scrape-Timeout-Seconds": timeout})
    assert f'presence_users{{zone="a"}} {wait_s}\n' in body
