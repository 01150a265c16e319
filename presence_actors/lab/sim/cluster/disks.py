"""Simulates the workers' files, as `storage.worker_disk` manages them on a real disk.

A file outlives its process, and only one incarnation at a time has it. Files of workers that the
cluster does not have go to the first worker of their zone, and those named `WORKER.X` to that one.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field
from random import Random
from typing import Final

from crdt import Key, Row, Rows, VersionVector
from presence_actors.core.effects import Discard, Save
from presence_actors.core.events import DiskEvent, DiskRead, SaveAnswered
from presence_actors.core.ids import NodeId, NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.stored import SessionNote, Sessions, ShardChanges, ShardKey, StoredShard
from presence_actors.lab.sim.cluster.process import Process

__all__ = ["Disks", "File"]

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
        return deepcopy(self)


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
            strays = [stored for name in names for stored in self.files[name].read()]
            own = self._open(process)
            if own is None:
                self.locked_out.add(process.node)
            self._post(process, DiskRead(own or [], strays, [*names], is_partial=own is None))

        self._after(self._random.randint(1, _READ_MS_MAX), read)

    def carry_out(self, process: Process, effect: Save | Discard) -> None:
        """Perform an effect after a while, unless the process dies first."""

        def finish() -> None:
            if not process.alive:
                return
            if isinstance(effect, Save):
                self._save(process, effect)
                return
            for key in effect.shards if self.is_saving(process) else ():
                self.files[process.name].shards.pop(key, None)
            for name in effect.files:
                if (user := self._users.get(NodeName(name))) is None or not user.alive:
                    self.files.pop(NodeName(name), None)

        self._after(self._random.randint(1, _WRITE_MS_MAX), finish)

    def close(self, process: Process) -> None:
        """Delete the file of a worker that stops, if it is empty."""
        if process.alive and self.is_saving(process) and not self.files[process.name].shards:
            del self.files[process.name], self._users[process.name]

    def _open(self, process: Process) -> list[StoredShard] | None:
        """Lock and read a worker's file. Return None if another incarnation has it."""
        user = self._users.get(process.name)
        if user is not None and user.alive:
            return None
        self._users[process.name] = process
        return self.files.setdefault(process.name, File()).read()

    def _save(self, process: Process, save: Save) -> None:
        if self.is_saving(process):
            for key in save.cleared:
                self.files[process.name].shards.pop(key, None)
            self.files[process.name].write(save.changes)
        elif (own := self._open(process)) is not None:
            self._post(process, DiskRead(own))
        self._post(process, SaveAnswered(is_saved=self.is_saving(process)))
