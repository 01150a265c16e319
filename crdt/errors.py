"""The exceptions of this package.

::

    CrdtError                 base class; also a ValueError
    ├── StampTooFar           a stamp further in the future than the drift bound allows
    ├── DecodeError           bytes that are not a valid delta
    ├── BaseNotSeen           a delta that builds on writes this map has not seen
    ├── KeyCollision          two keys with the same hash
    ├── KeysUnknown           rows of unknown entries, without their full keys
    └── SecretDiffers         keys hashed with a different secret

A call that raises one of these leaves its object unchanged. Each error carries its data as
attributes and can be pickled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

_SYNCHRONISE: Final = (
    "synchronise the clocks of both machines, or raise drift_ms_max on every one of them"
)
_DROP: Final = "drop the message; the sender or the transport is faulty"


class Vector(Protocol):
    """The part of `VersionVector` that errors use, declared here to avoid an import cycle."""

    def items(self) -> Sequence[tuple[str, int]]:
        """Return the (origin, stamp) of each component."""


class CrdtError(ValueError):
    """A call violated a rule of this package. The message gives location, problem and remedy.

    >>> print(CrdtError("LWWMap.put", "2 keys but 3 stamps", "give one stamp for each key"))
    LWWMap.put: 2 keys but 3 stamps; give one stamp for each key
    """

    def __init__(self, where: str, problem: str, remedy: str) -> None:
        super().__init__(where, problem, remedy)
        self.where = where
        self.problem = problem
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.where}: {self.problem}; {self.remedy}"


class StampTooFar(CrdtError):
    """A stamp is ahead of the local clock by more than the drift bound."""

    def __init__(
        self, stamp: int, wall_ms: int, drift_ms_max: int, remedy: str = _SYNCHRONISE
    ) -> None:
        super().__init__(
            f"stamp {stamp}",
            f"it is {(stamp >> 16) - wall_ms} ms ahead of the local clock ({wall_ms} ms), "
            f"more than drift_ms_max ({drift_ms_max} ms) allows",
            remedy,
        )
        self.args = (stamp, wall_ms, drift_ms_max, remedy)
        self.stamp = stamp
        self.wall_ms = wall_ms
        self.drift_ms_max = drift_ms_max


class DecodeError(CrdtError):
    """External input is malformed."""

    def __init__(self, where: str, problem: str, remedy: str = _DROP) -> None:
        super().__init__(where, problem, remedy)


class BaseNotSeen(CrdtError):
    """A delta builds on writes that this map has not seen."""

    def __init__(self, base: Vector, seen: Vector) -> None:
        seen_of = dict(seen.items())
        gaps = [
            f"{origin} up to {stamp} (seen {seen_of.get(origin, 0)})"
            for origin, stamp in base.items()
            if seen_of.get(origin, 0) < stamp
        ]
        super().__init__(
            "LWWMap.apply",
            f"the delta builds on writes not seen here: {', '.join(gaps)}",
            "answer with your own vector, so that the sender extracts what is missing",
        )
        self.args = (base, seen)
        self.base = base
        self.seen = seen


class KeyCollision(CrdtError):
    """Two keys have the same hash. Their rows are never merged."""

    def __init__(self, held: tuple[str, str, str], other: tuple[str, str, str]) -> None:
        super().__init__(
            "LWWMap",
            f"the keys {held} and {other} have the same hash",
            "give the cluster a different secret, which changes all hashes",
        )
        self.args = (held, other)
        self.held = held
        self.other = other


class KeysUnknown(CrdtError):
    """Rows arrived without full keys, for entries that this map never had or has dropped."""

    def __init__(self, count: int) -> None:
        super().__init__(
            "ColumnarMap.apply",
            f"{count} rows belong to unknown entries and arrived without full keys",
            "reply that no entries are known, so that the sender resends them with full keys",
        )
        self.args = (count,)
        self.count = count


class SecretDiffers(CrdtError):
    """Keys were hashed with a different secret than this map uses."""

    def __init__(self, theirs: str, ours: str) -> None:
        super().__init__(
            "ColumnarMap.apply",
            f"the keys are hashed under the secret {theirs}, those of this map under {ours}",
            "give every zone of the cluster the same secret",
        )
        self.args = (theirs, ours)
        self.theirs = theirs
        self.ours = ours
