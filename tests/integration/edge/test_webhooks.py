"""Webhooks over real HTTP, to a receiver on loopback that verifies them."""

import asyncio
import socket
from collections.abc import Sequence

import msgspec
import pytest
from aiohttp import test_utils, web

from presence_actors.core.effects import Notify
from presence_actors.core.events import NoticeAnswered
from presence_actors.edge.webhooks import WebhookSender
from tests.integration.edge.scripted import STEP_SECONDS, Play
from tests.integration.receiver import WebhookReceiver
from tests.unit.edge.test_webhooks import KEY, NOTIFY

pytestmark = pytest.mark.sockets


async def answers(
    url: str, *notices: Notify, keys: Sequence[bytes] = (KEY,)
) -> list[NoticeAnswered]:
    """Send these notifications, and return the resulting events for the machine."""
    queue: asyncio.Queue[NoticeAnswered] = asyncio.Queue()
    sender = WebhookSender(url, keys, answered=queue.put_nowait)
    for notify in notices:
        sender.send(notify)
    async with asyncio.timeout(STEP_SECONDS):
        found = [await queue.get() for _ in notices]
    await sender.close()
    return found


async def test_a_verified_notification_is_reported_as_accepted(
    play: Play,
) -> None:
    """The receiver needs only the documented format to verify it."""
    async with WebhookReceiver(KEY) as receiver:
        taken = NoticeAnswered(NOTIFY.shard, NOTIFY.id, taken=True, reason="status 204")
        assert await answers(receiver.url, NOTIFY) == [taken]
        ((name, status, data),) = receiver.requests
        assert (name, status, data["user"]) == ("0011", 204, "alice")


@pytest.mark.parametrize("status", [302, 400, 500, 503])
async def test_any_status_but_2xx_is_a_failure(play: Play, status: int) -> None:
    """This includes redirects: the body goes to the configured URL only."""
    async with WebhookReceiver(KEY, statuses=[status]) as receiver:
        (answer,) = await answers(receiver.url, NOTIFY)
        assert (answer.taken, answer.reason) == (False, f"status {status}")
        assert len(receiver.requests) == 1


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ([b"x" * 32], "status 401"),
        ([b"x" * 32, KEY], "status 204"),
        ([KEY, b"x" * 32], "status 204"),
    ],
)
async def test_a_receiver_takes_what_any_of_the_keys_has_signed(
    play: Play, keys: list[bytes], reason: str
) -> None:
    async with WebhookReceiver(KEY) as receiver:
        (answer,) = await answers(receiver.url, NOTIFY, keys=keys)
        assert answer.reason == reason


@pytest.mark.parametrize(
    ("status", "headers", "pause_ms"), [(410, {}, 0), (503, {"Retry-After": "60"}, 60_000)]
)
async def test_410_and_retry_after_are_reported_to_the_machine(
    play: Play, status: int, headers: dict[str, str], pause_ms: int
) -> None:
    async with WebhookReceiver(KEY, statuses=[status], headers=headers) as receiver:
        (answer,) = await answers(receiver.url, NOTIFY)
    assert (answer.taken, answer.reason) == (False, f"status {status}")
    assert answer.retry_after_ms == pause_ms


async def test_a_connection_error_is_reported_to_the_machine(play: Play) -> None:
    """The reason has a bounded length."""
    async with WebhookReceiver(KEY) as receiver:
        url = receiver.url
    (answer,) = await answers(url, NOTIFY)
    assert not answer.taken
    assert "Connect" in answer.reason
    assert len(answer.reason) <= 200


@pytest.mark.parametrize("status", [200, 500])
async def test_an_answer_in_several_packets_is_kept_whole(play: Play, status: int) -> None:
    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        response = web.StreamResponse(status=status)
        await response.prepare(request)
        for part in (b"no such ", b"user"):
            await asyncio.sleep(0.02)
            await response.write(part)
        return response

    async with test_utils.RawTestServer(handle) as server:
        (answer,) = await answers(str(server.make_url("/")), NOTIFY)
    assert (answer.reason, answer.text) == (f"status {status}", "no such user")


async def test_an_address_that_takes_no_connection_is_told_from_a_handler_that_hangs(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The listener never accepts. Its queue takes the first connection, and no second."""
    monkeypatch.setattr("presence_actors.edge.webhooks._CONNECT_S", 0.2)
    monkeypatch.setattr("presence_actors.edge.webhooks._TIMEOUT_S", 0.6)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        found = [*await answers(url, NOTIFY), *await answers(url, NOTIFY)]
    assert [one.reason.partition(" within")[0] for one in found] == ["no answer", "no connection"]


async def test_each_request_starts_at_once_however_many_are_under_way(play: Play) -> None:
    """The receiver answers none before it has them all. aiohttp's pool would admit only 100."""
    notices = [msgspec.structs.replace(NOTIFY, id=f"n{number}") for number in range(150)]
    barrier = asyncio.Barrier(len(notices))
    async with WebhookReceiver(KEY, handler=lambda _data: barrier.wait()) as receiver:
        found = await answers(receiver.url, *notices)
    assert sorted(answer.id for answer in found if answer.taken) == sorted(n.id for n in notices)
