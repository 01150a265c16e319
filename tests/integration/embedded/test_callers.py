"""What pages, phones, frameworks and greedy callers send to a real server."""

import datetime as dt
import json
import time
import uuid
from types import SimpleNamespace

import aiohttp
import jwt
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from presence_actors import UsageError
from presence_actors.backend import AsyncBackend
from presence_actors.cli.act.gateways import get_topic
from presence_actors.config import AbuseLimits
from presence_actors.core.grants import Scope
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

APPS = ["capacitor://localhost", "tauri://localhost", "safari-web-extension://3F2A-B1"]


@pytest.fixture(scope="module")
def server():
    with Server(open=True, allowed_origins=APPS, limits=AbuseLimits(user_reads=200)) as server:
        yield server


async def ask(server, request, token, body=None, **headers):
    method, path = request.split()
    headers["Authorization"] = f"Bearer {token}"
    async with aiohttp.request(method, server.http_url + path, json=body, headers=headers) as got:
        return got.status, got.headers if method == "OPTIONS" else await got.json()


@pytest.mark.parametrize("origin", APPS)
async def test_an_app_may_use_its_own_token_from_its_own_scheme(server, origin):
    for path in ("/v1/heartbeat", "/v1/users/ann/intent"):
        status, headers = await ask(server, f"OPTIONS {path}", "", Origin=origin)
        assert (status, headers["Access-Control-Allow-Origin"]) == (204, origin)
        assert {"PUT", "PATCH", "DELETE"} < {*headers["Access-Control-Allow-Methods"].split(", ")}
        assert (await ask(server, f"OPTIONS {path}", "", Origin=f"{origin}.evil"))[0] == 403


async def test_a_read_counts_by_its_size(server):
    request = "GET /v1/users?" + "&".join(f"ids={uuid.uuid4()}" for _ in range(1_000))
    token = server.token("poller")
    assert [(await ask(server, request, token))[0] for _ in range(3)] == [200, 200, 429]


async def test_a_url_that_is_too_long_gets_its_limit(server):
    users = ",".join(str(uuid.uuid4()) for _ in range(2_000))
    status, body = await ask(server, f"GET /v1/events?users={users}", server.token("ann"))
    assert (status, body["code"], "49152 bytes" in body["message"]) == (400, "too_long", True)


@pytest.mark.parametrize("path", ["/v1/stats", "/readyz"])
async def test_the_figures_of_all_tenants_need_a_scope(server, path):
    for scopes in ([], [Scope.READ]):
        token = mint("ann", key=server.token_key, scopes=scopes)
        status, body = await ask(server, f"GET {path}", token)
        assert (status, bool(body.get("machine"))) == (200, bool(scopes))


@pytest.mark.parametrize(("ttl_s", "lease_s"), [(6, 40), (600, 615), (7_200, 3_600)])
async def test_a_heartbeats_lease_ends_a_grace_period_after_its_token(server, ttl_s, lease_s):
    token, body = server.token("phone", ttl_s=ttl_s), {"session": "s", "lease": "1h"}
    _, answer = await ask(server, "POST /v1/heartbeat", token, body)
    assert lease_s - 5 < answer["lease_ms"] / 1_000 <= lease_s


async def test_half_a_character_is_replaced_in_a_profile_and_refused_in_an_id(server):
    half, body = "Anna\ud83d", {"session": "s", "rooms": {"halves": {}}}
    claims = {"sub": "anna", "aud": "presence", "iat": int(time.time()), "exp": time.time() + 60}
    foreign = jwt.encode({**claims, "presence_profile": {"name": half}}, server.token_key)
    for token in (foreign, server.token("bo", profile={"name": half})):
        assert (await ask(server, "POST /v1/heartbeat", token, body))[0] == 200
    assert [one.profile for one in server.backend.room("halves").entries] == 2 * [
        {"name": "Anna\ufffd"}
    ]
    token = jwt.encode({**claims, "sub": half}, server.token_key)
    assert "surrogate" in (await ask(server, "POST /v1/heartbeat", token, body))[1]["message"]
    with pytest.raises(UsageError, match='shorten or leave out "avatar"'):
        server.token("bo", profile={"name": "Bo", "avatar": 1_100 * "x"})


def test_values_as_frameworks_make_them_work_or_name_their_argument(server):
    class SafeString(str):  # noqa: SLOT000
        def __str__(self):
            return self

    safe, kit, until = SafeString("safe"), server.backend, "2099-01-01T00:00:00Z"
    kit.set_intent(safe, "dnd", text=safe, until=until)
    assert (kit.intent(safe).text, kit.intent(safe).until) == ("safe", 4_070_908_800_000)
    assert kit.permit(safe, join=[safe], profile={"name": safe})
    with server.connect(safe, profile={"name": safe}) as client:
        client.join(safe, meta={"name": safe})
    for bad in (dt.date(2099, 1, 1), "tomorrow", until[:10], float("nan")):
        with pytest.raises(UsageError, match="until = "):
            kit.set_intent("safe", "dnd", until=bad)


async def test_the_api_is_found_beside_a_socket_of_another_name(server):
    """The path `/live` leads nowhere here, as at a proxy that takes only upgrades there."""
    url = f"{server.url}/live"
    assert await AsyncBackend(url, key=server.token_key).absent(["nobody"]) == ["nobody"]
    assert json.loads(get_topic(url, "empty", server.token("ann"), page=None))["entries"] == []


async def test_no_command_goes_to_another_program_at_the_root(server):
    with_token = []

    async def answer(request):
        with_token.extend([request.path] if "Authorization" in request.headers else [])
        return web.Response(status=404) if "live" in request.path else web.json_response({})

    async with RawTestServer(answer) as app:
        with pytest.raises(UsageError, match="check the URL"):
            await AsyncBackend(str(app.make_url("/live")), key=server.token_key).forget("ann")
    assert with_token == ["/live/v1/users/ann"]


def test_a_faked_clock_is_named_at_once(server, monkeypatch):
    monkeypatch.setattr("presence_actors.embedded.time", clock := SimpleNamespace(**vars(time)))
    clock.time = lambda: 1.6e9
    with pytest.raises(UsageError, match=r"clock was set back.*time-machine"):
        server.wait_for("ann", "offline")
    clock.monotonic = lambda: 1.6e9
    with pytest.raises(UsageError, match="freezegun"):
        Server().start().stop()
