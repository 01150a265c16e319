"""Connects a worker's replicas to its disk: loads them, saves them, and hands strays over.

A *stray* is a stored shard that this worker cannot load: it is of another layout, another worker or
a damaged file, has outdated intents, or was read after the replicas had started. A handover passes
its records on. A replica that is removed from the layout before it was released becomes a stray
too.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crdt import Key, Row, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Discard, Save, Send
from presence_actors.core.events import ClusterChanged, DiskRead
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, name_of, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import HANDOVER_ROWS_MAX
from presence_actors.core.messages import (
    DURABLE,
    FileEnd,
    FoundFile,
    Handover,
    HandoverAck,
    Layout,
    PeerMessage,
    Worker,
)
from presence_actors.core.replica.disk_writer import DiskWriter
from presence_actors.core.replica.last_files import ends_of, lacks_a_file
from presence_actors.core.replica.machine import ReplicaMachine
from presence_actors.core.replica.records.adoption import last_seen_records
from presence_actors.core.replica.records.erasure import is_receipt
from presence_actors.core.replica.records.retention import outdated_intents
from presence_actors.core.replica.witnesses import Witnesses
from presence_actors.core.shared.placement import layout_of, members_of, shard_of
from presence_actors.core.shared.rules import is_marker
from presence_actors.core.shared.trigger_records import home_of, progress_in_file
from presence_actors.core.stored import Sessions, ShardKey, StoredShard


class Persistence:
    """Decides what a worker with a disk loads, saves and hands over.

    Args:
        node: This incarnation of the worker.
        hosted: The worker's replicas. The worker adds to them.
        witnesses: Knows which files there should be.
        shards: The number of shards.
        replicas: The number of replicas of each shard.
        knobs: The timing settings.
        ended: When the cluster's previous run ended, if that is known.
    """

    def __init__(
        self,
        node: NodeId,
        hosted: Mapping[ShardId, ReplicaMachine],
        witnesses: Witnesses,
        *,
        shards: int,
        replicas: int,
        knobs: Knobs,
        ended: WallMs | None = None,
    ) -> None:
        self._node, self._knobs, self._ended = node, knobs, ended
        self._hosted, self.witnesses = hosted, witnesses
        self._shards = shards
        self.writer = DiskWriter(hosted, shards=shards)
        self._sender = HandoverSender(node, shards=shards, replicas=replicas, knobs=knobs)
        self._receiver = HandoverReceiver(hosted, self.writer, knobs)
        #: The workers of the zone.
        self._workers: Sequence[Worker] = ()
        #: Set by the first `DiskRead`.
        self._has_read = False
        #: Whether that lacked a file, or a part of one.
        self._is_partial = False
        #: How the shards in the files of that read end.
        self._file_ends: list[FileEnd] = []
        #: The shards that the worker has in full from its own file, and what other files count for.
        self._whole: set[ShardKey] = set()
        self._found: list[FoundFile] = []
        #: Triggers that were stored in the wrong shard. They are dropped once handed over.
        self._misplaced: list[tuple[ReplicaMachine, list[Row]]] = []
        #: The shards of an operator's start, until every worker has handed its records over.
        self._vouched: set[ShardId] = set()
        self._may_be_new = True
        #: The shards of the worker's own file that are still to be loaded or found to be strays.
        self._unloaded: dict[ShardKey, StoredShard] = {}
        self._strays: deque[StoredShard] = deque()
        #: What to discard once the handover is done.
        self._discard = Discard([], [])
        #: The dropped replicas among the strays. They are cleared once the handover is done.
        self._unreleased: list[ShardKey] = []
        #: The replicas that may not be synced yet.
        self._unfilled: list[ReplicaMachine] = []
        #: Set once all replicas have started. Until then nothing is saved or handed over.
        self.has_started = False

    @property
    def may_load(self) -> bool:
        """Whether the disk has been read and the placement is known, so that replicas can start."""
        return self._has_read and bool(self._workers)

    @property
    def handing_over(self) -> int:
        """The number of records that are still to be handed over."""
        return self._sender.waiting + sum(len(stored.records) for stored in self._strays)

    @property
    def is_clearing(self) -> bool:
        """Whether records are still to be handed over, or to be deleted from the file."""
        is_handing_over = bool(self._strays) or not self._sender.is_done()
        return not self.has_started or is_handing_over or self.writer.is_clearing

    def note_cluster(self, event: ClusterChanged, now: Now) -> None:
        """Record the zone's workers and layout."""
        self._workers = event.workers
        self._sender.note_cluster(event, now)
        if self.witnesses.note_cluster(event, now) and self._unfilled:
            # A worker that has restarted may no longer have the file that it has reported.
            self._receiver.finished.clear()
            for replica in self._unfilled:
                replica.awaits_handover |= not (replica.is_ready or replica.awaits_records)

    def drop(self, replica: ReplicaMachine, now: Now) -> None:
        """Delete a replica that the worker has dropped from the file, without losing a record."""
        key = ShardKey(self._shards, replica.shard)
        self.writer.forget(replica.shard)
        self.witnesses.drop(replica.shard, now)
        self._whole.discard(key)
        self._vouched.discard(replica.shard)
        self._receiver.note_moved()
        if replica.departure.is_released(now):
            self.writer.clear(key, now)
            return
        durable = replica.maps()[DURABLE]
        records, _, _ = durable.missing(VersionVector())
        vector = VersionVector() if replica.lacks_records else durable.vector
        self._strays.append(StoredShard(key, records, vector, Sessions([], {})))
        self._unreleased.append(key)

    def note_read(self, event: DiskRead, now: Now) -> None:
        """Take what the driver has read. After the first time, the file has to be filled again."""
        if not self._has_read:
            self._unloaded = {stored.key: stored for stored in event.own}
            self._is_partial = event.is_partial
            zone = zone_of(self._node)
            self._file_ends = ends_of([*event.own, *event.strays], zone, self._knobs)
        elif event.is_own_read:
            self._strays.extend(event.own)
            for stored in event.own:
                if stored.key.shards == self._shards and stored.key.shard in self._hosted:
                    self._hosted[stored.key.shard].erasure.dropped += self._outdated(stored, now)
            self._discard.shards.extend(stored.key for stored in event.own)
            self.writer.start_over(now)
        if event.is_own_read:
            self._whole.update(stored.key for stored in event.own if stored.vector)
            self.witnesses.note_own_file(event.roll, now)
        for roll, whole in event.other_rolls:
            self.witnesses.note_roll(roll.custodies, now)
            self._found.append(FoundFile(roll.keepers, [*whole], roll.is_restored))
        self._has_read = True
        self._strays.extend(event.strays)
        self._discard.files.extend(event.files)

    def vouch_for(self, replica: ReplicaMachine, *, may_be_new: bool = True) -> None:
        """Take it that a shard in no file has no records, once all workers have read all files."""
        self._vouched.add(replica.shard)
        self._may_be_new = may_be_new

    def load(self, replica: ReplicaMachine, now: Now) -> bool:
        """Fill a new replica from the file. Return whether there were records for it."""
        self._unfilled.append(replica)
        if self.has_started:
            self._receiver.note_moved()
        stored = self._unloaded.pop(ShardKey(self._shards, replica.shard), None)
        if stored is None:
            return False
        # The file's vector would keep peers from sending those of these intents that still hold.
        outdated = self._outdated(stored, now)
        replica.erasure.dropped += outdated
        if not outdated and replica.load(stored.records, stored.vector, now):
            self.writer.note_loaded(replica.shard)
            self._sender.add([*last_seen_records(stored), *progress_in_file(stored)], now)
        else:
            self._strays.append(stored)
        return len(stored.records) > 0

    def _outdated(self, stored: StoredShard, now: Now) -> list[Key]:
        return outdated_intents(stored, now.wall, ended_intent_ms=self._knobs.ended_intent_ms)

    def note_started(self) -> None:
        """Record that all replicas have started, so that the remaining shards are strays."""
        self._strays.extend(self._unloaded.values())
        self._discard.shards.extend(self._unloaded)
        self._unloaded, self.has_started = {}, True

    def receive(self, sender: NodeId, message: PeerMessage, now: Now) -> list[Send]:
        """Handle a message of a handover, and return the answer."""
        name = name_of(sender)
        if isinstance(message, Handover):
            self._receiver.note_handover(sender, message, now)
            self.witnesses.note_roll(message.roll, now)
        elif isinstance(message, HandoverAck):
            self._sender.note_ack(sender, message, now)
            if self.has_started and not self._strays and self._sender.is_done(name):
                return [Send(name, [self._last_handover()])]
        return []

    def _last_handover(self) -> Handover:
        own = FoundFile(self.witnesses.keepers.copy(), [*sorted(self._whole)])
        return Handover(
            is_partial=self._is_partial,
            files=self._file_ends,
            found=[own, *self._found],
            roll=[*self.witnesses.roll],
        )

    def deadline(self, now: Now) -> Instant | None:
        """Return when the next save or batch is due. The replicas' idle rounds drive the rest."""
        if not self.has_started:
            return now.instant if self.may_load else None
        if self._strays or self._receiver.has_acks(now) or self.witnesses.wants_save:
            return now.instant
        due = (self._sender.deadline(), self.writer.deadline(), self.witnesses.deadline(now))
        return min((at for at in due if at is not None), default=None)

    def tick(self, now: Now) -> list[Send | Save | Discard]:
        """Run the work that is due."""
        if not self.has_started:
            return []
        if self._strays:
            stored = self._strays.popleft()
            outdated = set(self._outdated(stored, now))
            records = (row for row in stored.records if row.key not in outdated)
            self._sender.add([*records, *last_seen_records(stored), *progress_in_file(stored)], now)
            if stored.vector and stored.key.shards == self._shards:
                self._sender.complete(stored.key.shard, now)
        if self._misplaced and self._sender.is_done() and self._sender.is_all_saved:
            self._drop_misplaced()
        effects: list[Send | Save | Discard] = [*self._hand_over(now)]
        has_strays = bool(self._discard.shards or self._discard.files or self._unreleased)
        if now.instant >= self.witnesses.deadline(now):
            serving = [shard for shard, one in self._hosted.items() if one.is_ready]
            self._whole.update(ShardKey(self._shards, shard) for shard in serving)
            is_saving = not self.writer.is_in_trouble(now)
            effects += self.witnesses.take_due(serving * is_saving, now)
        if self.witnesses.wants_save:
            self.witnesses.wants_save = False
            self.writer.flush(now)
        if (save := self.writer.take_save(now, has_strays=has_strays)) is not None:
            effects.append(self._with_roll(save))
        if has_strays:
            effects += self._take_discard(now)
        return effects

    def _with_roll(self, save: Save) -> Save:
        if any(one.records for one in save.changes):
            self.witnesses.note_records()
        roll = self.witnesses.begin_save() if save.is_whole else None
        return save if roll is None else replace(save, roll=roll, syncs=True)

    def forward_misplaced(self, replica: ReplicaMachine, records: list[Row], now: Now) -> None:
        """Hand over the triggers that a replica has found, and that belong to other shards."""
        self._sender.add(records, now)
        self._misplaced.append((replica, records))

    def _drop_misplaced(self) -> None:
        """Drop the copies in the wrong shards. Otherwise each start would arm them again."""
        while self._misplaced:
            replica, records = self._misplaced.pop()
            stored = {row.key: replica.maps()[DURABLE].get(row.key) for row in records}
            replica.erasure.drop([*filter(None, stored.values())])

    def _hand_over(self, now: Now) -> list[Send]:
        """Return the batches, acknowledgements and questions that are due."""
        waiting = self._unfilled
        if not (waiting or self._receiver.has_acks(now) or self._sender.deadline() is not None):
            return []
        sends = [*self._receiver.take_acks(now), *self._sender.take_due(now)]
        waiting[:] = [one for one in self._hosted.values() if not one.is_ready]
        asking = [one for one in waiting if one.awaits_handover or one.misses_a_file]
        if asking:
            sends += self._receiver.take_questions(self._workers, now)
        sends = self._deliver_own(sends, now)
        if asking and not self._receiver.awaited(self._workers):
            self._judge_files(asking, now)
        return sends

    def _judge_files(self, replicas: list[ReplicaMachine], now: Now) -> None:
        """Decide whether the files that all workers have handed over will do for these replicas."""
        reports, roll = [*self._receiver.finished.values()], self.witnesses.roll
        found = [file for one in reports for file in one.found]
        ends = [end for one in reports for end in one.files]
        lacking = roll.lacking(self._shards, found)
        is_known = self._may_be_new or ends or roll.has_claims or any(one.whole for one in found)
        is_restored = any(one.is_restored for one in found)
        for replica in replicas:
            replica.awaits_handover, replica.misses_a_file = False, replica.shard in lacking
            replica.progress.lacks_a_file = lacks_a_file(
                replica.shard, ends, shards=self._shards, stopped_at=self._ended, knobs=self._knobs
            )
            is_vouched_for = is_restored or (is_known and replica.shard in self._vouched)
            is_all = not (self._receiver.is_partial or replica.misses_a_file)
            if is_vouched_for and is_all and replica.lacks_records:
                replica.note_records_complete()
                self.writer.flush(now)  # Its vector tells a restarted worker so.
        if any(one.misses_a_file for one in replicas):
            self._receiver.ask_again(now)

    def _deliver_own(self, sends: list[Send], now: Now) -> list[Send]:
        """Handle the messages to this worker itself, and return the others."""
        others: list[Send] = []
        while sends:
            send = sends.pop(0)
            if send.to == name_of(self._node):
                sends += self.receive(self._node, send.messages[0], now)
            else:
                others.append(send)
        return others

    def _take_discard(self, now: Now) -> list[Discard]:
        """Return the strays to discard, once every receiver has saved all their records."""
        if self._strays or not (self._sender.is_done() and self._sender.is_all_saved):
            return []
        if not self.witnesses.is_whole:
            return []  # The roll still names these files, so another start would miss them.
        discard, self._discard, self._found = self._discard, Discard([], []), []
        hosted = [ShardKey(self._shards, shard) for shard in self._hosted]
        while self._unreleased:
            if (key := self._unreleased.pop()) not in hosted:
                self.writer.clear(key, now)
        return [Discard([key for key in discard.shards if key not in hosted], discard.files)]


