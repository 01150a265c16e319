"""Webhooks over real HTTP, to a receiver on loopback that verifies them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec
import pytest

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
        taken = NoticeAnswered(NOTIFY.shard, NOTIFY.id, taken=True)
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


async def test_a_queued_notification_is_posted_once(play: Play) -> None:
    """The machine may send it again while it is still queued."""
    async with WebhookReceiver(KEY) as receiver:
        queue: asyncio.Queue[NoticeAnswered] = asyncio.Queue()
        sender = WebhookSender(receiver.url, [KEY], answered=queue.put_nowait)
        sender.send(NOTIFY)
        sender.send(NOTIFY)
        assert (await queue.get()).taken
        sender.send(NOTIFY)
        assert (await queue.get()).taken
        await sender.close()
        assert len(receiver.requests) == 2


@pytest.mark.parametrize(
    ("keys", "reason"),
    [([b"x" * 32], "status 401"), ([b"x" * 32, KEY], ""), ([KEY, b"x" * 32], "")],
)
async def test_a_receiver_takes_what_any_of_the_keys_has_signed(
    play: Play, keys: list[bytes], reason: str
) -> None:
    async with WebhookReceiver(KEY) as receiver:
        (answer,) = await answers(receiver.url, NOTIFY, keys=keys)
        assert answer.reason == reason


@pytest.mark.parametrize(
    ("status", "headers", "is_gone"), [(410, {}, True), (503, {"Retry-After": "60"}, False)]
)
async def test_410_and_retry_after_suspend_further_requests(
    play: Play, status: int, headers: dict[str, str], is_gone: bool
) -> None:
    """This applies to other notifications too."""
    async with WebhookReceiver(KEY, statuses=[status], headers=headers) as receiver:
        queue: asyncio.Queue[NoticeAnswered] = asyncio.Queue()
        sender = WebhookSender(receiver.url, [KEY], answered=queue.put_nowait)
        for name in ("first", "second"):
            sender.send(msgspec.structs.replace(NOTIFY, id=name))
            answer = await queue.get()
            assert (answer.taken, answer.is_gone) == (False, is_gone)
            assert is_gone or 50_000 < answer.retry_after_ms <= 60_000
        await sender.close()
        assert [name for name, _, _ in receiver.requests] == ["first"]


async def test_a_connection_error_is_reported_to_the_machine(play: Play) -> None:
    """The reason has a bounded length."""
    async with WebhookReceiver(KEY) as receiver:
        url = receiver.url
    (answer,) = await answers(url, NOTIFY)
    assert not answer.taken
    assert "Connect" in answer.reason
    assert len(answer.reason) <= 200


async def test_many_at_once_are_all_answered(play: Play) -> None:
    """Only a bounded number are in flight at a time."""
    async with WebhookReceiver(KEY) as receiver:
        notices = [msgspec.structs.replace(NOTIFY, id=f"n{number}") for number in range(100)]
        found = await answers(receiver.url, *notices)
        assert sorted(answer.id for answer in found) == sorted(n.id for n in notices)
        assert all(answer.taken for answer in found)


async def test_a_handler_that_hangs_for_one_tenant_holds_up_no_other(play: Play) -> None:
    queue: asyncio.Queue[NoticeAnswered] = asyncio.Queue()
    sender = WebhookSender("http://127.0.0.1:1/", [KEY], answered=queue.put_nowait)

    async def post(notify: Notify) -> str:
        return "" if notify.namespace == NOTIFY.namespace else await asyncio.Future()

    sender._post = post
    for index in range(600):
        sender.send(msgspec.structs.replace(NOTIFY, id=f"{index:08x}", namespace="hung"))
    sender.send(NOTIFY)
    async with asyncio.timeout(STEP_SECONDS):
        assert (await queue.get()).id == NOTIFY.id
    await sender.close()
