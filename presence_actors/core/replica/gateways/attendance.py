"""Keeps a worker's record of when each gateway of its zone has sent beats.

It is the worker's testimony for `core.shared.doubt_lease`. It also shows which gateway is
*unsteady*: it keeps stalling or crashing. A gateway cannot know that itself, since a crash takes
its memory, and since it cannot tell its own trouble from one that all share.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Roster
from presence_actors.core.shared.doubt_lease import Testimony

__all__ = ["Attendance"]

#: This many outages in a row, each within `relapse_ms` of the last, make a gateway unsteady.
_OUTAGES: Final = 3


@dataclass(slots=True)
class _Outages:
    #: The newest incarnation at a seat, and when any was last heard.
    node: NodeId
    heard_at: int
    count: int = 0
    #: When they are forgiven.
    until: int = 0
    #: Where they happened. A seat that moves to another machine leaves them behind.
    machine: str | None = None


class Attendance:
    """The last beat of each incarnation, and the recent outages of each seat."""

    def __init__(self, knobs: Knobs, now: Instant) -> None:
        self._knobs, self._started = knobs, now
        self._roster: Roster | None = None
        self._heard_at: dict[NodeId, Instant] = {}
        self._outages: dict[NodeName, _Outages] = {}

    def note_cluster(self, event: ClusterChanged) -> None:
        """Forget the gateways that have ended."""
        self._roster = event.roster
        self._outages = {name: one for name, one in self._outages.items() if name in event.gateways}
        self._heard_at = {g: at for g, at in self._heard_at.items() if not self.is_removed(g)}

    def is_removed(self, gateway: NodeId) -> bool:
        """Return whether the roster has a gateway as dead, so that we must not renew its lease."""
        return self._roster is not None and self._roster.is_dead(gateway)

    def note_beat(self, gateway: NodeId, now: Instant) -> None:
        """Record a beat. A new incarnation ends an outage, and so does a beat after a gap."""
        if (its := self._outages.get(name_of(gateway))) is None:
            its = self._outages[name_of(gateway)] = _Outages(gateway, now)
        if now - its.heard_at >= self._knobs.unreachable_after_ms or is_newer(gateway, its.node):
            its.count = its.count + 1 if now < its.until else 1
            its.node, its.until = gateway, now + self._knobs.relapse_ms
        self._heard_at[gateway] = its.heard_at = now
        if self._roster and (machine := self._roster.running.get(its.node)):
            its.count, its.machine = its.count if machine == its.machine else 0, machine

    def is_unsteady(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether a gateway keeps failing, while most others do not and can stand in."""
        its = self._outages.get(name_of(gateway))
        if its is None or its.count < _OUTAGES or now >= its.until:
            return False
        failing = sum(one.count > 1 and now < one.until for one in self._outages.values())
        return 2 * failing < len(self._outages)

    def testimony(self, now: Instant) -> Testimony:
        """Return how long ago each gateway was heard."""
        return Testimony(now - self._started, {g: now - at for g, at in self._heard_at.items()})
