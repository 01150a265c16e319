"""The kit's connections, against a server that stands for a gateway behind a NAT."""

import asyncio
import contextlib
import ssl
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import yarl

from presence_actors.backend import AsyncBackend, Backend, transports
from presence_actors.backend.gateways import Call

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
    monkeypatch.setattr(transports, "_IDLE_S", idle_s)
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


def test_no_tls_context_is_used_after_gevent_has_replaced_its_class(monkeypatch):
    def context():
        return transports._connection(yarl.URL("https://localhost"), None, 1)._context

    assert context() is context()
    patched = type("Patched", (ssl.SSLContext,), {})
    monkeypatch.setattr(ssl, "SSLContext", patched)
    monkeypatch.setattr(ssl, "create_default_context", partial(patched, ssl.PROTOCOL_TLS_CLIENT))
    assert isinstance(context(), patched)
