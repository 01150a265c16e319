"""Runs scenarios on real Ray actors, with real sockets and in real time."""

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Self

from presence_actors.actors import drain
from presence_actors.actors.cluster import Cluster
from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.actors.directory import Inspection
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.client import PresenceClient, connect
from presence_actors.client.events import Event
from presence_actors.core.ids import zone_of
from presence_actors.core.views import GatewayView, WorkerView
from presence_actors.core.vocabulary import Entry, Unset
from presence_actors.signing.tokens import mint
from tests.integration.polling import SLOWNESS_MAX
from tests.stories.stage import REAL_KNOBS

_POLL_SECONDS = 0.02


class RayPerson:
    """Wraps a Python client and records all events that it receives."""

    def __init__(self, name: str, client: PresenceClient) -> None:
        self.name = name
        self.client = client
        self.heard: list[Event] = []
        self._listening = asyncio.create_task(self._listen())

    async def _listen(self) -> None:
        async for event in self.client.events():
            self.heard.append(event)

    async def end(self) -> None:
        await self.client.close()
        self._listening.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._listening

    async def join(self, room: str, **meta: object) -> None:
        await self.client.join(room, meta)

    async def update(self, room: str, **meta: object) -> None:
        found = await self.client.observe(room)
        await found.update(**meta)

    async def leave(self, room: str) -> None:
        # Leave but stay subscribed, so that the scenario can keep observing the room.
        await self.client.ask(Unset(topic=f"room:{room}"))

    async def observe(self, room: str) -> None:
        await self.client.observe(room)

    async def watch(self, *users: str) -> None:
        await self.client.watch(sorted(users))

    async def set_status(self, status: str) -> None:
        await self.client.set_status(status)

    async def set_intent(self, status: str, *, text: str = "") -> None:
        await self.client.set_intent(status, text=text)

    async def drop(self) -> None:
        await self.client.drop()

    async def freeze(self) -> None:
        # Stop the session machine. The socket stays open and answers pings, like a suspended app's.
        self.client._host.close()

    def who(self, room: str) -> dict[str, list[Entry]]:
        found = self.client.machine.who(f"room:{room}")
        return {str(user): entries for user, entries in found.items()}

    def status(self, user: str) -> str | None:
        frame = self.client.machine.statuses.get(user)
        return None if frame is None else frame.status.value


