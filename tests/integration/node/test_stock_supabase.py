"""Tests broadcasts of the unmodified npm `@supabase/realtime-js` across two gateways."""

import asyncio

import pytest

from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.party import SUPABASE, Party
from tests.integration.node.stock_client import StockClient
from tests.integration.quick_zone import QuickZone

pytestmark = [pytest.mark.node, pytest.mark.sockets, pytest.mark.usefixtures("node")]

NAMES = ("{4F1C}", "Smith, John", "café", "会议室", "🎉 party 🎉")


@pytest.mark.parametrize("package", SUPABASE)
async def test_a_broadcast_is_delivered_in_a_channel_of_any_name(package: str) -> None:
    """Older clients garble names that are not ASCII in their binary frames."""
    async with QuickZone(token_key=TOKEN_KEY) as cluster, Party(cluster, "names") as party:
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


@pytest.mark.parametrize("package", SUPABASE)
def test_a_user_who_signs_out_leaves_and_the_next_gets_no_meta(package: str) -> None:
    """On `signOut()`, supabase-js sets the project's key as the token."""
    key = "sb_publishable_x"

    async def scenario() -> None:
        async with (
            QuickZone(token_key=TOKEN_KEY) as cluster,
            Party(cluster, "accounts") as party,
            StockClient(package, f"{party.urls[0]}/realtime/v1", token=key) as tab,
        ):
            olga = await party.stock(package, "olga", f"{party.urls[1]}/realtime/v1")
            await olga.join("lobby", meta={})
            await tab.answer(tab.order("renew", token=party.token("ann")))
            await tab.join("lobby", meta={"at": "the doctor"})
            await olga.until_listed("lobby", olga=1, ann=1)
            tab.order("renew", token=key)
            await olga.until_listed("lobby", olga=1)
            await tab.until_listed("lobby")
            tab.order("renew", token=party.token("ben"))
            await tab.until_listed("lobby", olga=1)
            await tab.push("lobby", "track", {"at": "work"})
            await olga.until_listed("lobby", olga=1, ben=1)
            assert [call["metas"][0]["at"] for call in olga.of("join", key="ben")] == ["work"]

    asyncio.run(scenario())
