"""Draws the named shapes of a partition, as the cuts of a schedule."""

from collections.abc import Callable, Sequence
from itertools import combinations
from random import Random
from typing import Final

from presence_actors.errors import UsageError


def cut(side: Sequence[str], other: Sequence[str], way: str = "|") -> str:
    """Return the verb and the sites of a line.

    >>> cut("ca", "b", "->")
    'cut a c -> b'
    """
    return f"cut {' '.join(sorted(side))} {way} {' '.join(sorted(other))}"


def _ring(sites: str) -> list[str]:
    """Let each machine reach its two neighbours, and so another majority of five."""
    return [cut(sites[at], sites[(at + 2) % len(sites)]) for at in range(len(sites))]


def _islands(sites: str, count: int) -> list[str]:
    groups = [sites[at::count] for at in range(count)]
    return [cut(*pair) for pair in combinations(groups, 2)]


#: {topology: how many machines it takes, and its cuts for sites in any order}.
TOPOLOGIES: Final[dict[str, tuple[int, Callable[[str], list[str]]]]] = {
    "halves": (4, lambda sites: [cut(sites[:2], sites[2:])]),
    "majority": (5, lambda sites: [cut(sites[:2], sites[2:])]),
    "island": (3, lambda sites: [cut(sites[0], sites[1:])]),
    "islands": (3, lambda sites: _islands(sites, len(sites))),
    "bridge": (5, lambda sites: [cut(sites[:2], sites[3:])]),
    "majority-ring": (5, _ring),
    "broken-edge": (3, lambda sites: [cut(sites[0], sites[1])]),
    "one-way": (3, lambda sites: [cut(sites[0], sites[1:], "->")]),
    "gateway-cut": (3, lambda sites: [f"cut-gateway {sites[0]}"]),
    "zone-cut": (4, lambda sites: [cut(sorted(sites)[:2], sorted(sites)[2:])]),
}
_ISLANDS_MAX: Final = 8


def machines_for(topology: str) -> int:
    """Return how many machines a topology takes, such as `bridge` or `islands(4)`.

    Raises:
        UsageError: There is no such topology.
    """
    islands = {f"islands({count})": count for count in range(2, _ISLANDS_MAX + 1)}
    sizes = {name: size for name, (size, _) in TOPOLOGIES.items()} | islands
    if topology not in sizes:
        valid = f"{', '.join(TOPOLOGIES)}, or islands(2) to islands({_ISLANDS_MAX})"
        raise UsageError(f"unknown topology {topology!r}", remedy=f"choose one of {valid}")
    return sizes[topology]


def cuts_of(topology: str, sites: str, random: Random) -> list[str]:
    """Return the cuts that make a topology of these sites, each as a verb with its sites."""
    return TOPOLOGIES[topology.partition("(")[0]][1]("".join(random.sample(sites, len(sites))))
