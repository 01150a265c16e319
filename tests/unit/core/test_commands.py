"""Session ids and topics in the commands of app servers."""

from presence_actors.core.commands import Publish, http_session_id
from presence_actors.core.ids import UserId


def test_an_http_session_cannot_take_over_a_socket_session() -> None:
    """The ids never collide, whatever name the device chooses."""
    assert http_session_id("s1") != "s1"
    assert http_session_id("s1") == http_session_id("s1") != http_session_id("s2")


def test_rooms_are_in_the_namespace_of_the_caller() -> None:
    """The namespace comes from the token, never from the request."""
    publish = Publish(
        UserId("alice"), http_session_id("x"), "online", "web", {"room:a": {"b": 1}}, 60_000
    )
    assert publish.topics("shop") == {"shop/room:a": {"b": 1}}
