"""A wake-up ends the present wait, unless a gateway has asked for it."""

import pytest

from presence_actors.core.contract import DeadlineReached
from presence_actors.core.session import Phase
from presence_actors.core.session.interface import (
    AppMoved,
    CloseConnection,
    ConnectFailed,
    ConnectionLost,
    OpenConnection,
)
from presence_actors.core.vocabulary import Err, ErrorCode, Goaway, Ping, Pong, Snap, Sub
from tests.unit.core.session.test_machine import BOB, SINCE, Harness, sent

WAKE, SUSPEND = AppMoved(to_background=False), AppMoved(to_background=True)
LOBBY = "room:lobby"


def watching():
    client = Harness()
    client.connects()
    client.watches(1, Sub(topics=[LOBBY], users=["bob"]))
    client.receives(BOB)
    client.receives(Snap(topic=LOBBY, state=[]))
    return client


def certainty(client):
    return client.machine.status("bob").as_of is None, client.machine.view(LOBBY).quality


def test_a_client_dials_at_once_after_100_s_without_a_network():
    client = Harness()
    while client.at < 100_000:
        (opened,) = client.waits()
        client.happens(ConnectFailed(opened.url, "no network"))
    client.happens(WAKE)
    assert client.machine.deadline() == client.at


def test_an_attempt_that_hangs_is_replaced():
    client = Harness()
    client.waits()
    client.at += 999
    assert client.happens(WAKE) == []
    client.at += 1
    assert [*map(type, client.happens(WAKE))] == [CloseConnection]
    assert client.happens(DeadlineReached()) == [OpenConnection("ws://a")]


def test_nothing_is_certain_until_the_probe_is_answered():
    client = watching()
    assert sent(client.happens(WAKE)) == [Ping(t=client.at)]
    assert client.happens(WAKE) == []
    client.receives(Pong(t=client.at - 1, server_ms=SINCE))
    assert certainty(client) == (False, "partial")
    client.receives(Pong(t=client.at, server_ms=SINCE))
    assert certainty(client) == (True, "complete")
    assert client.machine.deadline() > client.at + 20_000


def test_a_connection_that_has_died_silently_is_replaced_after_a_second():
    client = watching()
    client.happens(WAKE)
    woken_at = client.at
    client.receives(BOB)  # It has waited in the socket.
    client.waits()
    client.connects()
    assert (client.machine.phase, client.at - woken_at) == (Phase.STANDING, 1_000)


def test_an_answer_does_not_confirm_a_room_that_the_new_connection_has_yet_to_load():
    client = watching()
    client.happens(ConnectionLost(1006, ""))
    client.connects()
    client.happens(WAKE)
    client.receives(Pong(t=client.at, server_ms=SINCE))
    assert client.machine.view(LOBBY).quality == "partial"


@pytest.mark.parametrize(
    "hint",
    [
        Err(code=ErrorCode.UNAVAILABLE, message="busy", retry_after_ms=5_000),
        Goaway(reason="deploy", retry_in_ms=5_000),
    ],
)
def test_no_wake_up_shortens_a_pause_that_a_gateway_has_asked_for(hint):
    client = Harness()
    client.connects()
    client.receives(hint)
    client.happens(ConnectionLost(1013, ""))
    client.happens(SUSPEND)
    client.happens(WAKE)
    assert client.machine.deadline() == client.at + 5_000


def test_a_program_that_flaps_dials_ten_times_and_then_once_in_two_seconds():
    client, dials = Harness(), 0
    for _ in range(600):
        client.happens(SUSPEND)
        client.happens(WAKE)
        dials += client.happens(DeadlineReached()).count(OpenConnection("ws://a"))
        client.at += 100
    assert dials == 10 + 29
