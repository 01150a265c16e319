"""Keeps a worker's record of when each gateway of its zone has sent beats.

By it the worker vouches for gateways, or says that it has not (`core.shared.doubt_lease`). It
withholds its vote from a gateway that would otherwise keep the marks up for good. A gateway cannot
decide that itself, since a crash takes its memory, and since it cannot tell its own trouble from
one that all share. To withhold a vote cannot make an `offline` wrong.

Each of three steps has its states, and one function that derives them from the facts:

1. How a beat has arrived is its `_Arrival` (`Attendance._arrival`). Gaps and restarts are outages.
2. A seat's recent outages give its `_Health` (`_Seat.health`).
3. Health, lateness and the roster give a gateway's `_Standing` (`Attendance._standing`), which
   decides the vote.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Beat, Refusal, Roster
from presence_actors.core.shared.doubt_lease import Terms, Testimony, terms_by_gateway

#: In a busy zone each gateway is late now and then. That counts for as many `unreachable_after_ms`.
_CALM_SPANS: Final = 4
#: This many outages in a row make a gateway unsteady.
_OUTAGES: Final = 3
#: An outage is forgiven after as many `relapse_ms`. Rarer ones do not keep each other's marks up.
_RELAPSES_KEPT: Final = 2


class _Arrival(Enum):
    """How a beat follows the one before it from the same seat."""

    #: Without a gap.
    IN_STEP = auto()
    #: After a gap. That is a new outage, unless half of the others had the gap too.
    AFTER_GAP = auto()
    #: After a gap, and all beats since the previous gap were late. The seat is *behind*: its queue
    #: is still emptying, so this is the same outage.
    BEHIND = auto()


class _Health(Enum):
    """What a seat's outages in a row say of it. Once they are forgiven, it is well again."""

    #: At most one, as after any restart. It can stand in for another.
    WELL = auto()
    #: It has failed again. Nothing is held against it yet, but nobody counts on it.
    SHAKY = auto()
    #: It keeps stalling, crashing or losing packets. It is told so, and leaves the load balancer.
    #: It keeps its lease, because one burst of stalls must send nobody away.
    UNSTEADY = auto()
    #: Unsteady for long. Each outage would cause marks, and each return would renew its lease.
    SICK = auto()


class _Standing(Enum):
    """Whether the worker vouches for a gateway's last beat, or else why not."""

    #: It does.
    GOOD = auto()
    #: The zone has leases, but none lists this gateway. Our roster is behind, or it has ended.
    UNLISTED = auto()
    #: Its seat has a successor, so it is to lapse for good.
    REPLACED = auto()
    #: It is heard, but gets our answers late or never. If most others are no better off, it stays
    #: good: the zone is busy or the fault is ours, and sending clients away would help nobody.
    LATE = auto()
    #: Its health is `SICK`, and most machines are well and can stand in.
    SICK = auto()


@dataclass(slots=True)
class _Seat:
    """The beats and outages of all incarnations of one gateway."""

    #: The incarnation since the last outage, and when the newest beat of any was sent.
    node: NodeId
    heard_at: int
    #: When it was last heard before its latest gap.
    lost_at: int | None = None
    #: Whether all its beats have been late since that gap.
    is_behind: bool = False
    #: Its outages in a row: how many, when the first and the last ended, and when all are forgiven.
    outages: int = 0
    first_at: int = 0
    last_at: int = 0
    forgiven_at: int = 0
    #: Where they happened.
    machine: str | None = None

    def health(self, now: Instant, knobs: Knobs) -> _Health:
        """Return what its own outages say, however the others fare."""
        if self.outages <= 1 or now >= self.forgiven_at:
            return _Health.WELL
        if self.outages < _OUTAGES:
            return _Health.SHAKY
        if 2 * (self.last_at - self.first_at) < knobs.relapse_ms:
            return _Health.UNSTEADY
        return _Health.SICK

    def note_outage(self, gateway: NodeId, now: Instant, knobs: Knobs) -> None:
        """Count an outage that has just ended. After forgiven ones, it begins a new row."""
        self.outages = self.outages + 1 if now < self.forgiven_at else 1
        if self.outages == 1:
            self.first_at = now
        self.node, self.last_at = gateway, now
        self.put_off_forgiving(now, knobs)

    def put_off_forgiving(self, troubled_at: int, knobs: Knobs) -> None:
        """Begin anew the time for which the seat must be steady."""
        self.forgiven_at = max(self.forgiven_at, troubled_at + _RELAPSES_KEPT * knobs.relapse_ms)


