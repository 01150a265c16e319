"""Ends the doubt about a lost machine, without an operator and without the supervisor.

Silence cannot tell a dead gateway from one that serves behind a partition. So a gateway promises to
stop. Workers *vouch* for it as they answer its beats, and it sends its clients away unless half of
the zone's machines have done so within `Lease.ms` (`HeldLease`). A worker that has not vouched for
a little longer says so to the other gateways (`core.replica.gateways.attendance`). If more than
half of the machines say so, the lease has *lapsed*, and that gateway has no clients (`Tally`).

A half and a majority share a machine, so both cannot hold at once. That needs these rules:

* The gateway counts from when it *sent* a beat, and a worker from when that arrived. Input that has
  waited out a stall therefore renews nothing. Both clocks must keep running, at rates within 1 %.
* A lapse is news, and not a decision: it travels with the beats of the gateways that have counted
  it, and ends with them. So a gateway that returns needs nobody's permission to serve again.
* Only a replaced gateway lapses for good, since no worker that knows its successor vouches for it.
  The supervisor then takes it off the roster.
* The voters change as machines come and go. A gateway needs half of each set that may still be
  counted against it, and a lapse needs a majority of each set that it may go by (`with_leases`).
* A gateway without a lease on the roster never lapses, and neither does one of a small zone.
  Nobody outwaits a lease of `FOREVER_MS`, so that needs no votes either.
"""

import zlib
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from presence_actors.config import FOREVER_MS, Knobs
from presence_actors.core.ids import NodeId, NodeName, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Lease, Refusal, Roster

#: A smaller zone cannot spare a machine and keep a majority.
MACHINES_MIN: Final = 3
#: For the gateway's last frames. Clocks get a further hundredth of the lease for their drift.
_MARGIN_MS: Final = 1_000

#: A worker's seat and its machine. A restart in place changes neither.
_Voter = tuple[NodeName, str]


class Testimony(msgspec.Struct, frozen=True):
    """A worker's answer to its supervisor."""

    #: How long the worker has run without a stall, and how long ago it last heard each gateway.
    runs_ms: int
    unheard_ms: dict[NodeId, int]


def _voters_of(lease: Lease) -> list[_Voter]:
    return sorted((name_of(worker), machine) for worker, machine in lease.voters.items())


def _machines_of(roster: Roster) -> dict[NodeId, str]:
    return {worker: at for lease in roster.leases for worker, at in lease.voters.items()}


class Terms:
    """All leases that list one gateway."""

    def __init__(self, leases: Sequence[Lease]) -> None:
        self._leases = [(one.ms, _voters_of(one), len({*one.voters.values()})) for one in leases]
        longest_ms = max((one.ms for one in leases), default=0)
        #: How long a worker must not have vouched before it says so.
        self.wait_ms = longest_ms + longest_ms // 100 + _MARGIN_MS
        #: Equal in all processes whose rosters agree on these terms.
        self.digest = zlib.crc32(msgspec.msgpack.encode(self._leases))
        self.can_lapse = bool(leases) and all(size >= MACHINES_MIN for *_, size in self._leases)

    def hold(self, vouched: Mapping[_Voter, Instant], until: int) -> bool:
        """Return whether the beats that were vouched for, by their times, last until then."""
        for ms, voters, size in self._leases:
            machines = {one[1] for one in voters if one in vouched and vouched[one] + ms > until}
            if ms < FOREVER_MS and size >= MACHINES_MIN and 2 * len(machines) < size:
                return False
        return True

    def are_ended_by(self, witnesses: Collection[_Voter]) -> bool:
        """Return whether the machines with any other voter are fewer than half."""
        return self.can_lapse and all(
            2 * len({one[1] for one in voters if one not in witnesses}) < size
            for _, voters, size in self._leases
        )


def terms_by_gateway(roster: Roster) -> dict[NodeId, Terms]:
    """Return the terms of each gateway that may be running and has a lease. Most share theirs."""
    held: dict[NodeId, tuple[int, ...]] = {}
    for index, lease in enumerate(roster.leases):
        for gateway in filter(roster.running.__contains__, lease.holders):
            held[gateway] = (*held.get(gateway, ()), index)
    terms = {
        one: Terms([roster.leases[index] for index in one]) for one in sorted({*held.values()})
    }
    return {gateway: terms[one] for gateway, one in held.items()}


