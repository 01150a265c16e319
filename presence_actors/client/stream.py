"""A bounded event queue for one reader. An overflow raises an error and is never silent."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, Generic, Self, TypeVar

from presence_actors.errors import UsageError

__all__ = ["EVENTS_MAX", "EventStream"]

#: The most events buffered for one reader. On overflow all are dropped, and the next read raises.
EVENTS_MAX: Final = 10_000

E = TypeVar("E")


class EventStream(Generic[E]):
    """An asynchronous iterator over events, for one reader at a time.

    If more than `EVENTS_MAX` events are unread, the reader gets a `UsageError` instead of them.
    `who()` and `statuses` are still correct: read those, then continue iterating.
    """

    def __init__(self, what: str) -> None:
        self._name = what
        self._buffer: deque[E] = deque()
        self._lost = 0
        self._reader: asyncio.Future[None] | None = None
        self._is_closed = False
        self._error: Exception | None = None

    def put(self, event: E) -> None:
        """Queue an event for the reader. Never blocks."""
        if self._is_closed:
            return
        if self._lost or len(self._buffer) >= EVENTS_MAX:
            self._lost += len(self._buffer) + 1
            self._buffer.clear()
        else:
            self._buffer.append(event)
        self._wake()

    def clear(self) -> None:
        """Discard the buffered events, when the reader gets the full state another way."""
        self._buffer.clear()
        self._lost = 0

    def close(self, error: Exception | None = None) -> None:
        """Close the stream. After the buffered events, iteration ends or raises `error`."""
        if not self._is_closed:
            self._is_closed = True
            self._error = error
            self._wake()

    def __aiter__(self) -> Self:
        return self

    def take(self) -> E | None:
        """Return the next buffered event, or None if the buffer is empty.

        Raises:
            StopAsyncIteration: The stream is closed and empty.
            UsageError: The reader fell behind.
        """
        if self._lost:
            lost, self._lost = self._lost, 0
            raise UsageError(
                f"{self._name}: the reader fell behind, and {lost} events were dropped",
                remedy="read the current state and continue iterating; do slow work elsewhere",
            )
        if self._buffer:
            return self._buffer.popleft()
        if self._is_closed:
            if self._error is not None:
                raise self._error
            raise StopAsyncIteration
        return None

    async def __anext__(self) -> E:
        while (event := self.take()) is None:
            await self._wait_for_event()
        return event

    async def _wait_for_event(self) -> None:
        if self._reader is not None:
            raise UsageError(
                f"{self._name}: two readers at once", remedy="give each reader its own stream"
            )
        self._reader = asyncio.get_running_loop().create_future()
        try:
            await self._reader
        finally:
            self._reader = None

    def _wake(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)
