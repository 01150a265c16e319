"""A gateway that holds a crowd, and what it and a replica tell each other in parts."""

from __future__ import annotations

import pytest

from crdt import Origin, Row, Rows
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.ids import Topic, name_of, user_topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import PARTS_UNACKNOWLEDGED_MAX, ROWS_PER_SEGMENT_MAX
from presence_actors.core.messages import Operations
from presence_actors.core.replica import attached_gateways
from presence_actors.core.vocabulary import Diff, Sub
from tests.unit.core.builders import G0, G1, W0, W1, at, end, entry, name, unstamped
from tests.unit.core.gateway import gateway_stage
from tests.unit.core.gateway.upstream_stage import (
    RESEND,
    attached_link,
    changed,
    lost_link,
    moved,
    received,
    sent,
)
from tests.unit.core.gateway.upstream_stage import bodies as operations
from tests.unit.core.replica.replica_stage import KNOBS, Stage, attach, bodies, gossip

BOB = unstamped(entry("bob"))
HOME = entry(topic=user_topic("default", "alice"))

# --- a gateway's side


def crowd(count: int) -> list[Row]:
    """So many people of this gateway."""
    return [unstamped(entry(f"user-{number:04}")) for number in range(count)]


def parts(link: Upstream, instant: int) -> list[Operations]:
    """Everything that follows an announcement, the replica being quick."""
    found: list[Operations] = []
    while (due := link.deadline()) is not None and due <= instant:
        segments = sent(link, instant)
        found += operations(segments)
        received(link, ack=segments[-1].sequence)
    return found


def test_of_a_crowd_the_first_are_announced_and_the_others_follow() -> None:
    """Rows are made when it is their turn; the last segment says that this is all."""
    link = lost_link()
    link.choose(name(W0), W0)
    held = iter(crowd(2 * ROWS_PER_SEGMENT_MAX + 1))
    attach = link.attach(G0, held, [], [], Instant(RESEND))
    assert (len(attach.rows), attach.more) == (ROWS_PER_SEGMENT_MAX, True)
    assert next(held).key[1] == f"user-{ROWS_PER_SEGMENT_MAX:04}"
    link.note_attached(at(1))
    second, third = parts(link, 1)
    assert [len(second.rows), len(third.rows)] == [ROWS_PER_SEGMENT_MAX, 0]
    assert [second.whole, third.whole] == [False, True]


def test_what_changed_goes_before_the_rest_of_an_announcement_and_ends_behind_it() -> None:
    """Whoever left one device for another of this gateway never looks gone."""
    link = lost_link()
    people = crowd(2 * ROWS_PER_SEGMENT_MAX)
    left = end(unstamped(entry("alice")), written=0)
    link.write(left, Instant(0))
    link.choose(name(W0), W0)
    attach = link.attach(G0, people, [], [], Instant(RESEND))
    assert all(row.live for row in attach.rows)
    link.write(BOB, Instant(0))
    link.note_attached(at(1))
    first, second = parts(link, 1)
    assert (next(iter(first.rows)), first.whole) == (BOB, False)
    assert (list(second.rows), second.whole) == ([people[-1], moved(left, 1)], True)


def test_parts_wait_for_the_replica_and_acknowledgements_do_not() -> None:
    """It has a turn for others between two of them; what we owe it is said meanwhile."""
    link = attached_link()
    for row in crowd(4 * ROWS_PER_SEGMENT_MAX):
        link.write(row, Instant(5))
    for _ in range(PARTS_UNACKNOWLEDGED_MAX):
        assert len(operations(sent(link, 5))) == 1
    assert sent(link, 5) == []
    assert link.deadline() == 5 + RESEND
    received(link, sequence=1, body=changed())
    assert link.deadline() == 5
    (answer,) = sent(link, 5)
    assert (answer.ack, answer.body) == (1, None)
    received(link, ack=1)
    assert len(operations(sent(link, 5))) == 1


