"""Rooms in parts: none is too large, and together they are the room."""

from __future__ import annotations

import pytest

from crdt import Origin, VersionVector
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.snapshots import snapshot
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.ids import ConnectionId
from presence_actors.core.limits import (
    ENTRIES_PER_PART_MAX,
    META_BYTES_MAX,
    SERVER_FRAME_BYTES_MAX,
)
from presence_actors.core.refs import entry_ref
from presence_actors.core.shared.cursors import write_cursor
from presence_actors.core.vocabulary import KeyRange, Snap, Sub
from presence_actors.wire.native import encode_server_bytes
from tests.unit.core.builders import G1, SHARD, W0, W1, end, entry, stamp
from tests.unit.core.gateway.gateway_stage import Stage, told
from tests.unit.core.gateway.test_topic_view import view


def parts_of(room: TopicView, keys: KeyRange | None = None) -> list[Snap]:
    """What a new subscriber is told."""
    return snapshot("room:lobby", room.published.entries, room.rows[0], cursor="c", keys=keys)


def sizes(parts: list[Snap]) -> list[int]:
    """Bytes on the wire."""
    return [len(encode_server_bytes(part)) for part in parts]


def test_people_who_say_much_of_themselves_come_in_more_parts() -> None:
    """Before 2026-12-21, 300 of these were one frame, which a client could refuse for ever."""
    people = [entry(f"user{n:03}", meta={"text": "x" * (META_BYTES_MAX - 20)}) for n in range(300)]
    parts = parts_of(view(*people))
    assert max(sizes(parts)) <= 1.1 * SERVER_FRAME_BYTES_MAX
    assert len(parts) < 2 * sum(sizes(parts)) / SERVER_FRAME_BYTES_MAX + 1
    assert [part.part for part in parts] == list(range(len(parts)))
    assert [(part.last, part.cursor) for part in parts[-2:]] == [(False, None), (True, "c")]
    refs = [shown.ref for part in parts for shown in part.state]
    assert sorted(refs) == sorted(entry_ref(one.key) for one in people)


def test_a_range_of_users_comes_in_the_order_of_their_names() -> None:
    """From the first to before the second."""
    people = view(*(entry(name) for name in ("dave", "alice", "carol", "bob")))
    (part,) = parts_of(people, KeyRange(start="b", end="d"))
    assert [shown.key for shown in part.state] == ["bob", "carol"]


@pytest.mark.parametrize("change", ["come", "go"])
def test_who_was_away_while_the_room_changed_is_shown_it_anew(change: str) -> None:
    """In parts, where the difference would be one frame that is larger than all of them."""
    people = [entry(f"user{number}", written=2) for number in range(ENTRIES_PER_PART_MAX + 1)]
    early = entry("early", written=1)
    room = view(early, *people)
    if change == "go":
        for one in people:
            room.merge(0, end(one, written=9, reason="left"))
        room.take_diff()
    seen = VersionVector({early.origin: stamp(1 if change == "come" else 2)})
    assert room.resumption(seen, ours=seen) is None


def test_who_wants_one_range_too_many_gets_it_a_tick_later(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or everybody at the gateway would wait until the room was looked through for all of them."""
    monkeypatch.setattr("presence_actors.core.gateway.topic_view.ranges_max", lambda _: 2)
    stage = Stage()
    people = [stage.enters(name) for name in ("alice", "bob", "carol", "dave", "erin")]
    for person, first in zip(people, "aaxyz", strict=True):
        stage.says(person, Sub(topics=["room:lobby"], keys=KeyRange(start=first)))
    heard: list[list[ConnectionId]] = []
    while len(heard) < 2:
        told = [effect for effect in stage.passes(1) if isinstance(effect, Deliver)]
        snaps = [deliver for deliver in told if isinstance(deliver.message, Snap)]
        heard += [[who for snap in snaps for who in snap.connections]] if snaps else []
    assert heard == [people[:3], people[3:]]


@pytest.mark.parametrize("count", [400, 600])
def test_who_has_seen_more_than_its_new_gateway_gets_a_difference(count: int) -> None:
    """However long: a whole room would lack those of whom the gateway has yet to hear."""
    stage = Stage()
    eve = stage.enters("eve", session="e")
    people = [entry(f"p{n}", session="x", written=1_000 + n, holder=G1) for n in range(count)]
    stage.replica.rows.update((row.key, row) for row in people)
    stage.replica.clock = people[-1].stamp
    seen = VersionVector({Origin(W0): stamp(500), Origin(W1): stamp(900)})
    sub = Sub(topics=["room:lobby"], cursor=write_cursor({SHARD: seen}))
    frames = told(stage.says(eve, sub) + stage.ticks(), eve)
    assert not any(isinstance(frame, Snap) for frame in frames)
