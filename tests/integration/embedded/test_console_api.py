"""The routes of the console on two nodes: what they tell, and whom."""

import asyncio
import json
import logging
import re

import pytest

from presence_actors import connect
from presence_actors.core.grants import Scope
from presence_actors.embedded import Server
from presence_actors.runtime.gateway_urls import get
from presence_actors.signing.names import Prefix
from presence_actors.signing.tokens import mint
from tests.command_line import run_here
from tests.integration.free_ports import first_of_free_ports
from tests.integration.mistakes import KEY, App, expired
from tests.integration.serving import serving

ROUTES = ("/v1/refusals", "/v1/webhooks", "/v1/triggers", "/v1/zone")


def explainer(namespace="default"):
    return mint("support", key=KEY, namespace=namespace, scopes=[Scope.EXPLAIN])


async def listed(app, token):
    found = (await app.get("/v1/refusals", token))["refusals"]
    return sorted((one["user"] or "", one["code"]) for one in found)


async def test_explain_has_her_refusals_from_another_gateway_and_the_log_has_no_name(caplog):
    caplog.set_level(logging.DEBUG, "presence_actors.edge")
    async with App() as app:
        await app.join_with_a_wrong_permit("annika")
        for _ in range(2):
            assert (await app.say_hello(expired("annika")))["code"] == "token_expired"
        late, wrong = (await app.get("/v1/explain?user=annika", explainer()))["refusals"]
    assert wrong["message"] == "annika may not join table:ann; the permit opens table-ann"
    assert (wrong["action"], wrong["target"], wrong["gateway"]) == (
        "join",
        "room:table:ann",
        "a/g1",
    )
    assert (late["code"], late["count"]) == ("token_expired", 2)
    assert "ClientRefused" in caplog.text
    assert "ann" not in caplog.text


@pytest.mark.parametrize(
    "path",
    [
        "/socket/websocket?vsn=2.0.0&token=",
        "/socket/longpoll?token=",
        "/v1/events?users=bob&token=",
    ],
)
async def test_an_expired_token_is_listed_under_its_user_whatever_the_protocol(path):
    async with App() as app:
        headers = {"Upgrade": "websocket", "Connection": "Upgrade"} if "websocket" in path else {}
        async with app.http.get(app.server.http_url + path + expired("ann"), headers=headers):
            assert await listed(app, explainer()) == [("ann", "token_expired")]


async def test_a_tenant_sees_its_own_and_only_an_operator_those_without_a_valid_token():
    async with App() as app:
        await app.join_with_a_wrong_permit("ann")
        await app.join_with_a_wrong_permit("bea", namespace="other")
        await app.say_hello(expired("ann", key=b"thirty-two bytes of a forger ..."))
        await app.say_hello(expired("ann", aud="another-app"))
        await app.connect_from("https://wrong.example")

        assert await listed(app, explainer()) == [("ann", "forbidden")]
        assert await listed(app, explainer("other")) == [("bea", "forbidden")]
        unverified = [("", "forbidden_origin"), ("", "token_expired"), ("", "unauthorized")]
        assert await listed(app, app.operator_token()) == [*unverified, ("ann", "forbidden")]
        hers = (await app.get("/v1/explain?user=ann", app.operator_token()))["refusals"]
        assert [one["code"] for one in hers] == ["forbidden"]

        found = await app.until("/v1/webhooks", explainer("other"), lambda text: "bea" in text)
        assert [(one["user"], one["answer"]) for one in found["webhooks"]] == [
            ("bea", "status 200: thanks")
        ]
        await app.get("/v1/zone", explainer(), status=403)
        zone = await app.get("/v1/zone", app.operator_token())
        assert [(one["name"], one["connections"]) for one in zone["processes"]] == [
            ("node-0", 0),
            ("node-1", 2),
        ]


