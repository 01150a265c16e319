"""Resolves rows that a gateway wrote before it knew the user's intent."""

from __future__ import annotations

import msgspec

from crdt import Row
from presence_actors.core.values import (
    IntentStatus,
    decode_end,
    encode_value,
    entry_intent,
    is_unsure,
    with_intent_of,
)

__all__ = ["resolve_unsure"]


def resolve_unsure(row: Row, stored: Row | None, *, is_synced: bool = True) -> Row | None:
    """Return the row to write for a holder's row, or None to write nothing.

    A gateway that does not know the user's intent marks its rows as unsure. Such a row can end a
    live entry, or replace it and keep its intent. It never adds an entry, since the user may be
    invisible. An unsynced replica's intent may be old, so there a restated `invisible` wins.
    """
    if row.live:
        if not is_unsure(row.status):
            return row
        if stored is None or not stored.live:
            return None
        hides = not is_synced and entry_intent(row.status) == IntentStatus.INVISIBLE
        return row._replace(status=with_intent_of(row.status, (row if hides else stored).status))
    end = decode_end(row.value)
    if not end.unsure:
        return row
    if stored is None or not stored.live:
        return None
    return row._replace(value=encode_value(msgspec.structs.replace(end, unsure=False)))
