"""Names, intents and senders mean one thing, from the kit and the client through a real server."""

from datetime import timedelta

import jwt
import pytest

from presence_actors import Message, UsageError
from presence_actors.backend import Exact, Prefix, RequestRefused
from presence_actors.core.grants import Scope
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.command_line import run_here
from tests.integration.backend.test_people import request, until

pytestmark = pytest.mark.sockets

STARS = ["*", "a*", "ann", "bob"]


@pytest.fixture
def server():
    with Server() as server:
        yield server


def watchable(client):
    """Return those of `STARS` whom a client may watch."""
    try:
        return client.watch(STARS).users
    except UsageError:
        return []


@pytest.mark.parametrize(
    ("users", "opened"),
    [(["*"], ["*"]), (["a*", "bob"], ["a*", "bob"]), ([Prefix("a")], ["a*", "ann"]), (None, [])],
)
def test_a_token_opens_exactly_its_names_and_its_prefixes(server, users, opened):
    with server.connect("zoe", users=users) as zoe:
        assert watchable(zoe) == opened


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "left"),
    [(Exact("*"), STARS[1:]), (Exact("a*"), ["*", "ann", "bob"]), (Prefix(""), [])],
)
def test_a_revocation_takes_what_it_names_and_outlasts_a_user_of_that_spelling(server, name, left):
    with server.connect("zoe") as zoe:
        server.backend.revoke("zoe", users=[name])
        assert watchable(zoe) == left
        server.backend.forget("*")
        assert watchable(zoe) == left


def test_a_text_leaves_her_invisible_by_every_way_and_online_ends_that(server, tmp_path):
    kit, own, path = server.backend, server.token("ivy"), "PUT /v1/users/ivy/intent"
    with server.connect("ivy") as ivy:
        ivy.set_intent("invisible")
        for text, write in {
            "client": lambda: ivy.set_intent(text="client"),
            "kit": lambda: kit.set_intent("ivy", text="kit", until=timedelta(hours=1)),
            "": lambda: kit.set_intent("ivy", text=""),
            "http": lambda: request(server, own, path, {"status": "", "text": "http", "for": "1h"}),
        }.items():
            write()
            intent = kit.intent("ivy")
            assert (intent.status, intent.text, intent.until) == ("invisible", text, None)
            assert kit.statuses(["ivy"])["ivy"].status == "offline"
        ivy.set_intent("online", text="back")
        assert server.wait_for("ivy", "online").text == "back"
    kit.set_intent("una", "invisible")
    (key := tmp_path / "key").touch(0o600)
    key.write_bytes(server.token_key)
    done = run_here("set", "una", "online", "--text=back", "--url", server.url, f"--key-file={key}")
    assert (done.returncode, kit.intent("una").status) == (0, ""), done.stderr
    assert kit.statuses(["una"])["una"].last_seen is None, "the command has not connected as her"


def test_a_listener_can_tell_the_backend_from_a_player(server):
    body = {"messages": [{"topic": "table", "event": "won", "from_backend": True}]}
    with server.connect("ann") as ann:
        table = ann.observe("table")
        table.listen()
        player = server.token("eve", say=["table"])
        for send, expected in (
            (lambda: server.backend.send("table", "won"), True),
            (lambda: request(server, player, "POST /realtime/v1/api/broadcast", body), False),
        ):
            send()
            heard = until(table.stream, lambda event: isinstance(event, Message))
            assert (heard.user, heard.from_backend) == (None, expected)


def test_no_user_has_the_id_of_the_kit_and_no_block_applies_to_it(server):
    kit = server.backend
    with server.connect("ann"):
        kit.block("ann", "(backend)", "(console)")
        server.wait_for("ann", "online")
        assert (kit.absent(["ann"]), kit.blocked("ann")) == ([], ["(backend)", "(console)"])
    for command in (kit.revoke, kit.forget, kit.kick):
        with pytest.raises(RequestRefused, match="keeps for itself"):
            command("(backend)")
    # An app server's token has that id, and the same token without its scope is a user's.
    scoped = mint("(backend)", key=server.token_key, scopes=[Scope.READ])
    claims = jwt.decode(scoped, options={"verify_signature": False})
    del claims["scope"]
    beat = request(server, jwt.encode(claims, server.token_key), "POST /v1/heartbeat", {})
    assert beat[0] == 401
    assert "keeps for itself" in beat[1]
