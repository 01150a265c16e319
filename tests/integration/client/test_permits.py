"""Runs the Python clients and raw frames with permits against a cluster in this process."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest

from presence_actors import Connected, Refused, SessionLost, UsageError, connect
from presence_actors.client import blocking
from presence_actors.core.commands import Revoke
from presence_actors.core.ids import Namespace, UserId
from presence_actors.signing.tokens import mint, mint_permit
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.quick_zone import QuickZone

KEY = b"thirty-two bytes that guard none"
DEFAULT = Namespace("default")
ALICE = UserId("alice")


def login() -> str:
    return mint(ALICE, key=KEY, watch=["news"])


def permit(user: str = ALICE, **more: Any) -> str:
    return mint_permit(user, key=KEY, join=["team"], users=["bob"], **more)


async def first(events: AsyncIterator[Any], kind: type, **fields: object) -> Any:
    async with asyncio.timeout(20):
        async for event in events:
            if isinstance(event, kind) and all(getattr(event, f) == v for f, v in fields.items()):
                return event
    raise AssertionError(f"the stream ended without {kind.__name__}")


@pytest.mark.parametrize("encoding", ["json", "msgpack"])
def test_a_permit_opens_a_room_also_at_the_next_gateway_until_it_is_revoked(encoding: str) -> None:
    async def story() -> None:
        async with (
            QuickZone(replicas=1, token_key=KEY) as cluster,
            connect(cluster.urls, login(), encoding=encoding) as alice,
        ):
            for bad, reason in [(None, "not join team"), (login(), "aud"), (permit("eve"), "sub")]:
                with pytest.raises(UsageError, match=reason):
                    await alice.join("team", permit=bad)
            fetches = iter([permit()])
            team = await alice.join("team", permit=lambda: next(fetches))
            events = alice.events()
            await alice.drop()
            await first(events, Connected)
            await team.update(mood="back")
            await cluster.drivers[0].command(DEFAULT, Revoke(ALICE, room="room:team"))
            assert [one.action async for one in team if isinstance(one, Refused)] == [
                "join",
                "watch",
            ]
            assert (team.meta, team.who(), alice.connected) == (None, {}, True)
            await cluster.drivers[0].command(DEFAULT, Revoke(ALICE))
            with pytest.raises(SessionLost, match="revoked"):
                await first(events, Connected)

    asyncio.run(asyncio.wait_for(story(), 60))


@pytest.mark.slow
async def test_a_function_is_called_again_and_the_watch_waits_while_it_fails() -> None:
    permits: list[str] = []

    def fetch() -> str:
        if len(permits) == 2:
            raise ConnectionError("the app server is down")
        permits.append(permit(ttl_ms=3_000))
        return permits[-1]

    def program(url: str) -> None:
        with blocking.connect(url, login()) as alice:
            friends = alice.watch(["bob"], permit=fetch)
            status = friends.stream.get(timeout_s=20)
            assert (status.status, status.reason) == ("unknown", "forbidden")
            assert (friends.users, len(permits)) == (["bob"], 2)

    async with QuickZone(nodes=1, token_key=KEY) as cluster:
        await asyncio.to_thread(program, cluster.urls[0])


@pytest.mark.slow
async def test_a_growing_friend_list_keeps_one_permit_and_can_shrink() -> None:
    names = ["bob"]

    def fetch() -> str:
        return mint_permit(ALICE, key=KEY, users=names)

    def program(url: str) -> None:
        with blocking.connect(url, login()) as alice:
            friends = alice.watch(names, permit=fetch)
            for index in range(20):
                names.append(f"friend {index}")
                friends.add(names[-1:], permit=fetch)
            assert len(alice._client.machine.permit_offers) == 1
            other = alice.watch(["friend 0"])
            friends.remove([*names[1:], "stranger"])
            assert (list(friends.statuses), list(other.statuses)) == (["bob"], ["friend 0"])
            assert alice.inspect().users == 2

    async with QuickZone(nodes=1, token_key=KEY) as cluster:
        await asyncio.to_thread(program, cluster.urls[0])


async def test_a_permit_in_a_request_is_verified_and_kept_out_of_the_flight_recorder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("presence_actors.runtime.host._RECORDED_EVENTS", 2_000)
    async with (
        QuickZone(nodes=1, token_key=KEY) as cluster,
        aiohttp.ClientSession() as http,
        http.ws_connect(f"{cluster.urls[0]}/ws", protocols=[SUBPROTOCOL]) as socket,
    ):

        async def answer(**frame: object) -> dict[str, Any]:
            await socket.send_json({"id": 1, **frame})
            while "id" not in (reply := await socket.receive_json(timeout=20)):
                pass
            return reply

        good = permit()
        await socket.send_json({"type": "hello", "token": login()})
        refusal = await answer(type="sub", topics=["news", "team"])
        assert (refusal["target"], refusal["action"]) == ("room:team", "watch")
        assert "topic" not in refusal, "clients would take it for room data"
        for bad in (good[:-4], permit("eve")):
            assert (await answer(type="set", topic="team", permit=bad))["code"] == "forbidden"
        assert (await answer(type="sub", users=["bob"], permit=good))["type"] == "ok"
        assert (await answer(type="set", topic="team", permit=good))["type"] == "ok"
        assert good not in repr(cluster.drivers[0].host.record())


async def test_a_broadcast_over_http_needs_the_permission_to_say() -> None:
    async with (
        QuickZone(nodes=1, token_key=KEY) as cluster,
        aiohttp.ClientSession() as http,
    ):
        url = f"{cluster.urls[0].replace('ws', 'http')}/realtime/v1/api/broadcast"
        body = {"messages": [{"topic": "team", "event": "e", "private": True}]}
        may_say = mint_permit(ALICE, key=KEY, say=["team"])
        for shown, status in [("", 403), (permit(), 403), ("bad", 403), (may_say, 202)]:
            headers = {"apikey": login(), "Presence-Permit": shown}
            async with http.post(url, json=body, headers=headers) as response:
                assert response.status == status
