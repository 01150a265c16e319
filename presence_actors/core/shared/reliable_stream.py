"""Delivers bodies between a gateway and a worker in order and exactly once, for all shards.

The bodies of one tick form one segment. A link that breaks loses what was in flight, so segments
are retransmitted (go-back-N, the simplest sliding window). While the window is full, the owners
buffer the newest version of each row instead of sending. A slow or silent peer therefore costs
only the affected rows, not a growing backlog.

An acknowledgement travels with the next segment in the other direction. It gets a segment of its
own if the peer waits for it, or when the wall clock reaches a multiple of half the resend interval.
By default that is the time of an idle round, in which both processes wake up and write anyway.

With a pulse (`core.shared.pulse`), a stream is *held* outside its slot: it counts as full, and
sends nothing. An urgent segment releases both ends, so large updates keep their pace.

Repeated retransmissions use uneven intervals. Otherwise a network that flaps with the same period
could drop all of them, while beats with another period keep the link looking healthy.

With a stream for each shard, nearly every change would have its own number, acknowledgement and
timer. Gossip uses no such stream, which would retransmit rows that are already out of date.
"""

from collections import deque
from collections.abc import Iterator
from itertools import islice

from crdt import Key, Row
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import (
    ITEMS_UNACKNOWLEDGED_MAX,
    PARTS_UNACKNOWLEDGED_MAX,
    SEGMENTS_UNACKNOWLEDGED_MAX,
)
from presence_actors.core.messages import Attach, Body, Operations, Segment


