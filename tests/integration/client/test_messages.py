"""Messages, typing and counts from an application's side, with real gateways and sockets."""

import asyncio
from typing import Any

import aiohttp
import pytest

from presence_actors import (
    Connected,
    Count,
    Message,
    Refused,
    Typing,
    UsageError,
    connect,
)
from presence_actors.client import blocking
from presence_actors.signing.tokens import mint, mint_permit
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.client.test_permits import KEY, first
from tests.integration.quick_zone import QuickZone

pytestmark = [pytest.mark.sockets, pytest.mark.usefixtures("play")]

LOBBY = "room:lobby"


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["json", "msgpack"])
async def test_our_client_and_the_supabase_client_hear_each_other_across_gateways(
    encoding: str,
) -> None:
    realtime = pytest.importorskip("realtime", reason="the lowest versions leave out stock clients")

    async with (
        QuickZone() as cluster,
        connect(cluster.urls[0], "dev:alice", encoding=encoding) as alice,
        connect(cluster.urls[1], "dev:bob") as bobs_phone,
        aiohttp.ClientSession() as http,
    ):
        room = await alice.join("lobby")
        await room.listen()
        bob = realtime.AsyncRealtimeClient(f"{cluster.urls[1]}/realtime/v1", "dev:bob")
        inbox: asyncio.Queue[Any] = asyncio.Queue()
        channel = bob.channel("lobby").on_broadcast("cursor", inbox.put_nowait)
        await channel.subscribe(lambda state, _: inbox.put_nowait(state))
        assert await inbox.get() == "SUBSCRIBED"

        await room.send("cursor", {"x": "🙂"})
        assert (await inbox.get())["payload"] == {"x": "🙂"}
        await channel.send_broadcast("cursor", {"x": 2})
        assert await first(room, Message) == Message(LOBBY, "cursor", {"x": 2}, "bob")

        await bobs_phone.set_intent("invisible")
        await channel.send_broadcast("cursor", {"x": 3})
        assert await first(room, Message) == Message(LOBBY, "cursor", {"x": 3}, None)

        url = f"http{cluster.urls[1][2:]}/realtime/v1/api/broadcast"
        body = {"messages": [{"topic": "lobby", "event": "deployed", "payload": [1]}]}
        async with http.post(url, json=body, headers={"apikey": "dev:carol"}):
            assert await first(room, Message) == Message(LOBBY, "deployed", [1], None)
        await bob.close()


@pytest.mark.slow
async def test_a_throttle_ends_with_the_latest_message_and_listening_survives_a_reconnect() -> None:
    async with (
        QuickZone() as cluster,
        connect(cluster.urls[0], "dev:alice") as alice,
        connect(cluster.urls[1], "dev:bob") as bob,
    ):
        hers, his = await alice.observe("lobby"), await bob.join("lobby")
        await hers.listen()
        events = alice.events()
        await alice.drop()
        await first(events, Connected)
        await alice.watch(["bob"])  # By then the gateway has loaded her intent.
        await hers.send("own", echo=True)
        assert await first(hers, Message) == Message(LOBBY, "own", None, "alice")
        for x in range(1_000):
            await his.send("cursor", x, throttle_ms=50)
        await first(hers, Message, payload=999)
        for payload, cause in [({1j}, "payload"), (2**60, "2\\^53"), ("x" * 70_000, "bytes")]:
            with pytest.raises(UsageError, match=cause):
                await his.send("cursor", payload)
        with pytest.raises(UsageError, match="throttle_ms"):
            await his.send("cursor", throttle_ms=-1)
        await his.leave()
        with pytest.raises(UsageError, match="no longer watched"):
            await his.keystroke()


async def test_talking_needs_the_permission_say_which_a_permit_can_give() -> None:
    token = mint("alice", key=KEY, join=["lobby"])
    permit = mint_permit("alice", key=KEY, say=["lobby"])

    async with (
        QuickZone(nodes=1, token_key=KEY) as cluster,
        connect(cluster.urls, token) as alice,
        aiohttp.ClientSession() as http,
        http.ws_connect(f"{cluster.urls[0]}/ws", protocols=[SUBPROTOCOL]) as raw,
    ):
        room = await alice.join("lobby")
        await room.listen()
        with pytest.raises(UsageError, match="may not broadcast in lobby"):
            await room.send("wave")
        await room.keystroke()
        assert (await first(room, Refused)).action == "say"
        await raw.send_json({"type": "hello", "token": token})
        assert (await raw.receive_json())["caps"] == ["messages", "own", "groups"]
        await raw.send_json({"type": "say", "topic": "lobby", "event": "a", "permit": permit})
        assert (await first(room, Message)).event == "a"


