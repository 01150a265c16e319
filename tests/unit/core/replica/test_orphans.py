"""What outlived who it belongs to."""

from __future__ import annotations

from crdt import Row, Rows
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, ZoneId, name_of
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import PRESENCE, GatewayReport
from presence_actors.core.replica.attached_gateways import AttachedGateways
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.orphans import Orphans
from presence_actors.core.replica.store import ShardStore
from tests.unit.core.builders import G0, G1, HASHER, W0, W1, WALL, at, entry, life, packed_of

KNOBS = Knobs()
LATER, FAR = life("a/w0", 2), life("b/w0")
OURS, OLD, THEIRS, ABROAD = (
    entry(user, origin=origin, holder=G0, written=number)
    for number, (user, origin) in enumerate(
        [("alice", LATER), ("bob", W0), ("carol", W1), ("dave", FAR)], start=1
    )
)


class Scene:
    """A later life of W0, which knows entries of four origins."""

    def __init__(self) -> None:
        self.store = ShardStore(LATER, horizon=KNOBS.horizon, hasher=HASHER)
        self.store.merge(PRESENCE, packed_of(OURS, OLD, THEIRS, ABROAD), at(10))
        self.attached, self.holders = AttachedGateways(KNOBS), GatewayReports()
        self.leftovers = Orphans(
            LATER,
            self.store,
            attached=self.attached,
            reports=self.holders,
            knobs=KNOBS,
            started=WallMs(WALL),
        )

    def old(self, ready_for_ms: int) -> list[Row]:
        """What is left of old lives, so long after the readiness of this one."""
        return self.leftovers.of_old_incarnations(at(10), ready_for_ms=ready_for_ms)


def test_of_a_gateway_that_is_given_up_only_our_own_entries_are_ours_to_end() -> None:
    """The others have replicas of their own."""
    scene = Scene()
    assert scene.leftovers.of_gateway(G0) == [OURS]
    assert scene.leftovers.of_gateway(G1) == []


def test_what_an_old_life_left_ends_when_its_gateway_is_known_dead_and_the_grace_is_over() -> None:
    """Or, if nobody hears the gateway, when that has lasted as long as can be waited."""
    scene = Scene()
    assert scene.old(KNOBS.unreachable_ms_max - 1) == []
    assert scene.old(KNOBS.unreachable_ms_max) == [OLD]
    scene.attached.note_incarnation(NodeId(life("a/g0", 2)), at(10 - KNOBS.grace_gateway_ms))
    assert scene.old(KNOBS.grace_gateway_ms - 1) == []
    assert scene.old(KNOBS.grace_gateway_ms) == [OLD]


def test_clients_of_a_gateway_that_has_just_died_have_their_grace() -> None:
    """An old life of the worker may have served it until then, unheard by this one (seed 8359)."""
    scene = Scene()
    scene.attached.note_incarnation(NodeId(life("a/g0", 2)), at(11 - KNOBS.grace_gateway_ms))
    assert scene.old(KNOBS.unreachable_ms_max - 1) == []


def test_what_a_later_life_left_counts_from_its_own_end() -> None:
    """An old life that runs on beside it has been ready for long, and may hear of that end only."""
    scene = Scene()
    later = entry("erin", origin=life("a/w0", 3), holder=G0, written=9)
    scene.store.merge(PRESENCE, packed_of(later), at(10))

    def ended(now: int) -> list[Row]:
        return scene.leftovers.of_old_incarnations(at(now), ready_for_ms=KNOBS.horizon_ms)

    most_ms = KNOBS.unreachable_ms_max
    assert [ended(now) for now in (10, 9 + most_ms, 10 + most_ms)] == [[OLD], [OLD], [OLD, later]]
    scene.attached.note_incarnation(NodeId(life("a/g0", 2)), at(0))
    grace_ms = KNOBS.grace_gateway_ms
    assert [ended(now) for now in (9 + grace_ms, 10 + grace_ms)] == [[OLD], [OLD, later]]


def test_a_later_life_of_which_a_gateway_has_told_is_not_over_since_it_was_never_heard() -> None:
    """Its gateway has turned to the old life that runs on, and shows what it has (seed 827)."""
    scene = Scene()
    later = entry("erin", origin=life("a/w0", 3), holder=G0, written=9)
    scene.store.merge_forwarded(PRESENCE, Rows.of([later]), at(10))

    def ended(now: int) -> list[Row]:
        return scene.leftovers.of_old_incarnations(at(now), ready_for_ms=KNOBS.horizon_ms)

    most_ms = KNOBS.unreachable_ms_max
    assert [ended(now) for now in (10, 8 + most_ms, 9 + most_ms)] == [[OLD], [OLD], [OLD, later]]


def test_what_an_old_life_left_stays_while_anybody_hears_its_gateway() -> None:
    """It may be attached there."""
    scene = Scene()
    scene.holders.note(name_of(W1), [GatewayReport(G0, None)])
    assert scene.old(KNOBS.unreachable_ms_max) == []


def test_entries_of_zones_are_found_by_their_home() -> None:
    """Whoever holds them; but not while that home is heard, by whatever way."""
    scene = Scene()
    silent = at(10 + KNOBS.unreachable_after_ms)
    assert scene.leftovers.of_zones([ZoneId("b")], silent) == [ABROAD]
    assert scene.leftovers.of_zones([ZoneId("b")], at(10)) == []
    assert scene.leftovers.of_zones([], silent) == []


def test_who_cannot_be_heard_is_told_apart_from_who_can() -> None:
    """Homes, holders and zones, each after a silence of its own."""
    scene = Scene()
    assert scene.leftovers.living([W1, FAR], at(10)) == [name_of(W1)]
    first = scene.leftovers.reach(at(10), ready=True, peers=[W1], zones=[ZoneId("b")])
    assert (first.ready, first.origins, first.holders, first.zones) == (True, {}, {}, {})
    scene.holders.note(name_of(W1), [GatewayReport(G1, WallMs(WALL))])
    silent = at(
        10 + max(KNOBS.unreachable_after_ms, KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms)
    )
    assert scene.leftovers.living([W1, FAR], silent) == []
    found = scene.leftovers.reach(silent, ready=False, peers=[W1], zones=[ZoneId("b")])
    assert not found.ready
    assert set(found.origins) == {W0, W1, FAR}
    assert set(found.holders) == {G1}
    assert set(found.zones) == {ZoneId("b")}
