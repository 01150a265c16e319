"""A gateway's tracking of invisible users."""

from crdt import Row
from presence_actors.core.gateway.invisible_users import InvisibleUsers
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.messages import PRESENCE
from presence_actors.core.values import FOR_ALL
from tests.unit.core.builders import LOBBY, SHARD, at, entry, intent


def invisible(user: str) -> Row:
    return intent(user, status="invisible")._replace(holder=FOR_ALL)


def test_scans_for_entries_are_rate_limited() -> None:
    """Each scan visits all entries, so a burst of intents must not keep the gateway busy."""
    hidden = InvisibleUsers()
    room = TopicView(LOBBY, SHARD, invisible=hidden.of("default"))
    for user in ("alice", "bob", "carol"):
        room.merge(PRESENCE, entry(user))
    views = {LOBBY: room}

    hidden.merge(invisible("alice"), at(0))
    assert list(hidden.take_changed(views, at(0))) == [room]
    for moment, user in enumerate(("bob", "carol"), 1):
        hidden.merge(invisible(user), at(moment))
        assert list(hidden.take_changed(views, at(moment))) == []
    due = hidden.deadline()
    assert due is not None
    assert 2 < due < 1_000
    assert list(hidden.take_changed(views, at(due))) == [room]
    assert hidden.deadline() is None
