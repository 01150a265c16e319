"""Decides when a worker saves, and what.

The disk follows the change logs like a peer: it has a position in each, and nothing is buffered
for it. One `Save` is under way at a time. A slow disk therefore gets larger batches, and a failed
save is repeated from the same positions.

While a caller waits (`confirmations`), each save begins as soon as the last has ended. Other urgent
records (`ReplicaMachine.urgent_position`) go out within `SAVE_URGENT_MS`, and the remaining changes
and the session notes every `SAVE_INTERVAL_MS`. A save with records is synced, so whatever counts as
saved survives a loss of power. One with only session notes is not, which spares an idle disk.

After users were forgotten, such a save also *purges* the file. That rewrites all of it and delays
other saves, so purges take at most a twentieth of the time. A shard that has moved away is
deleted and purged too, since no later marker would reach its records.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from crdt import VersionVector
from presence_actors.core.effects import Save
from presence_actors.core.ids import ShardId
from presence_actors.core.instants import JITTER_MS, Instant, Now
from presence_actors.core.limits import (
    SAVE_INTERVAL_MS,
    SAVE_SLOW_MS,
    SAVE_URGENT_MS,
    SAVED_ROWS_MAX,
)
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica.machine import ReplicaMachine
from presence_actors.core.stored import ShardChanges, ShardKey

_NOTHING_SEEN: Final = VersionVector()
#: The pause after a purge, in multiples of its duration, and after one that failed.
_PURGE_PAUSE: Final = 19
_PURGE_RETRY_MS: Final = 30_000


class SavedUpTo(NamedTuple):
    """How much of one replica a file has."""

    #: Positions in the logs of the durable map and the presence map.
    records: int = 0
    sessions: int = 0
    #: `ReplicaMachine.drops` when the sessions were read. A drop leaves no trace in the log.
    drops: int = 0
    #: The durable map's vector when the file last had all its records.
    vector: VersionVector = _NOTHING_SEEN


def changes_since(
    replica: ReplicaMachine, key: ShardKey, saved: SavedUpTo, *, limit: int, with_sessions: bool
) -> tuple[ShardChanges, SavedUpTo]:
    """Return at most `limit` records that a file lacks, and how much it has once they are saved.

    The vector goes with the last record. Otherwise it would cover records that the file lacks. The
    same holds for the sessions, since an ended session must leave a last-seen record behind.
    A replica that lacks the shard's records saves no vector, which tells the next incarnation so.
    """
    presence, durable = replica.maps()
    if durable.log_position - saved.records <= limit:
        records = durable.missing_list(_NOTHING_SEEN, after=saved.records)
        reached, is_complete = durable.log_position, True
    else:
        rows, reached, is_complete = durable.missing(
            _NOTHING_SEEN, after=saved.records, limit=limit
        )
        records = list(rows)
    vector = durable.vector if is_complete and not replica.lacks_records else None
    saved = saved._replace(records=reached, vector=saved.vector if vector is None else vector)
    # An unsynced replica lacks sessions, and may not have adopted the notes of its predecessor.
    if not (with_sessions and is_complete and replica.is_ready):
        return ShardChanges(key, records, vector), saved
    sessions = replica.sessions_since(saved.sessions if saved.drops == replica.drops else 0)
    saved = saved._replace(sessions=presence.log_position, drops=replica.drops)
    return ShardChanges(key, records, vector, sessions), saved


class DiskWriter:
    """Tracks how much of each replica the worker's file has, and builds the next `Save`."""

    def __init__(self, replicas: Mapping[ShardId, ReplicaMachine], *, shards: int) -> None:
        self._replicas = replicas
        self._shards = shards
        self._saved: dict[ShardId, SavedUpTo] = {}
        #: {shard: its urgent position}, until the file has reached that.
        self._urgent: dict[ShardId, int] = {}
        #: The shards for which a caller waits: for the next save, and for the one under way.
        self._awaited: dict[ShardId, None] = {}
        self._confirming: dict[ShardId, None] = {}
        #: What the file will have after the save that is under way; None if there is none.
        self._saving: dict[ShardId, SavedUpTo] | None = None
        #: When the last save began.
        self._began = Instant(0)
        self._next_whole = Instant(0)
        #: Set by a failed save. Cleared by a successful one.
        self._has_failed = False
        #: {shard: the number of its dropped keys in the save that is under way}.
        self._deleting: dict[ShardId, int] = {}
        #: {shard: the vector of its sweep}, for which the save that is under way purges.
        self._purging: dict[ShardId, VersionVector] = {}
        self._next_purge = Instant(0)
        #: The save that is under way, if any.
        self._save: Save | None = None
        #: The shards to delete from the file, oldest first.
        self._cleared: list[ShardKey] = []
        #: Set by a shard's deletion. Cleared by the next purge.
        self._owes_purge = False

    @property
    def is_clearing(self) -> bool:
        """Whether the file may have traces of a shard that was to be deleted."""
        return bool(self._cleared) or self._owes_purge

    def forget(self, shard: ShardId) -> None:
        """Stop following a replica that the worker has dropped."""
        for table in (self._saved, self._saving or {}, self._urgent, self._deleting, self._purging):
            table.pop(shard, None)
        for shards in (self._awaited, self._confirming):
            shards.pop(shard, None)

    def clear(self, key: ShardKey, now: Now) -> None:
        """Delete a shard from the file with the next save."""
        self._cleared.append(key)
        self.flush(now)

    def note_loaded(self, shard: ShardId) -> None:
        """Record that a replica has just been loaded, so that the file has all its records."""
        self._saved[shard] = SavedUpTo(self._replicas[shard].maps()[DURABLE].log_position)

    def note_urgent(self, shard: ShardId, position: int) -> None:
        """Save a shard's records soon, unless the file has them up to this position."""
        if not self.has_saved(shard, position):
            self._urgent[shard] = position

    def note_awaited(self, shard: ShardId) -> None:
        """Save and sync a shard at once. That is so even if it is unchanged, and tests the disk."""
        self._awaited[shard] = None

    def start_over(self, now: Now) -> None:
        """Save everything again, because the file is new or was out of reach."""
        self._saved, self._has_failed = {}, False
        for replica in self._replicas.values():
            replica.note_saved(_NOTHING_SEEN)
        if self._saving is not None:
            self._saving, self._deleting, self._purging, self._save = {}, {}, {}, None
            self._end_confirming(is_saved=False)
        self.flush(now)

    def flush(self, now: Now) -> None:
        """Save all changes as soon as possible."""
        self._next_whole = now.instant

    def note_answer(self, now: Now, *, is_saved: bool) -> None:
        """Record the outcome of the save that was under way."""
        saving, self._saving, self._has_failed = self._saving or {}, None, not is_saved
        save, self._save = self._save or Save([], is_whole=False), None
        self._end_confirming(is_saved=is_saved)
        if save.purges:
            self._end_purge(now, is_saved=is_saved)
        if is_saved:
            self._saved.update(saving)
            self._urgent = {s: at for s, at in self._urgent.items() if not self.has_saved(s, at)}
            del self._cleared[: len(save.cleared)]
            self._owes_purge = (self._owes_purge or bool(save.cleared)) and not save.purges
            for one in save.changes:
                if one.key.shard in saving and one.vector is not None and one.sessions is not None:
                    self._replicas[one.key.shard].note_saved(one.vector)
            for shard, count in self._deleting.items():
                del self._replicas[shard].erasure.dropped[:count]
            return
        # Tombstones may be dropped before the disk recovers.
        self._saved = {shard: SavedUpTo(saved.records) for shard, saved in self._saved.items()}
        self._next_whole = Instant(now.instant + SAVE_INTERVAL_MS)

    def _end_confirming(self, *, is_saved: bool) -> None:
        shards, self._confirming = self._confirming, {}
        for shard in shards:
            self._replicas[shard].confirmations.end_save(is_saved=is_saved)

    def _end_purge(self, now: Now, *, is_saved: bool) -> None:
        pause_ms = _PURGE_PAUSE * (now.instant - self._began) if is_saved else _PURGE_RETRY_MS
        self._next_purge = Instant(now.instant + pause_ms)
        swept, self._purging = self._purging, {}
        if is_saved:
            for shard, vector in swept.items():
                self._replicas[shard].erasure.note_purged(vector)

    def has_saved(self, shard: ShardId, position: int) -> bool:
        """Return whether the file has a shard's records up to a log position."""
        return position <= (self._saved[shard].records if shard in self._saved else 0)

    def is_settled(self, shard: ShardId, position: int, now: Now) -> bool:
        """Return whether the file has reached a position, or is not worth waiting for."""
        return self.has_saved(shard, position) or self.is_in_trouble(now)

    def saved_vector(self, shard: ShardId) -> VersionVector:
        """Return a vector that covers only records that the file has."""
        return self._saved.get(shard, SavedUpTo()).vector

    def is_in_trouble(self, now: Now) -> bool:
        """Return whether the last save has failed, or the current one takes too long."""
        is_slow = self._saving is not None and now.instant - self._began >= SAVE_SLOW_MS
        return is_slow or self._has_failed

    def is_flushed(self, now: Now) -> bool:
        """Return whether no save is under way or overdue."""
        return self._saving is None and now.instant < self._next_whole

    def deadline(self) -> Instant | None:
        """Return when the next save is due, or None while one is under way."""
        if self._saving is not None:
            return None
        if self._has_failed or not (self._urgent or self._awaited):
            return self._next_whole
        return min(self._next_whole, Instant(self._began + (not self._awaited) * SAVE_URGENT_MS))

    def take_save(self, now: Now, *, has_strays: bool = False) -> Save | None:
        """Return the save that is due, if any. A purge waits until the strays are discarded."""
        due = self.deadline()
        if due is None or now.instant < due:
            return None
        is_whole = now.instant >= self._next_whole
        if is_whole:
            self._next_whole = now.next_multiple(SAVE_INTERVAL_MS, after_ms=JITTER_MS)
        self._began, self._saving, self._deleting = now.instant, {}, {}
        changes: list[ShardChanges] = []
        room, others = SAVED_ROWS_MAX, self._replicas if is_whole else ()
        for shard in dict.fromkeys([*self._awaited, *self._urgent, *others]):
            one, self._saving[shard] = changes_since(
                self._replicas[shard],
                ShardKey(self._shards, shard),
                self._saved.get(shard, SavedUpTo()),
                limit=room,
                with_sessions=is_whole,
            )
            room -= len(one.records)
            erasure = self._replicas[shard].erasure
            if dropped := erasure.dropped.copy():
                # A full save leaves records for the next, but must not lose an erased trigger.
                ahead = [] if room else erasure.replacing_dropped()
                records = [*{row.key: row for row in (*one.records, *ahead)}.values()]
                one = msgspec.structs.replace(one, records=records, dropped=dropped)
                self._deleting[shard] = len(dropped)
            changes.append(one)
            if shard in self._awaited:
                self._begin_confirming(shard, self._saving[shard])
            if not room:
                self._next_whole = now.instant
                break
        purges = is_whole and not has_strays and now.instant >= self._next_purge
        if purges:
            self._purging = self._swept(changes)
            purges = bool(self._purging) or self.is_clearing
        syncs = bool(self._confirming) or any(one.records for one in changes)
        self._save = Save(
            changes, is_whole=is_whole, purges=purges, cleared=self._cleared.copy(), syncs=syncs
        )
        return self._save

    def _begin_confirming(self, shard: ShardId, saving: SavedUpTo) -> None:
        """Let the callers count on a save, unless it leaves records for the next."""
        replica = self._replicas[shard]
        if saving.records == replica.maps()[DURABLE].log_position:
            self._confirming[shard] = self._awaited.pop(shard)
            replica.confirmations.begin_save()

    def _swept(self, changes: list[ShardChanges]) -> dict[ShardId, VersionVector]:
        """Return the sweeps that wait for a purge, and whose session notes are in `changes`."""
        return {
            one.key.shard: erasure.unpurged
            for one in changes
            if (erasure := self._replicas[one.key.shard].erasure).unpurged is not None
            and one.sessions is not None
        }
