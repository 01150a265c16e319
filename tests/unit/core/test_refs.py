"""Names of entries for people outside."""

from __future__ import annotations

from presence_actors.core.refs import check_of, entry_ref
from tests.unit.core.builders import LOBBY


def test_a_ref_is_the_same_everywhere_and_tells_nothing_of_the_session() -> None:
    """Different entries have different refs, also if their parts run together."""
    assert entry_ref((LOBBY, "alice", "s1")) == entry_ref((LOBBY, "alice", "s1"))
    assert "s1" not in entry_ref((LOBBY, "alice", "s1"))
    assert entry_ref(("t", "ab", "c")) != entry_ref(("t", "a", "bc"))


def test_pictures_with_the_same_entries_have_the_same_check() -> None:
    """In whatever order they were told."""
    refs = [entry_ref((LOBBY, name, "s1")) for name in ("alice", "bert", "carla")]
    assert check_of(refs) == check_of(reversed(refs))
    assert check_of(refs) != check_of(refs[1:])
    assert check_of([]) == "0"