# Handovers.
#
# A file may stem from a cluster with other workers or shards. Its records go to the replicas of
# their present shard, one batch at a time, and a receiver answers once it has saved the batch. The
# sender discards its copy after all have done so. A crash at any point only repeats some batches.
#
# A batch visits the replicas in turn. Gossip has usually brought its records to the later ones by
# then. Otherwise each replica would stamp every record, and gossip it to the others.
#
# An empty `Handover` says that the sender has no more. A replica of a restarted cluster waits for
# that from every worker, because any of them may have found the intent of an invisible user.
# For the same reason, a start vouches for no shard if any worker could not read a file.


def batches_by_shard(records: Iterable[Row], *, shards: int) -> Iterator[tuple[ShardId, list[Row]]]:
    """Yield batches of records that are of one shard. A user's records follow each other.

    Markers go to every shard, ahead of the records that they erase. Receipts go nowhere.
    """
    by_topic: dict[str, list[Row]] = {}
    markers: list[Row] = []
    for row in records:
        if is_marker(row):
            markers.append(row)
        elif not is_receipt(row):
            by_topic.setdefault(home_of(row.key), []).append(row)
    by_shard = {ShardId(shard): markers.copy() for shard in range(shards) if markers}
    for topic, rows in by_topic.items():
        by_shard.setdefault(shard_of(Topic(topic), shards=shards), []).extend(rows)
    for shard, rows in by_shard.items():
        for start in range(0, len(rows), HANDOVER_ROWS_MAX):
            yield shard, rows[start : start + HANDOVER_ROWS_MAX]


