"""What the client does while something else is half done, or when it fails half-way."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from presence_actors import Join, UsageError
from presence_actors.core.vocabulary import Unset
from tests.integration.client.test_client import client_of, run

pytestmark = pytest.mark.sockets

Cluster = Callable[[int], AbstractAsyncContextManager[list[Any]]]


def test_a_room_that_is_observed_while_it_is_left_is_watched_on(cluster: Cluster) -> None:
    """By another `Room`: the one that was left has ended."""

    async def scenario() -> None:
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

    run(scenario)


def test_a_watch_that_begins_while_another_one_ends_keeps_its_users(cluster: Cluster) -> None:
    """Also if it is the last that the other one watched."""

    async def scenario() -> None:
        async with cluster(1) as gateways, client_of(gateways) as alice:
            first = await alice.watch(["bob"])
            second, _ = await asyncio.gather(alice.watch(["bob"]), first.close())
            assert list(second.statuses) == ["bob"]

    run(scenario)


def test_a_watch_that_failed_takes_no_places(cluster: Cluster) -> None:
    """A part of its users had been granted."""

    async def scenario() -> None:
        async with cluster(1) as gateways, client_of(gateways) as alice:
            with pytest.raises(UsageError, match="too many"):
                await alice.watch(f"u{number}" for number in range(2_100))
            watch = await alice.watch(f"v{number}" for number in range(100))
            assert len(watch.statuses) == 100

    run(scenario)


def test_a_join_that_failed_leaves_nobody_in_the_room(cluster: Cluster) -> None:
    """There was no place left to watch it, so the application was told that it is not in it."""

    async def scenario() -> None:
        async with cluster(1) as gateways, client_of(gateways) as alice:
            await alice.watch(f"u{number}" for number in range(2_000))
            with pytest.raises(UsageError, match="too many"):
                await alice.join("lobby")
            # The next answer comes behind what was said before.
            await alice.set_status("away")
            assert len(gateways[0].heard_of(Unset)) == 1
            assert alice.machine.rooms == []

    run(scenario)


def test_a_client_that_was_closed_is_not_opened_again(cluster: Cluster) -> None:
    """It says so at once."""

    async def scenario() -> None:
        async with cluster(1) as gateways:
            client = client_of(gateways)
            async with client:
                pass
            with pytest.raises(UsageError, match="was closed"):
                await client.open()

    run(scenario)
