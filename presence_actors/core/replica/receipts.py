"""Encodes *receipts*, by which a replica tells all others what it has erased.

A receipt is a rule under the name of a worker. Its version vector covers the markers for which the
worker has no erased record of the shard left, in memory or in a file. It is valid in that shard
only, and so is neither handed over nor restored.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from crdt import LWWMap, Origin, Row, Stamp, VersionVector
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import WallMs
from presence_actors.core.rules import ALL, ERASED_BY, rule_key

__all__ = ["erased_by", "is_receipt", "receipt", "vector_in"]


class _Value(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of a receipt. Its first fields are those of any rule."""

    ends: None
    instead: None
    vector: dict[Origin, Annotated[Stamp, msgspec.Meta(ge=0)]]


_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")
_DECODER: Final = msgspec.msgpack.Decoder(_Value)


def receipt(durable: LWWMap, worker: NodeName, vector: VersionVector, wall: WallMs) -> Row:
    """Return an unstamped receipt that supersedes the stored one."""
    key = rule_key("", ALL, ERASED_BY + worker)
    stored = durable.get(key)
    epoch = wall if stored is None else max(wall, stored.epoch + 1)
    value = _ENCODER.encode(_Value(None, None, dict(vector.pairs())))
    return Row(key, Stamp(0), Origin(""), epoch, 1, "", value)


def is_receipt(row: Row) -> bool:
    """Return whether a durable record is a receipt."""
    return row.key[2].startswith(ERASED_BY)


def erased_by(durable: LWWMap, worker: NodeName) -> VersionVector:
    """Return the vector of a worker's receipt, which is empty without one."""
    stored = durable.get(rule_key("", ALL, ERASED_BY + worker))
    return VersionVector() if stored is None else vector_in(stored)


def vector_in(row: Row) -> VersionVector:
    """Decode a receipt."""
    return VersionVector(_DECODER.decode(row.value).vector)