class Stream:
    """One end of the stream between two incarnations.

    Args:
        peer: The incarnation at the other end.
        number: Chosen by the gateway. A greater number replaces the stream.
        resend_ms: How long to wait for an acknowledgement.
        is_local: Whether the peer is in this process, so that an acknowledgement can wait longer.
        pulse_ms: The interval at which the owner calls `release`, or 0 if nothing is held.
    """

    def __init__(
        self,
        peer: NodeId,
        number: int,
        *,
        resend_ms: int,
        is_local: bool = False,
        pulse_ms: int = 0,
    ) -> None:
        self.peer = peer
        self.number = number
        self._plain_resend_ms = resend_ms
        self.set_pulse(pulse_ms)
        self._is_local = is_local
        #: Set outside the slot of a pulse.
        self.is_held = False
        #: Cleared when the stream ends. It then neither sends nor acknowledges.
        self.is_open = True
        #: The sequence numbers of the newest segment sent, and of the newest received in order.
        self._sent = self.received = 0
        #: The next segment: its bodies, how many of them are parts, and whether it is urgent.
        self._bodies: list[Body] = []
        self._parts = 0
        self._is_urgent = False
        #: The sequence number of the newest urgent segment.
        self._sent_urgent = 0
        #: The rows and topics in all bodies that are queued or unacknowledged.
        self._items = 0
        #: (sequence number, bodies, parts) of each unacknowledged segment, and the sum of parts.
        self._unacknowledged: deque[tuple[int, list[Body], int]] = deque()
        self._parts_in_flight = 0
        self._repeat_at: Instant | None = None
        #: The number of retransmissions since the peer last acknowledged a new segment.
        self._repeated = 0
        #: When an acknowledgement must go out, or None if none is owed.
        self._ack_at: Instant | None = None

    def set_pulse(self, pulse_ms: int) -> None:
        """Change the pulse. Acknowledgements wait for their slot, so retransmissions come later."""
        self.pulse_ms, self._resend_ms = pulse_ms, self._plain_resend_ms + pulse_ms // 2
        self.release()

    def release(self) -> None:
        """Let the next tick send all that has waited."""
        self.is_held = False

    def has_room(self, *, for_part: bool) -> bool:
        """Return whether a body may be queued. Parts of large updates have a smaller window."""
        if self.is_held:
            return False
        if for_part and self._parts_in_flight + self._parts >= PARTS_UNACKNOWLEDGED_MAX:
            return False
        if self._items >= ITEMS_UNACKNOWLEDGED_MAX:
            return False
        return len(self._unacknowledged) < SEGMENTS_UNACKNOWLEDGED_MAX

    def queue(self, body: Body, *, is_part: bool = False, urgent: bool = False) -> None:
        """Add a body to the next segment. The peer acknowledges a part or urgent body at once."""
        self._bodies.append(body)
        self._parts += is_part
        self._items += _items_in(body)
        self._is_urgent |= urgent or is_part or 2 * self._items >= ITEMS_UNACKNOWLEDGED_MAX

    def receive(self, segment: Segment, now: Now) -> list[Body]:
        """Return a segment's bodies if it is the next one. A duplicate is acknowledged again."""
        if not segment.bodies or segment.sequence > self.received + 1:
            return []
        if segment.urgent:
            self._ack_at, self.is_held = now.instant, False
        elif self._ack_at is None and self._is_local:
            self._ack_at = Instant(now.instant + self._plain_resend_ms * 4 // 5)
        elif self._ack_at is None:
            self._ack_at = now.next_multiple(max(1, self._plain_resend_ms // 2), after_ms=1)
        if segment.sequence <= self.received:
            return []
        self.received = segment.sequence
        return segment.bodies

    def take_acknowledged(self, ack: int, now: Instant) -> list[Body]:
        """Remove the segments up to `ack`, and return their bodies in order."""
        done: list[Body] = []
        while self._unacknowledged and self._unacknowledged[0][0] <= ack:
            sequence, bodies, parts = self._unacknowledged.popleft()
            self.is_held &= sequence > self._sent_urgent
            done += bodies
            self._parts_in_flight -= parts
        if done:
            self._items -= sum(map(_items_in, done))
            self._repeat_at = Instant(now + self._resend_ms) if self._unacknowledged else None
            self._repeated = 0
        return done

    def deadline(self) -> Instant | None:
        """Return when the next retransmission or acknowledgement is due. None while held."""
        if self.is_held:
            return None
        repeat, ack = self._repeat_at, self._ack_at
        return ack if repeat is None or (ack is not None and ack < repeat) else repeat

    def take_segments(self, now: Instant, *, repeats: bool = True) -> list[Segment]:
        """Return the segment of this tick and, if `repeats`, the retransmissions that are due."""
        segments: list[Segment] = []
        if self.is_held:
            return segments
        self.is_held = self.pulse_ms > 0
        if repeats and self._repeat_at is not None and now >= self._repeat_at:
            # Up to half an interval early. Multiples of the golden ratio spread evenly.
            early = self._resend_ms * (self._repeated * 618 % 1_000) // 2_000
            self._repeat_at = Instant(now + self._resend_ms - early)
            self._repeated += 1
            segments = [
                self._segment(sequence, bodies, urgent=True)
                for sequence, bodies, _ in self._unacknowledged
            ]
        if self._bodies:
            self._sent += 1
            self._unacknowledged.append((self._sent, self._bodies, self._parts))
            self._parts_in_flight += self._parts
            self._repeat_at = self._repeat_at or Instant(now + self._resend_ms)
            urgent = self._is_urgent or 2 * len(self._unacknowledged) > SEGMENTS_UNACKNOWLEDGED_MAX
            self._sent_urgent = self._sent if urgent else self._sent_urgent
            segments.append(self._segment(self._sent, self._bodies, urgent=urgent))
            self._bodies, self._parts, self._is_urgent = [], 0, False
        elif self._ack_at is not None and (self.pulse_ms or now >= self._ack_at):
            segments.append(self._segment(self._sent, [], urgent=False))
        return segments

    def _segment(self, sequence: int, bodies: list[Body], *, urgent: bool) -> Segment:
        self._ack_at = None
        return Segment(self.peer, self.number, sequence, self.received, bodies, urgent)


def _items_in(body: Body) -> int:
    if isinstance(body, Attach):
        return len(body.rows)
    return len(body.rows) + len(body.watch if isinstance(body, Operations) else body.loaded)


class Outbox:
    """Buffers the newest version of each unsent row.

    The receiver of a large update sees the state between its parts. A user who switched devices
    must not appear offline there. So live rows go first, in the order in which they changed, and
    tombstones wait until no live row is left.
    """

    __slots__ = ("_live", "_tombstones")

    def __init__(self) -> None:
        self._live: dict[Key, Row] = {}
        self._tombstones: dict[Key, Row] = {}

    def __len__(self) -> int:
        return len(self._live) + len(self._tombstones)

    def __iter__(self) -> Iterator[Row]:
        yield from self._live.values()
        yield from self._tombstones.values()

    def get(self, key: Key) -> Row | None:
        """Return the buffered row of a key, if any."""
        return self._live.get(key) or self._tombstones.get(key)

    def put(self, row: Row) -> None:
        """Append a row, replacing any buffered version."""
        self._live.pop(row.key, None)
        self._tombstones.pop(row.key, None)
        (self._live if row.status else self._tombstones)[row.key] = row

    def put_back(self, row: Row) -> None:
        """Requeue an undelivered row, unless a version that may be newer is buffered."""
        if row.key not in self._live and row.key not in self._tombstones:
            self.put(row)

    def discard(self, key: Key) -> None:
        """Remove the buffered row of a key, if any."""
        self._live.pop(key, None)
        self._tombstones.pop(key, None)

    def take_live(self, limit: int) -> list[Row]:
        """Remove and return up to `limit` live rows."""
        return _take(self._live, limit)

    def take(self, limit: int) -> list[Row]:
        """Remove and return up to `limit` rows: live rows first, then tombstones."""
        taken = _take(self._live, limit) if self._live else []
        if not self._tombstones:
            return taken
        return taken if self._live else taken + _take(self._tombstones, limit - len(taken))


def _take(rows: dict[Key, Row], limit: int) -> list[Row]:
    if len(rows) <= limit:
        taken = list(rows.values())
        rows.clear()
        return taken
    taken = list(islice(rows.values(), max(0, limit)))
    for row in taken:
        del rows[row.key]
    return taken
