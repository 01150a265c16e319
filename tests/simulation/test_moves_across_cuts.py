"""Users who move to a part of their zone that is cut off, and users who act at such a gateway."""

from __future__ import annotations

import pytest

from presence_actors.core.gateway.upstream import shard
from presence_actors.core.vocabulary import Bye, Set, UserStatus
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import G, W, arrive, place, small_world, statuses, watch

pytestmark = pytest.mark.simulation

#: The time in which a gateway notices that it is cut off, and in which a lost session ends.
CUT_OFF_MS = KNOBS.peer_silence_ms + KNOBS.unreachable_after_ms + 300
ENDED_MS = KNOBS.grace_connection_ms + 200
#: The processes on the two sides of a cut.
CUTS = {"gateway": ([G[1]], [W[0], W[1]]), "halves": ([G[1], W[1]], [G[0], W[0]])}


def _world() -> World:
    world = small_world()
    place(world, {0: 0, 1: 1})
    return world


def _shown(watcher: Client, user: str) -> tuple[str, bool]:
    """Return a user's status, and whether it has `as_of`."""
    frame = watcher.machine.statuses[user]
    return frame.status, frame.as_of is not None


@pytest.mark.parametrize("cut", CUTS)
def test_a_timeout_during_a_silence_has_as_of_until_the_user_is_back(cut: str) -> None:
    """The old gateway cannot know that the client has resumed behind the cut."""
    world = _world()
    watcher = watch(world, [0], users=["alice"])
    alice = arrive(world, "alice", [0, 1])
    shown: set[tuple[str, bool]] = set()
    watcher.observer = lambda _: shown.add(_shown(watcher, "alice"))
    world.cut(*CUTS[cut])
    world.drop(alice)
    world.run(ENDED_MS)
    assert alice.link is not None
    assert alice.link[0] == G[1]
    assert _shown(watcher, "alice") == (UserStatus.OFFLINE, True)
    world.heal()
    world.run(1_000)
    assert _shown(watcher, "alice") == (UserStatus.ONLINE, False)
    assert (UserStatus.OFFLINE, False) not in shown


@pytest.mark.parametrize("cut", CUTS)
def test_every_offline_has_as_of_during_a_silence_and_the_heal_removes_it(cut: str) -> None:
    """Whatever ended the last session, the user may have begun another one behind the cut."""
    world = _world()
    names = ["earlier", "crashed", "signed-off"]
    watcher = watch(world, [0], users=names)
    earlier, crashed, signed_off = (arrive(world, name, [0]) for name in names)
    earlier.vanish()
    world.run(ENDED_MS + 300)
    world.cut(*CUTS[cut])
    crashed.vanish()
    world.run(CUT_OFF_MS)
    signed_off.ask(Bye())
    world.run(ENDED_MS - CUT_OFF_MS)
    assert [_shown(watcher, name) for name in names] == [(UserStatus.OFFLINE, True)] * 3
    world.heal()
    world.run(1_000)
    assert [_shown(watcher, name) for name in names] == [(UserStatus.OFFLINE, False)] * 3


def test_a_gateway_that_has_restarted_puts_no_timeout_in_doubt() -> None:
    """Its old incarnation is silent for good, and no client can resume there."""
    world = _world()
    watcher = watch(world, [0], users=["alice"])
    alice = arrive(world, "alice", [0])
    world.kill(G[1], restart_after_ms=100)
    alice.vanish()
    world.run(ENDED_MS)
    assert _shown(watcher, "alice") == (UserStatus.OFFLINE, False)


def test_an_isolated_gateway_reports_its_own_users_as_unreachable_once_they_change() -> None:
    """A change shows only after its round trip to a replica, so the stored status is outdated."""
    world = _world()
    names = ["early", "leaving", "changing", "staying"]
    watcher = watch(world, [1], users=names)
    early, leaving, changing, _ = (arrive(world, name, [1]) for name in names)
    world.cut(*CUTS["gateway"])
    early.ask(Bye())
    world.run(CUT_OFF_MS)
    leaving.ask(Bye())
    changing.ask(Set(status="dnd"))
    world.run(100)
    assert [_shown(watcher, name)[0] for name in names] == [*["unreachable"] * 3, "online"]
    world.heal()
    world.run(1_000)
    assert [statuses(watcher, name) for name in names] == [
        ["offline", "online", "unreachable", "offline", "offline"],
        ["offline", "online", "unreachable", "offline", "offline"],
        ["offline", "online", "unreachable", "dnd"],
        ["offline", "online"],
    ]


def test_a_user_who_left_at_an_isolated_gateway_stays_in_doubt_during_a_long_announcement(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The tombstone goes last, long after the gateway has reached a replica again."""
    monkeypatch.setattr(shard, "ROWS_PER_SEGMENT_MAX", 1)
    world = _world()
    watcher = watch(world, [1], users=["alice"])
    alice = arrive(world, "alice", [1])
    arrive(world, "bob", [1], *(f"room:{number}" for number in range(60)))
    world.cut(*CUTS["gateway"])
    alice.ask(Bye())
    world.run(CUT_OFF_MS)
    world.heal()
    world.run(2_000)
    assert statuses(watcher, "alice") == ["offline", "online", "unreachable", "offline", "offline"]
