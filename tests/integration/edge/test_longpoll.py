"""Phoenix's long-poll transport: its requests, and when a session ends."""

import asyncio
import base64
import json
from typing import Any

from presence_actors.core.effects import CloseClient, Deliver
from presence_actors.core.events import ClientDisconnected, ClientSent, GuestConnected
from presence_actors.core.vocabulary import Ping, Set
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.signing.tokens import mint
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Gateway, Play, witness
from tests.phoenix_wire import LOBBY, entry, snap

OK = {"status": "ok", "response": {}}
PAGE = "https://app.example"


class Poller:
    """A minimal long-poll client."""

    def __init__(self, gateway: Gateway, query: str = "token=dev:alice&vsn=2.0.0") -> None:
        self._gateway = gateway
        self._url = f"{gateway.url}/socket/longpoll?{query}"
        self.token = "null"
        #: Frames received but not yet returned by `hear`.
        self._frames: list[Any] = []

    async def poll(self, **headers: str) -> dict[str, Any]:
        """Send a GET and return its body."""
        url = f"{self._url}&token={self.token}"
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        async with self._gateway.http.get(url, headers=named) as response:
            assert response.status == 200
            assert response.headers["Cache-Control"] == "no-store"
            answer: dict[str, Any] = await response.json()
            return answer

    async def post(self, *lines: str, kind: str = "application/x-ndjson") -> int:
        """Post frames, and return the status in the response body."""
        url = f"{self._url}&token={self.token}"
        headers = {"Content-Type": kind}
        body = "\n".join(lines).encode()
        async with self._gateway.http.post(url, data=body, headers=headers) as response:
            assert response.status == 200
            return int((await response.json())["status"])

    async def say(self, *frame: object) -> None:
        """Send one frame."""
        assert await self.post(json.dumps(list(frame))) == 200

    async def hear(self) -> Any:
        """Return the next frame."""
        async with asyncio.timeout(STEP_SECONDS):
            while not self._frames:
                answer = await self.poll()
                assert answer["status"] in (200, 204), answer
                self._frames += [json.loads(text) for text in answer["messages"]]
        return self._frames.pop(0)

    async def begin(self) -> Poller:
        """Start a session and return this client."""
        answer = await self.poll()
        assert (answer["status"], answer["messages"]) == (410, [])
        self.token = answer["token"]
        return self


async def joined(gateway: Gateway, **more: Any) -> Poller:
    """Return a client that has joined the lobby."""
    poller = await Poller(gateway, **more).begin()
    await poller.say("3", "3", LOBBY, "phx_join", {"meta": {"a": 1}})
    assert await poller.hear() == ["3", "3", LOBBY, "phx_reply", OK]
    return poller


async def test_an_empty_poll_returns_204_and_counts_as_a_heartbeat(play: Play) -> None:
    """Long-poll clients send no other heartbeats."""
    async with Gateway(limits=EdgeLimits(poll_ms=50)) as gateway:
        poller = await joined(gateway)
        before = len(gateway.machine.told(ClientSent))
        answer = await poller.poll()
        assert (answer["status"], answer["messages"]) == (204, [])
        news = gateway.machine.told(ClientSent)[before:]
        assert [sent.message for sent in news] == [Ping(quiet=True)]


async def test_a_body_has_several_frames_and_binary_ones_in_base64(play: Play) -> None:
    """A line that is neither JSON nor base64 is a bad frame, and affects no other line."""
    async with Gateway() as gateway:
        poller = await joined(gateway)
        beat = json.dumps([None, "7", "phoenix", "heartbeat", {}])
        binary = b"\x00\x01\x01\x0a\x0534room:lobbyshout\xff"
        lines = (beat, base64.b64encode(binary).decode(), "!", beat.replace("7", "8"))
        assert await poller.post(*lines) == 200
        heard = [await poller.hear() for _ in range(3)]
        assert [frame[1] for frame in heard] == ["7", "4", "8"]
        assert heard[1][4]["response"] == {"reason": "unknown event 'shout'"}
        assert gateway.driver.counts["refused"] == 1


async def test_a_body_may_contain_many_frames(play: Play) -> None:
    """Clients of version 1.7 before 1.7.22 do not split their batches."""
    async with Gateway() as gateway:
        poller = await joined(gateway)
        refs = [str(ref) for ref in range(250)]
        beats = [json.dumps([None, ref, "phoenix", "heartbeat", {}]) for ref in refs]
        assert await poller.post(*beats) == 200
        assert [(await poller.hear())[1] for _ in refs] == refs


async def test_a_client_that_stops_polling_loses_its_session(play: Play) -> None:
    """The disconnect is not orderly, so a grace period applies. Later requests find no session."""
    async with Gateway() as gateway, witness(gateway):
        poller = await joined(gateway)
        # Shorten the limits only after the join, which may be slow on a busy machine.
        gateway.driver.limits = EdgeLimits(poll_ms=50, poll_gone_ms=200)
        await poller.poll()
        gone = await gateway.machine.until(ClientDisconnected)
        assert not gone.orderly
        assert await poller.post("[]") == 410
        assert (await poller.poll())["status"] == 500
        assert gateway.driver.connections == 1


