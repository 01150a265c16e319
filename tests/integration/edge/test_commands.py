"""Commands over real HTTP, on a cluster with two gateways and native and Phoenix clients."""

import asyncio
import json
import os
import sys
import urllib.parse
from typing import Any, Self

import aiohttp
import pytest

from presence_actors.client import connect
from presence_actors.config import Knobs
from presence_actors.core.grants import Scope
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import Hello, Set, Sub
from presence_actors.errors import SessionLost
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.scripted import KEY, STEP_SECONDS, Client, Gateway, Play
from tests.integration.quick_zone import QuickZone
from tests.project_files import ROOT

pytestmark = pytest.mark.sockets

SERVER = "dev-server:shop"


class Shop:
    """An app server that sends requests to both gateways of a cluster."""

    def __init__(self, cluster: QuickZone) -> None:
        self.cluster = cluster
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession()
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._session is not None
        await self._session.close()

    async def ask(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        gateway: int = 0,
        token: str | None = SERVER,
    ) -> tuple[int, Any]:
        """Send a request, and return the status and body."""
        assert self._session is not None
        headers = {} if token is None else {"Authorization": f"Bearer {token}"}
        data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        url = self.cluster.urls[gateway].replace("ws:", "http:") + path
        async with self._session.request(method, url, data=data, headers=headers) as answer:
            return answer.status, await answer.json()

    async def room(self, gateway: int = 1) -> list[dict[str, Any]]:
        """Return the entries of the lobby."""
        status, body = await self.ask("GET", "/v1/topics/lobby", gateway=gateway)
        assert status == 200
        return list(body["entries"])

    async def until_room(self, users: list[str]) -> None:
        """Wait until the lobby has exactly these users, listed once per device."""
        async with asyncio.timeout(STEP_SECONDS):
            while True:
                if sorted(entry["key"] for entry in await self.room()) == users:
                    return
                await asyncio.sleep(0.02)

    async def client(self, name: str, gateway: int) -> Client:
        """Connect a minimal native client and join the lobby."""
        assert self._session is not None
        url = self.cluster.urls[gateway] + "/ws"
        client = Client(await self._session.ws_connect(url, protocols=(SUBPROTOCOL,)))
        await client.say(Hello(token=f"dev:{name}"))
        assert (await client.hear())["type"] == "welcome"
        await client.say(Set(id=1, topic="room:lobby", meta={}))
        assert (await client.hear())["type"] == "ok"
        return client

    async def phoenix(self, name: str, gateway: int) -> aiohttp.ClientWebSocketResponse:
        """Connect a minimal Phoenix client and join the lobby."""
        assert self._session is not None
        query = urllib.parse.urlencode({"token": f"dev:{name}", "vsn": "2.0.0"})
        url = f"{self.cluster.urls[gateway]}/socket/websocket?{query}"
        socket = await self._session.ws_connect(url)
        await socket.send_str(json.dumps(["1", "1", "room:lobby", "phx_join", {}]))
        return socket


@pytest.mark.slow
async def test_an_app_server_kicks_a_user_from_every_gateway(play: Play) -> None:
    """Native clients get the reason and a final close code; Phoenix channels are closed."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        desk = await shop.client("alice", gateway=0)
        tablet = await shop.phoenix("alice", gateway=1)
        bob = await shop.client("bob", gateway=1)
        await shop.until_room(["alice", "alice", "bob"])
        status, body = await shop.ask("DELETE", "/v1/users/alice/sessions?reason=spam")
        assert status == 200
        assert body == {"user": "alice", "until": body["until"]}
        heard = await desk.hear()
        assert (heard["type"], heard["code"], heard["message"]) == ("err", "kicked", "spam")
        assert await desk.end() == (4403, "kicked")
        frames = [json.loads(frame.data) async for frame in tablet if frame.data]
        assert frames[-1][1:] == ["1", "room:lobby", "phx_close", {}]
        assert tablet.close_code == 4403
        await shop.until_room(["bob"])
        assert await bob.is_served()


@pytest.mark.slow
async def test_the_python_client_does_not_come_back_after_a_kick(play: Play) -> None:
    """The application gets `SessionLost`."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        client = connect(cluster.urls, "dev:alice")
        await client.open()
        await client.join("lobby", {})
        await shop.until_room(["alice"])
        await shop.ask("DELETE", "/v1/users/alice/sessions?reason=spam", gateway=1)
        await shop.until_room([])
        with pytest.raises(SessionLost, match="spam"):
            await client.join("yard", {})
        await client.close()


