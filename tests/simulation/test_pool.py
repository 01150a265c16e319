"""A pool follows its machines, under the real supervisor."""

import pytest

from presence_actors.core.commands import Hide
from presence_actors.lab.sim.promise.judge import Look
from tests.long_runs import long_cases
from tests.simulation.steering import leaves, status_frames, statuses
from tests.simulation.test_lost_machines import places
from tests.simulation.test_promise import USERS, looks, sign_in, watcher
from tests.simulation.test_sick_machine import machines, unready

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

AWAITED_MS = 60_000
FIRST, SPARES = ["a/w0", "a/w1", "a/w2"], ["a/w3", "a/w4"]


def pool():
    return machines(3, pool=5, unreachable_ms_max=AWAITED_MS, lease_ms=20_000)


def settles(world, wanted: list[str], within_ms: int) -> bool:
    def is_settled() -> bool:
        supervision = world.supervisors["a"].supervision
        return sorted(places(world)) == wanted and not supervision.change

    for _ in range(within_ms // 500):
        world.run(500)
        if is_settled():
            return True
    return False


def drain(world, leaving: list[str], notice_ms: int) -> list[bool]:
    for machine in leaving:
        world.give_notice(machine, notice_ms)
    world.run(notice_ms)
    return [*map(world.end_notice, leaving)]


@pytest.mark.long
def test_a_pool_grows_and_shrinks_by_its_machines_and_watchers_see_nothing() -> None:
    world = pool()
    sign_in(world, [0])
    alice = watcher(world)
    for machine in SPARES:
        world.join(machine)
    assert settles(world, FIRST + SPARES, 90_000)
    assert drain(world, FIRST[1:], 60_000) == [True, True]
    assert settles(world, ["a/w0", *SPARES], 2 * AWAITED_MS)
    assert world.supervisors["a"].layout.hosts.keys() == {*FIRST}
    assert {len([*status_frames(alice, user)]) for user in USERS} == {1}
    assert (looks(alice), leaves(alice)) == ({Look.PRESENT}, [])


def test_a_drained_machine_is_awaited_for_two_minutes() -> None:
    world = machines(3, pool=5, lease_ms=20_000)
    assert drain(world, ["a/w1"], 20_000) == [True]
    world.run(80_000)
    supervision = world.supervisors["a"].supervision
    assert supervision.directory.drained == ("a/w1",)
    assert world.run_until(lambda: not supervision.directory.drained, 45_000)
    assert "a/w1" not in world.supervisors["a"].layout.hosts.values()


def test_a_reboot_moves_no_shard() -> None:
    world = pool()
    before = world.supervisors["a"].layout.table
    assert drain(world, ["a/w1"], 20_000) == [True]
    world.join("a/w1")
    tables = set()
    world.run_until(lambda: tables.add(repr(world.supervisors["a"].layout.table)), 55_000)
    assert (places(world), tables) == (FIRST, {repr(before)})


@pytest.mark.parametrize("spares", [[], *long_cases(SPARES)], ids=len)
def test_two_of_three_machines_lose_no_record_after_a_short_notice(spares) -> None:
    """On a real Ray, five of 16 shards had lost theirs."""
    world = pool()
    sign_in(world, [0, 1, 2])
    for user in USERS[1:]:
        world.act("a/g0", Hide(user, ["alice"]))
    for machine in spares:
        world.join(machine)
    assert drain(world, FIRST[1:], 12_000) == [True, True]
    alice = watcher(world, 0)
    assert world.run_until(lambda: looks(alice) == {Look.PRESENT, Look.ABSENT}, 120_000)
    assert [user for user in USERS if "online" in statuses(alice, user)] == USERS[:1]


def test_drained_machines_send_their_clients_away_together_also_across_a_handover() -> None:
    """On a real Ray, the next supervisor took a drain back, and the second came too late."""
    world = pool()
    clients, alice = sign_in(world, [1, 2]), watcher(world, 0)
    world.after(1_500, world.supervisors["a"].start_over)
    moved = []
    world.after(5_000, lambda: moved.extend(one.link[0] for one in clients))
    assert drain(world, FIRST[1:], 30_000) == [True, True]
    assert {*moved} == {"a/g0"}
    assert {len([*status_frames(alice, user)]) for user in USERS} == {1}


@pytest.mark.parametrize("notice", [False, *long_cases(True)])
def test_new_machines_and_notices_make_no_majority_of_a_head_that_is_cut_off(notice) -> None:
    world = pool()
    sign_in(world, [1])
    world.impair("cut a d e | b c")
    for machine in SPARES:
        world.join(machine)
    for machine in FIRST[1:] if notice else ():
        world.give_notice(machine, 30_000)
    world.run(AWAITED_MS + 30_000)
    serving = {
        world.place_of(one) for one in world.running if "/g" in one.name and not one.gateway.unready
    }
    assert (serving, unready(world)[0]) == ({*FIRST[1:]}, "lapsed")
    assert len(world.supervisors["a"].supervision.actors) == len(FIRST)
