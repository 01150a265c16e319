"""Checks that `unreachable` matches the actual connectivity during a partition.

Workers relay what they receive. A user must therefore not appear as `unreachable` while any path of
workers connects the user's gateway to the watcher's.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from presence_actors.core.ids import NodeId, NodeName, ShardId, name_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.vocabulary import Quality, UserStatus
from presence_actors.sim.checks.event_checks import PRESENT_STATUSES, SPREAD_MS, was_invisible
from presence_actors.sim.network import Pair
from presence_actors.sim.plan import Behaviour, FaultKind
from presence_actors.sim.scene import Scene
from presence_actors.sim.workload import ROOMS

__all__ = ["ReachabilityCheckState"]

#: The faults that leave each link steadily up or down. A flapping link may look up at every step.
_CUTS: Final = (FaultKind.CUT, FaultKind.STAGED)


@dataclass(slots=True)
class ReachabilityCheckState:
    """The cluster's shape (partitioned pairs and live processes), and when it last changed."""

    shape: tuple[frozenset[Pair], frozenset[NodeId]] | None = None
    since_ms: int = 0


def i7_connected_users_are_reachable(scene: Scene, state: ReachabilityCheckState) -> Iterator[str]:
    """Check that, once the shape is stable, no user with a path to a watcher is `unreachable`."""
    shape, knobs, now = _shape_of(scene), scene.plan.knobs, scene.now_ms
    if shape is None or shape != state.shape:
        state.shape, state.since_ms = shape, now
    least = 2 * knobs.unreachable_after_ms + knobs.gateway_lease_ms + SPREAD_MS
    if shape is None or now - state.since_ms < least:
        return
    scene.evaluated += 1
    unreachable = [
        (watcher, user)
        for watcher in scene.watchers()
        if now - (watcher.up_since_ms or now) >= least
        for user, frame in watcher.client.machine.statuses.items()
        if frame.status == UserStatus.UNREACHABLE
        # During a partition, invisible users are `unreachable`, like offline users.
        and not was_invisible(scene, user, now - least)
    ]
    if not unreachable:
        return
    cuts, _ = shape
    sides = _sides(scene, cuts, least)
    for watcher, user in unreachable:
        shard, here = scene.shard_of(f"default/user:{user}"), scene.gateway_of(watcher)
        side = sides.get((here, shard))
        for device in scene.history.of_user(user):
            there = scene.gateway_of(device)
            is_stable = device.is_up and now - (device.up_since_ms or now) >= least
            if is_stable and side is not None and sides.get((there, shard)) == side:
                yield (
                    f"{watcher.name} at {here} sees {user} at {there} as unreachable, "
                    f"but a path exists; blocked: {sorted(cuts)}"
                )
                break


def i8_partitions_are_reported(scene: Scene, state: ReachabilityCheckState) -> Iterator[str]:
    """Check that no user without a path to a watcher appears as present.

    A room must also not appear complete while one of its replicas is across the partition.
    """
    knobs, now = scene.plan.knobs, scene.now_ms
    least = knobs.unreachable_after_ms + knobs.gateway_lease_ms + SPREAD_MS
    if state.shape is None or now - state.since_ms < least or scene.healed_ms is not None:
        return
    # A link that works in one direction counts as a path.
    cuts = frozenset(pair for pair in state.shape[0] if pair[::-1] in state.shape[0])
    if not cuts:
        return
    sides = _sides(scene, cuts, least)
    components = [_components(scene, ShardId(index), cuts) for index in range(scene.plan.shards)]
    for watcher in scene.watchers():
        here = scene.gateway_of(watcher)
        if now - (watcher.up_since_ms or now) < least:
            continue
        for user, frame in watcher.client.machine.statuses.items():
            shard = scene.shard_of(f"default/user:{user}")
            if frame.status in PRESENT_STATUSES and _are_all_apart(
                scene, user, (here, shard), sides, least
            ):
                yield f"{watcher.name} at {here} sees {user}, but no path exists: {frame}"
        for room in ROOMS if watcher.persona.behaviour is Behaviour.WATCHER else ():
            shard = scene.shard_of(f"default/{room}")
            side, view = sides.get((here, shard)), watcher.client.machine.view(room)
            if side is None:
                continue
            scene.evaluated += 1
            if view.quality == Quality.COMPLETE and set(components[shard].values()) != {side}:
                yield f"{watcher.name} at {here} sees {room} as complete; blocked: {cuts}"


def _are_all_apart(
    scene: Scene,
    user: str,
    place: tuple[NodeName | None, ShardId],
    sides: dict[tuple[NodeName | None, ShardId], int],
    least: int,
) -> bool:
    """Return whether all of a user's devices have been across the partition for `least` ms."""
    (here, shard), now = place, scene.now_ms
    devices = [
        device
        for device in scene.history.of_user(user)
        if device.gone_ms is None or now - device.gone_ms < scene.plan.quiet_ms
    ]
    if not devices or place not in sides:
        return False
    scene.evaluated += 1
    return all(
        device.is_up
        and now - (device.up_since_ms or now) >= least
        and (there := scene.gateway_of(device)) != here
        and sides.get((there, shard), sides[place]) != sides[place]
        for device in devices
    )


def _shape_of(scene: Scene) -> tuple[frozenset[Pair], frozenset[NodeId]] | None:
    """Return the cluster's shape; None during any fault other than a partition."""
    cuts, processes = scene.world.network.cuts, scene.world.processes.values()
    if (
        cuts is None
        or any(one.fault.kind not in _CUTS for one in scene.nemesis.active)
        or any(process.inbox is not None for process in processes)
    ):
        return None
    return cuts, frozenset(process.node for process in processes if process.alive)


def _sides(
    scene: Scene, cuts: frozenset[Pair], least_ms: int
) -> dict[tuple[NodeName | None, ShardId], int]:
    """Return {(gateway, shard): id of the connected component of the gateway's home}."""
    found: dict[tuple[NodeName | None, ShardId], int] = {}
    components = [_components(scene, ShardId(index), cuts) for index in range(scene.plan.shards)]
    for name, process in scene.world.processes.items():
        if not process.alive or isinstance(process.machine, WorkerMachine):
            continue
        for one in process.machine.inspect().attachments:
            if one.since is None or scene.world.instant - one.since < least_ms or one.node is None:
                continue
            home = name_of(one.node)
            if home in components[one.shard] and not {(name, home), (home, name)} & cuts:
                found[name, one.shard] = components[one.shard][home]
    return found


def _components(scene: Scene, shard: ShardId, cuts: frozenset[Pair]) -> dict[NodeName, int]:
    """Return {worker with a synced replica of the shard: id of its connected component}."""
    names = [name for name, one in scene.replicas() if one.shard == shard and one.is_ready]
    found: dict[NodeName, int] = {}
    for number, start in enumerate(names):
        near = [] if start in found else [start]
        while near:
            name = near.pop()
            found[name] = number
            near += [
                other
                for other in names
                if other not in found and not {(name, other), (other, name)} & cuts
            ]
    return found
