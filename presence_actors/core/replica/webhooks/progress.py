"""Follows the armed triggers of a shard, and keeps since when and how their users are gone.

All triggers with one target share a *watch*, and one record of progress (`trigger_records`).
Every synced replica keeps that record true, also in a zone without a webhook, since no other may
see a return behind a cut. The later event wins, and replicas that agree write nothing.

A replica counts on its monotonic clock. Only where it takes over a time from a record or a late row
does it read the wall clock, and then it allows for the clocks' errors. If its own wall clock jumps,
it moves the stored times along, so that the next replica does not count the jump.

A record is worth something only if no return has passed unrecorded. So a count reaches back no
further than to:

* the last activity of a replica of an earlier release, which keeps no progress;
* the start, if the shard's last records may be in a lost file (`core.replica.last_files`);
* the oldest leave that our tombstones would show, for a trigger of which we learn late.

A restore brings no progress at all, and `trigger_records.progress_in_file` says what a file's
is worth.
"""

from collections import Counter, OrderedDict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, Protocol

from msgspec.structs import replace

from crdt import Key, Row
from crdt.hlc import stamp_wall
from presence_actors.core.ids import shown_topic
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import Memory
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.absences import Absences, Leave, Target, is_of_status
from presence_actors.core.replica.webhooks.arrivals import Arrivals
from presence_actors.core.replica.webhooks.lanes import Lanes
from presence_actors.core.replica.webhooks.log_reader import LogReader
from presence_actors.core.replica.webhooks.nameless import NamelessTriggers
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.shared.rules import (
    ALL,
    BACK,
    NAMELESS,
    PROGRESS,
    TRIGGER,
    Markers,
    is_nameless,
    is_on,
    is_progress,
    is_trigger,
    made_by,
)
from presence_actors.core.shared.trigger_records import (
    Absence,
    TriggerValue,
    absence_in,
    home_of,
    is_back,
    is_owed,
    last_contact_in,
    progress_key,
    progress_row,
    rearmed,
    trigger_in,
    unrecorded_until,
)
from presence_actors.core.values import INTENT_KEY, LeaveReason

#: The watches, and the stored records, that one tick looks at.
_STEP: Final = 100
_RECORDS_STEP: Final = 200
#: A drop costs about as much for one record as for a hundred, so they are collected for this long.
_DROP_MS: Final = 2_000
#: A stored time may be this many `drift_ms_max` too early: by the clocks of its writer and of its
#: reader, and by a jump that was too small to be moved along.
_DRIFTS: Final = 3
_KINDS: Final = (TRIGGER, BACK, PROGRESS, NAMELESS)
_LOST: Final = LeaveReason.GATEWAY_LOST


@dataclass(frozen=True, slots=True)
class _New:
    """The watch has not been looked at. No look leads back here."""

    #: No stored progress from before this time counts.
    floor: WallMs


@dataclass(frozen=True, slots=True)
class _There:
    """She has an entry, and the record says that she is there."""

    #: Other rows matter only once this one has changed. None if any row can hide her.
    entry: Key | None


@dataclass(frozen=True, slots=True)
class _Awaited:
    """Her entry has vanished without a tombstone, as in a restart.

    The record still says that she is there. So she counts as there until she has had her chance to
    return, as if only her gateway had been lost.
    """


@dataclass(frozen=True, slots=True)
class _Gone:
    """She has no entry, and the record has this absence. Her triggers count only in this state."""

    absence: Absence


type _State = _New | _There | _Awaited | _Gone


@dataclass(slots=True)
class _Watch:
    target: Target
    #: The key of its record.
    key: Key
    #: Only `Progress._enter` changes it.
    state: _State
    triggers: dict[Key, None] = field(default_factory=dict)
    #: The start of her latest absence, by our monotonic clock.
    since: int = 0
    #: The time of the newest row that has changed since the last look.
    changed_at: int = 0

    @property
    def absence(self) -> Absence | None:
        """Since when and how she is gone, if she is."""
        return self.state.absence if isinstance(self.state, _Gone) else None

    def depends_on(self, entry: Key) -> bool:
        """Return whether a change of this entry can change the state."""
        return not isinstance(self.state, _There) or self.state.entry in (None, entry)


