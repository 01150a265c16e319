"""What an application may read of its session at any time, also between connections."""

from __future__ import annotations

from presence_actors.core.ids import UserId
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.session.requests import Requests
from presence_actors.core.values import Meta
from presence_actors.core.vocabulary import Entry, StatusFrame, ViewFrame

__all__ = ["PublicState"]


class PublicState:
    """Reads what the session shows and what it watches."""

    def __init__(self, orders: Requests, watched: PresenceState) -> None:
        self._requests = orders
        self._presence = watched

    @property
    def rooms(self) -> list[str]:
        """The rooms that the session is in, or has asked to be in."""
        return self._requests.rooms

    def who(self, topic: str) -> dict[UserId, list[Entry]]:
        """The users in a watched room, each with their devices."""
        return self._presence.who(topic)

    def entries(self, topic: str) -> dict[str, Entry]:
        """The entries of a watched room by their refs."""
        return self._presence.entries(topic)

    @property
    def statuses(self) -> dict[str, StatusFrame]:
        """What each watched user shows, as far as it is known."""
        return self._presence.statuses

    def view(self, topic: str) -> ViewFrame:
        """How much of a watched room's truth can be seen, and since when if that is old."""
        return self._presence.view(topic)

    def is_synced(self, topic: str) -> bool:
        """Whether a watched room's picture was confirmed on the present connection."""
        return self._presence.is_synced(topic)

    def meta(self, topic: str) -> Meta | None:
        """What this session shows in a room; None if it is not in it."""
        return self._requests.meta(topic)
