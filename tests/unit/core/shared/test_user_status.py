"""The fold: what a user shows, as a table of cases."""

from __future__ import annotations

import msgspec
import pytest

from crdt import Row
from presence_actors.core.instants import WallMs
from presence_actors.core.shared.user_status import fold_user, goodbye_of, intent_of
from presence_actors.core.values import EntryStatus, Goodbye
from presence_actors.core.vocabulary import StatusFrame, Sub, UserStatus
from tests.unit.core.builders import G1, WALL, end, entry, intent, last_seen, user
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage

ALICE = "default/user:alice"


def own(device: str = "desktop", **parts: object) -> Row:
    """An entry of alice in her own topic; one session for each device."""
    return entry(topic=ALICE, session=device, device=device, **parts)  # type: ignore[arg-type]


def fold(
    entries: list[Row],
    durable: list[Row] | None = None,
    *,
    doubts: dict[str, int] | None = None,
    is_synced: bool = True,
    wall: int = 100,
) -> StatusFrame:
    """What alice shows."""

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
    """In any order of the devices."""
    rows = [own(f"d{index}", status=EntryStatus[word]) for index, word in enumerate(statuses)]
    assert fold(rows).status == shown
    assert fold(rows[::-1]).status == shown


def test_a_present_user_has_devices_and_the_earliest_start() -> None:
    """Each device once, sorted; no time of a last sign."""
    rows = [own("web", since=7), own("mobile", since=3)]
    frame = fold(rows, [intent(text="hello")])
    assert frame == StatusFrame(
        user=user("alice"),
        status=UserStatus.ONLINE,
        devices=["mobile", "web"],
        text="hello",
        since=WallMs(WALL + 3),
    )


@pytest.mark.parametrize("chosen", ["away", "dnd"])
def test_a_choice_beats_what_devices_show(chosen: str) -> None:
    """As long as it holds."""
    assert fold([own(status=EntryStatus.ONLINE)], [intent(status=chosen)]).status == chosen
    assert (
        fold([own()], [intent(status=chosen, until=100)]).status == UserStatus.ONLINE
    )  # It ends at its end.


def test_a_choice_does_not_make_an_absent_user_present() -> None:
    """Do not disturb with no device is offline, with the text."""
    frame = fold([], [intent(status="dnd", text="gone fishing")])
    assert (frame.status, frame.text) == (UserStatus.OFFLINE, "gone fishing")


def test_the_invisible_show_what_a_goodbye_would() -> None:
    """The record has it; nothing that is known besides counts."""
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
    ids=["here", "without a choice", "gone", "never seen", "hidden already"],
)
def test_a_goodbye_now_changes_nothing_for_a_user_who_is_gone(
    entries: list[Row], records: list[Row], expected: Goodbye
) -> None:
    assert goodbye_of(entries, records, WallMs(WALL + 9)) == expected


def test_one_device_that_can_be_heard_is_enough() -> None:
    """The others do not count, neither for the status nor as devices."""
    rows = [own("web", status=EntryStatus.DND, holder=G1), own("mobile")]
    frame = fold(rows, doubts={"web": 10})
    assert (frame.status, frame.devices, frame.as_of) == (UserStatus.ONLINE, ["mobile"], None)


def test_a_user_of_whom_nothing_can_be_heard_is_unreachable_since_the_newest_sign() -> None:
    """Neither online nor offline."""
    frame = fold([own("web"), own("mobile")], doubts={"web": 10, "mobile": 20})
    assert frame.status == UserStatus.UNREACHABLE
    assert frame.as_of == WALL + 20
    assert frame.devices == ["mobile", "web"]


def test_absence_is_unknown_where_nobody_may_vouch_for_it() -> None:
    """Absence of data is never an offline; presence is presence."""
    assert fold([], [last_seen(when=1)], is_synced=False) == StatusFrame(
        user=user("alice"), status=UserStatus.UNKNOWN
    )
    assert fold([own()], is_synced=False).status == UserStatus.ONLINE


def test_the_offline_show_when_and_why_the_last_device_went() -> None:
    """The record has both; the ends of entries are forgotten sooner."""
    frame = fold([end(own("mobile"), written=4)], [last_seen(when=9, reason="timeout")])
    assert frame == StatusFrame(
        user=user("alice"),
        status=UserStatus.OFFLINE,
        last_seen=WallMs(WALL + 9),
        reason="timeout",
    )


def test_without_a_record_there_is_no_choice() -> None:
    """Nor with a record that was removed, nor with one of another kind."""
    nothing = intent_of([], WallMs(WALL))
    assert (nothing.status, nothing.text, nothing.until) == ("", "", None)
    removed = intent(status="dnd")._replace(status=0)
    assert intent_of([last_seen(when=1), removed], WallMs(WALL)) == nothing


def test_what_a_replica_that_may_not_vouch_has_told_is_asked_for_again_at_the_next_one() -> None:
    """It may know nobody, and then alice would be offline for a moment; found by seed 7945."""
    stage = Stage(ready=False)
    stage.says(stage.enters("bob"), Sub(users=["alice"]))
    stage.ticks()
    lost = stage.replica
    stage.other.ready, lost.is_there = True, False
    stage.passes(2 * KNOBS.peer_silence_ms)
    assert stage.replica is not lost
    assert stage.replica.attachments[-1].topics == []
