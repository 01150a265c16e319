"""Delivers the bodies of one direction of an attachment in order and exactly once.

A link that breaks loses what was in flight, so the machines retransmit (go-back-N, the simplest
sliding window). While the window is full, the owner buffers the newest version of each row instead
of sending. A slow or silent peer therefore costs only the affected rows, not a growing backlog.

Repeated retransmissions use uneven intervals. Otherwise a network that flaps with the same period
could drop all of them, while beats with another period keep the link looking healthy.
"""

from __future__ import annotations

from collections import deque
from typing import Generic, TypeVar

from presence_actors.core.instants import Instant
from presence_actors.core.limits import PARTS_UNACKNOWLEDGED_MAX, SEGMENTS_UNACKNOWLEDGED_MAX

__all__ = ["ReceiveStream", "SendStream"]

Body = TypeVar("Body")


class SendStream(Generic[Body]):
    """Numbers outgoing bodies and keeps them until they are acknowledged."""

    __slots__ = ("_repeat_at", "_repeated", "_unacknowledged", "last")

    def __init__(self) -> None:
        #: The number of the newest body; the first is 1.
        self.last = 0
        self._unacknowledged: deque[tuple[int, Body]] = deque()
        self._repeat_at: Instant | None = None
        #: The number of retransmissions since the peer last acknowledged a new body.
        self._repeated = 0

    @property
    def is_full(self) -> bool:
        """Whether the window is full, so that the owner must buffer instead of sending."""
        return len(self._unacknowledged) >= SEGMENTS_UNACKNOWLEDGED_MAX

    @property
    def may_send_part(self) -> bool:
        """Whether the next part of a large update may be sent. Parts have a smaller window."""
        return len(self._unacknowledged) < PARTS_UNACKNOWLEDGED_MAX

    @property
    def is_idle(self) -> bool:
        """Whether everything sent has been acknowledged."""
        return not self._unacknowledged

    def push(self, body: Body, *, repeat_at: Instant) -> int:
        """Store `body` for retransmission, and return its sequence number."""
        self.last += 1
        self._unacknowledged.append((self.last, body))
        if self._repeat_at is None:
            self._repeat_at = repeat_at
        return self.last

    def acknowledge(self, upto: int, *, repeat_at: Instant) -> bool:
        """Drop the bodies up to `upto`, and return whether there were any."""
        advanced = False
        while self._unacknowledged and self._unacknowledged[0][0] <= upto:
            self._unacknowledged.popleft()
            advanced = True
        if advanced:
            self._repeat_at = repeat_at if self._unacknowledged else None
            self._repeated = 0
        return advanced

    def take_due(self, now: Instant, *, repeat_at: Instant) -> list[tuple[int, Body]]:
        """Return all unacknowledged bodies if a retransmission is due.

        From the second retransmission on, the next is up to half an interval before `repeat_at`.
        """
        if self._repeat_at is None or now < self._repeat_at:
            return []
        # Multiples of the golden ratio spread evenly over the interval.
        early = (repeat_at - now) * (self._repeated * 618 % 1_000) // 2_000
        self._repeat_at = Instant(repeat_at - early)
        self._repeated += 1
        return list(self._unacknowledged)

    def deadline(self) -> Instant | None:
        """Return when the next retransmission is due."""
        return self._repeat_at


class ReceiveStream:
    """Accepts sequence numbers in order, without gaps."""

    __slots__ = ("last", "owes_acknowledgement")

    def __init__(self) -> None:
        self.last = 0
        #: Set when the next body or a duplicate arrives. Cleared by `take_acknowledgement`.
        self.owes_acknowledgement = False

    def accept(self, sequence: int) -> bool:
        """Return whether `sequence` is the next number. A duplicate is acknowledged again."""
        if sequence == self.last + 1:
            self.last = sequence
            self.owes_acknowledgement = True
            return True
        if sequence <= self.last:
            self.owes_acknowledgement = True
        return False

    def take_acknowledgement(self) -> int:
        """Return the number to acknowledge, and clear `owes_acknowledgement`."""
        self.owes_acknowledgement = False
        return self.last
