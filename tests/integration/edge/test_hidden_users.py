"""On the wire, invisible and blocked users cannot be told from a user who has said goodbye."""

import asyncio
import json
import re
from collections import Counter

import aiohttp
import pytest

from presence_actors import connect
from tests.integration.edge.readers import connect as connect_raw
from tests.integration.quick_zone import QuickZone
from tests.long_runs import variants

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

#: Users are named by their kind and a number, and each is alone with `sam` in a room of that name.
KINDS = ("gone", "hide", "bloc")
USERS = 20
EVE, SHOP = {"Authorization": "Bearer dev:eve"}, {"Authorization": "Bearer dev-server:shop"}


def names(kind: str) -> list[str]:
    return [f"{kind}{number:02}" for number in range(USERS)]


def shape(text: str) -> tuple[str, int]:
    """Return an answer without names, times and opaque ids, and its size."""
    text, size = re.sub(rf"({'|'.join(KINDS)})\d\d", "USER", text), len(text.encode())
    return re.sub(r'"(cursor|ref)":"[^"]*"', r"\1", re.sub(r"\b\d{13}\b", "TIME", text)), size


async def over_http(http: aiohttp.ClientSession, url: str, kind: str, rounds: int) -> list[str]:
    answers = []
    for user in names(kind) * (rounds // 2):
        for path in (f"/v1/users?ids={user}", f"/v1/topics/{user}"):
            async with http.get(url + path, headers=EVE) as response:
                answers.append(
                    f"{response.status} {sorted(response.headers)} {await response.text()}"
                )
    return answers


async def over_sockets(http: aiohttp.ClientSession, url: str, kind: str, rounds: int) -> list[str]:
    async def one_round() -> list[str]:
        socket, frames = await connect_raw(http, url, "eve"), []
        await socket.send_json({"type": "sub", "topics": names(kind), "users": names(kind)})
        while len(frames) < 2 * USERS:
            text = await socket.receive_str()
            frames += [text] if json.loads(text)["type"] != "welcome" else []
        await socket.close()
        return frames

    results = await asyncio.gather(*(one_round() for _ in range(rounds // 2)))
    return [frame for frames in results for frame in frames]


async def over_events(http: aiohttp.ClientSession, url: str, kind: str, rounds: int) -> list[str]:
    async def one_round() -> list[str]:
        listed, events = ",".join(names(kind)), []
        async with http.get(
            f"{url}/v1/events?topics={listed}&users={listed}", headers=EVE
        ) as stream:
            while len(events) < 2 * USERS:
                text = (await stream.content.readuntil(b"\n\n")).decode()
                events += [text] if re.search(r"^event: (snap|status)$", text, re.MULTILINE) else []
        return events

    results = await asyncio.gather(*(one_round() for _ in range(rounds // 2)))
    return [event for events in results for event in events]


async def disappears(
    http: aiohttp.ClientSession, url: str, user: str, until: asyncio.Event
) -> None:
    async with connect(url, f"dev:{user}") as client:
        await client.join(user)
        if user.startswith("hide"):
            await client.set_intent("invisible")
        elif user.startswith("bloc"):
            path = f"http{url[2:]}/v1/users/{user}/hidden-from/eve"
            async with http.put(path, headers=SHOP) as response:
                assert response.status == 200
        else:
            return
        await client.join(user, {"still": "here"})
        await until.wait()


async def all_offline(http: aiohttp.ClientSession, url: str, users: list[str]) -> None:
    while True:
        async with http.get(f"{url}/v1/users?ids={','.join(users)}", headers=EVE) as response:
            if all("last_seen" in one for one in (await response.json())["users"]):
                break
        await asyncio.sleep(0.05)
    for user in users:
        while True:
            async with http.get(f"{url}/v1/topics/{user}", headers=EVE) as response:
                if [one["key"] for one in (await response.json())["entries"]] == ["sam"]:
                    break


@pytest.mark.parametrize("rounds", variants(4, 50))
def test_s_invis_the_answers_of_each_kind_are_equal_in_fields_and_size(rounds: int) -> None:
    async def story() -> None:
        everyone, until = [user for kind in KINDS for user in names(kind)], asyncio.Event()
        async with (
            asyncio.timeout(120),
            QuickZone() as cluster,
            aiohttp.ClientSession() as http,
            connect(cluster.urls[0], "dev:sam") as sam,
            asyncio.TaskGroup() as group,
        ):
            url = f"http{cluster.urls[1][2:]}"
            await asyncio.gather(*map(sam.join, everyone))
            for user in everyone:
                group.create_task(disappears(http, cluster.urls[0], user, until))
            await all_offline(http, url, everyone)
            for ask in (over_http, over_sockets, over_events):
                gone, *others = [
                    Counter(map(shape, await ask(http, url, kind, rounds))) for kind in KINDS
                ]
                assert gone.total() == USERS * rounds
                assert others == [gone, gone], ask.__name__
            until.set()

    asyncio.run(story())
