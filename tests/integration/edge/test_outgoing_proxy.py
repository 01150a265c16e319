"""Clients, commands, webhooks and keys, where a proxy is the only way out."""

import asyncio
import base64
import os
import re
import socket
import ssl
from contextlib import asynccontextmanager, closing, suppress

import aiohttp.connector
import pytest

from presence_actors.backend import AsyncBackend, Backend
from presence_actors.cli.act.gateways import get_topic
from presence_actors.cli.examine.checks import check_socket
from presence_actors.client import connect
from presence_actors.config import Knobs
from presence_actors.edge.auth.key_cache import KeyCache
from presence_actors.errors import PresenceError
from presence_actors.runtime import blocking_transport
from presence_actors.signing.tokens import mint
from tests.integration.edge.scripted import KEY
from tests.integration.nginx import self_signed
from tests.integration.quick_zone import QuickZone
from tests.integration.receiver import WebhookReceiver
from tests.key_pairs import KeyPair, KeyServer, jwks

pytestmark = pytest.mark.sockets

#: Only the proxy knows that this name means loopback.
HOST = "far.invalid"


def far(url, scheme):
    return re.sub(r"\w+://127.0.0.1", f"{scheme}://{HOST}", url)


async def _pipe(reader, writer):
    with closing(writer), suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)


async def _forward(reader, writer, tls):
    """Serve one client of the proxy. The servers have no TLS, so a tunnel's TLS ends here."""
    head = await reader.readuntil(b"\r\n\r\n")
    target = re.match(rf"(CONNECT |\w+ http://){HOST}:(\d+)", head.decode())
    if b"Proxy-Authorization: Basic " + base64.b64encode(b"ann:p@ss") not in head:
        writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
        writer.close()
        return
    from_server, to_server = await asyncio.open_connection("127.0.0.1", int(target[2]))
    if target[1] == "CONNECT ":
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await writer.start_tls(tls)
    else:
        to_server.write(re.sub(rb"http://[^/]+", b"", head, count=1))
    await asyncio.gather(_pipe(reader, to_server), _pipe(from_server, writer))


@pytest.fixture
def proxy(monkeypatch, tmp_path):
    """Return a context that runs the proxy, and names it in the variable of one scheme."""
    certificate, key = self_signed(tmp_path, HOST)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    # aiohttp reads that variable when it is imported.
    monkeypatch.setattr(aiohttp.connector, "_SSL_CONTEXT_VERIFIED", ssl.create_default_context())
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    resolve = socket.getaddrinfo

    def resolve_loopback(host, *args, **options):
        assert host == "127.0.0.1"
        return resolve(host, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_loopback)

    @asynccontextmanager
    async def running(scheme, login="ann:p%40ss"):
        async with (
            asyncio.TaskGroup() as tasks,
            await asyncio.start_server(
                lambda *ends: tasks.create_task(_forward(*ends, tls)), "127.0.0.1", 0
            ) as server,
        ):
            port = server.sockets[0].getsockname()[1]
            monkeypatch.setenv(f"{scheme.upper()}_PROXY", f"http://{login}@127.0.0.1:{port}")
            yield

    return running


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["https", "http"])
async def test_the_client_commands_and_webhooks_use_the_proxy(proxy, scheme):
    async with (
        proxy(scheme),
        WebhookReceiver(KEY) as receiver,
        QuickZone(
            nodes=1,
            knobs=Knobs(webhook_debounce_ms=100),
            token_key=KEY,
            webhook=(far(receiver.url, scheme), KEY),
        ) as cluster,
    ):
        url, token = far(cluster.urls[0], scheme), mint("ann", key=KEY)
        async with connect(url, token) as ann:
            await ann.join("lobby")
            await receiver.until([("ann", "online")])
            blocking_transport._tls.cache_clear()
            assert b'"ann"' in await asyncio.to_thread(get_topic, url, "lobby", token, page=None)
            with Backend(url, key=KEY) as backend:
                assert await asyncio.to_thread(backend.absent, ["ann", "bo"]) == ["bo"]
            assert await AsyncBackend(url, key=KEY).absent(["ann", "bo"]) == ["bo"]
        assert "accepts WebSockets" in (await asyncio.to_thread(check_socket, url)).text


async def test_keys_are_fetched_through_the_proxy(proxy):
    async with proxy("https"), KeyServer(jwks(KeyPair("one"))) as server:
        cache = KeyCache("jwks", far(server.url, "https"))
        assert await cache.load()
        assert cache.matching("one")


async def test_a_refusal_by_the_proxy_is_reported_without_the_password(proxy):
    async with proxy("https", "ann:secret"):
        with pytest.raises(PresenceError, match="Proxy Authentication") as raised:
            await asyncio.to_thread(get_topic, f"wss://{HOST}", "lobby", None, page=None)
        assert "secret" not in str(raised.value)
