"""Event streams, which carry many topics and resume from a single mark."""

import pytest

from crdt import Origin, Stamp, VersionVector
from presence_actors.core.effects import CloseClient, Deliver, GatewayEffect, Mark
from presence_actors.core.events import ClientConnected, ClientSent
from presence_actors.core.gateway.topics import publishing
from presence_actors.core.gateway.topics.publishing import MARK_INTERVAL_MS
from presence_actors.core.ids import ConnectionId, Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import EVENT_ID_CHARACTERS_MAX
from presence_actors.core.shared.cursors import read_cursor, write_cursor
from presence_actors.core.vocabulary import (
    Bye,
    Diff,
    Hello,
    Identity,
    Pong,
    Set,
    Snap,
    StatusFrame,
    Sub,
)
from tests.unit.core.builders import SHARD, WALL
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, told

WATCHER = ConnectionId(900)


def watches(stage: Stage, sub: Sub, *, expires: int | None = None) -> list[GatewayEffect]:
    """Open an event stream, and return the effects up to its first tick."""
    end = None if expires is None else WallMs(WALL + expires)
    identity = Identity(Namespace("default"), UserId("app"), end)
    first = stage.happens(ClientConnected(WATCHER, identity, watches_only=True))
    return first + stage.happens(ClientSent(WATCHER, sub)) + stage.ticks()


def marks(effects: list[GatewayEffect]) -> list[Mark]:
    """Return the marks among the effects."""
    return [effect for effect in effects if isinstance(effect, Mark)]


def test_a_stream_receives_its_topics_and_has_no_session() -> None:
    """A program that only watches does not count as online."""
    stage = Stage()
    heard = told(watches(stage, Sub(topics=["room:lobby"], users=["alice"])), WATCHER)
    assert [type(message) for message in heard] == [StatusFrame, Snap]
    assert stage.machine.inspect().sessions == 0
    assert stage.replica.rows == {}
    alice = stage.connects()
    effects = stage.says(alice, Hello()) + stage.says(alice, Set(topic="room:lobby"))
    heard = told(effects + stage.ticks(), WATCHER)
    assert [type(message) for message in heard] == [StatusFrame, Diff]


def test_the_mark_comes_behind_all_frames_of_its_tick() -> None:
    """A stream that breaks between two frames resumes before both."""
    stage = Stage()
    effects = watches(stage, Sub(topics=["room:lobby", "room:design"], users=["alice"]))
    kinds = [
        type(effect)
        for effect in effects
        if isinstance(effect, Mark)
        or (isinstance(effect, Deliver) and WATCHER in effect.connections)
    ]
    assert kinds == [Deliver, Deliver, Deliver, Mark]