@pytest.mark.slow
async def test_one_session_is_kicked_by_the_ref_of_its_entry(play: Play) -> None:
    """The user's other sessions stay."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        first = await shop.client("alice", gateway=0)
        await shop.until_room(["alice"])
        (entry,) = await shop.room()
        second = await shop.client("alice", gateway=0)
        await shop.until_room(["alice", "alice"])
        path = f"/v1/users/alice/sessions/{entry['ref']}"
        assert (await shop.ask("DELETE", path, gateway=1))[0] == 200
        assert await first.end() == (4403, "kicked")
        await shop.until_room(["alice"])
        assert await second.is_served()
        # The kick is idempotent.
        assert (await shop.ask("DELETE", path))[0] == 200


@pytest.mark.slow
async def test_an_app_server_sets_the_intent_of_a_user(play: Play) -> None:
    """The intent applies to all devices until it expires or is cleared."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        watcher = await shop.client("bob", gateway=1)
        await shop.client("alice", gateway=1)
        await watcher.say(Sub(users=["alice"]))

        async def shows(status: str) -> None:
            while (await watcher.hear()).get("status") != status:
                pass

        await shows("online")
        path = "/v1/users/alice/intent"
        body = {"status": "dnd", "text": "in class", "for": "1h"}
        status, chosen = await shop.ask("PUT", path, body)
        assert (status, chosen["status"], chosen["text"]) == (200, "dnd", "in class")
        await shows("dnd")
        assert (await shop.ask("DELETE", path, gateway=1))[0] == 200
        await shows("online")
        assert (await shop.ask("PUT", path, {"status": "invisible"}))[0] == 200
        await shows("offline")


@pytest.mark.slow
async def test_a_time_that_may_be_in_another_unit_is_refused_with_the_spelling(play: Play) -> None:
    bare, dated = ("7200", " 7200.5", "7200ms"), (3_600, 7_200.5, 1_700_000_000)
    async with QuickZone(webhook=("http://127.0.0.1:1/", KEY)) as cluster, Shop(cluster) as shop:
        for route, body, field, times in (
            ("PUT /v1/triggers/seat", {"user": "ann"}, "after", bare),
            ("PUT /v1/users/ann/intent", {"status": "dnd"}, "for", bare),
            ("PUT /v1/users/ann/activities/game", {}, "for", bare),
            ("PUT /v1/users/ann/presence/phone", {}, "lease", bare),
            ("POST /v1/heartbeat", {"session": "phone"}, "lease", bare),
            ("POST /v1/revocations", {"jti": "t1"}, "exp", dated),
            ("POST /v1/revocations", {"user": "bob"}, "issued_before", dated),
        ):
            answers = [await shop.ask(*route.split(), body | {field: time}) for time in times]
            assert [status for status, _ in answers] == [400, 400, 200], route
            says = "such as 1764000000" if times is dated else '"7200s"'
            assert says in answers[0][1]["message"]
        cursor = (await shop.ask("GET", "/v1/users?ids=ann"))[1]["cursor"]
        for query in (f"cursor={cursor}&wait=25", "max_staleness=5"):
            status, refusal = await shop.ask("GET", f"/v1/users?ids=ann&{query}")
            assert (status, "needs a unit" in refusal["message"]) == (400, True)


