"""A dict whose copies converge: `LWWMap` with a clock, an origin and an exchange of its own.

A peer's request says what it has seen: its vector, and for each sender how far it has read that
sender's change log. Parts of a delta advance only that position. The part that reaches the end of
the log advances the vector, provided that the receiver has everything before it. So the sender
keeps no state for a peer, and no delta can do harm, whenever and wherever it arrives.

A file is a delta with the whole map. Loading it makes a new origin, since the file may be a copy or
a backup, and so lack writes of the origin that saved it. An origin is forgotten once all its rows
are replaced. At worst, a peer then sends such a row again, and it loses again.

Users store deltas, so each version stays readable. Version 1 is a version byte and one MessagePack
map. Version 2 adds the CRC-32 of both. A request needs none: an answer counts only as far as the
receiver has what the request claimed.

This is the one module of the package that reads the time, draws a name and opens files.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import time
import uuid
import zlib
from collections.abc import MutableMapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

import msgpack

from crdt.columns import decode_map, encode_map, read_map
from crdt.delta import Delta
from crdt.errors import CrdtError, DecodeError, StampTooFar
from crdt.hlc import WALL_MS_MAX, HybridClock, Origin, Stamp, pack_stamp, stamp_wall
from crdt.lww_map import LWWMap
from crdt.rows import REMOVED, Key, Row, Rows
from crdt.version_vector import VersionVector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: The first bytes of a delta and of a request.
_UNCHECKED_VERSION: Final = 1
_DELTA_VERSION: Final = 2
_REQUEST_VERSION: Final = 0x81
_CHECKSUM_BYTES: Final = 4
_LIVE: Final = 1
_DRIFT_MS_MAX: Final = 60_000
#: Each run of a peer is a new sender. Of those whose logs we have read to the end, this many of the
#: latest keep their position. Any other scans its whole log once more.
_FINISHED_MAX: Final = 32
_NOTHING_SEEN: Final = VersionVector()
_CLOCK_REMEDY: Final = (
    "set the clocks of both machines right, and call restamp() on the copy that sent it; "
    "to read a file of your own, use ReplicatedMap.load()"
)
_FILE_REMEDY: Final = "restore the file from a backup, or delete it and get the map from a peer"
#: A value comes back as its writer has set it, which no type can say.
type _Value = Any  # type: ignore[explicit-any]


class _Part(NamedTuple):
    """What a peer lacks of a sender's change log, between two positions."""

    sender: str
    after: int
    reached: int
    delta: Delta


