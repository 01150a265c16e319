"""The backend against a real presence server, which the fixture `presence_server` runs."""

from uuid import uuid4

import pytest
from fastapi.testclient import TestClient

from examples.community.api import create_app
from examples.community.store import GENERAL
from presence_actors import Join, Update
from presence_actors.client.blocking import connect
from presence_actors.errors import UsageError


@pytest.fixture
def pushes():
    return []


@pytest.fixture
def http(presence_server, pushes, tmp_path):
    url, key = presence_server.url, presence_server.token_key
    app = create_app(url, key, tmp_path / "tables.json", lambda *one: pushes.append(one))
    with TestClient(app, base_url="http://testserver/api") as client:
        yield client


def say(http, author, text, room=GENERAL, **fields):
    message = {"id": str(uuid4()), "room": room, "text": text, **fields}
    return http.post(f"messages?as={author}", json=message).status_code


def texts(http, reader):
    return [one["text"] for one in http.get(f"community?as={reader}").json()["messages"]]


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
        room = bob.observe(GENERAL)
        carol.join(GENERAL, {"role": "admin"}, permit=permit)
        assert next_role() == "member"
        http.put("mods/carol?as=alice", json={"on": True})
        carol.refresh()
        assert next_role() == "mod"


def test_only_the_absent_get_a_push_and_a_meeting_is_no_presence(presence_server, http, pushes):
    http.put("push?as=bob", json={"on": True}).raise_for_status()
    http.put("meeting?as=dave", json={"on": True}).raise_for_status()
    with presence_server.connect("bob"):
        presence_server.wait_for("bob", "online")
        say(http, "alice", "Chess?")
    assert pushes == [("dave", "Alice: Chess?")]


def test_a_change_succeeds_while_the_service_is_down(presence_server, http, caplog):
    presence_server.kill_gateway(0)
    assert http.put("name?as=bob", json={"name": "Rob"}).status_code == 200
    assert "The pages were not told" in caplog.text


def test_each_room_has_a_group_that_follows_the_names(presence_server, http):
    http.put("name?as=bob", json={"name": "Rob"}).raise_for_status()
    assert http.put("name?as=bob", json={"name": "R\nob"}).status_code == 422
    assert presence_server.backend.group_members("organisers") == {"alice": "Alice", "bob": "Rob"}
    token, permit = (http.get(f"{one}?as=carol").text for one in ("token", "permit"))
    with connect(presence_server.url, token) as carol:
        assert carol.group(GENERAL, permit=permit).counts.total == 6
        with pytest.raises(UsageError, match="organisers"):
            carol.group("organisers", permit=permit)


def test_a_meeting_does_not_reveal_an_invisible_member(presence_server, http):
    with presence_server.connect("bob") as bob:
        bob.set_intent("invisible")
        http.put("meeting?as=bob", json={"on": True})
        assert not presence_server.wait_for("bob", "offline").activities
        bob.set_intent("dnd")
        shown = presence_server.wait_for("bob", "dnd")
    assert shown.activities == {"calendar": {"text": "In a meeting"}}


@pytest.mark.presence_server(nodes=2)
def test_a_member_behind_a_broken_network_gets_a_push(presence_server, http, pushes):
    with presence_server.connect("dave", node=1):
        presence_server.wait_for("dave", "online")
        presence_server.cut()
        presence_server.wait_for("dave", "unreachable")
        say(http, "alice", "Chess?")
    assert pushes == [("dave", "Alice: Chess?")]


def test_a_repeated_message_is_stored_and_pushed_once(http, pushes):
    same = str(uuid4())
    assert [say(http, "alice", "Chess?", id=same) for _ in range(2)] == [200, 200]
    assert (texts(http, "bob"), pushes) == (["Chess?"], [("dave", "Alice: Chess?")])


@pytest.mark.parametrize("fields", [{"text": " "}, {"text": "x" * 501}, {"id": "1"}])
def test_a_malformed_message_is_refused(http, fields):
    assert say(http, "alice", **{"text": "Chess?", **fields}) == 422
    assert texts(http, "alice") == []


def test_a_private_room_is_closed_to_all_but_its_members(presence_server, http, pushes):
    assert say(http, "alice", "Prizes?", "organisers") == 200
    assert say(http, "carol", "Hello?", "organisers") == 403
    assert (texts(http, "bob"), texts(http, "carol"), pushes) == (["Prizes?"], [], [])
    token, permit = (http.get(f"{one}?as=carol").text for one in ("token", "permit"))
    with (
        connect(presence_server.url, token) as carol,
        pytest.raises(UsageError, match="organisers"),
    ):
        carol.observe("organisers", permit=permit)


@pytest.mark.parametrize("through", ["the app", "the kit"])
def test_a_block_stops_messages_and_pushes_both_ways(presence_server, http, pushes, through):
    http.put("push?as=alice", json={"on": True}).raise_for_status()
    if through == "the app":
        http.put("blocks/dave?as=alice", json={"on": True}).raise_for_status()
    else:
        presence_server.backend.block("alice", "dave")
    say(http, "dave", "his")
    say(http, "alice", "hers")
    seen = [texts(http, one) for one in ("alice", "dave", "bob")]
    assert (seen, pushes) == ([["hers"], ["his"], ["his", "hers"]], [])
    assert "hidden_from" not in http.get("community?as=bob").text

    http.put("blocks/dave?as=alice", json={"on": False}).raise_for_status()
    say(http, "alice", "peace")
    assert (texts(http, "dave"), pushes) == (["his", "peace"], [("dave", "Alice: peace")])


def test_blocks_hold_and_messages_go_out_while_the_service_is_down(presence_server, http, pushes):
    http.put("blocks/bob?as=alice", json={"on": True}).raise_for_status()
    presence_server.kill_gateway(0)
    assert say(http, "alice", "Chess?") == 200
    assert (texts(http, "bob"), texts(http, "carol")) == ([], ["Chess?"])
    assert pushes == [("dave", "Alice: Chess?")]
    assert http.put("blocks/bob?as=alice", json={"on": False}).status_code == 503
