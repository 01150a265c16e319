"""Keeps a worker's record of when each gateway of its zone has sent beats.

By it the worker vouches for gateways, or says that it has not (`core.shared.doubt_lease`). A
gateway that is heard, but gets the answers late or never, would keep the marks up for good. The
worker does not vouch for it, unless most others are no better off: then the zone is busy, or the
fault is the worker's own, and sending clients away would help nobody.

The record also shows which gateway is *unsteady*: it keeps stalling, crashing or losing packets.
Each of its outages would cause marks, and each return would renew its lease. So the worker does not
vouch for it until it has had no outage for a while, as long as most machines are well and can stand
in. A gateway cannot decide that itself, since a crash takes its memory, and since it cannot tell
its own trouble from one that all share. To withhold a vote cannot make an `offline` wrong.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Beat, Refusal, Roster
from presence_actors.core.shared.doubt_lease import Terms, Testimony, terms_by_gateway

__all__ = ["Attendance"]

#: In a busy zone each gateway is late now and then. That counts for as many `unreachable_after_ms`.
_CALM_SPANS: Final = 4
#: This many outages in a row make a gateway unsteady.
_OUTAGES: Final = 3
#: An outage is forgiven after as many `relapse_ms`. Rarer ones do not keep each other's marks up.
_RELAPSES_KEPT: Final = 2


@dataclass(slots=True)
class _Outages:
    #: The newest incarnation at a seat, and when the newest beat of any was sent.
    node: NodeId
    heard_at: int
    count: int = 0
    #: When the first and the last of them ended, and when they are forgiven.
    first_at: int = 0
    last_at: int = 0
    until: int = 0
    #: Where they happened. A seat that moves to another machine leaves them behind.
    machine: str | None = None
    #: When it was last heard before its latest gap.
    lost_at: int | None = None
    #: Set while its beats are so late that the last outage goes on.
    is_behind: bool = False


class Attendance:
    """The last beat of each incarnation, and the recent outages of each seat."""

    def __init__(self, node: NodeId, knobs: Knobs, now: Instant) -> None:
        self._node, self._knobs, self._started = node, knobs, now
        #: A gap that causes no mark yet counts too. A lossy machine has its long ones on few links.
        self._gap_ms = min(2 * knobs.peer_silence_ms, knobs.unreachable_after_ms)
        self._roster: Roster | None = None
        self._heard_at: dict[NodeId, Instant] = {}
        self._outages: dict[NodeName, _Outages] = {}
        self._seats = 0
        self._terms: dict[NodeId, Terms] = {}
        self._replaced: dict[NodeId, str] = {}
        #: When each gateway's last beat came that was `is_unanswered`.
        self._late_at: dict[NodeId, Instant] = {}
        #: When we, or for all we know our predecessor, last vouched for each holder of a lease.
        self._vouched_at: dict[NodeId, int] = {}
        #: Those for which we have ever vouched ourselves.
        self._vouched_for: set[NodeId] = set()
        #: Those whose last beat says that they lack votes.
        self._ending: set[NodeId] = set()
        #: The last result of `refusals`, and its time.
        self._refusals: dict[NodeId, Refusal] = {}
        self._looked_at = now

    def note_cluster(self, event: ClusterChanged, now: Instant) -> None:
        """Take the leases, and forget the gateways that have ended."""
        self._roster, roster = event.roster, event.roster or Roster()
        self._outages = {name: one for name, one in self._outages.items() if name in event.gateways}
        self._seats = len(event.gateways)
        self._terms, self._replaced = terms_by_gateway(roster), roster.replaced(event.gateways)
        self._heard_at = {g: at for g, at in self._heard_at.items() if not roster.is_dead(g)}
        self._late_at = {g: at for g, at in self._late_at.items() if g in roster.running}
        self._vouched_at = {g: self._vouched_at.get(g, now) for g in self._terms}
        self._vouched_for = {g for g in self._vouched_for if not roster.is_dead(g)}
        self._ending = {g for g in self._ending if not roster.is_dead(g)}

    def note_stall(self, span_ms: int, now: Instant) -> None:
        """Leave a stall of our own out of all silences, since beats may be waiting to be read."""
        self._vouched_at = {g: at + span_ms for g, at in self._vouched_at.items()}
        self._started = now

    def vouch(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether our answer to its last beat may renew a lease, and record that."""
        if gateway not in self._terms:
            if self._roster and self._roster.leases:
                return False
            self._vouched_for.add(gateway)
            return True
        is_late = self._late_at.get(gateway) == self._heard_at.get(gateway)
        if gateway in self._replaced or (is_late and self._is_alone_late(gateway, now)):
            return False
        if self._terms[gateway].can_lapse and self._is_sick(gateway, now):
            return False
        self._vouched_at[gateway] = now
        self._vouched_for.add(gateway)
        if gateway in self._refusals:
            self._refusals = {g: one for g, one in self._refusals.items() if g != gateway}
        return True

    def machine_for(self, gateway: NodeId) -> str | None:
        """Return the machine for which we vote, if a gateway may need that to count our vote."""
        if gateway not in self._ending or self._roster is None:
            return None
        voters = (one.voters for one in self._roster.leases)
        return next((one[self._node] for one in voters if self._node in one), None)

    def _is_alone_late(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether half of the third machines have been heard in time for a while."""
        roster = self._roster or Roster()
        ends = {roster.running[gateway], *(one.voters.get(self._node) for one in roster.leases)}
        span_ms = self._knobs.unreachable_after_ms
        heard = {g for g, at in self._heard_at.items() if now - at < span_ms}
        late = {g for g, at in self._late_at.items() if now - at < _CALM_SPANS * span_ms}
        timely = {at for g, at in roster.running.items() if g in heard and g not in late}
        others = {*roster.running.values()} - ends
        return 2 * len(others & timely) >= len(others)

    def refusals(self, now: Instant) -> dict[NodeId, Refusal]:
        """Return the gateways for which we have not vouched for the length of their leases."""
        if 2 * (now - self._looked_at) < self._knobs.gateway_beat_ms:
            return self._refusals
        self._looked_at = now
        self._refusals = {
            gateway: Refusal(terms.digest, gateway in self._replaced)
            for gateway, terms in self._terms.items()
            if terms.can_lapse and now - self._last_vote(gateway, now) >= terms.wait_ms
        }
        return self._refusals

    def _last_vote(self, gateway: NodeId, now: Instant) -> int:
        """Return when our last vote may have been. A crash loop gets no time with each start."""
        is_out = gateway not in self._vouched_for and self._is_sick(gateway, now)
        return self._started if is_out else self._vouched_at[gateway]

    def note_beat(self, gateway: NodeId, beat: Beat, now: Instant, late_ms: int = 0) -> None:
        """Record a beat that is `late_ms` old. It may end an outage, or show that one goes on."""
        knobs = self._knobs
        if beat.is_unanswered:
            self._late_at[gateway] = now
        if gateway in beat.lapsed:
            self._ending.add(gateway)
        else:
            self._ending.discard(gateway)
        if (its := self._outages.get(name_of(gateway))) is None:
            its = self._outages[name_of(gateway)] = _Outages(gateway, now)
        has_gap = now - its.heard_at >= self._gap_ms
        is_new = has_gap and not its.is_behind
        its.lost_at = its.heard_at if is_new else its.lost_at
        if (is_new and not self._is_gap_shared(its, now)) or is_newer(gateway, its.node):
            its.count = its.count + 1 if now < its.until else 1
            its.first_at, its.last_at = its.first_at if its.count > 1 else now, now
            its.node, its.until = gateway, now + _RELAPSES_KEPT * knobs.relapse_ms
        elif has_gap and its.is_behind and now < its.until:
            its.until = now + _RELAPSES_KEPT * knobs.relapse_ms
        its.is_behind = (has_gap or its.is_behind) and late_ms >= knobs.peer_silence_ms
        self._heard_at[gateway], its.heard_at = now, max(its.heard_at, now - late_ms)
        if self._roster and (machine := self._roster.running.get(its.node)):
            its.count, its.machine = its.count if machine == its.machine else 0, machine

    def _is_gap_shared(self, its: _Outages, now: Instant) -> bool:
        """Return whether most third machines fell silent too, so that the fault is ours."""
        span_ms, leases = self._gap_ms, (self._roster or Roster()).leases
        ends = {its.machine, *(one.voters.get(self._node) for one in leases)}
        others = [one for one in self._outages.values() if one.machine not in ends]
        gaps = (one.heard_at if now - one.heard_at >= span_ms else one.lost_at for one in others)
        shared = sum(at is not None and abs(at - its.heard_at) < span_ms for at in gaps)
        return 2 * shared > len(others)

    def is_unsteady(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether a gateway keeps failing, while most others do not and can stand in."""
        its = self._outages.get(name_of(gateway))
        if its is None or its.count < _OUTAGES or now >= its.until:
            return False
        if self._roster and self._roster.running.get(gateway, its.machine) != its.machine:
            return False
        oldest, seats = now - self._knobs.unreachable_after_ms, self._outages.values()
        well = sum(one.heard_at > oldest and (one.count <= 1 or now >= one.until) for one in seats)
        return 2 * well > self._seats

    def _is_sick(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether it is unsteady for long. One burst of stalls must send nobody away."""
        if not self.is_unsteady(gateway, now):
            return False
        its = self._outages[name_of(gateway)]
        return 2 * (its.last_at - its.first_at) >= self._knobs.relapse_ms

    def testimony(self, now: Instant) -> Testimony:
        """Return how long ago each gateway was heard."""
        return Testimony(now - self._started, {g: now - at for g, at in self._heard_at.items()})
