"""Profiles, activities and phones, from the kit and the client through a real server."""

import asyncio
import json
from datetime import timedelta
from http.client import HTTPConnection

import pytest

import presence_actors
from presence_actors import Join, Knobs, Message, Status, Unavailable, Update, UsageError
from presence_actors.backend import Prefix
from presence_actors.client.blocking import connect
from presence_actors.core.grants import Scope
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.command_line import run_here

pytestmark = pytest.mark.sockets

HOUR = timedelta(hours=1)
ADMIN = {"role": "admin"}


@pytest.fixture(scope="module")
def server():
    with Server(knobs=Knobs(grace_connection_ms=500)) as server:
        yield server


def request(server, token, line, body):
    connection = HTTPConnection(server.http_url.removeprefix("http://"), timeout=10)
    connection.request(*line.split(), json.dumps(body), {"Authorization": f"Bearer {token}"})
    answer = connection.getresponse()
    found = answer.status, json.loads(answer.read() or "{}").get("message")
    connection.close()
    return found


def until(stream, condition):
    while not condition(event := stream.get(10)):
        pass
    return event


def test_a_rename_is_one_update_and_an_equal_refresh_is_none(server):
    kit, name, role = server.backend, {"name": "Ann", "role": "guest"}, {"role": "mod"}
    with connect(server.url, lambda: kit.token("ann", profile=name)) as ann:
        room = ann.join("guild", permit=lambda: kit.permit("ann", join=["guild"], profile=role))
        for signed, change in ((name, {"name": "Anne"}), (role, ADMIN)):
            ann.refresh()
            signed.update(change)
            ann.refresh()
            event = until(room.stream, lambda one: not isinstance(one, Join))
            assert (type(event), event.entry.profile) == (Update, name | role)


def test_an_invisible_user_sits_and_types_at_her_table_and_is_offline(server):
    with server.connect("ivy", visible_in=[Prefix("table-")]) as ivy, server.connect("joe") as joe:
        ivy.set_intent("invisible")
        watched = joe.join("table-1")
        watched.listen()
        table = ivy.join("table-1")
        until(watched.stream, lambda one: isinstance(one, Join) and one.user == "ivy")
        table.keystroke()
        table.send("move", "e4")
        assert until(watched.stream, lambda one: isinstance(one, Message)).user == "ivy"
        assert watched.typists == ["ivy"]
        assert server.backend.statuses(["ivy"])["ivy"].status == "offline"
        explained = run_here(
            "explain", "ivy", "--url", server.url, PRESENCE_JWT_KEY=server.token_key.decode()
        )
        assert "shown even while invisible in room:table-1" in explained.stdout
        assert "ivy" not in [one.user for one in server.backend.online()]
        assert {one.room: one.users for one in server.backend.rooms()}["table-1"] == 2


def test_a_refresh_that_fails_says_why_and_the_session_goes_on(server):
    tokens = [server.token("ben"), "forged", server.token("ben")]
    with connect(server.url, tokens.pop) as ben:
        with pytest.raises(UsageError, match="refresh: the token is not valid"):
            ben.refresh()
        ben.refresh()
        with pytest.raises(Unavailable, match="no token: pop from empty list"):
            ben.refresh()
        ben.set_status("away")
        assert ben.inspect().resume == 0


async def test_a_slow_earlier_token_cannot_follow_that_of_a_refresh(server):
    fetches, slow = asyncio.Queue(), asyncio.Future()
    tokens = [server.token("bo", join=["attic"]), slow, server.token("bo")]

    def token():
        fetches.put_nowait(tokens[-1])
        return tokens.pop()

    async with presence_actors.connect(server.url, token) as bo:
        earlier = asyncio.create_task(bo.refresh())
        while await fetches.get() is not slow:
            pass
        earlier.cancel()
        await bo.refresh()
        slow.set_result(server.token("bo", profile=ADMIN))
        await asyncio.sleep(0)
        await bo.join("attic")
        assert server.backend.explain("bo")["entries"][0]["profile"] == {}


def test_only_a_token_or_an_app_server_gives_an_http_session_a_profile(server):
    token, beat = server.token("cy", join=["hall"], profile={"name": "Cy"}), {"session": "phone"}
    room = server.connect("viewer").open().observe("hall")
    assert request(server, token, "POST /v1/heartbeat", beat | {"profile": ADMIN})[0] == 400
    assert request(server, token, "PUT /v1/users/cy/presence/p", {"profile": ADMIN})[0] == 403
    beat |= {"rooms": {"hall": {"profile": ADMIN, "presence_profile": ADMIN}}}
    assert request(server, token, "POST /v1/heartbeat", beat | {"activities": {"a": {}}})[0] == 200
    assert room.stream.get(10).entry.profile == {"name": "Cy"}
    server.wait_for("cy", "online", activities={"a": {}})
    server.backend.publish("bot", "one", rooms={"hall": {}}, profile=ADMIN)
    assert room.stream.get(10).entry.profile == ADMIN
    shop = mint("shop", key=server.token_key, scopes=[Scope.PUBLISH], profile={"name": "Shop"})
    assert request(server, shop, "POST /v1/heartbeat", beat)[0] == 200
    assert room.stream.get(10).entry.profile == {"name": "Shop"}


