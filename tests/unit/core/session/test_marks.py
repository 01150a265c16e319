"""The mark (`as_of`) of a status: where it comes from, and when the application gets an event."""

import pytest

from presence_actors.client.events import status_of
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.session import Phase
from presence_actors.core.session.interface import (
    ConnectionLost,
    SessionEffect,
    StatusHappened,
    Tell,
)
from presence_actors.core.vocabulary import Doubt, Pong, StatusFrame, Sub, Unsub, UserStatus
from tests.unit.core.session.test_machine import SINCE, Harness

CUT = WallMs(700)


def status(user: str, word: str, as_of: int | None = None) -> StatusFrame:
    mark = None if as_of is None else WallMs(as_of)
    return StatusFrame(user=UserId(user), status=UserStatus(word), as_of=mark)


def told(effects: list[SessionEffect]) -> list[StatusFrame]:
    events = [effect.event for effect in effects if isinstance(effect, Tell)]
    return [event.status for event in events if isinstance(event, StatusHappened)]


def watching() -> Harness:
    """Return a client that watches no room, and has bob as online and carol as offline."""
    client = Harness("ws://a", "ws://b", random=0.0)
    client.connects()
    client.watches(1, Sub(users=["bob", "carol"]))
    client.receives(status("bob", "online"))
    client.receives(status("carol", "offline"))
    return client


def reconnects(client: Harness) -> None:
    assert told(client.happens(ConnectionLost(1006, ""))) == []
    assert told(client.connects()) == []


@pytest.mark.parametrize("word", UserStatus)
@pytest.mark.parametrize("as_of", [None, CUT])
def test_only_a_known_status_without_a_mark_is_certain(word: str, as_of: int | None) -> None:
    frame = status("bob", word, as_of)
    is_certain = as_of is None and word in ("online", "away", "dnd", "offline")
    assert frame.certain is status_of(frame).certain is is_certain


@pytest.mark.parametrize("has_doubt", [True, False], ids=["doubt frame", "older gateway"])
def test_a_mark_that_comes_or_goes_is_an_event_and_a_new_time_is_not(*, has_doubt: bool) -> None:
    """The application sees the same, in whichever form the gateway sends the mark."""
    client = watching()

    def marks(as_of: WallMs | None) -> list[StatusFrame]:
        frame = Doubt(as_of=as_of) if has_doubt else status("carol", "offline", as_of)
        return told(client.receives(frame))

    assert marks(CUT) == [status("carol", "offline", CUT)]
    assert marks(WallMs(CUT - 5)) == []
    assert client.machine.statuses == {
        "bob": status("bob", "online"),
        "carol": status("carol", "offline", CUT - 5),
    }
    assert marks(None) == [status("carol", "offline")]


def test_doubt_applies_to_later_statuses_and_leaves_their_own_marks() -> None:
    client = watching()
    client.receives(Doubt(as_of=CUT))
    assert told(client.receives(status("bob", "offline"))) == [status("bob", "offline", CUT)]
    assert told(client.receives(status("carol", "away"))) == [status("carol", "away")]
    own = status("carol", "offline", 5)
    assert told(client.receives(own)) == [own]
    assert told(client.receives(Doubt())) == [status("bob", "offline")]
    assert client.machine.statuses["carol"] == own


def test_a_status_keeps_its_mark_until_the_next_gateway_has_sent_it() -> None:
    """The new connection has no doubt, and the end of a doubt on it confirms nothing."""
    client = watching()
    client.receives(Doubt(as_of=CUT))
    reconnects(client)
    assert told(client.receives(Doubt(as_of=SINCE)) + client.receives(Doubt())) == []
    assert [frame.as_of for frame in client.machine.statuses.values()] == [SINCE, CUT]
    assert told(client.receives(status("carol", "offline"))) == [status("carol", "offline")]


def test_a_new_connection_starts_without_doubt() -> None:
    client = watching()
    client.receives(Doubt(as_of=CUT))
    reconnects(client)
    assert told(client.receives(status("bob", "offline"))) == [status("bob", "offline")]


@pytest.mark.parametrize("doubt", [Doubt(), Doubt(as_of=CUT)])
def test_a_quick_reconnect_causes_no_status_event(doubt: Doubt) -> None:
    client = watching()
    client.receives(doubt)
    reconnects(client)
    assert not client.machine.statuses["bob"].certain
    for frame in (doubt, status("bob", "online"), status("carol", "offline")):
        assert client.receives(frame) == []
    assert client.waits() == []
    assert client.machine.statuses["bob"].certain


def test_a_lasting_interruption_marks_each_unconfirmed_status_with_an_event() -> None:
    client = watching()
    lost_at = client.at
    reconnects(client)
    client.receives(status("bob", "online"))
    assert told(client.waits()) == [status("carol", "offline", SINCE)]
    assert client.at == lost_at + 5_000
    assert told(client.receives(status("carol", "offline"))) == [status("carol", "offline")]


def test_a_gateway_that_answers_late_confirms_only_what_it_has_sent() -> None:
    """Its doubt still holds, and a status from an earlier connection stays marked."""
    client = watching()
    reconnects(client)
    client.receives(Doubt(as_of=CUT))
    client.receives(status("carol", "offline"))
    while client.machine.phase is Phase.STANDING:
        client.waits()
    assert told(client.receives(Pong(t=0, server_ms=SINCE))) == []
    assert [frame.as_of for frame in client.machine.statuses.values()] == [SINCE, CUT]


def test_a_user_who_is_watched_again_gets_a_first_event_again() -> None:
    client = watching()
    client.asks(2, Unsub(users=["bob"]))
    client.watches(3, Sub(users=["bob"]))
    bob = status("bob", "online")
    assert client.receives(bob) == [Tell(StatusHappened(bob, None))]
