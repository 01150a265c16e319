"""`Server.fire`, and the kit's triggers against the real service."""

import asyncio
import time

import pytest

from presence_actors import PresenceError, UsageError
from presence_actors.backend import Backend, RequestRefused
from presence_actors.embedded import Server
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.receiver import WebhookReceiver
from tests.integration.serving import serving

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


async def test_the_reason_erased_gives_the_webhook_that_forgetting_her_gives():
    async with WebhookReceiver(KEY) as app, Server(webhook=app.url, webhook_key=KEY) as server:
        presence = server.backend.as_async()
        await presence.when_gone("seat", user="eve", room="table", after_s=3_600)
        await asyncio.to_thread(server.fire, "seat", reason="erased")
        await presence.when_gone("seat", user="eve", room="table", after_s=3_600)
        assert (await presence.forget("eve")).done
        await asyncio.to_thread(until, lambda: len(app.requests) == 2, within_s=5, what="it fires")
    nobody = {"user": None, "room": None, "left_at": None}
    wanted = {"id": "seat", "namespace": "default", "reason": "erased", **nobody}
    assert [data for _, _, data in app.requests] == [wanted, wanted]


def test_a_start_without_a_webhook_says_that_it_cannot_post_the_triggers_and_keeps_them(
    tmp_path, capfd
):
    (key := tmp_path / "key").touch(0o600)
    key.write_bytes(KEY)
    names, state = [f"seat-{index}" for index in range(8)], str(tmp_path / "state")

    def started(*flags):
        flags = (*flags, f"--port={first_of_free_ports(1)}", f"--data={tmp_path / 'data'}")
        return serving(*flags, "--no-wait", PRESENCE_STATE_DIR=state)

    with WebhookReceiver(KEY).in_thread() as app:
        hook = (f"--webhook={app.url}", f"--webhook-key-file={key}")
        with started(*hook) as served, Backend(served.urls) as presence:
            for name in names:
                presence.when_gone(name, user=name, after_s=4)
        with started() as served, Backend(served.urls) as presence:
            listed = sorted((one.id, one.waits_for) for one in presence.triggers())
            assert listed == [(name, "webhook") for name in names]
            assert presence.cancel_when_gone(cancelled := names.pop(), user=cancelled)
        assert "8 stored triggers cannot be posted" in capfd.readouterr().err
        with started(*hook):
            until(lambda: len(app.requests) == len(names), within_s=90, what="they fire")
    assert sorted(data["id"] for _, _, data in app.requests) == names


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
