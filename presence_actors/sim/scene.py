"""What checkers look at: the world, the truth beside it, and how long nothing has been the matter.

A promise that holds "within its component" or "after the heal" wants to know since when there is
calm. `Weather` knows: the scene looks at the network and at each process, not at what the system
says of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from crdt import Row
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, name_of
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.placement import shard_of
from presence_actors.sim.app_servers import AppServers
from presence_actors.sim.calm_periods import GIVEN_UP_MS, HEARD_MS, NEVER, SETTLES_MS, Weather
from presence_actors.sim.history import Asked, History, Life
from presence_actors.sim.nemesis import Nemesis
from presence_actors.sim.plan import FaultKind, Plan, is_gateway, is_worker
from presence_actors.sim.world import World

__all__ = ["STEP_MS", "Scene"]

#: Of virtual time between two looks.
STEP_MS: Final = 500


@dataclass(slots=True)
class Scene:
    """A moment of a run, and what checkers remember of the moments before."""

    plan: Plan
    world: World
    history: History
    nemesis: Nemesis
    app: AppServers
    weather: Weather = field(default_factory=Weather)
    #: When the healed core began to be on its own; None before.
    healed_ms: int | None = None
    #: How often it was looked at.
    steps: int = 0
    #: How often a checker had something to judge: without that its silence means nothing.
    judged: int = 0
    #: {(gateway, worker): when they heard each other last after having been parted}.
    _joined_ms: dict[tuple[NodeName, NodeName], int] = field(default_factory=dict)
    _looked_ms: int = 0
    #: {(life of a worker, shard) that had not caught up at the last look: its replica}. Who has
    #: once does not fall back. It may have since, and may be dead or replaced at the next look.
    _unready: dict[tuple[NodeId, int], ReplicaMachine] = field(default_factory=dict)
    #: {worker: its life at the last look; None if it was dead}.
    _lives: dict[NodeName, NodeId | None] = field(default_factory=dict)
    #: The workers that had a replica of the same shard at the last look, for each shard.
    _mates: list[set[NodeName]] = field(default_factory=list)
    #: {life: the gateway that it was at last}.
    _held_by: dict[int, NodeName] = field(default_factory=dict)
    #: {gateway: the workers that it is attached to}, as far as that was asked for at this moment.
    _homes: dict[NodeName, set[NodeName]] = field(default_factory=dict)
    _homes_ms: int = -1
    #: {(gateway, worker): when the one was attached to the other last}.
    _attached_ms: dict[tuple[NodeName, NodeName], int] = field(default_factory=dict)

    @property
    def now_ms(self) -> int:
        """Virtual milliseconds since the start."""
        return self.world.elapsed_ms

    @property
    def calm_ms(self) -> int:
        """How long nothing has been the matter."""
        return self.now_ms - self.weather.calm_since_ms

    # Who is where.

    def replicas(self, *, core: bool = False) -> Iterator[tuple[NodeName, ReplicaMachine]]:
        """The replicas of all living workers, with the name of the worker."""
        names = self.plan.core if core else self.plan.hosts
        for name in names:
            process = self.world.processes[name]
            if process.alive and isinstance(process.machine, WorkerMachine):
                for index in range(self.plan.shards):
                    replica = process.machine.replica(ShardId(index))
                    if replica is not None:
                        yield name, replica

    def by_shard(self, *, core: bool = False) -> list[list[tuple[NodeName, ReplicaMachine]]]:
        """The same, in groups that should agree."""
        groups: dict[int, list[tuple[NodeName, ReplicaMachine]]] = {}
        for name, replica in self.replicas(core=core):
            groups.setdefault(replica.shard, []).append((name, replica))
        return list(groups.values())

    def gateway_of(self, life: Life) -> NodeName | None:
        """The gateway that a device is connected to, or was at last."""
        return self._held_by.get(life.number)

    def watchers(self) -> Iterator[Life]:
        """Devices that look on, and can be heard; once the core is healed, those in it."""
        names = self.plan.hosts if self.healed_ms is None else self.plan.core
        for life in self.history.lives:
            if life.persona.watches and life.is_up and self.gateway_of(life) in names:
                yield life

    def shard_of(self, topic: str) -> ShardId:
        """The shard of a topic in full."""
        return shard_of(Topic(topic), shards=self.plan.shards)

    def is_core_row(self, row: Row) -> bool:
        """Whether the home of a row is there again."""
        return NodeName(row.origin.rpartition("/")[0]) in self.plan.core

    def has_wrong_clock(self, name: NodeName) -> bool:
        """Whether somebody has meddled with the wall clock of a process."""
        return any(
            name in injected.fault.where
            for injected in self.nemesis.injected
            if injected.fault.kind in (FaultKind.CLOCK, FaultKind.DRIFT)
        )

    def unready_source(self, gateway: NodeName, topic: str, told_ms: int) -> NodeId | None:
        """The replica that a gateway had a topic from, if it has not caught up.

        Not one that it has turned to since: what was told came from the one before.
        """
        machine = self.world.processes[gateway].machine
        if isinstance(machine, WorkerMachine):
            return None
        shard = self.shard_of(topic)
        for attachment in machine.inspect().attachments:
            if attachment.shard != shard or attachment.node is None or attachment.since is None:
                continue
            if self.now_ms - (self.world.instant - attachment.since) >= told_ms:
                return None
            replica = self._unready.get((attachment.node, int(shard)))
            return None if replica is None or replica.is_ready else attachment.node
        return None

    def has_ready_core(self) -> bool:
        """Whether each shard has a replica in the core that may vouch for absence."""
        groups = self.by_shard(core=True)
        return len(groups) == self.plan.shards and all(
            any(replica.is_ready for _, replica in group) for group in groups
        )

    # The weather.

    def look(self) -> None:
        """Takes note of how things stand now; once a step, before any checker."""
        now = self.now_ms
        self.steps += 1
        self.history.settle(now)
        self.app.settle(now)
        well = self._all_well()
        if self.nemesis.active or not well:
            if self.calm_ms > self.plan.quiet_ms // 4:
                self.weather.storm_since_ms = now
            if self.calm_ms >= HEARD_MS:
                self.weather.calms.append((self.weather.calm_since_ms, now))
            self.weather.calm_since_ms = now
        self._note_deaths(now)
        self._note_parted(now)
        self._looked_ms = now
        for life in self.history.lives:
            if life.gone_ms is not None:
                continue
            if life.client.link is not None:
                self._held_by[life.number] = life.client.link[0]

    def was_calm_between(self, since_ms: int, until_ms: int) -> bool:
        """Whether all could hear of all in between."""
        spans = [*self.weather.calms, (self.weather.calm_since_ms, self.now_ms)]
        return any(
            min(end_ms, until_ms) - max(begin_ms, since_ms) >= HEARD_MS
            for begin_ms, end_ms in spans
        )

    @property
    def two_lives_ms(self) -> int:
        """When an old life of a worker ran on beside the new one last, heard by some alone."""
        ended = [
            self.now_ms if one.ended_ms is None else one.ended_ms
            for one in self.nemesis.injected
            if one.fault.kind is FaultKind.ZOMBIE
        ]
        return max(ended, default=-1)

    def lately_parted(self, gateway: NodeName) -> list[NodeName]:
        """Workers that a gateway or its home has just been parted from: it does not show yet."""
        near = {gateway, *self.homes_of(gateway)}
        # In the worst case its home notices, and is then parted from the gateway itself.
        shows_ms = 2 * self.plan.knobs.unreachable_after_ms + SETTLES_MS
        return [
            worker
            for (one, worker), since in self.weather.parted_since_ms.items()
            if one in near and self.now_ms - since <= shows_ms
        ]

    def are_long_apart(self, reader: Life, other: Life) -> bool:
        """Whether a reader's side has not heard another device's for `unreachable_ms_max`.

        Who comes from where the device was seen keeps it for so long, and then believes that side.
        """
        gateways = self.gateway_of(reader), self.gateway_of(other)
        homes, others = (set() if one is None else self.homes_of(one) for one in gateways)
        return any(
            one in others and worker in homes
            for (one, worker), since in self.weather.parted_since_ms.items()
            if self.now_ms - since >= self.plan.knobs.unreachable_ms_max
        )

    def may_be_lost(self, asked: Asked) -> bool:
        """Whether what one replica has acknowledged may have died before another one had it."""
        parted_ms = max(self.weather.blackout_ms, self.two_lives_ms)
        return asked.invoked_ms <= parted_ms or self.may_have_died(asked)

    def may_have_died(self, asked: Asked, *, since_ms: int = 0) -> bool:
        """Whether a replica died since then that may have been the only one to know of this."""
        earliest_ms = max(asked.invoked_ms, since_ms)
        if earliest_ms <= self.weather.loner_died_ms:
            return True
        heard_ms = (asked.answered_ms or self.now_ms) + HEARD_MS
        return any(earliest_ms <= died_ms <= heard_ms for died_ms in self.weather.deaths_ms)

    def known_since_ms(self, told_ms: int, *, at_ms: int) -> int:
        """Since when something may have happened that a reader hears of only now.

        Args:
            told_ms: When the reader was told last that it had not happened.
            at_ms: When the reader hears of it. After some calm that is soon; news are late in a
                storm, and what was told then may have been old.
        """
        weather = self.weather
        if told_ms <= weather.calm_since_ms + self.plan.quiet_ms // 4:
            told_ms = min(told_ms, weather.storm_since_ms)
        latest_ms = at_ms - GIVEN_UP_MS
        if weather.calm_since_ms < latest_ms:
            told_ms = max(told_ms, latest_ms)
        return told_ms - SETTLES_MS

    def _all_well(self) -> bool:
        expected = self.plan.hosts if self.healed_ms is None else self.plan.core
        well = True
        #: The shards of which there is a replica that may vouch.
        ready: set[int] = set()
        for name in expected:
            process = self.world.processes[name]
            if not process.alive:
                well = False
            elif isinstance(process.machine, WorkerMachine):
                for index in range(self.plan.shards):
                    replica = process.machine.replica(ShardId(index))
                    if replica is None:
                        continue
                    if replica.is_ready:
                        ready.add(index)
                        self._unready.pop((process.node, index), None)
                    else:
                        well = False
                        self._unready[process.node, index] = replica
            elif not process.machine.ready:
                well = False
        if len(ready) == self.plan.shards:
            self.weather.has_begun = True
        elif self.weather.has_begun:
            self.weather.blackout_ms = self.now_ms
        return well

    def _note_deaths(self, now: int) -> None:
        """Before the dead count as parted."""
        before, parted = self._lives, self.weather.parted_since_ms
        self._lives = {
            name: process.node if process.alive else None
            for name, process in self.world.processes.items()
            if is_worker(name)
        }
        gone = [name for name, life in before.items() if life and life != self._lives[name]]
        self.weather.deaths_ms += [now] * len(gone)
        for mates in self._mates:
            left = mates.difference(gone)
            if any(
                all((other, name) in parted for other in left) for name in mates.difference(left)
            ):
                self.weather.loner_died_ms = now
        self._mates = [{name for name, _ in group} for group in self.by_shard()]

    def _note_parted(self, now: int) -> None:
        weather, limit = self.weather, self.plan.knobs.unreachable_ms_max
        network, processes = self.world.network, self.world.processes
        starting = {
            name
            for name, process in processes.items()
            if any((process.node, index) in self._unready for index in range(self.plan.shards))
        }
        for gateway in filter(is_gateway, self.plan.hosts):
            homes = self.homes_of(gateway)
            if not homes or homes & starting:
                weather.dark_ms[gateway] = now
            for worker in homes:
                self._attached_ms[gateway, worker] = now
        settles = 3 * self.plan.knobs.gateway_beat_ms + self.plan.knobs.resend_ms
        stuck = {
            name: not process.alive or process.inbox is not None
            for name, process in processes.items()
        }
        for injected in self.nemesis.active:
            if injected.fault.kind is FaultKind.ZOMBIE:
                # Some hear only the one life of it, and some only the other.
                stuck.update(dict.fromkeys(injected.fault.where, True))
        for one in self.plan.hosts:
            for worker in filter(is_worker, self.plan.hosts):
                pair = (one, worker)
                parted = one != worker and (
                    stuck[one]
                    or stuck[worker]
                    or network.is_impaired(one, worker)
                    or network.is_impaired(worker, one)
                    or (
                        pair in weather.parted_since_ms
                        and is_gateway(one)
                        and not self._hears_of(worker, one)
                    )
                )
                if parted:
                    # It may have begun as soon as when this was last looked at.
                    since = weather.parted_since_ms.setdefault(pair, self._looked_ms)
                    self._joined_ms.pop(pair, None)
                    # Only to whom it was attached can end what it holds.
                    last_ms = self._attached_ms.get(pair, NEVER)
                    if now - since >= limit and last_ms >= since - HEARD_MS:
                        weather.doubters.setdefault(one, set()).add(worker)
                elif (
                    pair in weather.parted_since_ms
                    and now - self._joined_ms.setdefault(pair, now) >= settles
                ):
                    del weather.parted_since_ms[pair], self._joined_ms[pair]
        self._note_doubts(now)

    def _note_doubts(self, now: int) -> None:
        """What a worker has ended it tells each other one when they meet again."""
        weather = self.weather
        parted = {name for pair in weather.parted_since_ms for name in pair}
        for gateway, doubters in weather.doubters.items():
            if doubters:
                weather.doubted_ms[gateway] = now
                doubters.intersection_update(parted)

    def _hears_of(self, worker: NodeName, gateway: NodeName) -> bool:
        """Whether a worker hears from the gateway's homes that it lives.

        In a cut that heals pair by pair, the gateway that has turned to another worker says nothing
        to this one, although it could.
        """
        homes = self.homes_of(gateway) - {worker}
        return not any((home, worker) in self.weather.parted_since_ms for home in homes)

    def homes_of(self, gateway: NodeName) -> set[NodeName]:
        """The workers that a gateway is attached to."""
        if self._homes_ms != self.now_ms:
            self._homes, self._homes_ms = {}, self.now_ms
        homes = self._homes.get(gateway)
        if homes is None:
            machine = self.world.processes[gateway].machine
            attached = [] if isinstance(machine, WorkerMachine) else machine.inspect().attachments
            homes = {name_of(one.node) for one in attached if one.node is not None}
            self._homes[gateway] = homes
        return homes
