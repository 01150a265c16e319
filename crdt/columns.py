"""Encodes columns: numbers as raw little-endian bytes, strings as one text plus their lengths.

Nothing is encoded as a MessagePack array. The decoder can therefore forbid arrays, the only way for
a few bytes to request a large allocation, and no number needs a Python object.

Numbers take the narrowest of 1, 2, 4 or 8 bytes that fits the column's maximum. The width is not
sent: it follows from the size of the column and the number of rows.

Every reader validates its input and raises `DecodeError`.
"""

from __future__ import annotations

from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Final

import msgpack
import numpy as np

from crdt.errors import CrdtError, DecodeError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from numpy.typing import NDArray

    type Narrow = np.uint8 | np.uint16 | np.uint32 | np.uint64

_DTYPE_OF_WIDTH: Final = {1: "<u1", 2: "<u2", 4: "<u4", 8: "<u8"}
#: The narrowest dtype for a number, indexed by its length in bytes.
_DTYPE_FOR_BYTES: Final = ("<u1", "<u1", "<u2", "<u4", "<u4", "<u8", "<u8", "<u8", "<u8")
#: More than any message can hold; keeps sums of lengths far from overflow.
_LENGTH_MAX: Final = 1 << 40
_NUMBER_MAX: Final = (1 << 64) - 1
_NO_NUMBERS: Final = np.empty(0, dtype=np.uint64)


def encode_map(fields: dict[str, object], *, version: int, what: str) -> bytes:
    """Encode a message as a version byte and one MessagePack map."""
    try:
        body: bytes = msgpack.packb(fields, use_bin_type=True)
    except UnicodeEncodeError as error:
        raise CrdtError(
            what,
            f"a string cannot be written as UTF-8 ({error.reason})",
            "reject such strings on input",
        ) from error
    return bytes((version,)) + body


def decode_map(data: bytes, *, version: int, size_max: int, what: str) -> object:
    """Decode the output of `encode_map`. Time and memory are linear in the size of any input."""
    if len(data) > size_max:
        raise DecodeError(what, f"{len(data)} bytes are more than {size_max}")
    if not data or data[0] != version:
        raise DecodeError(what, f"it does not begin with version {version}")
    try:
        # Forbid arrays and extensions: an array is allocated at its declared length.
        obj: object = msgpack.unpackb(
            memoryview(data)[1:],
            raw=False,
            strict_map_key=True,
            max_array_len=0,
            max_ext_len=0,
        )
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        raise DecodeError(what, f"not a MessagePack map ({type(error).__name__})") from error
    return obj


def write_numbers(numbers: NDArray[np.uint64] | NDArray[np.uint8] | Sequence[int]) -> bytes:
    """Encode unsigned numbers in the narrowest width that fits them all.

    >>> write_numbers([1, 2, 256]).hex()
    '010002000001'
    """
    if not isinstance(numbers, np.ndarray):
        try:
            # Most inputs are small lengths, for which building an array would dominate the cost.
            return bytes(numbers)
        except ValueError, TypeError:
            pass
    elif numbers.dtype == np.uint8:
        return numbers.tobytes()
    column = np.asarray(numbers, dtype=np.uint64)
    return _narrow(column, int(column.max())) if len(column) else b""


