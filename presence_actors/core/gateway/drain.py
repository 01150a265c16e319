"""Schedules the disconnects of a drain, so that the clients do not all reconnect at once.

A draining or drained gateway admits no client until the drain is cancelled.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant

__all__ = ["RECONNECT_STEP_MS", "Drain", "reconnect_groups"]

#: Clients that are due within one step share one frame, which is encoded once.
_STEP_MS: Final = 50
#: The same for reconnect delays. Random jitter spreads the clients within a step.
RECONNECT_STEP_MS: Final = 50


def reconnect_groups(
    connections: Sequence[ConnectionId], *, within_ms: int
) -> Iterator[tuple[int, list[ConnectionId]]]:
    """Yield groups of clients with reconnect delays in ms, spread evenly over `within_ms`.

    >>> list(reconnect_groups([ConnectionId(1), ConnectionId(2)], within_ms=RECONNECT_STEP_MS))
    [(0, [1, 2])]
    >>> list(reconnect_groups([ConnectionId(1), ConnectionId(2)], within_ms=20 * RECONNECT_STEP_MS))
    [(0, [1]), (500, [2])]
    """
    steps = max(1, within_ms // RECONNECT_STEP_MS)
    groups: dict[int, list[ConnectionId]] = {}
    for index, connection in enumerate(connections):
        groups.setdefault(index * steps // len(connections), []).append(connection)
    for step, group in groups.items():
        yield step * RECONNECT_STEP_MS, group


class Drain:
    """Tracks the clients that a draining gateway has yet to send away.

    >>> drain = Drain()
    >>> drain.begin([ConnectionId(1), ConnectionId(2)], "deploy", spread_ms=100, now=Instant(0))
    >>> drain.take_due(Instant(0)), drain.deadline(), drain.take_due(Instant(50))
    ([1], 50, [2])
    """

    def __init__(self) -> None:
        #: The reason for the drain, or None if there is no drain.
        self.reason: str | None = None
        self.spread_ms = 0
        self.pause_ms = 0
        self._waiting: deque[tuple[Instant, ConnectionId]] = deque()
        self._to: Sequence[str] = ()
        #: The number of clients that were sent away.
        self._turn = 0

    def begin(
        self,
        connections: Sequence[ConnectionId],
        reason: str,
        *,
        spread_ms: int,
        now: Instant,
        to: Sequence[str] = (),
        pause_ms: int = 0,
    ) -> None:
        """Start a drain, and schedule the connections evenly over `spread_ms`."""
        self.reason, self.spread_ms, self._to, self.pause_ms = reason, spread_ms, to, pause_ms
        count = max(1, len(connections))
        self._waiting = deque(
            (Instant(now + index * spread_ms // count), connection)
            for index, connection in enumerate(connections)
        )

    def take_turns(
        self, connections: Sequence[ConnectionId], others: Sequence[str]
    ) -> Iterator[tuple[list[str], list[ConnectionId]]]:
        """Share clients among the gateways. Yield each share with the URLs, its own one first.

        >>> clients = [ConnectionId(1), ConnectionId(2), ConnectionId(3)]
        >>> list(Drain().take_turns(clients, ["b", "c"]))
        [(['b', 'c'], [1, 3]), (['c', 'b'], [2])]
        """
        to = self._to or others
        count, turn = max(1, len(to)), self._turn
        self._turn += len(connections)
        for index in range(min(count, len(connections))):
            first = (turn + index) % count
            yield list(dict.fromkeys([*to[first:], *to, *others])), list(connections[index::count])

    def end(self) -> None:
        """Cancel the drain: admit clients again, and keep the remaining ones."""
        self.reason = None
        self._waiting.clear()

    def deadline(self) -> Instant | None:
        """Return when the next clients are due."""
        return self._waiting[0][0] if self._waiting else None

    def take_due(self, now: Instant) -> list[ConnectionId]:
        """Return the clients that are due, including those due within the same step."""
        due: list[ConnectionId] = []
        if not self._waiting or self._waiting[0][0] > now:
            return due
        until = now if self.spread_ms == 0 else now + _STEP_MS - 1
        while self._waiting and self._waiting[0][0] <= until:
            due.append(self._waiting.popleft()[1])
        return due
