"""New clients find their home through real proxies, and are served where that fails."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from presence_actors import connect
from presence_actors.actors.control.levelling_rounds import LevellingRounds
from presence_actors.actors.directory import Seat
from presence_actors.actors.one_process import OneProcessZone
from presence_actors.actors.settings import Secret, Settings
from presence_actors.client import PresenceClient, blocking
from presence_actors.config import ClusterConfig
from presence_actors.runtime.clock import SystemClock
from presence_actors.signing.tokens import mint
from tests.integration.edge.test_pool import wait_for
from tests.integration.free_ports import first_of_free_ports
from tests.integration.haproxy import run_haproxy
from tests.integration.nginx import run_nginx
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets, pytest.mark.long]

#: The key in `js/test/cluster.mjs`.
KEY = b"thirty-two bytes that guard none"


class Zone(OneProcessZone):
    """Three nodes behind a public URL. The test runs the supervisor's rounds."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.front, self.stack, self.tokens = first_of_free_ports(10), stack, 0
        self.url = f"ws://127.0.0.1:{self.front}"
        self.own = [f"ws://127.0.0.1:{self.front + index}" for index in (1, 2, 3)]
        config = ClusterConfig(
            open=True,
            nodes=3,
            shards=2,
            port=self.front + 1,
            metrics_port=None,
            public_url=self.url,
        )
        secret = Secret(b"the secret of a zone in one test")
        self.errors: list[BaseException] = []
        super().__init__(
            Settings(
                config=config, link_secret=secret, token_key=Secret(KEY), awaits_clients=False
            ),
            on_broken=self.errors.append,
        )
        self.rounds = LevellingRounds(config, self._ask_gateway)

    async def _ask_gateway(self, seat: Seat, method: str, *arguments: object) -> object:
        return getattr(self.gateways[seat.index], method)(*arguments)

    async def find_ways(self) -> None:
        for _ in range(2):
            now = SystemClock().now().instant
            await self.rounds.run(self._supervision.directory, now, moves_homeless=False)
            await self.rounds._ways._search

    async def join(self, count: int, url: str = "") -> list[PresenceClient]:
        def token(user: str) -> str:
            self.tokens += 1
            return mint(user, key=KEY)

        clients = [
            connect(url or self.url, partial(token, f"user{n}"), home="team") for n in range(count)
        ]
        return [await self.stack.enter_async_context(client) for client in clients]


@asynccontextmanager
async def behind(proxy: str, folder: Path) -> AsyncIterator[Zone]:
    async with AsyncExitStack() as stack:
        zone = await stack.enter_async_context(Zone(stack))
        if proxy == "haproxy":
            await stack.enter_async_context(run_haproxy(folder, zone.own, port=zone.front))
        elif proxy != "none":
            # As where every gateway's port is listed on every machine.
            unused = [f"ws://127.0.0.1:{zone.front + index}" for index in range(4, 10)]
            edits = {"hash $arg_route consistent": "least_conn"} if proxy == "no hash" else {}
            await stack.enter_async_context(
                run_nginx(folder, zone.own + unused, edits=edits, port=zone.front)
            )
        await zone.join(1, zone.own[1])
        await zone.find_ways()
        yield zone
    assert not zone.errors


def gateways_of(clients: list[PresenceClient]) -> set[str]:
    return {client.machine._handshake.gateway for client in clients}


@pytest.mark.parametrize("proxy", ["nginx", "haproxy"])
async def test_new_clients_meet_and_outlast_their_gateway(proxy: str, tmp_path: Path) -> None:
    async with behind(proxy, tmp_path) as zone:
        clients = await zone.join(12)
        assert (gateways_of(clients), zone.tokens) == ({"a/g1"}, 13)

        def blocking_client() -> int:
            with blocking.connect(zone.url, mint("blocking", key=KEY), home="team"):
                return zone.gateways[1].seat_state().connections

        assert await asyncio.to_thread(blocking_client) == 14
        sessions = [client.machine.session for client in clients]
        await zone.gateways[1].kill()
        clients += await zone.join(6)
        await wait_for(lambda: "a/g1" not in gateways_of(clients))
        assert [client.machine.session for client in clients[:12]] == sessions


@pytest.mark.node
async def test_clients_in_javascript_meet_too(tmp_path: Path) -> None:
    async with behind("nginx", tmp_path) as zone:
        script = ROOT / "js/test/home-crowd.mjs"
        node = await asyncio.create_subprocess_exec(
            "node", script, zone.url, stdout=asyncio.subprocess.PIPE
        )
        assert (await node.communicate())[0] == b"a/g1\n"
    log = (tmp_path / "access.log").read_text()
    assert "team" not in log


@pytest.mark.parametrize("proxy", ["no hash", "none"])
async def test_nobody_is_sent_on_without_a_way(proxy: str, tmp_path: Path, caplog) -> None:
    async with behind(proxy, tmp_path) as zone:
        assert "HomesUnreachable" in caplog.text
        for index, url in enumerate(zone.own):
            assert gateways_of(await zone.join(2, url)) == {f"a/g{index}"}
        assert sum(one._driver.counts["greeted"] for one in zone.gateways) == 7
