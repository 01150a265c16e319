"""Decides which actor moves to another machine, so that the machines share the actors evenly.

Ray restarts the actors of a lost machine on any other, and never moves them back. Two replicas of
a shard may then share a machine. This module does no I/O.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

import msgspec

from presence_actors.actors.directory import Description, Role
from presence_actors.core.ids import NodeName

__all__ = ["Move", "next_move"]


class Move(msgspec.Struct, frozen=True):
    """A restart of an actor on another machine."""

    actor: str
    #: The address of that machine.
    machine: str


def next_move(
    described: Sequence[Description],
    machines: Collection[str],
    homes: Mapping[NodeName, str] | None = None,
) -> Move | None:
    """Return a move from a machine with at least two more seats of a role than another, or None.

    Workers move first, and a worker that can return to its home is preferred: its file is there.

    Args:
        described: The latest description of every seat.
        machines: The addresses of the live machines.
        homes: The machine on which the placement of shards expects each worker.
    """
    if any(one.host not in machines for one in described):
        return None  # Ray is still restarting an actor, on a machine that is not known yet.
    return _next_of("worker", described, machines, homes or {}) or _next_of(
        "gateway", described, machines, {}
    )


def _next_of(
    role: Role,
    described: Sequence[Description],
    machines: Collection[str],
    homes: Mapping[NodeName, str],
) -> Move | None:
    seats = [one for one in described if one.role == role]
    load = Counter(one.host for one in seats)
    possible = [
        (seat, machine)
        for seat in reversed(seats)
        for machine in sorted(machines)
        if load[seat.host] > load[machine] + 1
    ]

    def cost(move: tuple[Description, str]) -> tuple[bool, bool, int]:
        seat, machine = move
        home = homes.get(seat.name)
        return machine != home, seat.host == home, load[machine]

    if not possible:
        return None
    seat, machine = min(possible, key=cost)
    return Move(seat.actor, machine)
