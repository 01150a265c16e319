"""Reads all rows that a map has at one moment, a few in each tick."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crdt import LWWMap, Row, VersionVector

__all__ = ["LogReader"]

_NOTHING: Final = VersionVector()


class LogReader:
    """A pass along a map's change log. A row that changes meanwhile may be left out."""

    def __init__(self, source: LWWMap, *, step: int) -> None:
        self._source, self._step = source, step
        self._reached = self._last = 0

    @property
    def is_done(self) -> bool:
        """Whether `take` has nothing more."""
        return self._reached >= self._last

    def begin(self) -> None:
        """Start a pass, in place of any earlier one."""
        self._reached, self._last = 0, self._source.log_position

    def take(self) -> Iterable[Row]:
        """Return the next rows."""
        if self.is_done:
            return ()
        rows, self._reached, _ = self._source.missing(
            _NOTHING, after=self._reached, limit=self._step
        )
        return rows
