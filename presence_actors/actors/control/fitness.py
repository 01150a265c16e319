"""Remembers on which machines a node can start. Does no I/O: `machine_checks` asks them.

A shared Ray has machines that lack the release, or whose ports a neighbour has taken. So a machine
gets its first node only after a check. That also has Ray install the code that a job has brought,
which can take minutes that a moving node must not wait.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from presence_actors.actors.directory import Machine
from presence_actors.core.instants import Instant

#: A failed check is repeated after the first span, and each further one after twice as long.
_AGAIN_MS: Final = (15_000, 60_000)
#: A node waits this long for the check of the machine that has its file, and then starts elsewhere.
_AWAITED_MS: Final = 10_000


class _Failure(NamedTuple):
    hindrance: str
    at: Instant
    wait_ms: int


class Fitness:
    """The results of the checks, by Ray node. A machine that restarts is checked again.

    Args:
        fit: The Ray nodes that have passed already.
    """

    def __init__(self, fit: Iterable[str] = ()) -> None:
        self._fit = {*fit}
        self._failures: dict[str, _Failure] = {}
        #: {Ray node whose check is under way: when that began}.
        self._asked: dict[str, Instant] = {}

    def judged(
        self, machines: Mapping[str, Machine], used: Collection[str], now: Instant
    ) -> dict[str, Machine]:
        """Return Ray's list with the results. A node that has started, in `used`, is proof too."""
        self._fit.update(one for one in used if one not in self._failures)
        return {address: self._judged(one, now) for address, one in machines.items()}

    def take_due(self, machines: Mapping[str, Machine], now: Instant) -> list[str]:
        """Return the addresses of the machines to check now. Pass each result to `note`."""
        due = [
            address
            for address, one in machines.items()
            if one.is_wanted and one.ray_node not in self._fit and one.ray_node not in self._asked
            if not (last := self._failures.get(one.ray_node)) or now >= last.at + last.wait_ms
        ]
        self._asked |= {machines[address].ray_node: now for address in due}
        return due

    def note(self, ray_node: str, hindrance: str, now: Instant) -> None:
        """Record why a node cannot start on a machine; empty if it can."""
        self._asked.pop(ray_node, None)
        last = self._failures.pop(ray_node, None)
        if hindrance:
            self._fit.discard(ray_node)
            wait_ms = _AGAIN_MS[0] if last is None else min(2 * last.wait_ms, _AGAIN_MS[1])
            self._failures[ray_node] = _Failure(hindrance, now, wait_ms)
        else:
            self._fit.add(ray_node)

    def _judged(self, machine: Machine, now: Instant) -> Machine:
        if not machine.is_wanted or machine.ray_node in self._fit:
            return machine
        if failure := self._failures.get(machine.ray_node):
            return replace(machine, is_wanted=False, hindrance=failure.hindrance)
        is_awaited = now < self._asked.get(machine.ray_node, now) + _AWAITED_MS
        return replace(machine, is_wanted=is_awaited, is_checked=False)
