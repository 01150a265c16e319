"""An app server on loopback that verifies webhooks with the Standard Webhooks library."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Self

import msgspec
from aiohttp import web
from standardwebhooks import Webhook, WebhookVerificationError


class WebhookReceiver:
    """Receives and records webhook requests.

    Args:
        key: The signing key, in the library's format.
        statuses: The statuses of the first responses. Later requests are accepted.
        headers: Headers to add to every response.
        handler: Is awaited with the data of each request, before the response.
    """

    def __init__(
        self,
        key: str | bytes,
        *,
        statuses: list[int] | None = None,
        headers: dict[str, str] | None = None,
        handler: Callable[[dict[str, Any]], Awaitable[object]] | None = None,
    ) -> None:
        self._handler = handler
        self._webhook = Webhook(key)
        self._headers = headers or {}
        self._statuses = list(statuses or [])
        #: Every request, as (id, response status, data).
        self.requests: list[tuple[str, int, dict[str, Any]]] = []
        self.url = ""
        self._runner: web.AppRunner | None = None

    async def __aenter__(self) -> Self:
        application = web.Application()
        application.router.add_post("/hook", self._handle)
        self._runner = web.AppRunner(application, access_log=None)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0, backlog=1_000)
        await site.start()
        port = self._runner.addresses[0][1]
        self.url = f"http://127.0.0.1:{port}/hook"
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._runner is not None
        await self._runner.cleanup()

    @contextmanager
    def in_thread(self) -> Iterator[Self]:
        """Serve for a test that has no event loop."""
        with asyncio.Runner() as runner:
            runner.run(self.__aenter__())
            loop = runner.get_loop()
            (thread := threading.Thread(target=loop.run_forever)).start()
            try:
                yield self
            finally:
                loop.call_soon_threadsafe(loop.stop)
                thread.join()
                runner.run(self.__aexit__())

    def accepted(self) -> list[tuple[str, str]]:
        """Return (user, status) for each accepted request, deduplicated by id."""
        once = {name: data for name, status, data in self.requests if status < 300}
        return [(data["user"], data["status"]) for data in once.values()]

    async def until(self, expected: list[tuple[str, str]], *, within_s: float = 20) -> None:
        """Wait until exactly these notifications have been accepted."""
        try:
            async with asyncio.timeout(within_s):
                while True:
                    if self.accepted() == expected:
                        return
                    await asyncio.sleep(0.02)
        except TimeoutError:
            raise AssertionError(self.requests) from None

    async def _handle(self, request: web.Request) -> web.Response:
        body = await request.read()
        try:
            self._webhook.verify(body, request.headers)
        except WebhookVerificationError:
            status = 401
        else:
            status = self._statuses.pop(0) if self._statuses else 204
        name = request.headers["webhook-id"]
        self.requests.append((name, status, msgspec.json.decode(body)["data"]))
        if self._handler is not None:
            await self._handler(self.requests[-1][2])
        redirect = {"Location": "/hook"} if 300 <= status < 400 else {}
        return web.Response(status=status, headers={**self._headers, **redirect})
