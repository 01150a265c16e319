"""Encodes and compares cursors: opaque records of what a subscriber has seen, valid at any gateway.

A cursor is one version vector per shard, as MessagePack in URL-safe base64. It starts with a table
of origins and the newest stamp of each. Every distinct vector follows, with its shards and with
pairs of a table index and an offset from that stamp. A worker promises for all its shards at once,
so idle shards share a vector and add one to three bytes each.

A cursor is only a hint about what need not be resent, and proves nothing. An unreadable cursor
leads to a snapshot. So does one older than the horizon, because tombstones that the subscriber
needs may have been dropped (`is_stale`).

A *mark* may follow after a tilde. It is a digest of state that vectors do not cover, such as which
nodes were unreachable. A subscriber with an outdated mark has missed a change. For a subscription
to a key range of a room, the mark identifies the range, and the cursor is valid for no other.
"""

import base64
import binascii
import hashlib
from collections.abc import Collection, Mapping
from functools import lru_cache

import msgspec

from crdt import Origin, Row, Stamp, VersionVector
from crdt.errors import CrdtError
from crdt.hlc import pack_stamp, stamp_wall
from presence_actors.core.ids import NodeName, ShardId, is_newer, name_of, started_wall, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import KeyRange

#: The origins, the newest stamp of each, and per vector its shards and (index, offset) pairs.
type _Plain = tuple[list[bytes], list[int], list[tuple[list[int], list[tuple[int, int]]]]]
_DECODER = msgspec.msgpack.Decoder(_Plain)
_ENCODER = msgspec.msgpack.Encoder()
_CHARACTERS_MAX = 64 * 1024
#: The length of an incarnation from `mint_node_id`, in hex digits and in bytes.
_INCARNATION_DIGITS, _INCARNATION_BYTES = 28, 14
#: The prefix of an origin stored as plain text. Node names begin with a letter.
_PLAIN_TEXT = b"\0"
_HEX = "0123456789abcdef"
_MARK = "~"
#: The prefix of the mark of a key range. Other marks are hexadecimal.
_RANGE = "k"


def mark_of(*seen: msgspec.Struct) -> str:
    """Return a digest of these values that is the same in every process."""
    return hashlib.blake2b(_ENCODER.encode(seen), digest_size=6).hexdigest()


def mark_of_range(keys: KeyRange | None) -> str:
    """Return the mark that restricts a cursor to a key range, or "" for the whole room."""
    return "" if keys is None else _RANGE + mark_of(keys)


def read_mark(cursor: str | None) -> str:
    """Return the mark of a cursor, or "" if it has none.

    >>> read_mark(write_cursor({}, mark="a0")), read_mark(write_cursor({})), read_mark(None)
    ('a0', '', '')
    """
    return "" if cursor is None else cursor.partition(_MARK)[2]


