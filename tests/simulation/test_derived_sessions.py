"""Guests: stock Phoenix clients that disconnect, reconnect anywhere, and open several tabs.

Timelines read from left to right; `X` marks the end of a connection or a process.
"""

from itertools import product
from random import Random

import pytest

from tests.long_runs import fresh_seeds, seeds
from tests.simulation.phoenix_clients import Guest, GuestWorld, SupabaseTab
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import ROOM, G, W, arrive, in_room, leaves, watch

pytestmark = pytest.mark.simulation

SEEDS = seeds(1, 2, 3)
#: The time after which every timeout has expired.
ALL_OVER_MS = (
    KNOBS.grace_connection_ms
    + KNOBS.gateway_lease_ms
    + KNOBS.grace_gateway_ms
    + KNOBS.unreachable_ms_max
)


def test_guests_and_native_clients_meet() -> None:
    """Each sees the other join and leave, across gateways and protocols."""
    world = GuestWorld()
    native = arrive(world, "nina", [1])
    guest = Guest(world, "paul", [0])
    watcher = watch(world, [0])
    world.run(300)
    assert guest.there() == {"nina": 1, "paul": 1}
    assert in_room(watcher) == ["nina", "paul"]
    native.vanish()
    guest.lost(come_back=False, goodbye=True)
    world.run(300)
    assert leaves(watcher) == [("paul", "left")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_guest_reconnects_to_the_same_gateway_without_an_event(seed: int) -> None:
    """The guest adopts its old session, which is in its grace period.

    ```
    guest    ---X  50 ms  ---------->
    watchers (nothing) ------------->
    ```
    """
    world = GuestWorld(seed=seed)
    native, other = watch(world, [1]), Guest(world, "olga", [1])
    guest = Guest(world, "paul", [0])
    world.run(500)
    before, told = len(other.heard), len(native.told)
    guest.lost(come_back=True)
    world.run(ALL_OVER_MS)
    assert len(other.heard) == before
    assert len(native.told) == told
    assert [kind for _, kind, _, _ in guest.heard].count("join") == 2
    assert world.gateway(0).inspect().sessions == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_guest_survives_its_gateway_without_an_event(seed: int) -> None:
    """The next gateway derives the same session, with a greater resume number.

    ```
    g0       --------X            (starts again)
    guest    --------X--g1----------------------->
    watchers (nothing) -------------------------->
    ```
    """
    world = GuestWorld(seed=seed)
    native, other = watch(world, [1]), Guest(world, "olga", [1])
    guests = [Guest(world, f"user{number}", [0, 1]) for number in range(5)]
    world.run(500)
    before, told = len(other.heard), len(native.told)
    own = [len(guest.heard) for guest in guests]
    world.kill(G[0], restart_after_ms=1_000)
    world.run(ALL_OVER_MS)
    assert other.heard[before:] == []
    assert native.told[told:] == []
    for guest, heard in zip(guests, own, strict=True):
        assert [kind for _, kind, _, _ in guest.heard[heard:]] == ["sync"]


@pytest.mark.slow
def test_tabs_of_one_user_find_their_own_sessions_again() -> None:
    """If the next gateway has a view of the room, each tab takes the slot that has its meta."""
    world = GuestWorld()
    other = Guest(world, "olga", [1])
    tabs = [Guest(world, "paul", [0, 1], meta={"from": f"tab{number}"}) for number in range(3)]
    world.run(500)
    assert other.there() == {"olga": 1, "paul": 3}
    before = len(other.heard)
    # The tabs reconnect in reverse order.
    for number, tab in enumerate(tabs):
        tab.back_ms = 100 - number
    world.kill(G[0], restart_after_ms=None)
    world.run(ALL_OVER_MS)
    assert other.there() == {"olga": 1, "paul": 3}
    assert other.news(before) == []


#: The meta and the rooms of each tab.
TABS = {
    "different_metas": [({"from": tab}, [ROOM]) for tab in "abc"],
    "equal_metas": [({"from": "a"}, [ROOM])] * 3,
    "different_rooms": [({"from": "a"}, [ROOM, f"room:{tab}"]) for tab in "abc"],
    "one_without_a_meta": [({}, [ROOM]), ({"from": "b"}, [ROOM]), ({"from": "c"}, [ROOM])],
}


def _restart_under_tabs(client: type[Guest], kind: str, seed: int) -> None:
    """Drain and replace three gateways in turn. Each tab returns to any other, in any order."""
    world, rng = GuestWorld(gateways=4, seed=seed), Random(seed)
    other = Guest(world, "olga", [3], rooms=[ROOM, "room:a", "room:b", "room:c"])
    tabs = [client(world, "paul", [0], meta=meta, rooms=rooms) for meta, rooms in TABS[kind]]
    world.run(500)
    before = len(other.heard)
    for name in G[:3]:
        for tab in tabs:
            tab.gateways = [rng.choice([one for one in G[:3] if one != name])]
            tab.back_ms = rng.randrange(50, 100)
        world.drain(name)
        world.run(1_000)
        world.kill(name, restart_after_ms=100)
        world.run(500)
    world.run(KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms)
    assert other.news(before) == []
    assert sum(world.gateway(index).inspect().sessions for index in range(3)) == len(tabs)


@pytest.mark.slow
@pytest.mark.parametrize("kind", TABS)
def test_supabase_tabs_without_a_key_pass_a_rolling_restart_without_an_event(kind: str) -> None:
    _restart_under_tabs(SupabaseTab, kind, seed=1)


@pytest.mark.long
@pytest.mark.parametrize("seed", fresh_seeds(3))
@pytest.mark.parametrize("kind", TABS)
@pytest.mark.parametrize("client", [Guest, SupabaseTab])
def test_tabs_pass_many_rolling_restarts(client: type[Guest], kind: str, seed: int) -> None:
    _restart_under_tabs(client, kind, seed)


def test_equal_tabs_are_distinguished_by_their_number() -> None:
    """Three identical tabs are three metas, and closing one tab removes one meta."""
    world = GuestWorld()
    other = Guest(world, "olga", [1])
    tabs = [Guest(world, "paul", [0]) for _ in range(3)]
    world.run(500)
    assert other.there() == {"olga": 1, "paul": 3}
    tabs[1].lost(come_back=False, goodbye=True)
    world.run(300)
    assert other.there() == {"olga": 1, "paul": 2}
    assert other.news()[-1] == ("leave", "paul", "paul")


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_equal_tabs_at_two_gateways_are_two_devices(seed: int) -> None:
    """The second tab takes the slot of the first, and g0 moves the first to a free slot.

    ```
    tab 1 at g0  slot 0 -------(superseded) slot 1 ---->
    tab 2 at g1          slot 0 ----------------------->
    watchers             one device more
    ```
    """
    world = GuestWorld(seed=seed)
    native, other = watch(world, [1]), Guest(world, "olga", [1])
    first = Guest(world, "paul", [0])
    world.run(1_000)
    before = len(other.heard)
    second = Guest(world, "paul", [1])
    world.run(1_000)
    assert other.there() == {"olga": 1, "paul": 2}
    assert other.news(before) == [("join", "paul", "paul")]
    world.run(ALL_OVER_MS)
    assert other.news(before) == [("join", "paul", "paul")]
    assert first.closed == second.closed == []
    assert in_room(native) == ["olga", "paul", "paul"]
    first.lost(come_back=False, goodbye=True)
    world.run(500)
    assert other.there() == {"olga": 1, "paul": 1}


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_equal_tabs_that_come_at_the_same_time_do_not_fight(seed: int) -> None:
    """Their resume numbers are equal. One tab of each pair moves, and the conflict ends."""
    world = GuestWorld(gateways=3, seed=seed)
    other = Guest(world, "olga", [1])
    world.run(500)
    before = len(other.heard)
    tabs = [Guest(world, "paul", [index]) for index in range(3)]
    world.run(ALL_OVER_MS)
    assert other.there() == {"olga": 1, "paul": 3}
    assert all(tab.closed == [] for tab in tabs)
    changes = world.frames_carried
    world.run(2_000)
    # Only heartbeats and promises remain: the gateways have stopped refuting each other.
    assert other.news(before)[-1][0] == "join"
    assert world.frames_carried - changes < 2_000


@pytest.mark.slow
def test_a_moved_tab_stays_in_all_its_rooms() -> None:
    """In rooms that the other tab has not joined, the old entry ends after the grace period."""
    world = GuestWorld()
    side = "room:side"
    other = Guest(world, "olga", [1], rooms=(ROOM, side))
    first = Guest(world, "paul", [0], rooms=(ROOM, side))
    world.run(1_000)
    Guest(world, "paul", [1], rooms=(ROOM,))
    world.run(ALL_OVER_MS)
    assert other.there(ROOM) == {"olga": 1, "paul": 2}
    assert other.there(side) == {"olga": 1, "paul": 1}
    first.say(side, "track", {"from": "moved"})
    first.say(ROOM, "phx_leave", {})
    world.run(500)
    assert other.there(ROOM) == {"olga": 1, "paul": 1}
    assert other.state[side]["paul"][0]["from"] == "moved"


SIDE = "room:side"
Way = tuple[tuple[int, str], ...]


def _visit(stay_ms: int) -> tuple[Guest, dict[str, Way]]:
    """Run one guest per sequence of three visits. Return a watching guest and the sequences."""
    world = GuestWorld()
    other = Guest(world, "olga", [1], rooms=(ROOM, SIDE))
    visits = list(product((0, 1), (ROOM, SIDE)))
    ways = {f"user{number}": way for number, way in enumerate(product(visits, repeat=3))}
    guests = [Guest(world, name, [way[0][0]], rooms=[way[0][1]]) for name, way in ways.items()]
    world.run(400)
    for visit in (1, 2):
        for guest in guests:
            gateway, room = ways[guest.name][visit]
            guest.gateways, guest.channels = [G[gateway]], [room]
            guest.lost(come_back=True)
        world.run(stay_ms)
    world.run(ALL_OVER_MS)
    return other, ways


@pytest.mark.slow
def test_a_guest_may_visit_gateways_and_rooms_in_any_order() -> None:
    """Each visited room gets one join, and one leave unless the guest ends up in that room.

    ```
    one of them  g0: lobby --X-- g1: side --X-- g0: lobby ---------->
    in lobby     join ---------------------------------------------->
    in side                      join ----------------- leave ------>
    ```
    """
    other, ways = _visit(stay_ms=400)
    for name, way in ways.items():
        for room in (ROOM, SIDE):
            heard = [kind for where, kind, key, _ in other.heard if (where, key) == (room, name)]
            joined = room in [visited for _, visited in way]
            left = joined and way[-1][1] != room
            assert heard == ["join"] * joined + ["leave"] * left, (way, room)


@pytest.mark.slow
def test_a_guest_that_changes_gateways_rapidly_ends_up_with_one_entry() -> None:
    """Gateways that took the session within a quarter of a second agree on one holder."""
    other, ways = _visit(stay_ms=55)
    for room in (ROOM, SIDE):
        expected = {name: 1 for name, way in ways.items() if way[-1][1] == room}
        assert other.there(room) == {"olga": 1, **expected}


@pytest.mark.slow
def test_a_guest_crosses_a_partition_and_returns_without_an_event() -> None:
    """The later visit has the greater resume number, although the sides cannot communicate.

    ```
    cut      --------|=====================|------
    guest    g0 ------------X g1 ----X g0 --------
    watchers (nothing) ---------------------------
    ```
    """
    world = GuestWorld()
    others = [Guest(world, f"olga{index}", [index]) for index in (0, 1)]
    guest = Guest(world, "paul", [0])
    world.run(500)
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(KNOBS.peer_silence_ms + 500)
    before = [len(other.heard) for other in others]
    for index in (1, 0):
        guest.gateways = [G[index]]
        guest.lost(come_back=True)
        world.run(700)
    world.heal()
    world.run(ALL_OVER_MS)
    assert [other.news(since) for other, since in zip(others, before, strict=True)] == [[], []]


def test_a_guest_that_never_comes_back_leaves_after_the_grace() -> None:
    """Native watchers receive the leave with its reason, and no earlier."""
    world = GuestWorld()
    native = watch(world, [1])
    guest = Guest(world, "paul", [0])
    world.run(500)
    guest.lost(come_back=False)
    world.run(KNOBS.grace_connection_ms - 200)
    assert leaves(native) == []
    world.run(500)
    assert leaves(native) == [("paul", "timeout")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_tabs_on_both_sides_of_a_partition_become_two_devices(seed: int) -> None:
    """Both sides assign the same slot. After the heal one tab moves, and both stay connected.

    ```
    tab 1 at g0 --|cut|-- slot 0 ----heal-- slot 0
    tab 2 at g1 --|cut|-- slot 0 ----heal-- slot 1
    ```
    """
    world = GuestWorld(seed=seed)
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(KNOBS.peer_silence_ms + 500)
    tabs = [Guest(world, "paul", [0])]
    world.run(700)
    tabs.append(Guest(world, "paul", [1]))
    world.run(700)
    world.heal()
    world.run(ALL_OVER_MS)
    for tab in tabs:
        assert tab.there() == {"paul": 2}
        assert tab.closed == []


def _turmoil(seed: int) -> None:
    """Open, close and reconnect tabs while gateways and workers die and are partitioned."""
    world = GuestWorld(gateways=3, workers=2, seed=seed)
    rng = Random(seed)
    tabs: list[Guest] = []
    for step in range(25):
        match rng.randrange(8):
            case 0 | 1 | 2:
                gateways = rng.sample(range(3), 3)
                user = rng.choice(("paul", "pia"))
                tabs.append(Guest(world, user, gateways, meta={"from": rng.randrange(2)}))
            case 3 if tabs:
                tabs.pop(rng.randrange(len(tabs))).lost(come_back=False, goodbye=True)
            case 4 if tabs:
                rng.choice(tabs).lost(come_back=True)
            case 5:
                world.kill(G[step % 3], restart_after_ms=rng.randrange(100, 600))
            case 6:
                world.kill(W[step % 2], restart_after_ms=rng.randrange(100, 600))
            case 7:
                world.cut([W[0], G[0]], [W[1], G[1], G[2]])
            case _:
                world.heal()
        # At most one process is down at a time.
        world.run(rng.choice((700, 1_300, 3_000)))
        world.heal()
    world.run(ALL_OVER_MS)
    expected = {user: len([tab for tab in tabs if tab.name == user]) for user in ("paul", "pia")}
    expected = {user: number for user, number in expected.items() if number}
    seen = Guest(world, "watcher", [0], rooms=(ROOM,))
    world.run(1_000)
    assert {key: n for key, n in seen.there().items() if key != "watcher"} == expected
    for tab in tabs:
        assert {key: n for key, n in tab.there().items() if key != "watcher"} == expected
        assert tab.closed == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, fresh=10))
def test_after_any_turmoil_each_tab_is_one_meta(seed: int) -> None:
    """No tab is missing or duplicated, and no gateway has closed a connection."""
    _turmoil(seed)
