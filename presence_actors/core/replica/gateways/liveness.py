"""Determines from which gateways, in all zones, a replica has recent news.

A gateway is *silent* unless there is recent proof that its writes reach a replica of the shard.
The proof is a counter that grows with its beats. Replicas pass the greatest value on, and each
notes by its own clock when that last grew, so an echo keeps no gateway alive (van Renesse, Minsky
and Hayden, 1998). A gateway that its zone's `Roster` lists is expected even if never heard.

A counter is as old as the round trips of all links on its way (`core.shared.clocks`).

Each beat also names the gateways that have lapsed (`core.shared.doubt_lease`). Such a gateway
counts as dead while the newest beat of another one that is not silent names it, unless its own
beats say that it has a lease again.
"""

import heapq
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ZoneId, name_of, zone_of
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.limits import GATEWAYS_TRACKED_MAX
from presence_actors.core.messages import GatewayReport, Roster
from presence_actors.core.replica.gateways.attachments import AttachedGateway
from presence_actors.core.shared.contact import Finding, PeerState
from presence_actors.core.shared.placement import worker_beside
from presence_actors.core.shared.returns import LONG_AGO, News, WorkerReturns

#: Delays count in steps of `gossip_idle_ms` divided by this, so that quick links report none.
_STEPS_PER_ROUND: Final = 2


@dataclass(slots=True)
class _Contact:
    #: When the counter last grew, less the time that this news may have taken.
    at: int
    beat: int = 0
    late_ms: int = 0
    #: When a peer last reported it alive, even one whose rows do not reach us.
    reported_at: int | None = None
    state: PeerState = PeerState.HEARD
    #: When it got that state.
    since: int = 0
    #: The wall time of the last contact, unless it is `HEARD`.
    silent_since: WallMs | None = None
    #: Whether it had entries shortly before its silence became too long.
    had_entries: bool = False

    def note(self, finding: Finding, now: Now) -> None:
        if (state := self.state.after(finding)) is not self.state:
            last = self.silent_since or WallMs(now.wall - now.instant + self.at)
            self.state, self.since = state, now.instant
            self.silent_since = None if state is PeerState.HEARD else last


