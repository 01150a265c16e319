"""Tests key ranges from an application's side, with real gateways and sockets."""

import asyncio

import pytest

from presence_actors import Connected, Update, UsageError, connect
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets


@pytest.mark.slow
async def test_a_part_of_a_room_can_be_observed_and_then_another_one() -> None:
    """The room lists only the users in the range, and the range survives a reconnect."""

    async def scenario() -> None:
        async with (
            QuickZone() as cluster,
            connect(cluster.urls, "dev:alice") as alice,
            connect(cluster.urls, "dev:bob", encoding="msgpack") as bob,
            connect(cluster.urls, "dev:zoe") as zoe,
        ):
            rooms = [await client.join("hall") for client in (alice, bob)]
            room = await zoe.observe("hall", keys=("a", "b"))
            assert list(room.who()) == ["alice"]
            assert await zoe.observe("hall", keys=("b", None)) is room
            assert list(room.who()) == ["bob"]
            events = zoe.events()
            await zoe.drop()
            async for event in events:
                if isinstance(event, Connected):
                    break
            for joined in rooms:
                await joined.update(n=1)
            async for changed in room:
                if isinstance(changed, Update):
                    assert changed.user == "bob"
                    break
            assert list(room.who()) == ["bob"]
            # Joining the room keeps the range.
            assert await zoe.join("hall") is room
            assert list(room.who()) == ["bob", "zoe"]
            with pytest.raises(UsageError, match="end must be greater than start"):
                await zoe.observe("hall", keys=("b", "a"))

    async with asyncio.timeout(30):
        await scenario()
