"""Runs a whole cluster under random churn and checks its invariants.

A run has two phases. In the first, anything may break: clients join, leave, change and freeze;
links are partitioned, and lose and duplicate frames; processes die and restart. In the second, all
faults heal and nothing new happens. After a quiet period all replicas must agree, every watcher
must show exactly the users present, and no request may be pending.

The horizon is so short that every run drops tombstones. Half of the runs include a partition that
outlasts the horizon.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Final

from crdt import Stamp, pack_stamp
from presence_actors.config import ClusterConfig
from presence_actors.core.effects import LeaveHappened, StatusHappened
from presence_actors.core.entries import IntentStatus, entry_ref
from presence_actors.core.ids import NodeName, ShardId
from presence_actors.core.instants import Instant
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.session import Phase
from presence_actors.core.session.presence_state import REASON_UNKNOWN
from presence_actors.core.shared.user_status import intent_of
from presence_actors.core.vocabulary import (
    Bye,
    Intent,
    Patch,
    Quality,
    Set,
    StatusFrame,
    Sub,
    Unset,
    UserStatus,
)
from presence_actors.errors import InvariantBroken
from presence_actors.lab.sim.cluster.network import Faults
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.short_knobs import HORIZON_KNOBS, KNOBS

__all__ = ["CheckFailed", "Recipe", "Swarm"]

ROOMS: Final = ("room:a", "room:b", "room:c")
USERS: Final = tuple(f"user{number}" for number in range(7))
REASONS: Final = ("left", "timeout", "replaced", "gateway_lost", REASON_UNKNOWN)
_CLIENTS_MAX: Final = 12
_CHURN_MS: Final = 9_000
_STEP_MS: Final = 250
#: Slightly more than all leases, grace periods and silence timeouts in sequence.
_QUIET_MS: Final = 16_000


class CheckFailed(AssertionError):
    """A failed check. The message begins with the command that reproduces it."""


@dataclass(frozen=True, slots=True)
class Recipe:
    """The seed of a run. Prints as the command that reproduces the run."""

    seed: int

    def __str__(self) -> str:
        return f"python -m tests.simulation.churn {self.seed}"


@dataclass(slots=True)
class _EnabledFaults:
    """The faults enabled in one run, drawn from the seed so that runs differ in kind."""

    cuts: bool
    worker_deaths: bool
    gateway_deaths: bool
    pauses: bool
    skew: bool
    faults: bool
    #: Partitions end before replicas give up on a silent gateway, so no user may appear offline.
    short_cuts: bool
    #: One partition outlasts the horizon, with activity on both sides.
    away: bool


@dataclass(slots=True)
class Swarm:
    """One run."""

    recipe: Recipe
    world: World = field(init=False)
    random: Random = field(init=False)
    enabled: _EnabledFaults = field(init=False)
    watchers: list[Client] = field(default_factory=list)
    clients: list[Client] = field(default_factory=list)
    #: Clients that stay unchanged and are affected only by faults of the cluster.
    steady: list[Client] = field(default_factory=list)
    log: list[str] = field(default_factory=list)
    #: The earliest time at which the next process may die.
    _next_death_at: int = 0
    _cut_until: int = 0

    def __post_init__(self) -> None:
        self.random = Random(self.recipe.seed)
        draw = self.random.random
        self.enabled = _EnabledFaults(
            cuts=draw() < 0.7,
            worker_deaths=draw() < 0.5,
            gateway_deaths=draw() < 0.4,
            pauses=draw() < 0.4,
            skew=draw() < 0.4,
            faults=draw() < 0.5,
            short_cuts=draw() < 0.5,
            away=draw() < 0.5,
        )
        self.world = World(
            ClusterConfig(
                workers=3,
                gateways=self.random.choice([2, 3]),
                shards=2,
                replicas=self.random.choice([2, 3]),
                knobs=HORIZON_KNOBS,
            ),
            seed=self.recipe.seed,
        )

    # The run.

    def run(self) -> None:
        """Run both phases. Raise `CheckFailed` at the first violation."""
        self._begin()
        if self.enabled.skew:
            for name in sorted(self.world.processes):
                self.world.set_clock(name, ahead_ms=self.random.randrange(KNOBS.drift_ms_max - 100))
        if self.enabled.faults:
            self.world.set_faults(Faults(loss=0.03, duplication=0.05, delay=0.05, delay_ms=120))
        self._churn(_CHURN_MS)
        if self.enabled.away:
            self._partition_beyond_horizon()
        self.world.set_faults(Faults())
        self.world.heal()
        self._log("heals")
        self.world.run(_QUIET_MS)
        self._check_always()
        self._check_end()

    def _churn(self, span_ms: int) -> None:
        end = self.world.elapsed_ms + span_ms
        while self.world.elapsed_ms < end:
            self.world.run(int(self.random.expovariate(1 / _STEP_MS)) + 1)
            self._act()
            self._check_always()

    def _partition_beyond_horizon(self) -> None:
        """Partition the cluster beyond the horizon, possibly beyond tombstone retention."""
        # Wait until the last short partition has healed and restarted workers have synced. No
        # worker restarts during this partition. Otherwise it might reach no peer, and intents would
        # be lost with its memory, which is a documented limit.
        self.world.run(max(0, self._cut_until - self.world.elapsed_ms) + 3_000)
        self.enabled.worker_deaths = False
        names = sorted(self.world.processes)
        left = [name for name in names if self.random.random() < 0.4]
        right = [name for name in names if name not in left]
        span = int(HORIZON_KNOBS.horizon_ms * self.random.uniform(1.05, 2.2))
        self._log(f"cut {left} | {right} for {span}")
        self.world.cut(left, right)
        self._cut_until = self.world.elapsed_ms + span + 1_000
        self._churn(span)

    def _begin(self) -> None:
        world = self.world
        world.run(600)
        count = world.config.gateways
        for index in range(count):
            order = [index, *(other for other in range(count) if other != index)]
            watcher = world.client(f"watcher{index}", gateways=order, device="screen")
            watcher.ask(Sub(topics=list(ROOMS), users=list(USERS)))
            self.watchers.append(watcher)
        for user in USERS[:2]:
            client = self._arrive(user)
            client.ask(Set(topic=ROOMS[0], meta={"steady": 1}))
            self.steady.append(client)
        world.run(500)

    def _arrive(self, user: str) -> Client:
        count = self.world.config.gateways
        order = self.random.sample(range(count), count)
        device = self.random.choice(["desktop", "mobile"])
        client = self.world.client(user, gateways=order, device=device)
        self.clients.append(client)
        self._log(f"{user} arrives ({len(self.clients) - 1}) at g{order[0]}")
        return client

    def _log(self, what: str) -> None:
        self.log.append(f"{self.world.elapsed_ms:6} {what}")

    # Actions.

    def _act(self) -> None:
        actions: list[tuple[int, Callable[[], None]]] = [
            (6, self._act_arrive),
            (6, self._act_join),
            (4, self._act_leave_room),
            (4, self._act_change),
            (2, self._act_status),
            (2, self._act_intent),
            (3, self._act_drop),
            (2, self._act_freeze),
            (2, self._act_thaw),
            (2, self._act_vanish),
            (2, self._act_bye),
        ]
        if self.enabled.cuts:
            actions.append((5, self._act_cut))
        if self.enabled.worker_deaths:
            actions.append((2, self._act_worker_death))
        if self.enabled.pauses:
            actions.append((2, self._act_pause))
        if self.enabled.gateway_deaths:
            actions.append((2, self._act_gateway_death))
        weights = [weight for weight, _ in actions]
        (action,) = self.random.choices([act for _, act in actions], weights)
        action()

    def _random_client(self) -> Client | None:
        able = [
            client
            for client in self.clients
            if client not in self.steady and not client.frozen and _is_up(client)
        ]
        return self.random.choice(able) if able else None

    def _act_arrive(self) -> None:
        if sum(_is_up(client) for client in self.clients) < _CLIENTS_MAX:
            client = self._arrive(self.random.choice(USERS[2:]))
            client.ask(Set(topic=self.random.choice(ROOMS), meta={"n": self.random.randrange(9)}))

    def _act_join(self) -> None:
        if (client := self._random_client()) is not None:
            room, number = self.random.choice(ROOMS), self.random.randrange(9)
            self._log(f"{self._name(client)} joins {room}")
            client.ask(Set(topic=room, meta={"n": number}))

    def _act_leave_room(self) -> None:
        if (client := self._random_client()) is not None:
            room = self.random.choice(ROOMS)
            self._log(f"{self._name(client)} leaves {room}")
            client.ask(Unset(topic=room))

    def _act_change(self) -> None:
        if (client := self._random_client()) is not None:
            room = self.random.choice(ROOMS)
            client.ask(Patch(topic=room, meta={"p": self.random.randrange(9)}))

    def _act_status(self) -> None:
        if (client := self._random_client()) is not None:
            client.ask(Set(status=self.random.choice(["online", "away", "dnd"])))

    def _act_intent(self) -> None:
        if (client := self._random_client()) is not None:
            status = self.random.choice(["", "dnd", "invisible", "invisible"])
            span = self.random.choice([None, None, 500, 3_000])
            self._log(f"{self._name(client)} chooses {status!r} for {span}")
            until = None if span is None else self.world.now.wall + span
            client.ask(Intent(status=status, until=until))

    def _act_drop(self) -> None:
        if (client := self._random_client()) is not None:
            self._log(f"{self._name(client)} is dropped")
            self.world.drop(client)

    def _act_freeze(self) -> None:
        if (client := self._random_client()) is not None:
            self._log(f"{self._name(client)} freezes")
            client.freeze()

    def _act_thaw(self) -> None:
        frozen = [client for client in self.clients if client.frozen and not client.closed]
        if frozen:
            client = self.random.choice(frozen)
            self._log(f"{self._name(client)} thaws")
            client.thaw()

    def _act_vanish(self) -> None:
        if (client := self._random_client()) is not None:
            self._log(f"{self._name(client)} vanishes")
            client.vanish()

    def _act_bye(self) -> None:
        if (client := self._random_client()) is not None:
            self._log(f"{self._name(client)} says bye")
            client.ask(Bye())

    def _act_cut(self) -> None:
        if self.world.elapsed_ms < self._cut_until:
            return
        names = sorted(self.world.processes)
        left = [name for name in names if self.random.random() < 0.4]
        right = [name for name in names if name not in left]
        one_way = self.random.random() < 0.3
        longest = 1_500 if self.enabled.short_cuts else 6_000
        span = self.random.randrange(100, longest)
        self._log(f"cut {left} | {right} one_way={one_way} for {span}")
        self.world.cut(left, right, one_way=one_way)
        self._cut_until = self.world.elapsed_ms + span
        self.world.at(Instant(self.world.instant + span), self.world.heal)

    def _act_worker_death(self) -> None:
        if self.world.elapsed_ms < self._next_death_at:
            return
        name = NodeName(f"a/w{self.random.randrange(3)}")
        after = self.random.choice([50, 500, 1_500])
        self._next_death_at = self.world.elapsed_ms + after + 3_000
        self._log(f"{name} dies for {after}")
        self.world.kill(name, restart_after_ms=after)

    def _act_gateway_death(self) -> None:
        if self.world.elapsed_ms < self._next_death_at:
            return
        name = NodeName(f"a/g{self.random.randrange(self.world.config.gateways)}")
        after = self.random.choice([50, 500, 4_000])
        self._next_death_at = self.world.elapsed_ms + after + 3_000
        self._log(f"{name} dies for {after}")
        self.world.kill(name, restart_after_ms=after)

    def _act_pause(self) -> None:
        running = [name for name, process in self.world.processes.items() if process.inbox is None]
        if len(running) < len(self.world.processes):
            return
        name = self.random.choice(sorted(running))
        span = self.random.randrange(100, 1_800)
        self._log(f"{name} pauses for {span}")
        self.world.pause(name)
        self.world.at(Instant(self.world.instant + span), lambda: self.world.resume(name))

    def _name(self, client: Client) -> str:
        return f"{client.name}({self.clients.index(client)})"

    # Checks.

    def _check_always(self) -> None:
        for shard in range(self.world.config.shards):
            seen: dict[object, bytes] = {}
            for replica in self._replicas(ShardId(shard)):
                presence = replica.maps()[PRESENCE]
                if presence.columns.uncovered_count():
                    continue
                rows = presence.canonical_bytes(ends_since=self._tombstones_since)
                known = seen.setdefault(presence.vector, rows)
                self._require(
                    known == rows,
                    f"I1: shard {shard}: equal vectors, different rows",
                )
        if self._may_not_look_offline:
            for watcher in self.watchers:
                self._check_steady(watcher)

    @property
    def _tombstones_since(self) -> Stamp:
        """The stamp from which every replica must still store tombstones, whatever its clock."""
        return pack_stamp(self.world.now.wall - HORIZON_KNOBS.horizon_ms, 0)

    @property
    def _may_not_look_offline(self) -> bool:
        return not (self.enabled.gateway_deaths or self.enabled.away) and (
            self.enabled.short_cuts or not self.enabled.cuts
        )

    def _check_steady(self, watcher: Client) -> None:
        names = [client.name for client in self.steady]
        came: set[str] = set()
        for at, event in watcher.told:
            match event:
                case StatusHappened(status=frame) if frame.user in names:
                    if frame.status == UserStatus.OFFLINE and frame.user in came:
                        self._fail(f"I7: {watcher.name} saw {frame.user} offline at {at}: {frame}")
                    if frame.status == UserStatus.ONLINE:
                        came.add(frame.user)
                case LeaveHappened(entry=entry) if entry.key in names:
                    self._fail(f"I7: {watcher.name} saw {entry.key} leave at {at}: {event}")
                case _:
                    pass

    def _check_end(self) -> None:
        self._check_replicas_equal()
        self._check_reasons()
        there = self._truth()
        for shard in range(self.world.config.shards):
            for replica in self._replicas(ShardId(shard)):
                for row in replica.maps()[PRESENCE].live_rows():
                    self._require(row.key in there, f"ghost in shard {shard}: {row}")
        for watcher in (*self.watchers, *self._up()):
            self._require(
                watcher.machine.inspect().pending == 0,
                f"{watcher.name} waits for {watcher.machine.inspect().pending} answers",
            )
        for watcher in self.watchers:
            self._check_watcher(watcher, there)

    def _check_replicas_equal(self) -> None:
        for shard in range(self.world.config.shards):
            for which in (PRESENCE, DURABLE):
                since = self._tombstones_since if which == PRESENCE else None
                states = {
                    replica.maps()[which].canonical_bytes(ends_since=since)
                    for replica in self._replicas(ShardId(shard))
                }
                self._require(len(states) == 1, f"I2: shard {shard} map {which} differs")

    def _check_reasons(self) -> None:
        for watcher in self.watchers:
            for at, event in watcher.told:
                if isinstance(event, LeaveHappened):
                    self._require(
                        event.reason in REASONS, f"{watcher.name} at {at}: reason {event.reason!r}"
                    )

    def _truth(self) -> dict[tuple[str, str, str], Client]:
        """Return the entries that should exist, by key."""
        there: dict[tuple[str, str, str], Client] = {}
        for client in (*self._up(), *self.watchers):
            view = client.machine.inspect()
            self._require(view.phase == Phase.STANDING, f"{client.name} is {view.phase}")
            session = str(view.session)
            there[(f"default/user:{client.name}", client.name, session)] = client
            for room in view.rooms:
                there[(f"default/{room}", client.name, session)] = client
        return there

    def _up(self) -> Iterator[Client]:
        return (client for client in self.clients if _is_up(client) and not client.frozen)

    def _check_watcher(self, watcher: Client, there: dict[tuple[str, str, str], Client]) -> None:
        machine = watcher.machine
        invisible = self._invisible_users()
        for room in ROOMS:
            expected = {
                entry_ref(key): (
                    client.name,
                    client.machine.meta(room),
                    client.machine._requests.status,
                )
                for key, client in there.items()
                if key[0] == f"default/{room}" and client.name not in invisible
            }
            shown = {
                ref: (entry.key, entry.meta, entry.status)
                for ref, entry in machine.entries(room).items()
            }
            self._require(shown == expected, f"{watcher.name} {room}: {shown} is not {expected}")
            self._require(
                machine.view(room).quality == Quality.COMPLETE,
                f"{watcher.name} {room}: {machine.view(room)}",
            )
        for user in USERS:
            frame = machine.statuses.get(user)
            self._require(frame is not None, f"{watcher.name} has no status for {user}")
            if frame is not None:
                self._check_status(watcher, frame, invisible, there)

    def _check_status(
        self,
        watcher: Client,
        frame: StatusFrame,
        invisible: set[str],
        there: dict[tuple[str, str, str], Client],
    ) -> None:
        present = any(key[0] == f"default/user:{frame.user}" for key in there)
        if frame.user in invisible or not present:
            fits = frame.status == UserStatus.OFFLINE
        else:
            fits = frame.status in (UserStatus.ONLINE, UserStatus.AWAY, UserStatus.DND)
        self._require(fits, f"{watcher.name}: {frame}, invisible={invisible}, present={present}")

    def _invisible_users(self) -> set[str]:
        wall = self.world.now.wall
        return {
            row.key[1]
            for shard in range(self.world.config.shards)
            for replica in self._replicas(ShardId(shard))
            for row in replica.maps()[DURABLE].live_rows()
            if intent_of([row], wall).status == IntentStatus.INVISIBLE
        }

    def _replicas(self, shard: ShardId) -> Iterator[ReplicaMachine]:
        for index in range(self.world.config.workers):
            replica = self.world.worker(index).replica(shard)
            if replica is not None:
                yield replica

    def _require(self, fact: bool, message: str) -> None:
        if not fact:
            self._fail(message)

    def _fail(self, message: str) -> None:
        screen = "\n".join(self.log[-60:])
        raise CheckFailed(f"{self.recipe}\n{self.enabled}\n{screen}\n{message}")


def _is_up(client: Client) -> bool:
    return not client.closed and client.machine.inspect().phase is not Phase.ENDED


def main(first: int, last: int) -> int:
    """Run the seeds `first` to `last` and return the number of failures."""
    wrong = 0
    for seed in range(first, last + 1):
        try:
            Swarm(Recipe(seed)).run()
            verdict = "right"
        except (CheckFailed, InvariantBroken) as error:
            wrong += 1
            verdict = f"WRONG\n{error}"
        sys.stdout.write(f"{seed} {verdict}\n")
        sys.stdout.flush()
    return wrong


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[-1])) > 0)
