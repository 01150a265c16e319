"""The kit's connections, against a server that stands for a gateway behind a NAT."""

import asyncio
import contextlib
import math
import re
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import jwt
import pytest

from presence_actors.backend import AsyncBackend, Backend, async_transport
from presence_actors.backend.gateways import Call
from presence_actors.errors import Unavailable
from presence_actors.runtime import blocking_transport, transports

pytestmark = pytest.mark.sockets

CALLERS = 8


class Nat:
    """Answers requests, except on the connections that it has forgotten."""

    def __init__(self):
        self.known, self.lost = set(), 0
        self.all_connected = asyncio.Event()

    async def serve(self, reader, writer):
        self.known.add(writer)
        if len(self.known) == CALLERS:
            self.all_connected.set()
        await self.all_connected.wait()
        with contextlib.closing(writer), contextlib.suppress(EOFError, OSError):
            while await reader.readuntil(b"\r\n\r\n"):
                if writer in self.known:
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
                else:
                    self.lost += 1


@pytest.mark.parametrize("kind", [Backend, AsyncBackend])
@pytest.mark.parametrize(("idle_s", "lost"), [(60, 1), (0, 0)], ids=["recent", "expired"])
async def test_forgotten_connections_cost_at_most_one_attempt(kind, idle_s, lost, monkeypatch):
    for module in (blocking_transport, async_transport):
        monkeypatch.setattr(module, "IDLE_S", idle_s)
    nat, loop = Nat(), asyncio.get_running_loop()
    async with (
        await asyncio.start_server(nat.serve, "127.0.0.1", 0) as server,
        contextlib.AsyncExitStack() as stack,
    ):
        backend = kind(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        if kind is Backend:
            threads = stack.enter_context(ThreadPoolExecutor(CALLERS))
            kick = partial(loop.run_in_executor, threads, stack.enter_context(backend).kick)
        else:
            kick = (await stack.enter_async_context(backend)).kick
        await asyncio.gather(*(kick("x") for _ in range(CALLERS)))
        nat.known.clear()
        monkeypatch.setattr("presence_actors.backend.calls.Call", partial(Call, silence_s=0.1))
        await kick("x")
    assert nat.lost == lost


class Counter:
    """Answers each request after a moment, or hangs up instead, and counts those under way."""

    def __init__(self, *, hangs_up_at=None, keeps_alive=True):
        self.requests, self.open, self.most = [], 0, 0
        self.hangs_up_at, self.keeps_alive = hangs_up_at, keeps_alive
        self.connections, self.has_closed = 0, asyncio.Event()

    async def serve(self, reader, writer):
        self.connections += 1
        with contextlib.closing(writer), contextlib.suppress(EOFError, OSError):
            while head := await reader.readuntil(b"\r\n\r\n"):
                await reader.readexactly(int([0, *re.findall(rb"Length: (\d+)", head)][-1]))
                self.requests.append(head)
                if len(self.requests) == self.hangs_up_at:
                    return
                self.open += 1
                self.most = max(self.most, self.open)
                await asyncio.sleep(0.02)
                self.open -= 1
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
                if not self.keeps_alive:
                    break
        await writer.wait_closed()
        self.has_closed.set()


@contextlib.asynccontextmanager
async def calling(kind, counter, *, others=(), is_entered=True):
    """Yield a function that starts a call of a backend of this kind, by its name."""
    async with (
        await asyncio.start_server(counter.serve, "127.0.0.1", 0) as server,
        contextlib.AsyncExitStack() as stack,
    ):
        backend = kind([*others, f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"])
        if kind is Backend:
            stack.enter_context(backend)
            threads = stack.enter_context(ThreadPoolExecutor(CALLERS))
            start = partial(asyncio.get_running_loop().run_in_executor, threads)
            yield lambda name, *given, **named: start(
                partial(getattr(backend, name), *given, **named)
            )
        else:
            if is_entered:
                await stack.enter_async_context(backend)
            yield lambda name, *given, **named: getattr(backend, name)(*given, **named)


@pytest.mark.parametrize(
    ("kind", "is_entered"), [(Backend, True), (AsyncBackend, True), (AsyncBackend, False)]
)
async def test_many_calls_at_once_wait_for_their_turn(kind, is_entered, monkeypatch):
    for module in (blocking_transport, async_transport):
        monkeypatch.setattr(module, "CALLS_MAX", 2)
    counter = Counter()
    async with calling(kind, counter, is_entered=is_entered) as call:
        await asyncio.gather(*(call("kick", "x") for _ in range(CALLERS)))
    assert len(counter.requests) == CALLERS
    assert counter.most <= 2


@pytest.mark.parametrize("kind", [Backend, AsyncBackend])
async def test_a_read_and_a_command_do_not_wait_behind_messages(kind, monkeypatch):
    for module in (blocking_transport, async_transport):
        monkeypatch.setattr(module, "CALLS_MAX", 1)
    arrived = asyncio.Queue()

    async def hold(reader, writer):
        arrived.put_nowait(((await reader.readuntil(b"\r\n\r\n")).split()[0], writer))

    async with calling(kind, SimpleNamespace(serve=hold)) as call:
        calls, held = [], []
        for one in (("send", "x", "y"), ("kick", "x"), ("blocked", "x")):
            calls.append(asyncio.ensure_future(call(*one)))
            held.append(await arrived.get())
        for _, writer in held:
            writer.write(b'HTTP/1.0 200 OK\r\n\r\n{"hidden_from": []}')
            writer.close()
        assert await asyncio.gather(*calls) == [None, None, []]
    assert [method for method, _ in held] == [b"POST", b"DELETE", b"GET"]


@pytest.mark.parametrize("kind", [Backend, AsyncBackend])
async def test_the_timeout_of_a_message_ends_its_wait_behind_others(kind, monkeypatch):
    for module in (blocking_transport, async_transport):
        monkeypatch.setattr(module, "CALLS_MAX", 1)
    arrived = asyncio.Queue()

    async def hold(reader, writer):
        arrived.put_nowait((await reader.readuntil(b"}]}"), writer))

    async with calling(kind, SimpleNamespace(serve=hold)) as call:
        for event in ("first", "last"):
            patient = asyncio.ensure_future(call("send", "x", event, timeout_s=math.inf))
            request, writer = await arrived.get()
            with contextlib.closing(writer):
                assert event.encode() in request
                with pytest.raises(Unavailable, match="waited behind others"):
                    await call("send", "x", "hasty", timeout_s=0.01)
                writer.write(b"HTTP/1.0 202 Accepted\r\n\r\n")
            await patient
    assert arrived.empty()


@pytest.mark.parametrize("kind", [Backend, AsyncBackend])
async def test_no_transport_repeats_a_command_behind_the_back_of_the_kit(kind):
    counter = Counter(hangs_up_at=2)
    async with calling(kind, counter) as call:
        await call("kick", "x")
        await call("kick", "x")
        assert b"Presence-Deadline: 0\r" in counter.requests[2]
        counter.hangs_up_at = 4
        with pytest.raises(Unavailable, match="may have been sent"):
            await call("send", "x", "y")
    assert len(counter.requests) == 4


@pytest.mark.parametrize("kind", [Backend, AsyncBackend])
async def test_a_message_passes_a_stopped_gateway_and_a_closed_connection(kind):
    counter = Counter(keeps_alive=False)
    with socket.socket() as stopped:
        stopped.bind(("127.0.0.1", 0))
        others = [f"http://127.0.0.1:{stopped.getsockname()[1]}"]
        async with calling(kind, counter, others=others) as call:
            await call("send", "x", "y")
            await counter.has_closed.wait()
            await asyncio.sleep(0.01)  # For aiohttp to read the end.
            await call("send", "x", "y")
    assert len(counter.requests) == 2


@pytest.mark.parametrize("kind", [Backend, AsyncBackend])
async def test_tenants_share_a_connection_until_the_last_has_gone(kind):
    counter, names = Counter(), ["first", "second", "third"]
    async with await asyncio.start_server(counter.serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        tenants = [kind(url, key="k" * 32, namespace=name) for name in names]
        if kind is Backend:
            for tenant in tenants:
                await asyncio.to_thread(tenant.kick, "x")
            del tenants[:-1]
            await asyncio.to_thread(tenant.kick, "x")
            del tenants, tenant
        else:
            async with tenants[2]:
                async with tenants[0], tenants[1]:
                    for tenant in tenants:
                        await tenant.kick("x")
                await tenant.kick("x")
        assert counter.connections == 1
        await counter.has_closed.wait()
    tokens = [re.search(rb"Bearer (\S+)", head)[1] for head in counter.requests]
    claims = [jwt.decode(token, options={"verify_signature": False}) for token in tokens]
    assert [one["ns"] for one in claims] == [*names, "third"]


async def fetched(serve, scheme="http", path="/"):
    """Return the body that a blocking transport gets from a server."""

    async def get(url):
        request = transports.Request("GET", url, {}, None, 5, is_retry=False)
        async with blocking_transport.BlockingTransport().open(request) as reply:
            return await reply.body()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}{path}"
        return await asyncio.to_thread(lambda: transports.finish(get(url)))


@pytest.mark.parametrize(
    ("scheme", "answer", "kind", "reason"),
    [
        ("https", b"no TLS here\r\n", transports.NotConnected, "SSL"),
        ("http", b"", ConnectionError, r"^no valid HTTP \(RemoteDisconnected\)$"),
        ("http", b"hello\r\n", ConnectionError, r"^no valid HTTP \(BadStatusLine\)$"),
        ("http", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}", ConnectionError, "cut short"),
    ],
)
async def test_only_a_failure_before_the_request_counts_as_not_connected(
    scheme, answer, kind, reason
):
    async def serve(reader, writer):
        with contextlib.closing(writer):
            await reader.read(65_536)
            writer.write(answer)

    with pytest.raises(kind, match=reason) as raised:
        await fetched(serve, scheme)
    assert raised.type is kind


async def test_a_name_of_dots_is_no_step_to_another_route(monkeypatch):
    async def echo(reader, writer):
        with contextlib.closing(writer):
            target = (await reader.readuntil(b"\r\n\r\n")).split()[1]
            writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + target)

    assert await fetched(echo, path="/a/../.b/./..?c") == b"/a/../.b/./..?c"
    monkeypatch.setattr(
        blocking_transport, "proxy_for", lambda url: url
    )  # The server is its own proxy.
    assert (await fetched(echo, path="/a/../.b/./..?c")).endswith(b"/a/%2E./.b/%2E/%2E.?c")


def test_no_tls_context_is_used_after_gevent_has_replaced_its_class(monkeypatch):
    def context():
        return blocking_transport._pool_for("https://localhost").conn_kw["ssl_context"]

    assert context() is context()
    patched = type("Patched", (ssl.SSLContext,), {})
    monkeypatch.setattr(ssl, "SSLContext", patched)
    monkeypatch.setattr(ssl, "create_default_context", partial(patched, ssl.PROTOCOL_TLS_CLIENT))
    assert isinstance(context(), patched)
