"""Hosts a worker: the replicas of several shards."""

import asyncio
import itertools
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from crdt import KeyHasher, Row
from presence_actors.actors.directory import Description, Directory, Inspection, LeaseAnswer
from presence_actors.actors.seats.process import SEATS_SECONDS, HostedSeat, SeatRuntime
from presence_actors.actors.settings import Settings
from presence_actors.actors.takeover_reports import (
    SEAT_SUBJECT,
    ZONE_SUBJECT,
    SeatState,
    ZoneState,
)
from presence_actors.core.effects import (
    Confirmed,
    Dial,
    Discard,
    Notify,
    NotifyGone,
    Report,
    RestoreResult,
    Save,
    Send,
    WorkerEffect,
)
from presence_actors.core.events import (
    ConfirmRequested,
    DeadlineReached,
    FlushRequested,
    OpenRequested,
    RestoreRequested,
    WorkerEvent,
)
from presence_actors.core.ids import NodeId, NodeName, RequestId, ShardId, name_of
from presence_actors.core.limits import SAVED_ROWS_MAX
from presence_actors.core.messages import Verdict
from presence_actors.core.replica.disk_writer import SavedUpTo, changes_since
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.stored import Restored, ShardChanges, ShardKey, StoredRoll
from presence_actors.edge.webhooks import WebhookSender
from presence_actors.links.cluster_secret import ClusterSecret, fingerprint_of
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.host import MachineHost
from presence_actors.runtime.timers import Ticker
from presence_actors.storage.driver import DiskDriver
from presence_actors.storage.tables import encode_roll
from presence_actors.storage.worker_disk import WorkerDisk
from presence_actors.wire.peer import (
    ROOMS_SUBJECT,
    SLICE_SUBJECT,
    TRIGGERS_SUBJECT,
    WEBHOOKS_SUBJECT,
    answer_latest_question,
    answer_room_question,
    answer_slice_question,
    answer_trigger_question,
)

#: How often `stop` checks whether all changes are saved, and how often at most.
_FLUSH_POLL_SECONDS: Final = 0.01
_FLUSH_POLLS_MAX: Final = 400
#: Beyond this many entries, computing the digests would stall the clients of a node.
_DIGEST_ENTRIES_MAX: Final = 10_000
#: How long to wait for a zone, which in turn waits for its seats.
_ZONE_SECONDS: Final = 2.0


