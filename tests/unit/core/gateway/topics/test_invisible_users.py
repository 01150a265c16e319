"""A gateway's tracking of invisible users."""

from crdt import Row
from presence_actors.core.gateway.topics.table import InvisibleUsers
from presence_actors.core.values import FOR_ALL
from tests.unit.core.builders import at, intent


def invisible(user: str) -> Row:
    return intent(user, status="invisible")._replace(holder=FOR_ALL)


def test_scans_for_entries_are_rate_limited() -> None:
    """Each scan visits all entries, so a burst of intents must not keep the gateway busy."""
    hidden = InvisibleUsers()
    hidden.merge(invisible("alice"), at(0))
    assert hidden.take_changed(at(0)) == {"default": {"alice": None}}
    for moment, user in enumerate(("bob", "carol"), 1):
        hidden.merge(invisible(user), at(moment))
        assert hidden.take_changed(at(moment)) == {}
    due = hidden.deadline()
    assert due is not None
    assert 2 < due < 1_000
    assert hidden.take_changed(at(due)) == {"default": {"bob": None, "carol": None}}
    assert hidden.deadline() is None
