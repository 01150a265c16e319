"""The kit against real gateways, when an answer is lost and under thousands of calls at once."""

import asyncio
import contextlib
import time
from types import SimpleNamespace

import aiohttp
import pytest
import yarl

from presence_actors import Message, connect
from presence_actors.backend import AsyncBackend, Backend
from presence_actors.errors import Unavailable
from tests.integration.backend.test_backend import KEY, call
from tests.integration.quick_zone import QuickZone

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


@contextlib.asynccontextmanager
async def losing_answers(url, meanwhile):
    """Yield the URL of a proxy that hangs up after the gateway's answer and `meanwhile`."""
    gateway = yarl.URL(url)

    async def serve(reader, writer):
        answer, onward = await asyncio.open_connection(gateway.host, gateway.port)

        async def forward():
            while part := await reader.read(4_096):
                onward.write(part)

        forwarding = asyncio.create_task(forward())
        with contextlib.closing(writer), contextlib.closing(onward):
            assert b" 20" in await answer.readline()
            forwarding.cancel()
            await meanwhile()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as proxy:
        yield f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"


@pytest.mark.parametrize(
    ("kind", "ahead_s"), [(AsyncBackend, 60), pytest.param(Backend, 0, marks=pytest.mark.long)]
)
async def test_a_call_whose_answer_is_lost_undoes_nothing_later(kind, ahead_s, monkeypatch):
    clock = SimpleNamespace(time=lambda: time.time() + ahead_s, monotonic=time.monotonic)
    monkeypatch.setattr("presence_actors.backend.gateways.time", clock)
    async with QuickZone(token_key=KEY) as cluster, contextlib.AsyncExitStack() as stack:
        direct = AsyncBackend(cluster.urls[1], key=KEY)

        async def repeated(name, *arguments, meanwhile):
            async with losing_answers(cluster.urls[0], meanwhile) as url:
                backend = kind([url, cluster.urls[1]], key=KEY)
                await call(getattr(backend, name), *arguments)

        def log_in(user):
            return stack.enter_async_context(connect(cluster.urls[1], direct.token(user)))

        ann = await log_in("ann")
        await repeated("set_intent", "ann", "dnd", meanwhile=lambda: ann.set_intent("invisible"))
        assert (await direct.intent("ann")).status == "invisible"

        await repeated("kick", "bob", meanwhile=lambda: log_in("bob"))
        assert await direct.absent(["bob"]) == []

        await (await ann.join("lobby")).listen()
        events = ann.events()
        with pytest.raises(Unavailable, match="may have been sent"):
            await repeated("send", "lobby", "first", meanwhile=lambda: asyncio.sleep(0))
        await AsyncBackend(cluster.urls[0], key=KEY).send("lobby", "last")
        messages = (one.event async for one in events if isinstance(one, Message))
        async with asyncio.timeout(20), contextlib.aclosing(messages):
            assert [await anext(messages), await anext(messages)] == ["first", "last"]


async def test_a_duration_counts_from_the_first_attempt_and_a_bad_time_is_named():
    async with QuickZone(nodes=1) as cluster, aiohttp.ClientSession() as http:
        url = f"{AsyncBackend(cluster.urls).urls[0]}/v1/users/ann/intent"

        async def put(made):
            headers = {"Authorization": "Bearer dev-server:x", "Presence-Made": str(made)}
            async with http.put(url, json={"status": "dnd", "for": "1m"}, headers=headers) as got:
                return await got.json()

        made = round(time.time() * 1_000) - 5_000
        assert (await put(made))["until"] == made + 60_000
        assert "Presence-Made: give whole milliseconds" in (await put("soon"))["message"]
        assert "milliseconds" in (await put(made // 1_000))["message"]


@pytest.mark.long
@pytest.mark.parametrize("is_entered", [True, False])
async def test_five_thousand_calls_at_once_all_succeed(is_entered):
    async with QuickZone(token_key=KEY) as cluster:
        backend, users = AsyncBackend(cluster.urls, key=KEY), [f"u{n}" for n in range(5_000)]
        async with backend if is_entered else contextlib.nullcontext():
            await asyncio.gather(*(backend.set_intent(user, "dnd") for user in users))
            assert (await backend.intent(users[-1])).status == "dnd"
