"""Checks resource use: retained state, repair traffic, and activity after faults have ended.

Bounds on memory and traffic are invariants too. Unbounded growth or endless retransmission causes
failures later and elsewhere.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from crdt.hlc import stamp_wall
from presence_actors.core.ids import NodeName
from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.sim.plan import Behaviour, is_gateway
from presence_actors.sim.scene import Scene
from presence_actors.sim.traffic_meter import TrafficMeter

__all__ = ["SETTLED_MS", "SLACK_BYTES"]

#: Bytes of rows that a repair may send without needing to, for each peer of a replica. All replicas
#: start their rounds at the same moment, so the same few rows can cross on every link.
SLACK_BYTES: Final = 512
#: A repair may send at most this multiple of the difference.
_TIMES_MAX: Final = 3
#: The final part of the quiet phase, in which the cluster must be stable.
SETTLED_MS: Final = 5_000
#: A retry loop repeats this many times in `SETTLED_MS`, as machines retry in a second or less.
_LOOP_REPEATS: Final = 6
#: Steps between the checks that scan all rows.
_EACH_STEPS: Final = 20
_SPREAD_MS: Final = 5_000


def i14_tombstones_are_dropped(scene: Scene) -> Iterator[str]:
    """Check that no replica keeps a tombstone beyond its retention time plus a margin."""
    knobs = scene.plan.knobs
    spread = 2 * knobs.drift_ms_max + knobs.forget_interval_ms + _SPREAD_MS
    # A paused process drops no tombstones.
    if scene.steps % _EACH_STEPS or scene.calm_ms < spread:
        return
    limit = knobs.horizon.retention_ms + spread
    wall = scene.world.now.wall
    scene.evaluated += 1
    for name, replica in scene.replicas():
        if scene.has_wrong_clock(name):
            continue
        for row in replica.maps()[PRESENCE].all_rows():
            age = wall - stamp_wall(row.stamp)
            if not row.live and age > limit:
                yield f"{name}, shard {replica.shard}: keeps a tombstone for {age} ms: {row}"


def i14_unused_state_is_released(scene: Scene) -> Iterator[str]:
    """Check that, after all grace periods, gateways keep only sessions and topics in use."""
    topics = 0
    for name in filter(is_gateway, scene.core):
        machine = scene.world.processes[name].machine
        if isinstance(machine, WorkerMachine):
            continue
        view = machine.inspect()
        if view.lingering or view.sessions > view.connections:
            yield (
                f"{name}: holds {view.sessions} sessions, {view.lingering} in their grace period, "
                f"for {view.connections} connections"
            )
        topics += view.topics
        wanted = _wanted_at(scene, name)
        if view.topics > len(wanted) and scene.plan.app is None:
            yield f"{name}: keeps {view.topics} topics, but needs only: {sorted(wanted)}"
    published = sum(replica.inspect().topics_watched for _, replica in scene.replicas(core=True))
    if published > topics and not scene.plan.dead and not scene.plan.lost:
        yield f"replicas publish {published} topics, but gateways keep {topics}"


def _wanted_at(scene: Scene, gateway: NodeName) -> set[str]:
    """Return the topics that a gateway's devices watch, and their own user topics."""
    wanted: set[str] = set()
    for device in scene.history.devices:
        if device.is_up and scene.gateway_of(device) == gateway:
            persona = device.persona
            wanted.update(f"user:{user}" for user in (persona.user, *persona.watches))
            wanted.update(persona.rooms if persona.behaviour is Behaviour.WATCHER else ())
    return wanted


def i17_repair_traffic_is_bounded(meter: TrafficMeter) -> Iterator[str]:
    """Check that after the heal the core sends at most three times the bytes that were needed."""
    for (shard, which), sent in sorted(meter.sent_bytes.items()):
        needed = meter.needed_bytes.get((shard, which), 0)
        peers = max(1, sum(place[1:] == (shard, which) for place in meter.covered) - 1)
        if sent > _TIMES_MAX * needed + SLACK_BYTES * peers:
            kind = "entries" if which == PRESENCE else "intents"
            yield f"shard {shard}: {sent} bytes of {kind} were sent, but {needed} were needed"


def i21_the_cluster_settles(scene: Scene, meter: TrafficMeter) -> Iterator[str]:
    """Check that attachments, refusals and reconnects do not continue after faults end.

    A single refusal is valid: a replica refuses a delta that omits rows of an origin which has been
    silent for the horizon.
    """
    since = scene.now_ms - SETTLED_MS
    late = Counter(
        f"{sent.sender}: {sent.what}"
        for sent in meter.unsettled
        if scene.world.instant - sent.at <= SETTLED_MS
    )
    for what, count in late.items():
        if count >= _LOOP_REPEATS:
            yield f"{what}, {count} times in the last {SETTLED_MS} ms"
    for device in scene.history.devices:
        if device.is_up and (device.up_since_ms or 0) >= since:
            yield f"{device.name} connected at {device.up_since_ms}, long after the heal"