def test_a_stream_that_resumes_from_a_mark_gets_only_what_it_missed() -> None:
    """Only one of the two rooms has changed."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    sub = Sub(topics=["room:lobby", "room:design"])
    (mark,) = marks(watches(stage, sub))
    stage.loses(WATCHER)
    stage.says(alice, Set(topic="room:design", meta={"a": 1}))
    stage.ticks()
    again = watches(stage, Sub(topics=sub.topics, cursor=mark.cursor))
    heard = told(again, WATCHER)
    assert all(isinstance(message, Diff) and message.resumed for message in heard)
    changed = [message for message in heard if isinstance(message, Diff) and message.updates]
    assert [(diff.topic, [entry.key for entry in diff.updates]) for diff in changed] == [
        ("room:design", ["alice"])
    ]


def test_a_mark_omits_a_shard_with_an_unloaded_topic() -> None:
    """Otherwise the next gateway would assume that the client has that topic."""
    stage = Stage()
    alice = stage.enters()
    watches(stage, Sub(topics=["room:lobby"]))
    stage.passes(MARK_INTERVAL_MS)
    stage.replica.loads = False
    stage.happens(ClientSent(WATCHER, Sub(topics=["room:slow"])))
    effects = stage.says(alice, Set(topic="room:lobby"))
    (mark,) = marks(effects + stage.ticks())
    assert read_cursor(mark.cursor) == {}


def test_marks_are_sent_at_most_once_per_second() -> None:
    """A client that resumes from an older mark receives some changes twice."""
    stage = Stage()
    watches(stage, Sub(topics=["room:lobby"]))
    alice = stage.enters()
    effects: list[GatewayEffect] = []
    for turn in range(10):
        effects += stage.says(alice, Set(topic="room:lobby", meta={"turn": turn}))
        effects += stage.ticks()
    assert len(told(effects, WATCHER)) == 10
    assert marks(effects) == []
    stage.passes(MARK_INTERVAL_MS)
    stage.says(alice, Set(topic="room:lobby", meta={"turn": 10}))
    assert len(marks(stage.ticks())) == 1


@pytest.mark.parametrize(("excess", "count"), [(0, 1), (1, 0)])
def test_a_mark_too_long_for_a_header_is_not_sent(monkeypatch, excess: int, count: int) -> None:
    """A client that resumes without a mark gets everything again."""
    cursor = "x" * (EVENT_ID_CHARACTERS_MAX + excess)
    monkeypatch.setattr(publishing, "write_cursor", lambda _: cursor)
    assert len(marks(watches(Stage(), Sub(topics=["room:lobby"])))) == count


def test_only_streams_get_marks() -> None:
    """Native clients get cursors in their frames."""
    marks_of = Stage().machine._connections.stream_cursors
    frame = Deliver([ConnectionId(1)], Pong(t=None, server_ms=WallMs(WALL)))
    assert marks_of.take_due([frame]) == []
    marks_of.add_stream(WATCHER)
    assert marks_of.take_due([frame]) == []
    both = Deliver([ConnectionId(1), WATCHER], frame.message)
    assert marks_of.take_due([both, both]) == [WATCHER]
    marks_of.forget(WATCHER)
    assert marks_of.take_due([both]) == []


@pytest.mark.slow
def test_a_stream_has_no_lease() -> None:
    """It cannot send heartbeats. The edge detects a dead connection."""
    stage = Stage()
    watches(stage, Sub(topics=["room:lobby"]))
    assert not [
        effect
        for effect in stage.passes(10 * KNOBS.client_lease_ms)
        if isinstance(effect, CloseClient)
    ]
    assert stage.machine.inspect().connections == 1


def test_a_stream_can_only_subscribe() -> None:
    """No frame from a driver can give it a session."""
    stage = Stage()
    watches(stage, Sub(topics=["room:lobby"]))
    for message in (Hello(), Set(topic="room:lobby"), Bye()):
        assert stage.happens(ClientSent(WATCHER, message)) == []
    assert stage.machine.inspect().sessions == 0


def test_a_stream_ends_with_its_token() -> None:
    """The close code is the same as for a WebSocket."""
    stage = Stage()
    watches(stage, Sub(topics=["room:lobby"]), expires=60_000)
    (closing,) = [effect for effect in stage.passes(60_000) if isinstance(effect, CloseClient)]
    assert (closing.connection, closing.code) == (WATCHER, 4401)
    assert stage.machine.inspect().subscriptions == 0


def test_a_mark_does_not_fall_behind_what_was_seen_at_another_gateway() -> None:
    """Otherwise the next gateway could not detect that the client may be ahead of it."""
    stage = Stage()
    elsewhere = VersionVector({Origin("a/w9/01"): Stamp(7)})
    sub = Sub(topics=["room:lobby"], cursor=write_cursor({SHARD: elsewhere}))
    (mark,) = marks(watches(stage, sub))
    assert read_cursor(mark.cursor)[SHARD].dominates(elsewhere)


def test_a_stream_keeps_its_cursor_while_a_topic_is_pending() -> None:
    """An early mark must not lose the progress of the previous one."""
    stage = Stage()
    stage.enters()
    (mark,) = marks(watches(stage, Sub(topics=["room:lobby"])))
    assert read_cursor(mark.cursor)
    stage.loses(WATCHER)
    stage.replica.loads = False
    both = Sub(topics=["room:lobby", "room:design"], cursor=mark.cursor)
    alice = stage.connects()
    stage.says(alice, Hello())
    effects = watches(stage, both) + stage.says(alice, Set(topic="room:lobby")) + stage.ticks()
    (early,) = marks(effects)
    assert read_cursor(early.cursor) == read_cursor(mark.cursor)


def test_a_user_topic_that_waits_for_a_tick_does_not_hold_back_the_mark() -> None:
    """Statuses are sent in full, so only rooms count for a mark."""
    stage = Stage()
    bob, ann = stage.enters("bob", session="s2"), stage.enters("ann", session="s3")
    stage.says(ann, Set(topic="room:busy"))
    stage.ticks()
    watches(stage, Sub(topics=["room:busy"], users=["bob"]))
    stage.passes(2_000)
    stage.loses(bob, orderly=True)
    stage.says(ann, Set(topic="room:busy", meta={"a": 1}))
    found = [read_cursor(mark.cursor) for mark in marks(stage.ticks())]
    assert found
    assert all(found)
