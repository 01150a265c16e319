"""Checks that records reach the disks in time, and come back from them after a restart."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from crdt import Key, Origin, Row
from crdt.hlc import stamp_wall
from presence_actors.core.ids import NodeId, NodeName, ShardId
from presence_actors.core.limits import SAVE_INTERVAL_MS
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.rules import ends_at, is_rule
from presence_actors.core.stored import ShardKey
from presence_actors.core.values import INTENT_KEY
from presence_actors.sim.scene import STEP_MS, Scene

__all__ = ["DiskCheckState"]

#: The promise to users: a crash loses no intent that was acknowledged earlier than this.
_SAVED_MS: Final = 100


@dataclass(slots=True)
class DiskCheckState:
    """The state that these checkers keep between steps."""

    #: {worker incarnation: since when it has been running, and able to save}.
    saving_since_ms: dict[NodeId, int] = field(default_factory=dict)
    #: {(worker incarnation, shard): what its file had at a step at which no replica was synced}.
    found: dict[tuple[NodeId, ShardId], list[Row]] = field(default_factory=dict)


def _on_disk(scene: Scene, name: NodeName, shard: ShardId) -> dict[Key, Row]:
    file = scene.world.disks.files.get(name)
    return {} if file is None else file.records(ShardKey(scene.plan.shards, shard))


def _missing(replica: ReplicaMachine, records: Iterable[Row]) -> Iterator[Row]:
    """Yield the records of which a replica has neither this version nor a greater one.

    Rules that end and erased records do not count, since each replica drops them at its own time.
    """
    for row in records:
        if (is_rule(row) and ends_at(row) is not None) or replica.erasure.markers.erases(row):
            continue
        stored = replica.maps()[DURABLE].get(row.key)
        if stored is None or stored.epoch < row.epoch:
            yield row


def intents_are_saved_in_time(scene: Scene, state: DiskCheckState) -> Iterator[str]:
    """Check that a worker's file has every intent that the worker accepted 100 ms ago."""
    world, before = scene.world, state.saving_since_ms
    state.saving_since_ms = {
        process.node: before.get(process.node, scene.now_ms)
        for process in world.processes.values()
        if process.alive and process.inbox is None and world.disks.is_saving(process)
    }
    for name, replica in scene.replicas():
        since_ms = state.saving_since_ms.get(replica.node, scene.now_ms)
        if scene.now_ms - since_ms < STEP_MS or scene.has_wrong_clock(name):
            continue
        saved = _on_disk(scene, name, replica.shard)
        for row in replica.maps()[DURABLE].origin_rows(Origin(replica.node)):
            if row.key[2] == INTENT_KEY and stamp_wall(row.stamp) <= world.now.wall - _SAVED_MS:
                scene.evaluated += 1
                if row.key not in saved or saved[row.key].epoch < row.epoch:
                    yield f"{name} has not saved {row}"


def synced_replicas_have_all_files(scene: Scene, state: DiskCheckState) -> Iterator[str]:
    """Check that the first replica to sync after a restart has the records of all files.

    Otherwise a replica with an older copy of its file could reveal an invisible user. Zones do
    not wait for each other's files, so only runs with one zone are checked.
    """
    for group in scene.by_shard() if len(scene.plan.zones) == 1 else ():
        synced = [(name, replica) for name, replica in group if replica.is_ready]
        for name, replica in group:
            place = (replica.node, replica.shard)
            if not synced and replica.node not in scene.world.disks.locked_out:
                state.found.setdefault(place, [*_on_disk(scene, name, replica.shard).values()])
            found = state.found.pop(place, []) if synced else []
            for other_name, other in synced if found else ():
                scene.evaluated += 1
                for row in _missing(other, found):
                    yield f"{other_name} is synced without {row} from the file of {name}"


def files_match_replicas(scene: Scene) -> Iterator[str]:
    """Check that each file in the core and its replicas have the same records, except new ones."""
    settled = scene.world.now.wall - 2 * SAVE_INTERVAL_MS - scene.plan.knobs.drift_ms_max
    for name, replica in scene.replicas(core=True):
        saved = _on_disk(scene, name, replica.shard)
        for row in _missing(replica, saved.values()):
            yield f"{name} has {row} only in its file"
        for row in replica.maps()[DURABLE].live_rows():
            is_saved = row.key in saved and saved[row.key].epoch == row.epoch
            if not is_saved and stamp_wall(row.stamp) <= settled:
                yield f"{name} has not saved {row}"
