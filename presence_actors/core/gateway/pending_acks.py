"""Maps the acknowledgements of replicas to the requests that wait for them."""

from __future__ import annotations

from presence_actors.core.ids import ConnectionId, RequestId

__all__ = ["PendingAcks"]


class PendingAcks:
    """Tracks waiting requests. Each is removed when it is answered or its client disconnects.

    The commands of app servers (`core.gateway.commands`) also wait here, under their request ids.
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
