"""A crowd of triggers falls due while the app is slow, on real processes."""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from presence_actors.backend import Backend
from presence_actors.client.blocking import connect
from presence_actors.lab.clusters import scratch_cluster
from tests.integration.polling import until
from tests.integration.receiver import WebhookReceiver
from tests.integration.serving import serving

KEY = b"thirty-two bytes that guard none"
HANDLER_S = 2
LONG = pytest.mark.long


@contextlib.contextmanager
def service(nodes: int, url: str, folder) -> Iterator[list[str]]:
    """Yield the gateways of `presence serve`, or of a cluster on Ray."""
    if nodes > 1:
        with scratch_cluster(nodes=nodes, webhook=url, webhook_key=KEY) as running:
            yield [*running.cluster.gateway_urls]
        return
    (folder / "key").touch(0o600)
    (folder / "key").write_bytes(KEY)
    with serving("--webhook", url, "--webhook-key-file", folder / "key") as served:
        yield served.urls


@pytest.mark.parametrize(
    ("nodes", "count"),
    [
        pytest.param(1, 80, marks=[pytest.mark.sockets, pytest.mark.slow]),
        pytest.param(1, 1_000, marks=[pytest.mark.sockets, LONG]),
        pytest.param(2, 1_000, marks=[pytest.mark.ray, LONG]),
    ],
)
def test_no_request_starts_a_second_after_a_return_or_a_cancellation(nodes, count, tmp_path):
    users = [f"guest-{index}" for index in range(count)]
    started: dict[str, float] = {}
    untrue_from: dict[str, float] = {}

    async def handle(data: dict) -> None:
        if "id" in data:
            started[data["user"]] = time.monotonic()
        await asyncio.sleep(HANDLER_S)

    with contextlib.ExitStack() as stack:
        app = stack.enter_context(WebhookReceiver(KEY, handler=handle).in_thread())
        urls = stack.enter_context(service(nodes, app.url, tmp_path))
        backend, due_at = stack.enter_context(Backend(urls)), time.monotonic() + 4 + count / 100

        def arm(user: str) -> None:
            backend.when_gone(
                "seat", user=user, room=user, after_s=max(4, due_at - time.monotonic())
            )

        with ThreadPoolExecutor(20) as pool:
            list(pool.map(arm, users))
        until(lambda: bool(started), within_s=20, what="the triggers fall due")
        for index, user in enumerate(one for one in users[::5] if one not in started):
            if index % 2:
                backend.cancel_when_gone("seat", user=user, room=user)
                untrue_from[user] = time.monotonic()
            else:
                stack.enter_context(connect(urls[index // 2 % nodes], f"dev:{user}")).join(user)
                untrue_from[user] = time.monotonic() + 1
        owed = {*users} - untrue_from.keys()
        until(lambda: owed <= started.keys(), within_s=count / 10, what="all others are posted")
        time.sleep(HANDLER_S + 1)
    assert len(untrue_from.keys() - started.keys()) >= count // 20
    # A request that had started before the cancellation was answered may still be on its way.
    late = {user: started[user] - at for user, at in untrue_from.items() if user in started}
    assert max(late.values(), default=0) < 0.1, late
