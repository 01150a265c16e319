"""Rows: versions of entries, in columnar batches.

A row records one write to an entry (``key``): its content (``status``, ``holder``, ``value``),
writer (``origin``), time (``stamp``) and authority (``epoch``). (origin, stamp) identifies the
write: two rows that share both are the same row.

Of two rows with the same key, the greater `Row.order` wins. The epoch is compared first, since only
the side with authority over the entry raises it. It thus supersedes all writes of an earlier
holder, regardless of clocks. An epoch is a pair (resume, move), packed into one integer and
compared in that order. With a single counter for both, a partitioned old holder that moved often
would supersede the client's new holder (see `tests/unit/crdt/test_counterexamples.py`).

Batches are sent and stored as columns, because per-row work in Python dominates the cost.
"""

from __future__ import annotations

from itertools import chain, pairwise
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple, Self

import numpy as np

from crdt.columns import (
    read_blobs,
    read_count,
    read_map,
    read_numbers,
    read_spread,
    read_table,
    read_texts,
    write_blobs,
    write_numbers,
    write_spread,
    write_table,
    write_texts,
)
from crdt.errors import CrdtError, DecodeError
from crdt.hlc import Origin, Stamp

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from numpy.typing import NDArray

#: (topic, key, session). This package interprets only the topic, and only for the topic index.
type Key = tuple[str, str, str]

#: The status of a tombstone. All other statuses are live, and opaque to this package.
REMOVED: Final = 0

EPOCH_PART_MAX: Final = (1 << 32) - 1
#: The row limit of a message. Senders split deltas into parts well below it.
ROWS_MAX: Final = 1 << 26

_FIELDS: Final = (
    "count",
    "topics",
    "keys",
    "sessions",
    "stamps",
    "origins",
    "epochs",
    "statuses",
    "holders",
    "values",
)


def pack_epoch(resume: int, move: int) -> int:
    """Return the epoch of a session's ``resume``-th resumption and its gateway's ``move``-th move.

    >>> pack_epoch(1, 0) > pack_epoch(0, 99)
    True
    """
    if not (0 <= resume <= EPOCH_PART_MAX and 0 <= move <= EPOCH_PART_MAX):
        raise CrdtError(
            "pack_epoch", f"resume is {resume}, move is {move}", "give numbers of 32 bits"
        )
    return resume << 32 | move


def epoch_resume(epoch: int) -> int:
    """Return how many times the client had tried to resume the session."""
    return epoch >> 32


def epoch_move(epoch: int) -> int:
    """Return how many times the gateway had reattached or refuted a row since the resumption."""
    return epoch & EPOCH_PART_MAX


class Row(NamedTuple):
    """One version of one entry."""

    key: Key
    stamp: Stamp
    origin: Origin
    epoch: int
    status: int
    holder: str
    value: bytes

    @property
    def order(self) -> tuple[int, Stamp, Origin]:
        """The key of the total order on versions of an entry. The greater version wins."""
        return (self.epoch, self.stamp, self.origin)

    @property
    def live(self) -> bool:
        """Whether the row is not a tombstone."""
        return self.status != REMOVED


#: `Row.order` without a call in Python, for the merge of single rows.
order_of: Final = attrgetter("epoch", "stamp", "origin")


