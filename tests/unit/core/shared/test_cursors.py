"""Tests the encoding of cursors, and when they are stale."""

import base64

import msgspec
import pytest

from crdt import Origin, Stamp, VersionVector
from crdt.hlc import pack_stamp
from presence_actors.core.ids import NodeName, ShardId, mint_node_id
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import EVENT_ID_CHARACTERS_MAX
from presence_actors.core.shared.cursors import (
    after_changes,
    is_stale,
    mark_of,
    mark_of_range,
    read_cursor,
    read_mark,
    replaced_origins,
    with_forgotten,
    without_dead,
    write_cursor,
)
from presence_actors.core.vocabulary import KeyRange

SEEN = {
    ShardId(7): VersionVector({Origin("a/w1/01"): Stamp(9)}),
    ShardId(3): VersionVector({Origin("a/w0/01"): Stamp(5), Origin("a/w1/01"): Stamp(6)}),
}


NAME = b"\0a/w0/01"


def encoded(plain: object) -> str:
    """Encode an arbitrary value like a cursor."""
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(plain)).rstrip(b"=").decode()


def test_a_cursor_round_trips() -> None:
    assert read_cursor(write_cursor(SEEN)) == SEEN


def test_older_changes_lower_the_components_in_which_a_subscriber_is_ahead() -> None:
    """A component never falls below ours, and stays unchanged if the changes are newer."""
    here, there = Origin("a/w0/01"), Origin("a/w1/01")
    seen = VersionVector({here: Stamp(9), there: Stamp(9)})
    assert after_changes(seen, seen, Stamp(1)) is seen
    assert after_changes(seen, VersionVector({here: Stamp(9)}), Stamp(10)) is seen
    ours = VersionVector({here: Stamp(12), there: Stamp(7)})
    for oldest, left in ((9, 8), (5, 7)):
        expected = VersionVector({here: Stamp(9), there: Stamp(left)})
        assert after_changes(seen, ours, Stamp(oldest)) == expected


def test_a_cursor_has_the_documented_layout() -> None:
    """The malformed cursors below are variations of this valid one."""
    vector = VersionVector({Origin("a/w0/01"): Stamp(5)})
    older = VersionVector({Origin("a/w0/01"): Stamp(3)})
    cursor = encoded([[NAME], [5], [[[3, 5], [[0, 0]]], [[4], [[0, 2]]], [[7], []]]])
    expected = {3: vector, 5: vector, 4: older, 7: VersionVector()}
    assert read_cursor(cursor) == expected
    assert write_cursor({ShardId(shard): seen for shard, seen in expected.items()}) == cursor


def test_a_cursor_of_a_thousand_shards_fits_into_a_header() -> None:
    """Three workers promise for all shards at once, and one shard has an extra write."""
    seen = {
        incarnation(f"a/w{index}", 1_764_000_000_000 + index): pack_stamp(
            1_764_000_999_000 + index, 0
        )
        for index in range(3)
    }
    vectors = {ShardId(shard): VersionVector(seen) for shard in range(1_000)}
    written = VersionVector(
        {incarnation("a/w7", 1_764_000_000_000): pack_stamp(1_764_000_999_007, 1)}
    )
    vectors[ShardId(7)] = VersionVector(seen).merge(written)
    cursor = write_cursor(vectors)
    assert read_cursor(cursor) == vectors
    assert len(cursor) <= EVENT_ID_CHARACTERS_MAX


def test_equal_vectors_give_equal_cursors() -> None:
    """The order of the shards is irrelevant."""
    assert write_cursor(SEEN) == write_cursor(dict(reversed(SEEN.items())))


def test_a_cursor_goes_into_a_url_as_it_is() -> None:
    """It has only letters, digits, hyphens and underscores."""
    cursor = write_cursor(SEEN)
    assert cursor.replace("-", "").replace("_", "").isalnum()


def test_no_cursor_means_that_nothing_was_seen() -> None:
    """A new subscriber has none."""
    assert read_cursor(None) == {}


