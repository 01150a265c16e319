"""Tests client operations that overlap, or that fail halfway."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from presence_actors import Join, UsageError
from presence_actors.core.vocabulary import Unset
from tests.integration.client.test_client import client_of

pytestmark = [pytest.mark.sockets, pytest.mark.usefixtures("play")]

Cluster = Callable[[int], AbstractAsyncContextManager[list[Any]]]


async def test_observing_a_room_while_leaving_it_keeps_the_subscription(cluster: Cluster) -> None:
    """The events go to a new `Room`, because the one that was left has ended."""
    async with (
        cluster(1) as gateways,
        client_of(gateways) as alice,
        client_of(gateways, "bob") as bob,
    ):
        left = await alice.join("lobby")
        _, again = await asyncio.gather(left.leave(), alice.observe("lobby"))
        await bob.join("lobby")
        while not isinstance(event := await anext(again.stream), Join):
            pass
        assert event.entry.key == "bob"


async def test_a_watch_that_begins_while_another_one_ends_keeps_its_users(cluster: Cluster) -> None:
    """This holds even if the closing watch was the only one with that user."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        first = await alice.watch(["bob"])
        second, _ = await asyncio.gather(alice.watch(["bob"]), first.close())
        assert list(second.statuses) == ["bob"]


@pytest.mark.slow
async def test_a_failed_watch_releases_its_subscriptions(cluster: Cluster) -> None:
    """The gateway had already accepted some of its users."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        with pytest.raises(UsageError, match="too many"):
            await alice.watch(f"u{number}" for number in range(2_100))
        watch = await alice.watch(f"v{number}" for number in range(100))
        assert len(watch.statuses) == 100


@pytest.mark.slow
async def test_a_failed_join_leaves_no_entry_in_the_room(cluster: Cluster) -> None:
    """The join fails at the subscription limit, so the entry is removed again."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        await alice.watch(f"u{number}" for number in range(2_000))
        with pytest.raises(UsageError, match="too many"):
            await alice.join("lobby")
        # Requests are handled in order, so this response follows the `Unset`.
        await alice.set_status("away")
        assert len(gateways[0].received_of(Unset)) == 1
        assert alice.machine.rooms == []


async def test_a_client_that_was_closed_is_not_opened_again(cluster: Cluster) -> None:
    """`open` raises immediately."""
    async with cluster(1) as gateways:
        client = client_of(gateways)
        async with client:
            pass
        with pytest.raises(UsageError, match="was closed"):
            await client.open()
