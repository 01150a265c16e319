"""The parts of an entry on which clients and servers agree: statuses, meta and ref."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import msgspec

from crdt import Row
from presence_actors.core.ids import UserId
from presence_actors.core.values import (
    LeaveReason,
    Meta,
    decode_end,
    decode_entry,
    entry_intent,
    entry_status,
)
from presence_actors.core.vocabulary import Entry, Leave

__all__ = ["checksum_of", "entry_of", "entry_ref", "leave_of", "merge_patch", "meta_size"]

# Measures and patches the `meta` of an entry.


def meta_size(meta: Meta) -> int:
    """Return the size of `meta` as JSON, in bytes. Small patches can add up to a large one."""
    return len(msgspec.json.encode(meta))


def merge_patch(target: Meta, patch: Meta) -> Meta:
    """Apply an RFC 7396 patch: null removes, objects merge, everything else replaces.

    >>> merge_patch({"a": 1, "b": {"c": 2}}, {"a": None, "b": {"d": 3}})
    {'b': {'c': 2, 'd': 3}}
    """
    merged = dict(target)
    for name, value in patch.items():
        if value is None:
            merged.pop(name, None)
        elif isinstance(value, dict):
            below = merged.get(name)
            merged[name] = merge_patch(below if isinstance(below, dict) else {}, value)
        else:
            merged[name] = value
    return merged


# Converts rows to the entries that clients see, and computes the checksum of a room.


def entry_ref(key: tuple[str, str, str]) -> str:
    """Return the public id of an entry.

    It is a hash of the key, so it is equal at all gateways and does not reveal the session id.
    """
    return hashlib.blake2b("\x00".join(key).encode(), digest_size=8).hexdigest()


def checksum_of(refs: Iterable[str]) -> str:
    """Return the checksum of a room: the XOR of its refs.

    >>> checksum_of(["00000000000000a1", "00000000000000b0"])
    '11'
    """
    checksum = 0
    for ref in refs:
        checksum ^= int(ref, 16)
    return f"{checksum:x}"


def entry_of(row: Row, *, ref: str | None) -> Entry:
    """Return a live row as subscribers see it. `ref` is computed if it is None."""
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
    """Return the leave that subscribers see. A live `row` means its user became invisible."""
    reason = LeaveReason.LEFT if row is None or row.live else decode_end(row.value).reason
    return Leave(ref=entry_ref(key), key=UserId(key[1]), reason=reason)