@dataclass(slots=True)
class Armed:
    """An armed trigger."""

    epoch: int
    value: TriggerValue
    watch: _Watch
    #: When it was set, by our monotonic clock.
    set_at: Instant

    @property
    def due(self) -> Instant:
        """When its `after` is over, if she is gone and stays away."""
        return Instant(max(self.set_at, self.watch.since) + self.value.after_ms)


class Listener(Protocol):
    """Posts the triggers, in a zone with a webhook."""

    def note_changed(self, key: Key, *, is_new_event: bool) -> None:
        """Take a trigger that was set, or whose count has changed. A return ends an *event*."""

    def note_disarmed(self, key: Key) -> None:
        """Take a trigger that has ended or was erased."""


class Progress:
    """The armed triggers of one replica, with their watches."""

    def __init__(self, context: Context, lanes: Lanes, markers: Markers) -> None:
        self._context = context
        self._durable = context.store.durable
        self._markers = markers
        self._absences = Absences(context.store, markers)
        self._unread = LogReader(self._durable, step=_RECORDS_STEP, kinds=_KINDS)
        self.nameless = NamelessTriggers(context, lanes)
        self.arrivals = Arrivals(context, lanes, markers)
        self.listener: Listener | None = None
        self.armed: dict[Key, Armed] = {}
        self.by_namespace: Counter[str] = Counter()
        #: {topic: {user or `ALL`: watch}}. No level is empty.
        self.watches: dict[str, dict[str, _Watch]] = {}
        #: The watches to look at.
        self._changed: OrderedDict[Target, _Watch] = OrderedDict()
        #: The watches that are `_Awaited`.
        self._awaited: dict[Target, _Watch] = {}
        self._unwritten: dict[Key, Row] = {}
        #: The keys of records of progress that may have no trigger left.
        self._loose: list[Key] = []
        #: When to drop them next.
        self._drop_at = Instant(0)
        #: Triggers of other shards. An earlier release may restore one to its user's shard.
        self.misplaced: list[Row] = []
        #: Set before the sync, if a file that is newer than those of the shard may be lost.
        self.lacks_a_file = False
        #: When this replica has synced.
        self._synced_at = WallMs(0)
        #: No count begins before this time, except those that were running when it was set.
        self._floor = WallMs(0)
        #: How far the wall clock is ahead of the monotonic one, as of its last jump.
        self._ahead_ms = 0

    # Changes.

    def note_synced(self, *, is_alone: bool) -> None:
        """Find the stored triggers. `is_alone` says that no synced peer has filled this replica."""
        now, vector = self._context.now, self._context.store.presence.vector
        self._synced_at, self._ahead_ms = now.wall, now.wall - now.instant
        self._floor = unrecorded_until((one, stamp_wall(at)) for one, at in vector.items())
        if is_alone and self.lacks_a_file:
            self._floor = now.wall
        self._unread.begin()

    def note_entries(self, rows: Collection[Row]) -> None:
        """Take changed rows of the presence map. Even the tombstone of an unseen visit counts."""
        self.arrivals.note_entries(rows)
        for row in rows if self.watches else ():
            users = self.watches.get(shown_topic(row.key[0]))
            if users is None or is_end_request(row):
                continue
            self._absences.note(row)
            for watch in filter(None, (users.get(row.key[1]), users.get(ALL))):
                if watch.depends_on(row.key):
                    watch.changed_at = max(watch.changed_at, stamp_wall(row.stamp))
                    self._changed[watch.target] = watch

    def note_records(self, records: Iterable[Row]) -> None:
        """Take durable records that have changed, or were dropped."""
        for row in records:
            if is_trigger(row):
                self._follow(row.key, is_stored=not self.is_read)
            elif is_progress(row):
                self._note_progress(row)
            elif is_nameless(row):
                self.nameless.follow(row.key)
            elif row.key[2] == INTENT_KEY and (watch := self.watch_of(row.key)) is not None:
                self._changed[watch.target] = watch

    def _note_progress(self, record: Row) -> None:
        watch, is_stored = self.watch_of(record.key), record.key in self._durable
        if watch is None and is_stored:
            self._loosen(record.key)
        elif watch is not None and not (is_stored and absence_in(record) == watch.absence):
            self._changed[watch.target] = watch

    def watch_of(self, key: Key) -> _Watch | None:
        """Return the watch for the key of a trigger or of its progress, if there is one."""
        users = self.watches.get(home_of(key))
        return None if users is None else users.get(key[1])

    def _follow(self, key: Key, *, is_stored: bool) -> None:
        """Bring a trigger in line with its record, which we may have had since the sync."""
        context, armed, record = self._context, self.armed.get(key), self._durable.get(key)
        if is_back(key):
            if shard_of(home_of(key), shards=context.shards) == context.shard:
                self.arrivals.follow(key)
            elif record is not None and is_on(record):
                self.misplaced.append(record)
            return
        if record is None or not is_on(record):
            self.disarm(key)
            if record is not None and is_owed(record):
                self._unwritten[key] = rearmed(record)
            return
        value = trigger_in(record)
        # Setting an armed trigger again keeps its time, and so its count.
        is_new = armed is None or value.set_at != armed.value.set_at
        if armed is not None:
            armed.epoch, armed.value = record.epoch, value
            armed.set_at = context.now.instant if is_new else armed.set_at
        elif shard_of(home := home_of(key), shards=context.shards) == context.shard:
            watch = self._watch((home, key[1]), key, is_stored=is_stored)
            watch.triggers[key] = None
            self.by_namespace[namespace_of(key)] += 1
            armed = self.armed[key] = Armed(record.epoch, value, watch, context.now.instant)
            armed.set_at = self._set_instant(armed) if is_stored else armed.set_at
        else:
            self.misplaced.append(record)
            return
        if not isinstance(armed.watch.state, _New):
            self._tell([key], is_new_event=is_new)

    def _watch(self, target: Target, trigger: Key, *, is_stored: bool) -> _Watch:
        """Return the watch of a target, which may be new."""
        users = self.watches.setdefault(target[0], {})
        if (watch := users.get(target[1])) is None:
            horizon = WallMs(self._context.now.wall - self._context.knobs.horizon_ms)
            floor = WallMs(0) if is_stored else max(self._synced_at, horizon)
            watch = users[target[1]] = _Watch(target, progress_key(trigger), _New(floor))
            self._changed[target] = watch
        return watch

    def disarm(self, key: Key) -> None:
        """Stop following a trigger, if it is armed."""
        if (armed := self.armed.pop(key, None)) is None:
            return
        watch, namespace = armed.watch, namespace_of(key)
        self.by_namespace[namespace] -= 1
        if not self.by_namespace[namespace]:
            del self.by_namespace[namespace]
        del watch.triggers[key]
        if not watch.triggers:
            topic, user = watch.target
            del self.watches[topic][user]
            if not self.watches[topic]:
                del self.watches[topic]
                self._absences.forget(topic)
            self._changed.pop(watch.target, None)
            self._awaited.pop(watch.target, None)
            self._unwritten.pop(watch.key, None)
            self._loosen(watch.key)
        if self.listener is not None:
            self.listener.note_disarmed(key)

    def _loosen(self, key: Key) -> None:
        self._loose.append(key)
        if self._markers.latest_of(key) is not None:  # It must not outlast her erasure.
            self._drop_at = self._context.now.instant

    def _tell(self, keys: Iterable[Key], *, is_new_event: bool) -> None:
        if self.listener is not None:
            for key in keys:
                self.listener.note_changed(key, is_new_event=is_new_event)

    # Ticks.

    @property
    def is_read(self) -> bool:
        """Whether all stored triggers have been found."""
        return self._unread.is_done

    @property
    def has_armed(self) -> bool:
        """Whether a trigger of any kind is armed."""
        return bool(self.armed or self.nameless.armed or self.arrivals.armed)

    @property
    def has_work(self) -> bool:
        """Whether the next tick is due at once."""
        may_give_up = self._awaited and self.is_certain()
        return bool(self._changed or may_give_up) or not self._unread.is_done

    @property
    def is_idle(self) -> bool:
        """Whether `run_due` has nothing to do, at any time."""
        return not (self.watches or self._loose or self._unwritten) and self._unread.is_done

    def run_due(self) -> None:
        """Look at the next records and watches."""
        self._note_clock()
        for row in self._unread.take():
            if is_progress(row):
                self._loosen(row.key)
            elif is_nameless(row):
                self.nameless.follow(row.key)
            elif row.key not in self.armed:
                self._follow(row.key, is_stored=True)
        for _ in range(min(_STEP, len(self._changed))):
            self._look(self._changed.popitem(last=False)[1])
        if self._awaited and self.is_certain():
            for watch in [*islice(self._awaited.values(), _STEP)]:
                self._look(watch)

    def take_records(self) -> list[Row]:
        """Remove and return the records that are waiting to be written."""
        records, self._unwritten = self._unwritten, {}
        return [*records.values()]

    def take_needless(self) -> list[Row]:
        """Remove and return the stored records of progress whose triggers have all ended."""
        now = self._context.now.instant
        if not (self._loose and self._unread.is_done) or now < self._drop_at:
            return []
        keys = dict.fromkeys(self._loose[-_RECORDS_STEP:])
        del self._loose[-_RECORDS_STEP:]
        self._drop_at = now if self._loose else Instant(now + _DROP_MS)
        stored = (self._durable.get(key) for key in keys if self.watch_of(key) is None)
        return [*filter(None, stored)]

    def take_misplaced(self) -> list[Row]:
        """Remove and return the triggers of other shards that have been found."""
        records, self.misplaced = self.misplaced, []
        return records

    def is_certain(self) -> bool:
        """Return whether a user without an entry is gone, and not out of contact."""
        reach = self._context.reach
        return reach.ready and reach.memory is not Memory.LACKING and not reach.silences()

    # Clocks.

    def _instant_of(self, wall: int) -> Instant:
        """Return the latest instant at which a stored wall time can have been."""
        now, error_ms = self._context.now, _DRIFTS * self._context.knobs.drift_ms_max
        return Instant(now.instant - max(0, now.wall - wall - error_ms))

    def _set_instant(self, armed: Armed) -> Instant:
        record = self._record_of(armed.watch)
        absence = armed.watch.absence or (record and absence_in(record))
        return self._instant_of(armed.value.set_at + (absence.jumped_ms if absence else 0))

    def _note_clock(self) -> None:
        """Keep a jump of the wall clock out of all counts, ours and those of later replicas."""
        now = self._context.now
        jump_ms = now.wall - now.instant - self._ahead_ms
        if abs(jump_ms) < self._context.knobs.drift_ms_max:
            return
        self._ahead_ms += jump_ms
        self._floor = self._synced_at = now.wall
        for watch in (one for users in self.watches.values() for one in users.values()):
            if (absence := watch.absence) is None:
                continue
            if jump_ms > 0:
                since = WallMs(absence.since + jump_ms)
                moved = replace(absence, since=since, jumped_ms=absence.jumped_ms + jump_ms)
                self._enter(watch, _Gone(moved))
                self._changed[watch.target] = watch
                continue
            # The clock may have been ahead when we took the times over.
            watch.since = max(watch.since, self._instant_of(absence.since))
            for armed in map(self.armed.__getitem__, watch.triggers):
                armed.set_at = max(armed.set_at, self._set_instant(armed))
            self._tell(watch.triggers, is_new_event=False)

    # One watch.

    def refresh(self, armed: Armed) -> None:
        """Bring a trigger's watch up to the newest rows, ahead of its turn."""
        self._note_clock()
        if self._changed.pop(armed.watch.target, None) is not None:
            self._look(armed.watch)

    def _record_of(self, watch: _Watch) -> Row | None:
        stored, waiting = self._durable.get(watch.key), self._unwritten.get(watch.key)
        return stored if waiting is None or (stored and stored.epoch >= waiting.epoch) else waiting

    def _enter(self, watch: _Watch, state: _State) -> None:
        watch.state = state
        self._awaited.pop(watch.target, None)
        if isinstance(state, _Awaited):
            self._awaited[watch.target] = watch

    def _look(self, watch: _Watch) -> None:
        """Bring a watch and its record in line with the rows, and with each other."""
        wall, record = self._context.now.wall, self._record_of(watch)
        stored = None if record is None else absence_in(record)
        says_there = record is not None and stored is None
        before, since, is_new = watch.absence, watch.since, isinstance(watch.state, _New)
        seen = self._absences.look(watch.target, wall, was_there=says_there)
        if not isinstance(seen, Leave):
            # In her own topic, other rows than her entry's can hide her.
            self._enter(watch, _There(None if is_of_status(watch.target) else seen.key))
            if not says_there:
                self._write(watch, there_at=stamp_wall(seen.stamp))
        elif (absence := self._latest_absence(watch, seen, record)) is None:
            self._enter(watch, _Awaited())
        else:
            self._count_from(watch, absence)
            self._enter(watch, _Gone(absence))
            if absence != stored:
                self._write(watch)
        watch.changed_at = 0
        is_new_event = (before and before.ended_at) != (watch.absence and watch.absence.ended_at)
        if is_new or is_new_event or watch.since != since:
            self._tell([*watch.triggers], is_new_event=is_new_event)

    def _latest_absence(self, watch: _Watch, leave: Leave, record: Row | None) -> Absence | None:
        """Return the latest absence that a watch, its record and the rows know of.

        Return None if her entry has vanished, and she may yet return.
        """
        wall, state, absence = self._context.now.wall, watch.state, watch.absence
        floor = min(max(state.floor, self._floor), wall) if isinstance(state, _New) else 0
        if record is None:
            absence = absence or Absence(wall)
        elif made_by(record) < floor:
            absence = Absence(WallMs(floor))
        elif (stored := absence_in(record)) is not None:
            absence = max(stored, absence or stored, key=lambda one: (one.since, one.ended_at))
        elif not self._has_left_since(watch, leave, made_by(record)):
            return self._given_up(watch, leave, record)
        if absence is not None and absence.ended_at >= leave.ended_at:
            return absence
        if absence is not None and absence.since >= leave.ended_at:
            return Absence(absence.since, *leave, absence.jumped_ms)
        return Absence(max(leave.ended_at, min(self._floor, wall)), *leave)

    def _given_up(self, watch: _Watch, leave: Leave, record: Row) -> Absence | None:
        """Return the absence of a user whose entry has vanished, once she has had her chance."""
        wall, heard_at = self._context.now.wall, last_contact_in(record)
        if watch.absence is not None and heard_at is not None:
            # The file of a machine that returns after days. We have been here for her meanwhile.
            since = WallMs(self._context.returns.soonest_end(heard_at))
            if since <= wall:
                return Absence(max(since, watch.absence.since), since, _LOST, heard_at)
        if not self.is_certain():
            return None
        if leave.ended_at >= made_by(record):
            return Absence(wall, wall, leave.reason, leave.left_at)
        return Absence(wall, wall, _LOST, heard_at)

    def _has_left_since(self, watch: _Watch, leave: Leave, there_at: WallMs) -> bool:
        """Return whether we know of a leave that has ended the stay of which a record tells.

        Unless we have seen her entry, `leave` may be only her last contact before a crash.
        """
        if isinstance(watch.state, _New | _Awaited):
            return False
        ended_at = max(leave.ended_at, watch.absence.ended_at if watch.absence else 0)
        return ended_at >= there_at - self._context.knobs.drift_ms_max

    def _count_from(self, watch: _Watch, absence: Absence) -> None:
        """Start or move the count for an absence that a watch is about to take, but never back."""
        before = watch.absence
        if before is None:
            watch.since = self._instant_of(absence.since)
        elif absence.since > before.since:
            watch.since = max(watch.since, self._instant_of(absence.since))
        if watch.changed_at and not self._absences.is_hidden(watch.target, self._context.now.wall):
            # By another replica's clock, a later visit can seem to have ended sooner.
            watch.since = max(watch.since, self._instant_of(watch.changed_at))

    def _write(self, watch: _Watch, *, there_at: int = 0) -> None:
        """Write what a watch knows over the stored record, dated by that event if possible."""
        record, at = self._record_of(watch), watch.absence.since if watch.absence else there_at
        after = max(made_by(record) if record else 0, self._markers.latest_of(watch.key) or 0)
        self._unwritten[watch.key] = progress_row(watch.key, max(at, after + 1), watch.absence)


def namespace_of(key: Key) -> str:
    """Return the namespace of a record."""
    return key[0].partition("/")[0]