@pytest.mark.parametrize(
    "cursor",
    [
        "",
        "a",
        "kein cursor",
        "\N{SNOWMAN}",
        encoded([1, 2]),
        encoded({3: {"a/w0/01": 5}}),
        encoded([["a/w0/01"], [5], [[[3], [[0, 0]]]]]),
        encoded([[NAME], [], [[[3], [[0, 0]]]]]),
        encoded([[NAME], [-5], [[[3], [[0, 0]]]]]),
        encoded([[NAME], [1.5], [[[3], [[0, 0]]]]]),
        encoded([[b"\0\xff"], [5], [[[3], [[0, 0]]]]]),
        encoded([[NAME], [5], [[["3"], [[0, 0]]]]]),
        encoded([[NAME], [5], [[[3], [[0]]]]]),
        encoded([[NAME], [5], [[[3], [[1, 0]]]]]),
        encoded([[NAME], [5], [[[3], [[0, 6]]]]]),
        encoded([[b"\0" + b"a" * 64 * 1024], [5], [[[3], [[0, 0]]]]]),
    ],
)
def test_a_cursor_that_cannot_be_read_means_that_nothing_was_seen(cursor: str) -> None:
    """Its client gets a snapshot, not an error: the cursor may be that of another version."""
    assert read_cursor(cursor) == {}


def test_a_mark_does_not_affect_the_vectors_of_a_cursor() -> None:
    cursor = write_cursor(SEEN, mark="c0ffee")
    assert read_cursor(cursor) == read_cursor(write_cursor(SEEN)) == SEEN
    assert read_mark(cursor) == "c0ffee"
    assert read_mark(write_cursor(SEEN)) == read_mark(None) == ""


def test_a_cursor_of_a_part_of_a_room_is_good_for_that_part_alone() -> None:
    """A cursor for the whole room is valid for every range, even with the mark of a poll."""
    part, other = KeyRange(start="a", end="m"), KeyRange(start="m")
    cursor = write_cursor(SEEN, mark=mark_of_range(part))
    assert read_cursor(cursor, part) == SEEN
    assert read_cursor(cursor, other) == read_cursor(cursor) == {}
    for whole in (write_cursor(SEEN), write_cursor(SEEN, mark=mark_of(part))):
        assert read_cursor(whole, part) == read_cursor(whole) == SEEN


def incarnation(name: str, started: int) -> Origin:
    """Return the incarnation of a worker that started at this time."""
    return Origin(mint_node_id(NodeName(name), start_wall_ms=started, random_64=1))


def seen(**heard: int) -> VersionVector:
    """Return a vector of workers that started at 0, from the last activity of each."""
    return VersionVector(
        {incarnation(f"a/{name}", 0): pack_stamp(wall, 0) for name, wall in heard.items()}
    )


def stale(cursor: VersionVector, ours: VersionVector) -> bool:
    """Return whether the cursor is stale at time 10,000, with a horizon of 1,000."""
    return is_stale(cursor, ours, wall=WallMs(10_000), horizon_ms=1_000)


def test_a_cursor_is_too_old_if_it_lacks_what_was_written_before_the_horizon() -> None:
    """Tombstones outlast the horizon, so a diff can cover every later write."""
    assert not stale(seen(w0=9_001), seen(w0=9_990))
    assert stale(seen(w0=9_000), seen(w0=9_990))


def test_a_cursor_that_lacks_nothing_old_is_valid_despite_an_old_component() -> None:
    """A worker that has been silent since has no writes that the cursor lacks."""
    assert not stale(seen(w0=9_990, w1=50), seen(w0=9_995, w1=50))
    assert not stale(VersionVector(), seen(w0=9_995))


def test_a_cursor_may_lack_a_recently_started_worker_but_not_an_old_one() -> None:
    """An old worker may have ended entries that the subscriber still has."""
    ours = seen(w0=9_990)
    young = ours.merge(VersionVector({incarnation("a/w1", 9_500): pack_stamp(9_990, 0)}))
    old = ours.merge(VersionVector({incarnation("a/w1", 100): pack_stamp(9_990, 0)}))
    assert not stale(seen(w0=9_980), young)
    assert stale(seen(w0=9_980), old)


def test_a_cursor_with_a_forgotten_incarnation_is_stale() -> None:
    """Its rows were dropped without tombstones. An unknown worker does not count as forgotten."""
    ours = VersionVector({incarnation("a/w1", 9_000): pack_stamp(9_990, 0)})
    dead = VersionVector({incarnation("a/w1", 100): pack_stamp(9_980, 0)})
    strange = VersionVector({incarnation("a/w2", 100): pack_stamp(9_980, 0)})
    assert stale(ours.merge(dead), ours)
    assert not stale(ours.merge(strange), ours)
    assert without_dead(dead.merge(strange), ours) == strange


