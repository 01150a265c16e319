"""Checks every route, response and schema of the OpenAPI document against the server."""

import asyncio
import io
import json
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import quote

import aiohttp
import jsonschema
import pytest
import yarl

from presence_actors.core.grants import Scope
from presence_actors.core.limits import (
    BROADCASTS_PER_SECOND_MAX,
    CLIENT_FRAME_BYTES_MAX,
    GROUP_BODY_BYTES_MAX,
)
from presence_actors.core.views import ZoneSummary
from presence_actors.core.vocabulary import Err, ErrorCode, Hello, Intent, Set
from presence_actors.edge.auth.console_tokens import console_token
from presence_actors.edge.auth.headers import operator_token
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.http.monitoring import StatusApi
from presence_actors.edge.http.openapi import Operation
from presence_actors.edge.routes import ROUTES, document
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.edge.scripted import KEY, Client, Gateway, Play
from tests.integration.quick_zone import QuickZone

pytestmark = pytest.mark.sockets

DOCUMENT: dict[str, Any] = json.loads(json.dumps(document()))
ALL = mint("shop", key=KEY, scopes=list(Scope))
NONE = mint("alice", key=KEY)
OPERATOR = operator_token([KEY])
WRONG = "no token of ours"
CONSOLE = ("/v1/refusals", "/v1/webhooks", "/v1/zone", "/v1/token")
LISTS = ("/v1/online", "/v1/online/count", "/v1/rooms", "/v1/triggers")
OPERATORS = {"/v1/status": OPERATOR, "/v1/zone": console_token([KEY], "default", 0, 2**32)}
BIG = b" " * (CLIENT_FRAME_BYTES_MAX + 1)

#: More requests than any rate limit allows in a burst.
MANY = 40 + 2 * BROADCASTS_PER_SECOND_MAX
POLL = "/socket/longpoll"
BROADCAST = "/realtime/v1/api/broadcast/{topic}/events/{event}"
SAID_AT_LENGTH = {
    "messages": [{"topic": "lobby", "event": "wave", "payload": {"a": "x" * 70_000}}],
}
SAID = {"messages": [{"topic": "lobby", "event": "wave", "payload": {}}]}