class Attendance:
    """The last beat of each incarnation, and the recent outages of each seat."""

    def __init__(self, node: NodeId, knobs: Knobs, now: Instant) -> None:
        self._node, self._knobs, self._started = node, knobs, now
        #: A gap that causes no mark yet counts too. A lossy machine has its long ones on few links.
        self._gap_ms = min(2 * knobs.peer_silence_ms, knobs.unreachable_after_ms)
        self._roster: Roster | None = None
        self._heard_at: dict[NodeId, Instant] = {}
        #: The seats that we have heard, and how many the zone has.
        self._seats: dict[NodeName, _Seat] = {}
        self._seat_count = 0
        self._terms: dict[NodeId, Terms] = {}
        self._replaced: dict[NodeId, str] = {}
        #: When each gateway's last beat came that was `is_unanswered`.
        self._late_at: dict[NodeId, Instant] = {}
        #: When we, or for all we know our predecessor, last vouched for each holder of a lease.
        self._vouched_at: dict[NodeId, int] = {}
        #: Those for which we have ever vouched ourselves.
        self._vouched_for: set[NodeId] = set()
        #: Those whose last beat says that they lack votes. That has no bearing on their standing.
        self._short_of_votes: set[NodeId] = set()
        #: The last result of `refusals`, and its time.
        self._refusals: dict[NodeId, Refusal] = {}
        self._looked_at = now

    # Facts.

    def note_cluster(self, event: ClusterChanged, now: Instant) -> None:
        """Take the leases, and forget the gateways that have ended."""
        self._roster, roster = event.roster, event.roster or Roster()
        self._seats = {name: seat for name, seat in self._seats.items() if name in event.gateways}
        self._seat_count = len(event.gateways)
        self._terms, self._replaced = terms_by_gateway(roster), roster.replaced(event.gateways)
        self._heard_at = {g: at for g, at in self._heard_at.items() if not roster.is_dead(g)}
        self._late_at = {g: at for g, at in self._late_at.items() if g in roster.running}
        self._vouched_at = {g: self._vouched_at.get(g, now) for g in self._terms}
        self._vouched_for = {g for g in self._vouched_for if not roster.is_dead(g)}
        self._short_of_votes = {g for g in self._short_of_votes if not roster.is_dead(g)}

    def note_stall(self, span_ms: int, now: Instant) -> None:
        """Leave a stall of our own out of all silences, since beats may be waiting to be read.

        A brief one is left out only of the gaps. It must not put off the end of a lease for good.
        """
        for seat in self._seats.values():
            seat.heard_at += span_ms
        if span_ms >= self._knobs.unreachable_after_ms:
            self._vouched_at = {g: at + span_ms for g, at in self._vouched_at.items()}
            self._started = now

    def note_beat(self, gateway: NodeId, beat: Beat, now: Instant, late_ms: int = 0) -> None:
        """Record a beat that is `late_ms` old. It may end an outage, or show that one goes on."""
        self._heard_at[gateway] = now
        if beat.is_unanswered:
            self._late_at[gateway] = now
        if gateway in beat.lapsed:
            self._short_of_votes.add(gateway)
        else:
            self._short_of_votes.discard(gateway)
        if (seat := self._seats.get(name_of(gateway))) is None:
            seat = self._seats[name_of(gateway)] = _Seat(gateway, now)
        self._follow_outages(seat, gateway, now, late_ms)
        # A new incarnation's beats are of unknown age until they echo our clock.
        is_dated = beat.timing is None or beat.timing.echo is not None
        if is_dated and late_ms < self._knobs.peer_silence_ms:
            seat.is_behind = False
        machine = self._roster.running.get(seat.node) if self._roster else None
        if machine and machine != seat.machine:
            seat.outages, seat.machine = 0, machine  # It has left them behind.
        if beat.is_unanswered and self._is_still_sick(seat, gateway, now):
            # Its trouble is as old as the beat, which may have come over another, late link.
            seat.put_off_forgiving(now - late_ms, self._knobs)

    def _follow_outages(self, seat: _Seat, gateway: NodeId, now: Instant, late_ms: int) -> None:
        arrival, knobs = self._arrival(seat, now), self._knobs
        # A restart is an outage even if it was too quick for a gap.
        is_outage = is_newer(gateway, seat.node)
        if arrival is _Arrival.AFTER_GAP:
            seat.lost_at, seat.is_behind = seat.heard_at, True
            is_outage = is_outage or not self._is_gap_shared(seat, now)
        if is_outage:
            seat.note_outage(gateway, now, knobs)
        elif arrival is _Arrival.BEHIND and now < seat.forgiven_at:
            seat.put_off_forgiving(now, knobs)
        seat.heard_at = max(seat.heard_at, now - late_ms)

    # States.

    def _arrival(self, seat: _Seat, now: Instant) -> _Arrival:
        if now - seat.heard_at < self._gap_ms:
            return _Arrival.IN_STEP
        return _Arrival.BEHIND if seat.is_behind else _Arrival.AFTER_GAP

    def _is_gap_shared(self, seat: _Seat, now: Instant) -> bool:
        """Return whether half of the third machines fell silent too, so that it is not to blame."""
        span_ms, ends = self._gap_ms, {seat.machine, *self._own_machines()}
        others = [other for other in self._seats.values() if other.machine not in ends]
        gaps = (
            other.heard_at if now - other.heard_at >= span_ms else other.lost_at for other in others
        )
        shared = sum(at is not None and abs(at - seat.heard_at) < span_ms for at in gaps)
        return 2 * shared >= max(1, len(others))

    def _fault_of(self, gateway: NodeId, now: Instant) -> _Health | None:
        """Return `UNSTEADY` or `SICK` if a gateway is so, while most are well and can stand in."""
        seat, knobs = self._seats.get(name_of(gateway)), self._knobs
        if seat is None or not seat.outages:
            return None
        if (health := seat.health(now, knobs)) in (_Health.WELL, _Health.SHAKY):
            return None
        if self._roster and self._roster.running.get(gateway, seat.machine) != seat.machine:
            return None  # The outages were those of another machine.
        oldest = now - knobs.unreachable_after_ms
        heard = (other for other in self._seats.values() if other.heard_at > oldest)
        well = [other.machine for other in heard if other.health(now, knobs) is _Health.WELL]
        # Of two machines, each would otherwise blame the other for their link.
        machines = {other.machine for other in self._seats.values()}
        is_most = 2 * len(well) > self._seat_count and 2 * len({*well}) > len(machines)
        return health if is_most else None

    def _standing(self, gateway: NodeId, now: Instant) -> _Standing:
        if gateway not in self._terms:
            return _Standing.UNLISTED if self._roster and self._roster.leases else _Standing.GOOD
        if gateway in self._replaced:
            return _Standing.REPLACED
        is_late = self._late_at.get(gateway) == self._heard_at.get(gateway)
        if is_late and self._is_alone_late(gateway, now):
            return _Standing.LATE
        if self._terms[gateway].can_lapse and self._fault_of(gateway, now) is _Health.SICK:
            return _Standing.SICK
        return _Standing.GOOD

    def _is_still_sick(self, seat: _Seat, gateway: NodeId, now: Instant) -> bool:
        """Return whether a sick gateway is late, which shows that its trouble goes on.

        A lossy machine often passes a minute without an outage, but hardly without being late. If
        only outages counted, it would get its lease back and cause marks again.
        """
        is_sick = seat.health(now, self._knobs) is _Health.SICK
        return is_sick and self._standing(gateway, now) is _Standing.LATE

    def _is_alone_late(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether half of the third machines have been heard in time for a while."""
        roster = self._roster or Roster()
        ends = {roster.running[gateway], *self._own_machines()}
        span_ms = self._knobs.unreachable_after_ms
        heard = {g for g, at in self._heard_at.items() if now - at < span_ms}
        late = {g for g, at in self._late_at.items() if now - at < _CALM_SPANS * span_ms}
        timely = {at for g, at in roster.running.items() if g in heard and g not in late}
        others = {*roster.running.values()} - ends
        return 2 * len(others & timely) >= len(others)

    def _own_machines(self) -> list[str | None]:
        """Return our machine by each lease, or None for a lease in which we have no vote."""
        return [lease.voters.get(self._node) for lease in (self._roster or Roster()).leases]

    # Answers.

    def vouch(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether our answer to its last beat may renew a lease, and record that."""
        if self._standing(gateway, now) is not _Standing.GOOD:
            return False
        self._vouched_for.add(gateway)
        if gateway in self._terms:
            self._vouched_at[gateway] = now
            if gateway in self._refusals:
                self._refusals = {g: why for g, why in self._refusals.items() if g != gateway}
        return True

    def is_unsteady(self, gateway: NodeId, now: Instant) -> bool:
        """Return whether a gateway keeps failing, while most others do not and can stand in."""
        return self._fault_of(gateway, now) is not None

    def machine_for(self, gateway: NodeId) -> str | None:
        """Return the machine for which we vote, if a gateway may need that to count our vote."""
        if gateway not in self._short_of_votes:
            return None
        return next((at for at in self._own_machines() if at is not None), None)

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
        is_out = gateway not in self._vouched_for and self._fault_of(gateway, now) is _Health.SICK
        return self._started if is_out else self._vouched_at[gateway]

    def testimony(self, now: Instant) -> Testimony:
        """Return how long ago each gateway was heard."""
        return Testimony(now - self._started, {g: now - at for g, at in self._heard_at.items()})