def test_a_cursor_with_an_unknown_zone_is_stale() -> None:
    """We would never catch up. In a known zone, a new worker may just have started."""
    ours = VersionVector({Origin("a/w0/01"): pack_stamp(9_900, 0)})
    for name, verdict in (("b/w0/01", True), ("a/w1/01", False)):
        cursor = ours.with_component(Origin(name), pack_stamp(9_950, 0))
        assert is_stale(cursor, ours, wall=WallMs(10_000), horizon_ms=1_000) is verdict


def test_an_incarnation_is_replaced_once_it_is_silent_and_a_newer_one_exists() -> None:
    """An old incarnation may keep running for a while."""
    old, new, other = incarnation("a/w0", 100), incarnation("a/w0", 9_000), incarnation("a/w1", 100)
    vector = VersionVector(
        {old: pack_stamp(9_100, 0), new: pack_stamp(9_900, 0), other: pack_stamp(200, 0)}
    )
    assert replaced_origins(vector, WallMs(9_099)) == []
    assert replaced_origins(vector, WallMs(9_100)) == [old]


def test_an_incarnation_newer_than_all_of_ours_does_not_count_as_forgotten() -> None:
    """The old one may still be running, and only some nodes may have seen the new one."""
    ours = VersionVector({incarnation("a/w0", 100): pack_stamp(9_990, 0)})
    newer = ours.merge(VersionVector({incarnation("a/w0", 9_900): pack_stamp(9_980, 0)}))
    assert without_dead(newer, ours) == newer
    assert not stale(newer, ours)


def test_a_checked_cursor_that_is_ahead_may_have_a_dead_incarnation() -> None:
    """A snapshot from a lagging gateway would undo changes that the subscriber has seen."""
    ours = VersionVector({incarnation("a/w0", 9_000): pack_stamp(9_900, 0)})
    dead = VersionVector({incarnation("a/w0", 100): pack_stamp(8_000, 0)})
    for seen, verdict in ((9_900, True), (9_950, False)):
        cursor = dead.merge(VersionVector({incarnation("a/w0", 9_000): pack_stamp(seen, 0)}))
        now = WallMs(10_000)
        assert is_stale(cursor, ours, wall=now, horizon_ms=1_000, checked=True) is verdict
        assert is_stale(cursor, ours, wall=now, horizon_ms=1_000)


@pytest.mark.parametrize("seen", [("a/w0", "a/w1"), ("a/w1",)])
def test_a_checked_cursor_is_not_ahead_by_a_worker_that_has_left_the_shard(seen) -> None:
    """After a move and a restart, a diff would confirm entries that were lost."""
    ours = VersionVector({incarnation("a/w0", 9_000): pack_stamp(9_900, 0)})
    cursor = VersionVector({incarnation(name, 100): pack_stamp(9_500, 0) for name in seen})
    for members, verdict in ((["a/w0", "a/w2"], True), (["a/w0", "a/w1"], False)):
        options = {"wall": WallMs(10_000), "horizon_ms": 5_000, "checked": True}
        assert is_stale(cursor, ours, members=members, **options) is verdict


def test_a_cursor_with_an_unknown_origin_from_before_the_horizon_is_stale() -> None:
    """No replica will send us that origin."""
    ours = VersionVector({incarnation("a/w0", 100): pack_stamp(9_990, 0)})
    limit = 10_000 - 1_000
    for wall, verdict in ((limit, True), (limit + 1, False)):
        cursor = ours.with_component(incarnation("a/w1", 100), pack_stamp(wall, 0))
        assert is_stale(cursor, ours, wall=WallMs(10_000), horizon_ms=1_000) is verdict


def test_a_cursor_covers_the_incarnations_that_its_writer_has_forgotten() -> None:
    """This excludes recently active incarnations, and workers that the cursor lacks."""
    new = VersionVector({incarnation("a/w1", 9_000): pack_stamp(9_990, 0)})
    old = VersionVector({incarnation("a/w1", 100): pack_stamp(8_000, 0)})
    young = VersionVector({incarnation("a/w1", 200): pack_stamp(9_500, 0)})
    strange = VersionVector({incarnation("a/w2", 100): pack_stamp(8_000, 0)})
    ours = new.merge(old).merge(young).merge(strange)
    assert with_forgotten(new, ours, WallMs(9_000)) == new.merge(old)
    assert with_forgotten(old, ours, WallMs(9_000)) == old
    assert with_forgotten(VersionVector(), ours, WallMs(9_000)) == VersionVector()
