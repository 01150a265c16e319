"""Tests what a worker takes from its gateways and from other zones."""

import msgspec
import pytest
from msgspec.structs import replace

from crdt import Origin, Row, Rows, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.config import Knobs
from presence_actors.core.effects import Report
from presence_actors.core.events import ClusterChanged, DeadlineReached, MessagesReceived
from presence_actors.core.ids import NodeId, ZoneId, name_of
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import GOSSIP_ROWS_MAX, WORKERS_REPORTED_MAX, ZONES_MAX
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    Beat,
    Body,
    GatewayReport,
    Handover,
    Layout,
    Operations,
    PeerMessage,
    Roster,
    Segment,
    Worker,
    ZoneReport,
)
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.rules import REVOKED, revocation, rule_key
from tests.unit.core.builders import (
    G0,
    G1,
    HASHER,
    NOTHING,
    SHARD,
    W0,
    W1,
    at,
    end,
    entry,
    incarnation,
    intent,
    stamp,
    unstamped,
)
from tests.unit.core.replica.replica_stage import gossip, promise

KNOBS = Knobs()
FAR, FAR_GATEWAY = incarnation("b/w0"), incarnation("b/g0")
ENDED = incarnation("a/w1", 0)
BERT = entry("bert", origin=FAR, holder=FAR_GATEWAY, written=5)
SETTLED = KNOBS.horizon_ms + KNOBS.outlasts_ms
forms = pytest.mark.parametrize("packed", [False, True])


class Stage:
    """The synced worker a/w0, which has just heard a/w1 and knows zone b."""

    def __init__(self, *, first: bool = True) -> None:
        self.worker = WorkerMachine(
            W0, shards=1, replicas=2, knobs=KNOBS, hasher=HASHER, first=first, now=at(0)
        )
        workers = [Worker(name_of(node), f"host of {node}") for node in (W0, W1)]
        self.worker.handle(ClusterChanged(workers), at(0))
        self.now = 0
        self.hear(FAR, report("b", "b/w0"))
        self.hear_peer(0)
        self.replica = self.worker.replica(SHARD)

    def hear(self, sender: NodeId, message: PeerMessage) -> list[Report]:
        effects = self.worker.handle(MessagesReceived(sender, [message]), at(self.now))
        self.worker.check()
        return [effect for effect in effects if isinstance(effect, Report)]

    def hear_peer(self, now: int, *, written: int | None = None) -> None:
        self.now = (self.now + now) // 2  # A stall of the whole horizon would end the replica.
        self.hear(W1, promise(ready=False))
        self.now = now
        seen = VersionVector.at(Origin(W1), stamp(now if written is None else written))
        self.hear(W1, promise(seen=seen, ready=False))

    def state(self) -> object:
        return [(one.vector, list(one.all_rows())) for one in self.replica.maps()]

    def refuses(self, sender: NodeId, message: PeerMessage) -> str:
        """Check that a message changes nothing, and is counted each time and reported once."""
        before, count = self.state(), self.worker.inspect().messages_refused
        (reported,) = self.hear(sender, message) + self.hear(sender, message)
        assert (reported.event, reported.peer) == ("MessageRefused", sender)
        assert (self.state(), self.worker.inspect().messages_refused) == (before, count + 2)
        return reported.reason

    def takes(self, row: Row, which: int = PRESENCE) -> bool:
        self.hear(FAR, gossip(row, which=which))
        return self.replica.maps()[which].get(row.key) == row


def report(zone: str, *names: str) -> ZoneReport:
    return ZoneReport(ZoneId(zone), 1, [Worker(name, "far host") for name in names])


def segment(*bodies: Body) -> Segment:
    return Segment(W0, stream=1, sequence=1, ack=0, bodies=list(bodies))


def attach(gateway: NodeId, *rows: Row) -> Attach:
    return Attach(SHARD, gateway, 1, Rows.of(map(unstamped, rows)), [], (NOTHING, NOTHING))