def _narrow(column: NDArray[np.uint64], greatest: int) -> bytes:
    return column.astype(_DTYPE_FOR_BYTES[(greatest.bit_length() + 7) // 8]).tobytes()


def read_numbers(obj: object, count: int, where: str) -> NDArray[np.uint64]:
    """Decode ``count`` numbers encoded by `write_numbers`."""
    return read_narrow(obj, count, where).astype(np.uint64)


def read_narrow(obj: object, count: int, where: str) -> NDArray[Narrow]:
    """Decode like `read_numbers`, but keep the wire width, which is faster to scan."""
    if not isinstance(obj, bytes):
        raise DecodeError(where, f"expected bytes, got {type(obj).__name__}")
    if count == 0:
        if obj:
            raise DecodeError(where, f"expected no bytes for no rows, got {len(obj)}")
        return _NO_NUMBERS
    width, rest = divmod(len(obj), count)
    if rest or width not in _DTYPE_OF_WIDTH:
        raise DecodeError(where, f"{len(obj)} bytes do not hold {count} numbers")
    return np.frombuffer(obj, dtype=_DTYPE_OF_WIDTH[width])


def write_spread(numbers: NDArray[np.uint64]) -> dict[str, object]:
    """Encode numbers in a narrow range as their minimum and the offsets from it.

    >>> write_spread(np.array([1000, 1007], dtype=np.uint64))["least"]
    1000
    """
    if not len(numbers):
        return {"least": 0, "above": b""}
    least, greatest = int(numbers.min()), int(numbers.max())
    if least == greatest:
        return {"least": least, "above": b""}
    return {"least": least, "above": _narrow(numbers - np.uint64(least), greatest - least)}


def read_spread(obj: object, count: int, where: str) -> NDArray[np.uint64]:
    """Decode ``count`` numbers encoded by `write_spread`."""
    fields = read_map(obj, ("least", "above"), where)
    least = read_count(fields["least"], _NUMBER_MAX, f"{where}.least")
    if fields["above"] == b"":
        return np.full(count, least, dtype=np.uint64)
    above = read_narrow(fields["above"], count, f"{where}.above")
    if least > _NUMBER_MAX - int(above.max(initial=0)):
        raise DecodeError(where, "a number has more than 64 bits")
    numbers = above.astype(np.uint64)
    numbers += np.uint64(least)
    return numbers


def write_names(names: Sequence[str], index: NDArray[np.int64]) -> dict[str, object]:
    """Encode a table of distinct names, and an index into it for each row."""
    return {
        "count": len(names),
        "table": write_texts(names),
        "index": write_numbers(index.view(np.uint64)) if len(names) > 1 else b"",
    }


def read_names(obj: object, count: int, where: str) -> tuple[tuple[str, ...], NDArray[np.int64]]:
    """Decode the names and the ``count`` indices encoded by `write_names`."""
    fields = read_map(obj, ("count", "table", "index"), where)
    size = read_count(fields["count"], count, f"{where}.count")
    names = tuple(read_texts(fields["table"], size, f"{where}.table"))
    if len(frozenset(names)) < size:
        raise DecodeError(where, "a name occurs twice in its table")
    if fields["index"] == b"" and (size == 1 or not count):
        return names, np.zeros(count, dtype=np.int64)
    index = read_narrow(fields["index"], count, f"{where}.index")
    if count and int(index.max()) >= size:
        raise DecodeError(where, f"index {int(index.max())} is beyond a table of {size}")
    return names, index.astype(np.int64)


def write_texts(texts: Sequence[str]) -> dict[str, object]:
    """Encode strings as one text and their lengths in code points."""
    return {"text": "".join(texts), "lengths": write_numbers(list(map(len, texts)))}


def read_texts(obj: object, count: int, where: str) -> list[str]:
    """Decode ``count`` strings encoded by `write_texts`."""
    fields = read_map(obj, ("text", "lengths"), where)
    text = fields["text"]
    if not isinstance(text, str):
        raise DecodeError(where, f"expected a text, got {type(text).__name__}")
    pieces = _read_pieces(fields["lengths"], count, len(text), where)
    return list(map(text.__getitem__, pieces))


def write_blobs(blobs: Sequence[bytes]) -> dict[str, object]:
    """Encode byte strings as their concatenation and their lengths."""
    return {"bytes": b"".join(blobs), "lengths": write_numbers(list(map(len, blobs)))}


def read_blobs(obj: object, count: int, where: str) -> list[bytes]:
    """Decode ``count`` byte strings encoded by `write_blobs`."""
    fields = read_map(obj, ("bytes", "lengths"), where)
    whole = fields["bytes"]
    if not isinstance(whole, bytes):
        raise DecodeError(where, f"expected bytes, got {type(whole).__name__}")
    pieces = _read_pieces(fields["lengths"], count, len(whole), where)
    return list(map(whole.__getitem__, pieces))


def write_table(texts: Sequence[str]) -> dict[str, object]:
    """Encode repetitive strings as a sorted table of distinct values and an index per row."""
    table = sorted(set(texts))
    index_of = {text: index for index, text in enumerate(table)}
    return {
        "count": len(table),
        "table": write_texts(table),
        "index": write_numbers([index_of[text] for text in texts]),
    }


def read_table(obj: object, count: int, where: str) -> list[str]:
    """Decode ``count`` strings encoded by `write_table`."""
    fields = read_map(obj, ("count", "table", "index"), where)
    table = read_texts(
        fields["table"], read_count(fields["count"], count, f"{where}.count"), f"{where}.table"
    )
    if any(left >= right for left, right in pairwise(table)):
        raise DecodeError(where, "its table is not strictly ascending")
    index = read_numbers(fields["index"], count, f"{where}.index")
    if count and int(index.max()) >= len(table):
        raise DecodeError(where, f"index {int(index.max())} is beyond a table of {len(table)}")
    return [table[slot] for slot in index.tolist()]


def read_count(obj: object, count_max: int, where: str) -> int:
    """Validate and return an integer from 0 to ``count_max``."""
    # `isinstance` would accept a bool.
    if type(obj) is not int or not 0 <= obj <= count_max:
        raise DecodeError(where, f"expected a count of at most {count_max}")
    return obj


def read_map(obj: object, names: tuple[str, ...], where: str) -> dict[object, object]:
    """Validate and return a map with exactly these keys."""
    if not isinstance(obj, dict):
        raise DecodeError(where, f"expected a map, got {type(obj).__name__}")
    if len(obj) != len(names) or not all(map(obj.__contains__, names)):
        raise DecodeError(where, f"expected exactly the fields {', '.join(names)}")
    return obj


def _read_pieces(
    lengths: object, count: int, size: int, where: str
) -> Iterator[slice[int, int, None]]:
    """Decode ``count`` lengths into adjacent slices, which must add up to ``size``."""
    if isinstance(lengths, bytes) and len(lengths) == count:
        # In the common case of one byte per length, the bytes need no decoding.
        bounds = list(accumulate(lengths, initial=0))
    else:
        column = read_numbers(lengths, count, f"{where}.lengths")
        longest = int(column.max(initial=0))
        if longest > _LENGTH_MAX:
            raise DecodeError(where, f"a length of {longest} is more than any message holds")
        bounds = list(accumulate(column.tolist(), initial=0))
    if bounds[-1] != size:
        raise DecodeError(where, f"lengths add up to {bounds[-1]}, but there are {size}")
    return map(slice, bounds, bounds[1:], strict=False)
