"""Each kind of refusal gets a line in the log, at a limited rate and without a user or a token."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

import aiohttp
import msgspec
import pytest

from presence_actors.core.events import ClientDisconnected, RefusalSent
from presence_actors.core.vocabulary import Hello, Set
from presence_actors.edge.driver.refusals import Refusals
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.scripted import KEY, Client, Gateway, Play, expired_token
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets

TOKEN = mint("alice", key=KEY, join=["lobby"])
FORGED = mint("alice", key=b"x" * 32)


class Visitor:
    def __init__(self, cluster: QuickZone, http: aiohttp.ClientSession) -> None:
        self.driver, self.http = cluster.drivers[0], http

    async def get(self, path: str, token: str = TOKEN, **headers: str) -> None:
        async with self.http.get(path, headers={"Authorization": f"Bearer {token}", **headers}):
            pass

    async def say(self, *frames: object, path: str = "/ws", **headers: str) -> None:
        """Connect, and send each frame after the answer to the one before."""
        try:
            async with self.http.ws_connect(path, protocols=[SUBPROTOCOL], headers=headers) as ws:
                for frame in frames:
                    await Client(ws).say(frame)
                    await ws.receive()
        except aiohttp.WSServerHandshakeError:
            assert not frames

    async def wait_for_close(self) -> None:
        async with self.http.ws_connect("/ws", protocols=[SUBPROTOCOL]) as socket:
            await socket.receive()

    def limited(self, **limits: int) -> Visitor:
        self.driver.limits = msgspec.structs.replace(self.driver.limits, **limits)
        return self

    def drained(self) -> Visitor:
        self.driver.drain("test")
        return self


DRAINING = "unavailable count=1 cause='this gateway is draining"
HELLO = Hello(token=TOKEN)
PHOENIX = "/socket/websocket?vsn=2.0.0&token="
STORIES: list[tuple[str, Callable[[Visitor], Awaitable[None]]]] = [
    ("unauthorized", lambda one: one.say(Hello(token=FORGED))),
    ("unauthorized", lambda one: one.get("/v1/users?ids=alice", FORGED)),
    ("unauthorized", lambda one: one.say(path=PHOENIX + FORGED)),
    ("unauthorized", lambda one: one.get(f"/socket/longpoll?vsn=2.0.0&token={FORGED}")),
    ("token_expired", lambda one: one.say(Hello(token=expired_token("alice")))),
    ("forbidden", lambda one: one.say(HELLO, Set(id=1, topic="alice"))),
    ("forbidden", lambda one: one.get("/v1/users?ids=alice-friend")),
    (
        "forbidden_origin count=1 origin='https://x.",
        lambda one: one.say(Origin="https://x.example"),
    ),
    ("bad_frame", lambda one: one.say(HELLO, '{"alice"')),
    ("not_joined", lambda one: one.say('["1","2","alice","x",{}]', path=PHOENIX + TOKEN)),
    ("no_hello", lambda one: one.limited(hello_ms=1).wait_for_close()),
    (DRAINING, lambda one: one.drained().say()),
    (DRAINING, lambda one: one.drained().get(f"/socket/longpoll?vsn=2.0.0&token={TOKEN}")),
    (
        DRAINING,
        lambda one: one.drained().get("/v1/events?topics=lobby", Accept="text/event-stream"),
    ),
    (
        "unavailable count=1 cause='this gateway has 0 connections",
        lambda one: one.limited(connections_max=0).say(),
    ),
]


@pytest.mark.parametrize(("line", "story"), STORIES)
def test_a_refusal_is_logged_once(line, story, caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> None:
        async with (
            QuickZone(nodes=1, token_key=KEY) as cluster,
            aiohttp.ClientSession(cluster.urls[0].replace("ws", "http", 1)) as http,
        ):
            for _ in range(2):
                await story(Visitor(cluster, http).limited(refusal_ms=1))

    with caplog.at_level(logging.INFO, "presence_actors"):
        asyncio.run(run())
    [logged] = (one for one in caplog.messages if one.startswith("ClientRefused"))
    assert logged.startswith(f"ClientRefused code={line}")
    assert not [text for text in ("alice", TOKEN, FORGED) if text in caplog.text]


def test_text_that_is_not_utf_8_is_logged_with_either_library(play: Play, caplog) -> None:
    async def story() -> None:
        async with Gateway() as gateway:
            client, _ = await gateway.greet()
            await client.socket.send_frame(b"\xff", aiohttp.WSMsgType.TEXT)
            await gateway.machine.until(ClientDisconnected)

    play(story)
    assert caplog.messages == ["ClientRefused code=bad_websocket count=1"]


def test_the_refusals_of_a_minute_are_summed_up_unless_the_level_is_debug(caplog, monkeypatch):
    async def run() -> None:
        timers = []
        with monkeypatch.context() as patch:
            patch.setattr(asyncio.get_running_loop(), "call_later", lambda *one: timers.append(one))
            refusals = Refusals(lambda _sent: None)
            for code in ("too_big", "forbidden", "too_big", "too_big"):
                refusals.note(RefusalSent(bearer=None, code=code, message="of ann"))
            for _seconds, call, kind in timers:
                call(kind)
            refusals.note(RefusalSent(bearer=None, code="too_big", message="of ann"))
            with caplog.at_level(logging.DEBUG, "presence_actors"):
                refusals.note(RefusalSent(bearer=None, code="too_big", message="of ann"))

    asyncio.run(run())
    assert [one.removeprefix("ClientRefused code=") for one in caplog.messages] == [
        "too_big count=1",
        "forbidden count=1",
        "too_big count=2",
        "too_big count=1",
        "too_big count=1",
    ]
