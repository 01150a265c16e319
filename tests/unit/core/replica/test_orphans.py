"""Tests the search for orphaned entries and unreachable nodes."""

from __future__ import annotations

from crdt import Origin, Row, Rows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, ZoneId, name_of
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import PRESENCE, GatewayReport
from presence_actors.core.replica.attached_gateways import AttachedGateways
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.orphans import Orphans
from presence_actors.core.replica.store import ShardStore
from tests.unit.core.builders import G0, G1, HASHER, W0, W1, WALL, at, entry, incarnation, stamp
from tests.unit.core.replica.replica_stage import gossip, merge

KNOBS = Knobs()
LATER, FAR = incarnation("a/w0", 2), incarnation("b/w0")
OURS, OLD, THEIRS, ABROAD = (
    entry(user, origin=origin, holder=G0, written=number)
    for number, (user, origin) in enumerate(
        [("alice", LATER), ("bob", W0), ("carol", W1), ("dave", FAR)], start=1
    )
)


class Scene:
    """A later incarnation of W0 that stores entries of four origins."""

    def __init__(self) -> None:
        self.store = ShardStore(LATER, horizon=KNOBS.horizon, hasher=HASHER)
        merge(self.store, gossip(OURS, OLD, THEIRS, ABROAD), at(10))
        self.attached, self.holders = AttachedGateways(KNOBS), GatewayReports()
        self.orphans = Orphans(
            LATER,
            self.store,
            attached=self.attached,
            reports=self.holders,
            knobs=KNOBS,
            started=WallMs(WALL),
        )

    def old(self, ready_for_ms: int) -> list[Row]:
        """Return the orphans of old incarnations after being ready for this long."""
        return self.orphans.of_old_incarnations(at(10), ready_for_ms=ready_for_ms)


def test_only_entries_with_our_origin_are_ended_for_a_lost_gateway() -> None:
    """Other replicas are responsible for the rest."""
    scene = Scene()
    assert scene.orphans.of_gateway(G0) == [OURS]
    assert scene.orphans.of_gateway(G1) == []


def test_an_orphan_of_a_dead_gateway_ends_after_the_grace_period() -> None:
    """If the gateway is merely silent, the orphan ends after `unreachable_ms_max`."""
    scene = Scene()
    assert scene.old(KNOBS.unreachable_ms_max - 1) == []
    assert scene.old(KNOBS.unreachable_ms_max) == [OLD]
    scene.attached.note_incarnation(NodeId(incarnation("a/g0", 2)), at(10 - KNOBS.grace_gateway_ms))
    assert scene.old(KNOBS.grace_gateway_ms - 1) == []
    assert scene.old(KNOBS.grace_gateway_ms) == [OLD]


def test_clients_of_a_gateway_that_has_just_died_have_their_grace() -> None:
    """An old incarnation of the worker may have served the gateway until then, unseen by us."""
    scene = Scene()
    scene.attached.note_incarnation(NodeId(incarnation("a/g0", 2)), at(11 - KNOBS.grace_gateway_ms))
    assert scene.old(KNOBS.unreachable_ms_max - 1) == []


def test_timeouts_for_a_later_incarnation_start_at_its_last_activity() -> None:
    """An old incarnation that keeps running has long been ready, so readiness is no measure."""
    scene = Scene()
    later = entry("erin", origin=incarnation("a/w0", 3), holder=G0, written=9)
    merge(scene.store, gossip(later), at(10))

    def ended(now: int) -> list[Row]:
        return scene.orphans.of_old_incarnations(at(now), ready_for_ms=KNOBS.horizon_ms)

    most_ms = KNOBS.unreachable_ms_max
    assert [ended(now) for now in (10, 9 + most_ms, 10 + most_ms)] == [[OLD], [OLD], [OLD, later]]
    scene.attached.note_incarnation(NodeId(incarnation("a/g0", 2)), at(0))
    grace_ms = KNOBS.grace_gateway_ms
    assert [ended(now) for now in (9 + grace_ms, 10 + grace_ms)] == [[OLD], [OLD, later]]