def test_a_crowd_that_was_not_told_to_the_end_is_announced_anew() -> None:
    """The next replica may know nothing of it; ends that waited are not lost."""
    link = lost_link()
    left = end(unstamped(entry("alice")), written=0)
    link.write(left, Instant(0))
    people = crowd(ROWS_PER_SEGMENT_MAX + 1)
    link.choose(name(W0), W0)
    link.attach(G0, people, [], [], Instant(RESEND))
    link.detach(at(5))
    link.choose(name(W1), W1)
    attach = link.attach(G0, people[:3], [], [], Instant(RESEND))
    assert (attach.rows, attach.more) == (Rows.of([*people[:3], moved(left, 2)]), False)


# --- a replica's side


def test_nothing_ends_before_a_gateway_has_told_all_that_it_holds() -> None:
    """What has not come yet is still to come; only the last part says that the rest has left."""
    stage = Stage(peers=[W1])
    stage.hears(W1, gossip(HOME._replace(origin=Origin(W1)), entry(session="s2", origin=W1)))
    stage.hears(G0, attach(entry("bob"), more=True))
    stage.operates(entry("carol"))
    assert not stage.ended(HOME)
    stage.operates(HOME, whole=True)
    assert not stage.ended(HOME)
    assert stage.ended(entry(session="s2"))


def test_what_a_peer_tells_of_a_gateway_that_is_still_telling_does_not_end_either() -> None:
    """The peer had it from the gateway itself, before that came here."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(entry("bob"), more=True))
    stage.hears(W1, gossip(HOME._replace(origin=Origin(W1))))
    assert not stage.ended(HOME)
    stage.operates(whole=True)
    assert stage.ended(HOME)


def test_topics_that_a_gateway_knows_are_looked_up_some_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It hears of each of them once, complete, whatever changes before its turn."""
    monkeypatch.setattr(attached_gateways, "TOPICS_PER_SEGMENT_MAX", 1)
    topics = [Topic(f"default/room:{number}") for number in range(3)]
    stage = Stage()
    rows = [entry(topic=topic) for topic in topics]
    stage.hears(G1, attach(*rows, gateway=G1))
    stage.hears(G0, attach(topics=topics))
    stage.operates(entry("bob", topic=topics[2]), gateway=G1)
    told = bodies([one for one in stage.passes(KNOBS.flush_ms) if one[0] == name_of(G0)])
    assert [(body.loaded, body.more) for body in told] == [(topics[:2], True), (topics[2:], False)]
    assert [(row.key[0], row.key[1]) for body in told for row in body.rows] == [
        (topics[0], "alice"),
        (topics[1], "alice"),
        (topics[2], "alice"),
        (topics[2], "bob"),
    ]
    stage.operates(entry("carol", topic=topics[0]), gateway=G1)
    (last,) = stage.flushes()
    assert [row.key[1] for row in last.rows] == ["carol"]


def test_they_wait_for_a_gateway_that_is_still_telling_what_it_holds() -> None:
    """Who has not been told yet must not be called offline."""
    stage = Stage(first=False, peers=[W1])
    stage.hears(W1, gossip(ready=False))
    stage.hears(G0, attach(entry(), more=True))
    late = KNOBS.startup_grace_ms + KNOBS.gossip_idle_ms
    stage.passes(late, beating=[G0])
    early = stage.machine.is_ready
    stage.operates(entry(session="s2"), whole=True)
    stage.passes(late + KNOBS.gossip_idle_ms, beating=[G0])
    assert (early, stage.machine.is_ready) == (False, True)


# --- who watches there


def test_of_news_in_parts_nothing_is_told_before_the_last_one() -> None:
    """A cursor that came in between would not cover them, and who brought it would hear twice."""
    stage = gateway_stage.Stage()
    carol = stage.enters("carol")
    stage.says(carol, Sub(topics=["room:lobby"]))
    stage.ticks()
    for user in ("alice", "bob"):
        row = stage.replica.stamped(entry(user)._replace(holder=G1))
        stage.hears(stage.replica.says(row, more=True))
        assert stage.ticks() == []
    stage.hears(stage.replica.says())
    diff = gateway_stage.only(stage.ticks(), carol)
    assert isinstance(diff, Diff)
    assert [one.key for one in diff.joins] == ["alice", "bob"]
