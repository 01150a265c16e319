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


def resolve_unsure(row: Row, held: Row | None) -> Row | None:
    """What a replica writes of a row from its holder; None for nothing.

    A gateway that does not know the user's choice marks its rows as unsure. These replace or end a
    live entry, which keeps its choice, and show nobody else.
    """
    if row.live:
        if not is_unsure(row.status):
            return row
        if held is None or not held.live:
            return None
        return row._replace(status=with_intent_of(row.status, held.status))
    end = decode_end(row.value)
    if not end.unsure:
        return row
    if held is None or not held.live:
        return None
    return row._replace(value=encode_value(EndValue(end.reason)))
