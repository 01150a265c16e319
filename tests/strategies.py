"""Hypothesis strategies for stamps, vectors, rows, deltas and histories.

Values come from small alphabets, so that keys, stamps and origins often collide. Collisions are
where merging can go wrong.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from hypothesis import strategies as st
from hypothesis.strategies import DrawFn, SearchStrategy

from crdt import (
    REMOVED,
    Delta,
    Key,
    LWWMap,
    Origin,
    Row,
    Rows,
    Stamp,
    VersionVector,
    pack_epoch,
    pack_stamp,
)

#: One name is a prefix of another, and the names are not in sorted order.
ORIGINS: Final = tuple(Origin(name) for name in ("b/w1/1", "a/w1/1", "a/w1/10", "é/w/1"))
KEYS: Final[tuple[Key, ...]] = (
    ("room:lobby", "alice", "s1"),
    ("room:lobby", "alice", "s2"),
    ("room:lobby", "bob", "s3"),
    ("user:alice", "alice", "s1"),
    ("", "", ""),
)
HOLDERS: Final = ("", "gateway-1", "gateway-2")
#: Large enough that no generated stamp is rejected.
DRIFT_MS_MAX: Final = 1_000_000
WALL_MS: Final = 1_000

origins = st.sampled_from(ORIGINS)
keys = st.sampled_from(KEYS)
epochs = st.builds(pack_epoch, st.integers(0, 2), st.integers(0, 2))
#: Half of them tombstones.
statuses = st.just(REMOVED) | st.integers(1, 3)
holders = st.sampled_from(HOLDERS)
values = st.sampled_from((b"", b"{}", b"\x00\xff"))
stamps = st.builds(pack_stamp, st.integers(1, 6), st.integers(0, 1))
vectors = st.dictionaries(origins, stamps | st.just(Stamp(0)), max_size=len(ORIGINS)).map(
    VersionVector
)

rows = st.builds(Row, keys, stamps, origins, epochs, statuses, holders, values)
#: Rows of any content, for codecs: extremes of every column, any text.
wild_rows = st.builds(
    Row,
    st.tuples(st.text(max_size=3), st.text(max_size=3), st.text(max_size=3)),
    st.integers(1, (1 << 64) - 1).map(Stamp),
    st.text(max_size=3).map(Origin),
    st.integers(0, (1 << 64) - 1),
    st.integers(0, 255),
    st.text(max_size=3),
    st.binary(max_size=5),
)


def batches(row: SearchStrategy[Row] = rows, *, size_max: int = 6) -> SearchStrategy[Rows]:
    """Generate batches of distinct keys, in any order."""
    return st.lists(row, unique_by=lambda drawn: drawn.key, max_size=size_max).map(Rows.of)


def deltas(row: SearchStrategy[Row] = rows) -> SearchStrategy[Delta]:
    """Generate well-formed deltas, most of which no real history would produce."""
    wild_vectors = st.dictionaries(
        st.text(max_size=3).map(Origin), st.integers(0, (1 << 64) - 1).map(Stamp), max_size=3
    ).map(VersionVector)
    return st.builds(
        Delta,
        vectors | wild_vectors,
        vectors | wild_vectors,
        batches(row),
        st.integers(0, (1 << 64) - 1).map(Stamp),
    )


@dataclass(frozen=True)
class History:
    """Every write ever made: the rows of each origin, by ascending stamp."""

    rows_of: dict[Origin, list[Row]]

    @property
    def rows(self) -> list[Row]:
        """All rows of all origins."""
        return [row for written in self.rows_of.values() for row in written]


@st.composite
def histories(draw: DrawFn, *, length_max: int = 6) -> History:
    """Generate histories in which (origin, stamp) identifies one row."""
    rows_of: dict[Origin, list[Row]] = {}
    for origin in ORIGINS[:3]:
        written = sorted(draw(st.lists(stamps, unique=True, max_size=length_max)))
        rows_of[origin] = [
            Row(
                draw(keys), stamp, origin, draw(epochs), draw(statuses), draw(holders), draw(values)
            )
            for stamp in written
        ]
    return History(rows_of)


@st.composite
def maps(draw: DrawFn, history: History) -> LWWMap:
    """Generate a map that has seen a prefix of each origin's writes, plus some stray rows."""
    presences = LWWMap(drift_ms_max=DRIFT_MS_MAX)
    for origin, written in history.rows_of.items():
        seen = written[: draw(st.integers(0, len(written)))]
        new = VersionVector({origin: seen[-1].stamp}) if seen else VersionVector()
        presences.apply(delta_of(seen, new=new), wall_ms=WALL_MS)
    if history.rows:
        strays = draw(st.lists(st.sampled_from(history.rows), max_size=3))
        presences.apply(delta_of(strays), wall_ms=WALL_MS)
    return presences


@st.composite
def map_triples(draw: DrawFn) -> tuple[LWWMap, LWWMap, LWWMap]:
    """Generate three maps from the same history."""
    history = draw(histories())
    return draw(maps(history)), draw(maps(history)), draw(maps(history))


def delta_of(
    written: Sequence[Row],
    *,
    base: VersionVector | None = None,
    new: VersionVector | None = None,
    clock: int = 0,
) -> Delta:
    """Return a delta of these rows. Both vectors default to empty."""
    return Delta(
        base=VersionVector() if base is None else base,
        new=VersionVector() if new is None else new,
        rows=Rows.of(written),
        clock=Stamp(clock),
    )
