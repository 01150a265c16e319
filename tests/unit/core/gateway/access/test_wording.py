"""A refusal says who may not do what, and what her credentials do open."""

import pytest

from presence_actors.core.gateway.access.wording import missing_permission
from presence_actors.core.grants import Action, Grants, Names

MANY = Names.literal([f"{kind}-{n}" for kind in ("desk", "table", "zoo") for n in range(1_000)])
LOBBY = Grants(join=Names.matching(["lobby", "team:*"]), users=Names.literal(["user-42"]))


@pytest.mark.parametrize(
    ("action", "topic", "token", "permits", "message"),
    [
        ("join", "room:team", LOBBY, [], "join team; the token opens team:*, lobby"),
        ("watch", "user:42", LOBBY, [], "watch user:42; the token opens user-42"),
        (
            "watch",
            "room:x",
            Grants(),
            [Grants()],
            "join or watch x; the token and its permits open no rooms",
        ),
        (
            "say",
            "room:lobby",
            LOBBY,
            [],
            "broadcast in lobby; no permit was shown, and the token opens no rooms to broadcast in",
        ),
        (
            "join",
            "room:table-1000",
            Grants(),
            [Grants(join=MANY), Grants()],
            "join table-1000; the permits open table-100, table-10, table-101 and more",
        ),
    ],
)
def test_it_names_the_closest_of_what_is_open(action, topic, token, permits, message):
    assert (
        missing_permission("ann", Action(action), topic, token, permits) == f"ann may not {message}"
    )
