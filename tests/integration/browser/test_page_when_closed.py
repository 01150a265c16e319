"""The gateway's page on a server that has a key, a webhook and `--closed`."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from presence_actors import connect
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.integration.browser.chromium import Chromium
from tests.integration.receiver import WebhookReceiver

pytestmark = pytest.mark.browser

KEY = b"thirty-two bytes that guard none"
_ASKS = "!document.querySelector('#token-form').hidden"
_BANNER = "document.querySelector('#banner:not([hidden])')?.innerText"


async def test_a_refusal_shows_and_the_hint_opens_all_without_a_webhook(browser_program, tmp_path):
    async def enter(token: str) -> None:
        await page.until("it asks for a token", _ASKS, within_s=5)
        await page.look(f"document.querySelector('#token').value = {json.dumps(token)}")

    async with (
        WebhookReceiver(KEY) as app,
        Server(token_key=KEY, webhook_key=KEY, webhook=app.url, closed=True) as server,
        Chromium(browser_program, tmp_path / "profile") as page,
    ):
        await page.open(f"{server.http_url}/?rooms=lobby")
        hint = await page.until("it has loaded", "document.querySelector('#token')?.placeholder")
        words = hint.partition("presence ")[2].split()
        await enter(mint(words[1], key=KEY))
        # A banner may still appear, and would move the button from under a click.
        await page.key("Enter")
        await page.until("the refusal shows", f"/^Refused: .?lobby/.test({_BANNER})", within_s=5)

        (tmp_path / "key").write_bytes(KEY)
        (tmp_path / "key").chmod(0o600)
        command = [sys.executable, "-m", "presence_actors.cli", *words, "--key-file", "key"]
        await enter(subprocess.check_output(command, cwd=tmp_path, text=True))  # noqa: ASYNC221
        await page.click("#token-form button")
        await page.until("the lobby has loaded", f"!{_BANNER} && !({_ASKS})")
        async with connect(server.url, mint("ann", key=KEY, join=["lobby"])) as ann:
            await ann.join("lobby")
            await page.until("ann shows", "document.querySelector('#people b')?.innerText == 'ann'")
            # A webhook about the page would have come before hers.
            await app.until([("ann", "online")], within_s=10)
