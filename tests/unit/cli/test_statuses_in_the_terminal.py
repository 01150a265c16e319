"""How the statuses of users are printed."""

from __future__ import annotations

import pytest
from rich.console import Console

from presence_actors.cli.rendering import event_fields, line_of, statuses_table
from presence_actors.client.events import Status
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import UserStatus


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
