"""Stock clients behind a load balancer move to another zone."""

import asyncio

import pytest

from presence_actors.actors.drain import drain_zone, end_zone_drain
from presence_actors.signing.tokens import mint
from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.stock_client import Balancer, StockClient
from tests.integration.two_zones import TwoZones

pytestmark = [pytest.mark.node, pytest.mark.ray, pytest.mark.long]

ROOM = "room:moving"


def test_stock_clients_follow_the_balancer_to_another_zone_without_events(zones: TwoZones) -> None:
    """The old zone can be emptied only once the sessions have resumed in the new one, or ended."""

    async def scenario() -> None:
        async with (
            Balancer(zones.a.gateway_urls) as balancer,
            StockClient("phoenix-1-7", balancer.url, token=mint("mia", key=TOKEN_KEY)) as mia,
            StockClient("phoenix-1-8", balancer.url, token=mint("max", key=TOKEN_KEY)) as max_,
        ):
            for client in (mia, max_):
                await client.connect()
                await client.join(ROOM, meta={"n": 1})
            for client in (mia, max_):
                await client.until_listed(ROOM, mia=1, max=1)
            before = [(await one.listed(ROOM), one.of("join", "leave")) for one in (mia, max_)]

            balancer.gateways = Balancer(zones.b.gateway_urls).gateways
            await asyncio.to_thread(drain_zone, zones.a, "b", spread_ms=1_000, timeout_s=60)

            after = [(await one.listed(ROOM), one.of("join", "leave")) for one in (mia, max_)]
            assert after == before
            for client in (mia, max_):
                assert len(client.of("open")) == 2
                await client.leave(ROOM)

    try:
        asyncio.run(scenario())
    finally:
        end_zone_drain(zones.a)
