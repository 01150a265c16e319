"""`presence serve --times quick`, with the clients that follow it and those that cannot."""

import asyncio
import contextlib
import time

import aiohttp
import pytest

from presence_actors.backend import Backend
from tests.integration.node.stock_client import StockClient
from tests.integration.serving import serving

pytestmark = [
    pytest.mark.node,
    pytest.mark.sockets,
    pytest.mark.long,
    pytest.mark.usefixtures("node"),
]


@pytest.mark.parametrize("sockets", ["picows", "aiohttp"])
async def test_silent_devices_are_offline_within_20_s_and_idle_ones_stay(sockets):
    """Stock clients beat only every 25 or 30 s, but answer the pings of the WebSocket."""
    silent, idle = ["native", "http", "phoenix"], ["idle-phoenix", "idle-supabase", "idle-http"]
    async with contextlib.AsyncExitStack() as stack:
        served = stack.enter_context(serving("--times=quick", f"--sockets={sockets}"))
        backend = stack.enter_context(Backend(served.urls))
        http = await stack.enter_async_context(aiohttp.ClientSession(served.http_url))

        async def stock(package, path, user):
            client = StockClient(package, served.url + path, token=f"dev:{user}")
            await (await stack.enter_async_context(client)).connect()
            assert (await client.join("room:lobby", meta={}))["event"] == "ok"
            return client

        async def beat(user, **fields):
            headers = {"Authorization": f"Bearer dev:{user}"}
            body = {"session": "phone", **fields}
            async with http.post("/v1/heartbeat", json=body, headers=headers) as answer:
                assert (await answer.json())["beat_ms"] == 3_000

        phoenix = await stock("phoenix-1-8", "/socket", "phoenix")
        staying = [
            await stock("phoenix-1-8", "/socket", "idle-phoenix"),
            await stock("realtime-2-121", "/realtime/v1", "idle-supabase"),
        ]
        stream = await stack.enter_async_context(http.get("/v1/events?users=http&token=dev:reader"))
        native = await stack.enter_async_context(
            http.ws_connect("/ws", protocols=["presence.v1.json"])
        )
        await native.send_json({"type": "hello", "token": "dev:native"})
        assert (await native.receive_json())["backoff_ms"] == 5_000
        await beat("idle-http", lease="60s")
        await beat("http")
        phoenix.stop_reading()
        stack.callback(phoenix.read_on)

        began, gone_s = time.monotonic(), {}
        await asyncio.sleep(1)
        while (elapsed_s := time.monotonic() - began) < 35:
            for user, one in (await asyncio.to_thread(backend.statuses, silent + idle)).items():
                if one.status == "offline" and one.certain:
                    gone_s.setdefault(user, elapsed_s)
            await asyncio.sleep(0.2)
        print(gone_s)  # noqa: T201  # for the manual
        assert gone_s.keys() == {*silent}
        assert max(gone_s.values()) < 20
        assert [one.of("close") for one in staying] == [[], []]
        assert b'"offline"' in stream.content.read_nowait()
        assert not stream.content.at_eof()
