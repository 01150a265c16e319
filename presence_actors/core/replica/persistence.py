"""Connects a worker's replicas to its disk: loads them, saves them, and hands strays over.

A *stray* is a stored shard that this worker cannot load: it is of another layout, another worker or
a damaged file, has outdated intents, or was read after the replicas had started. `handover` passes
its records on. A replica that is removed from the layout before it was released becomes a stray
too.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence

from crdt import Key, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Discard, Save, Send
from presence_actors.core.events import ClusterChanged, DiskRead
from presence_actors.core.ids import NodeId, ShardId, name_of
from presence_actors.core.instants import Instant, Now
from presence_actors.core.messages import DURABLE, Handover, HandoverAck, PeerMessage, Worker
from presence_actors.core.replica.disk_writer import DiskWriter
from presence_actors.core.replica.handover import HandoverReceiver, HandoverSender
from presence_actors.core.replica.machine import ReplicaMachine
from presence_actors.core.replica.retention import outdated_intents
from presence_actors.core.replica.session_notes import last_seen_records
from presence_actors.core.stored import Sessions, ShardKey, StoredShard

__all__ = ["Persistence"]


class Persistence:
    """Decides what a worker with a disk loads, saves and hands over.

    Args:
        node: This incarnation of the worker.
        hosted: The worker's replicas. The worker adds to them.
        shards: The number of shards.
        replicas: The number of replicas of each shard.
        knobs: The timing settings.
    """

    def __init__(
        self,
        node: NodeId,
        hosted: Mapping[ShardId, ReplicaMachine],
        *,
        shards: int,
        replicas: int,
        knobs: Knobs,
    ) -> None:
        self._node = node
        self._hosted = hosted
        self._shards = shards
        self._ended_intent_ms = knobs.ended_intent_ms
        self.writer = DiskWriter(hosted, shards=shards)
        self._sender = HandoverSender(node, shards=shards, replicas=replicas, knobs=knobs)
        self._receiver = HandoverReceiver(hosted, self.writer, knobs)
        #: The workers of the zone.
        self._workers: Sequence[Worker] = ()
        #: Set by the first `DiskRead`.
        self._has_read = False
        #: The shards of the worker's own file that are still to be loaded or found to be strays.
        self._unloaded: dict[ShardKey, StoredShard] = {}
        self._strays: deque[StoredShard] = deque()
        #: What to discard once the handover is done.
        self._discard = Discard([], [])
        #: The dropped replicas among the strays. They are cleared once the handover is done.
        self._unreleased: list[ShardKey] = []
        #: The replicas that may still await a handover.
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

    def drop(self, replica: ReplicaMachine, now: Now) -> None:
        """Delete a replica that the worker has dropped from the file, without losing a record."""
        key = ShardKey(self._shards, replica.shard)
        self.writer.forget(replica.shard)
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
        elif event.is_own_read:
            self._strays.extend(event.own)
            for stored in event.own:
                if stored.key.shards == self._shards and stored.key.shard in self._hosted:
                    self._hosted[stored.key.shard].erasure.dropped += self._outdated(stored, now)
            self._discard.shards.extend(stored.key for stored in event.own)
            self.writer.start_over(now)
        self._has_read = True
        self._strays.extend(event.strays)
        self._discard.files.extend(event.files)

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
            self._sender.add(last_seen_records(stored), now)
        else:
            self._strays.append(stored)
        return len(stored.records) > 0

    def _outdated(self, stored: StoredShard, now: Now) -> list[Key]:
        return outdated_intents(stored, now.wall, ended_intent_ms=self._ended_intent_ms)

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
        elif isinstance(message, HandoverAck):
            self._sender.note_ack(sender, message, now)
            if self.has_started and not self._strays and self._sender.is_done(name):
                return [Send(name, [Handover()])]
        return []

    def deadline(self, now: Now) -> Instant | None:
        """Return when the next save or batch is due. The replicas' idle rounds drive the rest."""
        if not self.has_started:
            return now.instant if self.may_load else None
        if self._strays or self._receiver.has_acks(now):
            return now.instant
        due = (self._sender.deadline(), self.writer.deadline())
        return min((at for at in due if at is not None), default=None)

    def tick(self, now: Now) -> list[Send | Save | Discard]:
        """Run the work that is due."""
        if not self.has_started:
            return []
        if self._strays:
            stored = self._strays.popleft()
            outdated = set(self._outdated(stored, now))
            records = (row for row in stored.records if row.key not in outdated)
            self._sender.add([*records, *last_seen_records(stored)], now)
            if stored.vector and stored.key.shards == self._shards:
                self._sender.complete(stored.key.shard, now)
        effects: list[Send | Save | Discard] = [*self._hand_over(now)]
        has_strays = bool(self._discard.shards or self._discard.files or self._unreleased)
        save = self.writer.take_save(now, has_strays=has_strays, syncs=self._receiver.owes_acks)
        if save is not None:
            effects.append(save)
        if has_strays:
            effects += self._take_discard(now)
        return effects

    def _hand_over(self, now: Now) -> list[Send]:
        """Return the batches, acknowledgements and questions that are due."""
        waiting = self._unfilled
        if not (waiting or self._receiver.has_acks(now) or self._sender.deadline() is not None):
            return []
        sends = [*self._receiver.take_acks(now), *self._sender.take_due(now)]
        waiting[:] = [one for one in self._hosted.values() if one.awaits_handover]
        if waiting:
            sends += self._receiver.take_questions(self._workers, now)
        sends = self._deliver_own(sends, now)
        for replica in waiting if waiting and not self._receiver.awaited(self._workers) else ():
            replica.awaits_handover = False
        return sends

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
        discard, self._discard = self._discard, Discard([], [])
        hosted = [ShardKey(self._shards, shard) for shard in self._hosted]
        while self._unreleased:
            if (key := self._unreleased.pop()) not in hosted:
                self.writer.clear(key, now)
        return [Discard([key for key in discard.shards if key not in hosted], discard.files)]
