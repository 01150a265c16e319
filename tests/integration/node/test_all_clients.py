"""Puts every kind of stock client and our own in one room, with and without cluster faults.

All assertions use what each client's own API reports.
"""

import asyncio

import pytest

from presence_actors.actors.cluster import Cluster
from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.crowd import ALL_USERS, BEHIND, Crowd
from tests.integration.node.party import LOBBY, Party
from tests.integration.ray.ray_stage import RayStage
from tests.integration.serving import serving
from tests.stories.stage import REAL_KNOBS

pytestmark = [
    pytest.mark.node,
    # `realtime` warns when it loses its connection. As an error, that would end its task.
    pytest.mark.filterwarnings("ignore:ConnectionClosed.(code|reason) is deprecated"),
]

#: After this time, a lost gateway or a lost client can cause no more events.
ALL_OVER_SECONDS = (
    REAL_KNOBS.grace_gateway_ms + REAL_KNOBS.gateway_lease_ms + REAL_KNOBS.grace_connection_ms
) / 1_000 + 1
#: The time for all events of an earlier change to arrive: a client reports an update in two parts.
SETTLED_SECONDS = 1
SPEAKERS = ("ruth", "rosa", "rita", "piet")


async def _broadcast(crowd: Crowd, party: Party) -> None:
    """Broadcast text to all Supabase clients, bytes to those of version 2, and over HTTP."""
    await crowd.say("rita", name="text", payload={"n": 1})
    await crowd.until_broadcast("text", "ruth", "rosa", "piet")
    await crowd.say("ruth", name="old", payload={"n": 2})
    await crowd.until_broadcast("old", "rosa", "rita", "piet")
    assert crowd.piet.channel is not None
    await crowd.piet.channel.send_broadcast("python", {"n": 3})
    await crowd.until_broadcast("python", "ruth", "rosa", "rita")
    await crowd.say("rosa", name="bytes", bytes="00ff")
    await crowd.until_broadcast("bytes", "rita")
    await crowd.say("rita", order="post", name="posted", payload={"n": 4})
    await crowd.until_broadcast("posted", *SPEAKERS)
    await crowd.piet.channel.http_send("one", {"n": 5})
    await crowd.until_broadcast("one", *SPEAKERS)
    assert crowd.broadcasts_to("rita", "bytes") == ["00ff"]
    for name in SPEAKERS:
        assert crowd.broadcasts_to(name, "one") == [{"n": 5}]
    assert crowd.broadcasts_to("rita", "text") == crowd.broadcasts_to("ruth", "bytes") == []
    assert crowd.broadcasts_to("piet", "bytes") == []
    # A new token is accepted, and the client stays in its channel.
    client = crowd.stock["rosa"]
    token = party.token("rosa")
    assert (await client.answer(client.order("renew", token=token)))["event"] == "ok"
    await crowd.say("rosa", name="renewed", payload={})
    await crowd.until_broadcast("renewed", "ruth", "rita", "piet")


async def _change_metas(crowd: Crowd) -> None:
    """Change the meta of each kind of client, and wait until every client receives it."""
    for number, name in enumerate(crowd.stock, start=10):
        assert (await crowd.stock[name].push(LOBBY, "track", {"n": number}))["event"] == "ok"
        await crowd.until_updated(name, number)
    await crowd.piet.track({"n": 30})
    await crowd.until_updated("piet", 30)
    room = await crowd.natives["nick"].client.observe("lobby")
    await room.update(n=31)
    await crowd.until_updated("nick", 31)


def test_clients_of_every_kind_meet_in_one_room(node: None, tmp_path) -> None:
    """They see each other join, change and leave, and the Supabase clients exchange broadcasts."""

    async def scenario() -> None:
        async with Party(served, "all-users") as party:
            crowd = await Crowd(party).join_all()
            await _change_metas(crowd)
            await _broadcast(crowd, party)
            left = ["olaf", "otto", "ruth", "rita"]
            for name in left:
                assert (await crowd.stock[name].leave(LOBBY))["event"] == "ok"
            assert crowd.piet.channel is not None
            await crowd.piet.channel.unsubscribe()
            stay = [name for name in ALL_USERS if name not in (*left, "piet")]
            await crowd.until_there(*stay)

    (key := tmp_path / "key").touch(0o600)
    key.write_bytes(TOKEN_KEY)
    with serving("--nodes=2", "--open", "--jwt-key-file", key) as served:
        asyncio.run(scenario())


async def _partition(crowd: Crowd, stage: RayStage) -> None:
    """Partition the workers. Both sides accept changes, and the heal delivers only those."""
    await asyncio.sleep(SETTLED_SECONDS)
    crowd.mark()
    await stage.cut(["w0"], ["w1"])
    await asyncio.sleep(REAL_KNOBS.unreachable_after_ms / 1_000 + 1)
    assert (await crowd.stock["rosa"].push(LOBBY, "track", {"n": 40}))["event"] == "ok"
    assert (await crowd.stock["oona"].push(LOBBY, "track", {"n": 41}))["event"] == "ok"
    await asyncio.sleep(1)
    await stage.heal()
    await crowd.until_updated("rosa", 40)
    await crowd.until_updated("oona", 41)
    _only_changed(crowd, {"rosa", "oona"})


async def _node_dies(crowd: Crowd, cluster: Cluster) -> None:
    """Kill a node. Its clients reconnect to the other one while a user keeps changing."""
    await asyncio.to_thread(cluster.wait_ready)
    await asyncio.sleep(SETTLED_SECONDS)
    crowd.mark()
    room = await crowd.natives["nick"].client.observe("lobby")

    async def changes() -> None:
        for number in range(50, 100):
            await room.update(n=number)
            await asyncio.sleep(0.1)

    changing = asyncio.create_task(changes())
    await asyncio.sleep(0.5)
    await asyncio.to_thread(cluster.kill_gateway, 0, hard=True)
    for name in BEHIND:
        await crowd.has_rejoined(name)
    await changing
    await crowd.until_updated("nick", 99)
    await asyncio.sleep(ALL_OVER_SECONDS)
    _only_changed(crowd, {"nick"})


def _only_changed(crowd: Crowd, keys: set[str]) -> None:
    """Assert that clients saw changes only for `keys`, and never saw one of them as gone."""
    for name in ALL_USERS:
        assert crowd.changed(name) <= keys, (name, crowd.changed(name))
        if name in crowd.natives:
            kinds = {type(e).__name__ for e in crowd.natives[name].received[crowd.marks[name] :]}
            assert not kinds & {"Join", "Leave"}, (name, kinds)
        else:
            assert all(crowd.never_missed(name, key) for key in keys), name


@pytest.mark.ray
@pytest.mark.long
async def test_clients_of_every_kind_survive_a_partition_and_a_killed_node(
    cluster: Cluster,
) -> None:
    """Handlers are called for the users' changes, and never for a cluster fault.

    Guarantee G2. Guarantee G3.

    ```
    w0 --- w1   --- x 4 s x ---   node 0 killed, ten changes a second
    ```
    """
    async with (
        Party(cluster, "trouble") as party,
        RayStage(cluster, TOKEN_KEY, "trouble") as stage,
    ):
        crowd = await Crowd(party).join_all()
        await _partition(crowd, stage)
        await _node_dies(crowd, cluster)
        await crowd.until_there(*ALL_USERS)
