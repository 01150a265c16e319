"""Tests how entries and durable records fold into a user's status."""

import msgspec
import pytest

from crdt import Row
from presence_actors.core.entries import EntryStatus
from presence_actors.core.instants import WallMs
from presence_actors.core.shared.user_status import fold_user, goodbye_of, intent_of
from presence_actors.core.values import Goodbye
from presence_actors.core.vocabulary import StatusFrame, Sub, UserStatus
from tests.unit.core.builders import G1, WALL, end, entry, intent, last_seen, user
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage

ALICE = "default/user:alice"


def own(device: str = "desktop", **parts: object) -> Row:
    """Return an entry of alice in her own topic, with one session per device."""
    return entry(topic=ALICE, session=device, device=device, **parts)  # type: ignore[arg-type]


def fold(
    entries: list[Row],
    durable: list[Row] | None = None,
    *,
    doubts: dict[str, int] | None = None,
    is_synced: bool = True,
    wall: int = 100,
) -> StatusFrame:
    """Return alice's status."""

    def doubt(row: Row) -> WallMs | None:
        since = (doubts or {}).get(row.key[2])
        return None if since is None else WallMs(WALL + since)

    return fold_user(
        user("alice"),
        entries,
        durable or [],
        doubt=doubt,
        is_synced=is_synced,
        wall=WallMs(WALL + wall),
    )


@pytest.mark.parametrize(
    ("statuses", "shown"),
    [
        (["AWAY"], UserStatus.AWAY),
        (["AWAY", "ONLINE"], UserStatus.ONLINE),
        (["ONLINE", "DND", "AWAY"], UserStatus.DND),
        (["AWAY", "DND"], UserStatus.DND),
    ],
)
def test_the_most_available_device_decides(statuses: list[str], shown: UserStatus) -> None:
    """The order of the devices is irrelevant."""
    rows = [own(f"d{index}", status=EntryStatus[word]) for index, word in enumerate(statuses)]
    assert fold(rows).status == shown
    assert fold(rows[::-1]).status == shown


def test_a_present_user_has_devices_and_the_earliest_start() -> None:
    """Devices are unique and sorted, and `as_of` is unset."""
    rows = [own("web", since=7), own("mobile", since=3)]
    frame = fold(rows, [intent(text="hello")])
    assert frame == StatusFrame(
        user=user("alice"),
        status=UserStatus.ONLINE,
        devices=["mobile", "web"],
        text="hello",
        since=WallMs(WALL + 3),
    )


@pytest.mark.parametrize("doubts", [{}, {"web": 20}])
def test_an_entry_whose_holder_has_missed_a_hiding_shows_no_earlier_time(doubts) -> None:
    ended = intent(status="invisible", until=50)
    assert fold([own("web", since=7)], [ended], doubts=doubts).since == WALL + 50


@pytest.mark.parametrize("chosen", ["away", "dnd"])
def test_an_intent_overrides_the_devices_until_it_expires(chosen: str) -> None:
    assert fold([own(status=EntryStatus.ONLINE)], [intent(status=chosen)]).status == chosen
    assert (
        fold([own()], [intent(status=chosen, until=100)]).status == UserStatus.ONLINE
    )  # The intent expires exactly at `until`.


def test_an_intent_does_not_make_an_absent_user_present() -> None:
    """Without a device, dnd appears as offline with the intent's text."""
    frame = fold([], [intent(status="dnd", text="gone fishing")])
    assert (frame.status, frame.text) == (UserStatus.OFFLINE, "gone fishing")