async def test_no_other_scope_opens_them_and_a_link_neither_writes_nor_lasts():
    async with App() as app:
        others = [scope for scope in Scope if scope not in (Scope.EXPLAIN, Scope.TRIGGER)]
        revoked, link = explainer(), app.operator_token()
        await app.kit.revoke("support")
        await app.until("/v1/explain?user=support", link, lambda text: '"revoked_up_to": 1' in text)
        for path in ROUTES:
            await app.get(path, mint("shop", key=KEY, scopes=others), status=403)
            await app.get(path, revoked, status=401)
            await app.get(path, link)
        await app.get("/v1/users/ann/sessions", link, method="DELETE", status=401)
        await app.get("/v1/heartbeat", link, method="POST", status=401)
        await app.get("/v1/status", link, status=401)
        assert (await app.say_hello(link))["code"] == "unauthorized"
        other_tenant = link.replace(b"default".hex(), b"other".hex())
        for wrong in (app.operator_token(ttl_s=-1), other_tenant, link[:-1], "console.é"):
            await app.get("/v1/refusals", wrong, status=401)


async def test_revoking_all_tokens_ends_the_links_to_that_namespace():
    paths = (*ROUTES, "/v1/explain?user=ann", "/v1/users?ids=ann", "/v1/topics/hall", "/v1/online")
    paths += ("/v1/online/count", "/v1/rooms", "/v1/stats", "/v1/token", "/v1/events?users=ann")

    def status(path, token):
        return get(app.server.urls[1], path, token, silence_s=5)[0]

    async with App() as app:
        link, other = app.operator_token(), app.operator_token("other")
        headers = {"Authorization": f"Bearer {link}"}
        async with app.http.get(
            f"{app.server.http_url}/v1/events?users=ann", headers=headers
        ) as sse:
            assert sse.status == 200
            await app.kit.revoke_all()
            await asyncio.wait_for(sse.read(), 5)
        for path in paths:  # The stream comes last, since it would never end if it opened.
            assert status(path, link) == 401, path
        assert status("/v1/zone", other) == 200
        await asyncio.sleep(1)  # What is signed from the next second on is valid.
        assert status("/v1/explain?user=ann", app.operator_token()) == 200


@pytest.mark.parametrize(
    ("path", "prefix"),
    [("/socket/websocket?token=", "room:"), ("/realtime/v1/websocket?apikey=", "realtime:")],
)
async def test_a_topic_without_its_prefix_is_named_to_the_client_and_the_console(path, prefix):
    async with App() as app:
        url = f"{app.server.url}{path}{app.kit.token('ann', join=['team'])}&vsn=2.0.0"
        async with app.http.ws_connect(url) as socket:
            await socket.send_json(["1", "1", "chat:team", "phx_join", {}])
            reply = (await socket.receive_json())[4]["response"]
        (refusal,) = (await app.get("/v1/refusals", explainer()))["refusals"]
    reason = f"unmatched topic 'chat:team'; begin it with '{prefix}'"
    assert (reply["reason"], refusal["message"], refusal["user"]) == (reason, reason, "ann")


@pytest.mark.slow
async def test_notable_triggers_are_only_the_mistaken_and_only_for_who_may_see_the_hidden():
    async with App() as app:
        await app.set_triggers_around_a_mistake()
        path = "/v1/triggers?notable=true&limit="
        await app.until(f"{path}1000", explainer(), lambda text: "misspelt" in text)
        first = await app.get(f"{path}1", explainer())
        (found,) = first["triggers"]
        assert (found["id"], found["is_unseen"]) == ("misspelt", True)
        assert found["due_at"] - found["set_at"] == pytest.approx(36 * 3_600_000, abs=5_000)
        rest = await app.get(f"{path}1&page={first['next']}", explainer())
        assert (rest["triggers"], rest["next"]) == ([], None)
        resting = (await app.get("/v1/triggers?user=ann", explainer()))["triggers"]
        assert [one["due_at"] for one in resting] == [None] * 200
        await app.get(f"{path}1", mint("shop", key=KEY, scopes=[Scope.TRIGGER]), status=403)