class RayStage:
    """Runs a scenario in its own namespace, on two workers and two gateways of a local Ray.

    Args:
        cluster: Zone `a`.
        token_key: The key of the users' tokens.
        namespace: The users' namespace.
        others: Other zones, each with its state folder.
    """

    knobs, lingers_ms = REAL_KNOBS, REAL_KNOBS.relapse_ms

    def __init__(
        self,
        cluster: Cluster,
        token_key: bytes,
        namespace: str,
        others: Mapping[str, tuple[ClusterProcess, Path]] | None = None,
    ) -> None:
        self._cluster = cluster
        self._others = dict(others or {})
        self._token_key = token_key
        self._namespace = namespace
        self._people: list[RayPerson] = []
        #: {name: process id}. A paused process cannot report its id.
        self._paused: dict[str, int] = {}

    @property
    def nodes(self) -> bool:
        return self._cluster.config.nodes > 0

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for name in list(self._paused):
            await self.resume(name)
        await asyncio.gather(*(person.end() for person in self._people))
        await self.heal()

    async def person(
        self,
        name: str,
        *,
        gateway: int,
        device: str = "desktop",
        zone: str = "a",
        stays: bool = False,
    ) -> RayPerson:
        urls = await asyncio.to_thread(lambda: self._zone(zone).gateway_urls)
        order = [urls[gateway]] if stays else urls[gateway:] + urls[:gateway]
        token = mint(name, key=self._token_key, namespace=self._namespace)
        # Alternate the encodings, so that every scenario mixes both in its rooms.
        encoding = ("json", "msgpack")[len(self._people) % 2]
        client = connect(
            order, token, device=device, encoding=encoding, knobs=self.knobs, timeout_s=20
        )
        person = RayPerson(name, client)
        self._people.append(person)
        await client.open()
        return person

    async def until(self, what: str, condition: Callable[[], bool], *, within_ms: int) -> int:
        start = time.monotonic()
        while not condition():
            taken_ms = int(1_000 * (time.monotonic() - start))
            assert taken_ms <= within_ms * SLOWNESS_MAX, f"timed out after {within_ms} ms: {what}"
            await asyncio.sleep(_POLL_SECONDS)
        # A client's state changes one iteration of the event loop before its listener runs. Yield,
        # so that a scenario that counts later events excludes the one that met the condition.
        await asyncio.sleep(0)
        return int(1_000 * (time.monotonic() - start))

    async def elapse(self, span_ms: int) -> None:
        await asyncio.sleep(span_ms / 1_000)

    async def cut(self, left: list[str], right: list[str]) -> None:
        for one in left:
            for other in right:
                if not one.startswith("g") or not other.startswith("g"):
                    await asyncio.to_thread(self._cluster.cut, one, other)

    async def heal(self) -> None:
        await asyncio.to_thread(self._cluster.heal)

    async def kill(self, name: str, *, hard: bool) -> None:
        zone, short = _parts(name)
        cluster = self._zone(zone)
        end = cluster.kill_worker if short.startswith("w") else cluster.kill_gateway
        await asyncio.to_thread(end, int(short[1:]), hard=hard)

    async def pause(self, name: str) -> None:
        inspection = await self._inspect(name)
        assert inspection is not None
        self._paused[name] = inspection.description.process_id
        os.kill(self._paused[name], signal.SIGSTOP)

    async def resume(self, name: str) -> None:
        os.kill(self._paused.pop(name), signal.SIGCONT)

    async def drain(self, gateway: str, *, spread_ms: int) -> None:
        await asyncio.to_thread(drain.drain, self._cluster, gateway, spread_ms=spread_ms)

    async def end_drain(self, gateway: str) -> None:
        await asyncio.to_thread(drain.end_drain, self._cluster, gateway)

    async def incarnation(self, name: str) -> str:
        inspection = await self._inspect(name)
        view = None if inspection is None else inspection.view
        return view.node if isinstance(view, WorkerView | GatewayView) else ""

    async def homes(self, gateway: str) -> set[str]:
        inspection = await self._inspect(gateway)
        view = None if inspection is None else inspection.view
        if not isinstance(view, GatewayView):
            return set()
        return {str(one.worker) for one in view.attachments if one.attached}

    async def is_ready(self, worker: str) -> bool:
        inspection = await self._inspect(worker)
        view = None if inspection is None else inspection.view
        return isinstance(view, WorkerView) and bool(view.replicas) and view.ready

    async def in_contact(self) -> bool:
        views = await self._workers()
        expected = self._workers_expected
        # Every worker replicates every shard, but a new incarnation may not have all peers yet.
        return len(views) == expected and all(
            len(replica.peers) == expected - 1
            and all(peer.lag_ms is not None and peer.lag_ms < 1_000 for peer in replica.peers)
            for view in views
            for replica in view.replicas
        )

    async def replicas_agree(self) -> bool:
        views = await self._workers()
        digests = [{replica.shard: replica.digest for replica in view.replicas} for view in views]
        return len(digests) == self._workers_expected and all(one == digests[0] for one in digests)

    async def sessions_at(self, gateway: str) -> int:
        inspection = await self._inspect(gateway)
        view = None if inspection is None else inspection.view
        return view.sessions if isinstance(view, GatewayView) else 0

    async def end_zone(self, zone: str) -> None:
        cluster, state_dir = self._others.pop(zone)
        state = StateFolder(state_dir).read()
        assert state is not None
        assert state.local_ray is not None
        # The zone gets no clean shutdown, but its controller must first disconnect from Ray.
        await asyncio.to_thread(cluster.disconnect)
        for process in local_ray.processes_of(state.local_ray):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)

    async def retire_zone(self, zone: str) -> None:
        await asyncio.to_thread(self._cluster.retire_zone, zone)

    @property
    def _workers_expected(self) -> int:
        configs = [self._cluster.config, *(cluster.config for cluster, _ in self._others.values())]
        return sum(config.nodes for config in configs)

    def _zone(self, zone: str) -> Cluster | ClusterProcess:
        return self._cluster if zone == self._cluster.config.zone else self._others[zone][0]

    async def _workers(self) -> list[WorkerView]:
        clusters: list[Cluster | ClusterProcess] = [self._cluster]
        clusters += [cluster for cluster, _ in self._others.values()]
        # Inspect all zones concurrently, so that the compared views are from the same moment.
        looks = [asyncio.to_thread(cluster.inspect) for cluster in clusters]
        found = [inspection for one in await asyncio.gather(*looks) for inspection in one.values()]
        views = [inspection.view for inspection in found if inspection is not None]
        return [view for view in views if isinstance(view, WorkerView)]

    async def _inspect(self, name: str) -> Inspection | None:
        zone, short = _parts(name)
        kind = "worker" if short.startswith("w") else "gateway"
        inspections = await asyncio.to_thread(self._zone(zone).inspect)
        return inspections[f"{kind}-{short[1:]}"]


def _parts(name: str) -> tuple[str, str]:
    """Split `w0` or `b/w0` into zone and seat."""
    return (zone_of(name), name.partition("/")[2]) if "/" in name else ("a", name)