def write_cursor(vectors: Mapping[ShardId, VersionVector], *, mark: str = "") -> str:
    """Encode the vectors that a subscriber has seen as a cursor.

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
    indexes = {origin: index for index, origin in enumerate(newest)}
    encoded = [
        (shards, [(indexes[origin], newest[origin] - stamp) for origin, stamp in vector.items()])
        for vector, shards in groups.items()
    ]
    plain: _Plain = [_packed(origin) for origin in newest], list(newest.values()), encoded
    return f"{_text_of(plain)}{_MARK}{mark}" if mark else _text_of(plain)


def write_shard_cursor(shard: ShardId, vector: VersionVector) -> str:
    """Return `write_cursor` for one shard without a mark, as nearly every diff needs it.

    >>> vector = VersionVector({"a/w1/1": 7, "a/w0/1": 5})
    >>> write_shard_cursor(ShardId(3), vector) == write_cursor({ShardId(3): vector})
    True
    """
    names, ages = _table_of(tuple(origins := sorted(vector.origins())))
    return _text_of((names, [*map(vector.get, origins)], [([shard], ages)]))


@lru_cache(maxsize=256)
def _table_of(origins: tuple[Origin, ...]) -> tuple[list[bytes], list[tuple[int, int]]]:
    return [*map(_packed, origins)], [(index, 0) for index in range(len(origins))]


def _text_of(plain: _Plain) -> str:
    return base64.urlsafe_b64encode(_ENCODER.encode(plain)).rstrip(b"=").decode()


def read_cursor(cursor: str | None, keys: KeyRange | None = None) -> dict[ShardId, VersionVector]:
    """Decode a cursor into a vector per shard.

    The result is empty if the cursor is unreadable, or restricted to a key range other than `keys`.
    """
    if cursor is None or len(cursor) > _CHARACTERS_MAX:
        return {}
    mark = read_mark(cursor)
    if mark.startswith(_RANGE) and mark != mark_of_range(keys):
        return {}
    try:
        text = cursor.partition(_MARK)[0]
        raw = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
        names, newest, encoded = _DECODER.decode(raw)
        table = list(zip(map(_unpacked, names), newest, strict=True))
        found: dict[ShardId, VersionVector] = {}
        for shards, ages in encoded:
            seen = {table[index][0]: Stamp(table[index][1] - age) for index, age in ages}
            found.update(dict.fromkeys(map(ShardId, shards), VersionVector(seen)))
    except binascii.Error, ValueError, IndexError, msgspec.DecodeError, CrdtError:
        return {}
    return found


@lru_cache(maxsize=4096)
def _packed(origin: Origin) -> bytes:
    name, _, incarnation = origin.rpartition("/")
    if name and len(incarnation) == _INCARNATION_DIGITS and not incarnation.strip(_HEX):
        return name.encode() + bytes.fromhex(incarnation)
    return _PLAIN_TEXT + origin.encode()


def _unpacked(packed: bytes) -> Origin:
    if packed.startswith(_PLAIN_TEXT):
        return Origin(packed[1:].decode())
    return Origin(f"{packed[:-_INCARNATION_BYTES].decode()}/{packed[-_INCARNATION_BYTES:].hex()}")


def has_other_incarnation(origin: Origin, vector: VersionVector) -> bool:
    """Return whether the vector has another incarnation of the origin's worker."""
    name = name_of(origin)
    return any(other != origin and name_of(other) == name for other, _ in vector.items())


def is_departed(origin: str, members: Collection[NodeName]) -> bool:
    """Return whether `members` has nodes of an origin's zone, but not the origin's own.

    For the members of a shard, such an origin has ended like a replaced incarnation, but no vector
    shows a successor.

    >>> [is_departed(one, [NodeName("a/w0")]) for one in ("a/w0/1", "a/w1/1", "b/w1/1")]
    [False, True, False]
    """
    return name_of(origin) not in members and zone_of(origin) in map(zone_of, members)


def departed_in(vector: VersionVector, members: Collection[NodeName]) -> list[Origin]:
    """Return the origins of a vector for which `is_departed` holds."""
    return [origin for origin, _ in vector.pairs() if is_departed(origin, members)]


def without_dead(
    vector: VersionVector, ours: VersionVector, members: Collection[NodeName] = ()
) -> VersionVector:
    """Return `vector` without the incarnations that `ours` has dropped for a newer one.

    An incarnation newer than all of ours is kept, because we have yet to see it, unless its worker
    is not among the shard's `members`.
    """
    dead = [
        origin
        for origin in vector.origins()
        if origin not in ours
        and (is_departed(origin, members) or any(is_newer(o, origin) for o in ours.origins()))
    ]
    return vector.without(dead) if dead else vector


def replaced_origins(vector: VersionVector, before: WallMs) -> list[Origin]:
    """Return the origins silent since `before` whose seat another incarnation in the vector has.

    That is a newer one, or one that is still heard: behind a cut, an old one can outlast its heir.
    """
    heard = {name_of(one) for one, stamp in vector.items() if stamp_wall(stamp) > before}
    return [
        origin
        for origin, stamp in vector.items()
        if stamp_wall(stamp) <= before
        and (name_of(origin) in heard or any(is_newer(o, origin) for o in vector.origins()))
    ]


