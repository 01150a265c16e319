"""Real clients at every gateway of a zone. They keep a record for the judge of the promise."""

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from urllib.parse import urlsplit

import aiohttp
from aiohttp import web

from presence_actors.cli.act.gateways import mint_token
from presence_actors.client import PresenceClient, connect
from presence_actors.config import ClusterConfig
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.real.network import Machine
from presence_actors.lab.sim.plan import ROOMS
from presence_actors.lab.sim.promise.judge import (
    ALL,
    FRESH_MS,
    NEVER,
    READY,
    SETTLED_MS,
    STATUS,
    Device,
    Hiding,
    Interface,
    Judge,
    Look,
    Record,
    Screen,
    Stay,
    look_of,
)
from presence_actors.lab.sim.promise.workload import (
    StockMembers,
    show_client,
    show_frame,
    with_absent,
)
from presence_actors.wire.native import decode_server
from tests.integration.machines.zone import WEBHOOK_PORT, Zone

#: The users at each gateway who stay connected, besides those who come and go, or hide.
STEADY = 10
_RUNS = itertools.count()
_LOST = (aiohttp.ClientError, OSError, Unavailable)


class Audience:
    """Users and watchers of all kinds. Use it in `zone.outside`. A fault will strike `sick`."""

    def __init__(self, zone: Zone, sick: list[Machine]) -> None:
        self._sick = [one.address for one in sick]
        self.is_served = zone.served_without(sick)
        self._zone, self._began, self._run = zone, time.monotonic(), next(_RUNS)
        self._random = random.Random(0)
        self.record = Record(zone.knobs.client_lease_ms, zone.knobs.grace_connection_ms)
        kinds = ["churner", "hidden", "hider", *(f"steady{n}" for n in range(STEADY))]
        self.users = [self.name(kind, one) for one in zone.servers for kind in kinds]
        hiding = [self.name(kind, one) for one in zone.servers for kind in ("hidden", "hider")]
        self.record.shards = with_absent(hiding, ClusterConfig().shards)
        self.users += [one for one in self.record.shards if one not in hiding]
        self.clients: dict[str, PresenceClient] = {}
        self._devices: dict[str, Device] = {}
        #: {the address of a machine that has lost power: when}.
        self._off: dict[str, int] = {}
        #: The watchers that have a connection, each with the address of its gateway.
        self._taps: dict[asyncio.Timeout, str] = {}
        self._rests = False
        self._loop = asyncio.get_running_loop()
        #: {gateway: the address of its machine}, until that loses power.
        self._homes = {f"a/g{index}": one.address for index, one in enumerate(zone.servers)}
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def now(self) -> int:
        return int(1_000 * (time.monotonic() - self._began))

    def name(self, kind: str, machine: Machine) -> str:
        return f"{kind}-{machine.name}-{self._run}"

    def url(self, machine: Machine, scheme: str = "http") -> str:
        return f"{scheme}://{machine.address}:{4000 + self._zone.servers.index(machine)}"

    @contextlib.asynccontextmanager
    async def present(self) -> AsyncIterator[None]:
        """Connect all users and watchers, and end the record afterwards."""
        async with contextlib.AsyncExitStack() as stack:
            self.http = await stack.enter_async_context(
                aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(connect=2))
            )
            await stack.enter_async_context(self._receiver())
            stack.push_async_callback(self._leave)
            for machine in self._zone.servers:
                await self._gather_at(machine)
            yield
            self.record.end = self.now

    async def _gather_at(self, machine: Machine) -> None:
        staying = [u for u in self.users if f"-{machine.name}-" in u and "churner" not in u]
        await asyncio.gather(*(self._sign_in(user, machine) for user in staying))
        await self.hide(self.name("hidden", machine))
        for watcher in (self._churn, self._native, self._poll):
            self.spawn(watcher(machine))
        self.spawn(self._keep_tapping(machine, Interface.STREAM))
        self.spawn(self._keep_tapping(machine, Interface.STOCK))

    def spawn(self, work: Coroutine[None, None, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    async def _leave(self) -> None:
        failed = [task for task in self._tasks if task.done() and task.exception()]
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*(client.close() for client in self.clients.values()))
        await asyncio.sleep(1)  # For the last webhooks.
        for task in failed:
            task.result()

    async def rest(self) -> None:
        """Let nobody come or go any more, until every watcher must have the final state."""
        self._rests = True
        await asyncio.sleep(FRESH_MS / 1_000 + 1)

    def power_off(self, machine: Machine) -> None:
        """Switch a machine off, from a thread. Its clients cannot know that; the record does."""
        self._loop.call_soon_threadsafe(self._note_off, machine.address)
        machine.power_off()

    def _note_off(self, off: str) -> None:
        self._off[off] = self.now
        self._homes = {gateway: at for gateway, at in self._homes.items() if at != off}
        for tap, address in self._taps.items():
            if address == off:
                tap.reschedule(0)

    def note_fault(self, began: int, ended: int) -> None:
        """Excuse the sick machines, the shards that only they had, and the moment of failover."""
        record = self.record
        record.faults.append((began, ended))
        needs = [*ROOMS, *self.users, *(screen.user for screen in record.screens)]
        out = [need for need in needs if not self.is_served(need)]
        for at in {
            stay.machine for one in (*record.devices, *record.screens) for stay in one.stays
        }:
            record.troubles[at, ALL] = [(began, began + 1_000)]
            for need in (ALL, READY) if at in self._sick else out:
                record.troubles[at, need] = [(began, ended)]

    def sees_marks(self) -> bool:
        """Return whether a native watcher is uncertain about anybody."""
        screens = [one for one in self.record.screens if one.interface is Interface.NATIVE]
        looks = {looks[-1][1] for screen in screens for looks in screen.looks.values()}
        return not looks <= {Look.ABSENT, Look.PRESENT}

    # Users.

    async def _open(self, user: str, machine: Machine) -> PresenceClient:
        servers = sorted(
            (one for one in self._zone.servers if one.is_on), key=lambda one: one is not machine
        )
        token = mint_token(user, self._zone.key, "default")
        urls = self._zone.balancer or [self.url(one, "ws") for one in servers]
        self.clients[user] = await connect(urls, token).open()
        return self.clients[user]

    async def _gateways(self, client: PresenceClient) -> AsyncIterator[str | None]:
        """Yield the address of the client's live gateway, after each event and every 50 ms."""
        events, resume, since = client.events(), None, 0
        while client in self.clients.values():
            view = client.inspect()
            if not client.connected:
                resume = None
            elif view.resume != resume:
                resume, since = view.resume, self.now
                gateway = client.machine._handshake.gateway
                address = urlsplit(view.url).hostname
                address = self._homes.get(gateway, gateway) if self._zone.balancer else address
                yield None
            yield address if client.connected and self._off.get(address, -1) < since else None
            with contextlib.suppress(TimeoutError, StopAsyncIteration):
                await asyncio.wait_for(anext(events), 0.05)

    async def _sign_in(self, user: str, machine: Machine) -> None:
        client = await self._open(user, machine)
        device = self._devices[user] = Device(user)
        self.record.devices.append(device)
        self.spawn(self._follow(client, device))
        room = self._random.choice(ROOMS)
        device.rooms[room] = self.now
        await client.join(room)

    async def _follow(self, client: PresenceClient, device: Device) -> None:
        """Record the stays of a device. Clients are never cut off, so only gateways end one."""
        async for address in self._gateways(client):
            stay = device.stays[-1] if device.stays and device.stays[-1].end == NEVER else None
            if stay is not None and address is None:
                stay.end, stay.has_died = self.now, True
            elif stay is None and address is not None:
                device.stays.append(Stay(address, self.now))

    async def _churn(self, machine: Machine) -> None:
        user = self.name("churner", machine)
        while not self._rests:
            # A client takes back a join that fails. The user then signs off at once, because the
            # record would otherwise have it in a room that it has left.
            with contextlib.suppress(*_LOST):
                await self._sign_in(user, machine)
                await asyncio.sleep(self._random.uniform(6, 9))
                if self._rests:
                    return
            if client := self.clients.pop(user, None):
                for stay in self._devices[user].stays:
                    if stay.end == NEVER:
                        stay.end, stay.has_left = self.now, True
                await client.close()
            await asyncio.sleep(self._random.uniform(1, 9))

    async def hide(self, user: str) -> None:
        self.record.hidings.append(Hiding(self._devices[user], self.now))
        await self.clients[user].set_intent("invisible")

    # Watchers.

    def _screen(self, interface: Interface, machine: Machine) -> Screen:
        user = self.name(interface, machine)
        self.record.screens.append(Screen(user, interface, user=user))
        return self.record.screens[-1]

    def _token(self, interface: Interface, machine: Machine) -> str:
        return mint_token(self.name(interface, machine), self._zone.key, "default")

    async def _native(self, machine: Machine) -> None:
        client = await self._open(self.name(Interface.NATIVE, machine), machine)
        screen = self._screen(Interface.NATIVE, machine)
        await asyncio.gather(client.watch(self.users), *map(client.observe, ROOMS))
        async for address in self._gateways(client):
            if address is None:
                screen.darken(self.now)
            else:
                screen.connect(self.now, address)
                show_client(screen, self.now, client.machine, self.users)

    async def _poll(self, machine: Machine) -> None:
        screen = self._screen(Interface.HTTP, machine)
        headers = {"Authorization": f"Bearer {self._token(Interface.HTTP, machine)}"}

        async def read(path: str) -> dict:
            async with self.http.get(f"{self.url(machine)}/v1/{path}", headers=headers) as response:
                response.raise_for_status()
                return await response.json()

        # A gateway that has only just started owes nothing yet.
        owes_from = 0
        for room in itertools.cycle(ROOMS):
            try:
                async with asyncio.timeout(2):
                    async with self.http.get(f"{self.url(machine)}/readyz") as response:
                        why = (await response.json())["reason"]
                    if self.now > owes_from and why not in ("draining", "stopped"):
                        self.record.probes.append((self.now, machine.address, why is None))
                        screen.connect(self.now, machine.address)
                    found = (await read(f"users?ids={','.join(self.users)}"))["users"]
                    looks = {one["user"]: look_of(one["status"], one.get("as_of")) for one in found}
                    screen.show(self.now, STATUS, looks)
                    page = await read(f"topics/{room}")
                listed = {entry["key"] for entry in page["entries"]}
                sure = [
                    one["key"] for one in page["entries"] if one["ref"] not in page["unreachable"]
                ]
                is_marked = page["quality"] != "complete"
                screen.show_room(self.now, room, self.users, listed, is_marked=is_marked, sure=sure)
            except _LOST:
                owes_from = self.now + FRESH_MS
                for stay in screen.stays:
                    stay.end = min(stay.end, self.now)
            await asyncio.sleep(0.3)

    async def _keep_tapping(self, machine: Machine, interface: Interface) -> None:
        """Watch with a client that starts afresh with each connection."""
        tap = self._stream if interface is Interface.STREAM else self._stock
        while True:
            screen = self._screen(interface, machine)
            with contextlib.suppress(*_LOST):
                async with asyncio.timeout(None) as timeout:
                    self._taps[timeout] = machine.address
                    await tap(screen, self.url(machine), self._token(interface, machine))
            del self._taps[timeout]
            screen.darken(self.now)
            screen.is_closed = True
            await asyncio.sleep(1)

    async def _stream(self, screen: Screen, url: str, token: str) -> None:
        state = PresenceState()
        state.add([*ROOMS], self.users)
        url = f"{url}/v1/events?topics={','.join(ROOMS)}&users={','.join(self.users)}"
        async with self.http.get(url, headers={"Authorization": f"Bearer {token}"}) as response:
            async for line in response.content:
                if line.startswith(b'data: {"type"'):
                    screen.connect(self.now, urlsplit(url).hostname)
                    show_frame(
                        screen, self.now, state, decode_server(line[6:].decode()), self.users
                    )

    async def _stock(self, screen: Screen, url: str, token: str) -> None:
        members = StockMembers(screen, self.users)
        async with self.http.ws_connect(
            f"{url}/socket/websocket?vsn=2.0.0&token={token}"
        ) as socket:
            for room in ROOMS:
                await socket.send_json([room, room, room, "phx_join", {"track": False}])
            beat_at = self.now
            while not socket.closed:
                if self.now >= beat_at:
                    beat_at += self._zone.knobs.heartbeat_ms
                    await socket.send_json([None, "0", "phoenix", "heartbeat", {}])
                with contextlib.suppress(TimeoutError):
                    frame = await socket.receive(timeout=1)
                    if frame.type is aiohttp.WSMsgType.TEXT:
                        screen.connect(self.now, urlsplit(url).hostname)
                        members.take(self.now, frame.data)

    @contextlib.asynccontextmanager
    async def _receiver(self) -> AsyncIterator[None]:
        screen = self._screen(Interface.WEBHOOK, self._zone.outside)
        screen.show(0, STATUS, dict.fromkeys(self.users, Look.ABSENT))
        numbers = dict.fromkeys(self.users, 0)

        async def take(request: web.BaseRequest) -> web.Response:
            data = (await request.json())["data"]
            if data["number"] > numbers.get(data["user"], NEVER):
                numbers[data["user"]] = data["number"]
                look = look_of(data["status"], data.get("as_of"))
                screen.show(self.now, STATUS, {data["user"]: look})
            return web.Response()

        runner = web.ServerRunner(web.Server(take, access_log=None), shutdown_timeout=1)
        await runner.setup()
        await web.TCPSite(runner, self._zone.outside.address, WEBHOOK_PORT).start()
        try:
            yield
        finally:
            await runner.cleanup()


Fault = Callable[[Audience], Awaitable[None]]


def judge(zone: Zone, fault: Fault, sick: list[Machine], *, settled_ms: int = SETTLED_MS) -> None:
    """Run a fault before an audience, wait until the zone is whole, and judge the record.

    The marks have `settled_ms` to go. If they go sooner, the judge demands all else sooner too.
    """

    async def run() -> tuple[Record, int]:
        audience = Audience(zone, sick)
        async with audience.present():
            await asyncio.sleep(FRESH_MS / 1_000 + 1)
            began = audience.now
            await fault(audience)
            await asyncio.to_thread(zone.wait_until_whole, within_s=60)
            whole = marked = audience.now
            while audience.now < min(marked + FRESH_MS, whole + settled_ms):
                marked = audience.now if audience.sees_marks() else marked
                await asyncio.sleep(0.1)
            taken_ms = min(audience.now - whole, settled_ms)
            await audience.rest()
        audience.note_fault(began, whole)
        return audience.record, taken_ms

    with zone.outside.entered():
        record, taken_ms = asyncio.run(run())
    found = Judge(record, settled_ms=taken_ms)
    breaches = "\n".join(map(str, found.breaches()))
    assert not breaches, f"faults at {record.faults} ms, settled in {taken_ms} ms:\n{breaches}"
    assert all(found.cases[one] for one in ("needless doubt, native", "unready, http"))
    # Only the simulator's audience has a watcher of groups.
    assert {case.split(", ")[1] for case in found.cases} == {*Interface} - {Interface.GROUP}
