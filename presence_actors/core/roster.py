"""Lists the gateways of a zone that may be running, and so may hold sessions.

Silence never shows that a gateway is dead, and neither does a successor on another machine: Ray
also replaces the processes of a machine that is only cut off. The supervisor therefore keeps each
incarnation on the roster until it has evidence of its end.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec
from msgspec.structs import replace

from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of
from presence_actors.core.instants import WallMs

__all__ = ["Roster"]


class Roster(msgspec.Struct, frozen=True, omit_defaults=True):
    """The incarnations of one zone's gateways.

    >>> first, second = NodeId("a/g0/1"), NodeId("a/g0/2")
    >>> [Roster({first: "x"}).started(second, machine).is_dead(first) for machine in "xy"]
    [True, False]
    """

    #: {incarnation that may be running: its machine}.
    running: dict[NodeId, str] = {}
    #: The incarnation of each gateway that is the newest among the dead.
    ended: dict[NodeName, NodeId] = {}
    #: When an operator last removed a machine, and with it the files of its workers.
    removed_at: WallMs = WallMs(0)

    def started(self, gateway: NodeId, machine: str) -> Roster:
        """Add an incarnation. It has the port of any predecessor on its machine, which so ended."""
        name = name_of(gateway)
        if gateway in self.running or gateway == self.ended.get(name):
            return self
        before = [one for one, at in self.running.items() if at == machine and name_of(one) == name]
        return replace(self, running={**self.running, gateway: machine}).without(before)

    def without(self, dead: Collection[NodeId]) -> Roster:
        """Record that these incarnations have ended."""
        running = {one: machine for one, machine in self.running.items() if one not in dead}
        ended = {name_of(one): one for one in sorted([*self.ended.values(), *dead])}
        return replace(self, running=running, ended=ended)

    def without_machine(self, machine: str, wall: WallMs) -> Roster:
        """Record an operator's word that a machine is off, and will not return."""
        dead = [one for one, at in self.running.items() if at == machine]
        return replace(self, removed_at=wall).without(dead)

    def is_dead(self, gateway: NodeId) -> bool:
        """Return whether an incarnation has ended. One that is newer than the roster has not."""
        if gateway in self.running:
            return False
        known = [*self.running, *self.ended.values()]
        namesakes = [one for one in known if name_of(one) == name_of(gateway)]
        return gateway in known or not namesakes or any(is_newer(one, gateway) for one in namesakes)
