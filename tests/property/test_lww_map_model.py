"""Compares replicas of the map with a naive model that keeps all history.

Three replicas with skewed and jumping clocks write, remove, promise, restart empty and exchange
deltas, whole or in parts. A delta starts from the log position that the peer acknowledged or is
assumed to have reached, or from a vector that the peer reported. Messages are lost, duplicated and
reordered, and any replica may relay rows. The model records every row that reached each replica.

After each step:

- for every key, a replica stores the greatest row ever delivered to it;
- a replica stores every write that its vector covers, or a greater one;
- replicas with equal vectors store equal rows wherever the vectors cover them;
- the indexes agree with a full scan.

After a final exchange without faults, all replicas are equal and no stored row is lost.
"""

from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from crdt import (
    REMOVED,
    BaseNotSeen,
    Delta,
    HybridClock,
    Key,
    LWWMap,
    Origin,
    Row,
    Stamp,
    VersionVector,
    pack_epoch,
)
from tests.long_runs import examples_of_a_machine
from tests.strategies import KEYS, epochs, holders, statuses, values

pytestmark = pytest.mark.slow

#: The greatest difference between two clocks, so each may be off by half of it.
DRIFT_MS_MAX = 100
REPLICA_COUNT = 3
#: "b" comes first, so that the order of replicas is not the order of origins.
ZONES = ("b", "a", "c")
START_MS = 10_000