@pytest.mark.slow
async def test_a_room_can_be_counted_and_joined_without_its_members() -> None:
    async with (
        QuickZone() as cluster,
        connect(cluster.urls[0], "dev:alice") as alice,
        connect(cluster.urls[1], "dev:bob") as bob,
    ):
        room = await alice.observe("lobby", counts=True)
        assert room.count == Count(LOBBY, 0, 0)
        assert await alice.join("lobby") is room
        await bob.join("lobby")
        assert await first(room, Count, users=2) == room.count
        assert room.who() == {}
        await alice.observe("lobby")
        assert (list(room.who()), room.count) == (["alice", "bob"], Count(LOBBY, 2, 2))
        assert await alice.observe("lobby", counts=True) is room
        with pytest.raises(UsageError, match="one call for each"):
            await alice.observe("lobby", counts=True, keys=("a", "b"))


async def test_a_count_and_the_members_of_one_room_do_not_disturb_each_other() -> None:
    async with (
        QuickZone() as cluster,
        connect(cluster.urls[0], "dev:alice") as alice,
        connect(cluster.urls[0], "dev:bob") as bob,
        connect(cluster.urls[0], "dev:zoe") as zoe,
    ):
        await bob.join("lobby")
        counted = await alice.join("lobby", counts=True)
        assert counted.who() == {}
        await counted.listen()
        page = await alice.observe("lobby", keys=("b", "c"))
        hers = await zoe.join("lobby", counts=True)
        assert await first(counted, Count, users=3) == counted.count
        assert (list(page.who()), page.count.users, page.view.quality) == (["bob"], 1, "complete")
        assert await alice.observe("lobby") is page
        await hers.leave()
        assert (await first(counted, Count)).users == 2
        await page.unlisten()
        await page.close()
        await (await zoe.join("lobby", counts=True)).keystroke()
        assert (await first(counted, Typing)).users == ["zoe"]
        while counted.count.users != 3:
            await first(counted, Count)
        assert (counted.who(), counted.meta) == ({}, {})
        await counted.close()
        assert (alice.inspect().rooms, alice.inspect().topics) == ([], 0)


async def test_a_count_and_the_members_can_be_asked_for_at_once() -> None:
    async with QuickZone() as cluster, connect(cluster.urls[0], "dev:alice") as alice:
        await (await alice.join("lobby", counts=True)).update(n=1)
        calls = [alice.observe("hall", counts=kind) for kind in (True, False, True, False)]
        counted, members, *again = await asyncio.gather(*calls)
        assert again == [counted, members]
        assert await alice.join("hall") is members
        assert (await first(counted, Count)).users == 1
        await counted.close()
        assert (list(members.who()), members.meta) == (["alice"], {})


@pytest.mark.slow
async def test_the_blocking_client_has_messages_typing_and_counts() -> None:
    def program(urls: list[str]) -> None:
        with (
            blocking.connect(urls[0], "dev:alice") as alice,
            blocking.connect(urls[1], "dev:bob") as bob,
        ):
            hers, his = alice.observe("lobby", counts=True), bob.observe("lobby")
            joined = bob.join("hall", counts=True)
            assert (joined.who(), joined.meta) == ({}, {})
            joined.close()
            assert joined.meta is None
            hers.listen()
            his.keystroke()
            assert hers.stream.get(20) == Typing(LOBBY, ["bob"])
            assert (hers.typists, hers.count.users) == (["bob"], 0)
            his.send("line", "hello")
            his.stop_typing()
            assert hers.stream.get(20) == Message(LOBBY, "line", "hello", "bob")
            assert hers.stream.get(20) == Typing(LOBBY, [])
            hers.unlisten()

    async with QuickZone() as cluster:
        await asyncio.to_thread(program, cluster.urls)
