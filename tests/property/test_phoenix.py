"""The Phoenix protocol invariants hold for any changes in a room."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.vocabulary import Entry
from presence_actors.wire.stock.presence import Rooms
from tests.phoenix_wire import diff, entry, line, snap

pytestmark = pytest.mark.slow


def _entries(draw: st.DrawFn) -> dict[str, Entry]:
    """Draw a subset of a few devices, each with one of two metadata values."""
    devices = draw(
        st.dictionaries(
            st.sampled_from(["alice/1", "alice/2", "bob/1", "__proto__/1"]),
            st.sampled_from(["x", "y"]),
        )
    )
    return {
        name: entry(name.partition("/")[0], name, shows=shows) for name, shows in devices.items()
    }


@st.composite
def _histories(draw: st.DrawFn) -> list[dict[str, Entry]]:
    return [_entries(draw) for _ in range(draw(st.integers(1, 6)))]


@given(_histories())
def test_a_client_that_follows_diffs_holds_what_a_state_would_give_it(
    history: list[dict[str, Entry]],
) -> None:
    """No ref joins and leaves in one diff, none joins twice, and the diffs add up to the state."""
    rooms = Rooms()
    follower, newcomer = line(rooms=rooms).joined(), line(rooms=rooms).joined()
    before = history[0]
    state = _refs_of(follower.hear(snap(*before.values()))[0][4])
    for after in history[1:]:
        news = diff(
            joins=tuple(after[name] for name in after if name not in before),
            updates=tuple(
                after[name] for name in after if name in before and before[name] != after[name]
            ),
            leaves=tuple(before[name] for name in before if name not in after),
        )
        for frame in follower.hear(news):
            joins, leaves = (_refs_of(frame[4][side]) for side in ("joins", "leaves"))
            assert not joins & leaves
            assert not joins & state
            assert leaves <= state
            state = (state | joins) - leaves
        before = after
    assert state == _refs_of(newcomer.hear(snap(*before.values()))[0][4])


def _refs_of(presences: dict[str, Any]) -> set[str]:
    return {meta["phx_ref"] for presence in presences.values() for meta in presence["metas"]}
