"""The backend against a real presence server, which the fixture `presence_server` runs."""

import pytest
from fastapi.testclient import TestClient

from examples.community.api import ROOM, create_app
from presence_actors import Join, Update
from presence_actors.client.blocking import connect


@pytest.fixture
def pushes():
    return []


@pytest.fixture
def http(presence_server, pushes):
    app = create_app(presence_server.backend, presence_server.url, lambda *one: pushes.append(one))
    with TestClient(app, base_url="http://testserver/api") as client:
        yield client


def test_a_role_comes_from_an_admin_and_never_from_its_member(presence_server, http):
    def token():
        return http.get("token?as=carol").text

    def permit():
        return http.get("permit?as=carol").text

    def next_role():
        while not isinstance(event := room.stream.get(timeout_s=10), Join | Update):
            pass
        return event.entry.profile["role"]

    assert http.put("mods/carol?as=carol", json={"on": True}).status_code == 403
    with presence_server.connect("bob") as bob, connect(presence_server.url, token) as carol:
        room = bob.observe(ROOM)
        carol.join(ROOM, {"role": "admin"}, permit=permit)
        assert next_role() == "member"
        http.put("mods/carol?as=alice", json={"on": True})
        carol.refresh()
        assert next_role() == "mod"


def test_only_the_absent_get_a_push_and_a_meeting_is_no_presence(presence_server, http, pushes):
    http.put("push?as=bob", json={"on": True}).raise_for_status()
    http.put("meeting?as=dave", json={"on": True}).raise_for_status()
    with presence_server.connect("bob"):
        presence_server.wait_for("bob", "online")
        http.post("messages?as=alice", json={"text": "Chess?"})
    assert pushes == [("dave", "Alice: Chess?")]


def test_a_change_succeeds_while_the_service_is_down(presence_server, http, caplog):
    presence_server.kill_gateway(0)
    assert http.put("name?as=bob", json={"name": "Rob"}).status_code == 200
    assert "The pages were not told" in caplog.text


def test_a_meeting_does_not_reveal_an_invisible_member(presence_server, http):
    with presence_server.connect("bob") as bob:
        bob.set_intent("invisible")
        http.put("meeting?as=bob", json={"on": True})
        assert not presence_server.wait_for("bob", "offline").activities
        bob.set_intent("dnd")
        shown = presence_server.wait_for("bob", "dnd")
    assert shown.activities == {"calendar": {"text": "In a meeting"}}


@pytest.mark.presence_server(nodes=2)
def test_a_member_behind_a_broken_network_gets_a_push(presence_server, http):
    with presence_server.connect("dave", node=1):
        presence_server.wait_for("dave", "online")
        presence_server.cut()
        presence_server.wait_for("dave", "unreachable")
        assert http.post("messages?as=alice", json={"text": "Chess?"}).json() == ["Dave"]
