"""What the shared cases cannot arrange for activities, refreshes and the background."""

from presence_actors.core.session.activities import ACTIVITY_ID
from presence_actors.core.session.interface import (
    AppMoved,
    CloseConnection,
    ConnectionLost,
    RefreshAsked,
    Resolve,
)
from presence_actors.core.session.requests import REQUESTS_PENDING_MAX, TOO_MANY_PENDING
from presence_actors.core.vocabulary import Activity, Bye, Err, ErrorCode, Hello, Ok, Set
from tests.unit.core.session.test_machine import Harness, sent, welcome

DONE = Ok(id=ACTIVITY_ID)


def answered(effects):
    return sorted(one.request for one in effects if isinstance(one, Resolve))


def test_an_activity_that_is_cleared_while_disconnected_is_in_no_hello():
    client = Harness()
    client.connects()
    for request, name in enumerate("ab"):
        client.asks(request, Activity(name=name, data={}))
        client.receives(DONE)
    client.happens(ConnectionLost(1006, "lost"))
    client.asks(2, Activity(name="a"))
    assert client.dials().activities == {"b": {}}


def test_clearing_overtakes_a_change_that_is_refused_for_its_rate():
    client = Harness()
    client.connects()
    client.asks(1, Activity(name="a", data={}))
    assert client.asks(2, Activity(name="b")) == []
    later = Err(id=ACTIVITY_ID, code=ErrorCode.RATE_LIMITED, message="", retry_after_ms=9_000)
    assert sent(client.receives(later)) == [Activity(id=ACTIVITY_ID, name="b")]
    assert answered(client.receives(DONE)) == [2]
    assert client.receives(later) == []
    assert sent(client.waits()) == [Activity(id=ACTIVITY_ID, name="a", data={})]
    assert client.at == 10_000


def test_waiting_requests_are_bounded_and_the_end_answers_each_once():
    client, most = Harness(can_renew=True), REQUESTS_PENDING_MAX
    client.connects()
    for request in range(most):
        client.asks(request, Activity(name="a", data={}))
    assert client.asks(most, Activity(name="a")) == [Resolve(most, TOO_MANY_PENDING)]
    client.happens(RefreshAsked(most))
    client.waits()
    client.happens(RefreshAsked(most + 1))
    assert answered(client.asks(most + 2, Bye())) == [*range(most + 3)]


def test_a_refresh_is_not_answered_by_a_token_from_before_it():
    client = Harness(can_renew=True)
    client.dials()
    client.happens(RefreshAsked(1))
    assert answered(client.receives(welcome(resume=0))) == []
    assert [*map(type, sent(client.waits()))] == [Hello]
    assert answered(client.receives(welcome(resume=0))) == [1]


def test_a_session_that_nobody_could_resume_does_not_linger():
    client = Harness()
    client.dials()
    assert client.happens(AppMoved(to_background=False)) == []
    assert sent(client.happens(AppMoved(to_background=True))) == [Bye()]
    assert client.happens(AppMoved(to_background=True)) == []
    assert client.machine.deadline() is None
    assert CloseConnection not in map(type, client.asks(1, Bye()))


def test_a_session_is_resumed_only_while_it_lingers():
    client = Harness()
    client.connects()
    first = welcome(resume=0)
    for span_ms, session in ((first.grace_ms - 1, first.session), (first.grace_ms, None)):
        client.happens(AppMoved(to_background=True))
        client.at += span_ms
        client.happens(AppMoved(to_background=False))
        assert client.dials().session == session
        client.receives(welcome(resume=0))


def test_a_device_stays_dnd_in_the_background():
    client = Harness()
    client.connects()
    client.asks(1, Set(status="dnd"))
    assert [*map(type, sent(client.happens(AppMoved(to_background=True))))] == [Bye]
