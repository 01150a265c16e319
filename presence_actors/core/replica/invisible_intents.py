"""Keeps an `invisible` intent from losing to an older intent that would reveal the user.

The turn comes first in an intent's epoch. An older intent can have a greater turn if it comes from
the other side of a partition, or from a file that the cluster had lost. A replica that has both
writes the `invisible` again, with a greater turn still.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdt import Key, Row
from presence_actors.core.markers import Markers
from presence_actors.core.shared.intent_order import intent_epoch, made_at, turn_of
from presence_actors.core.values import FOR_ALL, INTENT_KEY, IntentStatus, decode_intent

__all__ = ["InvisibleIntents", "reasserted"]


def reasserted(loser: Row, winner: Row) -> Row | None:
    """Return the record to write if `loser` is an `invisible` that must hold against `winner`."""
    if made_at(loser) <= made_at(winner) or loser.epoch >= winner.epoch or not _hides(loser):
        return None
    return loser._replace(epoch=intent_epoch(turn_of(winner) + 1, made_at(loser)))


def _hides(intent: Row) -> bool:
    """Return whether an intent is `invisible`, with a time that can be trusted."""
    value = decode_intent(intent.value)
    return value.status == IntentStatus.INVISIBLE and not value.restated


class InvisibleIntents:
    """Remembers a replica's `invisible` intents, since a merge does not say what it replaced."""

    def __init__(self, markers: Markers) -> None:
        self._markers = markers
        self._intents: dict[Key, Row] = {}

    def note(self, records: Iterable[Row]) -> list[Row]:
        """Take the changed records of the durable map, and return the records to write."""
        again: list[Row] = []
        for row in records:
            if row.holder != FOR_ALL or row.key[2] != INTENT_KEY:
                continue
            before = self._intents.pop(row.key, None)
            record = None if before is None else reasserted(before, row)
            if before is not None and record is not None and not self._markers.erases(before):
                again.append(record)
            elif _hides(row):
                self._intents[row.key] = row
        return again

    def drop(self, records: Iterable[Row]) -> None:
        """Take the records that the durable map has dropped."""
        for row in records:
            self._intents.pop(row.key, None)
