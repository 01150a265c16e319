"""Keeps the users beyond the live ones online, without a session machine for each.

A bulk user has an ordinary connection and session at a gateway, which writes, announces and expires
its entry like any other. Only the device is left out: its `hello` and its heartbeats go straight to
the gateway, in batches.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from presence_actors.core.events import ClientConnected, ClientSent, HeartbeatsReceived
from presence_actors.core.ids import ConnectionId, Namespace, NodeName, ShardId, UserId, user_topic
from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.values import EntryStatus, entry_status
from presence_actors.core.vocabulary import Hello, Identity
from presence_actors.experiments.ours import gateway_of
from presence_actors.experiments.schedule import Schedule, user_name
from presence_actors.sim.world import World

__all__ = ["count_lost", "load"]

_NAMESPACE: Final = Namespace("default")
#: The id of user 0's connection, far beyond the ids that the world assigns.
_CONNECTIONS_START: Final = 1 << 40
#: This many users connect at once, and the cluster then runs for this long.
_BATCH_USERS: Final = 1_000
_BATCH_MS: Final = 50


def load(world: World, schedule: Schedule) -> Iterator[float]:
    """Connect the bulk users. After each batch, yield the share that is connected."""
    users, layout = _users(schedule), schedule.layout
    for start in range(0, len(users), _BATCH_USERS):
        batch = users[start : start + _BATCH_USERS]
        connections: dict[NodeName, list[ConnectionId]] = {}
        for user in batch:
            gateway = gateway_of(layout, user % layout.sites, user)
            connection = ConnectionId(_CONNECTIONS_START + user)
            identity = Identity(_NAMESPACE, UserId(user_name(user)))
            world.tell(gateway, ClientConnected(connection, identity))
            world.tell(gateway, ClientSent(connection, Hello()))
            connections.setdefault(gateway, []).append(connection)
        for gateway, theirs in connections.items():
            _beat(world, gateway, theirs)
        world.run(_BATCH_MS)
        yield (start + len(batch)) / len(users)


def count_lost(world: World, schedule: Schedule) -> int:
    """Return the number of bulk users that some worker does not store as online."""
    topics = {user_topic(_NAMESPACE, UserId(user_name(user))) for user in _users(schedule)}
    for process in world.processes.values():
        if topics and isinstance(process.machine, WorkerMachine):
            topics.intersection_update(_online_topics(process.machine, world.config.shards))
    return schedule.bulk_users - len(topics)


def _users(schedule: Schedule) -> range:
    return range(len(schedule.initial), len(schedule.initial) + schedule.bulk_users)


def _beat(world: World, gateway: NodeName, connections: list[ConnectionId]) -> None:
    world.tell(gateway, HeartbeatsReceived(connections))
    world.after(world.config.knobs.heartbeat_ms, partial(_beat, world, gateway, connections))


def _online_topics(worker: WorkerMachine, shards: int) -> Iterator[str]:
    for shard in range(shards):
        replica = worker.replica(ShardId(shard))
        for row in () if replica is None else replica.maps()[PRESENCE].all_rows():
            if row.live and entry_status(row.status) is EntryStatus.ONLINE:
                yield row.key[0]
