"""Filtering frames by a subscriber's range of users."""

from crdt import VersionVector
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.topics.room_frames import (
    checksum_frames,
    diffs_by_range,
    filter_diff,
    filter_view,
    is_warned,
)
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.subscribers import PendingSubscriber
from presence_actors.core.ids import ConnectionId, ShardId, Topic, UserId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.vocabulary import Diff, Entry, KeyRange, Leave, Quality, ViewFrame

B_TO_D = KeyRange(start="b", end="d")


def entry(ref: str, name: str) -> Entry:
    """Return an entry of a user."""
    return Entry(ref=ref, key=UserId(name), status="online", device="web", since=WallMs(1), meta={})


def leave(ref: str, name: str) -> Leave:
    """Return a leave of a user."""
    return Leave(ref=ref, key=UserId(name), reason="left")


def test_a_range_has_its_start_and_not_its_end() -> None:
    """Adjacent ranges thus have no overlap and no gap. An open end is unbounded."""
    names = ("", "a", "az", "b", "bob", "czz", "d", "\U0001f600")
    assert [name for name in names if name in B_TO_D] == ["b", "bob", "czz"]
    assert [name for name in names if name in KeyRange(end="b")] == ["", "a", "az"]
    assert [name for name in names if name in KeyRange(start="d")] == ["d", "\U0001f600"]
    assert all(name in KeyRange() for name in names)


def test_a_diff_is_filtered_by_the_range() -> None:
    """Its other fields are kept. Without a range it is unchanged."""
    diff = Diff(
        topic="room:hall",
        joins=[entry("1", "alice"), entry("2", "bob")],
        updates=[entry("3", "carol"), entry("4", "dave")],
        leaves=[leave("5", "caro"), leave("6", "zoe")],
        resumed=True,
        cursor="c",
    )
    assert filter_diff(diff, None) is diff
    assert filter_diff(diff, B_TO_D) == Diff(
        topic="room:hall",
        joins=[entry("2", "bob")],
        updates=[entry("3", "carol")],
        leaves=[leave("5", "caro")],
        resumed=True,
        cursor="c",
    )
    view = RoomView(Topic("default/room:hall"), ShardId(0))
    whole, some, none = (ConnectionId(number) for number in (1, 2, 3))
    view.subscribers.ranges = {some: B_TO_D, none: KeyRange(start="e", end="f")}
    told = list(diffs_by_range(view, [whole, some, none], diff))
    assert told == [([whole], diff), ([some], filter_diff(diff, B_TO_D))]


def test_a_view_frame_lists_only_the_unreachable_entries_in_the_range() -> None:
    """The quality stays partial, even if none of them is in the range."""
    shown = [entry("1", "alice"), entry("2", "bob")]
    frame = ViewFrame(scope="room:hall", quality=Quality.PARTIAL, unreachable=["1", "2"])
    assert filter_view(frame, None, shown) is frame
    cut = filter_view(frame, B_TO_D, shown)
    assert cut is not None
    assert (cut.quality, cut.unreachable) == (Quality.PARTIAL, ["2"])
    assert filter_view(None, B_TO_D, shown) is None


def test_a_checksum_covers_only_the_range() -> None:
    """Otherwise a subscriber with a range would resubscribe forever."""
    view = RoomView(Topic("default/room:hall"), ShardId(0))
    for number, name in ((0xA1, "alice"), (0xB0, "bob"), (0xB1, "caro")):
        view.published.entries["default/room:hall", name, "s"] = entry(f"{number:x}", name)
    whole, some = ConnectionId(1), ConnectionId(2)
    view.subscribers.ranges = {some: B_TO_D}
    for connection in (whole, some):
        view.resumed.add(connection, VersionVector(), WallMs(0))
    view.resumed.take_unknown_leaves(VersionVector())
    assert list(checksum_frames(view)) == [
        Deliver([whole], Diff(topic="room:hall", check="a0")),
        Deliver([some], Diff(topic="room:hall", check="1")),
    ]
    assert list(checksum_frames(view)) == []


def test_a_subscriber_stays_warned_until_it_is_sent_a_complete_view() -> None:
    """This also holds while it resubscribes on the same connection."""
    view, carol = RoomView(Topic("default/room:hall"), ShardId(0)), ConnectionId(1)
    view.published.view = ViewFrame(scope="room:hall", quality=Quality.PARTIAL)
    assert not is_warned(view, carol)
    view.subscribers.live[carol] = None
    assert is_warned(view, carol)
    view.published.view = ViewFrame(scope="room:hall", quality=Quality.COMPLETE)
    assert not is_warned(view, carol)
    view.subscribers.pending[carol] = PendingSubscriber(None, Instant(1))
    view.subscribers.pending[carol].warned = True
    assert is_warned(view, carol)
