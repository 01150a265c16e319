"""Implements `Stage` in the simulated world, where a scenario runs without ever suspending."""

from collections.abc import Callable

from presence_actors.client.events import Event, translate
from presence_actors.config import Knobs
from presence_actors.core.events import DrainCancelled, DrainRequested
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.session.interface import ConnectionLost
from presence_actors.core.vocabulary import (
    ClientMessage,
    Entry,
    Err,
    Intent,
    Patch,
    Set,
    Sub,
    Unset,
)
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.shape import SimConfig
from tests.stories.stage import STORY_KNOBS

__all__ = ["WorldStage"]

_ANSWER_MS = 5_000


class WorldPerson:
    """A `Person` backed by a simulated client."""

    def __init__(self, world: World, client: Client) -> None:
        self._world = world
        self._client = client

    @property
    def name(self) -> str:
        return self._client.name

    @property
    def heard(self) -> list[Event]:
        return [translate(event) for _, event in self._client.told]

    async def join(self, room: str, **meta: object) -> None:
        await self.observe(room)
        self._ask(Set(topic=f"room:{room}", meta=dict(meta)))

    async def update(self, room: str, **meta: object) -> None:
        self._ask(Patch(topic=f"room:{room}", meta=dict(meta)))

    async def leave(self, room: str) -> None:
        self._ask(Unset(topic=f"room:{room}"))

    async def observe(self, room: str) -> None:
        topic = f"room:{room}"
        self._ask(Sub(topics=[topic]))
        assert self._world.run_until(lambda: self._client.machine.is_synced(topic), _ANSWER_MS)

    async def watch(self, *users: str) -> None:
        self._ask(Sub(users=sorted(users)))

    async def set_status(self, status: str) -> None:
        self._ask(Set(status=status))

    async def set_intent(self, status: str, *, text: str = "") -> None:
        self._ask(Intent(status=status, text=text))

    async def drop(self) -> None:
        self._world.hang_up(self._client)
        self._client.post(ConnectionLost(1006, "network lost"))

    async def freeze(self) -> None:
        self._client.freeze()

    def who(self, room: str) -> dict[str, list[Entry]]:
        found = self._client.machine.who(f"room:{room}")
        return {str(user): entries for user, entries in found.items()}

    def status(self, user: str) -> str | None:
        frame = self._client.machine.statuses.get(user)
        return None if frame is None else frame.status.value

    def _ask(self, message: ClientMessage) -> None:
        request = self._client.ask(message)
        answers = self._client.answers
        assert self._world.run_until(lambda: request in answers, _ANSWER_MS), message
        assert not isinstance(answers[request], Err), answers[request]


class WorldStage:
    """A `Stage` with two workers and two gateways per zone, in virtual time."""

    def __init__(
        self,
        *,
        seed: int,
        nodes: bool = False,
        knobs: Knobs = STORY_KNOBS,
        zones: tuple[str, ...] = ("a",),
    ) -> None:
        self.knobs, self.lingers_ms = knobs, 0
        self.nodes = nodes
        config = SimConfig(nodes=2 if nodes else 0, workers=2, gateways=2, shards=8, knobs=knobs)
        self.world = World(config, seed=seed, zones=zones)
        gateways = [self.world.gateway(index, zone) for zone in zones for index in (0, 1)]
        assert self.world.run_until(lambda: all(one.ready for one in gateways), 10_000)
        assert self.world.run_until(self._has_met, 10_000)
        if zones[1:]:
            self.world.run(knobs.unreachable_after_ms)  # The marks from before they met go.
        if nodes:
            # A gateway may use the other worker for one beat, if that reported its sync first.
            self.world.run(2 * knobs.gateway_beat_ms)

    async def person(
        self,
        name: str,
        *,
        gateway: int,
        device: str = "desktop",
        zone: str = "a",
        stays: bool = False,
    ) -> WorldPerson:
        order = [gateway] if stays else [gateway, 1 - gateway]
        client = self.world.client(name, gateways=order, device=device, zone=zone)
        assert self.world.run_until(lambda: bool(client.told), 5_000)
        return WorldPerson(self.world, client)

    async def until(self, what: str, condition: Callable[[], bool], *, within_ms: int) -> int:
        start = self.world.elapsed_ms
        assert self.world.run_until(condition, within_ms), f"timed out after {within_ms} ms: {what}"
        return self.world.elapsed_ms - start

    async def elapse(self, span_ms: int) -> None:
        self.world.run(span_ms)

    async def cut(self, left: list[str], right: list[str]) -> None:
        self.world.cut([self._name(one) for one in left], [self._name(one) for one in right])

    async def heal(self) -> None:
        self.world.heal()

    async def kill(self, name: str, *, hard: bool) -> None:
        # The two kinds differ only in how soon the process restarts.
        self.world.kill(self._name(name), restart_after_ms=1_500 if hard else 3_000)

    async def pause(self, name: str) -> None:
        self.world.pause(self._name(name))

    async def resume(self, name: str) -> None:
        self.world.resume(self._name(name))

    async def drain(self, gateway: str, *, spread_ms: int) -> None:
        process = self.world.processes[self._name(gateway)]
        self.world._post(process, DrainRequested("drained by an operator", spread_ms))

    async def end_drain(self, gateway: str) -> None:
        self.world._post(self.world.processes[self._name(gateway)], DrainCancelled())

    async def incarnation(self, name: str) -> str:
        process = self.world.processes[self._name(name)]
        return process.node if process.alive else ""

    async def homes(self, gateway: str) -> set[str]:
        machine = self.world.processes[self._name(gateway)].machine
        if not isinstance(machine, GatewayMachine):
            raise TypeError(gateway)
        return {str(one.worker) for one in machine.inspect().attachments if one.attached}

    async def is_ready(self, worker: str) -> bool:
        process = self.world.processes[self._name(worker)]
        machine = process.machine
        return process.alive and isinstance(machine, WorkerMachine) and machine.inspect().ready

    async def in_contact(self) -> bool:
        return self._has_met()

    def _has_met(self) -> bool:
        return all(
            peer.lag_ms is not None and peer.lag_ms < 1_000
            for worker in self._workers()
            for replica in worker.inspect().replicas
            for peer in replica.peers
        )

    async def replicas_agree(self) -> bool:
        digests = [
            {view.shard: view.digest for view in worker.inspect().replicas}
            for worker in self._workers()
        ]
        return all(one == digests[0] for one in digests)

    async def sessions_at(self, gateway: str) -> int:
        return self.world.gateway(int(gateway[1:])).inspect().sessions

    async def end_zone(self, zone: str) -> None:
        for name in list(self.world.processes):
            if zone_of(name) == zone:
                self.world.kill(name, restart_after_ms=None)

    async def retire_zone(self, zone: str) -> None:
        self.world.retire(zone)

    def _workers(self) -> list[WorkerMachine]:
        machines = [p.machine for p in self.world.processes.values() if p.alive]
        return [machine for machine in machines if isinstance(machine, WorkerMachine)]

    def _name(self, short: str) -> NodeName:
        return NodeName(short if "/" in short else f"{self.world.config.zone}/{short}")