#: A valid URL and body for each (method, path).
FINE: dict[tuple[str, str], tuple[str, object]] = {
    ("get", "/v1/topics/{topic}"): ("/v1/topics/lobby", None),
    ("get", "/v1/topics"): ("/v1/topics?names=lobby,design", None),
    ("get", "/v1/groups/{group}"): ("/v1/groups/staff?size=5", None),
    ("options", "/v1/groups/{group}"): ("/v1/groups/staff", None),
    ("get", "/v1/groups/{group}/members"): ("/v1/groups/staff/members", None),
    ("put", "/v1/groups/{group}/members"): ("/v1/groups/staff/members", {"members": ["bob"]}),
    ("patch", "/v1/groups/{group}/members"): ("/v1/groups/staff/members", {"add": {"ann": "Ann"}}),
    ("get", "/v1/rooms"): ("/v1/rooms", None),
    ("get", "/v1/users"): ("/v1/users?ids=alice", None),
    ("get", "/v1/attention"): ("/v1/attention?ids=alice", None),
    ("options", "/v1/attention"): ("/v1/attention", None),
    ("patch", "/v1/intents"): ("/v1/intents", {"users": ["bob"], "status": "dnd"}),
    ("put", "/v1/triggers/{trigger}/back"): ("/v1/triggers/seat/back", {"user": "bob"}),
    ("delete", "/v1/triggers/{trigger}/back"): ("/v1/triggers/seat/back?user=bob", None),
    ("get", "/v1/events"): ("/v1/events?topics=lobby", None),
    ("get", "/v1/online"): ("/v1/online", None),
    ("get", "/v1/online/count"): ("/v1/online/count", None),
    ("get", "/v1/stats"): ("/v1/stats", None),
    ("get", "/v1/explain"): ("/v1/explain?user=bob", None),
    ("get", "/v1/triggers"): ("/v1/triggers", None),
    ("put", "/v1/triggers/{trigger}"): ("/v1/triggers/seat", {"user": "bob"}),
    ("delete", "/v1/triggers/{trigger}"): ("/v1/triggers/seat?user=bob", None),
    ("get", "/v1/openapi.json"): ("/v1/openapi.json", None),
    ("delete", "/v1/users/{user}/sessions"): ("/v1/users/bob/sessions", None),
    ("delete", "/v1/users/{user}/sessions/{ref}"): (
        "/v1/users/bob/sessions/0123456789abcdef",
        None,
    ),
    ("get", "/v1/users/{user}/intent"): ("/v1/users/bob/intent", None),
    ("patch", "/v1/users/{user}/intent"): ("/v1/users/bob/intent", {"text": "lunch"}),
    ("put", "/v1/users/{user}/intent"): ("/v1/users/bob/intent", {"status": "dnd"}),
    ("delete", "/v1/users/{user}/intent"): ("/v1/users/bob/intent", None),
    ("put", "/v1/users/{user}/activities/{activity}"): (
        "/v1/users/bob/activities/a",
        {"for": "1h"},
    ),
    ("delete", "/v1/users/{user}/activities/{activity}"): ("/v1/users/bob/activities/a", None),
    ("put", "/v1/users/{user}/presence/{session}"): ("/v1/users/bob/presence/door", {}),
    ("delete", "/v1/users/{user}/presence/{session}"): ("/v1/users/bob/presence/door", None),
    ("put", "/v1/users/{user}/hidden-from/{watcher}"): ("/v1/users/bob/hidden-from/eve", None),
    ("delete", "/v1/users/{user}/hidden-from/{watcher}"): ("/v1/users/bob/hidden-from/eve", None),
    ("get", "/v1/users/{user}/hidden-from"): ("/v1/users/bob/hidden-from", None),
    ("patch", "/v1/users/{user}/hidden-from"): ("/v1/users/bob/hidden-from", {"add": ["eve"]}),
    ("get", "/v1/users/{user}/privacy"): ("/v1/users/bob/privacy", None),
    ("put", "/v1/users/{user}/privacy"): ("/v1/users/bob/privacy", {"last_seen": "nobody"}),
    ("delete", "/v1/users/{user}"): ("/v1/users/zoe", None),
    ("get", "/v1/users/{user}/forgotten"): ("/v1/users/zoe/forgotten", None),
    ("post", "/v1/revocations"): ("/v1/revocations", {"user": "bob"}),
    ("post", "/v1/heartbeat"): ("/v1/heartbeat", {"session": "door"}),
    ("delete", "/v1/heartbeat"): ("/v1/heartbeat?session=door", None),
    ("get", "/v1/status"): ("/v1/status", None),
    ("get", "/healthz"): ("/healthz", None),
    ("get", "/readyz"): ("/readyz", None),
    ("get", "/ws"): ("/ws", None),
    ("get", "/socket/websocket"): ("/socket/websocket?vsn=2.0.0", None),
    ("get", "/realtime/v1/websocket"): ("/realtime/v1/websocket?vsn=2.0.0", None),
    ("post", "/realtime/v1/api/broadcast"): ("/realtime/v1/api/broadcast", SAID),
    ("options", "/realtime/v1/api/broadcast"): ("/realtime/v1/api/broadcast", None),
    ("post", BROADCAST): ("/realtime/v1/api/broadcast/lobby/events/wave", {"a": 1}),
    ("options", BROADCAST): ("/realtime/v1/api/broadcast/lobby/events/wave", None),
    ("get", POLL): (POLL + "?vsn=2.0.0", None),
    ("post", POLL): (POLL, None),
    ("options", POLL): (POLL, None),
    ("options", "/v1/topics/{topic}"): ("/v1/topics/lobby", None),
    ("options", "/v1/topics"): ("/v1/topics", None),
    ("options", "/v1/users"): ("/v1/users", None),
    ("options", "/v1/events"): ("/v1/events", None),
    ("options", "/v1/heartbeat"): ("/v1/heartbeat", None),
    ("options", "/v1/users/{user}/intent"): ("/v1/users/alice/intent", None),
    ("options", "/v1/stats"): ("/v1/stats", None),
    **{("get", path): (path, None) for path in CONSOLE},
    **{("options", path): (path, None) for path in (*CONSOLE, *LISTS, "/v1/explain")},
    ("get", "/v1/presence.js"): ("/v1/presence.js", None),
    ("get", "/v1/presence.d.ts"): ("/v1/presence.d.ts", None),
    ("get", "/"): ("/", None),
    ("get", "/static/{name}"): ("/static/style.css", None),
}
#: An invalid URL for each (method, path). For other routes an unknown parameter is enough.
BAD = {
    ("get", "/v1/users"): "/v1/users",
    ("get", "/v1/events"): "/v1/events",
    ("get", "/static/{name}"): "/static/nothing",
    ("post", BROADCAST): f"/realtime/v1/api/broadcast/lobby/events/{'e' * 300}",
    ("post", "/realtime/v1/api/broadcast"): "/realtime/v1/api/broadcast",
}
UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
    "Sec-WebSocket-Protocol": SUBPROTOCOL,
}
SOCKETS = ("/ws", "/socket/websocket", "/realtime/v1/websocket")
FOREIGN = {"Origin": "https://evil.example"}
#: The routes that can report stale data.
STALE = ("/v1/topics/{topic}", "/v1/topics", "/v1/users")