async def test_a_session_ends_with_the_connection_of_its_poll(play: Play) -> None:
    """A client disconnects without a message, and should stay only for its grace period."""
    async with Gateway() as gateway:
        poller = await joined(gateway)
        waiting = asyncio.create_task(poller.poll())
        await asyncio.sleep(0.05)
        waiting.cancel()
        gone = await gateway.machine.until(ClientDisconnected)
        assert not gone.orderly
        assert gateway.driver.connections == 0


async def test_a_new_session_replaces_the_one_with_a_failed_poll(play: Play) -> None:
    """The failed poll never arrived. Another tab keeps polling, and keeps its session."""
    async with Gateway() as gateway:
        tab = await joined(gateway)
        waiting = asyncio.create_task(tab.poll())
        await asyncio.sleep(0.05)
        poller = await joined(gateway)
        again = await joined(gateway)
        first, lost, returned = (one.connection for one in gateway.machine.told(GuestConnected))
        kinds = (GuestConnected, ClientDisconnected)
        told = [event for event in gateway.machine.events if isinstance(event, kinds)]
        assert [event.connection for event in told] == [first, lost, lost, returned]
        assert (await poller.poll())["status"] == 500
        gateway.perform(Deliver([first, returned], snap(entry("bob"))))
        assert (await waiting)["status"] == 200
        assert (await again.hear())[3] == "presence_state"


async def test_a_tab_that_polls_while_another_one_comes_keeps_its_session(play: Play) -> None:
    """The tab was between two polls when the other tab requested a session."""
    async with Gateway() as gateway:
        tab = await joined(gateway)
        other = await Poller(gateway).begin()
        waiting = asyncio.create_task(tab.poll())
        await asyncio.sleep(0.05)
        await other.say("3", "3", LOBBY, "phx_join", {"meta": {}})
        await gateway.machine.until(GuestConnected, 2)
        assert gateway.machine.told(ClientDisconnected) == []
        waiting.cancel()


async def test_a_session_that_the_gateway_ends_sends_its_client_away(play: Play) -> None:
    """A pending poll returns 500 at once, which makes the client reconnect."""
    async with Gateway() as gateway:
        poller = await joined(gateway)
        connection = gateway.machine.told(GuestConnected)[0].connection
        waiting = asyncio.create_task(poller.poll())
        await asyncio.sleep(0.05)
        gateway.perform(CloseClient(connection, 1012, "elsewhere"))
        assert (await waiting)["status"] == 500
        assert (await poller.poll())["status"] == 500
        assert gateway.driver.connections == 0


async def test_of_two_polls_the_later_one_is_answered(play: Play) -> None:
    """The client has abandoned the earlier poll, and would not read its response."""
    async with Gateway() as gateway:
        poller = await joined(gateway)
        connection = gateway.machine.told(GuestConnected)[0].connection
        older = asyncio.create_task(poller.poll())
        await asyncio.sleep(0.05)
        later = asyncio.create_task(poller.poll())
        assert (await older)["status"] == 204
        gateway.perform(Deliver([connection], snap(entry("bob"))))
        answer = await later
        assert answer["status"] == 200
        assert [json.loads(text)[3] for text in answer["messages"]] == ["presence_state"]


async def test_a_refused_client_gets_no_session(play: Play) -> None:
    """The refusal is delayed, since clients retry at once. The origin is checked first."""
    limits = EdgeLimits(refusal_ms=100)
    async with Gateway(key=KEY, limits=limits, allowed_origins=[PAGE]) as gateway:
        for query in ("token=forged&vsn=2.0.0", "vsn=2.0.0", "vsn=3.0.0"):
            assert (await Poller(gateway, query).poll())["status"] == 403
        by_header = Poller(gateway, "vsn=2.0.0")
        answer = await by_header.poll(X_Phoenix_AuthToken=mint("bob", key=KEY))
        assert answer["status"] == 410
        url = f"{gateway.url}/socket/longpoll?vsn=2.0.0"
        async with gateway.http.get(url, headers={"Origin": PAGE}) as response:
            assert response.headers["Access-Control-Allow-Origin"] == PAGE
        async with gateway.http.get(url, headers={"Origin": "https://evil"}) as response:
            assert response.status == 403
        async with gateway.http.options(url, headers={"Origin": PAGE}) as response:
            assert response.status == 204


async def test_a_session_that_joins_nothing_ends(play: Play) -> None:
    """Polls do not reset the idle timeout."""
    limits = EdgeLimits(poll_ms=2_000, idle_ms=100)
    async with Gateway(limits=limits) as gateway:
        poller = await Poller(gateway).begin()
        assert (await poller.poll())["status"] == 500
        assert gateway.driver.connections == 0


async def test_frames_of_version_1_are_objects(play: Play) -> None:
    """Older clients also send one frame per body."""
    async with Gateway() as gateway:
        poller = await Poller(gateway, "token=dev:alice").begin()
        join = {"topic": LOBBY, "event": "phx_join", "payload": {}, "ref": "1"}
        # One frame over several lines: only NDJSON bodies are split into lines.
        assert await poller.post(json.dumps(join, indent=2), kind="application/json") == 200
        assert (await poller.hear())["payload"] == OK
        message = gateway.machine.told(ClientSent)[0].message
        assert message == Set(id=1, topic=LOBBY, meta={})