class _Batch(NamedTuple):
    """A batch, and the workers that have yet to acknowledge it, in order."""

    message: Handover
    receivers: list[NodeName]


class HandoverSender:
    """Queues records for the workers that replicate them, including this worker."""

    def __init__(self, node: NodeId, *, shards: int, replicas: int, knobs: Knobs) -> None:
        self._node = node
        self._shards = shards
        self._replicas = replicas
        self._layout = Layout({}, replicas)
        #: The workers that have never run. A batch visits them last.
        self._late: set[NodeName] = set()
        self._resend_ms = 2 * knobs.resend_ms
        #: {worker: the batches that visit it next}. The first is in flight. No queue is empty.
        self._queues: dict[NodeName, deque[_Batch]] = {}
        self._resend_at: dict[NodeName, Instant] = {}
        #: {worker: the number of batches that it has yet to acknowledge}.
        self._owed: Counter[NodeName] = Counter()
        self._number = 0
        #: The key and epoch of each marker that was queued. Every stray has a copy of each.
        self._markers: set[tuple[Key, int]] = set()
        #: Cleared for good by a receiver that could not save a batch.
        self.is_all_saved = True

    @property
    def waiting(self) -> int:
        """The number of records that some receiver has yet to acknowledge."""
        return sum(len(one.message.records) for queue in self._queues.values() for one in queue)

    def note_cluster(self, event: ClusterChanged, now: Now) -> None:
        """Set the receivers. After a change of the layout, each batch visits all of them again."""
        self._late = {worker.name for worker in event.workers if not worker.has_started}
        layout = event.layout or layout_of(event.workers, replicas=self._replicas)
        if layout != self._layout:
            batches = [batch for queue in self._queues.values() for batch in queue]
            self._layout, self._queues, self._resend_at, self._owed = layout, {}, {}, Counter()
            for batch in sorted(batches, key=lambda one: one.message.number):
                self._begin(batch.message, now)

    def add(self, records: Iterable[Row], now: Now) -> None:
        """Queue records for the replicas of their shards."""
        for shard, rows in batches_by_shard(filter(self._is_new, records), shards=self._shards):
            self._number += 1
            self._begin(Handover(shard, self._number, rows), now)

    def complete(self, shard: ShardId, now: Now) -> None:
        """Tell the shard's replicas that the records queued so far were all that a replica had."""
        self._number += 1
        self._begin(Handover(shard, self._number, completes=True), now)

    def _begin(self, message: Handover, now: Now) -> None:
        names = sorted(members_of(message.shard, self._layout), key=self._late.__contains__)
        self._owed.update(names)
        self._queue(_Batch(message, names), now)

    def _is_new(self, record: Row) -> bool:
        if not is_marker(record):
            return True
        is_new = (record.key, record.epoch) not in self._markers
        self._markers.add((record.key, record.epoch))
        return is_new

    def _queue(self, batch: _Batch, now: Now) -> None:
        self._queues.setdefault(batch.receivers[0], deque()).append(batch)
        self._resend_at.setdefault(batch.receivers[0], now.instant)

    def note_ack(self, sender: NodeId, ack: HandoverAck, now: Now) -> None:
        """Record a receiver's answer. Its next batch is due at once."""
        name = name_of(sender)
        queue = self._queues.get(name)
        if queue is None or (ack.receiver, ack.number) != (self._node, queue[0].message.number):
            return
        message, receivers = queue.popleft()
        self.is_all_saved &= ack.is_saved
        self._owed[name] -= 1
        self._resend_at[name] = now.instant
        if not queue:
            del self._queues[name], self._resend_at[name]
        if receivers[1:]:
            self._queue(_Batch(message, receivers[1:]), now)

    def is_done(self, name: NodeName | None = None) -> bool:
        """Return whether one worker, or every worker, has acknowledged all its batches."""
        return not self._queues if name is None else not self._owed[name]

    def deadline(self) -> Instant | None:
        """Return when the next batch is due."""
        return min(self._resend_at.values(), default=None)

    def take_due(self, now: Now) -> list[Send]:
        """Return the batches to send or to repeat."""
        due = [name for name, at in self._resend_at.items() if at <= now.instant]
        self._resend_at.update(dict.fromkeys(due, Instant(now.instant + self._resend_ms)))
        return [Send(name, [self._queues[name][0].message]) for name in due]


