"""A client's local state: only net changes produce events, and the events add up to the state."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.session.interface import (
    JoinHappened,
    LeaveHappened,
    Presence,
    SnapshotCame,
    StatusHappened,
    UpdateHappened,
    ViewHappened,
)
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.vocabulary import (
    Diff,
    Entry,
    Leave,
    Quality,
    Snap,
    StatusFrame,
    UserStatus,
    ViewFrame,
)

ROOM = "room:lobby"


def entry(ref: str, version: int = 0) -> Entry:
    """Return an entry. Each user has two refs."""
    return Entry(
        ref=ref,
        key=UserId(f"user {int(ref) // 2}"),
        status="online",
        device="web",
        since=WallMs(int(ref)),
        meta={"version": version},
    )


def watched() -> PresenceState:
    """Return a state that watches one room and one user."""
    found = PresenceState()
    found.add([ROOM], ["bob"])
    return found


def added_up(told: dict[str, Entry], events: list[Presence]) -> dict[str, Entry]:
    """Apply events as an application would, and check that each fits the state before it."""
    for event in events:
        match event:
            case JoinHappened(entry=came):
                assert came.ref not in told
                told[came.ref] = came
            case UpdateHappened(entry=now, previous=before):
                assert told[now.ref] == before != now
                told[now.ref] = now
            case LeaveHappened(entry=gone):
                assert told.pop(gone.ref) == gone
            case _:
                pass
    return told


STATE = st.dictionaries(st.sampled_from("012345"), st.integers(0, 2), max_size=6)


@pytest.mark.slow
@given(st.lists(st.tuples(STATE, st.sampled_from(["diff", "snap", "lapse", "resume"]))))
def test_events_add_up_to_the_state_for_any_sequence_of_frames(
    history: list[tuple[dict[str, int], str]],
) -> None:
    """Diffs, snapshots in parts, lost connections and resumed diffs, in any order.

    The local state equals the real one whenever it is synced, and the events always add up to the
    local state. Two states that differ in n entries are exactly n events apart.

    Invariant A12.
    """
    presence = watched()
    told: dict[str, Entry] = {}
    known: dict[str, Entry] = {}
    for state, way in history:
        truth = {ref: entry(ref, version) for ref, version in sorted(state.items())}
        held = presence.entries(ROOM)
        events: list[Presence] = []
        if way == "lapse":
            presence.note_disconnected()
        elif way == "snap" or (way == "diff" and not presence.is_synced(ROOM)):
            parts = [list(truth.values())[start : start + 2] for start in range(0, 6, 2)]
            for number, part in enumerate(parts):
                last = number == len(parts) - 1
                snap = Snap(topic=ROOM, state=part, part=number, last=last, cursor="c")
                assert not presence.has_gap(snap)
                events.extend(presence.take_snap(snap))
        else:
            # A resumed diff may repeat known entries, and remove unknown ones.
            base = known if way == "diff" else {}
            diff = Diff(
                topic=ROOM,
                joins=[now for ref, now in truth.items() if ref not in base],
                updates=[now for ref, now in truth.items() if base.get(ref, now) != now],
                leaves=[
                    Leave(ref=ref, key=entry(ref).key, reason="left")
                    for ref in "012345"
                    if ref not in truth
                ],
                resumed=way == "resume",
            )
            events.extend(presence.take_diff(diff))
            assert not [event for event in presence.take_diff(diff) if _is_change(event)]
        if way != "lapse":
            assert presence.entries(ROOM) == truth
            known = truth
            changes = [event for event in events if _is_change(event)]
            assert len(changes) == sum(
                held.get(ref) != truth.get(ref) for ref in held.keys() | truth.keys()
            )
        assert added_up(told, events) == presence.entries(ROOM)


def _is_change(event: Presence) -> bool:
    return isinstance(event, JoinHappened | UpdateHappened | LeaveHappened)


def test_who_groups_the_devices_of_each_user() -> None:
    """Users are sorted by name, and their devices by age."""
    presence = watched()
    presence.take_snap(Snap(topic=ROOM, state=[entry("3"), entry("0"), entry("2")]))
    assert presence.who(ROOM) == {"user 0": [entry("0")], "user 1": [entry("2"), entry("3")]}
    assert presence.entries_count() == 3


def test_no_event_precedes_the_last_part_of_a_snapshot() -> None:
    """Half a snapshot would show all other users as gone."""
    presence = watched()
    presence.take_snap(Snap(topic=ROOM, state=[entry("0"), entry("1")]))
    assert presence.take_snap(Snap(topic=ROOM, state=[entry("0")], part=0, last=False)) == []
    assert sorted(presence.entries(ROOM)) == ["0", "1"]
    last = presence.take_snap(Snap(topic=ROOM, state=[entry("1")], part=1, last=True))
    assert last == [SnapshotCame(ROOM)]


def test_a_diff_without_a_state_to_continue_from_is_ignored() -> None:
    """Before the first snapshot of a connection, a diff has no base."""
    presence = watched()
    assert presence.take_diff(Diff(topic=ROOM, joins=[entry("0")])) == []
    assert presence.take_diff(Diff(topic="room:other", joins=[entry("0")])) == []
    assert presence.entries(ROOM) == {}


def test_a_checksum_mismatch_is_detected() -> None:
    """The checksum is ignored before the first snapshot. A non-hexadecimal ref fails it."""
    presence = watched()
    check = Diff(topic=ROOM, check="11")
    assert not presence.fails_checksum(check)
    presence.take_snap(Snap(topic=ROOM, state=[entry("17"), entry("6")]))
    assert not presence.fails_checksum(check)
    assert not presence.fails_checksum(Diff(topic=ROOM))
    assert not presence.fails_checksum(Diff(topic="room:other", check="1"))
    assert presence.fails_checksum(Diff(topic=ROOM, check="17"))
    strange = msgspec.structs.replace(entry("0"), ref="no number")
    presence.take_snap(Snap(topic=ROOM, state=[strange]))
    assert presence.fails_checksum(check)


def test_an_entry_missing_from_a_snapshot_leaves_for_an_unknown_reason() -> None:
    """A diff carries the reason; a snapshot shows only the absence."""
    presence = watched()
    presence.take_snap(Snap(topic=ROOM, state=[entry("0"), entry("1")]))
    leave = Leave(ref="0", key=entry("0").key, reason="timeout")
    assert presence.take_diff(Diff(topic=ROOM, leaves=[leave])) == [
        LeaveHappened(ROOM, entry("0"), "timeout")
    ]
    assert presence.take_snap(Snap(topic=ROOM, state=[])) == [
        LeaveHappened(ROOM, entry("1"), ""),
        SnapshotCame(ROOM),
    ]


def test_a_status_is_reported_only_if_it_changes_visibly() -> None:
    """A new reason is stored, but produces no event."""
    presence = watched()
    online = StatusFrame(user=UserId("bob"), status=UserStatus.ONLINE, devices=["web"])
    assert presence.take_status(online) == [StatusHappened(online, None)]
    later = StatusFrame(
        user=UserId("bob"), status=UserStatus.ONLINE, devices=["web"], reason="left"
    )
    assert presence.take_status(later) == []
    assert presence.statuses == {"bob": later}
    away = StatusFrame(user=UserId("bob"), status=UserStatus.AWAY, devices=["web"])
    assert presence.take_status(away) == [StatusHappened(away, UserStatus.ONLINE)]
    assert presence.take_status(StatusFrame(user=UserId("eve"), status=UserStatus.AWAY)) == []


def test_a_view_starts_complete_and_is_reported_when_it_changes() -> None:
    """A complete view produces no event at first. A partial view produces one."""
    presence = watched()
    complete = ViewFrame(scope=ROOM, quality=Quality.COMPLETE)
    assert presence.take_view(complete) == []
    partial = ViewFrame(scope=ROOM, quality=Quality.PARTIAL, silent=["b"], unreachable=["1"])
    assert presence.take_view(partial) == [ViewHappened(ROOM, Quality.PARTIAL, ["b"], None, ["1"])]
    assert presence.take_view(partial) == []
    assert presence.view(ROOM) == partial


def test_the_partial_view_of_an_earlier_gateway_is_discarded() -> None:
    """If the next gateway sends a snapshot without a view, the view is complete."""
    presence = watched()
    presence.take_view(ViewFrame(scope=ROOM, quality=Quality.PARTIAL, silent=["b"]))
    presence.note_disconnected()
    assert presence.take_snap(Snap(topic=ROOM, state=[])) == [
        SnapshotCame(ROOM),
        ViewHappened(ROOM, Quality.COMPLETE, [], None, []),
    ]


def test_unsubscribing_discards_the_state() -> None:
    """Entries and statuses are dropped, and later frames are ignored."""
    presence = watched()
    presence.take_snap(Snap(topic=ROOM, state=[entry("0")]))
    presence.drop([ROOM], ["bob"])
    assert (presence.topics, presence.users, presence.entries(ROOM)) == ([], [], {})
    assert presence.take_snap(Snap(topic=ROOM, state=[entry("0")])) == []


def test_more_than_a_connection_may_watch_is_refused() -> None:
    """The limit counts rooms and users together, each once."""
    presence = watched()
    assert presence.has_space([ROOM], [f"user {number}" for number in range(1_998)])
    assert not presence.has_space([ROOM], [f"user {number}" for number in range(1_999)])


def test_a_profile_that_is_only_dated_anew_is_no_update() -> None:
    state = watched()
    signed = msgspec.structs.replace(entry("1"), profile={"name": "Ann"}, profile_at=WallMs(1))
    state.take(Snap(topic=ROOM, state=[signed]))
    renewed = msgspec.structs.replace(signed, profile_at=WallMs(2))
    assert state.take(Diff(topic=ROOM, updates=[renewed])) == []


def test_entries_that_a_new_gateway_lacks_are_unreachable_until_it_sends_them() -> None:
    state = watched()
    state.take(Snap(topic=ROOM, state=[*map(entry, "124")], cursor="first"))
    state.note_disconnected()
    state.take(ViewFrame(scope=ROOM, quality=Quality.PARTIAL, silent=["b"]))
    state.take(Diff(topic=ROOM, resumed=True, cursor="second"))
    for frame, unreachable in (
        (Diff(topic=ROOM, confirmed=["1"]), ["2", "4"]),
        (Diff(topic=ROOM, updates=[entry("2")]), ["4"]),
        (ViewFrame(scope=ROOM, quality=Quality.COMPLETE), ["4"]),
        (Diff(topic=ROOM, check="7"), []),
    ):
        (event,) = state.take(frame)
        assert isinstance(event, ViewHappened)
        assert state.view(ROOM).unreachable == unreachable
        assert state.view(ROOM).quality == ("partial" if unreachable else "complete")


def test_a_suspended_room_loses_its_entries_until_the_next_snapshot():
    presence, snap = watched(), Snap(topic=ROOM, state=[entry("0")], part=0, last=True, cursor="c")
    told = added_up({}, presence.take_snap(snap))
    assert added_up(told, presence.suspend(ROOM, "forbidden")) == {}
    assert (presence.is_synced(ROOM), presence.cursor(ROOM)) == (False, None)
    presence.take_snap(snap)
    assert presence.entries(ROOM) == {"0": entry("0")}


def test_a_suspended_user_is_unknown_and_not_offline():
    presence = watched()
    presence.take_status(StatusFrame(user="bob", status=UserStatus.ONLINE))
    presence.suspend("user:bob", "forbidden")
    assert presence.status("bob").status == UserStatus.UNKNOWN