Ask = Callable[..., Awaitable[tuple[int, str, bytes]]]


def asker(gateway: Gateway) -> Ask:
    """Return a function that sends a request and returns the status, media type and body."""

    async def ask(
        method: str, url: str, body: object = None, *, token: str | None = ALL, **headers: str
    ) -> tuple[int, str, bytes]:
        text = body if isinstance(body, bytes) else json.dumps(body).encode()
        data = None if body is None else io.BytesIO(text)
        names = {name.replace("_", "-"): value for name, value in headers.items()}
        if token is not None:
            names["Authorization"] = f"Bearer {token}"
        async with gateway.http.request(
            method, gateway.url + url, data=data, headers=names
        ) as answer:
            is_stream = answer.content_type == "text/event-stream" or answer.status == 101
            found = b"" if is_stream else await answer.read()
            return answer.status, answer.content_type, found

    return ask


def resolver() -> dict[str, Any]:
    """Return the components that a validator needs to resolve references."""
    return {"components": DOCUMENT["components"]}


def check(method: str, path: str, status: int, kind: str, body: bytes) -> None:
    """Check that a response is documented, fits its schema, and has no undocumented field."""
    responses = DOCUMENT["paths"][path][method]["responses"]
    assert str(status) in responses, f"{method} {path} answers {status}: {body[:200]!r}"
    content = responses[str(status)].get("content")
    if content is None:
        assert body == b""
        return
    ((media, spelt),) = content.items()
    assert kind == media
    if "schema" in spelt:
        parsed = json.loads(body)
        jsonschema.Draft202012Validator({**spelt["schema"], **resolver()}).validate(parsed)
        name = spelt["schema"]["$ref"].rpartition("/")[2]
        known = DOCUMENT["components"]["schemas"][name]["properties"]
        assert set(parsed) <= set(known), f"{name} does not say {set(parsed) - set(known)}"


@pytest.mark.slow
def test_the_document_is_sound() -> None:
    """Schemas are valid, references resolve, ids are unique, and parameters are declared."""
    schemas = DOCUMENT["components"]["schemas"]
    for schema in schemas.values():
        jsonschema.Draft202012Validator.check_schema(schema)
    text = json.dumps(DOCUMENT)
    for reference in {part.split('"')[0] for part in text.split('"$ref": "')[1:]}:
        assert reference.rpartition("/")[2] in schemas, reference
    names = [one["operationId"] for path in DOCUMENT["paths"].values() for one in path.values()]
    assert len(names) == len(set(names))
    for path, methods in DOCUMENT["paths"].items():
        for spelt in methods.values():
            declared = {one["name"] for one in spelt["parameters"] if one["in"] == "path"}
            assert declared == {part[1:-1] for part in path.split("/") if part.startswith("{")}


async def test_the_document_needs_no_token(play: Play) -> None:
    """It contains no secret, and explains how to use a token."""
    async with Gateway(key=KEY) as gateway:
        status, body, _ = await gateway.get("/v1/openapi.json")
        assert (status, body) == (200, DOCUMENT)


def _asked(method: str, path: str, status: int) -> tuple[str, object, str, dict[str, str]]:
    """Return the URL, body, token and headers that cause this status."""
    url, body = FINE[method, path]
    more = url + ("&" if "?" in url else "?")
    is_socket = path in SOCKETS
    urls = {
        400: url if is_socket else BAD.get((method, path), more + "surely_unknown=1"),
        404: BAD.get((method, path), url),
        503: more + "max_staleness=5s" if path in STALE else url,
    }
    bodies: dict[int, object] = {
        413: b" " * (GROUP_BODY_BYTES_MAX + 1) if "members" in path and status == 413 else BIG
    }
    tokens = {401: WRONG}
    headers: dict[int, dict[str, str]] = {304: {"If-None-Match": "*"}}
    if path == "/v1/heartbeat" and method != "options":
        bodies[403] = {"session": "door", "rooms": {"user:x": {}}}
    elif path == POLL:
        headers[403], bodies[413] = FOREIGN, 22 * BIG[:50_000]
    elif method == "options":
        headers[403] = FOREIGN
    elif path.startswith("/realtime/v1/api"):
        headers[403] = FOREIGN
        bodies[400], bodies[413] = b"{", SAID_AT_LENGTH
    elif not is_socket:
        tokens[403] = NONE
    if is_socket:
        headers = {
            101: UPGRADE,
            400: {**UPGRADE, "Sec-WebSocket-Protocol": "other"},
            403: {**UPGRADE, **FOREIGN},
            503: UPGRADE,
        }
    found = urls.get(status, url)
    if path == "/socket/websocket":
        found += f"&token={ALL}"
    if path == "/realtime/v1/websocket":
        found += f"&apikey={ALL}"
    return (
        found,
        bodies.get(status, body),
        tokens.get(status, OPERATORS.get(path, ALL)),
        headers.get(status, {}),
    )


