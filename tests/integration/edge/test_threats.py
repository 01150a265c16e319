"""Threats of docs/security.md at a gateway's port, where no test of a feature covers them."""

import asyncio
import logging
import pickle
import zlib
from pathlib import Path

import aiohttp
import pytest

from presence_actors.client import connect
from presence_actors.core.events import ClientSent
from presence_actors.signing.tokens import mint
from presence_actors.wire import native_msgpack
from tests.integration.edge.raw_socket import FINAL, TEXT, RawSocket, frame, text, upgrade
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Gateway, Play, witness
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets

COMPRESSED = 0x40


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


async def test_s_zip_a_compressed_frame_is_never_inflated(play: Play) -> None:
    async with Gateway() as gateway, witness(gateway):
        raw = await RawSocket.connect(gateway)
        raw.send(upgrade(gateway, Sec_WebSocket_Extensions="permessage-deflate"))
        status, headers = await raw.response()
        assert (status, "sec-websocket-extensions" in headers) == (101, False)
        raw.send(text('{"type":"hello","token":"dev:raw"}'))
        await raw.frame()
        posted = len(gateway.machine.told(ClientSent))
        deflated = zlib.compress(b'{"type":"ping"}' + b" " * 1_000_000, wbits=-15)
        raw.send(frame(FINAL | COMPRESSED | TEXT, deflated))
        assert await raw.end() == 1002
        assert len(gateway.machine.told(ClientSent)) == posted


@pytest.mark.parametrize("path", ["/v1/heartbeat", "/realtime/v1/api/broadcast"])
def test_s_zip_a_compressed_body_is_limited_after_inflation(path: str) -> None:
    async def story() -> None:
        body = zlib.compress(b"{}" + b" " * 4_000_000)
        headers = {**bearer("dev:alice"), "Content-Encoding": "deflate"}
        async with (
            Gateway() as gateway,
            gateway.http.post(gateway.url + path, data=body, headers=headers) as response,
        ):
            assert response.status == 413

    asyncio.run(story())


class Marker:
    """Creates a file if it is unpickled."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __reduce__(self):
        return Path.touch, (self._path,)


def test_s_pickle_a_pickle_from_a_client_is_only_a_bad_frame(tmp_path: Path) -> None:
    marker = tmp_path / "unpickled"
    data = pickle.dumps(Marker(marker))

    async def story() -> None:
        async with Gateway() as gateway, witness(gateway):
            for protocol in ("presence.v1.json", native_msgpack.SUBPROTOCOL):
                client = await gateway.connect(protocols=(protocol,))
                await client.socket.send_bytes(data)
                assert "bad_frame" in repr((await client.socket.receive(STEP_SECONDS)).data)
            for path in ("/socket/websocket?token=", "/realtime/v1/websocket?apikey="):
                async with gateway.http.ws_connect(f"{gateway.url}{path}dev:a&vsn=2.0.0") as socket:
                    await socket.send_bytes(data)
            for path in ("/v1/heartbeat", "/realtime/v1/api/broadcast"):
                post = gateway.http.post(gateway.url + path, data=data, headers=bearer("dev:a"))
                async with post as response:
                    assert response.status == 400
            assert gateway.driver.counts["refused"] == 4

    asyncio.run(story())
    assert not marker.exists()
    pickle.loads(data)  # noqa: S301  # shows that the marker works
    assert marker.exists()


def test_s_admin_a_gateway_has_no_route_for_faults_or_debugging() -> None:
    async def story() -> None:
        async with Gateway() as gateway:
            assert gateway.server._runner is not None
            paths = [one.canonical for one in gateway.server._runner.app.router.resources()]
            assert "/v1/stats" in paths
            words = ("fault", "cut", "debug", "admin", "drain", "inspect")
            assert [path for path in paths if any(word in path for word in words)] == []

    asyncio.run(story())


@pytest.mark.slow
def test_s_topic_no_name_reaches_into_another_namespace() -> None:
    tricks = ["{}", "one/{}", "/one/{}", "../one/{}", "one/room:{}", "one/user:{}", "one%2F{}"]

    async def story() -> None:
        async with QuickZone(nodes=1, token_key=KEY) as cluster:
            alice, bob = (mint(name, key=KEY, namespace="one") for name in ("alice", "bob"))
            async with connect(cluster.urls, alice) as client:
                await client.join("lobby")
                assert await visible(cluster, bob) == ["alice", "alice"]
                for namespace in ("on", "one.", "One", "default"):
                    assert await visible(cluster, mint("bob", key=KEY, namespace=namespace)) == []

    async def visible(cluster: QuickZone, token: str) -> list[str]:
        async with connect(cluster.urls, token) as client:
            rooms = await asyncio.gather(*(client.observe(one.format("lobby")) for one in tricks))
            watch = await client.watch([one.format("alice") for one in tricks])
            online = [user for user, one in watch.statuses.items() if one.status == "online"]
            return [*(user for room in rooms for user in room.who()), *online]

    asyncio.run(story())


def test_s_pii_s_secrets_logs_and_statistics_name_no_user_and_no_token(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Even a machine that fails logs its latest events without names, metas or texts."""
    token = mint("canary-user", key=KEY)
    outputs: list[str] = []

    async def story() -> None:
        async with (
            QuickZone(nodes=1, token_key=KEY) as cluster,
            aiohttp.ClientSession(cluster.urls[0].replace("ws", "http", 1)) as http,
        ):
            async with connect(cluster.urls, token) as client:
                await client.join("canary-room", {"canary-key": 'it\'s a "canary-meta"'})
                await client.watch(["canary-friend"])
                await client.set_intent("dnd", text="canary-text")
                for path in (f"/v1/events?token={token}", "/v1/stats", "/readyz"):
                    async with http.get(path, headers=bearer(token)) as response:
                        outputs.append(await response.text())
            for host in (seat.process._host for seat in cluster.seats.values()):
                assert "canary-user" in repr(host.record())
                assert token not in repr(host.record())
                host._on_broken = lambda _error: None
                host._break(KeyError(("default", "canary-user")))

    with caplog.at_level(logging.DEBUG), pytest.MonkeyPatch.context() as patch:
        patch.setattr("presence_actors.runtime.host._RECORDED_EVENTS", 2_000)
        asyncio.run(story())
    assert caplog.text.count("MachineBroken") == 2
    for output in (*outputs, caplog.text):
        assert not [one for one in ("canary", token, KEY.decode()) if one in output]
