"""Who may press the demo's buttons."""

import contextlib

import aiohttp
import pytest
from yarl import URL

from presence_actors.lab.demo.site import Site
from tests.integration.quick_zone import QuickZone
from tests.unit.lab.demo.supervised import supervised_show

pytestmark = pytest.mark.sockets


async def test_only_the_demos_own_page_can_cut():
    show, clusters, _ = supervised_show()
    with contextlib.closing(Site(0)) as site:
        async with site.serving(show.page_state, show.press), aiohttp.ClientSession() as http:

            async def status(method="POST", button="cut", **headers):
                async with http.request(
                    method, f"{site.url}/press/{button}", headers=headers
                ) as answer:
                    return answer.status

            for origin in ("https://other.example", "http://127.0.0.1", f"{site.url}0", "null"):
                assert await status(Origin=origin) == 403
            assert await status() == 403
            assert await status(Origin="http://other.example", Host="other.example") == 403
            assert await status("GET") == 405
            assert await status(button="cuts", Origin=site.url) == 404
            async with http.get(site.url) as page:
                assert "frame-ancestors 'none'" in page.headers["Content-Security-Policy"]
            assert show.page_state().is_automatic
            assert not clusters["a"].directory().faults
            assert await status(Origin=site.url) == 204
            assert clusters["a"].directory().faults


async def test_a_gateway_has_no_buttons():
    async with QuickZone(nodes=1) as zone, aiohttp.ClientSession() as http:
        url = zone.urls[0].replace("ws", "http")
        for method, path in (("POST", "/press/cut"), ("GET", "/static/demo.js")):
            async with http.request(method, url + path, headers={"Origin": url}) as answer:
                assert answer.status == 404


def test_the_page_gives_way_if_its_port_is_taken():
    with contextlib.closing(Site(0)) as one, contextlib.closing(Site(URL(one.url).port)) as other:
        assert other.url != one.url
