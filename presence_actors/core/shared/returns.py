"""Decides when a lost client has had her chance to return. Until then she is not `offline`.

    has_had_chance = heard_at >= max(lost_at + needs_ms, kept_out_until)

The holder of a lost session asks that of `Returns`, with what the client needs in a calm:

* A gateway asks for a connection that has closed: `grace_connection_ms`.
* A replica asks for the entries of a dead gateway: `lost_grace_ms` (`is_overdue`).
* A replica that starts empty has lost sessions that it cannot name, and asks once for them all:
  `restart_ms`. Watchers, lists and webhooks all go by its answer (`ShardMemory`).
* A replica asks for a user who has no entry where a trigger expects her: the trigger's `after`
  (`hold_of`). And it asks for whose `offline` no webhook may go yet (`awaited`).

`heard_at` is the time up to which there is news of every server that can have clients, since she
may have resumed at any of them. If a silent one is found dead, she gets as long as its own clients,
unless her `Trace` shows that she was not there.

A gateway that is cut off may serve until just before it is found dead, and only then lose its
power. So its clients' time counts from that finding. A *punctual* client, which keeps the times of
docs/protocol.md, needs less than `lost_grace_ms` to notice and return. Its entries still last for
all of that from the gateway's last beat, a wait that overlaps with the lease. All others are
*slow*: stock clients, HTTP sessions, devices that have been dormant, and clients of unknown kind.

`kept_out_until` is set by `GatewayReturns.keep_out`, the one call for all that keeps clients out.
It prolongs every wait, by at most `unreachable_ms_max`. Beats carry it to the workers:

* A client that was *turned away* may have her session at any gateway, so the whole zone waits.
* A gateway that is *closed*, because it has lapsed, is late or is not ready (`gateway.outages`),
  waits for its own sessions. The replicas wait only while no gateway is open. Otherwise one sick
  machine would hold up its zone.

No gateway repeats what it was told, so an echo prolongs nothing. Times travel as ages, so a wrong
wall clock shortens no wait.
"""

import enum
import sys
from typing import Final, NamedTuple

from presence_actors.config import FOREVER_MS, Knobs
from presence_actors.core.ids import NodeId, ShardId, name_of
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.messages import Beat, Memory, Roster
from presence_actors.core.trigger_views import Wait

LONG_AGO: Final = -sys.maxsize
#: How long after a missed heartbeat a punctual client tries another gateway, at the latest.
_GIVES_UP_MS: Final = 15_000
#: For how many further backoffs after its usual end a brief outage can begin a wait anew.
_RENEWALS_MAX: Final = 2


class News(NamedTuple):
    """What is known of the servers at which a client may have resumed, as instants."""

    #: `LONG_AGO` while one of them is silent.
    heard_at: int
    #: When a silent gateway was last found dead.
    found_dead_at: int = LONG_AGO


class Trace(enum.Enum):
    """What is known of how a client went. It says which dead gateways may have had her since."""

    #: She has said goodbye, or her entry was seen to end. None has.
    LEFT = enum.auto()
    #: Her connection or her gateway was lost. She may have resumed at one that died after that.
    LOST = enum.auto()
    #: She was not seen to go, so her join may have died with any, however long ago she was due.
    NONE = enum.auto()


class Awaited(enum.Enum):
    """Which of a shard's users without an entry may yet return."""

    NOBODY = enum.auto()
    #: Those whose last session has not been seen to end: it has left no row, or has moved.
    UNTRACED = enum.auto()
    EVERYBODY = enum.auto()


class Hold(NamedTuple):
    """Why the user of a trigger has not had her chance to return."""

    cause: Wait
    #: The `heard_at` that ends it. None if it holds up all users whose time is over no sooner.
    until: int | None = None


