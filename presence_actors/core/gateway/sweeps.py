"""Visits large collections a slice at a time, so that no tick is long."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TypeVar

from presence_actors.core import limits
from presence_actors.core.instants import Instant, Now, WallMs

__all__ = ["Sweeps"]

Item = TypeVar("Item")


class Sweeps:
    """Runs sweeps one after the other. Each visits the items that exist when it begins.

    A sweep that is added again while it runs is finished first, so constant changes starve no item.
    """

    def __init__(self) -> None:
        self._waiting: dict[Hashable, Iterator[int]] = {}
        self._running: Iterator[int] | None = None
        self._now = Now(Instant(0), WallMs(0))
        #: Whether a sweep is unfinished.
        self.is_due = False

    def add(self, key: Hashable, items: Iterable[Item], visit: Callable[[Item, Now], int]) -> None:
        """Queue a sweep, unless one with this key waits. `visit` returns the work that it did."""
        if key not in self._waiting:
            self._waiting[key] = self._steps(items, visit)
            self.is_due = True

    def _steps(self, items: Iterable[Item], visit: Callable[[Item, Now], int]) -> Iterator[int]:
        for item in list(items):
            yield visit(item, self._now)

    def run(self, now: Now) -> None:
        """Do the work of one tick."""
        self._now, left = now, limits.WORK_PER_TICK
        while self._running is not None or self._waiting:
            if self._running is None:
                self._running = self._waiting.pop(next(iter(self._waiting)))
            for work in self._running:
                left -= work
                if left <= 0:
                    return
            self._running = None
        self.is_due = False
