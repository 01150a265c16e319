"""Finds the nodes that Ray keeps although they do nothing. Does no I/O.

A process that hangs keeps its share of its machine's port, and Ray sees nothing wrong with it.
Neither does it with an actor whose process cannot start, as on a full disk.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import LeaseAnswer, Machine
from presence_actors.core.instants import Instant

__all__ = ["START_MS", "silent_nodes", "unheard"]

#: Longer than a lease, so its clients have been told to leave. A restart costs them nothing more.
_HUNG_MS: Final = 20_000
#: The code is installed before a node is created, so this is only for its process.
START_MS: Final = 60_000


def silent_nodes(
    supervision: Supervision, machines: Mapping[str, Machine], now: Instant
) -> dict[str, str]:
    """Return the actors that have long been silent on a live machine, each with its Ray node."""
    return {
        one.actor: one.ray_node
        for one in supervision.describe()
        if one.host in machines and machines[one.host].ray_node == one.ray_node
        if (supervision.silent_ms(one.actor, now) or 0) >= _HUNG_MS
    }


def unheard(actor: str, supervision: Supervision, answers: Sequence[LeaseAnswer]) -> bool:
    """Return whether the other workers miss a node too. Otherwise only Ray's calls fail."""
    nodes = [one.node for one in supervision.describe() if one.actor == actor]
    spans = [
        span_ms
        for one in answers
        for node, span_ms in (one.testimony.unheard_ms.items() if one.testimony else ())
        if node in nodes
    ]
    return bool(spans) and min(spans) >= _HUNG_MS
