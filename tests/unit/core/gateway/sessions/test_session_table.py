"""The legal states of a session, and the order of its deadlines."""

import pytest

from presence_actors.core.entries import EntryStatus
from presence_actors.core.gateway.sessions.session import (
    Announcement,
    Deadline,
    Session,
    SessionTable,
    State,
)
from presence_actors.core.shared.lease import NEVER
from presence_actors.core.vocabulary import Identity
from presence_actors.errors import InvariantBroken
from tests.unit.core.builders import G0, LOBBY


@pytest.fixture
def table():
    return SessionTable(G0)


@pytest.fixture
def session(table):
    session = Session(
        Identity("default", "alice"), "s1", resume=0, status=EntryStatus.ONLINE, device="", since=0
    )
    table.add(session)
    table.enter(session, State.CONNECTED)
    session.connection, session.announcement = 1, Announcement.SURE
    table.check()
    return session


@pytest.mark.parametrize(
    ("fields", "deadlines", "rule"),
    [
        ({"state": State.OPENING}, [], "do not outlast"),
        ({"connection": None}, [], "have a connection"),
        ({}, [Deadline.GRACE], "have a grace period"),
        ({"state": State.GRACE, "connection": None}, [], "have a grace period"),
        ({}, [Deadline.HTTP_LEASE], "have an HTTP lease"),
        ({"posted": 5}, [], "have a last post"),
        ({"announcement": Announcement.PENDING}, [], "wait for the user's intent"),
        ({"leaving": {LOBBY: None}}, [], "withhold leaves"),
        ({"unconfirmed": {LOBBY: None}}, [], "rooms have a deadline"),
        ({"unconfirmed": {LOBBY: None}}, [Deadline.CONFIRM_ROOMS], "has an entry"),
    ],
)
def test_check_names_the_rule_that_a_session_breaks(table, session, fields, deadlines, rule):
    for name, value in fields.items():
        setattr(session, name, value)
    for deadline in deadlines:
        table.schedule(session, deadline, 10)
    with pytest.raises(InvariantBroken, match=rule):
        table.check()


def test_an_illegal_transition_is_refused(table, session):
    with pytest.raises(InvariantBroken, match=r"CONNECTED session .* cannot become POSTING"):
        table.enter(session, State.POSTING, 10)


def test_leaving_a_state_cancels_its_deadline(table, session):
    table.enter(session, State.GRACE, 10)
    assert (table.timer.rearm(), table.in_grace) == (10, 1)
    table.enter(session, State.POSTING, 20)
    assert (table.timer.rearm(), table.in_grace) == (20, 0)


def test_a_session_that_ends_skips_its_other_deadlines(table, session):
    table.schedule(session, Deadline.IDLE, 5)
    table.schedule(session, Deadline.CONFIRM_ROOMS, 50)
    table.enter(session, State.GRACE, 10)
    due = table.take_due(10)
    assert next(due) == (session, Deadline.GRACE)
    table.enter(session, State.ENDED)
    assert (list(due), table.timer.rearm(), table.of_user(session.topic)) == ([], NEVER, [])
    table.schedule(session, Deadline.IDLE, 60)
    with pytest.raises(InvariantBroken, match="ended sessions have deadlines"):
        table.check()
