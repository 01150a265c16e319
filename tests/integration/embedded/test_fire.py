"""`Server.fire`, and the kit's triggers against the real service."""

import asyncio
import time

import pytest

from presence_actors import PresenceError, UsageError
from presence_actors.backend import RequestRefused
from presence_actors.embedded import Server
from tests.integration.receiver import WebhookReceiver

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

KEY = b"w" * 32


@pytest.mark.parametrize(
    "names", [{"user": "eve", "room": "t/1"}, {"user": "eve"}, {"room": "room:user:1"}]
)
async def test_a_trigger_stays_armed_until_the_app_accepts_its_signed_webhook(names):
    async with (
        WebhookReceiver(KEY, statuses=[500]) as app,
        Server(nodes=2, webhook=app.url, webhook_key=KEY) as server,
    ):
        presence = server.backend.as_async()
        await presence.when_gone("seat", after_s=3_600, **names)
        with pytest.raises(PresenceError, match=r"status 500.*stays armed"):
            await asyncio.to_thread(server.fire, "seat")
        assert [one.after_ms async for one in presence.triggers(**names)] == [3_600_000]

        await asyncio.to_thread(server.fire, "seat", reason="timeout")
        _, (_, status, data) = app.requests
        assert data.pop("left_at") == pytest.approx(time.time() * 1_000, abs=10_000)
        wanted = {"id": "seat", "namespace": "default", "user": None, "room": None, **names}
        assert (status, data) == (204, {**wanted, "reason": "timeout"})
        assert [one async for one in presence.triggers()] == []


async def test_an_id_must_name_exactly_one_armed_trigger():
    async with WebhookReceiver(KEY) as app, Server(webhook=app.url, webhook_key=KEY) as server:
        for user in ("ann", "ben"):
            server.backend.when_gone("seat", user=user, after_s=3_600)
        with pytest.raises(UsageError, match="several triggers"):
            server.fire("seat")
        for user in ("ann", "ben"):
            server.backend.cancel_when_gone("seat", user=user)
        with pytest.raises(UsageError, match="no trigger 'seat' is armed"):
            server.fire("seat")
        assert app.requests == []


def test_a_server_without_a_webhook_says_so(presence_server):
    with pytest.raises(RequestRefused, match="webhook"):
        presence_server.backend.when_gone("seat", user="eve")
    with pytest.raises(UsageError, match="webhook="):
        presence_server.fire("seat")
