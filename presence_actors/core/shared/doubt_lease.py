"""Ends the doubt about a lost machine without an operator.

Silence cannot tell a dead gateway from one that serves behind a partition. So a gateway promises to
stop: if it has reached neither the supervisor nor most machines of its zone for `Lease.ms`, it
sends its clients away (`HeldLease`). Then the supervisor may take it off the roster, if most of
the same machines confirm that they have not heard it either (`LeaseKeeper`).

Two majorities share a machine, so both cannot happen at once. That needs three rules:

* The gateway counts from when it *sent* what was answered, and the others from when that arrived.
  Input that has waited out a stall therefore renews nothing.
* The voters change as machines come and go. The roster keeps each set that a gateway may still go
  by, and the supervisor needs a majority in all of them.
* A gateway without a lease on the roster, such as one of an earlier release, is never removed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from presence_actors.core.ids import NodeId, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Lease, Roster

__all__ = ["LEASE_ROUND_MS", "HeldLease", "LeaseKeeper", "LeaseReport", "Testimony", "with_leases"]

#: How often a supervisor calls `LeaseKeeper.settle`.
LEASE_ROUND_MS: Final = 5_000
#: For a round, and for the gateway's last frames. Clocks get a further hundredth for their drift.
_MARGIN_MS: Final = 2 * LEASE_ROUND_MS
_MACHINES_MIN: Final = 3


class LeaseReport(msgspec.Struct, frozen=True):
    """A gateway's answer to its supervisor."""

    gateway: NodeId
    #: The gateway's monotonic time, which the next `LeaseRenewed` echoes.
    at: Instant
    has_lapsed: bool


class Testimony(msgspec.Struct, frozen=True):
    """A worker's answer to its supervisor."""

    #: How long the worker has run, and how long ago it last heard each gateway.
    runs_ms: int
    unheard_ms: dict[NodeId, int]


def _majority_of(lease: Lease) -> int | None:
    """Return how many machines decide, or None if the zone is too small to spare one."""
    machines = len({*lease.voters.values()})
    return machines // 2 + 1 if machines >= _MACHINES_MIN else None


class HeldLease:
    """A gateway's right to have clients."""

    def __init__(self, gateway: NodeId, now: Instant) -> None:
        self._gateway = gateway
        self._lease: Lease | None = None
        self._is_removed = False
        self._renewed_at = now
        #: {machine: when the gateway sent the newest beat that a voter there has answered}.
        self._reached: dict[str, Instant] = {}

    def note_roster(self, roster: Roster | None) -> None:
        """Go by the newest lease that lists this gateway."""
        self._count_votes()
        ours = [one for one in (roster.leases if roster else ()) if self._gateway in one.holders]
        is_dead = roster is not None and roster.is_dead(self._gateway)
        self._is_removed = is_dead and (self._is_removed or self._lease is not None)
        self._lease, self._reached = ours[-1] if ours else None, {}

    def note_answer(self, worker: NodeId, beat_sent: Instant) -> None:
        """Record a round trip to a worker."""
        if self._lease is not None and (machine := self._lease.voters.get(worker)) is not None:
            self._reached[machine] = max(beat_sent, self._reached.get(machine, beat_sent))

    def renew(self, at: Instant) -> None:
        """Record that the supervisor or a majority has heard what the gateway sent at this time."""
        self._renewed_at = max(self._renewed_at, at)

    def has_lapsed(self, now: Instant) -> bool:
        """Return whether the gateway may have been taken for dead."""
        if self._lease is None or _majority_of(self._lease) is None:
            self.renew(now)
            return self._is_removed
        self._count_votes()
        return now - self._renewed_at >= self._lease.ms

    def _count_votes(self) -> None:
        majority = None if self._lease is None else _majority_of(self._lease)
        if majority is not None and len(self._reached) >= majority:
            self.renew(sorted(self._reached.values())[-majority])