class Rows:
    """A batch of n rows in columns. Treat it as immutable.

    >>> row = Row(("room:lobby", "alice", "s1"), Stamp(65536), Origin("eu/w1/1"), 0, 1, "g1", b"")
    >>> rows = Rows.of([row])
    >>> len(rows), rows.row(0) == row, rows.stamps.dtype
    (1, True, dtype('uint64'))
    >>> Rows.from_wire(rows.to_wire()) == rows
    True

    Attributes:
        keys: n keys, (topic, key, session) each.
        stamps: uint64[n].
        origins: n origins; (origin, stamp) identifies the write.
        epochs: uint64[n], resume << 32 | move.
        statuses: uint8[n]; `REMOVED` is a tombstone, all else is opaque.
        holders: n holder names; "" for none.
        values: n opaque byte strings.
    """

    __slots__ = ("epochs", "holders", "keys", "origins", "stamps", "statuses", "values")

    def __init__(
        self,
        *,
        keys: Sequence[Key],
        stamps: NDArray[np.uint64] | Sequence[int],
        origins: Sequence[Origin],
        epochs: NDArray[np.uint64] | Sequence[int],
        statuses: NDArray[np.uint8] | Sequence[int],
        holders: Sequence[str],
        values: Sequence[bytes],
    ) -> None:
        self.keys: list[Key] = list(keys)
        self.origins: list[Origin] = list(origins)
        self.holders: list[str] = list(holders)
        self.values: list[bytes] = list(values)
        try:
            self.stamps: NDArray[np.uint64] = _column(stamps, np.uint64)
            self.epochs: NDArray[np.uint64] = _column(epochs, np.uint64)
            self.statuses: NDArray[np.uint8] = _column(statuses, np.uint8)
        except (OverflowError, TypeError, ValueError) as error:
            raise CrdtError(
                "Rows",
                f"a number does not fit its column ({error})",
                "give stamps and epochs of 64 bits and statuses of 8, unsigned",
            ) from error
        if not (
            len(self.keys)
            == len(self.stamps)
            == len(self.origins)
            == len(self.epochs)
            == len(self.statuses)
            == len(self.holders)
            == len(self.values)
        ):
            sizes = {name: len(getattr(self, name)) for name in self.__slots__}
            raise CrdtError("Rows", f"columns differ in length: {sizes}", "give one item per row")

    @classmethod
    def of(cls, rows: Iterable[Row]) -> Rows:
        """Build a batch from these rows, in the given order."""
        columns = list(zip(*rows, strict=True))
        if not columns:
            return _NO_ROWS
        keys, stamps, origins, epochs, statuses, holders, values = columns
        return cls(
            keys=keys,
            stamps=stamps,
            origins=origins,
            epochs=epochs,
            statuses=statuses,
            holders=holders,
            values=values,
        )

    @staticmethod
    def empty() -> Rows:
        """Return the shared empty batch."""
        return _NO_ROWS

    @classmethod
    def concat(cls, *batches: Rows) -> Self:
        """Concatenate batches."""
        return cls(
            keys=list(chain.from_iterable(rows.keys for rows in batches)),
            stamps=np.concatenate([_NO_NUMBERS, *(rows.stamps for rows in batches)]),
            origins=list(chain.from_iterable(rows.origins for rows in batches)),
            epochs=np.concatenate([_NO_NUMBERS, *(rows.epochs for rows in batches)]),
            statuses=np.concatenate(
                [_NO_NUMBERS.astype(np.uint8), *(rows.statuses for rows in batches)]
            ),
            holders=list(chain.from_iterable(rows.holders for rows in batches)),
            values=list(chain.from_iterable(rows.values for rows in batches)),
        )

    def take(self, indices: Sequence[int] | NDArray[np.intp]) -> Rows:
        """Return the rows at these indices, in the given order."""
        places = np.asarray(indices, dtype=np.intp)
        listed = places.tolist()
        return Rows(
            keys=[self.keys[index] for index in listed],
            stamps=self.stamps.take(places),
            origins=[self.origins[index] for index in listed],
            epochs=self.epochs.take(places),
            statuses=self.statuses.take(places),
            holders=[self.holders[index] for index in listed],
            values=[self.values[index] for index in listed],
        )

    def row(self, index: int) -> Row:
        """Return the row at an index."""
        return Row(
            self.keys[index],
            Stamp(int(self.stamps[index])),
            self.origins[index],
            int(self.epochs[index]),
            int(self.statuses[index]),
            self.holders[index],
            self.values[index],
        )

    def canonical(self) -> Rows:
        """Return the greatest row per key, which `apply` would keep, sorted by key."""
        if all(left < right for left, right in pairwise(self.keys)):
            return self
        greatest: dict[Key, Row] = {}
        for row in self:
            rival = greatest.get(row.key)
            if rival is None or rival.order < row.order:
                greatest[row.key] = row
        return Rows.of(greatest[key] for key in sorted(greatest))

    def __len__(self) -> int:
        return len(self.keys)

    def __iter__(self) -> Iterator[Row]:
        return map(
            Row,
            self.keys,
            self.stamps.tolist(),
            self.origins,
            self.epochs.tolist(),
            self.statuses.tolist(),
            self.holders,
            self.values,
            strict=False,
        )

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Rows):
            return NotImplemented
        return (
            self.keys == other.keys
            and np.array_equal(self.stamps, other.stamps)
            and self.origins == other.origins
            and np.array_equal(self.epochs, other.epochs)
            and np.array_equal(self.statuses, other.statuses)
            and self.holders == other.holders
            and self.values == other.values
        )

    #: Arrays are not hashable, and a batch is never used as a key.
    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"Rows.of({list(self)!r})"

    def to_wire(self) -> dict[str, object]:
        """Return a dict of columns for MessagePack, in batch order."""
        return _columns_of(self)

    @classmethod
    def from_wire(cls, obj: object) -> Rows:
        """Build a batch from the output of `to_wire`.

        Raises:
            DecodeError: A field is missing or of the wrong type or length, an index points beyond
                its table, a number does not fit, a stamp is zero, or a key occurs twice.
        """
        fields = read_map(obj, _FIELDS, "rows")
        count = read_count(fields["count"], ROWS_MAX, "rows.count")
        keys: list[Key] = list(
            zip(
                read_table(fields["topics"], count, "rows.topics"),
                read_texts(fields["keys"], count, "rows.keys"),
                read_texts(fields["sessions"], count, "rows.sessions"),
                strict=True,
            )
        )
        if len(set(keys)) < count:
            raise DecodeError("rows.keys", "a key occurs twice")
        stamps = read_spread(fields["stamps"], count, "rows.stamps")
        if count and not stamps.all():
            raise DecodeError("rows.stamps", "a stamp is zero, which identifies no write")
        statuses = read_numbers(fields["statuses"], count, "rows.statuses")
        if count and int(statuses.max()) > np.iinfo(np.uint8).max:
            raise DecodeError("rows.statuses", "a status has more than 8 bits")
        return cls(
            keys=keys,
            stamps=stamps,
            origins=[Origin(text) for text in read_table(fields["origins"], count, "rows.origins")],
            epochs=read_spread(fields["epochs"], count, "rows.epochs"),
            statuses=statuses.astype(np.uint8),
            holders=read_table(fields["holders"], count, "rows.holders"),
            values=read_blobs(fields["values"], count, "rows.values"),
        )


