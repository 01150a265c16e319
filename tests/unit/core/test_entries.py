"""The public ids of entries, and the checksum of a room."""

from presence_actors.core.entries import checksum_of, entry_ref
from tests.unit.core.builders import LOBBY


def test_a_ref_is_deterministic_and_hides_the_session_id() -> None:
    """Different keys have different refs, even if their parts concatenate to the same string."""
    assert entry_ref((LOBBY, "alice", "s1")) == entry_ref((LOBBY, "alice", "s1"))
    assert "s1" not in entry_ref((LOBBY, "alice", "s1"))
    assert entry_ref(("t", "ab", "c")) != entry_ref(("t", "a", "bc"))


def test_rooms_with_the_same_entries_have_the_same_checksum() -> None:
    """The order of the entries does not matter."""
    refs = [entry_ref((LOBBY, name, "s1")) for name in ("alice", "bert", "carla")]
    assert checksum_of(refs) == checksum_of(reversed(refs))
    assert checksum_of(refs) != checksum_of(refs[1:])
    assert checksum_of([]) == "0"
