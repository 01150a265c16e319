"""Reads all rows that a map has at one moment, a few in each tick."""

from collections.abc import Iterable
from typing import Final

from crdt import LWWMap, Row, VersionVector

_NOTHING: Final = VersionVector()


class LogReader:
    """A pass along a map's change log. A row that changes meanwhile may be left out.

    With `kinds`, it takes only the records whose kinds begin with one of these.
    """

    def __init__(self, source: LWWMap, *, step: int, kinds: tuple[str, ...] = ("",)) -> None:
        self._source, self._step, self._kinds = source, step, kinds
        self._reached = self._last = 0
        #: Whether `take` has nothing more. A replica asks at every message and tick.
        self.is_done = True

    def begin(self) -> None:
        """Start a pass, in place of any earlier one."""
        self._reached, self._last = 0, self._source.log_position
        self.is_done = not self._last

    def take(self) -> Iterable[Row]:
        """Return the next rows."""
        if self.is_done:
            return ()
        columns = self._source.columns
        numbers, self._reached, _ = columns.missing_rows(
            _NOTHING, after=self._reached, limit=self._step
        )
        self.is_done = self._reached >= self._last
        if (ids := columns.entries.table.ids) is not None and len(numbers):
            # Building a row costs far more than a look at its key.
            keys = ids.take(numbers).tolist()
            numbers = numbers[[key[2].startswith(self._kinds) for key in keys]]
        return self._source.rows_at(numbers)