def test_a_later_incarnation_seen_only_in_forwarded_rows_is_not_ended_early() -> None:
    """Its gateway has attached to the old incarnation, which still runs, and forwards the rows."""
    scene = Scene()
    later = entry("erin", origin=incarnation("a/w0", 3), holder=G0, written=9)
    scene.store.merge_forwarded(PRESENCE, Rows.of([later]), at(10))

    def ended(now: int) -> list[Row]:
        return scene.orphans.of_old_incarnations(at(now), ready_for_ms=KNOBS.horizon_ms)

    most_ms = KNOBS.unreachable_ms_max
    assert [ended(now) for now in (10, 8 + most_ms, 9 + most_ms)] == [[OLD], [OLD], [OLD, later]]


def test_an_orphan_stays_while_its_gateway_beats_elsewhere() -> None:
    scene = Scene()
    scene.holders.note(name_of(W1), [GatewayReport(G0, None)])
    assert scene.old(KNOBS.unreachable_ms_max) == []


def test_entries_of_retired_zones_are_found_by_their_origin() -> None:
    """The holder is irrelevant, but the origin must be silent."""
    scene = Scene()
    silent = at(10 + KNOBS.unreachable_after_ms)
    assert scene.orphans.of_zones([ZoneId("b")], silent) == [ABROAD]
    assert scene.orphans.of_zones([ZoneId("b")], at(10)) == []
    assert scene.orphans.of_zones([], silent) == []


def test_reach_lists_silent_origins_holders_and_zones() -> None:
    """Each kind has its own timeout."""
    scene = Scene()
    assert scene.orphans.living([W1, FAR], at(10)) == [name_of(W1)]
    first = scene.orphans.reach(at(10), ready=True, peers=[W1], zones=[ZoneId("b")])
    assert (first.ready, first.origins, first.holders, first.zones) == (True, {}, {}, {})
    scene.holders.note(name_of(W1), [GatewayReport(G1, WallMs(WALL))])
    silent = at(
        10 + max(KNOBS.unreachable_after_ms, KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms)
    )
    assert scene.orphans.living([W1, FAR], silent) == []
    found = scene.orphans.reach(silent, ready=False, peers=[W1], zones=[ZoneId("b")])
    assert not found.ready
    assert set(found.origins) == {W0, W1, FAR}
    assert set(found.holders) == {G1}
    assert set(found.zones) == {ZoneId("b")}


# --- a restarted node

W1_LATER = incarnation("a/w1", 2)
SILENT = 10 + KNOBS.unreachable_after_ms


def unreachable(scene: Scene, *active: NodeId) -> set[NodeId]:
    """Return the unreachable origins, when only these origins have promised since instant 10."""
    seen = VersionVector({Origin(node): stamp(SILENT) for node in active})
    merge(scene.store, gossip(seen=seen), at(SILENT))
    return set(scene.orphans.reach(at(SILENT), ready=True, peers=[W1_LATER], zones=[]).origins)


def test_an_origin_that_restarted_with_all_its_holders_is_not_unreachable() -> None:
    """The rule covers our own predecessor and that of a peer, but no origin without a successor."""
    scene = Scene()
    scene.attached.note_incarnation(incarnation("a/g0", 2), at(10))
    assert unreachable(scene, LATER, W1_LATER) == {FAR}


def test_a_restarted_origin_is_unreachable_while_one_of_its_holders_may_live() -> None:
    """That gateway may be behind a partition, with changes that we lack."""
    scene = Scene()
    merge(scene.store, gossip(entry("erin", origin=W1, holder=G1, written=9)), at(10))
    assert unreachable(scene, LATER, W1_LATER) == {W0, W1, FAR}
    scene.attached.note_incarnation(incarnation("a/g0", 2), at(10))
    assert unreachable(scene) == {W1, FAR}


def test_a_restarted_origin_is_unreachable_while_its_successor_is_silent() -> None:
    """Its clients may have resumed at the successor, behind a partition."""
    scene = Scene()
    scene.attached.note_incarnation(incarnation("a/g0", 2), at(10))
    merge(scene.store, gossip(seen=VersionVector({Origin(W1_LATER): stamp(10)})), at(10))
    assert unreachable(scene, LATER) == {W1, W1_LATER, FAR}
