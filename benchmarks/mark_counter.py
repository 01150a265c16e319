"""Counts the marks that watchers get, which show that a server has seemed silent to another."""

import asyncio

from presence_actors import connect


class MarkCounter:
    """Watches an absent user at each gateway. Run it in an `OwnProcess`."""

    def __init__(self) -> None:
        #: For each gateway, how often the watched `offline` has got a mark.
        self._marks: dict[str, int] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def watch(self, *, urls: list[str]) -> None:
        """Count the marks at these gateways from now on."""
        self._marks = dict.fromkeys(urls, 0)
        self._tasks = [asyncio.create_task(self._count_marks(url)) for url in urls]

    async def marks(self) -> list[int]:
        """Return how often a mark has come, for each gateway."""
        return [*self._marks.values()]

    async def _count_marks(self, url: str) -> None:
        async with connect(url, "dev:watcher") as client:
            was_certain = True
            async for status in await client.watch(["nobody"]):
                self._marks[url] += was_certain and not status.certain
                was_certain = status.certain
