"""Lets calls that begin in the same turn of the event loop, as with `gather`, share one request."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field


@dataclass(eq=False)
class _Batch[Item]:
    key: object
    items: list[Item]
    done: asyncio.Event = field(default_factory=asyncio.Event)
    error: BaseException | None = None


class Batches[Item]:
    """The first caller of a batch waits one turn for others, and then does the work of all.

    All get its error, unless that may be `of_one_item`: then each caller tries again alone.
    """

    def __init__(self, items_max: int, *, of_one_item: tuple[type[Exception], ...] = ()) -> None:
        self._items_max, self._of_one_item = items_max, of_one_item
        self._open: list[_Batch[Item]] = []

    async def run(
        self, work: Callable[[list[Item]], Awaitable[None]], items: list[Item], key: object = None
    ) -> None:
        """Do `work` for these items and those of calls with an equal key."""
        while batch := self._with_space(key, len(items)):
            batch.items += items
            await batch.done.wait()
            if not isinstance(batch.error, asyncio.CancelledError):
                break
        else:
            batch = _Batch(key, list(items))
            await self._lead(work, batch)
        if isinstance(batch.error, self._of_one_item) and batch.items != items:
            await work(items)
        elif batch.error is not None:
            raise batch.error

    async def _lead(
        self, work: Callable[[list[Item]], Awaitable[None]], batch: _Batch[Item]
    ) -> None:
        self._open.append(batch)
        try:
            try:
                await asyncio.sleep(0)
            finally:
                self._open.remove(batch)
            await work(batch.items)
        except BaseException as error:  # noqa: BLE001  # raised by `run`
            batch.error = error
        finally:
            batch.done.set()

    def _with_space(self, key: object, count: int) -> _Batch[Item] | None:
        fitting = (one for one in self._open if len(one.items) + count <= self._items_max)
        return next((one for one in fitting if one.key == key), None)
