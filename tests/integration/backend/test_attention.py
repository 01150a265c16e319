"""Attention, triggers for arrivals and the statuses of many, through the kit and a real server."""

import json
from datetime import timedelta
from http.client import HTTPConnection

import pytest

from presence_actors import Knobs
from presence_actors.backend import Attention
from presence_actors.core.grants import Scope
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.integration.polling import until
from tests.integration.receiver import WebhookReceiver

pytestmark = pytest.mark.sockets

KEY = b"w" * 32


@pytest.fixture(scope="module")
def app():
    with WebhookReceiver(KEY).in_thread() as app:
        yield app


@pytest.fixture(scope="module")
def server(app):
    with Server(webhook=app.url, webhook_key=KEY, knobs=Knobs(webhook_debounce_ms=100)) as server:
        yield server


def ask(server, line, body=None, *, scopes=tuple(Scope), token=None):
    token = token or mint("shop", key=server.token_key, scopes=scopes, users=["ann"])
    connection = HTTPConnection(server.http_url.removeprefix("http://"), timeout=10)
    connection.request(
        *line.split(), body and json.dumps(body), {"Authorization": f"Bearer {token}"}
    )
    answer = connection.getresponse()
    found = answer.status, json.loads(answer.read())
    connection.close()
    return found


def test_a_user_under_dnd_is_absent_once_her_device_is_idle_and_back_when_she_uses_it(server, app):
    kit = server.backend
    with server.connect("ann", device="mobile") as ann:
        ann.set_intent("dnd")
        server.wait_for("ann", "dnd")
        assert kit.attention(["ann"]) == {"ann": Attention("ann", "active", ["mobile"])}
        ann.set_status("away")
        until(lambda: kit.absent(["ann"]).away == ["ann"], within_s=5, what="she is absent")
        kit.when_back("call her", user="ann")
        assert [(one.is_back, one.waits_for) for one in kit.triggers(user="ann")] == [
            (True, "arrival")
        ]
        ann.set_status("online")
        back = {"id": "call her", "namespace": "default", "user": "ann", "room": None}
        until(lambda: back in [one[2] for one in app.requests], within_s=5, what="it fires")


def test_an_invisible_user_is_absent_unless_she_is_revealed(server):
    with server.connect("ivy") as ivy:
        ivy.set_intent("invisible")
        server.wait_for("ivy", "offline")
        assert server.backend.absent(["ivy"]).away == ["ivy"]
        assert server.backend.absent(["ivy"], reveal=True) == []


@pytest.mark.parametrize(
    ("query", "scopes", "status"),
    [
        ("", [], 403),
        ("", [Scope.READ], 200),
        ("&reveal=true", [Scope.READ, Scope.LIST, Scope.TRIGGER], 403),
        ("&reveal=true", [Scope.READ, Scope.INTENT], 200),
        ("&reveal=true", [Scope.READ, Scope.EXPLAIN], 200),
        ("&reveal=yes", list(Scope), 400),
    ],
)
def test_attention_is_for_backends_and_revealing_needs_a_scope_that_reveals(
    server, query, scopes, status
):
    assert ask(server, f"GET /v1/attention?ids=ann{query}", scopes=scopes)[0] == status


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"status": "invisible"}, "give away, dnd, or online"),
        ({"text": "quiet hours"}, "unknown field"),
        ({"users": []}, "users is empty"),
        ({"users": ["a", ""]}, "users[1]"),
        ({"users": ["a"] * 1_001}, "at most 1000"),
        ({"until": 1_800_000_000}, "until"),
    ],
)
def test_a_bad_change_of_many_statuses_names_its_cause(server, change, cause):
    status, body = ask(server, "PATCH /v1/intents", {"users": ["a"], "status": "dnd", **change})
    assert status == 400
    assert cause in body["message"]


@pytest.mark.slow
def test_one_call_gives_thousands_a_status_and_the_invisible_stay_so(server):
    kit, users = server.backend, [f"member-{number}" for number in range(2_500)]
    kit.set_intent(users[7], "invisible")
    kit.set_intent(users[-1], text="on leave")
    kit.update_intents(users, status="dnd", until=timedelta(hours=10))
    found = [kit.intent(users[number]) for number in (0, 7, 1_500, -1)]
    assert [one.status for one in found] == ["dnd", "invisible", "dnd", "dnd"]
    assert (found[-1].text, found[-1].until) == ("on leave", found[0].until)


def test_the_absent_of_a_group_are_its_members_who_use_no_device(server):
    server.backend.set_group("design", ["gus", "hal"])
    with server.connect("gus"):
        server.wait_for("gus", "online")
        assert server.backend.absent_in("design").away == ["hal"]


def test_a_revoked_group_closes_and_her_others_stay_open(server):
    token = server.token("gus", groups=["design", "sales"])
    server.backend.revoke("gus", group="design")

    def statuses():
        return [ask(server, f"GET /v1/groups/{one}", token=token)[0] for one in ("design", "sales")]

    until(lambda: statuses() == [403, 200], within_s=5, what="only one is closed")


def test_pages_of_triggers_have_both_kinds_once(server):
    for name in "ab":
        server.backend.when_gone(name, user="eve", room="hall", after_s=3_600)
        server.backend.when_back(name, user="eve", room="hall")
    found, line = [], "GET /v1/triggers?user=eve&limit=1"
    page = ask(server, line)[1]
    while page["triggers"]:
        found += [(one["id"], one["is_back"]) for one in page["triggers"]]
        page = ask(server, f"{line}&page={page['next']}")[1]
    assert sorted(found) == [("a", False), ("a", True), ("b", False), ("b", True)]


def test_the_test_server_fires_a_trigger_for_an_arrival(server, app):
    server.backend.when_back("greet", room="lobby")
    server.fire("greet")
    back = {"id": "greet", "namespace": "default", "user": None, "room": "lobby"}
    assert back in [one[2] for one in app.requests]
    assert not server.backend.cancel_when_back("greet", room="lobby")
