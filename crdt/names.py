"""Interns names as numbers: origins and holders are few, but appear in every row."""

from __future__ import annotations

from itertools import repeat
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

Name = TypeVar("Name", bound=str)


class Names(Generic[Name]):
    """Maps names to numbers and back. Number 0 is reserved for the *null* name.

    >>> names = Names[str]("")
    >>> names.number("b"), names.number("a"), names.number("b"), names[2]
    (1, 2, 1, 'a')
    >>> names.forget(1)
    >>> names.find("b"), names.used_count, names.number("c"), list(names)
    (0, 1, 1, ['a', 'c'])
    """

    __slots__ = ("_free", "_numbers", "names")

    def __init__(self, null: Name) -> None:
        #: The name of each number; the null name for a released number. Read-only.
        self.names: list[Name] = [null]
        self._numbers: dict[Name, int] = {}
        self._free: list[int] = []

    def __len__(self) -> int:
        """Return how many numbers are allocated, including released ones and 0."""
        return len(self.names)

    @property
    def used_count(self) -> int:
        """The count of names that have a number."""
        return len(self._numbers)

    def __iter__(self) -> Iterator[Name]:
        return iter(self._numbers)

    def __getitem__(self, number: int) -> Name:
        return self.names[number]

    def find(self, name: Name) -> int:
        """Return the number of a name, or 0 if it has none."""
        return self._numbers.get(name, 0)

    def number(self, name: Name) -> int:
        """Return the number of a name, assigning one if needed."""
        number = self._numbers.get(name)
        if number is None:
            if self._free:
                number = self._free.pop()
                self.names[number] = name
            else:
                number = len(self.names)
                self.names.append(name)
            self._numbers[name] = number
        return number

    def numbers(self, names: Sequence[Name]) -> tuple[list[int], list[int]]:
        """Return the number of each name (0 for the null name), and the newly assigned numbers."""
        found = list(map(self._numbers.get, names, repeat(0)))
        assigned: list[int] = []
        if 0 in found:
            for place, name in enumerate(names):
                if not found[place] and name != self.names[0]:
                    found[place] = self.number(name)
                    assigned.append(found[place])
        return found, assigned

    def forget(self, number: int) -> None:
        """Release a number. Nothing may still refer to it."""
        del self._numbers[self.names[number]]
        self.names[number] = self.names[0]
        self._free.append(number)