class HostedWorker(HostedSeat):
    """Hosts a `WorkerMachine`. With `first`, the worker has no earlier state to recover."""

    def __init__(
        self, process: SeatRuntime, settings: Settings, ticker: Ticker, *, first: bool
    ) -> None:
        super().__init__(process)
        config = settings.config
        machine = WorkerMachine(
            process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            hasher=KeyHasher.derived_from(ClusterSecret.decode(settings.link_secret.value).hashing),
            first=first,
            joins=bool(config.join),
            has_links=bool(config.join or config.link_port),
            ended=settings.ended,
            remembered=settings.remembered.roll,
            may_be_new=settings.remembered.may_be_new,
            now=process.born,
            speaks=bool(config.webhook),
            has_disk=settings.data_folder is not None,
        )
        host: MachineHost[WorkerEvent, WorkerEffect] = MachineHost(
            machine,
            carry_out=self._carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=process.on_broken,
            timer=ticker.timer_for("worker", machine.is_awaited),
            name=process.node,
        )
        ticker.note_worker(machine.serves_others)
        keys = [key.value for key in settings.webhook_keys]
        self._webhooks = WebhookSender(config.webhook, keys, answered=host.post) if keys else None
        process.drive(host, machine.inspect)
        process.health.counters = lambda: {"deltas_refused": machine.refusals}
        self.serve_inquiries(machine, self.seat_state)
        process.inquiries.serve(ZONE_SUBJECT, self._tell_zone_state, other_zones=True)
        process.inquiries.serve(SLICE_SUBJECT, self._tell_slice)
        process.inquiries.serve(ROOMS_SUBJECT, self._tell_rooms)
        process.inquiries.serve(TRIGGERS_SUBJECT, self._tell_triggers)
        process.inquiries.serve(WEBHOOKS_SUBJECT, partial(answer_latest_question, machine.latest))
        self._settings = settings
        self._machine = machine
        self._host = host
        self._disk: DiskDriver | None = None
        if settings.data_folder is not None:
            files = WorkerDisk(Path(settings.data_folder), name_of(process.node))
            process.health.folders["data"] = settings.data_folder
            self._disk = DiskDriver(files, post=host.post, on_broken=process.on_broken)
        #: Set by the first directory that lists workers.
        self._has_read = False
        #: The workers that had no machine then, until they have one.
        self._late: set[NodeName] = set()
        #: Set by `stop`, until the last save has been answered.
        self._owes_save = False
        self._restored = RestoreResult(None)
        self._requests = itertools.count()
        self._verdicts: dict[RequestId, asyncio.Future[Verdict]] = {}

    async def start(self) -> None:
        """Lock the worker's file, and listen for peers."""
        if self._disk is not None:
            await self.process.retry(self._disk.lock)
        await super().start()

    async def stop(self) -> None:
        """Save all changes, and close the file."""
        if self._disk is None or self._disk.is_closed:
            return
        self._owes_save = True
        self._host.post(FlushRequested())
        clock = SystemClock()
        for _ in range(_FLUSH_POLLS_MAX):
            if self._machine.is_flushed(clock.now()):
                self._owes_save = False
                break
            await asyncio.sleep(_FLUSH_POLL_SECONDS)
        await self._disk.close()

    async def close(self) -> None:
        """Close the links, and give up the webhooks that are under way."""
        await super().close()
        if self._webhooks is not None:
            await self._webhooks.close()

    def redirect_webhooks(self, url: str) -> None:
        """Post further webhooks to another URL."""
        if self._webhooks is not None:
            self._webhooks.url = url

    def set_directory(self, directory: Directory) -> int:
        """Apply a directory. The first one tells which files belong to other workers here."""
        here = self.process.ray_node
        if self._disk is not None and directory.workers and not self._has_read:
            self._has_read = True
            self._late = {entry.name for entry in directory.workers if not entry.host}
            neighbours = [entry.name for entry in directory.workers if entry.host == here]
            self._disk.read(neighbours, late=[*self._late])
        for node, machine in directory.files.running.items():
            if self._disk is not None and (name := name_of(node)) in self._late:
                self._late.remove(name)
                if machine != here and name != name_of(self.process.node):
                    self._disk.read_arrived([name])
        return super().set_directory(directory)

    def read_arrived_files(self) -> None:
        """Take over the files that the supervisor has brought from other machines."""
        if self._disk is not None and self._has_read:
            self._disk.read_arrived()

    async def run_beside(self, function: Callable[..., object], *arguments: object) -> object:
        """Call a function on this machine for the supervisor. Ray runs no task on one it drains."""
        return await asyncio.to_thread(function, *arguments)

    def answer_lease(self, _node: str, _echo: None) -> LeaseAnswer:
        """Tell the supervisor when each gateway was last heard here."""
        testimony = self._machine.testimony(SystemClock().now())
        return LeaseAnswer(self.process.ray_node, testimony=testimony)

    def open_shards(self, shards: list[ShardId] | None = None) -> list[ShardId]:
        """Let the shards that wait for their records serve without them, and return those."""
        waiting = [
            one.shard for one in self._machine.inspect(digests=False).replicas if one.awaits_records
        ]
        self._host.post(OpenRequested(shards))
        return waiting

    def roll(self) -> bytes:
        """Return what a later start should find, encoded."""
        return encode_roll(StoredRoll(self._machine.roll()))

    def describe(self) -> Description:
        """Return the description, with the worker's progress and its reports of other zones."""
        reports = tuple(self._machine.zone_reports)
        return msgspec.structs.replace(
            self.process.describe(),
            zones=reports,
            progress=self._machine.progress(),
            keeps_roll=True,
        )

    def seat_state(self) -> SeatState:
        """Return whether the seat is ready, and what it holds."""
        view = self._machine.inspect(digests=False)
        is_ready = view.ready and not view.handing_over
        return SeatState(is_ready=is_ready, replicas=tuple(self._machine.coverage()))

    def inspect(self) -> Inspection:
        """Return the inspection, with the state of the worker's file."""
        return self._with_disk(super().inspect())

    def report(self, *, digests: bool = False) -> Inspection:
        """Return the inspection for a survey, with digests only if they are cheap."""
        view = self._machine.inspect(digests=False)
        if digests and sum(replica.entries for replica in view.replicas) <= _DIGEST_ENTRIES_MAX:
            view = self._machine.inspect()
        return self._with_disk(self.process.inspect(view))

    async def ask_zone(self, worker: NodeName) -> ZoneState | None:
        """Return the state of a worker's zone, which may be another one, for a takeover."""
        answer = await self.process.inquiries.ask(worker, ZONE_SUBJECT, timeout_s=_ZONE_SECONDS)
        return ZoneState.from_answer(answer)

    def export(
        self, shard: ShardId, node: NodeId | None, saved: SavedUpTo
    ) -> tuple[NodeId, ShardChanges, SavedUpTo] | None:
        """Return the next part of a backup, or None without a synced replica of the shard.

        `node` and `saved` are from the previous part. If another incarnation answered then, the
        shard starts over.
        """
        replica = self._machine.replica(shard)
        if replica is None or not replica.is_ready:
            return None
        saved = saved if node == replica.node else SavedUpTo()
        key = ShardKey(self._settings.config.shards, shard)
        part = changes_since(replica, key, saved, limit=SAVED_ROWS_MAX, with_sessions=True)
        return replica.node, *part

    async def restore(
        self,
        shard: ShardId,
        records: list[Row],
        replace: bool,  # noqa: FBT001  # `Cluster.ask` passes it positionally
    ) -> dict[Restored, int] | str | None:
        """Restore records, and return the counts once they are saved, or else why they are not.

        Return None without a synced replica of the shard.
        """
        self._host.post(RestoreRequested(shard, records, replace))
        if (counts := self._restored.counts) is None:
            return None
        request = RequestId(next(self._requests))
        verdict = self._verdicts[request] = asyncio.get_running_loop().create_future()
        self._host.post(ConfirmRequested(shard, request))
        return (await verdict).message or counts

    def _with_disk(self, inspection: Inspection) -> Inspection:
        disk = None if self._disk is None else self._disk.inspect()
        if disk is not None and disk.trouble is None and self._owes_save:
            disk = msgspec.structs.replace(disk, trouble="the last save has not finished")
        return msgspec.structs.replace(inspection, disk=disk)

    async def _tell_zone_state(self, _body: bytes) -> bytes:
        settings, directory = self._settings, self.directory()
        keys = (settings.token_key, settings.old_token_key)
        answers = await self.process.inquiries.ask_all(
            directory.seat_names(), SEAT_SUBJECT, timeout_s=SEATS_SECONDS
        )
        state = ZoneState(
            seats={name: SeatState.from_answer(answer) for name, answer in answers.items()},
            urls=tuple(dict.fromkeys(entry.url for entry in directory.gateways)),
            token_keys=tuple(fingerprint_of(key.value) for key in keys if key is not None),
            has_webhook=bool(settings.config.webhook),
            has_storage=settings.data_folder is not None,
        )
        return msgspec.msgpack.encode(state)

    def _tell_slice(self, question: bytes) -> bytes:
        return answer_slice_question(self._machine.online, question, SystemClock().now())

    def _tell_rooms(self, question: bytes) -> bytes:
        return answer_room_question(self._machine.occupants, question)

    def _tell_triggers(self, question: bytes) -> bytes:
        return answer_trigger_question(self._machine.triggers, question)

    def _carry_out(self, effect: WorkerEffect) -> None:
        match effect:
            case Send(to=to, messages=messages):
                self.process.send(to, messages)
            case Report():
                self.process.report(effect)
            case Dial():
                self.process.dial(effect)
            case Notify() | NotifyGone() if self._webhooks is not None:
                self._webhooks.send(effect)
            case Save() | Discard() if self._disk is not None:
                self._disk.carry_out(effect)
            case RestoreResult():
                self._restored = effect
            case Confirmed(verdict=verdict):
                if not (waiting := self._verdicts.pop(verdict.request)).done():
                    waiting.set_result(verdict)
            case Notify() | NotifyGone() | Save() | Discard():
                pass
