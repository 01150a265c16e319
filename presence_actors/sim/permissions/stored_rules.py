"""Tracks since when each replica stores each restriction, and which replicas a gateway reaches.

A restriction *binds* a gateway once a replica has stored it for `PROMISED_MS` and the gateway has
reached that replica for as long. Which replica the gateway is attached to does not matter. A
restriction stops binding as soon as any replica stores a newer record that lifts it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from crdt import Key, Row
from crdt.rows import order_of
from presence_actors.core import rules
from presence_actors.core.ids import NodeName, ShardId, zone_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.values import INTENT_KEY, IntentStatus, decode_intent
from presence_actors.sim.plan import is_gateway, is_worker
from presence_actors.sim.process import Process
from presence_actors.sim.world import World

__all__ = ["PROMISED_MS", "Restriction", "StoredRules"]

#: The time within which a restriction must take effect.
PROMISED_MS: Final = 5_000


@dataclass(frozen=True, slots=True)
class Restriction:
    """A block, revocation, private last seen or `invisible` at one worker."""

    row: Row
    worker: NodeName
    since_ms: int

    def __str__(self) -> str:
        _, user, kind = self.row.key
        return f"{self.worker} has stored {kind!r} of {user!r} since {self.since_ms} ms"


@dataclass(slots=True)
class _Replica:
    """The restrictions of one replica, as of a position in its log."""

    position: int = -1
    #: Per key, the versions that the replica has stored since it last had no restriction.
    restrictions: dict[Key, list[Restriction]] = field(default_factory=dict)


class StoredRules:
    """Reads the durable maps of all replicas."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._workers = [name for name in world.processes if is_worker(name)]
        self._gateways = [name for name in world.processes if is_gateway(name)]
        #: {worker: its incarnation, and its replica of each shard}.
        self._replicas: dict[NodeName, tuple[Process, list[_Replica]]] = {}
        #: Per key, the greatest record that any replica has ever stored: of those that restrict,
        #: and of those that lift.
        self.strictest: dict[Key, Row] = {}
        self.lifted: dict[Key, Row] = {}
        #: Per key, when a replica last stored a restriction that no replica had before.
        self.restricted_ms: dict[Key, int] = {}
        #: The key of each block that was ever stored, with the last-seen time that it shows.
        self.goodbyes: set[tuple[Key, int | None]] = set()
        self._known: set[tuple[Key, int, int]] = set()
        #: The last time that a process was paused, that a gateway could not reach a worker, and
        #: that anything in the cluster was disturbed.
        self._paused_ms: dict[NodeName, int] = {}
        self._separated_ms: dict[tuple[NodeName, NodeName], int] = {}
        self._disturbed_ms = 0

    def observe(self) -> None:
        """Record the present state of processes and links."""
        world, now_ms = self._world, self._world.elapsed_ms
        for name, process in world.processes.items():
            if process.inbox is not None:
                self._paused_ms[name] = now_ms
            if process.inbox is not None or not process.alive:
                self._disturbed_ms = now_ms
        if world.network.cuts != frozenset():
            self._disturbed_ms = now_ms
            for gateway in self._gateways:
                for worker in self._workers:
                    is_impaired = world.network.is_impaired
                    if is_impaired(gateway, worker) or is_impaired(worker, gateway):
                        self._separated_ms[gateway, worker] = now_ms
        for worker in self._workers:
            self.read(world.processes[worker])

    def read(self, worker: Process) -> None:
        """Read the replicas of a worker that have changed."""
        machine = worker.machine
        if not isinstance(machine, WorkerMachine):
            return
        known = self._replicas.get(worker.name)
        if known is None or known[0] is not worker:
            known = (worker, [_Replica() for _ in range(self._world.config.shards)])
            self._replicas[worker.name] = known
        for shard, state in enumerate(known[1]):
            replica = machine.replica(ShardId(shard))
            if replica is None:
                continue
            durable = replica.maps()[1]
            if durable.log_position != state.position:
                state.position = durable.log_position
                state.restrictions = self._restrictions(
                    worker.name, list(durable.all_rows()), state
                )

    def _restrictions(
        self, worker: NodeName, rows: list[Row], before: _Replica
    ) -> dict[Key, list[Restriction]]:
        found: dict[Key, list[Restriction]] = {}
        now_ms = self._world.elapsed_ms
        for row in rows:
            if not (rules.is_rule(row) or row.key[2] == INTENT_KEY):
                continue
            versions = before.restrictions.get(row.key, [])
            if versions and versions[-1].row == row:
                found[row.key] = versions
            elif _restricts(row):
                found[row.key] = [*versions, Restriction(row, worker, now_ms)]
                _keep_greatest(self.strictest, row)
                if row.key[2].startswith(rules.HIDES):
                    self.goodbyes.add((row.key, rules.goodbye_in(row).last_seen))
                if (row.key, row.epoch, row.stamp) not in self._known:
                    self._known.add((row.key, row.epoch, row.stamp))
                    self.restricted_ms[row.key] = now_ms
            else:
                _keep_greatest(self.lifted, row)
        return found

    def has_run(self, name: NodeName) -> bool:
        """Return whether a process has not been paused for `PROMISED_MS`."""
        return self._is_long_ago(self._paused_ms.get(name))

    def binding(self, gateway: NodeName, key: Key) -> Restriction | None:
        """Return the greatest restriction under a key that binds a gateway."""
        if key not in self.strictest or not self.has_run(gateway):
            return None
        lifted, found = self.lifted.get(key), None
        for worker, versions in self.versions(key):
            for one in versions if self._reaches(gateway, worker) else ():
                is_lifted = lifted is not None and order_of(lifted) > order_of(one.row)
                is_greater = found is None or order_of(one.row) > order_of(found.row)
                if self._is_long_ago(one.since_ms) and is_greater and not is_lifted:
                    found = one
        return found

    def versions(self, key: Key) -> list[tuple[NodeName, list[Restriction]]]:
        """Return the live workers that store a restriction under a key, each with its versions."""
        return [
            (name, replica.restrictions[key])
            for name, (worker, replicas) in self._replicas.items()
            for replica in replicas
            if worker.alive and key in replica.restrictions
        ]

    def _reaches(self, gateway: NodeName, worker: NodeName) -> bool:
        if zone_of(gateway) != zone_of(worker):
            # A gateway has no link to another zone, but gossip carries rules there in a calm.
            return self._is_long_ago(self._disturbed_ms)
        return self.has_run(worker) and self._is_long_ago(self._separated_ms.get((gateway, worker)))

    def _is_long_ago(self, at_ms: int | None) -> bool:
        return at_ms is None or self._world.elapsed_ms - at_ms > PROMISED_MS


def _restricts(row: Row) -> bool:
    if row.key[2] == INTENT_KEY:
        return decode_intent(row.value).status == IntentStatus.INVISIBLE
    return rules.is_revocation(row) or rules.is_on(row)


def _keep_greatest(rows: dict[Key, Row], row: Row) -> None:
    if row.key not in rows or order_of(row) > order_of(rows[row.key]):
        rows[row.key] = row