async def _provoke(gateway: Gateway, method: str, path: str, status: int) -> tuple[int, str, bytes]:
    """Send the request that should cause this status, and return the response."""
    ask, machine = asker(gateway), gateway.machine
    url, body, token, headers = _asked(method, path, status)
    machine.refusal = Err(code=ErrorCode.KICKED, message="kicked") if status == 409 else None
    if status == 429 and path.endswith(("/intent", "{session}", "{group}")):
        machine.refusal = Err(code=ErrorCode.RATE_LIMITED, message="the quota is used up")
    machine.awaited = ["b/w0"] if status == 202 else []
    if status == 503:
        machine.ready, machine.stale = path != "/readyz", path in STALE
        if path in SOCKETS or path == "/v1/events":
            gateway.driver.drain("as the test has it")
        elif machine.ready and not machine.stale:
            gateway.driver.host.close()
    for _ in range(MANY if status == 429 else 0):
        answer = await ask(method, url, body)
        if answer[0] == status:
            return answer
    return await ask(method, url, body, token=token, **headers)


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        pytest.param(one.method, one.path, status, id=f"{one.method} {one.path} {status}")
        for one in ROUTES
        for status in one.answers
    ],
)
@pytest.mark.usefixtures("no_refill")
async def test_each_documented_response_occurs_and_fits_its_schema(
    play: Play, method: str, path: str, status: int, monkeypatch
) -> None:
    monkeypatch.setattr("presence_actors.edge.http.commands._POLL_SECONDS", 0)

    limits = EdgeLimits(refusal_ms=1)
    zone = StatusApi([KEY], lambda **_: asyncio.sleep(0, {}))
    summary = ZoneSummary(
        zone="a", at=0, offline_is_certain=True, troubles=[], notes=[], processes=[], zones=[]
    )
    summarize = None if status == 503 else lambda: asyncio.sleep(0, summary)
    async with Gateway(
        key=KEY, reads_need_scope=True, limits=limits, status=zone, summarize_zone=summarize
    ) as gateway:
        found, kind, body = await _provoke(gateway, method, path, status)
        assert found == status, body[:300]
        check(method, path, found, kind, body)


@pytest.mark.slow
async def test_answers_of_a_whole_cluster_fit_their_schemas_too(play: Play) -> None:
    """Covers real entries, diffs, pages, and the statistics of a real machine."""
    async with QuickZone() as cluster, aiohttp.ClientSession() as session:
        client = Client(await session.ws_connect(cluster.urls[0] + "/ws", protocols=(SUBPROTOCOL,)))
        await client.say(Hello(token="dev:alice", device="mobile"))
        await client.hear()
        for frame in (
            Set(id=1, topic="room:lobby", meta={"a": {"b": [1, None]}}),
            Set(id=2, topic="room:yard"),
            Intent(id=3, status="dnd", text="busy", until=4_000_000_000_000),
        ):
            await client.say(frame)
            assert (await client.hear())["type"] == "ok"
        base = cluster.urls[0].replace("ws:", "http:")

        async def get(url: str, path: str, **headers: str) -> dict[str, Any]:
            async with session.get(base + url, headers=headers) as answer:
                body = await answer.read()
                check("get", path, answer.status, answer.content_type, body)
                assert answer.status == 200
                return dict(json.loads(body))

        room = await get("/v1/topics/lobby?limit=1", "/v1/topics/{topic}")
        assert [entry["key"] for entry in room["entries"]] == ["alice"]
        await get(f"/v1/topics/lobby?cursor={room['cursor']}", "/v1/topics/{topic}")
        await get("/v1/users?ids=alice,nobody", "/v1/users")
        await get("/v1/topics?names=lobby,yard,nowhere", "/v1/topics")
        await get("/v1/rooms?limit=1", "/v1/rooms", Authorization="Bearer dev-server:x")
        await get(
            "/v1/attention?ids=alice,nobody", "/v1/attention", Authorization="Bearer dev-server:x"
        )
        await get("/v1/stats", "/v1/stats")
        await get("/readyz", "/readyz")
        await get("/v1/explain?user=alice", "/v1/explain", Authorization="Bearer dev-server:x")


