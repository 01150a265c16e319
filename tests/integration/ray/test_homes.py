"""Homes in real clusters with default settings, by each way that clients can take."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from presence_actors import connect
from presence_actors.actors.cluster import Cluster
from presence_actors.client import PresenceClient
from presence_actors.config import ClusterConfig
from presence_actors.signing.tokens import mint
from tests.integration.free_ports import first_of_free_ports
from tests.integration.haproxy import run_haproxy
from tests.integration.nginx import run_nginx
from tests.unit.actors.control.test_homes import power_law

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(900)]

KEY = b"a key that only these tests of homes use"
#: The manual gives levelling five minutes.
LEVEL_S = 300
#: More than two rounds.
QUIET_S = 35


class Crowd:
    """The clients of tenants. Their apps name no home: each tenant has a namespace."""

    def __init__(self, urls: Sequence[str], stack: AsyncExitStack) -> None:
        self.urls, self._stack = urls, stack
        self.clients: list[tuple[int, PresenceClient]] = []

    async def join(self, sizes: Sequence[int], first: int = 0) -> None:
        tenants = [tenant for tenant, size in enumerate(sizes, first) for _ in range(size)]
        random.Random(0).shuffle(tenants)
        for tenant in tenants:
            token = mint(f"user{len(self.clients)}", key=KEY, namespace=f"tenant-{tenant}")
            client = await self._stack.enter_async_context(connect(self.urls, token))
            self.clients.append((tenant, client))

    def gateways(self) -> list[str]:
        return [client.machine._handshake.gateway for _, client in self.clients]

    def spread(self) -> Counter[int]:
        """Return at how many gateways each tenant is."""
        pairs = zip((tenant for tenant, _ in self.clients), self.gateways(), strict=True)
        return Counter(tenant for tenant, _ in set(pairs))

    def excess(self, nodes: int) -> float:
        return max(Counter(self.gateways()).values()) * nodes / len(self.clients) - 1

    def cut(self) -> int:
        return sum(count > 1 for count in self.spread().values())

    async def comes_to_rest(self, is_done: Callable[[], bool]) -> None:
        async with asyncio.timeout(LEVEL_S + QUIET_S):
            before, quiet_s = self.gateways(), 0
            while quiet_s < QUIET_S or not is_done():
                await asyncio.sleep(1)
                quiet_s = quiet_s + 1 if before == self.gateways() else 0
                before = self.gateways()


@asynccontextmanager
async def crowd_at(way: str, nodes: int, folder: Path) -> AsyncIterator[tuple[Cluster, Crowd]]:
    front = first_of_free_ports(nodes + 2)
    public = "" if way == "urls" else f"ws://127.0.0.1:{front}"
    config = ClusterConfig(
        nodes=nodes,
        nodes_per_machine=nodes if way == "pool" else 0,
        port=front + 1,
        metrics_port=None,
        public_url=public,
        open=True,
    )
    own = [f"ws://127.0.0.1:{config.port + index}" for index in range(nodes)]
    cluster = Cluster.start(config, state_dir=folder / "state", token_key=KEY, tied=True)
    try:
        async with AsyncExitStack() as stack:
            if way == "nginx":
                await stack.enter_async_context(run_nginx(folder, own, port=front))
            if way == "haproxy":
                await stack.enter_async_context(run_haproxy(folder, own, port=front))
            yield cluster, Crowd([public] if public else own, stack)
    finally:
        cluster.stop()


@pytest.mark.parametrize("way", ["urls", "nginx", "haproxy", "pool"])
async def test_tenants_meet_and_one_with_half_of_all_users_spills_over(
    way, tmp_path, record_property
):
    async with crowd_at(way, 4, tmp_path) as (_, crowd):
        await crowd.join(power_law(300, homes=40))
        await crowd.comes_to_rest(lambda: crowd.cut() <= 1)
        assert crowd.excess(4) < 0.25
        record_property("met", (crowd.excess(4), crowd.cut()))

        await crowd.join([8], first=100)
        assert crowd.spread()[100] == 1, "new clients meet at once"

        await crowd.join([len(crowd.clients)], first=101)
        await crowd.comes_to_rest(lambda: crowd.excess(4) < 0.25)
        assert crowd.spread()[101] in (2, 3)
        assert crowd.cut() <= 2
        record_property("half", (crowd.excess(4), crowd.spread()[101], crowd.cut()))
    if way == "nginx":
        assert "tenant" not in (tmp_path / "access.log").read_text()


async def test_two_hundred_homes_are_level_and_a_ninth_node_moves_few(tmp_path, record_property):
    async with crowd_at("urls", 8, tmp_path) as (cluster, crowd):
        await crowd.join(power_law(1_200))
        await crowd.comes_to_rest(lambda: crowd.cut() <= 2)
        assert crowd.excess(8) < 0.25
        record_property("eight", (crowd.excess(8), crowd.cut()))

        before = crowd.gateways()
        await asyncio.to_thread(cluster.scale, nodes=9)
        await crowd.comes_to_rest(lambda: "a/g8" in crowd.gateways())
        moved = [
            tenant
            for (tenant, _), old, new in zip(crowd.clients, before, crowd.gateways(), strict=True)
            if old != new
        ]
        assert len(moved) <= len(before) / 5
        assert len(set(moved)) <= 200 / 5
        assert crowd.excess(9) < 0.25
        record_property("nine", (crowd.excess(9), len(moved) / len(before), len(set(moved))))
