"""An app on the machine `outside`: its receiver of webhooks, and its users with their friends."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Sequence

from aiohttp import web

from presence_actors.backend.webhooks import Gone
from presence_actors.cli.act.gateways import mint_token
from presence_actors.client import Event, Interrupted, PresenceClient, Status, connect
from presence_actors.core.gateway.clients.lifecycle import LAPSED
from presence_actors.lab.experiments.real.network import Machine
from tests.integration.machines.zone import WEBHOOK_PORT, Zone


class App:
    def __init__(self, zone: Zone) -> None:
        self._zone = zone
        self.clients: dict[str, PresenceClient] = {}
        #: {(user, status, certain): when the first such webhook came}.
        self.webhooks: dict[tuple[str, str, bool], float] = {}
        #: The ids of the triggers that have fired.
        self.fired: set[str] = set()
        #: The users that a friend has seen as certainly offline.
        self.seen_offline: set[str] = set()
        self.seen_present: set[str] = set()
        #: The users that have lost a connection, and those whom a lapsed gateway has sent away.
        self.interrupted: set[str] = set()
        self.sent_away: set[str] = set()
        self._tasks: list[asyncio.Task] = []

    def url(self, machine: Machine) -> str:
        return f"ws://{machine.address}:{4000 + self._zone.servers.index(machine)}"

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[App]:
        runner = web.ServerRunner(web.Server(self._take, access_log=None), shutdown_timeout=1)
        await runner.setup()
        await web.TCPSite(runner, self._zone.outside.address, WEBHOOK_PORT).start()
        try:
            yield self
        finally:
            for task in self._tasks:
                task.cancel()
            await runner.cleanup()
            await asyncio.gather(*(one.close() for one in self.clients.values()))

    async def _take(self, request: web.BaseRequest) -> web.Response:
        body = await request.json()
        data = body["data"]
        if body["type"] == Gone.type:
            self.fired.add(data["id"])
            return web.Response()
        is_certain = data["certain"]
        self.webhooks.setdefault((data["user"], data["status"], is_certain), time.monotonic())
        return web.Response()

    def reported(self, status: str) -> set[str]:
        return {user for user, found, _ in self.webhooks if found == status}

    async def sign_in(self, user: str, machine: Machine) -> None:
        token = mint_token(user, self._zone.key, "default")
        self.clients[user] = await connect(self.url(machine), token, timeout_s=60).open()

    async def befriend(self, user: str, friends: Sequence[str]) -> None:
        await self.clients[user].watch(friends)
        self._tasks.append(asyncio.create_task(self._follow(user)))

    async def _follow(self, user: str) -> None:
        async for event in self.clients[user].events():
            self._note(user, event)

    def _note(self, user: str, event: Event) -> None:
        if isinstance(event, Status) and event.status == "offline" and event.certain:
            self.seen_offline.add(event.user)
        elif isinstance(event, Status) and event.status not in ("offline", "unknown"):
            self.seen_present.add(event.user)
        elif isinstance(event, Interrupted):
            self.interrupted.add(user)
            if LAPSED in event.reason:
                self.sent_away.add(user)

    def is_certain(self) -> bool:
        """Return whether all clients are connected, and have no mark on any status."""
        return all(
            client.connected and all(one.certain for one in client.machine.statuses.values())
            for client in self.clients.values()
        )


async def eventually(condition: Callable[[], object], *, within_s: float, what: str) -> None:
    deadline = time.monotonic() + within_s
    while not condition():
        assert time.monotonic() < deadline, f"not within {within_s} s: {what}"
        await asyncio.sleep(0.5)