class GatewayLiveness:
    """Tracks the last contact with each incarnation that may be running or has entries."""

    def __init__(self, zone: ZoneId, knobs: Knobs, returns: WorkerReturns) -> None:
        self._returns: Final = returns
        self._zone: Final = zone
        self._knobs: Final = knobs
        self._after_ms: Final = max(knobs.gateway_lease_ms, knobs.unreachable_after_ms)
        self._step_ms: Final = max(1, knobs.gossip_idle_ms // _STEPS_PER_ROUND)
        self._contacts: dict[NodeId, _Contact] = {}
        #: {name: the last report on its incarnation that was dropped most recently}.
        self._dropped: dict[NodeName, GatewayReport] = {}
        #: The roster of each zone that is not retired; None until its supervisor has one.
        self._rosters: dict[ZoneId, Roster | None] = {zone: None}
        #: The silent gateways as of the last `sweep`, dead or not, each with its last contact.
        self.silent: dict[NodeId, WallMs] = {}
        #: The dead ones of our zone whose punctual clients are overdue, but not yet the slow ones.
        self.partly_overdue: list[NodeId] = []
        #: {gateway: `Beat.lapsed` of its newest beat}, unless that is empty.
        self.lapses: dict[NodeId, tuple[NodeId, ...]] = {}
        #: As of the last `sweep`: the lapsed gateways, the workers that were lost with them, and
        #: whether all gateways of our zone that we hear are losing their own leases.
        self.lapsed: set[NodeId] = set()
        self.sidelined: set[NodeName] = set()
        self.is_left_behind = False
        #: Those of `silent` that may be running, and when one of them was last found dead.
        self._hiding: set[NodeId] = set()
        self.found_dead_at, self.lost_at = LONG_AGO, WallMs(0)
        #: When a peer found one dead. It is not passed on, so an echo prolongs nothing.
        self._told_dead_at = LONG_AGO
        #: Those whose entries were given up in a silence, until they have had the time to announce
        #: them again. And when one was last found unable to.
        self._given_up: set[NodeId] = set()
        self.forgot_at = LONG_AGO

    def note_cluster(self, event: ClusterChanged, now: Now) -> None:
        """Set the rosters. A gateway that is new on one has the usual time to be heard."""
        self._rosters = {zone: event.rosters.get(zone) for zone in event.zones}
        self._rosters[self._zone] = event.roster
        self._contacts = {
            g: one for g, one in self._contacts.items() if zone_of(g) in self._rosters
        }
        for roster in filter(None, self._rosters.values()):
            for gateway in roster.running:
                self._contacts.setdefault(gateway, _Contact(now.instant))

    def note_attached(self, attachment: AttachedGateway, now: Now, *, is_synced: bool) -> None:
        """Record the last beat of an attached gateway.

        An unsynced replica takes no new sessions, so it vouches only for a gateway that has none.
        """
        late_ms = attachment.late_ms - attachment.late_ms % self._step_ms
        at = attachment.heard_at - late_ms
        if (contact := self._contacts.get(attachment.gateway)) is None:
            contact = self._contacts[attachment.gateway] = _Contact(at - 1)
        if at > contact.at and (attachment.whole or contact.state is PeerState.HEARD):
            self._note_heard(attachment.gateway, at, late_ms, now)
            if attachment.beat:  # An announcement says nothing of leases.
                self._note_lapses(attachment.gateway, attachment.lapsed)
            if is_synced or not attachment.topics:
                contact.beat = max(contact.beat + 1, attachment.beat)

    def _note_heard(self, gateway: NodeId, at: int, late_ms: int, now: Now) -> None:
        contact = self._contacts[gateway]
        contact.at, contact.late_ms = at, late_ms
        is_back = contact.silent_since is not None and now.instant - at < self._after_ms
        if is_back and gateway not in self.lapsed:
            contact.note(Finding.IN_TIME, now)

    def _note_lapses(self, gateway: NodeId, lapsed: tuple[NodeId, ...]) -> None:
        if lapsed:
            self.lapses[gateway] = tuple(one for one in lapsed if zone_of(one) == zone_of(gateway))
        else:
            self.lapses.pop(gateway, None)

    def note_reports(
        self,
        reports: Iterable[GatewayReport],
        now: Now,
        *,
        is_level: bool,
        link_ms: int = 0,
        delays: Mapping[NodeId, int] | None = None,
        lapses: Mapping[NodeId, tuple[NodeId, ...]] | None = None,
    ) -> None:
        """Merge a peer's reports. They count as contact only if we have the peer's rows as well.

        `link_ms` is how long they took from the peer, and `delays` how long they took to reach it.
        """
        link_ms -= link_ms % self._step_ms
        for report in reports:
            since, beat = report.silent_since, report.beat
            contact = self._contacts.get(report.gateway) or self._meet_reported(report, now)
            if contact is None or beat > now.wall:
                continue  # No honest counter is that great, and none could overtake it.
            if beat and beat <= contact.beat and since is None and not contact.late_ms:
                continue  # No news, as in the echo of our own report.
            late_ms = link_ms + (delays.get(report.gateway, 0) if delays else 0)
            if late_ms >= self._after_ms and not contact.beat and self.is_dead(report.gateway):
                # No better news will come, so it gets no time to be heard.
                contact.beat = beat or 1
                self.note_silent(report.gateway, since or WallMs(now.wall - late_ms), now)
            elif since is None:
                contact.reported_at = now.instant if beat > contact.beat else contact.reported_at
                # The same beat by a quicker way shows that it was younger than we had to assume.
                at = (
                    now.instant if beat > contact.beat else contact.at + contact.late_ms
                ) - late_ms
                if is_level and beat >= contact.beat and (at, beat) > (contact.at, contact.beat):
                    contact.beat = beat
                    self._note_heard(report.gateway, at, late_ms, now)
                    if lapses or self.lapses:
                        self._note_lapses(report.gateway, (lapses or {}).get(report.gateway, ()))
            elif (
                beat >= contact.beat
                and contact.state is PeerState.HEARD
                # The lag may be the peer's own. Without any news, we cannot know better.
                and not (contact.beat and delays and report.gateway in delays)
            ):
                contact.beat = beat
                self.note_silent(report.gateway, since, now)

    def note_silent(self, gateway: NodeId, since: WallMs, now: Now) -> None:
        """Record that a gateway has been silent since this time."""
        if (contact := self._contacts.get(gateway) or self._meet(gateway, now)) is not None:
            contact.at = now.instant - max(self._after_ms, now.wall - since)
            contact.silent_since, contact.late_ms = since, 0
            contact.note(Finding.TIMED_OUT, now)

    def _meet_reported(self, report: GatewayReport, now: Now) -> _Contact | None:
        """Meet a gateway, except by an echo. Otherwise two replicas would revive it in turn."""
        is_echo = report == self._dropped.get(name_of(report.gateway))
        return None if is_echo else self._meet(report.gateway, now)

    def _meet(self, gateway: NodeId, now: Now) -> _Contact | None:
        if zone_of(gateway) in self._rosters and len(self._contacts) < GATEWAYS_TRACKED_MAX:
            self._contacts[gateway] = _Contact(now.instant)
        return self._contacts.get(gateway)

    def __contains__(self, gateway: NodeId) -> bool:
        return gateway in self._contacts

    def age_ms(self, now: Now) -> int:
        """Return the age of the oldest contact."""
        return now.instant - min([one.at for one in self._contacts.values()] or [now.instant])

    def lags(self, now: Now, has_entries: Callable[[NodeId], bool]) -> list[tuple[int, NodeId]]:
        """Return the two oldest contacts that matter and are not yet in `silent`, by their ages."""
        ages = (
            (now.instant - contact.at, gateway)
            for gateway, contact in self._contacts.items()
            if contact.at < now.instant
            and gateway not in self.silent
            and (not self.is_dead(gateway) or has_entries(gateway))
        )
        return heapq.nlargest(2, ages)

    def news(self, now: Now) -> News:
        """Return what is known of the gateways that can have clients. A beat lasts to the next."""
        heard = (one.at for one in self._contacts.values() if one.state is not PeerState.DEAD)
        heard_at = min(now.instant, min(heard, default=now.instant) + self._knobs.gateway_beat_ms)
        found_dead_at = max(self.found_dead_at, self._told_dead_at)
        return News(LONG_AGO if self._hiding else heard_at, found_dead_at)

    def is_dead(self, gateway: NodeId) -> bool:
        """Return whether a gateway can have no clients, because it has ended or lapsed."""
        return gateway in self.lapsed or self._has_ended(gateway)

    def _has_ended(self, gateway: NodeId) -> bool:
        """Return whether there is evidence of a gateway's end."""
        roster = self._rosters.get(zone_of(gateway))
        return roster is not None and roster.is_dead(gateway)

    def is_given_up(self, worker: NodeId) -> bool:
        """Return whether the gateway beside a worker has lost its lease."""
        return any(_worker_beside(one) == name_of(worker) for one in self.lapsed)

    def lost_since(self, workers: Collection[NodeName], now: Now) -> WallMs:
        """Return the last contact with the latest of our zone's `workers` to lose its lease."""
        ours = (one for one in sorted(self.lapsed) if zone_of(one) == self._zone)
        contacts = (self.silent.get(g, now.wall) for g in ours if _worker_beside(g) in workers)
        over = (at for at in contacts if now.wall - at >= self._knobs.lease_ms)
        return max(over, default=WallMs(0))

    @property
    def has_lapses(self) -> bool:
        """Whether a sweep has a lapse to find or to end, or a long silence to close."""
        return bool(self.lapses or self.lapsed or self.is_left_behind or self._given_up)

    def _count_lapses(self, now: Now) -> None:
        heard = {g for g, one in self._contacts.items() if now.instant - one.at < self._after_ms}
        # Its word on itself stands until its next beat. Else an announcement would seem to end it.
        self.lapses = {
            g: named if g in heard else (g,)
            for g, named in self.lapses.items()
            if g in heard or (g in named and g in self._contacts)
        }
        before = self.lapsed
        back = {g for g in heard if self._contacts[g].beat and g not in self.lapses.get(g, ())}
        self.lapsed = {one for g, named in self.lapses.items() for one in named if one != g} - back
        for gateway in sorted((before - self.lapsed) & heard):
            self._contacts[gateway].note(Finding.IN_TIME, now)
        serving = [g for g in sorted(heard - self.lapsed) if g not in self.lapses.get(g, ())]
        self.sidelined = {_worker_beside(one) for one in self.lapsed} - {
            *map(_worker_beside, serving)
        }
        ours = [g for g in sorted(heard) if zone_of(g) == self._zone]
        # A cut silences the others one by one. The last of them must not speak for the zone.
        lately = now.instant - self._after_ms + self._knobs.peer_silence_ms
        ours = [g for g in ours if self._contacts[g].at > lately] or ours
        self.is_left_behind = bool(ours) and {*serving}.isdisjoint(ours)

    def sweep(self, now: Now, has_entries: Callable[[NodeId], bool]) -> list[NodeId]:
        """Update `silent`, and return the gateways of our zone whose clients are all overdue."""
        self.silent, self.partly_overdue, overdue = {}, [], []
        if self.has_lapses:
            self._count_lapses(now)
        due = {
            g: one
            for g, one in self._contacts.items()
            if now.instant - one.at >= self._after_ms or g in self.lapsed
        }
        dead = [*filter(self.is_dead, due)]
        if not self._hiding.isdisjoint(dead):
            self.found_dead_at, self.lost_at = now.instant, now.wall
        self._hiding = due.keys() - dead
        if self._hiding or self._given_up:
            self._follow_given_up(now, has_entries)
        for gateway, contact in due.items():
            contact.note(Finding.ENDED if gateway in dead else Finding.TIMED_OUT, now)
        news = self.news(now)
        for gateway, contact in sorted(due.items()):
            silent_ms = now.instant - contact.at
            unheard_ms = min(silent_ms, now.instant - (contact.reported_at or contact.at))
            dead_at = contact.since if gateway in dead else None
            is_overdue = self._returns.is_overdue(unheard_ms - self._after_ms, dead_at, news, now)
            # No evidence will come from a zone without a roster.
            is_over = is_overdue and self._rosters[zone_of(gateway)] is None
            if (is_over or self._has_ended(gateway)) and not has_entries(gateway):
                self._given_up.discard(gateway)
                del self._contacts[gateway]
                if len(self._dropped) >= GATEWAYS_TRACKED_MAX:
                    self._dropped.clear()
                self._dropped[name_of(gateway)] = GatewayReport(gateway, None, contact.beat)
                continue
            self.silent[gateway] = contact.silent_since or now.wall
            if is_overdue and zone_of(gateway) == self._zone:
                overdue.append(gateway)
            elif dead_at is not None and self._returns.are_punctual_overdue(
                gateway, contact.at, dead_at, news, now
            ):
                self.partly_overdue.append(gateway)
        return overdue

    def _follow_given_up(self, now: Now, has_entries: Callable[[NodeId], bool]) -> None:
        """Find out whether a gateway that was silent for too long announces its sessions again."""
        for gateway in (one for one in sorted(self._hiding) if zone_of(one) == self._zone):
            contact = self._contacts[gateway]
            over_ms = now.instant - contact.at - self._knobs.unreachable_ms_max
            if over_ms < 0:  # Later, a peer may have ended them before us.
                contact.had_entries = has_entries(gateway)
            elif contact.had_entries and over_ms >= self._after_ms:
                self._given_up.add(gateway)
        for gateway in sorted(self._given_up - self._hiding):
            if self.is_dead(gateway) or gateway in self.lapses.get(gateway, ()):
                self.forgot_at = now.instant
            elif now.instant - self._contacts[gateway].since < 2 * self._after_ms:
                continue
            self._given_up.remove(gateway)

    def delays(self, now: Now) -> dict[NodeId, int]:
        """Return how long the reported beats took to arrive, except the quick ones.

        No sweep runs right after a stall. The beats from before it go with their age, or a peer
        that has never had them would take them for news.
        """
        delays: dict[NodeId, int] = {}
        for gateway, contact in self._contacts.items():
            if (age_ms := now.instant - contact.at) >= self._after_ms and not contact.silent_since:
                delays[gateway] = age_ms
            elif contact.late_ms:
                delays[gateway] = contact.late_ms
        return delays

    def awaited_s(self, now: Now) -> dict[NodeId, int]:
        """Return for how long the clients of each dead gateway have been awaited."""
        dead = ((g, one) for g, one in self._contacts.items() if one.state is PeerState.DEAD)
        return {g: (now.instant - one.since) // 1_000 for g, one in dead}

    def note_awaited(self, awaited_s: Mapping[NodeId, int], now: Now) -> None:
        """Take over a peer's wait. Otherwise a rolling restart would begin it again."""
        for gateway, seconds in awaited_s.items():
            if (one := self._contacts.get(gateway)) and one.state is PeerState.DEAD:
                one.since = min(one.since, now.instant - 1_000 * seconds)

    def flagged_s(self, now: Now) -> dict[NodeId, int]:
        """Return how long ago each dead gateway that flags its slow sessions was last heard."""
        return {
            gateway: (now.instant - heard_at) // 1_000
            for gateway, contact in self._contacts.items()
            if contact.state is PeerState.DEAD
            and (heard_at := self._returns.flagged_until(gateway, contact.at)) is not None
        }

    def take_over_flagged(self, flagged_s: Mapping[NodeId, int], now: Now) -> None:
        """Take over a peer's `flagged_s`. The successor of a lost node never heard it."""
        for gateway, seconds in flagged_s.items():
            if gateway in self._contacts:
                self._returns.take_over_flagging(gateway, now.instant - 1_000 * seconds)

    def found_dead_ms(self, now: Now) -> int | None:
        """Return how long ago a silent gateway was found dead, if its clients may still return."""
        age_ms = now.instant - self.found_dead_at
        return age_ms if age_ms < self._knobs.lost_grace_ms else None

    def note_found_dead(self, age_ms: int, now: Now) -> None:
        """Take over a peer's finding. A replica that started after the death saw no silence."""
        if self.found_dead_ms(now) is None:
            self._told_dead_at = max(self._told_dead_at, now.instant - age_ms)

    def reports(self) -> list[GatewayReport]:
        """Return a report on each gateway, sorted, for the other replicas."""
        contacts = sorted(self._contacts.items())
        return [GatewayReport(gateway, one.silent_since, one.beat) for gateway, one in contacts]


def _worker_beside(gateway: NodeId) -> NodeName:
    return worker_beside(name_of(gateway))
