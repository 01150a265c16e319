"""The console with a user's token, on a server that has a key and a webhook."""

import json

import pytest

from presence_actors import connect
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.integration.browser.chromium import Chromium
from tests.integration.receiver import WebhookReceiver

pytestmark = pytest.mark.browser

KEY = b"thirty-two bytes that guard none"
_ASKS = "document.querySelector('#token-form')?.hidden === false"
_ERROR = "document.querySelector('#token-error').textContent"
_BANNER = "document.querySelector('#banner:not([hidden])')?.innerText"


async def test_a_refusal_shows_and_looking_makes_nobody_online(browser_program, tmp_path):
    async def enter(token: str) -> None:
        await page.until("it asks for a token", _ASKS)
        await page.look(f"document.querySelector('#token').value = {json.dumps(token)}")
        await page.key("Enter")

    async with (
        WebhookReceiver(KEY) as app,
        Server(token_key=KEY, webhook_key=KEY, webhook=app.url) as server,
        Chromium(browser_program, tmp_path / "profile") as page,
    ):
        await page.open(f"{server.http_url}/?rooms=vault,lobby")
        await enter("dev:eve")
        await page.until("it says why", f"{_ERROR}.includes('a token for development')")
        await enter(mint("eve", key=KEY, watch=["lobby"]))
        refusal = "/^Refused: .?eve may not join or watch vault; the token opens lobby/"
        await page.until("the refusal shows", f"{refusal}.test({_BANNER})")
        async with connect(server.url, mint("ann", key=KEY, join=["lobby"])) as ann:
            await ann.join("lobby")
            await page.until("ann shows", "document.querySelector('#people b')?.innerText == 'ann'")
            # A webhook about eve would have come before hers.
            await app.until([("ann", "online")], within_s=10)
        await page.click("nav a")
        await page.until("it names the scope", "document.body.innerText.includes('presence:list')")
