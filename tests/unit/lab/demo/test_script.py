"""Tests the demo's script, and the log lines that a `Scene` derives from events."""

import re
from itertools import islice, pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.client import Join, Leave, Status, Update, View
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Entry, Quality, UserStatus
from presence_actors.lab.demo.screen import Line, Scene
from presence_actors.lab.demo.script import (
    PEOPLE_MAX,
    ROOMS,
    Arrive,
    Choose,
    Cue,
    Depart,
    Device,
    Drop,
    Hop,
    Show,
    Speak,
    Vanish,
    cues,
    names,
)
from tests.project_files import ROOT, python_files, text_of

seeds = st.integers(0, 2**32)
crowds = st.integers(1, PEOPLE_MAX)


def _begin(seed: int, people: int, count: int = 600) -> list[Cue]:
    return list(islice(cues(seed, people), count))


@pytest.mark.slow
@given(seeds, crowds)
def test_the_same_seed_gives_the_same_script(seed: int, people: int) -> None:
    """A failed run can be reproduced."""
    assert _begin(seed, people, 200) == _begin(seed, people, 200)


def test_another_seed_gives_another_script() -> None:
    assert _begin(1, 36) != _begin(2, 36)


@pytest.mark.slow
@given(seeds, crowds)
def test_cues_come_in_the_order_of_time(seed: int, people: int) -> None:
    """The crowd never has to reorder cues, only to wait for the next one."""
    times = [cue.at_ms for cue in _begin(seed, people)]
    assert times[0] >= 0
    assert all(before <= after for before, after in pairwise(times))


@pytest.mark.slow
@given(seeds, crowds)
def test_a_device_acts_only_while_it_is_here(seed: int, people: int) -> None:
    """A device's first action is `Arrive`, and so is its next action after it has gone."""
    here: set[Device] = set()
    for cue in _begin(seed, people):
        assert isinstance(cue.action, Arrive) == (cue.device not in here)
        match cue.action:
            case Arrive():
                here.add(cue.device)
            case Depart() | Vanish():
                here.remove(cue.device)
            case _:
                pass


@pytest.mark.slow
@given(seeds, crowds)
def test_a_device_leaves_and_speaks_in_rooms_that_it_is_in(seed: int, people: int) -> None:
    """The script tracks the rooms of every device."""
    rooms: dict[Device, set[str]] = {}
    for cue in _begin(seed, people):
        match cue.action:
            case Arrive(rooms=entered):
                assert entered
                rooms[cue.device] = set(entered)
            case Hop(leave=leave, join=join):
                assert join not in rooms[cue.device]
                assert leave in rooms[cue.device] | {""}
                rooms[cue.device] = rooms[cue.device] - {leave} | {join}
            case Speak(room=room):
                assert room in rooms[cue.device]
            case _:
                pass
        assert rooms[cue.device] <= set(ROOMS)


@pytest.mark.slow
@given(seeds, crowds)
def test_a_device_that_vanished_stays_away_longer_than_the_grace(seed: int, people: int) -> None:
    """Otherwise its return would hide its absence, and the demo would show no timeouts."""
    gone: dict[Device, int] = {}
    for cue in _begin(seed, people):
        match cue.action:
            case Depart() | Vanish():
                gone[cue.device] = cue.at_ms
            case Arrive() if cue.device in gone:
                assert cue.at_ms - gone[cue.device] >= 8_000
            case _:
                pass


@pytest.mark.parametrize("seed", range(10))
def test_twenty_seconds_show_everything(seed: int) -> None:
    """The first twenty seconds include every kind of action, and a vanished device's timeout."""
    shown = [cue for cue in _begin(seed, 36) if cue.at_ms < 20_000]
    kinds = {type(cue.action) for cue in shown}
    assert kinds == {Arrive, Depart, Vanish, Drop, Show, Choose, Speak, Hop}
    assert any(isinstance(cue.action, Vanish) and cue.at_ms < 12_000 for cue in shown)


def test_users_have_unique_names_and_one_to_three_devices() -> None:
    known = names(PEOPLE_MAX)
    assert len(set(known)) == PEOPLE_MAX
    devices = {cue.device for cue in _begin(3, 36)}
    per_person = [sum(device.user == name for device in devices) for name in names(36)]
    assert set(per_person) == {1, 2, 3}


def test_the_demo_shares_no_user_name_with_the_examples() -> None:
    examples = [text_of(path) for path in python_files("examples")]
    pages = [ROOT / "README.md", ROOT / "docs/operating.md", *ROOT.glob("docs/clients/*.md")]
    code = re.findall(r"```\w+\n(.*?)```", "\n".join(map(text_of, pages)), re.DOTALL)
    taken = set(re.findall(r"\w+", "\n".join([*examples, *code])))
    assert taken & set(names(PEOPLE_MAX)) == set()


# --------------------------------------------------------------------------- what the watcher saw


