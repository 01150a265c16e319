"""The session state that an application can read at any time, even while disconnected."""

from __future__ import annotations

from presence_actors.core.ids import UserId
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.session.requests import Requests
from presence_actors.core.values import Meta
from presence_actors.core.vocabulary import Entry, StatusFrame, ViewFrame

__all__ = ["PublicState"]


class PublicState:
    """Gives read access to the session's own presence and to the state that it watches."""

    def __init__(self, requests: Requests, presence: PresenceState) -> None:
        self._requests = requests
        self._presence = presence

    @property
    def rooms(self) -> list[str]:
        """The rooms that the session has joined or is joining."""
        return self._requests.rooms

    def who(self, topic: str) -> dict[UserId, list[Entry]]:
        """Return the users in a watched room, each with their devices."""
        return self._presence.who(topic)

    def entries(self, topic: str) -> dict[str, Entry]:
        """Return the entries of a watched room by ref."""
        return self._presence.entries(topic)

    @property
    def statuses(self) -> dict[str, StatusFrame]:
        """The statuses of the watched users, where known."""
        return self._presence.statuses

    def status(self, user: str) -> StatusFrame | None:
        """Return the status of one watched user, if it is known."""
        return self._presence.status(user)

    def view(self, topic: str) -> ViewFrame:
        """Return how complete a watched room is and, if it is stale, since when."""
        return self._presence.view(topic)

    def is_synced(self, topic: str) -> bool:
        """Return whether a watched room was confirmed on the current connection."""
        return self._presence.is_synced(topic)

    def meta(self, topic: str) -> Meta | None:
        """Return this session's meta in a room, or None if it has not joined the room."""
        return self._requests.meta(topic)
