"""The parts of a snapshot are small enough, and add up to the room."""

import pytest

from crdt import Origin, VersionVector
from presence_actors.core.effects import Deliver
from presence_actors.core.entries import entry_ref
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.ids import ConnectionId
from presence_actors.core.limits import (
    ENTRIES_PER_PART_MAX,
    META_BYTES_MAX,
    SERVER_FRAME_BYTES_MAX,
)
from presence_actors.core.shared.cursors import write_cursor
from presence_actors.core.vocabulary import KeyRange, Snap, Sub
from presence_actors.wire.native import encode_server
from tests.unit.core.builders import G1, SHARD, W0, W1, end, entry, stamp
from tests.unit.core.gateway.gateway_stage import Stage, told
from tests.unit.core.gateway.topics.test_rooms import view


def parts_of(room: RoomView, keys: KeyRange | None = None) -> list[Snap]:
    """Return the snapshot for a new subscriber."""
    return room.snapshot("c", keys)


def sizes(parts: list[Snap]) -> list[int]:
    """Return the encoded size of each part in bytes."""
    return [len(encode_server(part).encode()) for part in parts]


def test_large_metas_need_more_parts() -> None:
    """A client might refuse 300 such entries in one frame, on every attempt."""
    users = [entry(f"user{n:03}", meta={"text": "x" * (META_BYTES_MAX - 20)}) for n in range(300)]
    parts = parts_of(view(*users))
    assert max(sizes(parts)) <= 1.1 * SERVER_FRAME_BYTES_MAX
    assert len(parts) < 2 * sum(sizes(parts)) / SERVER_FRAME_BYTES_MAX + 1
    assert [part.part for part in parts] == list(range(len(parts)))
    assert [(part.last, part.cursor) for part in parts[-2:]] == [(False, None), (True, "c")]
    refs = [shown.ref for part in parts for shown in part.state]
    assert sorted(refs) == sorted(entry_ref(one.key) for one in users)


def test_a_range_of_users_comes_in_the_order_of_their_names() -> None:
    """The range includes its start and excludes its end."""
    users = view(*(entry(name) for name in ("dave", "alice", "carol", "bob")))
    (part,) = parts_of(users, KeyRange(start="b", end="d"))
    assert [shown.key for shown in part.state] == ["bob", "carol"]


@pytest.mark.parametrize("change", ["come", "go"])
def test_a_client_that_missed_many_changes_gets_a_snapshot(change: str) -> None:
    """A snapshot has parts, whereas the diff would be one large frame."""
    users = [entry(f"user{number}", written=2) for number in range(ENTRIES_PER_PART_MAX + 1)]
    early = entry("early", written=1)
    room = view(early, *users)
    if change == "go":
        for one in users:
            room.merge(0, end(one, written=9, reason="left"))
        room.take_diff()
    seen = VersionVector({early.origin: stamp(1 if change == "come" else 2)})
    assert room.resumption(seen, ours=seen) is None


def test_ranges_over_the_limit_are_served_a_tick_later(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise all clients would wait while the room is scanned for every range."""
    monkeypatch.setattr("presence_actors.core.gateway.topics.rooms.ranges_max", lambda _: 2)
    stage = Stage()
    users = [stage.enters(name) for name in ("alice", "bob", "carol", "dave", "erin")]
    for person, first in zip(users, "aaxyz", strict=True):
        stage.says(person, Sub(topics=["room:lobby"], keys=KeyRange(start=first)))
    heard: list[list[ConnectionId]] = []
    while len(heard) < 2:
        told = [effect for effect in stage.passes(1) if isinstance(effect, Deliver)]
        snaps = [deliver for deliver in told if isinstance(deliver.message, Snap)]
        heard += [[one for snap in snaps for one in snap.connections]] if snaps else []
    assert heard == [users[:3], users[3:]]


@pytest.mark.parametrize("count", [400, 600])
def test_a_client_that_is_ahead_of_its_new_gateway_gets_a_diff(count: int) -> None:
    """Length does not matter: a snapshot would lack the entries that have not arrived here yet."""
    stage = Stage()
    eve = stage.enters("eve", session="e")
    users = [entry(f"p{n}", session="x", written=1_000 + n, holder=G1) for n in range(count)]
    stage.replica.rows.update((row.key, row) for row in users)
    stage.replica.clock = users[-1].stamp
    seen = VersionVector({Origin(W0): stamp(500), Origin(W1): stamp(900)})
    sub = Sub(topics=["room:lobby"], cursor=write_cursor({SHARD: seen}))
    frames = told(stage.says(eve, sub) + stage.ticks(), eve)
    assert not any(isinstance(frame, Snap) for frame in frames)
