"""A dict whose copies converge: `LWWMap` with a clock, an origin and an exchange of its own.

A peer's request says what it has seen: its vector, and for each sender how far it has read that
sender's change log. Parts of a delta advance only that position. The part that reaches the end of
the log advances the vector, provided that the receiver has everything before it. So the sender
keeps no state for a peer, and no delta can do harm, whenever and wherever it arrives.

This is the one module of the package that reads the time and draws a name.
"""

from __future__ import annotations

import time
import uuid
from typing import TYPE_CHECKING, Any, Final

import msgpack

from crdt.columns import decode_map, encode_map, read_map
from crdt.delta import Delta
from crdt.errors import CrdtError, DecodeError
from crdt.hlc import HybridClock, Origin, stamp_wall
from crdt.lww_map import LWWMap
from crdt.rows import REMOVED, Key
from crdt.version_vector import VersionVector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: The first bytes of a delta and of a request. Users store deltas, so each version stays readable.
_DELTA_VERSION: Final = 1
_REQUEST_VERSION: Final = 0x81
_LIVE: Final = 1
#: A value comes back as its writer has set it, which no type can say.
type _Value = Any  # type: ignore[explicit-any]


class ReplicatedMap:
    """One copy of a map from strings to values, in which the last write of each key wins.

    >>> here, there = ReplicatedMap(), ReplicatedMap()
    >>> here.set("alice", {"room": "lobby"})
    >>> there.merge(here.delta_for(there.seen()))
    ['alice']
    >>> there.get("alice")
    {'room': 'lobby'}
    """

    __slots__ = ("_clock", "_map", "_now", "_origin", "_positions")

    def __init__(
        self, *, clock: Callable[[], float] = time.time, drift_ms_max: int = 60_000
    ) -> None:
        """Create an empty copy.

        Args:
            clock: Returns the time in seconds since 1970.
            drift_ms_max: How far another copy's clock may be ahead of this one.
        """
        self._now = clock
        self._origin = Origin(uuid.uuid4().hex)
        self._clock = HybridClock(drift_ms_max=drift_ms_max)
        self._map = LWWMap(drift_ms_max=drift_ms_max)
        #: {sender: up to which position we have all of its change log}.
        self._positions: dict[str, int] = {}

    def get(self, key: str, default: object = None) -> _Value:
        """Return a copy of a key's value, or ``default`` if it has none."""
        row = self._map.get(_key_of(key))
        return _unpacked(row.value) if row is not None and row.live else default

    def set(self, key: str, value: object) -> None:
        """Set a key to a value that MessagePack can encode. It replaces all that we have merged."""
        try:
            packed = msgpack.packb(value)
            _unpacked(packed)  # A tuple packs as a key of a dict, but does not come back.
        except (TypeError, ValueError, OverflowError) as error:
            problem = f"the value of {key!r} cannot be stored ({error})"
            remedy = "use None, booleans, numbers, strings, bytes, and lists and dicts of those"
            raise CrdtError("ReplicatedMap.set", problem, remedy) from error
        self._write(key, _LIVE, packed)

    def delete(self, key: str) -> None:
        """Remove a key. That is a write too, so it also beats earlier ones that arrive later."""
        self._write(key, REMOVED, b"")

    def items(self) -> list[tuple[str, _Value]]:
        """Return the keys with their values, sorted by key."""
        return [(row.key[0], _unpacked(row.value)) for row in self._map.live_rows()]

    def __contains__(self, key: str) -> bool:
        row = self._map.get(_key_of(key))
        return row is not None and row.live

    def __iter__(self) -> Iterator[str]:
        return (row.key[0] for row in self._map.live_rows())

    def __len__(self) -> int:
        return len(self._map)

    def seen(self) -> bytes:
        """Return what this copy has seen, for a peer's `delta_for`."""
        fields = {"vector": self._map.vector.to_wire(), "positions": self._positions}
        return encode_map({**fields}, version=_REQUEST_VERSION, what="seen")

    def delta_for(self, seen: bytes | None = None, *, limit: int | None = None) -> bytes:
        """Return what a peer lacks, for its `merge`. That is empty if it lacks nothing.

        Args:
            seen: The peer's `seen()`. Without it, the delta is the whole map.
            limit: The most keys in the delta. The peer's next `seen()` asks for the rest.

        Raises:
            DecodeError: ``seen`` is no result of `seen()`.
        """
        base, after = VersionVector(), 0
        if seen is not None:
            fields = _read(seen, _REQUEST_VERSION, ("vector", "positions"), "seen")
            if not isinstance(positions := fields["positions"], dict):
                raise DecodeError("seen.positions", "expected a map")
            base = VersionVector.from_wire(fields["vector"])
            after = _position(positions.get(self._origin, 0), "seen.positions")
        rows, reached, is_last = self._map.missing(base, after=after, limit=limit)
        if not len(rows) and base.dominates(self._map.vector):
            return b""
        delta = Delta(base, self._map.vector if is_last else base, rows, self._clock.last)
        part = {"sender": self._origin, "after": after, "reached": reached}
        return encode_map({**part, "delta": delta.to_wire()}, version=_DELTA_VERSION, what="delta")

    def merge(self, delta: bytes) -> list[str]:
        """Merge a result of `delta_for`, and return the keys to which it has brought a later write.

        Raises:
            DecodeError: The bytes are damaged. Nothing has changed.
            StampTooFar: The sender's clock is too far ahead. Nothing has changed.
        """
        if delta == b"":
            return []
        fields = _read(delta, _DELTA_VERSION, ("sender", "after", "reached", "delta"), "delta")
        if not isinstance(sender := fields["sender"], str):
            raise DecodeError("delta.sender", "expected a string")
        after, reached = (_position(fields[one], f"delta.{one}") for one in ("after", "reached"))
        part, wall_ms = Delta.from_wire(fields["delta"]), self._wall_ms()
        for row in part.rows:
            _require_readable(row.key[0], row.value, is_live=row.live)
        position = self._positions.get(sender, 0)
        follows = after <= position and self._map.vector.dominates(part.base)
        if not follows:  # It was meant for a copy that has more. Its rows are still true.
            part = Delta(VersionVector(), VersionVector(), part.rows, part.clock)
        changes = self._map.apply(part, wall_ms=wall_ms)
        self._clock.observe(part.clock, wall_ms)
        if follows:
            self._positions[sender] = max(position, reached)
        return sorted(row.key[0] for row in changes.rows)

    def _write(self, key: str, status: int, value: bytes) -> None:
        wall_ms = self._wall_ms()
        delta = self._map.put(
            keys=[_key_of(key)],
            epochs=[0],
            statuses=[status],
            holders=[""],
            values=[value],
            origin=self._origin,
            stamps=[self._clock.tick(wall_ms)],
        )
        # Our own write is never too far ahead, even if the wall clock has jumped back.
        self._map.apply(delta, wall_ms=max(wall_ms, stamp_wall(delta.clock)))

    def _wall_ms(self) -> int:
        return int(1_000 * self._now())


def _key_of(key: object) -> Key:
    if not isinstance(key, str):
        raise CrdtError("ReplicatedMap", f"the key {key!r} is no string", "convert it with str()")
    return (key, "", "")


def _unpacked(value: bytes) -> object:
    return msgpack.unpackb(value, strict_map_key=False)


def _require_readable(key: str, value: bytes, *, is_live: bool) -> None:
    try:
        if is_live:
            _unpacked(value)
    except (TypeError, ValueError) as error:
        raise DecodeError("delta.rows", f"the value of {key!r} is damaged") from error


def _read(data: object, version: int, names: tuple[str, ...], what: str) -> dict[object, object]:
    if not isinstance(data, bytes | bytearray | memoryview):
        source = "seen()" if what == "seen" else "delta_for()"
        raise CrdtError(what, f"it is a {type(data).__name__}", f"give the bytes of {source}")
    decoded = decode_map(bytes(data), version=version, size_max=len(data), what=what)
    return read_map(decoded, names, what)


def _position(number: object, where: str) -> int:
    if type(number) is not int or number < 0:
        raise DecodeError(where, "expected a position, 0 or more")
    return number
