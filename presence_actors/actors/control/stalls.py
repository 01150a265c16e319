"""Finds the nodes that Ray keeps although they do nothing. Does no I/O.

A process that hangs keeps its share of its machine's port, and Ray sees nothing wrong with it.
Neither does it with an actor whose process cannot start, as on a full disk.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import LeaseAnswer, Machine
from presence_actors.core.instants import Instant

#: Longer than a lease, so its clients have been told to leave. A restart costs them nothing more.
_HUNG_MS: Final = 20_000
#: The code is installed before a node is created, so this is only for its process.
START_MS: Final = 60_000


def silent_nodes(
    supervision: Supervision, machines: Mapping[str, Machine], now: Instant
) -> dict[str, str]:
    """Return the actors that have long been silent on a live machine, each with its Ray node."""
    directory, found = supervision.directory, {}
    for actor, seats in supervision.actors.items():
        at = directory.machine_of(seats[-1].node_name) or ""
        is_live = at in machines and machines[at].ray_node == directory.ray_nodes.get(at)
        if is_live and (supervision.silent_ms(actor, now) or 0) >= _HUNG_MS:
            found[actor] = machines[at].ray_node
    return found


def unheard(actor: str, supervision: Supervision, answers: Sequence[LeaseAnswer]) -> bool:
    """Return whether the other workers miss a node too. Otherwise only Ray's calls fail."""
    names = {seat.node_name for seat in supervision.actors.get(actor, ())}
    spans = [
        one.testimony.unheard_ms.get(gateway.node, one.testimony.runs_ms)
        for gateway in supervision.directory.gateways
        for one in answers
        if gateway.name in names and one.testimony
    ]
    return bool(spans) and min(spans) >= _HUNG_MS
