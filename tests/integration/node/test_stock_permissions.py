"""Runs stock clients with permits, blocks and revocations against a cluster in this process."""

import pytest

from presence_actors import connect
from presence_actors.core.commands import Hide, Revoke
from presence_actors.core.ids import Namespace, UserId
from presence_actors.signing.tokens import mint, mint_permit
from tests.integration.node.stock_client import StockClient
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.node

KEY = b"thirty-two bytes that guard none"
DEFAULT = Namespace("default")
TEAM = "room:team"


def login(user: str) -> str:
    return mint(user, key=KEY, watch=["news"])


async def test_stock_clients_in_one_private_room_each_see_what_they_may(node: None) -> None:
    async with QuickZone(nodes=1, token_key=KEY) as cluster:
        (url,), (driver,) = cluster.urls, cluster.drivers
        async with (
            connect(url, mint("alice", key=KEY)) as alice,
            StockClient("phoenix-1-8", f"{url}/socket", token=login("bob")) as bob,
            StockClient("realtime-2-121", f"{url}/realtime/v1", token=login("eve")) as eve,
        ):
            team = await alice.join("team")
            await bob.connect()
            await eve.connect()
            refused = await eve.join("room:other", permit="")
            assert "eve may not join or watch other" in refused["reason"]
            watching = await bob.join(TEAM, permit=mint_permit("bob", key=KEY, watch=["team"]))
            assert watching["response"] == {"track": False}
            permit = mint_permit("eve", key=KEY, join=["team"])
            assert (await eve.join(TEAM, meta={}, permit=permit))["event"] == "ok"
            renewed = await eve.answer(eve.order("permit", topic=TEAM, permit=permit))
            assert renewed["event"] == "ok"
            await eve.until_listed(TEAM, alice=1, eve=1)

            await driver.command(DEFAULT, Hide(UserId("alice"), [UserId("eve")]))
            await eve.until_listed(TEAM, eve=1)
            await bob.until_listed(TEAM, alice=1, eve=1)
            await team.update(mood="unseen")
            await bob.until("the update", lambda: "unseen" in str(bob.received))

            await driver.command(DEFAULT, Revoke(UserId("eve"), room=TEAM))
            await eve.until("the channel closes", lambda: "CLOSED" in str(eve.of("status")))
            assert "unseen" not in str(eve.received)
            await bob.until_listed(TEAM, alice=1)
            await driver.command(DEFAULT, Revoke(UserId("bob")))
            await bob.until("the channel closes", lambda: bob.of("channel_close"))