replica_indices = st.integers(0, REPLICA_COUNT - 1)
places = st.integers(0, 20)
hot_keys = st.sampled_from(KEYS[:3])
limits = st.sampled_from((1, 2, None))
offsets_ms = st.integers(-DRIFT_MS_MAX // 2, DRIFT_MS_MAX // 2)


@dataclass
class Replica:
    """One incarnation of a replica, and its state in the model."""

    origin: Origin
    offset_ms: int
    clock: HybridClock
    map: LWWMap
    #: {key: the greatest row that ever reached this incarnation}.
    model: dict[Key, Row] = field(default_factory=dict)
    #: Every vector that this incarnation has had. A peer may act on any of them.
    vectors: list[VersionVector] = field(default_factory=lambda: [VersionVector()])
    #: {origin of a peer: every (vector, log position) that it has acknowledged}.
    acknowledged: dict[Origin, list[tuple[VersionVector, int]]] = field(default_factory=dict)
    #: {origin of a peer: (vector, log position) at the start of an unacknowledged transfer}. If it
    #: was lost, the peer rejects the next one unless it has caught up through other replicas.
    assumed: dict[Origin, tuple[VersionVector, int]] = field(default_factory=dict)
    #: {number of a transfer: parts applied}.
    parts_applied: dict[int, int] = field(default_factory=dict)


@dataclass
class Transfer:
    """A multi-part delta in progress, with a target vector fixed at its start."""

    number: int
    sender: int
    sender_origin: Origin
    receiver: int
    receiver_origin: Origin
    base: VersionVector
    target: VersionVector
    position: int
    part_count: int = 0


@dataclass(frozen=True)
class Part:
    """One part of a transfer, in flight."""

    transfer: Transfer
    index: int
    delta: Delta
    position: int
    last: bool


class ReplicasOfTheMap(RuleBasedStateMachine):
    """The machine that Hypothesis drives."""

    def __init__(self) -> None:
        super().__init__()
        self.now_ms = START_MS
        self.replicas: list[Replica] = []
        self.transfers: list[Transfer] = []
        self.transfer_count = 0
        self.in_flight: list[Part] = []
        self.applied_since_restart = 0
        #: Every write ever made, by (origin, stamp).
        self.written: dict[tuple[Origin, Stamp], Row] = {}

    # Steps.

    @initialize(offsets=st.tuples(*[offsets_ms] * REPLICA_COUNT))
    def start(self, offsets: tuple[int, ...]) -> None:
        """Start all replicas."""
        self.replicas = [
            self.new_replica(ZONES[index], 1, offsets[index]) for index in range(REPLICA_COUNT)
        ]

    def new_replica(self, zone: str, incarnation: int, offset_ms: int) -> Replica:
        """Return a new, empty incarnation."""
        return Replica(
            origin=Origin(f"{zone}/w1/{incarnation}"),
            offset_ms=offset_ms,
            clock=HybridClock(drift_ms_max=DRIFT_MS_MAX),
            map=LWWMap(drift_ms_max=DRIFT_MS_MAX),
        )

    @rule(ms=st.integers(1, 200), index=replica_indices, offset_ms=offsets_ms)
    def time_passes(self, ms: int, index: int, offset_ms: int) -> None:
        """Advance all clocks, and make one jump within the drift bound."""
        self.now_ms += ms
        self.replicas[index].offset_ms = offset_ms

    @rule(
        index=replica_indices,
        entries=st.lists(
            st.tuples(hot_keys, epochs, statuses, holders, values), min_size=1, max_size=3
        ),
    )
    def write(self, index: int, entries: list[tuple[Key, int, int, str, bytes]]) -> None:
        """Write entries with arbitrary epochs, possibly with duplicate keys."""
        self.put(index, entries)

    @rule(index=replica_indices, key=hot_keys, status=statuses)
    def write_seen(self, index: int, key: Key, status: int) -> None:
        """Check that a write with the stored row's epoch supersedes it, regardless of clocks."""
        held = self.replicas[index].map.get(key)
        epoch = held.epoch if held is not None else pack_epoch(0, 0)
        self.put(index, [(key, epoch, status, "gateway-1", b"")])
        row = self.replicas[index].map.get(key)
        assert row is not None
        assert row.origin == self.replicas[index].origin
        assert row.status == status

    def put(self, index: int, entries: list[tuple[Key, int, int, str, bytes]]) -> None:
        """Write entries by building a delta and applying it."""
        replica = self.replicas[index]
        stamps = replica.clock.tick_many(self.wall_ms(index), len(entries))
        delta = replica.map.put(
            keys=[entry[0] for entry in entries],
            epochs=[entry[1] for entry in entries],
            statuses=[entry[2] for entry in entries],
            holders=[entry[3] for entry in entries],
            values=[entry[4] for entry in entries],
            origin=replica.origin,
            stamps=stamps,
        )
        for row in delta.rows:
            self.written[row.origin, row.stamp] = row
        self.apply(index, delta)

    @rule(index=replica_indices)
    def promise(self, index: int) -> None:
        """Advance an idle replica's own component."""
        replica = self.replicas[index]
        stamp = replica.clock.promise(self.wall_ms(index))
        self.apply(index, replica.map.promise(replica.origin, stamp))

    @precondition(lambda self: self.applied_since_restart >= 4)
    @rule(index=replica_indices)
    def restart(self, index: int) -> None:
        """Restart a replica empty, with a new origin."""
        self.applied_since_restart = 0
        zone, _, incarnation = self.replicas[index].origin.split("/")
        self.replicas[index] = self.new_replica(
            zone, int(incarnation) + 1, self.replicas[index].offset_ms
        )

    @rule(
        sender=replica_indices,
        step=st.integers(1, REPLICA_COUNT - 1),
        basis=st.sampled_from(("acknowledged", "assumed", "reported")),
        age=st.integers(0, 3),
        limit=limits,
        part_count=st.integers(1, 3),
    )
    def send(
        self, sender: int, step: int, *, basis: str, age: int, limit: int | None, part_count: int
    ) -> None:
        """Start a transfer of the rows that the sender assumes the receiver lacks."""
        replica = self.replicas[sender]
        receiver = (sender + step) % REPLICA_COUNT
        origin = self.replicas[receiver].origin
        if basis == "acknowledged":
            known = replica.acknowledged.get(origin, [(VersionVector(), 0)])
            base, position = known[-1 - age % len(known)]
        elif basis == "assumed":
            base, position = replica.assumed.get(origin, (VersionVector(), 0))
        else:
            vectors = self.replicas[receiver].vectors
            base, position = vectors[-1 - age % len(vectors)], 0
        replica.assumed[origin] = (replica.map.vector, replica.map.log_position)
        self.transfer_count += 1
        self.transfers.append(
            Transfer(
                number=self.transfer_count,
                sender=sender,
                sender_origin=replica.origin,
                receiver=receiver,
                receiver_origin=origin,
                base=base,
                target=replica.map.vector,
                position=position,
            )
        )
        for _ in range(part_count):
            if self.transfers and self.transfers[-1].number == self.transfer_count:
                self.send_part(self.transfers[-1], limit)

    @precondition(lambda self: self.transfers)
    @rule(place=places, limit=limits)
    def send_on(self, place: int, limit: int | None) -> None:
        """Continue a transfer. The sender's state may have changed since it began."""
        self.send_part(self.transfers[place % len(self.transfers)], limit)

    def send_part(self, transfer: Transfer, limit: int | None) -> None:
        """Send the next part of a transfer. Only the last part claims the target vector."""
        replica = self.replicas[transfer.sender]
        if replica.origin != transfer.sender_origin:
            self.transfers.remove(transfer)  # The sender has restarted since.
            return
        part_rows, position, complete = replica.map.missing(
            transfer.base, after=transfer.position, limit=limit
        )
        delta = Delta(
            base=transfer.base,
            new=transfer.target if complete else transfer.base,
            rows=part_rows,
            clock=replica.clock.last,
        )
        self.in_flight.append(Part(transfer, transfer.part_count, delta, position, complete))
        transfer.position = position
        transfer.part_count += 1
        if complete:
            self.transfers.remove(transfer)

    @precondition(lambda self: self.in_flight)
    @rule(chosen=st.lists(places, min_size=1, max_size=4), again=st.booleans())
    def deliver(self, chosen: list[int], *, again: bool) -> None:
        """Deliver messages in any order, optionally leaving duplicates in flight."""
        for place in chosen:
            if self.in_flight:
                part = self.in_flight[place % len(self.in_flight)]
                if not again:
                    self.in_flight.remove(part)
                self.on_part(part)

    @precondition(lambda self: self.in_flight)
    @rule()
    def deliver_all(self) -> None:
        """Deliver all messages in the order they were sent."""
        in_flight, self.in_flight = self.in_flight, []
        for part in in_flight:
            self.on_part(part)

    @precondition(lambda self: self.in_flight)
    @rule(place=places)
    def lose(self, place: int) -> None:
        """Lose a message."""
        del self.in_flight[place % len(self.in_flight)]

    def on_part(self, part: Part) -> None:
        """Receive a part. The parts of a transfer are accepted only in order."""
        transfer = part.transfer
        replica = self.replicas[transfer.receiver]
        applied = replica.parts_applied.get(transfer.number, 0)
        # A part meant for an earlier incarnation is harmless, unless preceding parts are missing.
        if part.index > applied:
            return
        held = replica.map.digest(), replica.map.vector
        try:
            self.apply(transfer.receiver, part.delta)
        except BaseNotSeen:
            assert (replica.map.digest(), replica.map.vector) == held
            return
        self.applied_since_restart += 1
        replica.parts_applied[transfer.number] = max(applied, part.index + 1)
        sender = self.replicas[transfer.sender]
        if (
            part.last
            and replica.origin == transfer.receiver_origin
            and sender.origin == transfer.sender_origin
        ):
            # Acknowledgements are kept in order of arrival. The sender uses old ones too.
            sender.acknowledged.setdefault(replica.origin, [(VersionVector(), 0)]).append(
                (part.delta.new, part.position)
            )

    def apply(self, index: int, delta: Delta) -> None:
        """Merge a delta into the replica and the model, and compare their changes."""
        replica = self.replicas[index]
        replica.clock.observe(delta.clock, self.wall_ms(index))
        before = {row.key: row for row in replica.map.all_rows()}
        changes = replica.map.apply(delta, wall_ms=self.wall_ms(index))
        replica.vectors.append(replica.map.vector)
        for row in delta.rows:
            held = replica.model.get(row.key)
            if held is None or held.order < row.order:
                replica.model[row.key] = row
        changed = {key: row for key, row in replica.model.items() if before.get(key) != row}
        assert {row.key: row for row in changes.rows} == changed
        assert changes.previous == [before.get(row.key) for row in changes.rows]
        for lost, winner in zip(changes.lost, changes.winners, strict=True):
            assert lost.key == winner.key
            assert lost.order < winner.order
            assert winner == before[winner.key]
        assert len(replica.map.apply(delta, wall_ms=self.wall_ms(index))) == 0

    def wall_ms(self, index: int) -> int:
        """Return a replica's wall time."""
        return self.now_ms + self.replicas[index].offset_ms

    # Invariants.

    @invariant()
    def the_map_is_the_model(self) -> None:
        """Check that each stored row is the greatest one delivered for its key."""
        for replica in self.replicas:
            assert {row.key: row for row in replica.map.all_rows()} == replica.model

    @invariant()
    def covered_writes_are_stored(self) -> None:
        """Check that covered writes are stored or superseded, and that no row is invented."""
        for replica in self.replicas:
            for (origin, stamp), row in self.written.items():
                if replica.map.vector.covers(origin, stamp):
                    held = replica.map.get(row.key)
                    assert held is not None
                    assert held.order >= row.order
            for row in replica.map.all_rows():
                assert self.written[row.origin, row.stamp] == row

    @invariant()
    def equal_vectors_mean_equal_covered_rows(self) -> None:
        """Check that maps with equal vectors agree on the covered rows."""
        for left in self.replicas:
            for right in self.replicas:
                if left.map.vector != right.map.vector:
                    continue
                for key in KEYS:
                    one, other = left.map.get(key), right.map.get(key)
                    if one is None or not left.map.vector.covers(one.origin, one.stamp):
                        continue
                    assert other is not None
                    if left.map.vector.covers(other.origin, other.stamp):
                        assert one == other
                    else:
                        assert one.order < other.order

    @invariant()
    def indexes_agree_with_a_scan(self) -> None:
        """Check that counts, topics, holders and the log agree with the rows."""
        for replica in self.replicas:
            every = list(replica.map.all_rows())
            live = [row for row in every if row.status != REMOVED]
            assert (len(replica.map), replica.map.rows_total) == (len(live), len(every))
            assert list(replica.map.live_rows()) == live
            for topic in {key[0] for key in KEYS}:
                assert list(replica.map.topic_rows(topic)) == [
                    row for row in live if row.key[0] == topic
                ]
                assert list(replica.map.topic_rows(topic, beyond=VersionVector())) == [
                    row for row in every if row.key[0] == topic
                ]
            for holder in ("gateway-1", "gateway-2"):
                assert list(replica.map.holder_rows(holder)) == [
                    row for row in live if row.holder == holder
                ]
            logged, position, complete = replica.map.missing(VersionVector())
            assert sorted(logged) == every
            assert (position, complete) == (replica.map.log_position, True)

    def teardown(self) -> None:
        """Check that a final exchange makes all replicas equal and loses no stored row."""
        if not self.replicas:
            return
        greatest: dict[Key, Row] = {}
        for replica in self.replicas:
            for row in replica.map.all_rows():
                held = greatest.get(row.key)
                if held is None or held.order < row.order:
                    greatest[row.key] = row
        # Go round the ring twice, so that the last replica's rows reach its predecessor.
        for sender in [*range(REPLICA_COUNT)] * 2:
            receiver = (sender + 1) % REPLICA_COUNT
            seen = self.replicas[receiver].map.vector
            source = self.replicas[sender]
            lacking, _, _ = source.map.missing(seen)
            self.apply(receiver, Delta(seen, source.map.vector, lacking, source.clock.last))
        for replica in self.replicas:
            assert {row.key: row for row in replica.map.all_rows()} == greatest
            assert replica.map.vector == self.replicas[0].map.vector
            assert replica.map.digest() == self.replicas[0].map.digest()
            assert replica.map.state().encode() == self.replicas[0].map.state().encode()


# Use more examples than the default, since short runs cover little. `make soak` raises it.
@pytest.mark.parametrize("examples", examples_of_a_machine(50, long=200))
def test_any_run_of_the_machine_keeps_the_invariants(examples: int) -> None:
    """Replicas write, gossip and restart in any order.

    Invariant A4.
    """
    run_state_machine_as_test(
        ReplicasOfTheMap, settings=settings(max_examples=examples, stateful_step_count=60)
    )
