"""Encodes a record as one blob: epoch, stamp, origin, value and a checksum.

One blob is read several times faster than four columns. The epoch comes first and is big-endian, so
that SQL can compare two versions. SQLite has no checksums, and one bad value could crash every
gateway.
"""

import struct
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from operator import itemgetter
from typing import Final
from zlib import crc32

import numpy as np

from crdt import Key, Origin, Row, Rows
from presence_actors.core.rules import holder_of, is_rule
from presence_actors.core.shared.intent_order import intent_epoch
from presence_actors.core.values import FOR_ALL, INTENT_KEY

__all__ = ["decode_records", "decode_rule", "encode_record", "origin_id", "seed_of"]

_HEAD: Final = struct.Struct(">QQq")
_HEADS: Final = np.dtype([("epoch", ">u8"), ("stamp", ">u8"), ("origin", ">i8")])
_CHECKSUM_BYTES: Final = 4
#: The CRC-32 of any bytes that end in their own CRC-32.
_RESIDUE: Final = 0x2144DF1C


@lru_cache(maxsize=1024)
def origin_id(origin: str) -> int:
    """Return the number that stands for an origin. It is a hash, so no counter is needed."""
    return int.from_bytes(blake2b(origin.encode(), digest_size=8).digest(), "big", signed=True)


def seed_of(topic: str) -> int:
    """Return the start value of a user's checksums, which ties the records to the user."""
    return crc32(topic.encode())


def encode_record(row: Row) -> bytes:
    """Encode a record."""
    body = _HEAD.pack(row.epoch, row.stamp, origin_id(row.origin)) + row.value
    seed = seed_of(row.key[0] + row.key[2] if is_rule(row) else row.key[0])
    return body + crc32(body, seed).to_bytes(_CHECKSUM_BYTES, "little")


def decode_rule(key: Key, blob: bytes, origins: Mapping[int, Origin]) -> Row:
    """Decode a rule. Raise like `decode_records`."""
    if crc32(blob, seed_of(key[0] + key[2])) != _RESIDUE:
        raise ValueError("wrong checksum")
    epoch, stamp, origin = _HEAD.unpack_from(blob)
    value = blob[_HEAD.size : -_CHECKSUM_BYTES]
    return Row(key, stamp, origins[origin], epoch, 1, holder_of(key[2]), value)


def decode_records(
    keys: list[Key], blobs: Sequence[bytes], seeds: Sequence[int], origins: Mapping[int, Origin]
) -> Rows:
    """Decode at least one record. All must be of one kind.

    Raises:
        ValueError: A checksum is wrong.
        KeyError: An origin is unknown.
    """
    if set(map(crc32, blobs, seeds)) != {_RESIDUE}:
        raise ValueError("wrong checksum")
    heads = np.array(blobs, dtype=f"S{_HEAD.size}").view(_HEADS)
    epochs = heads["epoch"].astype(np.uint64)
    ids, places = np.unique(heads["origin"].astype(np.int64), return_inverse=True)
    names = np.array([origins[one] for one in ids.tolist()], dtype=np.object_)
    holders = np.full(len(keys), "", dtype=np.object_)
    if keys[0][2] == INTENT_KEY:
        holders[epochs >= intent_epoch(1, 0)] = FOR_ALL
    return Rows(
        keys=keys,
        stamps=heads["stamp"].astype(np.uint64),
        origins=names.take(places).tolist(),
        epochs=epochs,
        statuses=np.ones(len(keys), dtype=np.uint8),
        holders=holders.tolist(),
        values=[*map(itemgetter(slice(_HEAD.size, -_CHECKSUM_BYTES)), blobs)],
    )