def _column[Number: (np.uint8, np.uint64)](
    numbers: NDArray[np.uint64] | NDArray[np.uint8] | Sequence[int], kind: type[Number]
) -> NDArray[Number]:
    """Convert integers to a column. Raise `OverflowError` if one does not fit, even in an array."""
    if isinstance(numbers, np.ndarray) and numbers.dtype != kind:
        # numpy would cast an array without checking its values.
        if numbers.dtype.kind not in "iu":
            raise TypeError(f"{numbers.dtype} is not an integer type")
        numbers = numbers.tolist()
    column = np.asarray(numbers, dtype=kind)
    if column.ndim != 1:
        raise ValueError(f"it has {column.ndim} dimensions")
    return column


def _columns_of(rows: Rows) -> dict[str, object]:
    return {
        "count": len(rows),
        "topics": write_table([topic for topic, _, _ in rows.keys]),
        "keys": write_texts([key for _, key, _ in rows.keys]),
        "sessions": write_texts([session for _, _, session in rows.keys]),
        "stamps": write_spread(rows.stamps),
        "origins": write_table(rows.origins),
        "epochs": write_spread(rows.epochs),
        "statuses": write_numbers(rows.statuses),
        "holders": write_table(rows.holders),
        "values": write_blobs(rows.values),
    }


def require_unicode(rows: Rows) -> None:
    """Reject lone surrogates at the origin, since no message with one can be encoded."""
    try:
        for parts in zip(*rows.keys, strict=True):
            "".join(parts).encode()
        "".join(rows.holders).encode()
        "".join(rows.origins[:1]).encode()
    except UnicodeEncodeError as error:
        raise CrdtError(
            "LWWMap.put",
            f"a key, holder or origin is not valid Unicode ({error.reason})",
            "reject such strings on input",
        ) from error


_NO_NUMBERS: Final = np.empty(0, dtype=np.uint64)
#: Most batches are empty, so they share one object.
_NO_ROWS: Final = Rows(
    keys=(), stamps=(), origins=(), epochs=(), statuses=(), holders=(), values=()
)
