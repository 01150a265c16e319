"""Gateways behind nginx, with the exact configuration from `docs/operating.md`."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from presence_actors.core.effects import Deliver
from presence_actors.core.events import ClientConnected
from presence_actors.core.ids import UserId
from presence_actors.core.vocabulary import Hello, StatusFrame, UserStatus
from presence_actors.edge.auth.tokens import mint
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Client, Gateway
from tests.integration.free_ports import first_of_free_ports

pytestmark = pytest.mark.sockets

DOCUMENT = Path(__file__).parents[3] / "docs" / "operating.md"
#: The rest of the nginx configuration, with writable paths.
AROUND = """
daemon off;
master_process off;
pid {folder}/nginx.pid;
error_log {folder}/error.log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
{documented}
}}
"""


@pytest.fixture(scope="module")
def nginx() -> str:
    """Return the path of nginx. If it is missing, fail in CI and skip elsewhere."""
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        trouble = "needs nginx (nginx-light of Debian)"
        if os.environ.get("CI") == "true":
            pytest.fail(trouble)
        pytest.skip(trouble)
    return program


class Outside:
    """Makes requests through the proxy."""

    def __init__(self, port: int, certificate: Path, http: aiohttp.ClientSession) -> None:
        self.url = f"https://localhost:{port}"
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


def _signed_by_itself(folder: Path) -> tuple[Path, Path]:
    """Create a self-signed certificate for localhost, and its key."""
    certificate, key = folder / "presence.pem", folder / "presence.key"
    words = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1"
    names = "-subj /CN=localhost -addext subjectAltName=DNS:localhost"
    command = [*words.split(), *names.split(), "-keyout", str(key), "-out", str(certificate)]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key


@asynccontextmanager
async def proxied(nginx: str, folder: Path, *gateways: Gateway) -> AsyncIterator[Outside]:
    """Run the documented proxy in front of two gateways."""
    certificate, key = _signed_by_itself(folder)
    port = first_of_free_ports(1)
    (documented,) = re.findall(r"```nginx\n(.*?)```", DOCUMENT.read_text(), re.DOTALL)
    for old, new in {
        "listen 443 ssl": f"listen 127.0.0.1:{port} ssl",
        "presence.example;": "localhost;",
        "/etc/ssl/presence.example.pem": str(certificate),
        "/etc/ssl/presence.example.key": str(key),
        **{f"10.0.0.11:400{n}": f"127.0.0.1:{one.port}" for n, one in enumerate(gateways)},
    }.items():
        assert old in documented
        documented = documented.replace(old, new)
    (folder / "nginx.conf").write_text(AROUND.format(folder=folder, documented=documented))
    process = await asyncio.create_subprocess_exec(
        nginx, "-p", str(folder), "-c", str(folder / "nginx.conf"), "-e", str(folder / "error.log")
    )
    try:
        async with aiohttp.ClientSession() as http:
            outside = Outside(port, certificate, http)
            await _until_it_answers(outside)
            yield outside
    finally:
        process.terminate()
        await process.wait()


async def _until_it_answers(outside: Outside) -> None:
    async with asyncio.timeout(STEP_SECONDS):
        while True:
            try:
                async with outside.get("/healthz"):
                    return
            except aiohttp.ClientConnectorError:
                await asyncio.sleep(0.02)


def test_clients_find_a_gateway_behind_nginx(nginx: str, tmp_path: Path) -> None:
    """Same-origin clients connect over TLS, and nginx skips a draining gateway.

    Event streams pass through without buffering.
    """

    async def story() -> None:
        async with (
            Gateway(key=KEY) as emptied,
            Gateway(key=KEY) as gateway,
            proxied(nginx, tmp_path, emptied, gateway) as outside,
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

    asyncio.run(story())


def test_clients_behind_a_proxy_are_limited_per_address(nginx: str, tmp_path: Path) -> None:
    """Too many silent connections from one address do not lock out other addresses."""

    async def story() -> None:
        limits = EdgeLimits(unauthenticated_per_address_max=2)
        async with (
            Gateway(key=KEY, limits=limits) as gateway,
            Gateway(key=KEY, limits=limits) as other,
            proxied(nginx, tmp_path, gateway, other) as outside,
        ):
            # Two at each gateway.
            silent = [await outside.connect(forwarded_for="192.0.2.7") for _ in range(4)]
            with pytest.raises(aiohttp.WSServerHandshakeError, match="503"):
                await outside.connect(forwarded_for="1.1.1.1, 192.0.2.7")
            await outside.connect(forwarded_for="192.0.2.8")
            assert not any(client.socket.closed for client in silent)

    asyncio.run(story())
