"""Decides which actor moves to another machine, so that the machines share the actors evenly.

Ray cannot tell a lost machine from a head that is cut off, and would start twins of healthy nodes,
which take their links and lack their files. So all moves are the supervisor's. This module does no
I/O.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec

from presence_actors.actors.directory import Description, Directory, LeaseAnswer, Machine
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.shared.placement import worker_beside

#: How long a worker runs on another machine before that machine becomes its home.
AWAY_MS_MAX: Final = 600_000
#: The same if Ray has drained its home, which is gone for good unless it only reboots.
_REBOOT_MS: Final = 120_000
#: This long before Ray ends a machine that it drains, the remaining actors leave all at once.
LAST_CALL_MS: Final = 12_000
#: How long a machine must have gone unheard before its actors start elsewhere. After a long cut,
#: Ray restarts on all machines that it had given up, and those are back within this time.
UNHEARD_MS: Final = 20_000


class Move(msgspec.Struct, frozen=True):
    """A restart of an actor on another machine."""

    actor: str
    #: The address of that machine.
    machine: str


class Homes:
    """Decides on which machine the placement of shards expects each worker.

    Most lost machines are soon back. Their workers then return, and no shard needs to move.
    """

    def __init__(self, doubt_ms: int = AWAY_MS_MAX) -> None:
        #: A machine is not awaited for longer than the doubt about it lasts.
        self._away_ms = min(doubt_ms, AWAY_MS_MAX)
        #: {worker: since when it runs away from its home}.
        self._away_since: dict[NodeName, Instant] = {}
        #: Those of them that are no longer expected back.
        self.settled: set[NodeName] = set()

    def renew(
        self,
        homes: Mapping[NodeName, str],
        actual: Mapping[NodeName, str],
        instant: Instant,
        drained: Collection[str] = (),
    ) -> dict[NodeName, str]:
        """Return each running worker's home: its actual machine after some time there."""
        self._away_since = {
            name: self._away_since.get(name, instant)
            for name, machine in actual.items()
            if homes.get(name) not in (None, "", machine)
        }
        visiting = {
            name: homes[name]
            for name, since in self._away_since.items()
            if instant < since + self._away_ms
            if instant < since + _REBOOT_MS or homes[name] not in drained
        }
        self.settled = self._away_since.keys() - visiting
        return {**actual, **visiting}


def next_move(
    described: Sequence[Description],
    machines: Collection[str],
    homes: Mapping[NodeName, str] | None = None,
    unwanted: Collection[str] = (),
) -> Move | None:
    """Return the next move, or None if all actors are where they belong.

    An actor returns to its home machine, where its file is and where proxies expect it. Apart from
    that, an actor leaves a machine that has at least two more seats of its role than another.

    Args:
        described: The latest description of every seat.
        machines: The addresses of the live machines that are to have actors.
        homes: The home of each worker. A gateway's home is that of the worker with its index.
        unwanted: The other live machines. Their actors move first.
    """
    if not machines or {one.host for one in described} - {*machines, *unwanted}:
        return None  # An actor waits for a lost machine.
    if moves := _to_emptiest(described, machines, lambda one: one.host in unwanted):
        return moves[0]
    for seats in _by_kind(described):
        home_of = {one.actor: (homes or {}).get(worker_beside(one.name), "") for one in seats}
        move = _homeward(seats, machines, home_of) or _balancing(seats, sorted(machines), home_of)
        if move is not None:
            return move
    return None


def is_lost_to_most(
    machine: str, live: Collection[str], directory: Directory, answers: Sequence[LeaseAnswer]
) -> bool:
    """Return whether the supervisor reaches half of the machines, and none of them hears this one.

    Args:
        machine: A machine that Ray has given up.
        live: The machines that are to have actors. A new one counts, although it has no worker yet.
        directory: Tells where the seats run.
        answers: The testimony of each worker that has answered.
    """
    running = directory.roster.running if directory.roster else {}
    there = [gateway for gateway, at in running.items() if at == machine]
    testimonies = [(one.machine, one.testimony) for one in answers if one.testimony]
    if any(
        its.unheard_ms.get(one, UNHEARD_MS) < UNHEARD_MS for _, its in testimonies for one in there
    ):
        return False
    workers = {directory.machine_of(one.name) for one in directory.workers} - {None}
    witnesses = {at for at, its in testimonies if its.runs_ms >= UNHEARD_MS}
    reached = witnesses | ({*live} - workers)
    return 2 * len(reached) >= len({*reached, *workers, *running.values()})


def urgent_moves(
    described: Sequence[Description],
    machines: Mapping[str, Machine],
    *,
    silent: Collection[str],
    wall: WallMs,
) -> list[Move]:
    """Return the moves that wait neither for each other nor for a healthy cluster.

    An actor whose machine is about to end had better stop in order, which leaves no doubt. It takes
    its file along, since that may have the last copy of a shard.

    Args:
        described: The latest description of every seat.
        machines: The live machines, as Ray listed them a moment ago.
        silent: The actors that do not answer. Ray may not have noticed that their machine is lost.
        wall: The current time.
    """
    answering = [one for one in described if one.actor not in silent]
    targets = _refuges(described, machines, silent)

    def is_ending(one: Description) -> bool:
        ends_at = machines[one.host].ends_at if one.host in machines else None
        return 0 < (ends_at or 0) <= wall + LAST_CALL_MS

    return _to_emptiest(answering, targets, is_ending) if targets else []


def _refuges(
    described: Sequence[Description], machines: Mapping[str, Machine], silent: Collection[str]
) -> list[str]:
    """Return where the file of a worker in a hurry is safest: beside an actor that runs.

    That actor stores it at once, and takes it along if its own machine is the next to go.
    """
    sound = sound_machines(described, machines, silent)
    running = {one.host for one in described if one.role == "worker" and one.actor not in silent}
    return [at for at in sound if at in running] or sound


def sound_machines(
    described: Sequence[Description], machines: Mapping[str, Machine], silent: Collection[str]
) -> list[str]:
    """Return the usable machines, without those whose actors are all silent."""
    hosts = {one.host for one in described}
    doubtful = hosts - {one.host for one in described if one.actor not in silent}
    return [at for at, one in machines.items() if one.is_usable and at not in doubtful]


def _by_kind(described: Sequence[Description]) -> tuple[list[Description], list[Description]]:
    """Return one seat for each actor: the workers, and in the simulator also lone gateways."""
    workers = [one for one in described if one.role == "worker"]
    nodes = {one.actor for one in workers}
    return workers, [one for one in described if one.actor not in nodes]


def _to_emptiest(
    described: Sequence[Description],
    machines: Collection[str],
    must_move: Callable[[Description], bool],
) -> list[Move]:
    """Return a move for each actor that must."""
    moves = []
    for seats in _by_kind(described):
        load = Counter(one.host for one in seats)
        for one in seats:
            target = min(machines, key=load.__getitem__)
            if must_move(one):
                load.update({one.host: -1, target: 1})
                moves.append(Move(one.actor, target))
    return moves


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