def with_forgotten(cursor: VersionVector, ours: VersionVector, before: WallMs) -> VersionVector:
    """Extend a cursor by the dead incarnations that its writer has forgotten and we still have.

    These have been silent since `before`. Where the cursor was written, their rows had been dropped
    or rewritten, so the subscriber lacks none of them.
    """
    forgotten = {
        origin: stamp
        for origin, stamp in ours.items()
        if stamp_wall(stamp) <= before
        and origin not in cursor
        and has_other_incarnation(origin, cursor)
    }
    return cursor.merge(VersionVector(forgotten)) if forgotten else cursor


def after_changes(seen: VersionVector, ours: VersionVector, oldest: Stamp) -> VersionVector:
    """Return a subscriber's vector after it receives our changes, stamped `oldest` or later.

    The subscriber may have had a newer version of a row from another gateway, and our change
    overwrites that. So of the stamps that we lack, only those before `oldest` still count as seen.

    >>> seen, ours = VersionVector({"a/w0/1": 9, "a/w1/1": 3}), VersionVector({"a/w1/1": 7})
    >>> after_changes(seen, ours, 5)
    VersionVector({'a/w0/1': 4, 'a/w1/1': 3})
    """
    beyond = seen.beyond(ours)
    newer = [origin for origin, stamp in beyond.items() if stamp >= oldest]
    if not newer:
        return seen
    before = VersionVector(dict.fromkeys(newer, Stamp(oldest - 1)))
    return seen.without(newer).merge(before).merge(ours.meet(seen))


def superseded_since(row: Row, outlasts_ms: int) -> Stamp:
    """Return the earliest stamp that a version which supersedes this row can have.

    A partitioned node may write a tombstone up to `outlasts_ms` after the device resumed elsewhere.
    """
    return row.stamp if row.live else Stamp(max(1, row.stamp - pack_stamp(outlasts_ms, 0)))


def complete_until(vector: VersionVector) -> WallMs:
    """Return the time up to which a vector covers the newest incarnation of each worker."""
    newest = {name_of(origin): stamp for origin, stamp in vector.items()}
    return WallMs(min((stamp_wall(stamp) for stamp in newest.values()), default=0))


def is_stale(
    cursor: VersionVector,
    ours: VersionVector,
    *,
    wall: WallMs,
    horizon_ms: int,
    checked: bool = False,
    members: Collection[NodeName] = (),
) -> bool:
    """Return whether the diff from `cursor` to `ours` cannot be computed.

    A diff is possible for all writes within the horizon, because tombstones are kept for longer.
    For an origin missing from the cursor, no write is older than the origin's start. A cursor is
    also stale if we could never catch up with it: it has an unknown zone, or an unknown origin from
    before the horizon.

    If the cursor has a dead incarnation that we have forgotten, a diff would omit the rows dropped
    with it. Such a cursor is stale, unless `checked` is set and we are behind the rest of it: a
    snapshot would undo newer changes that the subscriber has seen. Set `checked` only if the
    subscriber will get a checksum once we have caught up, which reveals the leftover rows. A worker
    that is no longer among the shard's `members` counts as dead, since we never catch up with it.
    """
    limit = wall - horizon_ms
    if not cursor:
        return False
    remaining = without_dead(cursor, ours, members)
    if len(remaining) < len(cursor) and (not checked or ours.dominates(remaining)):
        return True
    zones = {zone_of(origin) for origin in ours.origins()}
    if any(
        zone_of(origin) not in zones or (origin not in ours and stamp_wall(stamp) <= limit)
        for origin, stamp in remaining.pairs()
    ):
        return True
    return any(
        cursor[origin] < stamp and max(stamp_wall(cursor[origin]), started_wall(origin)) <= limit
        for origin, stamp in ours.items()
    )
