"""Tests a misbehaving Phoenix client on a gateway that also serves other clients."""

import itertools
import json
from typing import Any

import aiohttp
import pytest

from presence_actors.core.limits import BAD_FRAMES_MAX
from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.party import LOBBY, PACKAGES, Party
from tests.integration.quick_zone import QuickZone

pytestmark = [pytest.mark.node, pytest.mark.sockets, pytest.mark.usefixtures("node")]

OWN = "room:own"
CHANNELS_MAX = 100

Frame = list[Any]


class Mallory:
    """A raw socket with version 2 framing that records every received frame."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._refs = itertools.count(100)
        self.received: list[Frame] = []

    async def send(self, text: str) -> None:
        """Send the text unchanged."""
        await self._socket.send_str(text)

    async def request(self, join_ref: str | None, topic: str, event: str) -> Frame:
        """Send a frame, and return the join ref, status and response of its reply."""
        ref = str(next(self._refs))
        if event == "phx_join":
            join_ref = ref
        await self.send(json.dumps([join_ref, ref, topic, event, {}]))
        while True:
            frame: Frame = json.loads(await self._socket.receive_str(timeout=10))
            self.received.append(frame)
            if frame[1] == ref and frame[3] == "phx_reply":
                return [frame[0], frame[4]["status"], frame[4]["response"]]

    async def end(self) -> int | None:
        """Wait for the connection to close, and return the close code."""
        while (message := await self._socket.receive(timeout=10)).type is aiohttp.WSMsgType.TEXT:
            self.received.append(message.json())
        return self._socket.close_code


async def _misbehaves(mallory: Mallory) -> None:
    """Commit each violation that keeps the connection open, and check the specified reply."""
    refused = await mallory.request("9", LOBBY, "track")
    assert refused == ["9", "error", {"reason": "unmatched topic"}]

    first, status, _ = await mallory.request(None, OWN, "phx_join")
    second, again, _ = await mallory.request(None, OWN, "phx_join")
    assert (status, again) == ("ok", "ok")
    assert [first, first, OWN, "phx_close", {}] in mallory.received

    await mallory.send(json.dumps([first, "stale", OWN, "track", {"old": True}]))
    assert (await mallory.request(None, "phoenix", "heartbeat"))[1] == "ok"
    assert "stale" not in [frame[1] for frame in mallory.received]
    assert (await mallory.request(second, OWN, "track"))[1] == "ok"

    for number in range(CHANNELS_MAX - 1):
        assert (await mallory.request(None, f"room:{number}", "phx_join"))[1] == "ok"
    refused = await mallory.request(None, "room:one-more", "phx_join")
    assert refused[1:] == ["error", {"reason": "too many channels joined"}]


@pytest.mark.parametrize("package", PACKAGES)
async def test_a_misbehaving_client_affects_no_other_client(package: str) -> None:
    """Wrong version, unjoined topic, double join, stale join ref, 101 channels, broken frames."""
    async with (
        QuickZone(token_key=TOKEN_KEY) as cluster,
        Party(cluster, f"bad-{package}") as party,
        aiohttp.ClientSession() as http,
    ):
        nina = await party.native("nina", 0)
        olga = await party.stock(package, "olga", party.socket(0))
        assert (await olga.join(LOBBY, meta={"n": 1}))["event"] == "ok"
        await olga.until_listed(LOBBY, nina=1, olga=1)
        await nina.until("olga", lambda: nina.sees({"nina": [{}], "olga": [{"n": 1}]}))
        before = len(olga.received), len(nina.received)

        url = f"{party.socket(0)}/websocket"
        query = {"token": party.token("mallory"), "vsn": "3.0.0"}
        with pytest.raises(aiohttp.WSServerHandshakeError) as refusal:
            await http.ws_connect(url, params=query)
        assert refusal.value.status == 403
        async with http.ws_connect(url, params=query | {"vsn": "2.0.0"}) as socket:
            mallory = Mallory(socket)
            await _misbehaves(mallory)
            for _ in range(BAD_FRAMES_MAX):
                await mallory.send("{")
            assert (await mallory.request(None, "phoenix", "heartbeat"))[1] == "ok"
            await mallory.send('["3","3"]')
            assert await mallory.end() == 4400

        assert (await olga.push(LOBBY, "track", {"n": 2}))["event"] == "ok"
        await nina.until("olga's change", lambda: nina.sees({"nina": [{}], "olga": [{"n": 2}]}))
        # Olga receives her own change on a separate tick.
        await olga.until("her own change", lambda: olga.of("leave", key="olga"))
        kinds = [(call["event"], call.get("key")) for call in olga.received[before[0] :]]
        assert {key for kind, key in kinds if kind in ("join", "leave")} == {"olga"}
        assert not {"close", "channel_close", "channel_error"} & {kind for kind, _ in kinds}
        assert [type(event).__name__ for event in nina.received[before[1] :]] == ["Update"]
