"""Cursors: what a subscriber has seen, opaque to it, good at any gateway.

A cursor is a version vector per shard, in URL-safe base64 of MessagePack: a table of origins, each
with the newest of its stamps; then every different vector, as places in that table with how much
older each stamp is, and the shards that have it. A worker promises for all its shards at once, so
that quiet ones have the same, and add a byte or three.

It is a hint about what need not be sent again, never a proof of anything: an unreadable one means a
snapshot. So does one from before the horizon: the ends of what its holder still knows may be
forgotten (`is_stale`).

Behind a tilde it may carry a mark: a digest of what no vector tells, such as whom a view could not
hear. Whoever comes with another mark than the present one has missed something. Who has seen a part
of a room only has that part for a mark, and the cursor is good for no other.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Mapping
from functools import lru_cache
from typing import TypeAlias

import msgspec

from crdt import Origin, Row, Stamp, VersionVector
from crdt.errors import CrdtError
from crdt.hlc import pack_stamp, stamp_wall
from presence_actors.core.ids import ShardId, is_newer, name_of, started_wall, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import KeyRange

__all__ = [
    "after_news",
    "is_stale",
    "lives_on",
    "mark_of",
    "mark_of_range",
    "outlived",
    "read_cursor",
    "read_mark",
    "superseded_since",
    "whole_until",
    "with_forgotten",
    "without_dead",
    "write_cursor",
]

#: Origins, the newest stamp of each, and vectors: their shards, and places with ages.
_Plain: TypeAlias = tuple[list[bytes], list[int], list[tuple[list[int], list[tuple[int, int]]]]]
_DECODER = msgspec.msgpack.Decoder(_Plain)
_ENCODER = msgspec.msgpack.Encoder()
_CHARACTERS_MAX = 64 * 1024
#: Digits and bytes of a life that `mint_node_id` made.
_LIFE_DIGITS, _LIFE_BYTES = 28, 14
#: Begins an origin that is spelt out; names begin with a letter.
_SPELT_OUT = b"\0"
_HEX = "0123456789abcdef"
_MARK = "~"
#: Begins the marks of ranges; those of other things are hexadecimal.
_RANGE = "k"


def mark_of(*seen: msgspec.Struct) -> str:
    """A mark that is the same wherever the same is seen."""
    return hashlib.blake2b(_ENCODER.encode(seen), digest_size=6).hexdigest()


def mark_of_range(keys: KeyRange | None) -> str:
    """The mark of a cursor that is good for a part of a room only; none for all of it."""
    return "" if keys is None else _RANGE + mark_of(keys)


def read_mark(cursor: str | None) -> str:
    """The mark of a cursor; empty if it has none.

    >>> read_mark(write_cursor({}, mark="a0")), read_mark(write_cursor({})), read_mark(None)
    ('a0', '', '')
    """
    return "" if cursor is None else cursor.partition(_MARK)[2]


def write_cursor(vectors: Mapping[ShardId, VersionVector], *, mark: str = "") -> str:
    """The cursor of somebody who has seen this of these shards.

    >>> read_cursor(write_cursor({ShardId(3): VersionVector({"a/w0/1": 5})}))
    {3: VersionVector({'a/w0/1': 5})}
    """
    groups: dict[VersionVector, list[int]] = {}
    for shard in sorted(vectors):
        groups.setdefault(vectors[shard], []).append(int(shard))
    newest: dict[Origin, int] = {}
    for vector in groups:
        for origin, stamp in vector.items():
            if stamp > newest.get(origin, 0):
                newest[origin] = stamp
    places = {origin: place for place, origin in enumerate(newest)}
    told = [
        (shards, [(places[origin], newest[origin] - stamp) for origin, stamp in vector.items()])
        for vector, shards in groups.items()
    ]
    plain: _Plain = [_packed(origin) for origin in newest], list(newest.values()), told
    text = base64.urlsafe_b64encode(_ENCODER.encode(plain)).rstrip(b"=").decode()
    return f"{text}{_MARK}{mark}" if mark else text


def read_cursor(cursor: str | None, keys: KeyRange | None = None) -> dict[ShardId, VersionVector]:
    """What the subscriber says it has seen of these; nothing if that cannot be read.

    Nor if it has seen only a part of a room, and now wants to see another one, or all.
    """
    if cursor is None or len(cursor) > _CHARACTERS_MAX:
        return {}
    mark = read_mark(cursor)
    if mark.startswith(_RANGE) and mark != mark_of_range(keys):
        return {}
    try:
        text = cursor.partition(_MARK)[0]
        raw = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
        names, newest, told = _DECODER.decode(raw)
        table = list(zip(map(_unpacked, names), newest, strict=True))
        found: dict[ShardId, VersionVector] = {}
        for shards, ages in told:
            seen = {table[place][0]: Stamp(table[place][1] - age) for place, age in ages}
            found.update(dict.fromkeys(map(ShardId, shards), VersionVector(seen)))
    except (binascii.Error, ValueError, IndexError, msgspec.DecodeError, CrdtError):
        return {}
    return found


@lru_cache(maxsize=4096)
def _packed(origin: Origin) -> bytes:
    name, _, life = origin.rpartition("/")
    if name and len(life) == _LIFE_DIGITS and not life.strip(_HEX):
        return name.encode() + bytes.fromhex(life)
    return _SPELT_OUT + origin.encode()


def _unpacked(packed: bytes) -> Origin:
    if packed.startswith(_SPELT_OUT):
        return Origin(packed[1:].decode())
    return Origin(f"{packed[:-_LIFE_BYTES].decode()}/{packed[-_LIFE_BYTES:].hex()}")


def lives_on(origin: Origin, vector: VersionVector) -> bool:
    """Whether a vector knows another life of the same worker."""
    name = name_of(origin)
    return any(other != origin and name_of(other) == name for other, _ in vector.items())


def without_dead(vector: VersionVector, ours: VersionVector) -> VersionVector:
    """A vector without lives that we have forgotten, since a newer life of the worker came.

    A life that is newer than any that we know is one that we have yet to hear of.
    """
    dead = [
        origin
        for origin in vector.origins()
        if origin not in ours and any(is_newer(other, origin) for other in ours.origins())
    ]
    return vector.without(dead) if dead else vector


def outlived(vector: VersionVector, before: WallMs) -> list[Origin]:
    """Lives that have said nothing since then, of whose workers the vector knows newer ones."""
    return [
        origin
        for origin, stamp in vector.items()
        if stamp_wall(stamp) <= before and any(is_newer(o, origin) for o in vector.origins())
    ]


def with_forgotten(cursor: VersionVector, ours: VersionVector, before: WallMs) -> VersionVector:
    """A cursor that also covers the lives that its writer has forgotten, and we have yet to.

    Those are dead, and said nothing since `before`. What they wrote last was gone or written anew
    where the cursor comes from, so its bearer lacks nothing of theirs.
    """
    forgotten = {
        origin: stamp
        for origin, stamp in ours.items()
        if stamp_wall(stamp) <= before and origin not in cursor and lives_on(origin, cursor)
    }
    return cursor.merge(VersionVector(forgotten)) if forgotten else cursor


def after_news(seen: VersionVector, ours: VersionVector, oldest: Stamp) -> VersionVector:
    """What somebody has seen who is now told news that we have, the oldest of them from then.

    It may have had a newer version of the same elsewhere, which we have yet to hear of, and shows
    the older one now. So of what we lack only that counts as seen which is older still.

    >>> seen, ours = VersionVector({"a/w0/1": 9, "a/w1/1": 3}), VersionVector({"a/w1/1": 7})
    >>> after_news(seen, ours, 5)
    VersionVector({'a/w0/1': 4, 'a/w1/1': 3})
    """
    beyond = seen.beyond(ours)
    newer = [origin for origin, stamp in beyond.items() if stamp >= oldest]
    if not newer:
        return seen
    before = VersionVector(dict.fromkeys(newer, Stamp(oldest - 1)))
    return seen.without(newer).merge(before).merge(ours.meet(seen))


def superseded_since(row: Row, outlasts_ms: int) -> Stamp:
    """From when on there may be a version that beats this row.

    Who is cut off ends somebody up to `outlasts_ms` after that device went on elsewhere.
    """
    return row.stamp if row.live else Stamp(max(1, row.stamp - pack_stamp(outlasts_ms, 0)))


def whole_until(vector: VersionVector) -> WallMs:
    """Up to when a vector lacks nothing of any place: the oldest of their newest words."""
    newest = {name_of(origin): stamp for origin, stamp in vector.items()}
    return WallMs(min((stamp_wall(stamp) for stamp in newest.values()), default=0))


def is_stale(
    cursor: VersionVector,
    ours: VersionVector,
    *,
    wall: WallMs,
    horizon_ms: int,
    checked: bool = False,
) -> bool:
    """Whether the difference between a cursor and what we have seen cannot be told any more.

    It can for all that was written within the horizon, since ends are kept for longer. Of an
    origin that the cursor has never seen, nothing is older than the origin itself. What a cursor
    says of zones that we have never heard of, or of origins from before the horizon that we do not
    know, we would wait for in vain.

    What went here with a dead life that the cursor knows would not be told. With `checked` that may
    wait, since what its bearer has is checked once we have caught up: if we are behind the rest of
    the cursor, to begin anew would take back what the bearer has seen since.
    """
    limit = wall - horizon_ms
    if not cursor:
        return False
    known = without_dead(cursor, ours)
    if len(known) < len(cursor) and (not checked or ours.dominates(known)):
        return True
    zones = {zone_of(origin) for origin in ours.origins()}
    if any(
        zone_of(origin) not in zones or (origin not in ours and stamp_wall(stamp) <= limit)
        for origin, stamp in known.pairs()
    ):
        return True
    return any(
        cursor[origin] < stamp and max(stamp_wall(cursor[origin]), started_wall(origin)) <= limit
        for origin, stamp in ours.items()
    )
