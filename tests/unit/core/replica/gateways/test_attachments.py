"""Tests the fan-out of changes to attached gateways, and their leases."""

import pytest

from crdt import Row, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.ids import Topic, user_topic
from presence_actors.core.instants import Instant
from presence_actors.core.limits import PARTS_UNACKNOWLEDGED_MAX, SEGMENTS_UNACKNOWLEDGED_MAX
from presence_actors.core.messages import DURABLE, PRESENCE, Changed, Reach
from presence_actors.core.replica.gateways import attachments
from presence_actors.core.replica.gateways.attachments import AttachedGateway, AttachedGateways
from presence_actors.core.shared.reliable_stream import Stream
from presence_actors.core.views import AttachedView
from tests.unit.core.builders import (
    G0,
    G1,
    LOBBY,
    NOTHING,
    SHARD,
    WALL,
    at,
    end,
    entry,
    intent,
    map_of,
    stamp,
)

KNOBS = Knobs()
LEASE_MS = KNOBS.gateway_lease_ms
VECTORS = (VersionVector({entry().origin: entry().stamp}), NOTHING)
ALICE = user_topic("default", "alice")
REACH = Reach(ready=True, origins={}, holders={}, zones={})


def attachment(stream: Stream | None = None) -> AttachedGateway:
    """Return attachment 3 of a gateway with its last message at instant 0."""
    return AttachedGateway(G0, 3, stream, Instant(0))


def take(attached: AttachedGateway) -> Changed:
    """Return the next part, which must be due."""
    assert attached.is_dirty
    return attached.take_changed(SHARD, VECTORS)


def changed(
    *rows: Row,
    durable: tuple[Row, ...] = (),
    loaded: tuple[Topic, ...] = (),
    superseding: tuple[Row, ...] = (),
    reach: Reach | None = None,
) -> Changed:
    """Return a body with these contents."""
    return Changed(
        SHARD, VECTORS, list(rows), list(durable), list(loaded), list(superseding), reach
    )


# --- one attachment: its changes


def test_only_the_newest_version_of_a_row_is_sent() -> None:
    """The row takes the position of its last change."""
    attached = attachment()
    one, two = entry(session="s1"), entry(session="s2")
    gone = end(one, written=2)
    for row in (one, two, gone):
        attached.gather(PRESENCE, row)
    assert take(attached) == changed(two, gone)


def test_one_body_carries_everything_that_is_buffered() -> None:
    """None of it is repeated in the next body."""
    attached = attachment()
    attached.gather(DURABLE, intent())
    attached.gather_superseding(entry(resume=2))
    attached.gather_topic(LOBBY, (map_of(), map_of()), (NOTHING, NOTHING))
    attached.gather_reach(REACH)
    body = changed(
        durable=(intent(),), loaded=(LOBBY,), superseding=(entry(resume=2),), reach=REACH
    )
    assert take(attached) == body
    attached.gather(PRESENCE, entry())
    assert take(attached) == changed(entry())


def test_only_rows_beyond_the_cursor_are_sent_for_a_topic() -> None:
    """Tombstones are included, so that a returning gateway removes ended entries."""
    old = entry(session="s1", written=1)
    gone = end(entry(session="s2"), written=2)
    maps = (map_of(old, gone), map_of(intent(written=1)))
    attached = attachment()
    attached.gather_topic(LOBBY, maps, (VersionVector({old.origin: old.stamp}), NOTHING))
    attached.gather_topic(ALICE, maps, (NOTHING, NOTHING))
    assert take(attached) == changed(gone, durable=(intent(),), loaded=(LOBBY, ALICE))


def test_an_attachment_may_send_only_while_its_stream_is_open_and_has_room() -> None:
    stream = Stream(G0, 1, resend_ms=500)
    attached = attachment(stream)
    for _ in range(SEGMENTS_UNACKNOWLEDGED_MAX):
        assert attached.may_send
        stream.queue(changed())
        stream.take_segments(Instant(0))
    assert not attached.may_send
    stream.take_acknowledged(1, Instant(1))
    assert attached.may_send
    stream.is_open = False
    assert not attached.may_send


# --- one attachment: large updates in parts


def parts(attached: AttachedGateway) -> list[Changed]:
    """Return all parts that are due."""
    found: list[Changed] = []
    while attached.is_dirty:
        found.append(take(attached))
    return found


@pytest.fixture
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit a segment to three rows."""
    monkeypatch.setattr(attachments, "ROWS_PER_SEGMENT_MAX", 3)


def room(name: str, *users: str) -> tuple[Topic, list[Row]]:
    """Return a room's topic and the entries of its users."""
    topic = Topic(f"default/room:{name}")
    return topic, [entry(user, topic=topic) for user in users]


@pytest.mark.usefixtures("short")
def test_changes_and_small_topics_overtake_a_large_topic() -> None:
    """Loading a room of thousands does not delay other subscribers."""
    large, crowd = room("large", *"abcdefg")
    small, few = room("small", "x", "y")
    maps = (map_of(*crowd, *few), map_of())
    attached = attachment()
    attached.gather_topic(large, maps, (NOTHING, NOTHING))
    attached.gather_topic(small, maps, (NOTHING, NOTHING))
    first = take(attached)
    assert (list(first.rows), first.loaded) == ([*few, crowd[0]], [small])
    attached.gather(PRESENCE, entry("bob"))
    left = end(crowd[1], written=2)
    attached.gather(PRESENCE, left)
    second, third, last = parts(attached)
    assert (list(second.rows), second.loaded) == ([entry("bob"), *crowd[2:4]], [])
    assert (list(third.rows), third.loaded) == (crowd[4:], [])
    assert (list(last.rows), last.loaded) == ([left], [large])


