"""Tests event streams with the reference `EventSource` library and the documented code."""

import asyncio
import json

import pytest

from presence_actors.core.effects import CloseClient, Deliver, Mark
from presence_actors.core.events import ClientConnected, ClientSent
from presence_actors.core.vocabulary import Snap, Sub
from presence_actors.edge.http import queries
from presence_actors.signing.tokens import mint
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
watch("{url}", ["lobby"], (frame) => console.log(JSON.stringify(frame)), () => {{}})
"""

#: Time runs ten times as fast, and the first request for a token fails.
DOUBTING = """
import {{ EventSource }} from "eventsource"
const setTimeout = (call, ms, ...more) => globalThis.setTimeout(call, ms / 10, ...more)
let tokens = 0, last
const token = () => (tokens++ ? Promise.resolve("dev:alice") : Promise.reject())
{recipe}
watch("{url}", ["lobby"], () => {{}}, (now) => now === last || console.log(String((last = now))))
"""


PLAIN = """
import {{ EventSource }} from "eventsource"
const events = new EventSource("{url}/v1/events?topics=lobby")
events.addEventListener("snap", (event) => console.log(event.data))
"""


def recipe() -> str:
    """Return the code that the manual says to copy."""
    return text_of(ROOT / "examples/event_source.js")


async def started(gateway: Gateway, script: str) -> asyncio.subprocess.Process:
    """Run a script in Node.js until the gateway stops."""
    # A page stays open. Node.js would exit while the `EventSource` waits to reconnect.
    script += "\nsetInterval(() => {}, 60_000)"
    process = await asyncio.create_subprocess_exec(
        *("node", "--input-type=module", "--eval", script),
        cwd=FOLDER,
        stdout=asyncio.subprocess.PIPE,
    )
    gateway.leftovers.push_async_callback(process.communicate)  # Runs after the kill.
    gateway.leftovers.callback(process.kill)
    return process


def test_an_event_source_retries_a_busy_gateway(
    node: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The standard forbids an `EventSource` to reconnect after any status other than 200."""
    monkeypatch.setattr(queries, "_BUSY_RETRY_MS", 50)

    async def scenario() -> None:
        async with Gateway() as gateway:
            gateway.driver.drain("as the test has it")
            put_off = asyncio.Event()
            give = gateway.driver.admission.assign_retry
            monkeypatch.setattr(
                gateway.driver.admission,
                "assign_retry",
                lambda: put_off.set() or give(),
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
    monkeypatch.setattr(queries, "_BUSY_RETRY_MS", 50)
    monkeypatch.setattr(queries, "_RETRY_MS", 50)

    async def scenario() -> None:
        async with Gateway(key=KEY) as gateway:
            gateway.driver.drain("as the test has it")
            put_off = asyncio.Event()
            give = gateway.driver.admission.assign_retry
            monkeypatch.setattr(
                gateway.driver.admission,
                "assign_retry",
                lambda: put_off.set() or give(),
            )
            tokens = [expired_token("alice"), mint("alice", key=KEY)]
            script = AROUND.format(tokens=json.dumps(tokens), recipe=recipe(), url=gateway.url)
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


@pytest.mark.slow
async def test_a_page_shows_doubt_while_its_stream_is_silent_and_then_replaces_it(
    node: None,
) -> None:
    """The connection stays open and carries nothing, as behind a cut."""
    async with Gateway(beat_ms=100) as gateway:
        process = await started(gateway, DOUBTING.format(recipe=recipe(), url=gateway.url))

        async def doubts(word: str) -> None:
            assert process.stdout is not None
            async with asyncio.timeout(STEP_SECONDS):
                while (line := await process.stdout.readline()).decode().strip() != word:
                    assert line, "the script has ended"

        first = await gateway.machine.until(ClientConnected)
        gateway.perform(Mark(first.connection, "gQA"))
        await doubts("false")
        gateway.driver._clients[first.connection].conn.flush = lambda: None
        await doubts("true")
        assert len(gateway.machine.told(ClientConnected)) == 1
        resumed = await gateway.machine.until(ClientSent, 2)
        assert resumed.message == Sub(topics=["room:lobby"], cursor="gQA")
        await doubts("false")
