"""A client follows the way to its home, and loses no time if that fails."""

from msgspec.structs import replace

from presence_actors.core.session.interface import (
    ConnectFailed,
    ConnectionLost,
    ConnectionOpened,
    OpenConnection,
)
from presence_actors.core.vocabulary import CloseCode, Goaway
from tests.unit.core.session.test_machine import Harness, sent, welcome

A, B, C, VIA = "ws://a/ws", "ws://b/ws", "ws://c/ws", "route=7&to=g1"


def is_sent_on(client: Harness, url: str = B) -> None:
    client.receives(Goaway(reason="home", gateways=[url], via=VIA))
    client.happens(ConnectionLost(CloseCode.DRAIN, "home"))


def next_dial(client: Harness) -> tuple[str, str, bool]:
    """Return the URL and query of the next attempt, and whether it had to wait."""
    before = client.at
    [opened] = [one for one in client.waits() if isinstance(one, OpenConnection)]
    return opened.url, opened.via, client.at > before


def at_home() -> Harness:
    client = Harness(A, C, home="team")
    assert client.dials().home == "team"
    is_sent_on(client)
    assert next_dial(client) == (B, VIA, False)
    assert sent(client.happens(ConnectionOpened(B)))[0].via == VIA
    client.receives(replace(welcome(0, A, B, C), via=VIA))
    return client


def test_after_a_broken_connection_the_home_comes_first_and_its_failure_costs_no_wait() -> None:
    client = at_home()
    client.happens(ConnectionLost(1006, ""))
    assert next_dial(client) == (B, VIA, True)
    client.happens(ConnectFailed(B, "refused"))
    assert next_dial(client) == (A, "", False)
    assert sent(client.happens(ConnectionOpened(A)))[0].via == ""


def test_a_drain_ends_the_way_home() -> None:
    client = at_home()
    client.receives(Goaway(reason="restart", gateways=[C]))
    client.happens(ConnectionLost(CloseCode.DRAIN, "restart"))
    assert next_dial(client)[:2] == (C, "")


def test_a_client_returns_to_its_sender_and_is_not_hurried_twice() -> None:
    client = Harness(A, C)
    client.dials()
    is_sent_on(client)
    next_dial(client)
    client.happens(ConnectFailed(B, "refused"))
    assert next_dial(client) == (A, "", False)
    assert sent(client.happens(ConnectionOpened(A)))[0].via == VIA
    is_sent_on(client)
    assert next_dial(client) == (C, "", True)


def test_no_home_is_worth_an_unencrypted_connection() -> None:
    client = Harness("wss://proxy/ws")
    client.dials()
    is_sent_on(client)
    assert next_dial(client)[0] == "wss://proxy/ws"