class ReplicatedMap(MutableMapping[str, _Value]):
    """One copy of a map from strings to values, in which the last write of each key wins.

    >>> here, there = ReplicatedMap(), ReplicatedMap()
    >>> here["alice"] = {"room": "lobby"}
    >>> there.merge(here.delta_for(there.seen()))
    ['alice']
    >>> dict(there)
    {'alice': {'room': 'lobby'}}
    """

    __slots__ = ("_clock", "_drift_ms_max", "_finished", "_map", "_now", "_origin", "_positions")

    def __init__(
        self, *, clock: Callable[[], float] = time.time, drift_ms_max: int = _DRIFT_MS_MAX
    ) -> None:
        """Create an empty copy.

        Args:
            clock: Returns the time in seconds since 1970.
            drift_ms_max: How far another copy's clock may be ahead of this one.
        """
        if drift_ms_max < 0:
            problem = f"drift_ms_max is {drift_ms_max}"
            raise CrdtError("ReplicatedMap", problem, "give milliseconds, 0 or more")
        self._now = clock
        self._drift_ms_max = drift_ms_max
        self._begin_with(Delta.nothing(Stamp(0)))

    def _begin_with(self, whole: Delta) -> None:
        """Become a new writer that has only this state."""
        self._origin = Origin(uuid.uuid4().hex)
        # Only `merge` bounds the drift. What a copy has already is never too far ahead for it.
        self._clock = HybridClock(drift_ms_max=WALL_MS_MAX, last=_newest_stamp(whole))
        self._map = LWWMap(drift_ms_max=WALL_MS_MAX)
        self._map.apply(whole, wall_ms=0)
        #: {sender: up to which position we have all of its change log}.
        self._positions: dict[str, int] = {}
        #: The senders whose last part we have merged, the latest last.
        self._finished: dict[str, None] = {}

    # Reading and writing.

    def __getitem__(self, key: str) -> _Value:
        """Return a copy of a key's value."""
        if (row := self._live_row(key)) is None:
            raise KeyError(key)
        return _unpacked(row.value)

    def __contains__(self, key: object) -> bool:
        return self._live_row(key) is not None

    def __iter__(self) -> Iterator[str]:
        return (row.key[0] for row in self._map.live_rows())

    def __len__(self) -> int:
        return len(self._map)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {dict(self.items())!r}>"

    def items(self) -> list[tuple[str, _Value]]:  # type: ignore[override]
        """Return a list of the keys with their values, sorted by key."""
        return [(row.key[0], _unpacked(row.value)) for row in self._map.live_rows()]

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
        """Remove a key, also one that is absent. That beats earlier writes that arrive later."""
        self._write(key, REMOVED, b"")

    def __setitem__(self, key: str, value: object) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self.delete(key)

    def clear(self) -> None:
        """Delete each key that this copy has."""
        for key in self:
            self.delete(key)

    def _live_row(self, key: object) -> Row | None:
        row = self._map.get(_key_of(key)) if isinstance(key, str) else None
        return row if row is not None and row.live else None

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
        self._map.apply(delta, wall_ms=wall_ms)

    def _wall_ms(self) -> int:
        return int(1_000 * self._now())

    # Exchanging changes.

    def seen(self) -> bytes:
        """Return what this copy has seen, for a peer's `delta_for`."""
        fields = {"vector": self._map.vector.to_wire(), "positions": self._positions}
        return encode_map({**fields}, version=_REQUEST_VERSION, what="seen")

    def delta_for(self, seen: bytes | None = None, *, limit: int | None = None) -> bytes:
        """Return what a peer lacks, for its `merge`. That is empty if it lacks nothing.

        Args:
            seen: The peer's `seen()`. Without it, the delta is the whole map, and never empty.
            limit: The most keys in the delta. The peer's next `seen()` asks for the rest.

        Raises:
            DecodeError: ``seen`` is no result of `seen()`.
        """
        if seen is None:
            self._forget_writers()
        base, after = (_NOTHING_SEEN, 0) if seen is None else _decode_request(seen, self._origin)
        rows, reached, is_last = self._map.missing(base, after=after, limit=limit)
        is_known = after == reached or base.dominates(self._map.vector)
        if seen is not None and is_known and not len(rows):
            return b""
        delta = Delta(base, self._map.vector if is_last else _NOTHING_SEEN, rows, self._clock.last)
        return _encode_part(_Part(self._origin, after, reached, delta))

    def merge(self, delta: bytes) -> list[str]:
        """Merge a result of `delta_for`, and return the keys to which it has brought a later write.

        Raises:
            DecodeError: The bytes are damaged. Nothing has changed.
            StampTooFar: The sender's times are too far ahead. Nothing has changed.
        """
        if delta == b"":
            return []
        sender, after, reached, part = _decode_part(_bytes_of(delta, "delta", "delta_for()"))
        newest, wall_ms = _newest_stamp(part), self._wall_ms()
        if stamp_wall(newest) > wall_ms + self._drift_ms_max:
            raise StampTooFar(newest, wall_ms, self._drift_ms_max, _CLOCK_REMEDY)
        position = self._positions.get(sender, 0)
        follows = after <= position and self._map.vector.dominates(part.base)
        if not follows:  # It was meant for a copy that has more. Its rows are still true.
            part = Delta(_NOTHING_SEEN, _NOTHING_SEEN, part.rows, part.clock)
        changes = self._map.apply(part, wall_ms=wall_ms)
        self._clock.observe(newest, wall_ms)
        if follows:
            self._keep_position(sender, max(position, reached), is_finished=bool(part.new))
        if changes:
            self._forget_writers()
        return sorted(row.key[0] for row in changes.rows)

    def _keep_position(self, sender: str, position: int, *, is_finished: bool) -> None:
        self._positions[sender] = position
        self._finished.pop(sender, None)
        if is_finished:
            self._finished[sender] = None
        if len(self._finished) > _FINISHED_MAX:
            oldest = next(iter(self._finished))
            del self._finished[oldest], self._positions[oldest]

    def _forget_writers(self) -> None:
        """Forget the origins of which no row is left."""
        self._map.columns.forget_origins(self._map.vector.origins())

    def restamp(self) -> list[str]:
        """Write again, at the present time, what is dated too far ahead. Return those keys.

        Call it once a clock that was ahead is right, so that peers accept this copy's deltas again.
        Under a clock that is behind, it would make sound writes lose to older ones.
        """
        wall_ms, whole = self._wall_ms(), self._map.state()
        limit = pack_stamp(min(wall_ms + self._drift_ms_max + 1, WALL_MS_MAX), 0)
        if self._clock.last < limit:
            return []
        sound = [row for row in whole.rows if row.stamp < limit]
        ahead = [row for row in whole.rows if row.stamp >= limit]
        # The vector must not cover a row that we drop. A copy whose clock was as wrong may have
        # accepted it, and the two could then differ for ever.
        ahead_origins = {origin for origin, stamp in whole.new.pairs() if stamp >= limit}
        components = dict(whole.new.without(ahead_origins).pairs())
        for row in sound:
            if row.origin in ahead_origins:
                components[row.origin] = max(row.stamp, components.get(row.origin, row.stamp))
        # Also later than a write of this very millisecond, which a dropped row may have replaced.
        clock = pack_stamp(wall_ms + min(1, self._drift_ms_max), 0)
        self._begin_with(Delta(_NOTHING_SEEN, VersionVector(components), Rows.of(sound), clock))
        for row in ahead:
            self._write(row.key[0], row.status, row.value)
        return [row.key[0] for row in ahead]

    # Files and pickles.

    def save(self, path: str | os.PathLike[str]) -> None:
        """Write the whole map to a file. After a crash, the file has the old map or the new one."""
        _replace_file(Path(path).resolve(), self.delta_for())

    @classmethod
    def load(
        cls,
        path: str | os.PathLike[str],
        *,
        clock: Callable[[], float] = time.time,
        drift_ms_max: int = _DRIFT_MS_MAX,
    ) -> Self:
        """Return a new copy with the contents of a saved map, whatever the clock says.

        Raises:
            DecodeError: The file is empty or damaged, or has only a part of a map.
            OSError: The file cannot be read.
        """
        content, loaded = Path(path).read_bytes(), cls(clock=clock, drift_ms_max=drift_ms_max)
        try:
            part = _decode_part(content)
        except DecodeError as error:
            raise DecodeError(os.fspath(path), error.problem, _FILE_REMEDY) from error
        if part.after or part.delta.base:
            problem = "it has only what one copy lacked"
            raise DecodeError(os.fspath(path), problem, "give its bytes to merge()")
        loaded._begin_with(part.delta)
        return loaded

    def __getstate__(self) -> tuple[Callable[[], float], int, bytes]:
        return self._now, self._drift_ms_max, self.delta_for()

    def __setstate__(self, state: tuple[Callable[[], float], int, bytes]) -> None:
        self._now, self._drift_ms_max, whole = state
        self._begin_with(_decode_part(whole).delta)