class _Adopted(NamedTuple):
    """A batch that is to be acknowledged once the file has its shard up to `position`."""

    number: int
    shard: ShardId
    position: int


class HandoverReceiver:
    """Adopts the batches of all workers, and tracks which workers have no more."""

    def __init__(
        self, replicas: Mapping[ShardId, ReplicaMachine], writer: DiskWriter, knobs: Knobs
    ) -> None:
        self._replicas = replicas
        self._writer = writer
        self._ask_ms = knobs.gossip_idle_ms
        self._adopted: dict[NodeId, _Adopted] = {}
        #: The workers that have no more, each with its report on the files that it has read.
        self.finished: dict[NodeName, Handover] = {}
        #: Set for good by a worker that could not read all its files.
        self.is_partial = False
        self._next_question = Instant(0)

    def note_handover(self, sender: NodeId, batch: Handover, now: Now) -> None:
        """Adopt a batch. If the replica cannot stamp, the sender repeats it."""
        replica = self._replicas.get(batch.shard)
        if not batch.number:
            self.finished[name_of(sender)] = batch
            self.is_partial |= batch.is_partial
        elif replica is not None and replica.may_stamp(now):
            replica.adopt(batch.records, now)
            if batch.completes:
                replica.note_records_complete()
            self._adopted[sender] = _Adopted(batch.number, batch.shard, replica.urgent_position)
            self._writer.note_urgent(batch.shard, replica.urgent_position)

    def note_moved(self) -> None:
        """Start over after a replica has come or gone. Senders repeat unacknowledged batches."""
        self._adopted, self.finished = {}, {}

    def ask_again(self, now: Now) -> None:
        """Ask all workers anew in a while, since a missing file may arrive at any of them."""
        self.finished, self._next_question = {}, Instant(now.instant + 4 * self._ask_ms)

    def awaited(self, workers: Sequence[Worker]) -> list[NodeName]:
        """Return the workers that may have more. A worker that has never run has read no file."""
        return [one.name for one in workers if one.has_started and one.name not in self.finished]

    def has_acks(self, now: Now) -> bool:
        """Return whether a batch is saved, or is waiting for a disk that is in trouble."""
        return bool(self._adopted) and bool(self._acks(now))

    def take_acks(self, now: Now) -> list[Send]:
        """Acknowledge the batches for which `has_acks` holds."""
        acks = self._acks(now)
        for sender in acks:
            del self._adopted[sender]
        return [Send(name_of(sender), [ack]) for sender, ack in acks.items()]

    def _acks(self, now: Now) -> dict[NodeId, HandoverAck]:
        return {
            sender: HandoverAck(sender, number, self._writer.has_saved(shard, position))
            for sender, (number, shard, position) in self._adopted.items()
            if self._writer.is_settled(shard, position, now)
        }

    def take_questions(self, workers: Sequence[Worker], now: Now) -> list[Send]:
        """Ask the awaited workers whether they have more, at most once in each idle round."""
        if now.instant < self._next_question:
            return []
        self._next_question = Instant(now.instant + self._ask_ms)
        return [Send(name, [HandoverAck()]) for name in self.awaited(workers)]
