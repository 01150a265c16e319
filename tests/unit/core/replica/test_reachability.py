"""Tests the search for orphaned entries and unreachable nodes."""

import msgspec
import pytest

from crdt import Origin, Row, Rows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, ShardId, ZoneId, name_of
from presence_actors.core.messages import PRESENCE, Reach, Roster
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.gateways.liveness import GatewayLiveness
from presence_actors.core.replica.reachability import Orphans
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.returns import WorkerReturns
from tests.unit.core.builders import G0, G1, HASHER, W0, W1, WALL, at, entry, incarnation, stamp
from tests.unit.core.replica.replica_stage import Stage, attach, bodies, gossip, merge, operations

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
        returns = WorkerReturns(KNOBS, at(0))
        self.gateways = GatewayLiveness(ZoneId("a"), KNOBS, returns)
        self.lists(Roster({G0: "x", G1: "y"}))
        context = Context(
            LATER, ShardId(0), KNOBS, self.store, at(0), True, Reach(True, {}, {}, {}), returns
        )
        self.orphans = Orphans(context, self.gateways)

    def lists(self, roster: Roster) -> None:
        self.gateways.note_cluster(ClusterChanged([], roster=roster), at(10))

    def g0_dies(self) -> None:
        self.lists(Roster({G1: "y"}))

    def ended(self, now: int = 10, *, is_leader: bool = False) -> set[Row]:
        """Return the entries that this replica ends once G0 is overdue."""
        return set(self.orphans.of_gateway(G0, at(now), is_leader=is_leader))


def test_only_entries_of_this_worker_are_ended_for_a_silent_gateway() -> None:
    """Otherwise a replica that was cut off alone would end the entries of the whole zone."""
    scene = Scene()
    assert scene.ended() == scene.ended(is_leader=True) == {OURS, OLD}
    assert scene.orphans.of_gateway(G1, at(10), is_leader=True) == []


def test_the_leader_ends_all_entries_of_a_dead_gateway() -> None:
    scene = Scene()
    scene.g0_dies()
    assert scene.ended() == {OURS, OLD}
    assert scene.ended(is_leader=True) == {OURS, OLD, THEIRS, ABROAD}


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_entries_of_a_later_incarnation_are_ours_only_once_it_is_silent(is_forwarded) -> None:
    """It may have replaced us while we run."""
    scene = Scene()
    later = entry("erin", origin=incarnation("a/w0", 3), holder=G0, written=9)
    if is_forwarded:
        scene.store.merge_forwarded(PRESENCE, Rows.of([later]), at(10))
    else:
        merge(scene.store, gossip(later), at(10))
    times = (10, 8 + KNOBS.grace_gateway_ms, 10 + KNOBS.grace_gateway_ms)
    assert [later in scene.ended(now) for now in times] == [False, False, True]


def test_entries_of_retired_zones_are_found_by_their_origin() -> None:
    """The holder is irrelevant, but the origin must be silent."""
    scene = Scene()
    silent = at(10 + KNOBS.unreachable_after_ms)
    assert scene.orphans.of_zones([ZoneId("b")], silent) == [ABROAD]
    assert scene.orphans.of_zones([ZoneId("b")], at(10)) == []
    assert scene.orphans.of_zones([], silent) == []


def test_reach_lists_silent_origins_holders_and_zones() -> None:
    scene = Scene()
    first = scene.orphans.reach(at(10), ready=True, peers=[W1], zones=[ZoneId("b")])
    assert (first.ready, first.origins, first.holders, first.zones) == (True, {}, {}, {})
    silent = at(10 + KNOBS.unreachable_after_ms)
    scene.lists(Roster({G0: "x"}))
    scene.gateways.sweep(silent, lambda _: True)
    found = scene.orphans.reach(silent, ready=False, peers=[W1], zones=[ZoneId("b")])
    assert not found.ready
    assert set(found.origins) == {W0, W1, FAR}
    assert set(found.holders) == {G0, G1}
    assert set(found.hiding) == {name_of(G0)}, "a dead gateway has no sessions that we lack"
    assert set(found.zones) == {ZoneId("b")}


def test_a_peer_without_any_activity_is_silent_since_our_start() -> None:
    scene, peer = Scene(), incarnation("a/w2")
    for now in (10, 10 + KNOBS.unreachable_after_ms):
        found = scene.orphans.reach(at(now), ready=True, peers=[peer], zones=[])
    assert found.origins[peer] == WALL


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
    scene.g0_dies()
    assert unreachable(scene, LATER, W1_LATER) == {FAR}


def test_a_restarted_origin_is_unreachable_while_one_of_its_holders_may_live() -> None:
    """That gateway may be behind a partition, with changes that we lack."""
    scene = Scene()
    merge(scene.store, gossip(entry("erin", origin=W1, holder=G1, written=9)), at(10))
    assert unreachable(scene, LATER, W1_LATER) == {W0, W1, FAR}
    scene.g0_dies()
    assert unreachable(scene) == {W1, FAR}


def test_a_restarted_origin_is_unreachable_while_its_successor_is_silent() -> None:
    """Its clients may have resumed at the successor, behind a partition."""
    scene = Scene()
    scene.g0_dies()
    merge(scene.store, gossip(seen=VersionVector({Origin(W1_LATER): stamp(10)})), at(10))
    assert unreachable(scene, LATER) == {W1, W1_LATER, FAR}


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_the_first_entries_of_a_silent_origin_go_out_with_their_mark(is_forwarded) -> None:
    old = entry("erin", origin=FAR, holder=incarnation("b/g0"), written=1)
    stage = Stage(peers=[W1])
    stage.replies(G0, attach(topics=[old.key[0]]))
    stage.passes(20_010, beating=[G0])  # Between two idle rounds.
    if is_forwarded:
        said = stage.replies(G0, msgspec.structs.replace(operations(), forwarded=[old]))
    else:
        said = stage.replies(W1, gossip(old))
    [changed] = bodies(said)
    assert changed.rows == [old]
    assert changed.reach is not None
    assert FAR in changed.reach.origins
