"""Checks that scaling and rolling restarts go unnoticed, come to an end, and leave nothing."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

from presence_actors.core.effects import Presence, StatusHappened, ViewHappened
from presence_actors.core.ids import ShardId, zone_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.placement import placed_on
from presence_actors.core.vocabulary import Quality
from presence_actors.sim.population import WARM_UP_MS
from presence_actors.sim.scene import STEP_MS, Scene

__all__ = ["is_doubt"]


def is_doubt(event: Presence) -> bool:
    """Return whether an event says that a room or a status is uncertain."""
    if isinstance(event, StatusHappened):
        return not event.status.certain
    return isinstance(event, ViewHappened) and event.quality != Quality.COMPLETE


def changes_cause_no_doubt(scene: Scene) -> Iterator[str]:
    """Check that no watcher is told of any uncertainty before the first fault."""
    if scene.nemesis.injected or scene.now_ms <= WARM_UP_MS + STEP_MS:
        return
    scene.evaluated += 1
    # A client that has lost its connection reports doubts of its own.
    for device in filter(attrgetter("is_up"), scene.history.devices):
        for at_ms, event in reversed(device.client.told):
            if at_ms < max(scene.now_ms - STEP_MS, device.up_since_ms or 0):
                break
            if is_doubt(event):
                yield f"{device.name} got {event} at {at_ms} ms"


def changes_are_complete(scene: Scene) -> Iterator[str]:
    """Check that every zone is as wanted, and that no worker keeps a shard that has moved away."""
    world, shards = scene.world, [*map(ShardId, range(scene.plan.shards))]
    for zone, one in world.rollouts.items():
        if one.step is not None:
            yield f"zone {zone} is still changing: {one.step}"
    for name in scene.hosts:
        machine, rollout = world.processes[name].machine, world.rollouts.get(zone_of(name))
        if rollout is None or not isinstance(machine, WorkerMachine):
            continue
        placed = [shard for shard in shards if name in placed_on(shard, rollout.layout)]
        hosted = [shard for shard in shards if machine.replica(shard) is not None]
        file = world.disks.files.get(name)
        saved = placed if file is None else sorted(key.shard for key in file.shards)
        if not placed == hosted == saved:
            yield f"{name} should have the shards {placed}, but hosts {hosted} and saves {saved}"
