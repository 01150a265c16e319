"""How rows are shown outside, and what two equal pictures of a room have in common."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from crdt import Row
from presence_actors.core.ids import UserId
from presence_actors.core.values import (
    LeaveReason,
    decode_end,
    decode_entry,
    entry_intent,
    entry_status,
)
from presence_actors.core.vocabulary import Entry, Leave

__all__ = ["check_of", "entry_of", "entry_ref", "leave_of"]


def entry_ref(key: tuple[str, str, str]) -> str:
    """The public name of an entry.

    Derived from its key, so the same at every gateway, and telling nothing of the session id.
    """
    return hashlib.blake2b("\x00".join(key).encode(), digest_size=8).hexdigest()


def check_of(refs: Iterable[str]) -> str:
    """What two equal pictures of a room have in common: the exclusive or of the refs.

    >>> check_of(["00000000000000a1", "00000000000000b0"])
    '11'
    """
    found = 0
    for ref in refs:
        found ^= int(ref, 16)
    return f"{found:x}"


def entry_of(row: Row, *, ref: str | None) -> Entry:
    """A live row as subscribers see it; `ref`, if it is known."""
    value = decode_entry(row.value)
    return Entry(
        ref=entry_ref(row.key) if ref is None else ref,
        key=UserId(row.key[1]),
        status=entry_status(row.status).word,
        device=value.device,
        since=value.since,
        meta=value.meta,
        intent=entry_intent(row.status),
    )


def leave_of(key: tuple[str, str, str], row: Row | None) -> Leave:
    """The end of an entry as subscribers see it. A live row's user became invisible, and left."""
    reason = LeaveReason.LEFT if row is None or row.live else decode_end(row.value).reason
    return Leave(ref=entry_ref(key), key=UserId(key[1]), reason=reason)
