"""The figures that a gateway reports for metrics."""

from presence_actors.core.events import ClientCaughtUp, ClientLagging
from presence_actors.core.vocabulary import Set, Unset
from tests.unit.core.gateway.gateway_stage import Stage


def test_a_user_with_two_sessions_counts_once() -> None:
    stage = Stage()
    for user, session in (("alice", "s1"), ("alice", "s2"), ("bob", "s3")):
        stage.enters(user, session=session)
    assert (stage.machine.measure().users, stage.machine.inspect().sessions) == (2, 3)


def test_a_join_and_a_leave_are_a_change_each() -> None:
    stage = Stage()
    alice = stage.enters()
    before = stage.machine.measure().changes
    stage.says(alice, Set(topic="room:lobby"))
    stage.says(alice, Unset(topic="room:lobby"))
    assert stage.machine.measure().changes == before + 2


def test_a_slow_reader_counts_until_it_has_caught_up() -> None:
    stage = Stage()
    alice = stage.enters()
    stage.happens(ClientLagging(alice))
    assert stage.machine.measure().slow_readers == 1
    stage.happens(ClientCaughtUp(alice))
    assert stage.machine.measure().slow_readers == 0


def test_a_change_counts_until_a_replica_has_acknowledged_it() -> None:
    stage = Stage()
    alice = stage.enters()
    stage.replica.is_there = False
    stage.says(alice, Set(topic="room:lobby"))
    assert stage.machine.measure().unacknowledged == 1
    stage.ticks()
    assert stage.machine.measure().unacknowledged == 1
    stage.passes(5_000)
    assert stage.machine.measure().unacknowledged == 0