def _entry(status: str = "online", mood: str = "happy") -> Entry:
    return Entry(
        ref="r1",
        key=UserId("alice"),
        status=status,
        device="mobile",
        since=WallMs(1),
        meta={"mood": mood},
    )


def test_a_scene_logs_joins_updates_and_leaves_with_their_reasons() -> None:
    """Each event is logged and counted, and updates the user's rooms."""
    scene = Scene(["alice"], "a")
    first, second = _entry(), _entry(mood="busy")
    assert scene.handle(Join("room:lobby", first), 1.0) == Line(
        1.0, "alice (mobile) joins lobby", "join"
    )
    assert scene.people["alice"].rooms == ["lobby"]
    assert scene.handle(Update("room:lobby", second, first), 2.0) == Line(
        2.0, "alice (mobile) in lobby: busy", "update"
    )
    assert scene.handle(Leave("room:lobby", second, "timeout"), 3.0) == Line(
        3.0, "alice (mobile) leaves lobby: timeout", "leave"
    )
    assert scene.people["alice"].rooms == []
    assert (scene.joins, scene.updates, scene.leaves) == (1, 1, {"timeout": 1})


def test_a_status_is_logged_once_and_not_per_room() -> None:
    """A room update that changes only the device's status is counted but not logged."""
    scene = Scene(["alice"], "a")
    away = Status(user="alice", status=UserStatus.AWAY, devices=["mobile"])
    assert scene.handle(away, 1.0) == Line(1.0, "alice is away", "status")
    assert scene.handle(Update("room:lobby", _entry("away"), _entry()), 1.0) is None
    assert scene.handle(away, 2.0) is None
    assert scene.updates == 1


def test_initial_entries_do_not_count_as_joins() -> None:
    """The watcher's initial state causes no events."""
    scene = Scene(["alice"], "a")
    scene.take_entry("room:lobby", _entry())
    scene.take_status(Status(user="alice", status=UserStatus.ONLINE))
    assert scene.people["alice"].rooms == ["lobby"]
    assert (scene.joins, len(scene.lines)) == (0, 0)


def test_the_rate_of_events_is_that_of_the_last_seconds() -> None:
    """Old events drop out of the rate."""
    scene = Scene(["alice"], "a")
    for second in range(10):
        scene.handle(Join("room:lobby", _entry()), float(second))
    assert scene.events_per_second(10.0) == 1.0
    assert scene.events_per_second(30.0) == 0.0


def _view(room: str, *silent: str) -> View:
    return View(
        topic=f"room:{room}",
        quality=Quality.PARTIAL if silent else Quality.COMPLETE,
        silent=list(silent),
        as_of=WallMs(1_000) if silent else None,
        unreachable=[],
    )


def test_a_partition_is_logged_once_and_not_per_room() -> None:
    """The rooms report the partition, and its end, one at a time."""
    scene = Scene(["alice"], "a")
    scene.handle(_view("lobby"), 0.0)
    begun = scene.handle(_view("lobby", "b"), 1.0)
    assert begun is not None
    assert begun.text.startswith("zone a has had no contact with b since ")
    assert scene.handle(_view("design", "b"), 1.0) is None
    assert scene.silent == ["b"]
    assert scene.handle(_view("lobby"), 2.0) is None
    assert scene.handle(_view("design"), 2.0) == Line(
        2.0, "zone a is in contact with b again", "note"
    )
    assert scene.silent == []


def test_a_silent_server_is_not_logged_as_its_whole_zone() -> None:
    scene = Scene(["alice"], "a")
    assert "no contact with b/g1 since" in scene.handle(_view("lobby", "b/g1"), 1.0).text
    assert "no contact with b since" in scene.handle(_view("design", "b"), 2.0).text
    assert scene.handle(_view("design", "b/g0"), 3.0) is None


def test_an_uncertain_offline_is_logged_as_such_and_its_mark_alone_is_not() -> None:
    """Otherwise a partition would add two lines for every user who is offline."""
    scene = Scene(["alice"], "a")
    marked = Status(user="alice", status=UserStatus.OFFLINE, as_of=WallMs(1))
    assert scene.handle(marked, 1.0) == Line(1.0, "alice is offline (uncertain)", "status")
    assert scene.handle(Status(user="alice", status=UserStatus.OFFLINE), 2.0) is None


def test_after_unreachable_only_a_changed_status_is_logged() -> None:
    """After `unreachable`, a status is logged only if it differs from the one before."""
    scene = Scene(["alice"], "a")
    online = Status(user="alice", status=UserStatus.ONLINE)
    doubt = Status(user="alice", status=UserStatus.UNREACHABLE, as_of=WallMs(1))
    scene.handle(online, 1.0)
    assert scene.handle(doubt, 2.0) is None
    assert scene.people["alice"].status == doubt
    assert scene.handle(online, 3.0) is None
    scene.handle(doubt, 4.0)
    away = Status(user="alice", status=UserStatus.AWAY)
    assert scene.handle(away, 5.0) == Line(5.0, "alice is away", "status")
