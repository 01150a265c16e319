"""Acts of app servers: how they name things."""

from presence_actors.core.commands import Publish, http_session_id
from presence_actors.core.ids import UserId


def test_a_device_that_posts_cannot_take_the_session_of_one_with_a_socket() -> None:
    """Their ids never meet, whatever it calls itself."""
    assert http_session_id("s1") != "s1"
    assert http_session_id("s1") == http_session_id("s1") != http_session_id("s2")


def test_rooms_are_those_of_the_tenant_of_whoever_asks() -> None:
    """The namespace comes from the token, never from the request."""
    publish = Publish(
        UserId("alice"), http_session_id("x"), "online", "web", {"room:a": {"b": 1}}, 60_000
    )
    assert publish.topics("shop") == {"shop/room:a": {"b": 1}}