class HeldLease:
    """A gateway's right to have clients.

    The last `unreachable_after_ms` of a lease count from when the gateway sees them begin. After a
    start or a stall it so has time for a round trip, and a zone that has stood still as a whole
    sends nobody away. The promise gives a new connection longer than that to be seen.
    """

    def __init__(self, gateway: NodeId, knobs: Knobs) -> None:
        self._gateway = gateway
        self._notice_ms = knobs.unreachable_after_ms
        #: None until the first directory, and while that has the gateway as dead.
        self._terms: Terms | None = None
        self._machines: dict[NodeId, str] = {}
        #: When the gateway sent the newest beat for which each voter has vouched.
        self._vouched: dict[_Voter, Instant] = {}
        #: Set while the votes do not suffice.
        self._ends_at: int | None = None
        #: With the default lease, the end is near as soon as the votes stop.
        self._near_ms = min(knobs.lease_ms, Knobs().lease_ms) - 2 * knobs.peer_silence_ms
        #: Whether any `check` has found enough votes, and what the last one has found.
        self.was_held = self.is_ending = self.has_ended = False

    def note_roster(self, roster: Roster | None) -> None:
        """Go by the leases that list this gateway. Until one does, nobody vouches for it."""
        roster = roster or Roster()
        ours = [one for one in roster.leases if self._gateway in one.holders]
        is_removed = bool(roster.leases) and roster.is_dead(self._gateway)
        self._terms = None if is_removed else Terms(ours or roster.leases)
        self._machines = _machines_of(roster)

    def note_vouched(self, worker: NodeId, beat_sent: Instant, at: str | None = None) -> None:
        """Record that a worker has vouched for a beat, and where it says that it runs.

        A gateway whose link to the head is broken gets no roster. Without that word, it would lapse
        once half of the workers have restarted.
        """
        if at is not None:
            self._machines.setdefault(worker, at)
        if (machine := self._machines.get(worker)) is not None:
            voter = name_of(worker), machine
            self._vouched[voter] = max(beat_sent, self._vouched.get(voter, beat_sent))

    def note_lost_time(self) -> None:
        """Drop all votes, because the clock that dates them has stood still."""
        self._vouched.clear()

    def lasts_until(self, until: int) -> bool:
        """Return whether the votes so far suffice until then."""
        return self._terms is not None and self._terms.hold(self._vouched, until)

    def check(self, now: Instant) -> None:
        """Find out whether the others may take the gateway to have no clients."""
        self.is_ending = not self.lasts_until(now + max(self._near_ms, self._notice_ms))
        if not self.is_ending or self.lasts_until(now + self._notice_ms):
            self._ends_at, self.was_held = None, True
        elif self._ends_at is None:
            self._ends_at = now + self._notice_ms
        self.has_ended = self._ends_at is not None and now >= self._ends_at


