"""Tests event streams with the reference `EventSource` library and the documented code."""

import asyncio
import json
import re

import pytest

from presence_actors.core.effects import CloseClient, Deliver, Mark
from presence_actors.core.events import ClientConnected, ClientSent
from presence_actors.core.vocabulary import Snap, Sub
from presence_actors.edge.auth.tokens import mint
from presence_actors.edge.http import event_streams
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Gateway, expired_token
from tests.integration.node.stock_client import FOLDER
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.node, pytest.mark.sockets]

AROUND = """
import {{ EventSource }} from "eventsource"
Math.random = () => 0
const tokens = {tokens}
const token = async () => tokens.shift()
{recipe}
watch("{url}", ["lobby"], (frame) => console.log(JSON.stringify(frame)))
"""


PLAIN = """
import {{ EventSource }} from "eventsource"
const events = new EventSource("{url}/v1/events?topics=lobby")
events.addEventListener("snap", (event) => console.log(event.data))
"""


async def started(gateway: Gateway, script: str) -> asyncio.subprocess.Process:
    """Run a script in Node.js until the gateway stops."""
    process = await asyncio.create_subprocess_exec(
        *("node", "--input-type=module", "--eval", script),
        cwd=FOLDER,
        stdout=asyncio.subprocess.PIPE,
    )
    gateway.leftovers.append(process.kill)
    return process


def test_an_event_source_retries_a_busy_gateway(
    node: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The standard forbids an `EventSource` to reconnect after any status other than 200."""
    monkeypatch.setattr(event_streams, "_BUSY_RETRY_MS", 50)

    async def scenario() -> None:
        async with Gateway() as gateway:
            gateway.driver.drain("as the test has it")
            put_off = asyncio.Event()
            give = gateway.driver.admission_rate.assign_retry
            monkeypatch.setattr(
                gateway.driver.admission_rate,
                "assign_retry",
                lambda now_ms: put_off.set() or give(now_ms),
            )
            process = await started(gateway, PLAIN.format(url=gateway.url))
            assert process.stdout is not None
            async with asyncio.timeout(STEP_SECONDS):
                await put_off.wait()
            gateway.driver.end_drain()
            reader = await gateway.machine.until(ClientConnected)
            gateway.perform(Deliver([reader.connection], Snap(topic="room:lobby", state=[])))
            async with asyncio.timeout(STEP_SECONDS):
                assert json.loads(await process.stdout.readline())["topic"] == "room:lobby"

    asyncio.run(scenario())


def test_a_page_goes_on_watching_whatever_ends_its_stream(
    node: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Covers a draining gateway, an expired token and an interrupted stream."""
    recipe = re.search(
        r"```js\n((?:(?!```).)*EventSource.*?)```", text_of(ROOT / "docs/http-api.md"), re.DOTALL
    )
    assert recipe is not None
    monkeypatch.setattr(event_streams, "_BUSY_RETRY_MS", 50)
    monkeypatch.setattr(event_streams, "_RETRY_MS", 50)

    async def scenario() -> None:
        async with Gateway(key=KEY) as gateway:
            gateway.driver.drain("as the test has it")
            put_off = asyncio.Event()
            give = gateway.driver.admission_rate.assign_retry
            monkeypatch.setattr(
                gateway.driver.admission_rate,
                "assign_retry",
                lambda now_ms: put_off.set() or give(now_ms),
            )
            tokens = [expired_token("alice"), mint("alice", key=KEY)]
            script = AROUND.format(tokens=json.dumps(tokens), recipe=recipe[1], url=gateway.url)
            process = await started(gateway, script)
            assert process.stdout is not None
            async with asyncio.timeout(STEP_SECONDS):
                await put_off.wait()
            gateway.driver.end_drain()
            first = await gateway.machine.until(ClientConnected)
            gateway.perform(
                Deliver([first.connection], Snap(topic="room:lobby", state=[])),
                Mark(first.connection, "gQA"),
                CloseClient(first.connection, 1012, "as the test has it"),
            )
            async with asyncio.timeout(STEP_SECONDS):
                assert json.loads(await process.stdout.readline())["type"] == "snap"
            assert (await gateway.machine.until(ClientSent, 2)).message == Sub(
                topics=["room:lobby"], cursor="gQA"
            )

    asyncio.run(scenario())