def with_leases(
    roster: Roster,
    gateways: Mapping[NodeId, int],
    voters: dict[NodeId, str],
    informed: Collection[NodeId],
) -> Roster:
    """Return a roster that offers gateways a lease with the present voters.

    Args:
        roster: The roster of the newest directory, with any gateways that have started since.
        gateways: Those that answer the supervisor and know of leases, each with its `lease_ms`.
        voters: The newest incarnation of each worker, with its machine.
        informed: The gateways that have the newest directory, and so go by no earlier lease.
    """
    newest = {gateway: lease for lease in roster.leases for gateway in lease.holders}
    offers: dict[int, list[NodeId]] = {}
    for gateway, ms in sorted(gateways.items()):
        held = newest.get(gateway)
        if gateway in roster.running and (held is None or (held.ms, held.voters) != (ms, voters)):
            offers.setdefault(ms, []).append(gateway)

    def may_hold(gateway: NodeId, lease: Lease) -> bool:
        return gateway in roster.running and (gateway not in informed or newest[gateway] is lease)

    leases = [
        replace(lease, holders=holders)
        for lease in roster.leases
        if (holders := tuple(one for one in lease.holders if may_hold(one, lease)))
    ]
    for ms, new in offers.items():
        is_same = bool(leases) and (leases[-1].ms, leases[-1].voters) == (ms, voters)
        leases.append(Lease(ms, voters, (*(leases.pop().holders if is_same else ()), *new)))
    return replace(roster, leases=tuple(leases))


class LeaseKeeper:
    """The supervisor's part. A new one waits a whole lease, for what its predecessor renewed.

    A supervisor must check that it reaches Ray's head before it sends `renewals`. Otherwise it
    could renew leases behind a partition, while its successor ends them.
    """

    def __init__(self) -> None:
        self._heard_at: dict[NodeId, Instant] = {}
        #: {gateway: the time to echo in its next `LeaseRenewed`}.
        self.renewals: dict[NodeId, Instant] = {}

    def settle(
        self,
        roster: Roster,
        reports: Iterable[tuple[LeaseReport, str]],
        testimonies: Collection[tuple[Testimony, str]],
        now: Instant,
    ) -> Roster:
        """Return the roster without the gateways that have stopped, and with those that are back.

        Each answer comes with its machine, as `Roster.running` and `Lease.voters` name it.
        """
        self.renewals = {}
        for report, machine in reports:
            if report.has_lapsed and report.gateway not in roster.running:
                roster = replace(roster, running={**roster.running, report.gateway: machine})
            if report.gateway in roster.running:
                self._heard_at[report.gateway], self.renewals[report.gateway] = now, report.at
        self._heard_at = {one: self._heard_at.get(one, now) for one in roster.running}

        def has_stopped(gateway: NodeId) -> bool:
            leases = [one for one in roster.leases if gateway in one.holders]
            unheard_ms = now - self._heard_at[gateway]
            return bool(leases) and all(
                _has_run_out(one, gateway, unheard_ms, testimonies) for one in leases
            )

        stopped = [*filter(has_stopped, roster.running)]
        roster = roster.without(stopped)
        vacant = {*roster.vacant, *map(name_of, stopped)} - {*map(name_of, roster.running)}
        return replace(roster, vacant=tuple(sorted(vacant)))


def _has_run_out(
    lease: Lease, gateway: NodeId, unheard_ms: int, testimonies: Iterable[tuple[Testimony, str]]
) -> bool:
    wait_ms = lease.ms + lease.ms // 100 + _MARGIN_MS
    if unheard_ms < wait_ms or (majority := _majority_of(lease)) is None:
        return False
    witnesses = {at for one, at in testimonies if one.runs_ms >= wait_ms}
    hearing = {at for one, at in testimonies if one.unheard_ms.get(gateway, wait_ms) < wait_ms}
    return len((witnesses - hearing) & {*lease.voters.values()}) >= majority
