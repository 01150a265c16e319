"""Hands records that a worker found on disk over to the replicas of their shards.

A file may stem from a cluster with other workers or shards. Its records go to the replicas of their
present shard, one batch at a time, and a receiver answers once it has saved the batch. The sender
discards its copy after all have done so. A crash at any point only repeats some batches.

A batch visits the replicas in turn. Gossip has usually brought its records to the later ones by
then. Otherwise each replica would stamp every record, and gossip it to the others.

An empty `Handover` says that the sender has no more. A replica of a restarted cluster waits for
that from every worker, because any of them may have found the intent of an invisible user.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from crdt import Key, Row
from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, name_of
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import HANDOVER_ROWS_MAX
from presence_actors.core.markers import is_marker
from presence_actors.core.messages import Handover, HandoverAck, Layout, Worker
from presence_actors.core.replica.disk_writer import DiskWriter
from presence_actors.core.replica.machine import ReplicaMachine
from presence_actors.core.replica.receipts import is_receipt
from presence_actors.core.shared.placement import layout_of, members_of, shard_of

__all__ = ["HandoverReceiver", "HandoverSender", "batches_by_shard"]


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
            by_topic.setdefault(row.key[0], []).append(row)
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
        self._finished: set[NodeName] = set()
        self._next_question = Instant(0)

    def note_handover(self, sender: NodeId, batch: Handover, now: Now) -> None:
        """Adopt a batch. If the replica cannot stamp, the sender repeats it."""
        replica = self._replicas.get(batch.shard)
        if not batch.number:
            self._finished.add(name_of(sender))
        elif replica is not None and replica.may_stamp(now):
            replica.adopt(batch.records, now)
            if batch.completes:
                replica.note_records_complete()
            self._adopted[sender] = _Adopted(batch.number, batch.shard, replica.urgent_position)

    def note_moved(self) -> None:
        """Start over after a replica has come or gone. Senders repeat unacknowledged batches."""
        self._adopted, self._finished = {}, set()

    def awaited(self, workers: Sequence[Worker]) -> list[NodeName]:
        """Return the workers that may have more. A worker that has never run has read no file."""
        return [one.name for one in workers if one.has_started and one.name not in self._finished]

    def has_acks(self, now: Now) -> bool:
        """Return whether a batch is saved, or is waiting for a disk that is in trouble."""
        return bool(self._adopted) and bool(self._acks(now))

    @property
    def owes_acks(self) -> bool:
        """Whether a sender waits for a save, after which it may delete its own copy."""
        return bool(self._adopted)

    def take_acks(self, now: Now) -> list[Send]:
        """Acknowledge the batches for which `has_acks` holds."""
        acks = self._acks(now)
        for sender in acks:
            del self._adopted[sender]
        return [Send(name_of(sender), [ack]) for sender, ack in acks.items()]

    def _acks(self, now: Now) -> dict[NodeId, HandoverAck]:
        return {
            sender: HandoverAck(sender, number, is_saved)
            for sender, (number, shard, position) in self._adopted.items()
            if (is_saved := self._writer.has_saved(shard, position))
            or self._writer.is_in_trouble(now)
        }

    def take_questions(self, workers: Sequence[Worker], now: Now) -> list[Send]:
        """Ask the awaited workers whether they have more, at most once in each idle round."""
        if now.instant < self._next_question:
            return []
        self._next_question = Instant(now.instant + self._ask_ms)
        return [Send(name, [HandoverAck()]) for name in self.awaited(workers)]