class Tally:
    """A gateway's count of what the workers say of the leases of the others."""

    def __init__(self, knobs: Knobs) -> None:
        self._knobs = knobs
        self._roster = Roster()
        self._terms: dict[NodeId, Terms] = {}
        self._machines: dict[NodeId, str] = {}
        #: {worker: when we sent the newest beat that it has answered, and its refusals}, if any.
        self._refusals: dict[NodeId, tuple[Instant, dict[NodeId, Refusal]]] = {}
        #: {gateway that has lapsed for good: when our roster last had it}.
        self.final: dict[NodeId, Instant] = {}
        #: New terms can end a lease at once, and its holder still has its notice (`HeldLease`).
        self._spared_until: dict[NodeId, int] = {}
        #: The result of the last `count`.
        self.lapsed: tuple[NodeId, ...] = ()
        self._counted_at = Instant(0)

    def note_roster(self, roster: Roster | None, now: Instant) -> None:
        """Set the leases. A gateway that has ended while it was lapsed stays so."""
        self._roster = roster or Roster()
        for gateway in filter(self._roster.is_dead, self.lapsed):
            self.final.setdefault(gateway, self._counted_at)
        before, self._terms = self._terms, terms_by_gateway(self._roster)
        self._machines = _machines_of(self._roster)
        self._spared_until = {g: at for g, at in self._spared_until.items() if at > now}
        for gateway, terms in self._terms.items():
            if before.get(gateway, terms).digest != terms.digest and gateway not in self.lapsed:
                self._spared_until[gateway] = now + self._knobs.unreachable_after_ms + _MARGIN_MS

    def note(self, worker: NodeId, beat_sent: Instant, refusals: dict[NodeId, Refusal]) -> None:
        """Record a worker's newest answer."""
        if refusals:
            self._refusals[worker] = beat_sent, refusals
        else:
            self._refusals.pop(worker, None)

    def count(self, now: Instant) -> None:
        """Update `lapsed`. A final lapse stays a while, for those who get the roster later."""
        if not (self._refusals or self.lapsed):
            return
        self._counted_at, oldest = now, now - self._knobs.unreachable_after_ms
        self._refusals = {one: its for one, its in self._refusals.items() if its[0] > oldest}
        witnesses: dict[NodeId, dict[_Voter, bool]] = {}
        for worker, (_, refusals) in self._refusals.items():
            voter = name_of(worker), self._machines.get(worker, "")
            for gateway, refusal in refusals.items():
                if gateway in self._terms and refusal.terms == self._terms[gateway].digest:
                    witnesses.setdefault(gateway, {})[voter] = refusal.is_final
        due = (one for one in witnesses if now >= self._spared_until.get(one, now))
        lapsed = [one for one in due if self._terms[one].are_ended_by(witnesses[one])]
        for gateway in lapsed:
            lasting = {voter for voter, is_final in witnesses[gateway].items() if is_final}
            if self._terms[gateway].are_ended_by(lasting):
                self.final[gateway] = now
        self.final = {
            gateway: now if gateway in self._roster.running else at
            for gateway, at in self.final.items()
            if now - at < self._knobs.relapse_ms
        }
        self.lapsed = tuple(sorted({*lapsed, *self.final}))


def with_leases(
    roster: Roster,
    gateways: Mapping[NodeId, int],
    voters: dict[NodeId, str],
    *,
    informed: Collection[NodeId],
    is_behind: Callable[[NodeId, str], bool],
) -> Roster:
    """Return a roster that offers gateways a lease with the present voters.

    A gateway keeps an earlier lease until it knows of the next, and so do half of that lease's
    machines. A new gateway begins with all leases. Otherwise a supervisor on the smaller side of a
    cut could give its gateways voters of their own, while the larger side counts them as lapsed.

    Args:
        roster: The roster of the newest directory, with any gateways that have started since.
        gateways: Those that answer the supervisor and know of leases, each with its `lease_ms`.
        voters: The newest incarnation of each worker, with its machine.
        informed: The gateways that have the newest directory.
        is_behind: Says whether a voter on a machine may be running with an older directory.
    """
    present = {(name_of(worker), at): worker for worker, at in voters.items()}
    newest = {gateway: lease for lease in roster.leases for gateway in lease.holders}
    new = sorted(one for one in gateways if one not in newest)
    leases: list[Lease] = []
    for lease in roster.leases:
        its = {present.get((name_of(one), at), one): at for one, at in lease.voters.items()}
        behind = {at for worker, at in its.items() if is_behind(worker, at)}
        is_counted = 2 * len(behind) > len({*its.values()})
        released = () if is_counted else informed
        kept = (one for one in lease.holders if one not in released or newest[one] is lease)
        if holders := tuple(one for one in (*kept, *new) if one in roster.running):
            leases.append(Lease(lease.ms, its, holders))
    newest = {gateway: lease for lease in leases for gateway in lease.holders}
    offers: dict[int, list[NodeId]] = {}
    for gateway, ms in sorted(gateways.items()):
        held = newest.get(gateway)
        if gateway in roster.running and (held is None or (held.ms, held.voters) != (ms, voters)):
            offers.setdefault(ms, []).append(gateway)
    for ms, takers in offers.items():
        is_same = bool(leases) and (leases[-1].ms, leases[-1].voters) == (ms, voters)
        leases.append(Lease(ms, voters, (*(leases.pop().holders if is_same else ()), *takers)))
    return replace(roster, leases=tuple(leases))