@pytest.mark.slow
async def test_a_fired_trigger_is_notable_unless_its_user_has_left_before_or_is_invisible():
    async with App() as app:
        await app.kit.set_intent("ivy", "invisible")
        await app.user("ivy", "hall")
        lea = await app.user("lea", "hall")
        await app.until("/v1/rooms", app.operator_token(), lambda text: "hall" in text)
        await lea.close()
        await app.until("/v1/rooms", app.operator_token(), lambda text: "hall" not in text)
        for user in ("ivy", "lea", "ben"):
            await app.kit.when_gone("seat", user=user, room="hall", after_s=5)
        await app.until("/v1/webhooks", explainer(), lambda text: text.count('"seat"') == 3)
        found = await app.get("/v1/webhooks?notable=true", explainer())
    assert [(one["user"], one["is_unseen"]) for one in found["webhooks"]] == [("ben", True)]


@pytest.mark.slow
def test_a_link_outlasts_restarts_unless_they_get_another_secret(tmp_path):
    states = {"PRESENCE_STATE_DIR": str(tmp_path / "state")}
    for name in ("key", "secret"):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(KEY + name.encode())
    flags = ("--port", first_of_free_ports(1), "--jwt-key-file", tmp_path / "key")
    secret = ("--secret-file", str(tmp_path / "secret"))

    def statuses(*more):
        with serving(*flags, *more, **states) as served:
            found = [get(served.url, "/v1/zone", token, silence_s=5)[0] for token in tokens]
            served.process.kill()
        return found

    with serving(*flags, **states):
        links = (run_here("console", *more, **states).stdout for more in ((), secret))
        tokens = [link.strip().partition("#token=")[2] for link in links]
    kept = b"".join(path.read_bytes() for path in tmp_path.glob("state/a/*") if path.is_file())
    assert tokens[0].rpartition(".")[2].encode() not in kept
    assert statuses() == [200, 401]
    assert statuses() == [200, 401]
    assert statuses(*secret) == [401, 200]


async def test_a_token_in_the_wrong_place_is_not_kept():
    async with App() as app:
        token = app.kit.token("ann", join=["lobby"])
        await app.get(f"/v1/topics/{token[:100]}", token, status=403)
        text = json.dumps(await app.get("/v1/refusals", explainer()))
    assert "may not join or watch (a token)" in text
    assert "eyJ" not in text


@pytest.mark.slow
async def test_forgetting_a_user_erases_what_the_console_has_of_her():
    async with App() as app:
        link = app.operator_token()
        app.failing["annika"] = "no such user: annika"
        await app.join_with_a_wrong_permit("annika")
        await app.join_with_a_wrong_permit("bob")
        await app.get("/v1/users?ids=annika", app.kit.token("eve", join=["lobby"]), status=403)
        await app.until("/v1/webhooks", link, lambda text: "no such user" in text and "bob" in text)
        old_token = app.kit.token("annika")

        del app.failing["annika"]
        await app.kit.forget("annika")
        await app.say_hello(old_token)
        await app.say_hello(expired("annika"))
        await app.user("cho")
        # Her last webhook, the `offline`, goes out before that of a later login.
        await app.until("/v1/webhooks", link, lambda text: "cho" in text)
        assert await listed(app, link) == [("bob", "forbidden")]
        assert "annika" not in json.dumps(await app.get("/v1/webhooks", link))


async def test_a_search_finds_parts_of_names_in_any_case_but_no_invisible_user():
    async with App() as app:
        link = app.operator_token()
        await app.user("Zoë", "Café:1", "lobby")
        await app.user("bob", "lobby")
        await (await app.user("zoë2", "café:2")).set_intent("invisible")
        await app.until("/v1/online/count", link, lambda text: '"count": 2' in text)
        users = (await app.get("/v1/online?search=OE%CC%88", link))["users"]
        assert [one["user"] for one in users] == ["Zoë"]
        found = await app.until("/v1/rooms?search=AFÉ", link, lambda text: text.count("caf") == 0)
        assert [one["room"] for one in found["rooms"]] == ["Café:1"]
        assert (await app.get("/v1/rooms?search=room:", link))["rooms"] == []