class Returns:
    """The rule. `ended` is when the cluster's previous run ended, or None if there was none.

    >>> from presence_actors.core.instants import Instant
    >>> now = Now(Instant(10_000), WallMs(0))
    >>> returns = GatewayReturns(Knobs(), now)
    >>> returns.due(0, 15_000, now)
    15000
    >>> [returns.due(0, 15_000, now, 5_000, is_punctual=one) for one in (False, True)]
    [80000, 60000]
    >>> returns.keep_out(now)
    >>> returns.due(0, 15_000, now)
    85000
    """

    def __init__(self, knobs: Knobs, now: Now, ended: WallMs | None = None) -> None:
        self._knobs = knobs
        #: Whether the cluster is known to have had clients before its present run.
        self.had_clients = ended is not None
        #: For how long the cluster was down. Clients pause the longer, the longer that was.
        self._outage_ms = FOREVER_MS if ended is None else now.wall - ended
        self.restart_ms = knobs.returns_ms(max(0, self._outage_ms))
        #: What a client needs once nothing keeps her out: her longest backoff, and a grace period.
        self._backoff_ms = knobs.reconnect_ms_max + knobs.grace_connection_ms
        self._refused_until = LONG_AGO
        notices_ms = knobs.heartbeat_ms + _GIVES_UP_MS
        punctual_ms = max(knobs.grace_gateway_ms, notices_ms + knobs.grace_connection_ms)
        #: How much of `lost_grace_ms` a punctual client can spare after a gateway is found dead.
        self._overlap_ms = max(0, knobs.lost_grace_ms - punctual_ms)

    def kept_out_until(self, now: Now) -> int:
        """Return until when clients that were kept out may still return."""
        raise NotImplementedError

    def due(
        self,
        lost_at: int,
        needs_ms: int,
        now: Now,
        found_dead_at: int = LONG_AGO,
        trace: Trace = Trace.LOST,
        *,
        is_punctual: bool = False,
    ) -> int:
        """Return when a client will have had her chance, unless something else happens."""
        began = found_dead_at - self._overlap_ms if is_punctual else found_dead_at
        usual, moved = lost_at + needs_ms, began + self._knobs.lost_grace_ms
        may_have_moved = trace is Trace.LOST and found_dead_at >= lost_at
        latest = usual + self._knobs.unreachable_ms_max
        due = min(max(usual, moved if may_have_moved else usual, self.kept_out_until(now)), latest)
        return max(due, moved) if trace is Trace.NONE else due

    def soonest_end(self, heard_at: int) -> int:
        """Return before when no client of a gateway is given up that was last heard then."""
        return heard_at + self._knobs.lost_grace_ms

    def has_had_chance(
        self,
        lost_at: int,
        needs_ms: int,
        news: News,
        now: Now,
        trace: Trace = Trace.LOST,
        *,
        is_punctual: bool = False,
    ) -> bool:
        """Return whether a client that was lost then would have been seen by now."""
        due = self.due(lost_at, needs_ms, now, news.found_dead_at, trace, is_punctual=is_punctual)
        return news.heard_at >= due

    def is_overdue(self, silent_ms: int, dead_at: int | None, news: News, now: Now) -> bool:
        """Return whether all clients of a silent gateway, which may be dead, are given up."""
        needs_ms = self._knobs.lost_grace_ms
        is_too_long = silent_ms >= self._knobs.unreachable_ms_max
        if dead_at is None:
            return is_too_long
        has_waited = is_too_long and now.instant - dead_at >= needs_ms
        return has_waited or self.has_had_chance(dead_at, needs_ms, news, now)

    def note_refusals(self, left_ms: int, now: Now) -> None:
        """Record how long the clients that another process knows as turned away may still take."""
        if left_ms:
            self._refused_until = max(self._refused_until, now.instant + left_ms)


