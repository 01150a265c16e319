"""Tests large updates that a gateway and a replica exchange in parts."""

from collections.abc import Iterable

import pytest

from crdt import Origin, Row, Rows
from presence_actors.core.epochs import entry_epoch
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.ids import NodeId, Topic, name_of, user_topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import PARTS_UNACKNOWLEDGED_MAX, ROWS_PER_SEGMENT_MAX
from presence_actors.core.messages import Attach, Changed, Operations, Segment
from presence_actors.core.replica.gateways import attachments
from presence_actors.core.shared.reliable_stream import Stream
from presence_actors.core.vocabulary import Diff, Sub
from tests.unit.core.builders import G0, G1, NOTHING, SHARD, W0, W1, at, end, entry, name, unstamped
from tests.unit.core.gateway import gateway_stage
from tests.unit.core.replica.replica_stage import KNOBS, Stage, attach, bodies, gossip

BOB = unstamped(entry("bob"))
HOME = entry(topic=user_topic("default", "alice"))

# --- a gateway's side


def crowd(count: int) -> list[Row]:
    """Return `count` entries of this gateway."""
    return [unstamped(entry(f"user-{number:04}")) for number in range(count)]


def announce(link: Upstream, entries: Iterable[Row], worker: NodeId = W0) -> Attach:
    """Start an attachment at a worker, and return the announcement."""
    link.choose(name(worker), worker)
    return link.attach(G0, entries, [], [])


def parts(link: Upstream) -> list[Operations]:
    """Return the parts that follow an announcement, acknowledging each immediately."""
    stream = Stream(W0, 1, resend_ms=KNOBS.resend_ms)
    found: list[Operations] = []
    more = True
    while more:
        more = link.queue.send(stream, holds_intents=False)
        (segment,) = stream.take_segments(Instant(0))
        found += [body for body in segment.bodies if isinstance(body, Operations)]
        stream.take_acknowledged(segment.sequence, Instant(0))
    return found


def moved(row: Row, attachment: int) -> Row:
    """Return the row with the epoch of an attachment."""
    return row._replace(epoch=entry_epoch(resume=0, attachment=attachment))


def test_a_large_announcement_continues_in_segments() -> None:
    """Rows are built lazily, and the last segment marks the announcement as complete."""
    link = Upstream(SHARD, at(0), {})
    held = iter(crowd(2 * ROWS_PER_SEGMENT_MAX + 1))
    attach = announce(link, held)
    assert (len(attach.rows), attach.more) == (ROWS_PER_SEGMENT_MAX, True)
    assert next(held).key[1] == f"user-{ROWS_PER_SEGMENT_MAX:04}"
    second, third = parts(link)
    assert [len(second.rows), len(third.rows)] == [ROWS_PER_SEGMENT_MAX, 0]
    assert [second.whole, third.whole] == [False, True]


def test_changes_precede_the_rest_of_an_announcement_and_tombstones_follow_it() -> None:
    """A user that switched devices on this gateway never appears offline."""
    link = Upstream(SHARD, at(0), {})
    people = crowd(2 * ROWS_PER_SEGMENT_MAX)
    left = end(unstamped(entry("alice")), written=0)
    link.queue.write(left)
    assert all(row.live for row in announce(link, people).rows)
    link.queue.write(BOB)
    first, second = parts(link)
    assert (first.rows[0], first.whole) == (BOB, False)
    assert (second.rows, second.whole) == ([people[-1], moved(left, 1)], True)


def test_parts_wait_for_the_replica_and_acknowledgements_do_not() -> None:
    """The replica can do other work between two parts."""
    link, stream = Upstream(SHARD, at(0), {}), Stream(W0, 1, resend_ms=KNOBS.resend_ms)
    for row in crowd((PARTS_UNACKNOWLEDGED_MAX + 2) * ROWS_PER_SEGMENT_MAX):
        link.queue.write(row)

    def sent() -> list[tuple[int, int]]:
        """Return the acknowledgement and the number of bodies of each segment of a tick."""
        link.queue.send(stream, holds_intents=False)
        return [(one.ack, len(one.bodies)) for one in stream.take_segments(Instant(5))]

    for _ in range(PARTS_UNACKNOWLEDGED_MAX):
        assert sent() == [(0, 1)]
    assert sent() == []
    assert stream.deadline() == 5 + KNOBS.resend_ms
    changed = Changed(SHARD, (NOTHING, NOTHING))
    stream.receive(Segment(G0, 1, 1, 0, [changed], urgent=True), at(5))
    assert sent() == [(1, 0)]
    stream.take_acknowledged(1, Instant(5))
    assert sent() == [(1, 1)]


def test_an_interrupted_announcement_starts_again_at_the_next_replica() -> None:
    """That replica may have none of the entries. Buffered tombstones are kept."""
    link = Upstream(SHARD, at(0), {})
    left = end(unstamped(entry("alice")), written=0)
    link.queue.write(left)
    people = crowd(ROWS_PER_SEGMENT_MAX + 1)
    announce(link, people)
    link.detach(at(5))
    attach = announce(link, people[:3], W1)
    assert (attach.rows, attach.more) == (Rows.of([*people[:3], moved(left, 2)]), False)


# --- a replica's side


def test_no_entry_ends_before_the_announcement_is_complete() -> None:
    """A missing entry may still arrive in a later part."""
    stage = Stage(peers=[W1])
    stage.hears(W1, gossip(HOME._replace(origin=Origin(W1)), entry(session="s2", origin=W1)))
    stage.hears(G0, attach(entry("bob"), more=True))
    stage.operates(entry("carol"))
    assert not stage.ended(HOME)
    stage.operates(HOME, whole=True)
    assert not stage.ended(HOME)
    assert stage.ended(entry(session="s2"))


def test_an_entry_from_a_peer_does_not_end_during_an_announcement() -> None:
    """The peer received it before the gateway attached here."""
    stage = Stage(peers=[W1])
    stage.hears(G0, attach(entry("bob"), more=True))
    stage.hears(W1, gossip(HOME._replace(origin=Origin(W1))))
    assert not stage.ended(HOME)
    stage.operates(whole=True)
    assert stage.ended(HOME)


def test_resumed_topics_are_looked_up_in_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each topic is sent once and complete, even if it changes before its batch."""
    monkeypatch.setattr(attachments, "TOPICS_PER_SEGMENT_MAX", 1)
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


def test_readiness_waits_for_an_incomplete_announcement() -> None:
    """A user that is not yet announced must not appear offline."""
    stage = Stage(first=False, peers=[W1])
    stage.hears(W1, gossip(ready=False))
    stage.hears(G0, attach(entry(), more=True))
    late = KNOBS.startup_grace_ms + KNOBS.gossip_idle_ms
    stage.passes(late, beating=[G0])
    early = stage.machine.is_ready
    stage.operates(entry(session="s2"), whole=True)
    stage.passes(late + KNOBS.gossip_idle_ms, beating=[G0])
    assert (early, stage.machine.is_ready) == (False, True)


# --- a subscriber's side


def test_an_update_in_parts_is_published_after_the_last_part() -> None:
    """A cursor issued in between would not cover the rows, so a resume would repeat them."""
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