@pytest.mark.parametrize("one", [pytest.param(one, id=str(one.path)) for one in ROUTES])
async def test_middleware_errors_are_documented_for_every_route(play: Play, one: Operation) -> None:
    """These are a foreign host name at an open gateway, and a URL that is not UTF-8."""
    async with Gateway() as gateway:
        url, body = FINE[one.method, one.path]
        ask = asker(gateway)
        foreign = await ask(one.method, url, body, token=None, Host="evil.example")
        assert foreign[0] == 403
        check(one.method, one.path, *foreign)
        if one.path not in SOCKETS:
            broken = url + ("&" if "?" in url else "?") + "a=%ff"
            unread = await ask(one.method, broken, body, token=None)
            assert unread[0] == 400
            check(one.method, one.path, *unread)


#: Values of each type, on both sides of the limits.
VALUES = [
    *("", "a", "a\tb", "user:", "room:", "30s", "away", "invisible", "0123456789abcdef"),
    *("x" * (length + more) for length in (16, 32, 128, 140) for more in (0, 1)),
    *("x" * 257, None, True, -1, 0, 1, 1_000, 1_001, 10**11, 10**14),
    *([], [""], ["a,b", "c"], ["user:"], ["a"] * 2_001, {}, {"": {}}, {"a": {}}),
    "WyJhIix7InVzZXIiOiJiIn1d",  # A place among triggers.
]


def _allowed(schema, values):
    validator = jsonschema.Draft202012Validator({**schema, **resolver()})
    return [*filter(validator.is_valid, values)]


def _spelt(value) -> str:
    if isinstance(value, list):
        return ",".join(map(_spelt, value))
    return quote(value, safe="") if isinstance(value, str) else json.dumps(value)


def _allowed_requests(method: str, path: str):
    """Yield URLs and bodies that the document allows, and that differ from `FINE` in one value."""
    operation, (url, body) = DOCUMENT["paths"][path][method], FINE[method, path]
    start, query = url.partition("?")[0], yarl.URL(url).query
    for parameter in operation["parameters"]:
        name, values = parameter["name"], _allowed(parameter["schema"], VALUES)
        assert values, name
        for value in map(_spelt, values):
            if parameter["in"] == "path":
                parts = zip(path.split("/"), start.split("/"), strict=True)
                yield "/".join(value if one == f"{{{name}}}" else fine for one, fine in parts), body
            elif parameter["in"] == "query":
                # OpenAPI cannot say that one parameter needs another.
                pairs = {**query, name: value} | ({"cursor": "a"} if name == "wait" else {})
                yield f"{start}?{'&'.join(map('='.join, pairs.items()))}", body
    content = operation.get("requestBody", {}).get("content", {})
    if schema := content.get("application/json", {}).get("schema"):
        named = DOCUMENT["components"]["schemas"].get(schema.get("$ref", "").rpartition("/")[2])
        changes = [{field: value} for field in (named or schema)["properties"] for value in VALUES]
        assert _allowed(schema, [body])
        bodies = [{}, *changes, *(body | change for change in changes)]
        yield from ((url, one) for one in _allowed(schema, bodies))


@pytest.mark.slow
async def test_no_request_that_the_document_allows_is_malformed() -> None:
    refused = {}
    zone = StatusApi([KEY], lambda **_: asyncio.sleep(0, {}))
    async with Gateway(key=KEY, status=zone) as gateway:
        for route in (one for one in ROUTES if one.scope):
            for number, (url, body) in enumerate(_allowed_requests(route.method, route.path)):
                token = mint(f"shop{number}", key=KEY, scopes=list(Scope))  # Within any rate limit.
                token = OPERATOR if route.path == "/v1/status" else token
                async with gateway.http.request(
                    route.method,
                    yarl.URL(gateway.url + url, encoded=True),
                    json=body,
                    headers={"Authorization": f"Bearer {token}"},
                ) as answer:
                    if answer.status in (400, 404):
                        refused[route.request] = await answer.text()
    assert not refused
