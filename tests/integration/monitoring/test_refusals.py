"""A gateway counts each refusal once, by its code."""

import asyncio

import aiohttp
import pytest

from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets


def test_refusals_by_the_driver_by_the_machine_and_over_http_are_counted() -> None:
    async def refusals() -> dict[str, int]:
        async with QuickZone(nodes=1) as cluster, aiohttp.ClientSession() as http:
            url = cluster.urls[0].replace("ws", "http", 1)
            async with http.ws_connect(f"{url}/ws", protocols=[SUBPROTOCOL]) as socket:
                for frame, answer in (
                    ({"type": "hello", "token": "dev:alice"}, "welcome"),
                    ({"type": "no such frame"}, "err"),
                    ({"type": "patch", "id": 1, "topic": "room:lobby", "meta": {}}, "err"),
                ):
                    await socket.send_json(frame)
                    assert (await socket.receive_json(timeout=20))["type"] == answer
            for path in ("/nothing", "/nothing", "/healthz"):
                (await http.get(url + path)).release()
            with pytest.raises(aiohttp.WSServerHandshakeError):
                await http.ws_connect(f"{url}/ws", origin="https://other.example")
            return dict(+cluster.drivers[0].refusals.counts)

    counted = asyncio.run(refusals())
    assert counted == {"unknown_type": 1, "not_joined": 1, "not_found": 2, "forbidden_origin": 1}
