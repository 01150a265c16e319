"""Simulates the workers' files, as `storage.worker_disk` manages them on a real disk.

A file outlives its process, and only one incarnation at a time has it. Files of workers that the
cluster does not have go to the first worker of their zone, and those named `WORKER.X` to that one.

A write survives the death of its process at once, and a loss of power only once it is synced.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final

from msgspec.structs import replace

from crdt import Key, Row, Rows, VersionVector
from presence_actors.core.effects import Discard, Save
from presence_actors.core.events import DiskEvent, DiskRead, SaveAnswered
from presence_actors.core.ids import NodeId, NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.stored import (
    SessionNote,
    Sessions,
    ShardChanges,
    ShardKey,
    StoredRoll,
    StoredShard,
)
from presence_actors.lab.sim.cluster.process import Process

_WRITE_MS_MAX: Final = 20
_READ_MS_MAX: Final = 400


@dataclass(slots=True)
class _Shard:
    records: dict[Key, Row] = field(default_factory=dict)
    vector: VersionVector = field(default_factory=VersionVector)
    notes: dict[Key, SessionNote] = field(default_factory=dict)
    contacts: dict[str, WallMs] = field(default_factory=dict)


@dataclass(slots=True)
class File:
    """The content of a record file."""

    shards: dict[ShardKey, _Shard] = field(default_factory=dict)
    roll: StoredRoll | None = None
    #: What a loss of power would leave. None if all is synced.
    synced: File | None = None

    def begin_change(self) -> File:
        """Keep the synced content before `shards` changes, and return the file."""
        self.synced = self.synced or self.copy()
        return self

    def write(self, changes: list[ShardChanges]) -> None:
        """Apply changes."""
        for one in changes:
            shard = self.shards.setdefault(one.key, _Shard())
            for key in one.dropped:
                shard.records.pop(key, None)
            for row in one.records:
                if row.epoch >= shard.records.get(row.key, row).epoch:
                    shard.records[row.key] = row
            if one.vector is not None:
                shard.vector = one.vector
            if one.sessions is not None:
                if one.sessions.is_whole:
                    shard.notes = {}
                for key in one.sessions.ended:
                    shard.notes.pop(key, None)
                shard.notes.update((note.key, note) for note in one.sessions.notes)
                shard.contacts = one.sessions.contacts

    def read(self) -> list[StoredShard]:
        """Return all shards."""
        return [
            StoredShard(
                key,
                Rows.of(row for _, row in sorted(shard.records.items())),
                shard.vector,
                Sessions(sorted(shard.notes.values()), shard.contacts),
            )
            for key, shard in sorted(self.shards.items())
        ]

    def records(self, key: ShardKey) -> dict[Key, Row]:
        """Return the records of a shard."""
        return self.shards[key].records if key in self.shards else {}

    def copy(self) -> File:
        """Return an independent copy."""
        return File(
            {
                key: _Shard(one.records.copy(), one.vector, one.notes.copy(), one.contacts)
                for key, one in self.shards.items()
            },
            self.roll,
        )


def as_strays(files: Sequence[File], read: DiskRead) -> DiskRead:
    """Add the content of files to which the worker does not save."""
    rolls = [(f.roll, [k for k, one in f.shards.items() if one.vector]) for f in files if f.roll]
    return replace(read, strays=[one for f in files for one in f.read()], other_rolls=rolls)


class Disks:
    """Performs the disk effects of all simulated workers.

    Args:
        after: Schedules an action after some milliseconds.
        post: Passes an event to a worker.
        random: Draws the latencies.
    """

    def __init__(
        self,
        after: Callable[[int, Callable[[], None]], None],
        post: Callable[[Process, DiskEvent], None],
        random: Random,
    ) -> None:
        self._after = after
        self._post = post
        self._random = random
        #: {worker: its file}.
        self.files: dict[NodeName, File] = {}
        #: The workers that cannot write their files.
        self.full: set[NodeName] = set()
        #: The incarnations that started without their file, because a zombie had it.
        self.locked_out: set[NodeId] = set()
        #: {worker: the incarnation that has opened its file}.
        self._users: dict[NodeName, Process] = {}

    def is_saving(self, process: Process) -> bool:
        """Return whether an incarnation has its file, and can write it."""
        return self._users.get(process.name) is process and process.name not in self.full

    def replace(self, name: NodeName, file: File) -> None:
        """Replace a worker's file, if it has one. An incarnation that runs has to open it again."""
        if name in self.files:
            self.files[name] = file
            self._users.pop(name, None)

    def lose_power(self) -> None:
        """Discard all that was not synced. The processes must have ended."""
        for file in self.files.values():
            kept = file.synced or file
            file.shards, file.roll, file.synced = kept.shards, kept.roll, None

    def start(self, process: Process, *, is_listed: Callable[[NodeName], bool]) -> None:
        """Read the files for a new incarnation. `is_listed` tells the workers of its zone."""
        zone = zone_of(process.name)

        def read() -> None:
            if not process.alive:
                return
            others = [name for name in self.files if zone_of(name) == zone and not is_listed(name)]
            brought = [name for name in others if name.startswith(f"{process.name}.")]
            names = [name for name in others if "." not in name] * (process.name == f"{zone}/w0")
            names += brought
            own = self._open(process)
            if own is None:
                self.locked_out.add(process.node)
            found = replace(own or DiskRead(is_partial=True), files=[*names])
            self._post(process, as_strays([self.files[name] for name in names], found))

        self._after(self._random.randint(1, _READ_MS_MAX), read)

    def carry_out(self, process: Process, effect: Save | Discard) -> None:
        """Perform an effect after a while, unless the process dies first."""

        def write() -> None:
            if not process.alive:
                return
            if isinstance(effect, Discard):
                self._discard(process, effect)
                return
            file = self._write(process, effect)
            self._after(span_ms // 2, lambda: finish(effect, file))

        def finish(save: Save, file: File | None) -> None:
            if process.alive:
                if file is not None and (save.syncs or save.purges):
                    file.synced = None
                self._post(process, SaveAnswered(is_saved=file is not None))

        span_ms = self._random.randint(1, _WRITE_MS_MAX)
        self._after(span_ms - span_ms // 2, write)

    def close(self, process: Process) -> None:
        """Delete the file of a worker that stops, if it is empty."""
        if process.alive and self.is_saving(process) and not self.files[process.name].shards:
            del self.files[process.name], self._users[process.name]

    def _open(self, process: Process) -> DiskRead | None:
        """Lock and read a worker's file. Return None if another incarnation has it."""
        user = self._users.get(process.name)
        if user is not None and user.alive:
            return None
        self._users[process.name] = process
        file = self.files.setdefault(process.name, File())
        return DiskRead(file.read(), roll=file.roll)

    def _write(self, process: Process, save: Save) -> File | None:
        """Write a save and return the file, or None if that fails. A lost file is opened again."""
        if self.is_saving(process):
            file = self.files[process.name].begin_change()
            for key in save.cleared:
                file.shards.pop(key, None)
            file.write(save.changes)
            file.roll = save.roll or file.roll
        elif (own := self._open(process)) is not None:
            self._post(process, own)
        return self.files[process.name] if self.is_saving(process) else None

    def _discard(self, process: Process, discard: Discard) -> None:
        for key in discard.shards if self.is_saving(process) else ():
            self.files[process.name].begin_change().shards.pop(key, None)
        for name in discard.files:
            if (user := self._users.get(NodeName(name))) is None or not user.alive:
                self.files.pop(NodeName(name), None)