def _key_of(key: object) -> Key:
    if not isinstance(key, str):
        raise CrdtError("ReplicatedMap", f"the key {key!r} is no string", "convert it with str()")
    return (key, "", "")


def _unpacked(value: bytes) -> object:
    return msgpack.unpackb(value, strict_map_key=False)


def _newest_stamp(delta: Delta) -> Stamp:
    return Stamp(max(delta.clock, int(delta.rows.stamps.max(initial=0)), *delta.new.stamps()))


def _encode_part(part: _Part) -> bytes:
    fields = part._asdict() | {"delta": part.delta.to_wire()}
    encoded = encode_map(fields, version=_DELTA_VERSION, what="delta")
    return encoded + _checksum(encoded)


def _decode_part(data: bytes) -> _Part:
    if not data:
        raise DecodeError("delta", "it is empty")
    if (version := data[0]) == _DELTA_VERSION:
        data, checksum = data[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
        if checksum != _checksum(data):
            raise DecodeError("delta", "it is damaged or cut short, since its checksum differs")
    elif version != _UNCHECKED_VERSION:
        raise DecodeError("delta", "it does not begin with a version that this release knows")
    fields = _read(data, version, _Part._fields, "delta")
    if not isinstance(sender := fields["sender"], str):
        raise DecodeError("delta.sender", "expected a string")
    after, reached = (_position(fields[name], f"delta.{name}") for name in ("after", "reached"))
    delta = Delta.from_wire(fields["delta"])
    for row in delta.rows:
        try:
            if row.live:
                _unpacked(row.value)
        except (TypeError, ValueError) as error:
            raise DecodeError("delta.rows", f"the value of {row.key[0]!r} is damaged") from error
    return _Part(sender, after, reached, delta)


def _decode_request(seen: object, sender: Origin) -> tuple[VersionVector, int]:
    """Return a peer's vector, and its position in the change log of a sender."""
    data = _bytes_of(seen, "seen", "seen()")
    fields = _read(data, _REQUEST_VERSION, ("vector", "positions"), "seen")
    if not isinstance(positions := fields["positions"], dict):
        raise DecodeError("seen.positions", "expected a map")
    after = _position(positions.get(sender, 0), "seen.positions")
    return VersionVector.from_wire(fields["vector"]), after


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(_CHECKSUM_BYTES, "little")


def _bytes_of(data: object, what: str, source: str) -> bytes:
    if not isinstance(data, bytes | bytearray | memoryview):
        raise CrdtError(what, f"it is a {type(data).__name__}", f"give the bytes of {source}")
    return bytes(data)


def _read(data: bytes, version: int, names: tuple[str, ...], what: str) -> dict[object, object]:
    return read_map(decode_map(data, version=version, size_max=len(data), what=what), names, what)


def _position(number: object, where: str) -> int:
    if type(number) is not int or number < 0:
        raise DecodeError(where, "expected a position, 0 or more")
    return number


def _replace_file(path: Path, content: bytes) -> None:
    """Write a file beside ``path``, and give it that name once all of it is on the disk."""
    temporary = path.with_name(f".{path.name}.{uuid.uuid4().hex}")
    try:
        with temporary.open("xb") as file:
            with contextlib.suppress(FileNotFoundError):
                shutil.copymode(path, temporary)
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
    if os.name == "posix":  # There, the new name is on the disk only once its folder is.
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