def test_an_invisible_user_appears_to_have_said_goodbye() -> None:
    """Only the goodbye in the intent's record counts."""
    goodbye = Goodbye(WallMs(WALL + 3), "left", "at lunch", "", until=WallMs(WALL + 50))
    chosen = intent(status="invisible", text="secret", instead=goodbye)
    over = end(own("web"), written=60, reason="timeout")

    def shown(**others: object) -> StatusFrame:
        records = [chosen, last_seen(when=9)]
        return fold([own(), over], records, doubts={"desktop": 5}, **others)

    offline = StatusFrame(
        user=user("alice"), status=UserStatus.OFFLINE, last_seen=WallMs(WALL + 3), reason="left"
    )
    assert shown(wall=10) == msgspec.structs.replace(offline, text="at lunch")
    assert shown(wall=50) == offline
    assert shown(is_synced=False) == StatusFrame(user=user("alice"), status=UserStatus.UNKNOWN)


@pytest.mark.parametrize(
    ("entries", "records", "expected"),
    [
        ([own()], [intent(text="hello")], Goodbye(WallMs(WALL + 9), "left", "hello")),
        ([own()], [], Goodbye(WallMs(WALL + 9), "left")),
        (
            [end(own(), written=2, reason="timeout")],
            [last_seen(when=2, reason="timeout")],
            Goodbye(WallMs(WALL + 2), "timeout"),
        ),
        ([], [], Goodbye()),
        (
            [own()],
            [intent(status="invisible", instead=Goodbye(WallMs(1), "left"))],
            Goodbye(WallMs(1), "left"),
        ),
    ],
    ids=["here", "without an intent", "gone", "never seen", "already invisible"],
)
def test_a_goodbye_now_changes_nothing_for_an_absent_user(
    entries: list[Row], records: list[Row], expected: Goodbye
) -> None:
    assert goodbye_of(entries, records, WallMs(WALL + 9)) == expected


def test_one_reachable_device_is_enough() -> None:
    """Unreachable devices affect neither the status nor the list of devices."""
    rows = [own("web", status=EntryStatus.DND, holder=G1), own("mobile")]
    frame = fold(rows, doubts={"web": 10})
    assert (frame.status, frame.devices, frame.as_of) == (UserStatus.ONLINE, ["mobile"], None)


def test_a_user_without_reachable_devices_is_unreachable_since_the_last_contact() -> None:
    frame = fold([own("web"), own("mobile")], doubts={"web": 10, "mobile": 20})
    assert frame.status == UserStatus.UNREACHABLE
    assert frame.as_of == WALL + 20
    assert frame.devices == ["mobile", "web"]


def test_an_absent_user_is_unknown_while_the_replica_is_not_synced() -> None:
    """Missing data never appears as offline, but a live entry still counts."""
    assert fold([], [last_seen(when=1)], is_synced=False) == StatusFrame(
        user=user("alice"), status=UserStatus.UNKNOWN
    )
    assert fold([own()], is_synced=False).status == UserStatus.ONLINE


def test_an_offline_user_has_the_time_and_reason_of_the_last_departure() -> None:
    """Both come from the record, which outlasts tombstones."""
    frame = fold([end(own("mobile"), written=4)], [last_seen(when=9, reason="timeout")])
    assert frame == StatusFrame(
        user=user("alice"),
        status=UserStatus.OFFLINE,
        last_seen=WallMs(WALL + 9),
        reason="timeout",
    )


def test_there_is_no_intent_without_a_record() -> None:
    """Removed records and records of another kind do not count."""
    nothing = intent_of([], WallMs(WALL))
    assert (nothing.status, nothing.text, nothing.until) == ("", "", None)
    removed = intent(status="dnd")._replace(status=0)
    assert intent_of([last_seen(when=1), removed], WallMs(WALL)) == nothing


def test_topics_loaded_from_an_unsynced_replica_are_not_resumed_at_the_next_one() -> None:
    """The unsynced replica may have been empty, so alice would briefly appear offline."""
    stage = Stage(ready=False)
    stage.says(stage.enters("bob"), Sub(users=["alice"]))
    stage.ticks()
    lost = stage.replica
    stage.other.ready, lost.is_there = True, False
    stage.passes(2 * KNOBS.peer_silence_ms)
    assert stage.replica is not lost
    assert stage.replica.attachments[-1].topics == []
