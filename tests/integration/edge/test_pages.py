"""Serving and packaging of the JavaScript client."""

import re
import subprocess
import sys
import zipfile
from pathlib import Path

import aiohttp
import pytest

from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.scripted import Gateway, Play
from tests.integration.quick_zone import QuickZone
from tests.project_files import ROOT

pytestmark = pytest.mark.sockets


async def test_any_page_may_import_the_client_and_ask_whether_it_has_changed(play: Play) -> None:
    async with Gateway(key=b"k" * 32) as gateway:
        url = f"{gateway.url}/v1/presence.js"
        headers = {"Origin": "https://elsewhere.example"}
        async with gateway.http.get(url, headers=headers) as answer:
            assert answer.status == 200
            assert answer.headers["Access-Control-Allow-Origin"] == "*"
            assert answer.headers["Content-Type"] == "text/javascript; charset=utf-8"
            assert "export const connect" in await answer.text()
            known = {**headers, "If-None-Match": answer.headers["ETag"]}
        async with gateway.http.get(url, headers=known) as answer:
            assert (answer.status, await answer.read()) == (304, b"")
            assert answer.headers["Access-Control-Allow-Origin"] == "*"


async def test_the_origins_of_the_other_gateways_are_allowed_and_no_similar_ones() -> None:
    async with QuickZone(replicas=1) as cluster, aiohttp.ClientSession() as http:
        cluster.advertise(["wss://G0.example:443/presence", "ws://g1.example:none"])
        url = cluster.urls[1].replace("ws", "http")
        policy = (await http.head(url)).headers["Content-Security-Policy"]
        assert "connect-src 'self' https://g0.example wss://g0.example;" in policy
        for origin, status in {
            "https://g0.example": 204,
            "http://g0.example": 403,
            "https://g0.example:8443": 403,
        }.items():
            async with http.options(f"{url}/v1/stats", headers={"Origin": origin}) as answer:
                assert answer.status == status


async def test_a_pattern_of_origins_holds_for_sockets_and_for_reads(play: Play) -> None:
    async with Gateway(key=b"k" * 32, allowed_origins=["https://*.app.example"]) as gateway:
        for origin, is_allowed in (
            ("https://a.app.example", True),
            ("https://evilapp.example", False),
        ):
            headers = {"Origin": origin}
            async with gateway.http.options(f"{gateway.url}/v1/stats", headers=headers) as answer:
                assert (answer.headers.get("Access-Control-Allow-Origin") == origin) is is_allowed
            dial = gateway.http.ws_connect(
                f"{gateway.url}/ws", origin=origin, protocols=[SUBPROTOCOL]
            )
            if is_allowed:
                await (await dial).close()
            else:
                with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                    await dial


@pytest.mark.slow
def test_the_client_is_in_the_wheel(tmp_path: Path) -> None:
    build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory"]
    subprocess.run([*build, str(tmp_path)], cwd=ROOT, check=True, capture_output=True)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        modules = re.findall(r'from "\./(.+)"', (ROOT / "js/presence.js").read_text())
        for name in ("presence.js", "presence.d.ts", *modules):
            packed = archive.read(f"presence_actors/edge/page/{name}")
            assert packed == (ROOT / "js" / name).read_bytes()