@forms
@pytest.mark.parametrize(
    ("row", "reason"),
    [
        (entry(origin=FAR, holder=G0), "not in the zone of its origin"),
        (end(entry(origin=FAR, holder=G0), written=2), "not in the zone of its origin"),
        (entry(origin=FAR, holder=NodeId("")), "not in the zone of its origin"),
        (entry(origin=ENDED, holder=FAR_GATEWAY), "not in the zone of its origin"),
        (entry(origin=W0), "in the name of zone a"),
        (entry(origin=W1), "in the name of zone a"),
        (end(entry(origin=W1), written=2)._replace(holder=""), "in the name of zone a"),
    ],
)
def test_s_fed_id_a_zone_writes_no_entry_for_the_gateways_of_another(
    row: Row, reason: str, packed: bool
) -> None:
    stage = Stage()
    assert reason in stage.refuses(FAR, gossip(BERT, row, seen=NOTHING, packed=packed))
    assert stage.takes(BERT)


@pytest.mark.parametrize("which", [PRESENCE, DURABLE])
def test_s_fed_id_a_zone_advances_no_vector_of_another(which: int) -> None:
    """Otherwise a/w0 would skip the rows that a/w1 writes up to that stamp."""
    stage = Stage()
    vector = stage.replica.maps()[which].vector
    ahead = VersionVector({Origin(W1): stamp(900), Origin(FAR): stamp(900)})
    stage.hear(FAR, gossip(which=which, seen=ahead))
    stage.hear(FAR, msgspec.structs.replace(promise(), seen=(ahead, ahead)))
    assert stage.replica.maps()[which].vector == vector.with_component(Origin(FAR), stamp(900))

    ours = VersionVector.at(Origin(W0), stamp(900))
    assert "has not made" in Stage().refuses(FAR, gossip(which=which, seen=ours))
    assert "has not made" in Stage().refuses(FAR, promise(seen=ours))


def test_s_fed_id_an_old_stamp_does_not_smuggle_a_row_in() -> None:
    assert not Stage().takes(entry(origin=W1, written=-1, resume=9))


def test_s_fed_id_entries_of_ended_origins_are_taken_only_for_the_horizon_after_a_restart() -> None:
    assert Stage().takes(entry(origin=ENDED))
    stage, late = Stage(), entry(origin=ENDED, written=SETTLED)
    stage.hear_peer(SETTLED)
    assert "in the name of zone a" in stage.refuses(FAR, gossip(late))
    assert stage.takes(intent(written=SETTLED)._replace(origin=Origin(ENDED)), DURABLE)
    stage.now += KNOBS.peer_silence_ms  # a/w1 may have a successor that only zone b hears.
    assert stage.takes(late)


def test_a_zone_relays_for_a_peer_that_is_silent_or_slow_and_fills_an_unsynced_replica() -> None:
    silent, slow, row = Stage(), Stage(), entry(origin=W1, written=5_000)
    silent.now = 5_000
    slow.hear_peer(5_000, written=1)
    assert silent.takes(row)
    assert slow.takes(row)
    assert Stage(first=False).takes(entry(origin=W1))


def test_a_relay_that_overtook_the_direct_path_passes_when_it_is_repeated() -> None:
    stage, alice = Stage(), entry(origin=W1)
    relayed = gossip(alice, BERT)
    stage.refuses(FAR, relayed)
    stage.hear(W1, gossip(alice))
    stage.hear(FAR, relayed)
    assert stage.replica.maps()[PRESENCE].get(BERT.key) == BERT


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (segment(attach(FAR, entry(holder=FAR))), "sent a Segment"),
        (Beat(1, [SHARD]), "sent a Beat"),
        (Handover(SHARD, 1, [intent()]), "sent a Handover"),
        (
            promise(holders=[GatewayReport(incarnation("a/g0", 9), None, 1)]),
            "gateway of another zone",
        ),
        (replace(promise(), relayed=[GatewayReport(G0, WallMs(1), 1)]), "as silent"),
        (report("c", "a/w7"), "not its own"),
        (replace(report("c", "c/w0"), roster=Roster({G0: "x"})), "not its own"),
    ],
)
def test_s_fed_id_a_zone_sends_nothing_that_only_a_member_may(
    message: PeerMessage, reason: str
) -> None:
    assert reason in Stage().refuses(FAR, message)


