"""Tests broadcasts of the unmodified npm `@supabase/realtime-js` across two gateways."""

from __future__ import annotations

import asyncio

import pytest

from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.party import SUPABASE, Party
from tests.integration.small_cluster import SmallCluster

pytestmark = [pytest.mark.node, pytest.mark.sockets, pytest.mark.usefixtures("node")]

NAMES = ("{4F1C}", "Smith, John", "café", "会议室", "🎉 party 🎉")


@pytest.mark.parametrize("package", SUPABASE)
def test_a_broadcast_is_delivered_in_a_channel_of_any_name(package: str) -> None:
    """Older clients garble names that are not ASCII in their binary frames."""

    async def scenario() -> None:
        async with SmallCluster(token_key=TOKEN_KEY) as cluster, Party(cluster, "names") as party:
            ann, ben = [
                await party.stock(package, user, f"{url}/realtime/v1")
                for user, url in zip(("ann", "ben"), party.urls, strict=True)
            ]
            for name in NAMES:
                for client in (ann, ben):
                    assert (await client.join(name))["event"] == "ok"
                order = ann.order("say", topic=name, name="shout", payload={"name": name})
                assert (await ann.answer(order))["event"] == "ok"
                received = {"event": "broadcast", "topic": name, "name": "shout"}
                received["payload"] = {"name": name}
                await ben.until("the broadcast", lambda received=received: received in ben.received)

    asyncio.run(scenario())
