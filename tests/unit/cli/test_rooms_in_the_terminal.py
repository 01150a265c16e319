"""How the members of a room are printed."""

from __future__ import annotations

from rich.console import Console

from presence_actors.cli.rendering import entries_table, line_of
from presence_actors.client.events import Join
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Entry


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