def test_overlapping_meetings_leave_the_text_and_invisible_untouched(server):
    kit, name = server.backend, "calendar / work"
    kit.set_intent("di", "invisible", text="at home")
    chosen, di = kit.intent("di"), server.connect("di").open()
    kit.set_activity("di", name, {"text": "First"}, until=HOUR)
    kit.set_activity("di", name, {"text": "Second"}, until=2 * HOUR)
    kit.set_activity("di", "push", {}, until=timedelta(days=30), offline=True)
    server.wait_for("di", "offline", activities={"push": {}})
    assert (kit.intent("di"), kit.absent(["di"])) == (chosen, ["di"])
    di.set_intent("online", text="back")
    server.wait_for("di", "online", activities={name: {"text": "Second"}, "push": {}})
    changes = kit.changes(users=["di"])
    statuses = (one for one in changes if isinstance(one, Status))
    assert name in next(statuses).activities
    kit.clear_activity("di", name)
    assert ((last := next(statuses)).text, last.activities) == ("back", {"push": {}})
    changes.close()
    with pytest.raises(TimeoutError, match="di has the activities"):
        server.wait_for("di", "online", activities={}, timeout_s=0)


def test_a_suspended_phone_is_idle_then_leaves_and_returns_whole(server):
    desktop = server.connect("eve").open()
    friends, game = desktop.watch(["eve"]).stream, {"game": {"text": "Chess"}}
    phone = server.connect("eve", device="mobile", profile={"name": "Eve"}).open()
    room = phone.join("club")
    phone.set_activity("game", game["game"])
    until(friends, lambda status: status.activities == game)
    phone.suspend()
    until(friends, lambda status: status.idle_devices == ["mobile"])
    assert until(friends, lambda status: status.devices == ["desktop"]).activities == {}
    phone.resume()
    back = friends.get(10)
    assert (back.devices, back.idle_devices, back.activities) == (["desktop", "mobile"], [], game)
    until(room.stream, lambda event: isinstance(event, Join))
    assert [entry.profile for entry in room.who()["eve"]] == [{"name": "Eve"}]


@pytest.mark.parametrize(
    ("path", "body", "words"),
    [
        ("activities/a", {}, "needs an end"),
        ("activities/a", {"until": 1_764_000_000}, "milliseconds"),
        ("activities/a", {"for": "31d"}, "30 days"),
        ("activities/a", {"for": "1h", "data": {"a": "x" * 505}}, "at most 512"),
        ("activities/" + "a" * 33, {"for": "1h"}, "at most 32"),
        ("presence/p", {"profile": {"a": "x" * 505}}, "at most 512"),
        ("presence/p", {"activities": {name: {} for name in "abcde"}}, "4 activities"),
    ],
)
def test_a_request_over_a_limit_is_told_the_limit(server, path, body, words):
    token = mint("shop", key=server.token_key, scopes=list(Scope))
    status, message = request(server, token, f"PUT /v1/users/fay/{path}", body)
    assert status == 400
    assert words in message


def test_a_user_cannot_set_an_activity_that_outlives_the_session(server):
    line = "PUT /v1/users/gus/activities/a"
    assert request(server, server.token("gus"), line, {"for": "1h"})[0] == 403


@pytest.mark.parametrize("data", [{"a": "x" * 505}, {"a": float("nan")}, {"a": object()}, "text"])
def test_invalid_data_is_a_usage_error_and_the_connection_goes_on(server, data):
    with server.connect("hal") as hal:
        for call in (
            lambda: server.token("hal", profile=data),
            lambda: server.backend.publish("hal", "p", profile=data),
            lambda: server.backend.set_activity("hal", "a", data, until=HOUR),
            lambda: hal.set_activity("a", data),
        ):
            with pytest.raises(UsageError):
                call()
        hal.set_activity("a", {"a": "x" * 504})


@pytest.mark.slow
def test_the_commands_show_profiles_and_activities_as_text(server):
    text, kit = "[red]:x:\x1b[2J\x9b\u202e\n", server.backend
    ida = server.connect("ida", profile={"name": text}).open()
    ida.join("den", permit=kit.permit("ida", join=["den"], profile={"role": text}))
    ida.set_activity("game", {"text": text})
    kit.set_activity("ida", "call", {"with": text}, until=HOUR)
    server.wait_for("ida", "online", activities={"game": {"text": text}, "call": {"with": text}})
    shown = '"[red]:x:\\u001b[2J\ufffd\ufffd\\n"'
    for line, labels in {
        "who den": ['"name":', '"role":'],
        "watch ida --for 1ms": ['"text":', '"with":'],
        "explain ida": ['backend: {"call": {"with":', 'profile {"name":', '"role":', '"text":'],
    }.items():
        key = server.token_key.decode()
        out = run_here(*line.split(), "--url", server.url, PRESENCE_JWT_KEY=key).stdout
        assert [label for label in labels if f"{label} {shown}" not in out] == []
        assert out.replace("\n", "").isprintable()
