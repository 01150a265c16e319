"""Tests stock Phoenix clients on both sides of a partition between two zones."""

import asyncio
from functools import partial
from typing import NamedTuple

import pytest

from presence_actors.client.events import Event, Join, Leave, Status, Update
from presence_actors.core.ids import UserId
from presence_actors.core.vocabulary import UserStatus
from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.party import LOBBY, Native, Party
from tests.integration.node.stock_client import HandlerCall, StockClient
from tests.integration.ray.ray_stage import RayStage
from tests.integration.two_zones import TwoZones
from tests.stories.telling import until_true

pytestmark = [pytest.mark.node, pytest.mark.ray, pytest.mark.long]

DESK = "room:desk"
CUT_SECONDS = 30
#: The time for late events to arrive after a heal.
SETTLED_SECONDS = 3
ALL_USERS = {"ann": 1, "ben": 1, "olga": 1, "oskar": 1, "paul": 1, "pia": 1}


def events_of(client: StockClient, topic: str, mark: int) -> list[HandlerCall]:
    """Return the client's presence events for a room, from position `mark` on."""
    kinds = ("join", "leave", "sync")
    return [
        call
        for call in client.received[mark:]
        if call["event"] in kinds and call.get("topic") == topic
    ]


def changes(received: list[Event], topic: str) -> list[tuple[str, str]]:
    """Return a native client's events for a room, as (type, user) pairs."""
    return [
        (type(event).__name__, str(event.entry.key))
        for event in received
        if isinstance(event, Join | Update | Leave) and event.topic == topic
    ]


class Sides(NamedTuple):
    """The watchers: a native client in each zone, and stock clients of both versions."""

    ann: Native
    ben: Native
    stock: dict[str, StockClient]
    #: The number of events that each client had received before the partition.
    marks: dict[str, int]
    #: The lobby as each stock client listed it before the partition.
    lobbies: dict[str, object]

    def has_changed(self, watcher: str, key: str) -> bool:
        """Return whether a stock client has received a change of `key` in the desk room."""
        recent = events_of(self.stock[watcher], DESK, self.marks[watcher])
        return any(call["event"] == "leave" and call["key"] == key for call in recent)

    async def until_changed(self, watchers: tuple[str, ...], key: str) -> None:
        """Wait until these stock clients have received the change of `key`."""
        for watcher in watchers:
            condition = partial(self.has_changed, watcher, key)
            await self.stock[watcher].until(f"{key}'s change", condition)


async def _join_all(a: Party, b: Party) -> Sides:
    """Join all clients to both rooms, and wait until they see each other."""
    ann, ben = await a.native("ann", 0), await b.native("ben", 1)
    for native in (ann, ben):
        await native.client.join("desk")
        await native.client.watch(sorted(ALL_USERS))
    stock = {
        "olga": await a.stock("phoenix-1-7", "olga", a.socket(1)),
        "oskar": await a.stock("phoenix-1-8", "oskar", a.socket(0)),
        "paul": await b.stock("phoenix-1-7", "paul", b.socket(1)),
        "pia": await b.stock("phoenix-1-8", "pia", b.socket(0)),
    }
    for topic in (LOBBY, DESK):
        for client in stock.values():
            assert (await client.join(topic, meta={"n": 1}))["event"] == "ok"
        for client in stock.values():
            await client.until_listed(topic, **ALL_USERS)
        for native in (ann, ben):
            await native.until("all users", partial(_sees_all, native, topic))
    for native in (ann, ben):
        await native.until("all online", partial(_all_online, native))
    lobbies: dict[str, object] = {
        name: await client.listed(LOBBY) for name, client in stock.items()
    }
    marks = {name: len(client.received) for name, client in stock.items()}
    marks |= {"ann": len(ann.received), "ben": len(ben.received)}
    return Sides(ann, ben, stock, marks, lobbies)


async def _during_partition(sides: Sides) -> None:
    """Check for 30 s that each side sees its own changes, and the other side as unreachable."""
    await asyncio.sleep(CUT_SECONDS / 2)
    assert (await sides.stock["olga"].push(DESK, "track", {"n": 2}))["event"] == "ok"
    await sides.until_changed(("olga", "oskar"), "olga")
    desk = await sides.ben.client.observe("desk")
    await desk.update(n=2)
    await sides.until_changed(("paul", "pia"), "ben")
    await asyncio.sleep(CUT_SECONDS / 2)
    for native, far in ((sides.ann, "paul"), (sides.ben, "olga")):
        assert native.client.machine.statuses[UserId(far)].status is UserStatus.UNREACHABLE
    assert not any(sides.has_changed(name, "ben") for name in ("olga", "oskar"))
    assert not any(sides.has_changed(name, "olga") for name in ("paul", "pia"))


async def _assert_only_net_changes(sides: Sides) -> None:
    """Assert no changes in the lobby, two in the desk room, and no offline status."""
    for name, client in sides.stock.items():
        lobby = [call["event"] for call in events_of(client, LOBBY, sides.marks[name])]
        assert lobby in ([], ["sync"]), name
        assert await client.listed(LOBBY) == sides.lobbies[name]
        desk = events_of(client, DESK, sides.marks[name])
        calls = sorted((one["event"], one["key"]) for one in desk if one["event"] != "sync")
        # To a Phoenix client an update is a join and a leave of one key.
        assert calls == [(kind, key) for kind in ("join", "leave") for key in ("ben", "olga")]
        assert not client.of("close", "channel_close", "channel_error")
    for name, native in (("ann", sides.ann), ("ben", sides.ben)):
        recent = native.received[sides.marks[name] :]
        assert changes(recent, LOBBY) == []
        assert sorted(changes(recent, DESK)) == [("Update", "ben"), ("Update", "olga")]
        statuses = [event.status for event in recent if isinstance(event, Status)]
        assert UserStatus.OFFLINE not in statuses


def test_two_zones_partitioned_for_half_a_minute(zones: TwoZones) -> None:
    """Both sides keep working, no user appears offline, and the heal delivers each change once.

    zone a   ann (native), olga (1.7), oskar (1.8)   ---- x  30 s  x ---- equal within 1 s
    zone b   ben (native), paul (1.7), pia (1.8)     ---- x        x ----

    The lobby stays idle. In the desk room, olga and ben each change their meta on their own side.
    """

    async def scenario() -> None:
        name = "half-a-minute"
        others = {"b": (zones.b, zones.states / "b")}
        async with (
            Party(zones.a, name) as a,
            Party(zones.b, name) as b,
            RayStage(zones.a, TOKEN_KEY, name, others=others) as stage,
        ):
            sides = await _join_all(a, b)
            await stage.cut(["a/w0", "a/w1"], ["b/w0", "b/w1"])
            await _during_partition(sides)
            await stage.heal()
            await until_true(stage, "contact", stage.in_contact)
            await until_true(stage, "all are equal", stage.replicas_agree, within_ms=1_000)
            await sides.until_changed(("olga", "oskar"), "ben")
            await sides.until_changed(("paul", "pia"), "olga")
            await asyncio.sleep(SETTLED_SECONDS)
            await _assert_only_net_changes(sides)

    before = zones.incarnations("a"), zones.incarnations("b")
    asyncio.run(scenario())
    assert (zones.incarnations("a"), zones.incarnations("b")) == before


def _sees_all(native: Native, topic: str) -> bool:
    return set(map(str, native.client.machine.who(topic))) == set(ALL_USERS)


def _all_online(native: Native) -> bool:
    statuses = native.client.machine.statuses.values()
    return {status.status for status in statuses} == {UserStatus.ONLINE}
