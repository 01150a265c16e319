"""A row of the gateway benchmark: a value, its baseline and its target."""

from __future__ import annotations

import msgspec

__all__ = ["Aim", "Row"]


class Aim(msgspec.Struct, frozen=True):
    """The upper bound for the ratio, or for the value if the row has no baseline."""

    most: float


class Row(msgspec.Struct, frozen=True):
    """One figure. Its JSON form adds the ratio and whether the target is met."""

    name: str
    n: int
    value: float
    unit: str
    yardstick: str | None = None
    baseline: float | None = None
    aim: Aim | None = None

    @property
    def ratio(self) -> float | None:
        """The value divided by the baseline."""
        return self.value / self.baseline if self.baseline else None

    @property
    def is_met(self) -> bool | None:
        """Whether the target is met, or None if the target or its baseline is missing."""
        if self.aim is None:
            return None
        measured = self.ratio if self.yardstick is not None else self.value
        return None if measured is None else measured <= self.aim.most

    def as_json(self) -> dict[str, object]:
        """Return the row as a JSON object."""
        return {
            "name": self.name,
            "n": self.n,
            "value": self.value,
            "unit": self.unit,
            "yardstick": self.yardstick,
            "baseline": self.baseline,
            "ratio": self.ratio,
            "aim": None if self.aim is None else self.aim.most,
            "met": self.is_met,
        }
