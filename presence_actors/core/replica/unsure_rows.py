"""Resolves rows that a gateway wrote before it knew the user's intent."""

from __future__ import annotations

from crdt import Row
from presence_actors.core.values import (
    EndValue,
    decode_end,
    encode_value,
    is_unsure,
    with_intent_of,
)

__all__ = ["resolve_unsure"]


def resolve_unsure(row: Row, stored: Row | None) -> Row | None:
    """Return the row to write for a holder's row, or None to write nothing.

    A gateway that does not know the user's intent marks its rows as unsure. Such a row can end a
    live entry, or replace it and keep its intent. It never adds an entry, since the user may be
    invisible.
    """
    if row.live:
        if not is_unsure(row.status):
            return row
        if stored is None or not stored.live:
            return None
        return row._replace(status=with_intent_of(row.status, stored.status))
    end = decode_end(row.value)
    if not end.unsure:
        return row
    if stored is None or not stored.live:
        return None
    return row._replace(value=encode_value(EndValue(end.reason)))
