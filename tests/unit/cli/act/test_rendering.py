"""How rooms and statuses look in the terminal."""

import pytest
from rich.console import Console

from presence_actors.cli.act.listing import entries_table
from presence_actors.cli.act.rendering import event_fields, line_of, statuses_table
from presence_actors.client.events import Join, Status
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Entry, UserStatus


def test_a_user_has_the_chosen_status_on_every_device() -> None:
    """A room shows the same status as a list of users does."""
    entry = Entry(
        ref="r1",
        key=UserId("bob"),
        status="online",
        device="desktop",
        since=WallMs(0),
        meta={},
        intent="dnd",
    )
    assert line_of(Join("room:lobby", entry)) == "+ bob (desktop) is dnd"
    console = Console(width=80)
    with console.capture() as shown:
        console.print(entries_table([entry]))
    assert "bob   dnd" in shown.get()


@pytest.mark.parametrize("as_of", [None, WallMs(1_764_000_070_000)])
def test_an_offline_with_a_mark_is_shown_as_uncertain(as_of: WallMs | None) -> None:
    bob = Status(user="bob", status=UserStatus.OFFLINE, as_of=as_of)
    console = Console(width=80)
    with console.capture() as table:
        console.print(statuses_table({"bob": bob}))
    for text in (table.get(), line_of(bob) or ""):
        assert "offline" in text
        assert ("uncertain, as of " in text) is (as_of is not None)
    assert event_fields(bob)["certain"] is (as_of is None)


def test_a_change_shows_the_profile_the_idle_devices_and_the_activities() -> None:
    fields = {"ref": "r1", "key": "bob", "status": "away", "device": "web", "since": 0, "meta": {}}
    join = Join("room:lobby", Entry(**fields, profile={"name": "\x9b"}))
    assert line_of(join) == '+ bob (web) is away  profile {"name": "\ufffd"}'
    bob = Status(user="bob", status=UserStatus.DND, idle_devices=["web"], activities={"\u202e": {}})
    assert line_of(bob) == '  bob is dnd  idle on web  activities {"\ufffd": {}}'
