"""Checks that a row from another zone decodes. Otherwise every process that read it would fail."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from crdt import Row
from presence_actors.core.markers import is_marker, marker_in
from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica.receipts import is_receipt, vector_in
from presence_actors.core.rules import ends_at, is_rule
from presence_actors.core.shared.end_requests import end_requests_in
from presence_actors.core.values import (
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    decode_end,
    decode_entry,
    decode_intent,
    decode_last_seen,
    decode_notified,
    entry_status,
    overdue_since,
)

__all__ = ["is_readable"]

_RECORDS: Final[dict[str, Callable[[bytes], object]]] = {
    INTENT_KEY: decode_intent,
    LAST_SEEN_KEY: decode_last_seen,
    NOTIFIED_KEY: decode_notified,
}


def is_readable(which: int, row: Row) -> bool:
    """Return whether the status and the value of a row fit its map and its kind."""
    try:
        if which == PRESENCE:
            end_requests_in([row])
            if row.live:
                entry_status(row.status)
                overdue_since(row.value)
            (decode_entry if row.live else decode_end)(row.value)
        elif is_marker(row):
            marker_in(row)
        elif is_receipt(row):
            vector_in(row)
        elif is_rule(row):
            ends_at(row)
        else:
            _RECORDS[row.key[2]](row.value)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return False
    return True