class GatewayReturns(Returns):
    """Collects what keeps clients out of one gateway, and what the workers say of the others."""

    def __init__(self, knobs: Knobs, now: Now, ended: WallMs | None = None) -> None:
        super().__init__(knobs, now, ended)
        #: What the beats report of this gateway.
        self._turned_away_until = self._closed_until = LONG_AGO
        #: Like `_closed_until`, for the times at which it had sessions to lose.
        self._own_until = LONG_AGO
        #: The same for load alone, and since when that has been in the future without a break.
        self._busy_since = self._busy_until = LONG_AGO
        #: Until when clients would be awaited without `prolong`.
        self._hindered_until = LONG_AGO

    def keep_out(
        self,
        now: Now,
        retry_after_ms: int = 0,
        *,
        is_closed: bool = False,
        has_own: bool = True,
        is_busy: bool = True,
    ) -> None:
        """Record that the service keeps clients out at this moment.

        Args:
            now: The current time.
            retry_after_ms: How long they were told to wait.
            is_closed: Whether this gateway takes nobody. Otherwise it has turned somebody away.
            has_own: Whether it has sessions. One that is only slow to start delays no later ones.
            is_busy: Whether the cause is its load, and not the want of a lease or of shards.
        """
        until = now.instant + retry_after_ms + self._backoff_ms
        self._hindered_until = max(self._hindered_until, until)
        if is_closed:
            self._closed_until = max(self._closed_until, until)
        else:
            self._turned_away_until = max(self._turned_away_until, until)
        if has_own:
            self._own_until = max(self._own_until, until)
        if has_own and is_busy:
            self._note_busy(until, now)

    def prolong(self, now: Now, *, restarted: int | None, is_busy: bool) -> None:
        """Record that the gateway may be closed for a moment, which only prolongs a running wait.

        Few clients have such bad luck several times. So a gateway that is always slow ends its wait
        all the same. `restarted` is the gateway's start, while some shard awaits clients.
        """
        hindered_until, has_own = self._hindered_until, self.kept_out_until(now) > now.instant
        restart_ends = LONG_AGO if restarted is None else restarted + self.restart_ms
        usual = max(hindered_until, self._refused_until, restart_ends)
        is_waiting = has_own or restarted is not None or self._closed_until > now.instant
        if is_waiting and now.instant < usual + _RENEWALS_MAX * self._backoff_ms:
            self.keep_out(now, is_closed=True, has_own=has_own, is_busy=is_busy)
            self._hindered_until = hindered_until

    def note_refusals(self, left_ms: int, now: Now) -> None:
        """Also count them as load."""
        if left_ms:
            super().note_refusals(left_ms, now)
            self._note_busy(now.instant + left_ms, now)

    def _note_busy(self, until: int, now: Now) -> None:
        if now.instant > self._busy_until:
            self._busy_since = now.instant
        self._busy_until = max(self._busy_until, until)

    def restart_ends_at(self, began: int) -> int:
        """Return until when a zone counts as restarting, if its oldest process `began` then.

        The load of the returning clients prolongs that. Other hindrances, and later ones, only
        prolong the waits.
        """
        usual = began + self.restart_ms
        busy_until = self._busy_until if self._busy_since <= usual else usual
        return min(max(usual, busy_until), usual + self._knobs.unreachable_ms_max)

    def restart_counts_from(self, began: int) -> int:
        """Return from when the wait after a restart counts, if the gateway was closed meanwhile."""
        return max(began, self._closed_until - self.restart_ms)

    def kept_out_until(self, now: Now) -> int:  # noqa: ARG002  # a worker's answer depends on it
        """Return until when the clients of this gateway's sessions may still return."""
        return max(self._own_until, self._refused_until)

    def is_keeping_out(self, now: Now) -> bool:
        """Return whether clients are still being kept out, so that no end is in sight."""
        stopped_at = self.kept_out_until(now) - self._backoff_ms
        return now.instant - stopped_at < self._knobs.unreachable_after_ms

    def patience_ms(self, now: Now) -> int:
        """Return how long a session may outlast its usual end, whatever the news."""
        knobs = self._knobs
        if self.kept_out_until(now) > now.instant:
            return knobs.unreachable_ms_max
        return min(knobs.unreachable_ms_max, knobs.grace_silence_ms)

    def report(self, now: Now) -> tuple[int, int]:
        """Return `awaits_ms` and `closed_ms` for a `Beat`."""
        at = now.instant
        return max(0, self._turned_away_until - at), max(0, self._closed_until - at)


class _Gateway(NamedTuple):
    """A gateway's last beat, as instants."""

    heard_at: int
    started: int
    closed_until: int


