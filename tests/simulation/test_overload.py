"""While any gateway turns returning clients away, sessions are unreachable and do not leave."""

from collections import Counter
from typing import Final

import msgspec
import pytest

from presence_actors.config import ClusterConfig
from presence_actors.core.events import ClientTurnedAway
from presence_actors.core.replica import reachability
from presence_actors.core.session.interface import LeaveHappened, ViewHappened
from presence_actors.core.vocabulary import Quality
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation import short_knobs
from tests.simulation.phoenix_clients import Guest, GuestWorld
from tests.simulation.steering import G, arrive, leaves, small_world, status_frames, statuses, watch

pytestmark = pytest.mark.simulation

KNOBS: Final = msgspec.structs.replace(short_knobs.KNOBS, unreachable_ms_max=8_000)
#: Longer than any grace period.
OVERLOAD_MS: Final = 4_000
AWAITED_MS: Final = KNOBS.reconnect_ms_max + KNOBS.grace_connection_ms


def overload(world: World, span_ms: int, gateway: int = 3) -> None:
    """Have a gateway turn clients away for this long."""
    for _ in range(span_ms // 500):
        world.tell(G[gateway], ClientTurnedAway(0))
        world.run(500)


def shut_out(cause: str) -> tuple[World, Client, Client]:
    """Return four nodes, Alice who has just lost `g0` and gets in nowhere, and her watcher."""
    world = World(ClusterConfig(nodes=4, shards=2, knobs=KNOBS), seed=1, check_every=50)
    world.run(600)
    alice, watcher = arrive(world, "alice", [0]), watch(world, [1], users=["alice"])
    alice.reachable = False
    if cause == "kill":
        world.kill(G[0], restart_after_ms=200)
    elif cause == "drain":
        world.drain(G[0])
    else:
        world.drop(alice)
    return world, alice, watcher


def room(watcher: Client) -> tuple[Quality, int]:
    """Return the room's quality, and the number of its unreachable entries."""
    *_, view = (event for _, event in watcher.told if isinstance(event, ViewHappened))
    return view.quality, len(view.unreachable)


@pytest.mark.slow
@pytest.mark.parametrize(("cause", "to"), [("drop", 0), ("drain", 2), ("kill", 2)])
def test_a_client_that_is_turned_away_is_unreachable_until_it_is_back(cause: str, to: int) -> None:
    world, alice, watcher = shut_out(cause)
    overload(world, OVERLOAD_MS)
    assert room(watcher) == (Quality.PARTIAL, 1)
    alice.reachable, alice.route = True, G[to]
    world.run(AWAITED_MS + 500)
    assert statuses(watcher, "alice") == ["online", "unreachable", "online"]
    assert (leaves(watcher), room(watcher)) == ([], (Quality.COMPLETE, 0))


@pytest.mark.slow
@pytest.mark.parametrize(("cause", "reason"), [("drop", "timeout"), ("kill", "gateway_lost")])
def test_a_client_that_stays_away_leaves_once_nobody_is_awaited(cause: str, reason: str) -> None:
    world, _, watcher = shut_out(cause)
    lost_at = world.now.wall
    overload(world, OVERLOAD_MS)
    world.run(AWAITED_MS - 600)
    assert leaves(watcher) == []
    world.run(600)
    assert (leaves(watcher), room(watcher)) == ([("alice", reason)], (Quality.COMPLETE, 0))
    *_, offline = status_frames(watcher, "alice")
    assert offline.last_seen == pytest.approx(lost_at, abs=300)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["drop", "kill"])
def test_an_endless_overload_keeps_a_session_only_for_unreachable_ms_max(cause: str) -> None:
    world, _, watcher = shut_out(cause)
    overload(world, KNOBS.unreachable_ms_max)
    assert leaves(watcher) == []
    overload(world, KNOBS.grace_connection_ms + 500)
    assert statuses(watcher, "alice") == ["online", "unreachable", "offline"]


@pytest.mark.slow
def test_a_stock_client_sees_nothing_of_another_that_was_turned_away() -> None:
    world = GuestWorld()
    alice, bob = Guest(world, "alice", [0]), Guest(world, "bob", [1])
    world.run(500)
    heard, alice.back_ms = len(bob.heard), OVERLOAD_MS
    alice.lost(come_back=True)
    overload(world, OVERLOAD_MS, gateway=1)
    world.run(AWAITED_MS)
    assert (bob.news(heard), bob.there()) == ([], {"alice": 1, "bob": 1})


def test_the_entries_of_a_dead_gateway_end_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reachability, "DUE_AT_ONCE", 2)
    world = small_world(workers=1)
    for number in range(10):
        arrive(world, f"user{number}", [0]).reachable = False
    watcher = watch(world, [1])
    world.kill(G[0], restart_after_ms=200)
    world.run(OVERLOAD_MS)
    times = Counter(at for at, event in watcher.told if isinstance(event, LeaveHappened))
    assert times.total() == 10
    assert max(times.values()) <= 4
    assert max(times) - min(times) <= 12 * KNOBS.gossip_interval_ms


@pytest.mark.slow
def test_scaling_moves_one_shard_at_a_time_and_leaves_the_others_attached() -> None:
    world = World(ClusterConfig(nodes=2, shards=8, knobs=KNOBS), seed=1, check_every=200)
    world.run(1_000)
    before, rollout = world.gateway(0).inspect().attachments, world.rollout()
    rollout.scale(workers=4)
    assert world.run_until(lambda: rollout.step is None, 30_000)
    after = world.gateway(0).inspect().attachments
    moved = [new for old, new in zip(before, after, strict=True) if old != new]
    assert 1 < len(moved) < len(after)
    assert all(one.worker != before[0].worker for one in moved)
    assert len({one.since for one in moved}) == len(moved)
