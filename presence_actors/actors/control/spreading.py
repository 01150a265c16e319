"""Decides which actor moves to another machine, so that the machines share the actors evenly.

Ray restarts the actors of a lost machine on any other, and never moves them back. Two replicas of
a shard may then share a machine. This module does no I/O.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec

from presence_actors.actors.directory import Description
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant

__all__ = ["AWAY_MS_MAX", "Homes", "Move", "next_move"]

#: How long a worker runs on another machine before that machine becomes its home.
AWAY_MS_MAX: Final = 600_000


class Move(msgspec.Struct, frozen=True):
    """A restart of an actor on another machine."""

    actor: str
    #: The address of that machine.
    machine: str


class Homes:
    """Decides on which machine the placement of shards expects each worker.

    Most lost machines are soon back. Their workers then return, and no shard needs to move.
    """

    def __init__(self) -> None:
        #: {worker: since when it runs away from its home}.
        self._away_since: dict[NodeName, Instant] = {}

    def renew(
        self, homes: Mapping[NodeName, str], actual: Mapping[NodeName, str], instant: Instant
    ) -> dict[NodeName, str]:
        """Return each running worker's home: its actual machine after `AWAY_MS_MAX` there."""
        self._away_since = {
            name: self._away_since.get(name, instant)
            for name, machine in actual.items()
            if homes.get(name) not in (None, "", machine)
        }
        visiting = {
            name: homes[name]
            for name, since in self._away_since.items()
            if instant < since + AWAY_MS_MAX
        }
        return {**actual, **visiting}


def next_move(
    described: Sequence[Description],
    machines: Collection[str],
    homes: Mapping[NodeName, str] | None = None,
) -> Move | None:
    """Return the next move, or None if all actors are where they belong.

    An actor returns to its home machine, where its file is and where proxies expect it. Apart from
    that, an actor leaves a machine that has at least two more seats of its role than another.

    Args:
        described: The latest description of every seat.
        machines: The addresses of the live machines.
        homes: The home of each worker. A gateway's home is that of the worker with its index.
    """
    if any(one.host not in machines for one in described):
        return None  # Ray is still restarting an actor, on a machine that is not known yet.
    workers = [one for one in described if one.role == "worker"]
    nodes = {one.actor for one in workers}
    gateways = [one for one in described if one.actor not in nodes]
    for seats in (workers, gateways):
        home_of = {
            one.actor: (homes or {}).get(NodeName(one.name.replace("/g", "/w")), "")
            for one in seats
        }
        move = _homeward(seats, machines, home_of) or _balancing(seats, sorted(machines), home_of)
        if move is not None:
            return move
    return None


def _homeward(
    seats: Sequence[Description], machines: Collection[str], home_of: Mapping[str, str]
) -> Move | None:
    """Return a move of an actor to its home. Moves to empty machines come first."""
    load = Counter(one.host for one in seats)
    at_home = Counter(one.host for one in seats if one.host == home_of[one.actor])
    moves = [
        Move(one.actor, home)
        for one in seats
        if (home := home_of[one.actor]) in machines and home != one.host
        # Otherwise an actor would return to the crowded machine that it has just left.
        if at_home[home] < load[one.host]
    ]
    return min(moves, key=lambda move: load[move.machine], default=None)


def _balancing(
    seats: Sequence[Description], machines: Sequence[str], home_of: Mapping[str, str]
) -> Move | None:
    """Return a move to the emptiest machine. Prefer visitors, then the order of a new cluster."""
    load = Counter(one.host for one in seats)
    target = min(machines, key=load.__getitem__, default="")
    costs = {
        one.actor: (one.host == home_of[one.actor], machines[index % len(machines)] != target)
        for index, one in enumerate(seats)
        if load[one.host] > load[target] + 1
    }
    return Move(min(costs, key=costs.__getitem__), target) if costs else None