class WorkerReturns(Returns):
    """Collects the beats of a zone's gateways for the replicas of one worker."""

    def __init__(self, knobs: Knobs, now: Now, ended: WallMs | None = None) -> None:
        super().__init__(knobs, now, ended)
        #: When this worker started, or the zone's first process if it has had clients before.
        self.zone_began: int = now.instant
        self._roster = Roster()
        self._gateways: dict[NodeId, _Gateway] = {}
        #: The gateways whose rows tell which sessions are slow, also the last dead one of a seat.
        #: For one that died before this worker had a beat of it: when a peer last heard it.
        self._flagging: dict[NodeId, int | None] = {}
        #: When a gateway last said that it lacks each shard.
        self._lacked_at: dict[ShardId, int] = {}

    def note_roster(self, roster: Roster | None) -> None:
        """Set which gateways have ended, and which may be running."""
        self._roster = roster or Roster()
        self._gateways = {g: one for g, one in self._gateways.items() if g in self._roster.running}
        listed = {*self._roster.running, *self._roster.ended.values()}
        self._flagging = {g: at for g, at in self._flagging.items() if g in listed}

    def note_beat(self, gateway: NodeId, beat: Beat, now: Now) -> None:
        """Record a gateway's report."""
        closed_until = now.instant + beat.closed_ms if beat.closed_ms else LONG_AGO
        self._gateways[gateway] = _Gateway(now.instant, now.instant - beat.runs_ms, closed_until)
        self.note_refusals(beat.awaits_ms, now)
        if beat.flags_slow:
            self._flagging[gateway] = None
        for shard in beat.lacks:
            self._lacked_at[shard] = now.instant
        if beat.restarted_ms is not None:
            # All workers count from the same start, so that the waits of all shards end together.
            earlier_ms = max(0, self.zone_began - now.instant + beat.restarted_ms)
            self.zone_began -= earlier_ms
            self._outage_ms -= earlier_ms
            self.restart_ms = self._knobs.returns_ms(max(0, self._outage_ms))
            self.had_clients = True

    def take_over_flagging(self, gateway: NodeId, heard_at: int) -> None:
        """Take a peer's word that a dead gateway has flagged, and on when it was last heard."""
        self._flagging.setdefault(gateway, heard_at)

    def flagged_until(self, gateway: NodeId, heard_at: int) -> int | None:
        """Return a gateway's last contact, or None unless it is known to flag slow sessions.

        One of release 0.5.0 does not. `heard_at` is the last contact that a replica assumes, which
        for a new replica is its own start.
        """
        if gateway not in self._flagging:
            return None
        return heard_at if (told_at := self._flagging[gateway]) is None else told_at

    def are_punctual_overdue(
        self, gateway: NodeId, heard_at: int, dead_at: int, news: News, now: Now
    ) -> bool:
        """Return whether a dead gateway's entries that are not flagged as slow are given up."""
        if (last_at := self.flagged_until(gateway, heard_at)) is None:
            return False
        lost_at = max(last_at, dead_at - self._overlap_ms)
        return self.has_had_chance(lost_at, self._knobs.lost_grace_ms, news, now, is_punctual=True)

    def refusals_ms(self, now: Now) -> int:
        """Return `awaits_ms` for a `BeatAck`."""
        return max(0, self._refused_until - now.instant)

    def written_by(self, shard: ShardId | None) -> int:
        """Return by when each gateway has written the sessions of a shard, or is found silent.

        It withholds them while it lacks the shard. None stands for all shards.
        """
        lacked_at = (at for one, at in self._lacked_at.items() if shard in (None, one))
        return max(lacked_at, default=LONG_AGO) + self._knobs.margin_ms

    def hold_of(
        self,
        due: int,
        trace: Trace,
        own: ShardId | None,
        news: News,
        memory: Memory | None,
        now: Now,
    ) -> Hold | None:
        """Return what still holds up a trigger whose `after` was over at `due`, if anything.

        A gateway that lacks a user's `own` shard writes her to no room, so she is awaited then too.
        For a trigger that waits for an empty room, that is None, and any shard counts.
        """
        if news.heard_at == LONG_AGO:
            return Hold(Wait.CONTACT)
        if memory is Memory.LACKING or not self.has_had_chance(due, 0, news, now, Trace.LEFT):
            return Hold(Wait.RETURNS)
        returns_until = self.due(due, 0, now, news.found_dead_at, trace)
        until = max(returns_until, self.written_by(own))
        if until <= news.heard_at:
            return None
        return Hold(Wait.RETURNS if returns_until > news.heard_at else Wait.SHARD, until)

    def awaited(
        self,
        noticed_at: int,
        mark: WallMs | None,
        found_dead_at: int,
        memory: Memory | None,
        now: Now,
    ) -> Awaited:
        """Return whose `offline` must wait for a webhook. Others get one, with any `mark`.

        `noticed_at` is when the latest silence was noticed, even if it is over.
        """
        if memory is Memory.LACKING:
            return Awaited.EVERYBODY
        is_silent = mark is not None and now.wall - mark < self._knobs.unreachable_ms_max
        may_return = now.instant < self.due(noticed_at, 0, now, found_dead_at)
        is_calm = memory is Memory.WHOLE and not (is_silent or may_return)
        return Awaited.NOBODY if is_calm else Awaited.UNTRACED

    def _heard(self, now: Now) -> dict[NodeId, _Gateway]:
        recently = now.instant - 2 * self._knobs.unreachable_after_ms
        return {g: one for g, one in self._gateways.items() if one.heard_at > recently}

    def kept_out_until(self, now: Now) -> int:
        """Return until when clients may still return to any gateway.

        Beside a closed gateway, one that has only just started does not show that they could.
        """
        heard = self._heard(now).values()
        if all(one.closed_until == LONG_AGO for one in heard):
            return self._refused_until
        open_from = (max(one.closed_until, one.started + self._backoff_ms) for one in heard)
        return max(self._refused_until, min(open_from))

    def last_loss(self, started: int, now: Now) -> int:
        """Return by when sessions were last lost, for a replica that `started` then.

        A gateway was lost before its successor started. One that is not heard, or has no successor,
        may have been lost together with the replica's predecessor.
        """
        roster, heard = self._roster, self._heard(now)
        starts = {name_of(one): heard[one].started for one in roster.running if one in heard}
        losses = [starts.get(name, started) for name in roster.ended]
        losses += [started for one in roster.running if one not in heard]
        return max(*losses, LONG_AGO, self.zone_began if self.had_clients else LONG_AGO)


