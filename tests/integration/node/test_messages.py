"""Messages and typing between a stock Supabase client and both of ours, across two gateways."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from presence_actors.client.events import Message, Typing
from tests.integration.node.conftest import JS_FOLDER, TOKEN_KEY
from tests.integration.node.party import LOBBY, Party
from tests.integration.node.stock_client import STEP_SECONDS
from tests.integration.quick_zone import QUICK, QuickZone

pytestmark = [
    pytest.mark.node,
    pytest.mark.sockets,
    pytest.mark.usefixtures("node", "js_package"),
    pytest.mark.long,
]


@contextlib.asynccontextmanager
async def javascript(url: str, token: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run js/test/typist.mjs in the lobby."""
    pipe, script = asyncio.subprocess.PIPE, JS_FOLDER / "test" / "typist.mjs"
    process = await asyncio.create_subprocess_exec(
        "node", script, url, token, stdin=pipe, stdout=pipe
    )
    try:
        assert await asyncio.wait_for(process.stdout.readline(), STEP_SECONDS) == b"ready\n"
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


def test_three_kinds_of_clients_hear_each_other_and_forget_a_killed_typist() -> None:
    """The typist's session outlasts the test, so only the receivers' timers can forget it."""
    knobs = replace(QUICK, grace_connection_ms=60_000, grace_gateway_ms=60_000)

    async def scenario() -> None:
        async with (
            QuickZone(token_key=TOKEN_KEY, knobs=knobs) as cluster,
            Party(cluster, "messages") as party,
        ):
            near, far = party.urls
            await party.enter(javascript(far, party.token("jo")))
            sue = await party.stock("realtime-2-121", "sue", f"{near}/realtime/v1")
            await sue.join("lobby")
            pam, pat = [await party.native(*one) for one in (("pam", 0), ("pat", 1))]
            rooms = [await one.client.observe("lobby") for one in (pam, pat)]
            for room in rooms:
                await room.listen()

            async def sue_hears(name: str, payload: object) -> None:
                heard = {"event": "broadcast", "topic": "lobby", "name": name, "payload": payload}
                await sue.until(name, lambda: heard in sue.received)

            async def pam_hears(event: object) -> None:
                await pam.until(repr(event), lambda: event in pam.received)

            sue.order("say", topic="lobby", name="shout", payload={"n": 1})
            await pat.until("sue", lambda: Message(LOBBY, "shout", {"n": 1}, "sue") in pat.received)
            await sue_hears("reply", {"to": "sue", "payload": {"n": 1}})
            await rooms[1].send("wave", {"n": 2})
            await sue_hears("wave", {"n": 2})
            await rooms[0].send("shout", {"n": 3})
            await pam_hears(Message(LOBBY, "reply", {"to": "pam", "payload": {"n": 3}}, "jo"))

            await rooms[0].keystroke()
            await sue_hears("typists", {"users": ["pam"]})
            await rooms[0].stop_typing()
            await sue_hears("typists", {"users": []})

            typist = await party.enter(javascript(near, party.token("tim")))
            sue.order("say", topic="lobby", name="type", payload={"user": "tim"})
            await pam_hears(Message(LOBBY, "typists", {"users": ["tim"]}, "jo"))
            await pat.until("tim types", lambda: rooms[1].typists == ["tim"])
            typist.kill()
            pam.received.clear()
            await pam_hears(Typing(LOBBY, []))
            await pam_hears(Message(LOBBY, "typists", {"users": []}, "jo"))
            assert "tim" in pam.there()

    asyncio.run(scenario())
