"""Keeps the times of a block from its watcher after it is lifted.

To him, the user has come no earlier than the block ended, and was not seen before that. All other
watchers get her true times, so his frames are changed on their way out.
"""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from presence_actors.core.effects import Deliver
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Diff, Entry, Snap, StatusFrame

#: {user: when her block of the watcher was lifted}.
Lifted = Mapping[str, WallMs]


def redated_status(status: StatusFrame, lifted: Lifted) -> StatusFrame:
    """Return a status without a time from before the end of a block."""
    at = lifted.get(status.user, WallMs(0))
    if status.since is not None and status.since < at:
        return replace(status, since=at)
    if status.last_seen is not None and status.last_seen < at:
        return replace(status, last_seen=None, reason=None)
    return status


def redated_entries(entries: Iterable[Entry], lifted: Lifted) -> list[Entry]:
    """Return entries without a time from before the end of a block."""
    return [
        replace(
            entry,
            since=max(entry.since, at),
            profile_at=entry.profile_at and max(entry.profile_at, at),
        )
        if (at := lifted.get(entry.key))
        else entry
        for entry in entries
    ]


class LiftedBlocks:
    """Finds the connections that need their own version of a room's frame."""

    def __init__(self) -> None:
        self._by_connection: dict[ConnectionId, Lifted] = {}
        #: The same by user, so that a frame costs one look-up for each of its entries.
        self._by_user: dict[str, dict[ConnectionId, WallMs]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_user)

    def set(self, connection: ConnectionId, lifted: Lifted) -> None:
        """Replace the lifted blocks of a connection's user."""
        for user in self._by_connection.pop(connection, ()):
            del self._by_user[user][connection]
            if not self._by_user[user]:
                del self._by_user[user]
        for user, at in lifted.items():
            self._by_connection[connection] = lifted
            self._by_user.setdefault(user, {})[connection] = at

    def split(self, frame: Deliver) -> Iterator[Deliver]:
        """Yield a frame as each of its connections may see it."""
        message = frame.message
        if not isinstance(message, Diff | Snap):
            yield frame
            return
        entries = message.state if isinstance(message, Snap) else [*message.joins, *message.updates]
        affected = {
            connection
            for entry in entries
            for connection, at in self._by_user.get(entry.key, {}).items()
            if min(entry.since, entry.profile_at or at) < at
        }
        if not affected:
            yield frame
            return
        if others := [one for one in frame.connections if one not in affected]:
            yield Deliver(others, message)
        for connection in filter(affected.__contains__, frame.connections):
            yield Deliver([connection], _redated(message, self._by_connection[connection]))


def _redated(message: Diff | Snap, lifted: Lifted) -> Diff | Snap:
    if isinstance(message, Snap):
        return replace(message, state=redated_entries(message.state, lifted))
    joins, updates = (redated_entries(part, lifted) for part in (message.joins, message.updates))
    return replace(message, joins=joins, updates=updates)
