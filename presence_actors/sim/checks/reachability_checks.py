"""Whoever can be heard in any way is not in doubt, also while some links are cut.

A cluster is more than the links that are left: what one worker hears it passes on. So a user whose
gateway has a way to a watcher's, over whichever workers, is never shown as `unreachable` there.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from presence_actors.core.ids import NodeId, NodeName, ShardId, name_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.vocabulary import Quality, UserStatus
from presence_actors.sim.checks.event_checks import SHOWN, SPREAD_MS, was_invisible
from presence_actors.sim.network import Pair
from presence_actors.sim.plan import FaultKind, Temper
from presence_actors.sim.scene import Scene
from presence_actors.sim.workload import ROOMS

__all__ = ["ReachMemory"]

#: Beside these, links are whole or cut, and stay so. What flaps may be whole whenever we look.
_CUTS: Final = (FaultKind.CUT, FaultKind.STAGED)


@dataclass(slots=True)
class ReachMemory:
    """Since when the cluster has had the shape that it has: what is cut, and who lives."""

    shape: tuple[frozenset[Pair], frozenset[NodeId]] | None = None
    since_ms: int = 0


def i7_nobody_is_in_doubt_who_can_be_heard(scene: Scene, memory: ReachMemory) -> Iterator[str]:
    """No watcher sees a user as `unreachable` to whom there is a way, once that has shown."""
    shape, knobs, now = _shape_of(scene), scene.plan.knobs, scene.now_ms
    if shape is None or shape != memory.shape:
        memory.shape, memory.since_ms = shape, now
    least = 2 * knobs.unreachable_after_ms + knobs.gateway_lease_ms + SPREAD_MS
    if shape is None or now - memory.since_ms < least:
        return
    scene.judged += 1
    doubts = [
        (watcher, user)
        for watcher in scene.watchers()
        if now - (watcher.up_since_ms or now) >= least
        for user, frame in watcher.client.machine.statuses.items()
        if frame.status == UserStatus.UNREACHABLE
        # Where somebody cannot be heard, nobody can say of the invisible that they are offline.
        and not was_invisible(scene, user, now - least)
    ]
    if not doubts:
        return
    cuts, _ = shape
    sides = _sides(scene, cuts, least)
    for watcher, user in doubts:
        shard, here = scene.shard_of(f"default/user:{user}"), scene.gateway_of(watcher)
        side = sides.get((here, shard))
        for life in scene.history.of_user(user):
            there = scene.gateway_of(life)
            stands = life.is_up and now - (life.up_since_ms or now) >= least
            if stands and side is not None and sides.get((there, shard)) == side:
                yield (
                    f"{watcher.name} at {here} sees {user} as unreachable, who is at {there}, "
                    f"and there is a way; cut: {sorted(cuts)}"
                )
                break


def i8_who_cannot_be_heard_is_in_doubt(scene: Scene, memory: ReachMemory) -> Iterator[str]:
    """The mirror: through a cut nobody shows as there to whom there is no way.

    Nor does a room show as complete of which there is a replica on the other side.
    """
    knobs, now = scene.plan.knobs, scene.now_ms
    # A gateway that is silent alone has its lease and its grace.
    silence = max(knobs.unreachable_after_ms, knobs.grace_gateway_ms)
    least = knobs.unreachable_after_ms + silence + knobs.gateway_lease_ms + SPREAD_MS
    if memory.shape is None or now - memory.since_ms < least or scene.healed_ms is not None:
        return
    # Where something passes in one direction there is a way for that.
    cuts = frozenset(pair for pair in memory.shape[0] if pair[::-1] in memory.shape[0])
    if not cuts:
        return
    sides = _sides(scene, cuts, least)
    ways = [_ways(scene, ShardId(index), cuts) for index in range(scene.plan.shards)]
    for watcher in scene.watchers():
        here = scene.gateway_of(watcher)
        if now - (watcher.up_since_ms or now) < least:
            continue
        for user, frame in watcher.client.machine.statuses.items():
            shard = scene.shard_of(f"default/user:{user}")
            if frame.status in SHOWN and _are_all_apart(scene, user, (here, shard), sides, least):
                yield f"{watcher.name} at {here} sees {user}, to whom there is no way: {frame}"
        for room in ROOMS if watcher.persona.temper is Temper.WATCHER else ():
            shard = scene.shard_of(f"default/{room}")
            side, view = sides.get((here, shard)), watcher.client.machine.view(room)
            if side is None:
                continue
            scene.judged += 1
            if view.quality == Quality.COMPLETE and set(ways[shard].values()) != {side}:
                yield f"{watcher.name} at {here} takes {room} for complete, and cut is {cuts}"


def _are_all_apart(
    scene: Scene,
    user: str,
    place: tuple[NodeName | None, ShardId],
    sides: dict[tuple[NodeName | None, ShardId], int],
    least: int,
) -> bool:
    """Whether each device of a user has been on another side than a reader's for long."""
    (here, shard), now = place, scene.now_ms
    lives = [
        life
        for life in scene.history.of_user(user)
        if life.gone_ms is None or now - life.gone_ms < scene.plan.quiet_ms
    ]
    if not lives or place not in sides:
        return False
    scene.judged += 1
    return all(
        life.is_up
        and now - (life.up_since_ms or now) >= least
        and (there := scene.gateway_of(life)) != here
        and sides.get((there, shard), sides[place]) != sides[place]
        for life in lives
    )


def _shape_of(scene: Scene) -> tuple[frozenset[Pair], frozenset[NodeId]] | None:
    """None while something else than a cut is the matter."""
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
    """{(gateway, shard): the number of the replicas that hear each other, its home among them}."""
    found: dict[tuple[NodeName | None, ShardId], int] = {}
    ways = [_ways(scene, ShardId(index), cuts) for index in range(scene.plan.shards)]
    for name, process in scene.world.processes.items():
        if not process.alive or isinstance(process.machine, WorkerMachine):
            continue
        for one in process.machine.inspect().attachments:
            if one.since is None or scene.world.instant - one.since < least_ms or one.node is None:
                continue
            home = name_of(one.node)
            if home in ways[one.shard] and not {(name, home), (home, name)} & cuts:
                found[name, one.shard] = ways[one.shard][home]
    return found


def _ways(scene: Scene, shard: ShardId, cuts: frozenset[Pair]) -> dict[NodeName, int]:
    """{worker with a replica that has caught up: the number of those that hear each other}."""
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
