"""A page of another origin that reads over HTTP, in a real browser."""

from pathlib import Path

import pytest

from presence_actors.core.effects import Deliver
from presence_actors.core.events import ClientConnected
from presence_actors.core.vocabulary import Snap
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.integration.browser.chromium import Chromium
from tests.integration.edge.scripted import KEY, Gateway

pytestmark = pytest.mark.browser

_READ = """
  const headers = {{ Authorization: "Bearer {token}", "If-None-Match": '"x"' }}
  const failed = (error) => String(error)
  fetch("{url}/v1/topics/lobby", {{ headers }})
    .then((answer) => [answer.status, answer.headers.get("ETag") !== null], failed)
    .then((read) => {{ window.read = read }})
  const own = ["POST heartbeat", "DELETE heartbeat", "PUT users/a/intent", "PATCH users/a/intent"]
  const send = ([method, path]) => fetch(`{url}/v1/${{path}}`, {{ method, headers, body: "?" }})
  Promise.all(own.map((one) => send(one.split(" ")))).then(() => {{ window.sent = true }}, failed)
  const events = new EventSource("{url}/v1/events?topics=lobby&token={token}")
  events.addEventListener("snap", () => {{ window.heard = true }})
"""


async def test_a_page_reads_from_a_gateway_that_allows_its_origin(
    browser_program: str, tmp_path: Path
) -> None:
    async with (
        Gateway() as home,
        Gateway(key=KEY, allowed_origins=[home.url]) as gateway,
        Gateway(key=KEY) as closed,
        Chromium(browser_program, tmp_path / "profile") as page,
    ):
        token = mint("alice", key=KEY)
        await page.open(f"{home.url}/healthz")
        await page.look(_READ.format(url=gateway.url, token=token))
        connection = (await gateway.machine.until(ClientConnected)).connection
        gateway.perform(Deliver([connection], Snap(topic="room:lobby", state=[])))
        await page.until("the page has read both", "window.read && window.heard && window.sent")
        assert await page.look("window.read") == [200, True]
        await page.open(f"{home.url}/healthz")
        await page.look(_READ.format(url=closed.url, token=token))
        await page.until("the page was refused", "window.read")
        assert "Failed to fetch" in await page.look("window.read")


_CONNECT = """
  const headers = {{ Authorization: "Bearer {token}" }}
  const read = fetch("{url}/v1/topics/lobby", {{ headers }}).then(({{ ok }}) => ok, () => false)
  import("{url}/v1/presence.js")
    .then(({{ connect }}) => new Promise(connect("{url}", {{ token: "{token}" }}).onLink))
    .then(async ({{ state }}) => {{ window.outcome = [state, await read] }})
"""


async def test_a_page_from_a_file_connects_and_reads_only_if_all_origins_are_allowed(
    browser_program: str, tmp_path: Path
) -> None:
    async with Chromium(browser_program, tmp_path / "profile") as page:
        for origin, outcome in ("*", ["live", True]), ("https://*.app.example", ["lost", False]):
            async with Server(open=True, allowed_origins=[origin]) as server:
                script = _CONNECT.format(url=server.http_url, token=server.token("alice"))
                (path := tmp_path / f"{outcome[0]}.html").write_text(f"<script>{script}</script>")
                await page.open(path.as_uri())
                await page.until(
                    "it has tried", f"location.href.endsWith('{path.name}') && window.outcome"
                )
                assert await page.look("window.outcome") == outcome