@pytest.mark.slow
async def test_an_app_server_publishes_an_http_session(play: Play) -> None:
    """The session lasts as long as it is renewed, at any gateway."""
    async with QuickZone(knobs=Knobs()) as cluster, Shop(cluster) as shop:
        path = "/v1/users/alice/presence/calendar"
        body = {"rooms": {"lobby": {"until": "5pm"}}, "status": "dnd", "lease": "5s"}
        status, carried = await shop.ask("PUT", path, body)
        assert status == 200
        assert (carried["session"], carried["lease_ms"]) == ("calendar", 5_000)
        assert carried["beat_ms"] == 2_500
        await shop.until_room(["alice"])
        assert (await shop.ask("PUT", path, body, gateway=1))[1] == carried
        (entry,) = await shop.room()
        assert (entry["status"], entry["meta"]) == ("dnd", {"until": "5pm"})
        assert entry["since"] == carried["since"]
        ended = await shop.ask("DELETE", path, gateway=0)
        assert ended == (200, {"user": "alice", "session": "calendar"})
        await shop.until_room([])


@pytest.mark.slow
async def test_an_http_session_lasts_while_its_device_sends_heartbeats(play: Play) -> None:
    """The token identifies the user."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        body = {"session": "door", "rooms": {"lobby": {}}, "lease": "5s"}

        async def beat(gateway: int) -> dict[str, Any]:
            status, carried = await shop.ask(
                "POST", "/v1/heartbeat", body, gateway=gateway, token="dev:alice"
            )
            assert status == 200, carried
            return dict(carried)

        first = await beat(0)
        await shop.until_room(["alice"])
        for turn in range(4):
            assert await beat(turn % 2) == first
        path = "/v1/heartbeat?session=door"
        assert (await shop.ask("DELETE", path, token="dev:alice"))[0] == 200
        await shop.until_room([])
        await beat(1)
        await shop.until_room(["alice"])
        started = asyncio.get_running_loop().time()
        await shop.until_room([])
        assert asyncio.get_running_loop().time() - started > 4


ACTS = [
    ("DELETE", "/v1/users/bob/sessions", None, Scope.KICK),
    ("DELETE", "/v1/users/bob/sessions/0123456789abcdef", None, Scope.KICK),
    ("PUT", "/v1/users/eve/intent", {"status": "dnd"}, Scope.INTENT),
    ("DELETE", "/v1/users/eve/intent", None, Scope.INTENT),
    ("GET", "/v1/users/eve/intent", None, Scope.INTENT),
    ("PATCH", "/v1/users/eve/intent", {"text": "lunch"}, Scope.INTENT),
    ("PUT", "/v1/users/bob/presence/door", {}, Scope.PUBLISH),
    ("DELETE", "/v1/users/bob/presence/door", None, Scope.PUBLISH),
]


@pytest.mark.parametrize(("method", "path", "body", "scope"), ACTS)
async def test_a_command_requires_its_scope(
    play: Play, method: str, path: str, body: object, scope: Scope
) -> None:
    """Users and app servers with all other scopes are refused; nothing reaches the machine."""
    async with Gateway(key=KEY) as gateway:
        others = [other for other in Scope if other is not scope]
        for token, status, code in (
            (None, 401, "unauthorized"),
            ("dev-server:shop", 401, "unauthorized"),
            (mint("bob", key=KEY), 403, "forbidden"),
            (mint("shop", key=KEY, scopes=others), 403, "forbidden"),
        ):
            headers = {} if token is None else {"Authorization": f"Bearer {token}"}
            async with gateway.http.request(
                method, gateway.url + path, json=body, headers=headers
            ) as answer:
                assert (answer.status, (await answer.json())["code"]) == (status, code)
        assert gateway.machine.events == []


async def test_a_command_requires_a_token_at_an_open_gateway(play: Play) -> None:
    """A cross-origin page can send requests there, but not the Authorization header."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        for method, path, body, _scope in ACTS:
            assert (await shop.ask(method, path, body, token=None))[0] == 401
            assert (await shop.ask(method, path, body, token="dev:bob"))[0] == 403
        body = {"session": "door"}
        assert (await shop.ask("POST", "/v1/heartbeat", body, token=None))[0] == 401


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "code"),
    [
        ("PUT", "/v1/users/bob/intent", b"{", 400, "bad_frame"),
        ("PUT", "/v1/users/bob/intent", b"", 400, "bad_frame"),
        ("PUT", "/v1/users/bob/intent", {"status": "dnd", "color": 1}, 400, "bad_frame"),
        ("PUT", "/v1/users/bob/intent", {"status": "gone"}, 400, "bad_frame"),
        ("PUT", "/v1/users/" + "x" * 129 + "/intent", {"status": ""}, 400, "too_long"),
        ("PUT", "/v1/users/bob/intent?x=1", {"status": ""}, 400, "bad_frame"),
        ("PUT", "/v1/users/bob/presence/a%1Fb", {}, 400, "bad_frame"),
        ("PUT", "/v1/users/bob/presence/a", {"lease": "1s"}, 400, "bad_frame"),
        ("PUT", "/v1/users/bob/presence/a", {"rooms": {"user:x": {}}}, 403, "forbidden"),
        ("DELETE", "/v1/users/bob/sessions/xyz", None, 400, "bad_frame"),
        ("DELETE", "/v1/users/bob/sessions?reason=" + "x" * 141, None, 400, "too_long"),
        ("DELETE", "/v1/users/bob/sessions?because=1", None, 400, "bad_frame"),
        ("POST", "/v1/heartbeat", {}, 400, "bad_frame"),
        ("POST", "/v1/heartbeat", {"session": "a", "b": 1}, 400, "bad_frame"),
        ("DELETE", "/v1/heartbeat", None, 400, "bad_frame"),
        ("POST", "/v1/users/bob/sessions", None, 405, "bad_request"),
        pytest.param(
            "POST", "/v1/heartbeat", b" " * (CLIENT_FRAME_BYTES_MAX + 1), 413, "too_big", id="big"
        ),
        pytest.param("PUT", "/v1/users/bob/intent", b" " * 900_000, 413, "too_big", id="huge"),
    ],
)
async def test_a_bad_request_gets_one_clear_error_and_does_nothing(
    play: Play, method: str, path: str, body: object, status: int, code: str
) -> None:
    """The error is JSON with a code and a message, as for reads."""
    async with Gateway() as gateway:
        data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {SERVER}"}
        async with gateway.http.request(
            method, gateway.url + path, data=data, headers=headers
        ) as answer:
            found = await answer.json()
            assert (answer.status, found["code"]) == (status, code)
            assert found["message"]
        assert gateway.machine.events == []


