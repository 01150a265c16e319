"""Version vectors, which record the writes that a replica has seen.

A vector maps each origin to the newest stamp seen from it, *without gaps*: a replica with the
component (o, s) has seen every write of o up to s, or a version that supersedes it. An absent
component is equivalent to zero.

Vectors decide what must be sent and what may be skipped, never which of two writes wins. The rule
"greater vector wins, else later wall clock" is not associative when clocks differ (see
`tests/unit/crdt/test_counterexamples.py`). An idle origin advances its own component by promises,
so ``now - stamp_wall(vector[origin])`` also bounds the staleness of that origin's rows.

Vectors are immutable, comparable and hashable. They form a lattice under `merge` and `meet`.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, Self

from crdt.errors import CrdtError, DecodeError
from crdt.hlc import STAMP_MAX, Origin, Stamp

if TYPE_CHECKING:
    from collections.abc import Iterable, KeysView

_NOTHING: Final[Mapping[Origin, Stamp]] = MappingProxyType({})
_ZERO: Final = Stamp(0)


class Order(Enum):
    """The result of comparing two vectors."""

    BEFORE = "before"
    AFTER = "after"
    EQUAL = "equal"
    CONCURRENT = "concurrent"


class VersionVector:
    """An immutable map of origin to the newest stamp seen, without gaps.

    >>> mine = VersionVector({Origin("a"): Stamp(3), Origin("b"): Stamp(1)})
    >>> theirs = VersionVector({Origin("a"): Stamp(2), Origin("c"): Stamp(5)})
    >>> mine.compare(theirs)
    <Order.CONCURRENT: 'concurrent'>
    >>> mine.merge(theirs)
    VersionVector({'a': 3, 'b': 1, 'c': 5})
    >>> mine.meet(theirs)
    VersionVector({'a': 2})
    """

    __slots__ = ("_components", "_hash")

    def __init__(self, components: Mapping[Origin, Stamp] = _NOTHING) -> None:
        self._hash: int | None = None
        #: Positive components only, in no particular order.
        self._components: dict[Origin, Stamp] = {}
        if not components:
            return
        for origin, stamp in components.items():
            if not 0 <= stamp <= STAMP_MAX:
                raise CrdtError(
                    f"VersionVector[{origin!r}]", f"its stamp is {stamp}", "give one of 64 bits"
                )
        self._components = {origin: stamp for origin, stamp in components.items() if stamp}

    @classmethod
    def of_positive(cls, components: dict[Origin, Stamp]) -> Self:
        """Wrap components known to be positive. The caller must not change them afterwards."""
        vector = cls.__new__(cls)
        vector._components, vector._hash = components, None  # noqa: SLF001  # our own class
        return vector

    @classmethod
    def at(cls, origin: Origin, stamp: Stamp) -> Self:
        """Return a vector with a single component.

        >>> VersionVector.at(Origin("a"), Stamp(3))
        VersionVector({'a': 3})
        """
        if not 0 <= stamp <= STAMP_MAX:
            return cls({origin: stamp})  # Raises the range error.
        return cls.of_positive({origin: stamp} if stamp else {})

    def stamps(self) -> Iterable[Stamp]:
        """Return the stamps of the positive components, unordered."""
        return self._components.values()

    def origins(self) -> KeysView[Origin]:
        """Return the origins of the positive components, unordered."""
        return self._components.keys()

    def pairs(self) -> Iterable[tuple[Origin, Stamp]]:
        """Return `items` unordered, since sorting costs more than most uses of the result."""
        return self._components.items()

    def __getitem__(self, origin: Origin) -> Stamp:
        return self._components.get(origin, _ZERO)

    def get(self, origin: Origin, default: Stamp = _ZERO) -> Stamp:
        """Return the component of an origin, or ``default`` if it is absent."""
        return self._components.get(origin, default)

    def items(self) -> list[tuple[Origin, Stamp]]:
        """Return the positive components, sorted by origin."""
        return sorted(self._components.items())

    def __len__(self) -> int:
        return len(self._components)

    def __bool__(self) -> bool:
        return bool(self._components)

    def __contains__(self, origin: object) -> bool:
        return origin in self._components

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, VersionVector):
            return NotImplemented
        return self._components == other._components

    def __hash__(self) -> int:
        if self._hash is None:
            self._hash = hash(frozenset(self._components.items()))
        return self._hash

    def __repr__(self) -> str:
        return f"VersionVector({dict(self.items())!r})"

    def __reduce__(self) -> tuple[type[VersionVector], tuple[dict[Origin, Stamp]]]:
        # Omit the cached hash, which differs between processes.
        return VersionVector, (dict(self.items()),)

    def covers(self, origin: Origin, stamp: Stamp) -> bool:
        """Return whether the write (origin, stamp) has been seen."""
        return self._components.get(origin, _ZERO) >= stamp

    def dominates(self, other: VersionVector) -> bool:
        """Return whether every component is greater than or equal to that of ``other``."""
        mine = self._components
        if mine == other._components:
            return True
        for origin, stamp in other._components.items():  # noqa: SIM110 - `all` is three times slower
            if mine.get(origin, 0) < stamp:
                return False
        return True

    def compare(self, other: VersionVector) -> Order:
        """Compare with ``other``. BEFORE means that ``other`` has seen more."""
        after, before = self.dominates(other), other.dominates(self)
        if after and before:
            return Order.EQUAL
        if after:
            return Order.AFTER
        return Order.BEFORE if before else Order.CONCURRENT

    def merge(self, other: VersionVector) -> VersionVector:
        """Return the least vector that dominates both."""
        mine = merged = self._components
        for origin, stamp in other._components.items():
            if stamp > mine.get(origin, 0):
                if merged is mine:
                    merged = mine.copy()
                merged[origin] = stamp
        return self if merged is mine else VersionVector.of_positive(merged)

    def beyond(self, other: VersionVector) -> dict[Origin, Stamp]:
        """Return the components that are ahead of ``other``, unordered."""
        stamp_of = other._components.get
        return {
            origin: stamp
            for origin, stamp in self._components.items()
            if stamp > stamp_of(origin, 0)
        }

    def meet(self, other: VersionVector) -> VersionVector:
        """Return the greatest vector that both dominate."""
        theirs = other._components
        return VersionVector.of_positive(
            {
                origin: min(stamp, theirs[origin])
                for origin, stamp in self._components.items()
                if origin in theirs
            }
        )

    def with_component(self, origin: Origin, stamp: Stamp) -> VersionVector:
        """Return this vector with one component raised to at least ``stamp``."""
        return self.merge(VersionVector.at(origin, stamp))

    def without(self, origins: Iterable[Origin]) -> VersionVector:
        """Return this vector without the components of ``origins``."""
        gone = frozenset(origins)
        return VersionVector.of_positive(
            {origin: stamp for origin, stamp in self._components.items() if origin not in gone}
        )

    def to_wire(self) -> dict[str, int]:
        """Return a dict of the positive components, sorted by origin."""
        return dict(sorted(self._components.items()))

    @classmethod
    def from_wire(cls, obj: object) -> Self:
        """Build a vector from the output of `to_wire`.

        Raises:
            DecodeError: ``obj`` is not a map from strings to 64-bit integers.
        """
        if not isinstance(obj, Mapping):
            raise DecodeError("version vector", f"expected a map, got {type(obj).__name__}")
        components: dict[Origin, Stamp] = {}
        for origin, stamp in obj.items():
            if not isinstance(origin, str):
                raise DecodeError(
                    "version vector", f"an origin is {type(origin).__name__}, not str"
                )
            # `isinstance` would accept a bool.
            if type(stamp) is not int or not 0 <= stamp <= STAMP_MAX:
                raise DecodeError(
                    "version vector", f"a component is {type(stamp).__name__}, not a 64-bit integer"
                )
            if stamp:
                components[Origin(origin)] = Stamp(stamp)
        return cls.of_positive(components)