@pytest.mark.parametrize(
    "bodies",
    [
        [attach(G1)],
        [attach(G0, entry(holder=G1))],
        [attach(G0), Operations(SHARD, rows=[entry(holder=FAR_GATEWAY)])],
        [attach(G0), Operations(SHARD, end_requests=[entry()])],
    ],
)
def test_s_fed_id_a_gateway_writes_only_the_entries_that_it_holds(bodies: list[Body]) -> None:
    stage = Stage()
    stage.refuses(G0, segment(*bodies))
    stage.hear(G0, segment(attach(G0, entry())))
    assert stage.replica.inspect().entries == 1


@pytest.mark.slow
def test_s_fed_dos_deltas_and_reports_of_another_zone_are_capped() -> None:
    stage = Stage()
    rows = [BERT._replace(key=(BERT.key[0], str(n), "s")) for n in range(GOSSIP_ROWS_MAX + 1)]
    assert "more than" in stage.refuses(FAR, gossip(*rows, packed=True))
    stage.hear(FAR, gossip(*rows[1:], packed=True))
    assert stage.replica.inspect().entries == GOSSIP_ROWS_MAX
    assert "more than" in stage.refuses(FAR, report("c", *["c/w0"] * (WORKERS_REPORTED_MAX + 1)))
    for number in range(ZONES_MAX + 5):
        stage.hear(FAR, report(f"z{number}"))
    assert len(stage.worker.zone_reports) == ZONES_MAX - 1


@forms
@pytest.mark.parametrize(
    ("which", "row"),
    [
        (PRESENCE, BERT),
        (PRESENCE, end(BERT, written=6)),
        (DURABLE, intent()),
        (DURABLE, revocation(rule_key("default", "bert", REVOKED), 1, ends=None)),
    ],
)
def test_s_fed_dos_a_row_that_cannot_be_read_is_not_stored(
    which: int, row: Row, packed: bool
) -> None:
    """In columns, a row of a stored entry needs no key."""
    stage, row = Stage(), row._replace(origin=Origin(FAR), stamp=stamp(6))
    assert stage.takes(row, which)
    delta = gossip(row._replace(value=b"\xc1", stamp=stamp(7)), which=which, packed=packed)
    if packed:
        delta.packed.ids = None
    assert "cannot be read" in stage.refuses(FAR, delta)
    assert "cannot be read" in Stage().refuses(FAR, gossip(BERT._replace(status=15)))


@pytest.mark.parametrize("future", [stamp(3_600_000), stamp(315_360_000_000), Stamp(STAMP_MAX)])
@pytest.mark.parametrize("place", ["row", "seen", "clock"])
def test_s_clk_a_stamp_from_the_future_is_refused(future: Stamp, place: str) -> None:
    stage = Stage()
    before = stage.state()
    delta = gossip(
        BERT._replace(stamp=future) if place == "row" else BERT,
        seen=VersionVector.at(Origin(FAR), future if place == "seen" else BERT.stamp),
        clock=future if place == "clock" else BERT.stamp,
    )
    stage.hear(FAR, delta)
    assert stage.replica.inspect().deltas_refused == 1
    assert stage.state() == before
    assert stage.replica.latest_stamp() <= BERT.stamp


def test_s_clk_a_ramp_just_inside_the_bound_leaves_the_worker_writable() -> None:
    """The bound is measured from the wall clock, so the lead cannot add up."""
    stage = Stage()
    for step in range(1, 6):
        stage.now = 100 * step
        stage.hear(FAR, gossip(clock=stamp(stage.now + step * (KNOBS.drift_ms_max - 1))))
        stage.worker.handle(DeadlineReached(), at(stage.now))
        assert stage.replica.latest_stamp() < stamp(stage.now + KNOBS.drift_ms_max)
    stage.hear(G0, segment(attach(G0, entry())))
    assert stage.replica.inspect().entries == 1


@pytest.mark.parametrize(
    "layout", [Layout({"a/w1": "x"}, 1), Layout({"b/w0": "x"}, 1, {SHARD: ("b/w0", "b/w0")})]
)
def test_a_zone_places_shards_only_on_its_own_workers(layout: Layout) -> None:
    forged = msgspec.structs.replace(report("b", "b/w0"), version=2, layout=layout)
    assert "reported a layout" in Stage().refuses(FAR, forged)


def test_a_zone_gossips_only_for_the_replicas_of_the_sending_worker() -> None:
    forged = msgspec.structs.replace(gossip(entry(origin=W1)), sender=W1)
    assert "in the name of another worker" in Stage().refuses(FAR, forged)