@pytest.mark.usefixtures("no_refill")
async def test_http_heartbeats_are_rate_limited(play: Play) -> None:
    """All devices of a user share the limit. Other users are unaffected."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        body = {"session": "door"}
        found = [
            await shop.ask("POST", "/v1/heartbeat", body, token="dev:alice") for _ in range(30)
        ]
        statuses = [status for status, _ in found]
        assert statuses[:20] == [200] * 20
        assert 429 in statuses
        assert {answer["code"] for status, answer in found if status == 429} == {"rate_limited"}
        assert (await shop.ask("POST", "/v1/heartbeat", body, token="dev:bob"))[0] == 200


@pytest.mark.slow
async def test_a_draining_gateway_refuses_http_sessions(play: Play) -> None:
    """It still accepts kicks."""
    async with QuickZone() as cluster, Shop(cluster) as shop:
        cluster.drivers[0].drain("an operator empties it")
        path = "/v1/users/alice/presence/door"
        status, refused = await shop.ask("PUT", path, {})
        assert (status, refused["code"]) == (503, "unavailable")
        assert (await shop.ask("PUT", path, {}, gateway=1))[0] == 200
        assert (await shop.ask("DELETE", "/v1/users/alice/sessions"))[0] == 200


@pytest.mark.slow
def test_the_app_server_example_prints_its_documented_output() -> None:
    """The example runs as a script, against a cluster without Ray."""

    async def story() -> tuple[int | None, str, str]:
        async with QuickZone(nodes=1) as cluster:
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                str(ROOT / "examples/app_server.py"),
                cluster.urls[0],
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                env={**os.environ, "PYTHONPATH": str(ROOT)},
            )
            out, err = await asyncio.wait_for(process.communicate(), 60)
        return process.returncode, out.decode(), err.decode()

    status, out, err = asyncio.run(story())
    assert (status, err) == (0, "")
    assert sorted(out.splitlines()) == [
        "+ alice by desktop",
        "+ janitor by door",
        "- alice (kicked)",
        "alice hears: go home",
        "alice is dnd: in class",
    ]
