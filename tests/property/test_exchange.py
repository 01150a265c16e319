"""Replicas converge after any loss, duplication and reordering of messages.

The protocol here is the simplest that works: each replica occasionally reports its vector, and
sends each peer the rows beyond the vector that the peer last reported.
"""

from dataclasses import dataclass, field

import pytest
from hypothesis import given

from crdt import BaseNotSeen, Delta, HybridClock, LWWMap, Origin, Row, VersionVector
from tests.strategies import Deliver, Lose, Report, Send, Step, Write, schedules

pytestmark = pytest.mark.slow

DRIFT_MS_MAX = 500
REPLICA_COUNT = 3
#: One clock is ahead of the others by the full drift bound.
WALLS_MS = (1_000, 1_500, 1_000)


@dataclass
class Replica:
    """A map, its clock, and the vectors that peers have reported."""

    origin: Origin
    wall_ms: int
    clock: HybridClock = field(default_factory=lambda: HybridClock(drift_ms_max=DRIFT_MS_MAX))
    map: LWWMap = field(default_factory=lambda: LWWMap(drift_ms_max=DRIFT_MS_MAX))
    reported: dict[int, VersionVector] = field(default_factory=dict)

    def receive(self, delta: Delta) -> None:
        """Merge a delta, or ignore it if its base has not been seen."""
        self.clock.observe(delta.clock, self.wall_ms)
        try:
            self.map.apply(delta, wall_ms=self.wall_ms)
        except BaseNotSeen:
            return

    def delta_beyond(self, seen: VersionVector) -> Delta:
        """Return the delta for a peer with the vector ``seen``."""
        lacking, _, _ = self.map.missing(seen)
        return Delta(seen, self.map.vector, lacking, self.clock.last)


class Exchange:
    """Replicas, and the messages between them."""

    def __init__(self) -> None:
        self.replicas = [
            Replica(Origin(name), wall_ms)
            for name, wall_ms in zip(("b", "a", "c"), WALLS_MS, strict=True)
        ]
        self.in_flight: list[tuple[int, int, Delta | VersionVector]] = []
        self.written: list[Row] = []

    def take(self, step: Step) -> None:
        """Execute one step of a schedule."""
        match step:
            case Write():
                self.write(step)
            case Report(sender, receiver):
                self.in_flight.append((sender, receiver, self.replicas[sender].map.vector))
            case Send(sender, receiver):
                replica = self.replicas[sender]
                delta = replica.delta_beyond(replica.reported.get(receiver, VersionVector()))
                self.in_flight.append((sender, receiver, delta))
            case Deliver(place, again):
                if self.in_flight:
                    place %= len(self.in_flight)
                    self.deliver(*self.in_flight[place])
                    if not again:
                        del self.in_flight[place]
            case Lose(place):
                if self.in_flight:
                    del self.in_flight[place % len(self.in_flight)]

    def write(self, step: Write) -> None:
        """Write one entry at a replica."""
        replica = self.replicas[step.replica]
        delta = replica.map.put(
            keys=[step.key],
            epochs=[step.epoch],
            statuses=[step.status],
            holders=["gateway-1"],
            values=[b""],
            origin=replica.origin,
            stamps=[replica.clock.tick(replica.wall_ms)],
        )
        self.written.extend(delta.rows)
        replica.receive(delta)

    def deliver(self, sender: int, receiver: int, message: Delta | VersionVector) -> None:
        """Deliver a message."""
        if isinstance(message, VersionVector):
            self.replicas[receiver].reported[sender] = message
        else:
            self.replicas[receiver].receive(Delta.decode(message.encode()))

    def quiet(self) -> None:
        """Sync every pair without faults, often enough for changes to reach all replicas."""
        for _ in range(REPLICA_COUNT - 1):
            for sender in range(REPLICA_COUNT):
                for receiver in range(REPLICA_COUNT):
                    if sender != receiver:
                        self.take(Report(receiver, sender))
                        self.take(Deliver(len(self.in_flight) - 1, again=False))
                        self.take(Send(sender, receiver))
                        self.take(Deliver(len(self.in_flight) - 1, again=False))


@given(schedule=schedules(REPLICA_COUNT))
def test_after_a_quiet_exchange_all_replicas_hold_the_greatest_rows(schedule: list[Step]) -> None:
    """Earlier loss, duplication and delay do not affect the final state."""
    exchange = Exchange()
    for step in schedule:
        exchange.take(step)
    exchange.quiet()
    greatest: dict[object, Row] = {}
    for row in sorted(exchange.written, key=lambda row: row.order):
        greatest[row.key] = row
    for replica in exchange.replicas:
        assert {row.key: row for row in replica.map.all_rows()} == greatest
        assert replica.map.vector == exchange.replicas[0].map.vector
        assert replica.map.state().encode() == exchange.replicas[0].map.state().encode()


@given(schedule=schedules(REPLICA_COUNT))
def test_late_messages_change_nothing_after_a_quiet_exchange(schedule: list[Step]) -> None:
    """Messages still in flight after convergence change no row and undo no removal."""
    exchange = Exchange()
    for step in schedule:
        exchange.take(step)
    late = list(exchange.in_flight)
    exchange.quiet()
    digests = [replica.map.digest() for replica in exchange.replicas]
    for message in [*late, *reversed(late)]:
        exchange.deliver(*message)
    assert [replica.map.digest() for replica in exchange.replicas] == digests


@given(schedule=schedules(REPLICA_COUNT))
def test_two_runs_of_one_schedule_are_equal_to_the_byte(schedule: list[Step]) -> None:
    """Nothing depends on hash order or object identity."""
    first, second = Exchange(), Exchange()
    for step in schedule:
        first.take(step)
        second.take(step)
    for one, other in zip(first.replicas, second.replicas, strict=True):
        assert one.map.missing(VersionVector()) == other.map.missing(VersionVector())
        assert one.map.state().encode() == other.map.state().encode()
