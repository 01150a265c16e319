"""Users who move to a part of their zone that is cut off, and users who act at such a gateway."""

import pytest

from presence_actors.core.gateway.upstream import shard
from presence_actors.core.messages import PRESENCE
from presence_actors.core.vocabulary import Bye, Set, Unset, UserStatus
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    home,
    in_room,
    joins,
    leaves,
    live_rows,
    place,
    small_world,
    status_frames,
    statuses,
    watch,
)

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
def test_a_user_who_moves_across_a_cut_is_unreachable_until_the_heal(cut: str) -> None:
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
    assert _shown(watcher, "alice") == (UserStatus.UNREACHABLE, True)
    world.heal()
    world.run(1_000)
    assert _shown(watcher, "alice") == (UserStatus.ONLINE, False)
    assert UserStatus.OFFLINE not in dict(shown)


@pytest.mark.slow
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
    assert [_shown(watcher, name) for name in names] == [
        (status, True) for status in ("offline", "unreachable", "offline")
    ]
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
    world.run(ENDED_MS + KNOBS.unreachable_after_ms)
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


@pytest.mark.slow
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


@pytest.mark.slow
def test_a_resumed_session_does_not_leave_at_a_replica_that_missed_the_resume() -> None:
    """The old gateway forwards the superseding row before its announcement ends missing entries.

    ```
    w0, w1  ------ cut ------------------------------------------- heal
    alice   g0 -> g2 (resumed; known to w0 only)
    g0      given up ......... w0 lost -> attaches to w1 .......... no leave
    ```
    """
    world = small_world(gateways=3)
    place(world, {0: 0, 1: 1, 2: 0})
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0, 2])
    world.run(500)
    assert in_room(watcher) == ["alice"]
    world.cut([W[0]], [W[1]])
    world.drop(alice)
    world.run(1_000)
    assert world.gateway(0).inspect().sessions == 0
    assert world.gateway(2).inspect().sessions == 1
    world.cut([G[0]], [W[0]])
    assert world.run_until(lambda: home(world, 0) == W[1], 9_000)
    world.run(500)
    assert in_room(watcher) == ["alice"]
    # w1 got the newer entry from the gateway that gave up the older one.
    (row,) = live_rows(world, 1, ROOM)
    assert row.holder.startswith(G[2])
    world.heal()
    assert world.run_until(lambda: agree(world), KNOBS.unreachable_ms_max)
    assert (joins(watcher), leaves(watcher)) == (["alice"], [])


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [False, True], ids=["gateway stays", "gateway restarts"])
def test_a_session_that_resumed_and_left_does_not_reappear_at_new_replicas(
    is_lost: bool,
) -> None:
    """The superseding entry has ended by then, but the old gateway never received its tombstone.

    ```
    alice   g0 -> g2 (resumed) ... goodbye
    w0, w1                                  both restart; g0 attaches ... no join
    ```
    """
    world = small_world(gateways=3)
    alice = arrive(world, "alice", [0, 2])
    world.drop(alice)
    world.run(1_000)
    assert world.gateway(2).inspect().sessions == 1
    alice.ask(Bye())
    world.run(ALL_OVER_MS)
    if is_lost:
        world.kill(G[2], restart_after_ms=100)
        world.run(ALL_OVER_MS)
    for worker in W[:2]:
        world.kill(worker, restart_after_ms=100)
    watcher = watch(world, [1], users=["alice"])
    world.run(ALL_OVER_MS)
    assert (joins(watcher), in_room(watcher)) == ([], [])
    seen = [(frame.status, frame.last_seen) for frame in status_frames(watcher, "alice")]
    assert [*dict.fromkeys(seen)] == [(UserStatus.UNKNOWN, None), (UserStatus.OFFLINE, None)]


@pytest.mark.slow
def test_an_unanswered_leave_takes_effect_at_a_gateway_without_the_room():
    world = _world()
    watcher, alice = watch(world, [0]), arrive(world, "alice", [0])
    world.run(200)
    arrive(world, "alice", [1], device="mobile").ask(Unset(topic=ROOM))  # Loads her intent there.
    world.run(200)
    for request in (Unset(topic=ROOM), Set(topic="room:never"), Unset(topic="room:never")):
        alice.ask(request)
    alice.route = G[1]
    world.drop(alice)
    world.run(KNOBS.grace_connection_ms)
    rows = world.worker(1).replica(0).maps()[PRESENCE].all_rows()
    assert "default/room:never" not in {row.key[0] for row in rows}
    world.run(ALL_OVER_MS)
    assert joins(watcher) == 2 * ["alice"]
    assert leaves(watcher) == 2 * [("alice", "left")]
