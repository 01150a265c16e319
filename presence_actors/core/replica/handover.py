"""Hands records that a worker found on disk over to the replicas of their shards.

A file may stem from a cluster with other workers or shards. Its records go to every replica of
their present shard, one batch at a time, and the receiver answers once it has saved the batch. The
sender discards its copy after all have done so. A crash at any point only repeats some batches.

An empty `Handover` says that the sender has no more. A replica of a restarted cluster waits for
that from every worker, because any of them may have found the intent of an invisible user.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from crdt import Row
from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, name_of
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import HANDOVER_ROWS_MAX
from presence_actors.core.messages import Handover, HandoverAck, Worker
from presence_actors.core.replica.disk_writer import DiskWriter
from presence_actors.core.replica.machine import ReplicaMachine
from presence_actors.core.shared.placement import replicas_of, shard_of

__all__ = ["HandoverReceiver", "HandoverSender"]


class HandoverSender:
    """Queues records for the workers that replicate them, including this worker."""

    def __init__(self, node: NodeId, *, shards: int, replicas: int, knobs: Knobs) -> None:
        self._node = node
        self._shards = shards
        self._replicas = replicas
        self._resend_ms = 2 * knobs.resend_ms
        #: {worker: its batches}. No queue is empty, and the first batch of each is in flight.
        self._queues: dict[NodeName, deque[Handover]] = {}
        self._resend_at: dict[NodeName, Instant] = {}
        self._number = 0
        #: Cleared for good by a receiver that could not save a batch.
        self.is_all_saved = True

    @property
    def waiting(self) -> int:
        """The number of records that are still to be acknowledged, once for each receiver."""
        return sum(len(batch.records) for queue in self._queues.values() for batch in queue)

    def add(self, records: Iterable[Row], workers: Sequence[Worker], now: Now) -> None:
        """Queue records for the replicas of their shards."""
        by_shard: dict[ShardId, list[Row]] = {}
        for row in records:
            shard = shard_of(Topic(row.key[0]), shards=self._shards)
            by_shard.setdefault(shard, []).append(row)
        for shard, rows in by_shard.items():
            names = replicas_of(shard, workers, replicas=self._replicas)
            for start in range(0, len(rows), HANDOVER_ROWS_MAX):
                self._number += 1
                batch = Handover(shard, self._number, rows[start : start + HANDOVER_ROWS_MAX])
                for name in names:
                    self._queues.setdefault(name, deque()).append(batch)
                    self._resend_at.setdefault(name, now.instant)

    def note_ack(self, sender: NodeId, ack: HandoverAck, now: Now) -> None:
        """Record a receiver's answer. Its next batch is due at once."""
        name = name_of(sender)
        queue = self._queues.get(name)
        if queue is None or (ack.receiver, ack.number) != (self._node, queue[0].number):
            return
        queue.popleft()
        self.is_all_saved &= ack.is_saved
        self._resend_at[name] = now.instant
        if not queue:
            del self._queues[name], self._resend_at[name]

    def is_done(self, name: NodeName | None = None) -> bool:
        """Return whether one worker, or every worker, has acknowledged all its batches."""
        return not self._queues if name is None else name not in self._queues

    def deadline(self) -> Instant | None:
        """Return when the next batch is due."""
        return min(self._resend_at.values(), default=None)

    def take_due(self, now: Now) -> list[Send]:
        """Return the batches to send or to repeat."""
        due = [name for name, at in self._resend_at.items() if at <= now.instant]
        self._resend_at.update(dict.fromkeys(due, Instant(now.instant + self._resend_ms)))
        return [Send(name, [self._queues[name][0]]) for name in due]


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
            self._adopted[sender] = _Adopted(batch.number, batch.shard, replica.urgent_position)

    def awaited(self, workers: Sequence[Worker]) -> list[NodeName]:
        """Return the workers that may have more. A worker that has never run has read no file."""
        return [one.name for one in workers if one.has_started and one.name not in self._finished]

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