async def test_the_console_finds_an_invisible_user_only_at_a_table_that_shows_her():
    async with App() as app:
        link, rooms = app.operator_token(), ["table-1", "table-2", "lobby"]
        await app.kit.set_intent("ivy", "invisible")
        token = app.kit.token("ivy", join=rooms, visible_in=[Prefix("table-")])
        async with connect(app.server.urls[1], token) as ivy:
            for room in reversed(rooms):
                await ivy.join(room)
            await app.user("bob")
            found = await app.until("/v1/rooms", link, lambda text: text.count("table-") == 2)
            assert sorted(one["room"] for one in found["rooms"]) == rooms[:2]
            found = await app.get("/v1/rooms?search=E-2", link)
            assert [(one["room"], one["users"]) for one in found["rooms"]] == [("table-2", 1)]
            assert (await app.get("/v1/online?search=ivy", link))["users"] == []
            posted = await app.until("/v1/webhooks", link, lambda text: "bob" in text)
            assert [one["user"] for one in posted["webhooks"]] == ["bob"]


@pytest.mark.slow
async def test_explain_says_whether_a_webhook_was_accepted_or_fails():
    async with App() as app:
        app.failing["ann"] = "no such\n user"
        await app.user("ann")
        await app.user("bob")
        for user, words, done in (("ann", '"attempts": 2', 0), ("bob", "accepted: online", 1)):
            path = f"/v1/explain?user={user}"
            found = await app.until(path, explainer(), lambda text: words in text)  # noqa: B023
            assert [one["reason"] for one in found["transitions"]].count("webhook_done") == done
        await app.join_with_a_wrong_permit("ann")
        words = ("explain", "ann", "--url", app.server.url, "--token", explainer())
        printed = " ".join(run_here(*words).stdout.split())
    assert re.search("failed at attempt [2-9]; status 500: no such user", printed)
    assert "a/g1 forbidden ann may not join table:ann; the permit opens table-ann" in printed


@pytest.mark.slow
def test_the_command_prints_an_operators_link_or_with_a_key_a_tenants(tmp_path):
    states = {"PRESENCE_STATE_DIR": str(tmp_path / "state")}
    (key := tmp_path / "key").touch(0o600)
    key.write_bytes(KEY)

    def bearer(*flags):
        done = run_here("console", *flags, **states)
        page, _, token = done.stdout.strip().partition("#token=")
        assert page == f"{served.http_url}/", done
        found = json.loads(get(page, "/v1/token", token, silence_s=5)[1])
        assert found["scopes"] == ["presence:read", "presence:list", "presence:explain"]
        return found["namespace"], found["is_operator"]

    with serving("--port", first_of_free_ports(1), "--jwt-key-file", key, **states) as served:
        assert bearer() == ("default", True)
        assert bearer("--ns", "shop", "--key-file", str(key)) == ("shop", False)
        secret = str(next((tmp_path / "state").rglob("cluster_secret")))
        assert bearer("--url", served.url, "--secret-file", secret) == ("default", True)
        for flags, words in (
            (("--url", served.url), "nothing to sign a link with"),
            (("--ttl", "2d"), "up to 24h"),
            (("--ns", "a/b"), "--ns 'a/b'"),
        ):
            done = run_here("console", *flags, **states)
            assert (done.returncode, words in " ".join(done.stderr.split())) == (2, True), done


@pytest.mark.slow
@pytest.mark.parametrize("needs_scope", [False, True])
def test_presence_watch_makes_nobody_online_unless_no_stream_opens(needs_scope):
    with Server(open=True, reads_need_scope=needs_scope) as server:
        done = run_here(
            "watch", "eve", "--url", server.url, "--token", server.token("eve"), "--for", "10ms"
        )
        assert (done.returncode, "eve" in done.stdout) == (0, True), done
        assert bool(server.backend.explain("eve")["transitions"]) is needs_scope
        assert ("is online while this runs" in done.stderr) is needs_scope