class ShardMemory:
    """A replica's verdict on whether it lacks sessions whose clients may yet return.

    The first replica of a cluster is `NEW`, and lacks nothing unless that cluster turns out to have
    had clients. Any other one is `LACKING` the sessions of the gateways that were lost before it
    synced; the surviving gateways announce theirs. It is `WHOLE` once those clients have had their
    chance, or a replica that reaches further back has filled it.

    A silence that was too long has cost it sessions too. If their gateway then dies or has lapsed,
    nobody announces them again. It is then `LACKING` once more.
    """

    def __init__(
        self, returns: WorkerReturns, shard: ShardId, started: int, now: Now, *, is_first: bool
    ) -> None:
        self._returns, self._shard = returns, shard
        self._started = started
        #: Since when this replica, or one that has filled it, has had all sessions.
        self._began = started if is_first else sys.maxsize
        self._forgot_at = self._unready_at = LONG_AGO
        self.verdict = self._state = Memory.NEW if is_first else Memory.LACKING
        self.update(now, News(LONG_AGO), is_ready=False)

    @property
    def is_settled(self) -> bool:
        """Whether the verdict is `WHOLE`, and no news can take that back."""
        return self._state is Memory.WHOLE

    def note_forgotten(self, at: int) -> None:
        """Record when a gateway was last found unable to announce its given-up sessions again."""
        if at > self._forgot_at:
            self._forgot_at, self.verdict, self._state = at, Memory.LACKING, Memory.LACKING

    def may_change(self, now: Now) -> bool:
        """Return whether `update` can have an effect. This is far cheaper than its arguments."""
        if self.verdict is not Memory.NEW:
            return not self.is_settled
        returns = self._returns
        return returns.had_clients or now.instant >= returns.zone_began + returns.restart_ms

    def report(self, now: Now) -> tuple[Memory, int]:
        """Return the verdict and the age for peers. That stops growing, so that promises repeat."""
        age_ms = max(0, now.instant - self._began)
        is_whole = self.verdict is Memory.WHOLE
        return self.verdict, min(age_ms, self._returns.restart_ms) if is_whole else age_ms

    def note_peer(self, theirs: Memory, age_ms: int, now: Now, *, is_local: bool) -> None:
        """Take over the verdict of a peer whose rows we have, if its memory reaches further back.

        The wait of another zone is no wait for our clients.
        """
        began = now.instant - age_ms
        has_forgotten = self._forgot_at > LONG_AGO
        if self.is_settled or has_forgotten or began >= min(self._started, self._began):
            return
        if theirs is Memory.WHOLE or (theirs is Memory.NEW and self._state is Memory.LACKING):
            self.verdict = self._state = Memory.WHOLE
        if is_local or self.is_settled:
            self._began = began

    def update(self, now: Now, news: News, *, is_ready: bool) -> None:
        """Renew the verdict.

        It goes by the clock, since a silence has marks of its own. But it is final only with news
        of all gateways, because a silent one may be turning clients away.
        """
        if self.is_settled:
            return
        returns, is_lacking = self._returns, self._state is Memory.LACKING
        if is_ready:
            self._began = min(self._began, now.instant)
        else:
            self._unready_at = now.instant
        lost_at = returns.zone_began
        if is_lacking:
            lost_at = max(min(returns.last_loss(self._started, now), self._began), self._forgot_at)
        due = returns.due(lost_at, returns.restart_ms, now)
        if lost_at > LONG_AGO:
            # The time for which it was closed does not count towards the limit of the wait.
            opened_at = max(self._unready_at, returns.written_by(self._shard))
            due = max(due, returns.due(opened_at, 0, now))
        if is_ready and news.heard_at >= due:
            self._state = Memory.WHOLE
        if now.instant >= due or self.is_settled:
            self.verdict = Memory.WHOLE
        else:
            self.verdict = Memory.LACKING if is_lacking or returns.had_clients else Memory.NEW
