"""A gateway's tracking of invisible users."""

from crdt import Row
from presence_actors.config import Knobs
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.topics.table import InvisibleUsers
from presence_actors.core.values import FOR_ALL
from tests.unit.core.builders import G0, at, intent


def invisible(user: str) -> Row:
    return intent(user, status="invisible")._replace(holder=FOR_ALL)


def test_scans_for_entries_are_rate_limited() -> None:
    """Each scan visits all entries, so a burst of intents must not keep the gateway busy."""
    context = Context(G0, Knobs(), at(0))
    hidden = InvisibleUsers(context)
    hidden.merge(invisible("alice"))
    assert hidden.take_changed() == {"default": {"alice": None}}
    for moment, user in enumerate(("bob", "carol"), 1):
        context.now = at(moment)
        hidden.merge(invisible(user))
        assert hidden.take_changed() == {}
    due = hidden.deadline()
    assert due is not None
    assert 2 < due < 1_000
    context.now = at(due)
    assert hidden.take_changed() == {"default": {"bob": None, "carol": None}}
    assert hidden.deadline() is None
