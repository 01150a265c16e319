"""Keeps a gateway's writes until a replica has acknowledged them."""

from __future__ import annotations

from collections.abc import Iterable

from crdt import Key, Row
from presence_actors.core.ids import ConnectionId, RequestId, Topic

__all__ = ["DelayedWrites", "PendingAcks"]

# Tracks a gateway's own entries whose stored rows are outdated, since no replica was reachable.


class DelayedWrites:
    """Keeps the newest status of each delayed entry, until a replica has the announcement."""

    __slots__ = ("_topics", "statuses")

    def __init__(self) -> None:
        #: {key: the status byte of its newest write}.
        self.statuses: dict[Key, int] = {}
        self._topics: dict[Topic, None] = {}

    def add(self, rows: Iterable[Row]) -> None:
        """Record writes, oldest first."""
        for row in rows:
            self.statuses[row.key] = row.status
            self._topics[Topic(row.key[0])] = None

    def clear(self) -> None:
        """Record that a replica has all writes."""
        self._topics.update(dict.fromkeys(Topic(key[0]) for key in self.statuses))
        self.statuses = {}

    def outdates(self, row: Row) -> bool:
        """Return whether a delayed write has another status than the stored row."""
        return self.statuses.get(row.key, row.status) != row.status

    def take_topics(self) -> list[Topic]:
        """Return the topics for which `outdates` may have changed since the last call."""
        topics, self._topics = self._topics, {}
        return list(topics)


# Maps the acknowledgements of replicas to the requests that wait for them.


class PendingAcks:
    """Tracks waiting requests. Each is removed when it is answered or its client disconnects.

    The commands of app servers (`core.gateway.http.commands`) also wait here, under their request ids.
    """

    def __init__(self) -> None:
        self._waiters: dict[RequestId, tuple[ConnectionId, int | str] | RequestId] = {}
        self._last = 0

    def add_command(self, command: RequestId) -> RequestId:
        """Return a new id for one acknowledgement that a command needs."""
        self._last += 1
        self._waiters[RequestId(self._last)] = command
        return RequestId(self._last)

    def add_request(self, connection: ConnectionId, request: int | str | None) -> RequestId | None:
        """Return a new id for a client's request, or None if the client wants no answer."""
        if request is None:
            return None
        self._last += 1
        self._waiters[RequestId(self._last)] = (connection, request)
        return RequestId(self._last)

    def take(self, request: RequestId) -> tuple[ConnectionId, int | str] | RequestId | None:
        """Remove and return the waiter: a connection with its request id, or a command's id."""
        return self._waiters.pop(request, None)

    def forget(self, connection: ConnectionId) -> None:
        """Remove the requests of a closed connection."""
        self._waiters = {
            request: waiter
            for request, waiter in self._waiters.items()
            if not isinstance(waiter, tuple) or waiter[0] != connection
        }