@pytest.mark.usefixtures("short")
def test_fields_for_the_whole_update_go_with_the_last_part() -> None:
    """The gateway also ignores the vectors while `more` is set."""
    attached = attachment()
    topic, crowd = room("lobby", *"abcd")
    attached.gather_topic(
        topic,
        (map_of(*crowd), map_of()),
        (VersionVector({crowd[0].origin: stamp(0)}), NOTHING),
    )
    attached.gather_reach(REACH)
    attached.gather_gone(entry("bob"))
    first, second = parts(attached)
    assert (list(first.rows), first.more) == (crowd[:3], True)
    assert (first.loaded, first.reach, len(first.gone)) == ([], None, 0)
    assert (list(second.rows), second.more) == (crowd[3:], False)
    assert (second.loaded, second.reach, list(second.gone)) == ([topic], REACH, [entry("bob")])


@pytest.mark.usefixtures("short")
def test_only_the_rest_of_a_large_update_waits_for_the_window_of_parts() -> None:
    """The parts of other shards do not delay a small update."""
    stream = Stream(G0, 1, resend_ms=500)
    for _ in range(PARTS_UNACKNOWLEDGED_MAX):
        stream.queue(changed(), is_part=True)
    attached = attachment(stream)
    for row in room("lobby", *"abcd")[1]:
        attached.gather(PRESENCE, row)
    assert attached.may_send
    assert take(attached).more
    assert not attached.may_send


# --- all attachments


def test_the_watchers_of_a_topic_follow_watch_and_unwatch() -> None:
    """Each is listed once. A topic without watchers is forgotten."""
    attached = AttachedGateways(KNOBS)
    first, second = attached.add(G0, 1, None, at(0)), attached.add(G1, 1, None, at(0))
    for one in (second, first, second):
        attached.watch(one, LOBBY)
    attached.unwatch(first, ALICE)
    assert list(attached.watchers_of(ALICE)) == []
    attached.watch(second, ALICE)
    assert list(attached.watchers_of(LOBBY)) == [first, second]
    assert list(attached.watchers_of(ALICE)) == [second]
    attached.unwatch(second, LOBBY)
    assert (list(attached.watchers_of(LOBBY)), attached.topics_watched) == ([first], 2)
    assert second.topics == 1
    attached.unwatch(first, LOBBY)
    assert attached.topics_watched == 1


def test_a_new_attachment_inherits_nothing_from_the_one_it_replaces() -> None:
    """The gateway announces its entries and topics again."""
    attached = AttachedGateways(KNOBS)
    old = attached.add(G0, 1, None, at(0))
    attached.watch(old, LOBBY)
    new = attached.add(G0, 2, None, at(5))
    assert attached.get(G0) is new
    assert list(attached) == [new]
    assert list(attached.watchers_of(LOBBY)) == []


def test_a_gateway_that_is_removed_watches_nothing() -> None:
    """Removing a gateway that is not attached is harmless."""
    attached = AttachedGateways(KNOBS)
    attached.watch(attached.add(G0, 1, None, at(0)), LOBBY)
    attached.remove(G0)
    attached.remove(G0)
    assert attached.get(G0) is None
    assert attached.topics_watched == 0


def test_reports_give_the_start_of_silence_for_each_gateway() -> None:
    """They are sorted, and have None for a gateway that beats."""
    attached = AttachedGateways(KNOBS)
    attached.add(G1, 1, None, at(LEASE_MS))
    attached.add(G0, 1, None, at(0))
    attached.expire(at(LEASE_MS))
    assert attached.views() == [AttachedView(G0, at(0).wall), AttachedView(G1, None)]


def test_a_lease_expires_as_of_the_last_message_and_the_next_one_renews_it() -> None:
    attached = AttachedGateways(KNOBS)
    gateway, seen = attached.add(G0, 1, None, at(100)), []
    for now in (100 + LEASE_MS - 1, 9_000, 9_999):
        attached.expire(at(now))
        seen.append(gateway.silent_since)
    gateway.renew(at(9_999))
    assert [*seen, gateway.silent_since] == [None, WALL + 100, WALL + 100, None]


def test_a_silent_gateway_is_detached_after_its_grace_period() -> None:
    """That frees its buffers, and ends no entry."""
    attached = AttachedGateways(KNOBS)
    attached.add(G0, 1, None, at(0))
    attached.expire(at(LEASE_MS + KNOBS.grace_gateway_ms - 1))
    assert attached.get(G0) is not None
    attached.expire(at(LEASE_MS + KNOBS.grace_gateway_ms))
    assert attached.get(G0) is None


def test_an_intent_for_all_gateways_is_sent_once_with_a_requested_topic() -> None:
    """A body has one version of each key."""
    attached = attachment()
    choice = intent()
    attached.gather(DURABLE, choice)
    attached.gather_topic(ALICE, (map_of(), map_of(choice)), (NOTHING, NOTHING))
    assert take(attached) == changed(durable=(choice,), loaded=(ALICE,))
