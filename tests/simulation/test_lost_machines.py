"""The lease, and what the real supervisor does about a lost machine. All settings are defaults."""

from collections import Counter
from functools import partial
from itertools import chain

import pytest

from crdt.hlc import stamp_wall
from presence_actors.core.commands import Hide
from presence_actors.core.events import NoticeAnswered, QueryReceived
from presence_actors.core.vocabulary import Bye, Intent
from presence_actors.lab.sim.promise.judge import Look
from tests.long_runs import long_cases, variants
from tests.simulation.seats import letters
from tests.simulation.steering import ROOM, in_room, joins, leaves, status_frames
from tests.simulation.test_promise import USERS, cluster, cut_off, looks, sign_in, watcher
from tests.simulation.test_sick_machine import MACHINES, machines, unready

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

STAYS, LEAVES, VANISHES = USERS[:3]


def webhooks(world) -> list[tuple[str, str, bool]]:
    """Return the list that gets (user, status, certain) of each webhook."""
    got = []

    def take(_node, notify, answer) -> None:
        got.append((notify.user, notify.status, notify.as_of is None))
        world.after(1, lambda: answer(NoticeAnswered(notify.shard, notify.id, True)))

    world.notified = take
    return got


def places(world) -> list[str]:
    workers = (one for one in world.running if "/w" in one.name)
    return [world.place_of(one) for one in sorted(workers, key=lambda one: one.name)]


LOSSES = {
    "power": lambda world, machine: world.power_off(machine),
    "cut": lambda world, machine: world.impair(f"cut {letters(world, machine)}"),
    "stall": lambda world, machine: world.stand_still(machine, 600_000),
    "late": lambda world, machine: world.impair(f"delay 1s {letters(world, machine)}"),
}


@pytest.mark.parametrize("lost", [0, *long_cases(2)])
@pytest.mark.parametrize("nodes", [True, *long_cases(False)], ids=["nodes", "apart"])
@pytest.mark.parametrize("fault", ["power", "cut", *long_cases("stall", "late")])
def test_an_app_can_act_soon_after_the_loss_of_any_machine(fault, lost, nodes) -> None:
    world = machines(3, nodes=nodes)
    hooks, (_, vanishing) = webhooks(world), sign_in(world, [lost], [STAYS, VANISHES])
    (leaving,), alice = sign_in(world, [1], [LEAVES]), watcher(world)
    world.run(3_000)
    vanishing.freeze()
    LOSSES[fault](world, MACHINES[lost])
    world.after(5_000, lambda: leaving.ask(Bye()))
    world.run(45_000)
    assert (LEAVES, "offline", True) in hooks
    world.run(75_000)
    assert [*dict.fromkeys(user for user, status, _ in hooks if status == "offline")] == [
        LEAVES,
        VANISHES,
    ]
    assert (VANISHES, "offline", True) in hooks
    assert (in_room(alice), alice.machine.view(ROOM).quality) == ([STAYS], "complete")
    assert [user for user, _ in leaves(alice)] == [LEAVES, VANISHES]
    assert [one.certain for one in status_frames(alice, USERS[-1])] == [True, False, True]


@pytest.mark.parametrize(
    "fault",
    ["cut a -> b c", *long_cases("cut a | b c", "cut b c -> a", "delay 4s a | b c rising for 60s")],
)
def test_a_machine_that_is_cut_off_for_good_has_the_last_webhook_of_no_user_who_returns(fault):
    """One of its users signs off every 0.1 s around the cut, and signs in at another machine."""
    world, users, got = machines(3), [f"user{n}" for n in range(80)], []

    def take(_node, notify, answer) -> None:
        got.append(notify)
        world.after(1, lambda: answer(NoticeAnswered(notify.shard, notify.id, True)))

    world.notified = take
    sign_in(world, [1], ["stays"])
    clients = sign_in(world, [0], users)
    world.run(6_000)
    for n, (user, client) in enumerate(zip(users, clients, strict=True)):
        world.after(n * 100, partial(client.ask, Bye()))
        world.after(n * 100 + 2_500, partial(world.client, user, gateways=[1]))
    world.run(3_000)
    world.impair(fault)
    world.run(40_000)
    count = len(got)
    world.run(10_000)
    assert len(got) == count
    assert [one.user for one in got if one.as_of is not None] == []
    assert [one.status for one in got if one.user == "stays"] == ["online"]
    for user in users:
        hers = (one for one in got if one.user == user)
        assert max(hers, key=lambda one: one.number).status == "online", user


def test_a_lapse_ends_the_marks_of_a_machine_that_was_silent_on_and_off() -> None:
    """Its lag is so near the limit that each beat ends a silence, and the next is a relapse."""
    world = machines(3, replicas=3)
    alice = watcher(world)
    world.run(7_000)
    world.impair("delay 2.5s a")
    world.run(20_000)
    assert looks(alice) == {Look.MAYBE_ABSENT}
    world.run(25_000)
    assert not world.run_until(lambda: looks(alice) != {Look.ABSENT}, 15_000)


def test_a_gateway_that_gets_late_answers_ends_no_doubt_by_attaching_again() -> None:
    """Its own messages are punctual, but it cannot show a new user until it has an answer."""
    world = machines(4)
    alice = watcher(world)
    world.impair("delay 12s b c d -> a")
    world.run(5_000)
    assert not world.run_until(lambda: looks(alice) != {Look.MAYBE_ABSENT}, 14_000)
    assert world.run_until(lambda: looks(alice) == {Look.ABSENT}, 10_000)


def test_a_gateway_that_attached_with_overdue_answers_has_its_writes_acknowledged() -> None:
    world = machines(4)
    world.impair("delay 4s b c d -> a for 8s")
    world.run(15_000)
    requests = [world.act("a/g0", Hide(user, [user + "'s friend"])) for user in USERS]
    world.run(3_000)
    assert {world.acted[one].refusal for one in requests} == {None}


@pytest.mark.parametrize("zones", ["a", *long_cases("ab")])
def test_no_offline_is_certain_while_a_gateway_behind_a_cut_has_clients(zones) -> None:
    world = machines(3, zones=zones)
    alice = watcher(world, 1, zones[-1])
    world.impair("cut a")
    world.run(5_000)
    sign_in(world, [0], [STAYS])
    assert world.run_until(lambda: Look.ABSENT in looks(alice), 25_000)
    assert (unready(world)[0], world.gateway(0).inspect().connections) == ("lapsed", 0)


def test_a_machine_that_is_heard_but_hears_nothing_is_taken_out_until_it_hears() -> None:
    world = cluster()
    alice, deaf = watcher(world), world.seats("a/w3")
    world.cut(deaf, [name for name in world.processes if name not in deaf], one_way=True)
    world.run(30_000)
    assert (looks(alice), unready(world)) == ({Look.ABSENT}, [None, None, None, "lapsed"])
    world.heal()
    assert world.run_until(lambda: unready(world) == [None] * 4, 3_000)
    cut_off(world, "a/w3")
    world.run(5_000)
    assert looks(alice) == {Look.MAYBE_ABSENT}, "it has a new lease"


@pytest.mark.parametrize(
    ("nodes", "zones", "side"),
    [(2, "a", ["a/w1"]), (4, "a", MACHINES[2:]), (3, "ab", ["b/"])],
    ids=["one of two", "two of four", "a zone"],
)
def test_without_a_smaller_side_all_keep_serving_and_the_doubt_stays(nodes, zones, side) -> None:
    world = cluster(nodes, zones=zones)
    alice = watcher(world, 0)
    cut_off(world, *side)
    world.run(35_000)
    assert not any(one.gateway.has_lapsed for one in world.processes.values() if "/g" in one.name)
    assert Look.ABSENT not in looks(alice)


def test_a_lapse_does_not_prolong_the_restart_in_which_stock_clients_get_no_rooms() -> None:
    world = cluster(3)
    sign_in(world, [0], USERS[:1])
    restart = world.gateway(0)._gateway.upstreams.health.restart
    ends_at = restart.ends_at()
    cut_off(world, "a/w0")
    world.run(ends_at - world.now.wall - 1_000)
    assert world.gateway(0).has_lapsed
    assert restart.ends_at() == ends_at


# --- a zone does not fence itself


@pytest.mark.parametrize("fault", variants("stall", "late"))
def test_a_zone_that_is_busy_as_a_whole_sends_nobody_away(fault) -> None:
    world = machines()
    for machine in MACHINES:
        if fault == "stall":
            world.stand_still(machine, 30_000)
        else:
            others = letters(world, *(one for one in MACHINES if one != machine))
            world.impair(f"delay 2s {letters(world, machine)} -> {others}")
    assert not world.run_until(lambda: "lapsed" in unready(world), 40_000)


@pytest.mark.long
def test_nobody_leaves_when_all_links_are_down_for_90_seconds() -> None:
    """All clients are sent away, and at the heal Ray restarts all nodes but the head's."""
    world = machines()
    hooks = webhooks(world)
    for index in range(4):
        sign_in(world, [index], USERS[index::4])
    alice = watcher(world, 0)
    for site in "abcd":
        world.impair(f"cut {site} for 90s")
    world.run(90_000)
    assert unready(world) == ["lapsed"] * 4
    answers = []
    for _ in range(100):
        world.run(1_000)
        world.tell("a/g0", QueryReceived(world.tap_request(answers.append), "default", [], USERS))
    assert not any(one.status == "offline" and one.certain for got in answers for one in got.users)
    assert ({status for _, status, _ in hooks}, leaves(alice)) == ({"online"}, [])
    assert (looks(alice), places(world)) == ({Look.PRESENT}, MACHINES)


def test_a_machine_whose_clock_stood_still_notices_a_lag_afterwards() -> None:
    world = machines(2)
    clients, alice = sign_in(world, [0]), watcher(world)
    world.stand_still("a/w1", 20_000, with_clock=True)
    world.run(25_000)
    assert looks(alice) == {Look.PRESENT}
    world.impair("delay 8s a -> b rising")
    world.run(25_000)
    for client in clients:
        client.ask(Bye())
    world.run(5_000)
    assert looks(alice) == {Look.MAYBE_PRESENT}


# --- what a lapsed gateway leaves behind


def test_a_lapsed_gateway_refuses_commands_and_its_clients_bring_their_intents_along() -> None:
    world = machines(3)
    clients, alice = sign_in(world, [0]), watcher(world)
    for client in clients:
        client.ask(Intent(status="away"))
    world.run(1_000)
    world.impair("cut a")
    world.run(5_000)
    for client in clients:
        client.ask(Intent(status="dnd"))
    world.run(20_000)
    assert {one.status for one in alice.machine.statuses.values()} == {"dnd"}
    requests = [world.act("a/g0", Hide(user, [user + "'s friend"])) for user in USERS]
    assert {world.acted[one].refusal.code for one in requests} == {"unavailable"}


def test_a_session_that_was_given_up_stays_so_when_its_gateway_returns() -> None:
    world = cluster(3)
    clients, alice = sign_in(world, [0]), watcher(world)
    cut_off(world, "a/w0")
    for client in clients:
        client.freeze()
    assert world.run_until(lambda: looks(alice) == {Look.ABSENT}, 120_000)
    world.heal()
    assert not world.run_until(lambda: looks(alice) & {Look.PRESENT, Look.MAYBE_PRESENT}, 10_000)
    assert (len(joins(alice)), world.gateway(0).inspect().sessions) == (len(USERS), 0)
    for client in clients:
        client.thaw()
    assert world.run_until(lambda: looks(alice) == {Look.PRESENT}, 15_000)


def test_old_news_of_a_lapse_ends_no_session_that_a_returned_gateway_has_just_taken() -> None:
    world = cluster(3)
    alice = watcher(world)
    cut_off(world, "a/w0")
    world.run(105_000)
    world.heal()
    world.pause("a/g2")  # Its last beat has the lapse.
    world.after(2_000, lambda: world.resume("a/g2"))
    assert world.run_until(lambda: not world.gateway(0).has_lapsed, 3_000)
    sign_in(world, [0])
    world.run(10_000)
    assert (len(joins(alice)), leaves(alice)) == (len(USERS), [])


# --- the supervisor


@pytest.mark.parametrize("others", ["b c d", "d"], ids=["from all", "from one"])
def test_a_head_that_is_cut_off_replaces_nobody(others) -> None:
    world = machines()
    world.impair(f"cut {others} -> a")
    world.run(45_000)
    assert places(world) == MACHINES


def test_a_head_that_restarts_behind_a_cut_takes_no_clients() -> None:
    world = machines(3)
    alice = watcher(world)
    world.impair("cut a")
    world.power_off("a/w0")
    world.run(5_000)
    world.power_on("a/w0")
    world.run(45_000)
    assert (world.gateway(0).has_lapsed, looks(alice)) == (True, {Look.ABSENT})


def test_the_node_of_a_lost_machine_moves_and_returns_without_a_second_mark() -> None:
    world = machines()
    alice = watcher(world)
    world.power_off("a/w3")
    world.run(40_000)
    assert places(world) == [*MACHINES[:3], "a/w0"]
    assert {*world.directory("a").roster.running.values()} == {*MACHINES[:3]}
    world.power_on("a/w3")
    world.run(30_000)
    assert (places(world), unready(world)) == (MACHINES, [None] * 4)
    assert [one.certain for one in status_frames(alice, STAYS)] == [True, False, True]


def test_each_shard_stays_on_two_disks_while_a_node_moves_home() -> None:
    world = machines()
    sign_in(world, [3])
    assert {"a/w0", "a/w3"} in map(set, world.directory("a").layout.table.values())
    world.power_off("a/w3")
    world.run(40_000)
    assert places(world)[3] == "a/w0"
    world.power_on("a/w3")

    def fewest_disks() -> int:
        stored = (
            {key for file in disk.files.values() for key in file.shards}
            for disk in world.disk_on.values()
        )
        return min(Counter(chain.from_iterable(stored)).values())

    assert not world.run_until(lambda: fewest_disks() < 2, 30_000)
    assert [[*world.disk_on[one].files] for one in MACHINES] == [[one] for one in MACHINES]
    directory = world.supervisors["a"].supervision.directory
    assert not directory.replaced(directory.files)


def test_the_last_of_three_machines_serves_again_once_the_others_are_removed() -> None:
    world = machines(3)
    for machine in MACHINES[1:3]:
        world.power_off(machine)
    world.run(40_000)
    assert (places(world), world.gateway(0).has_lapsed) == (["a/w0"], True)
    for machine in MACHINES[1:3]:
        world.remove_machine(machine)
    assert world.run_until(lambda: unready(world) == [None] * 3 and len(places(world)) == 3, 20_000)


def test_a_worker_that_moves_to_a_slow_clock_drags_no_healthy_one_along() -> None:
    world = machines(3, nodes=False)
    world.set_clock("a/w0", ahead_ms=-5_000)
    world.power_off("a/w2")
    world.run(45_000)
    assert places(world) == ["a/w0", "a/w1", "a/w0"]
    replica = next(filter(None, map(world.worker(1).replica, range(4))))
    assert abs(stamp_wall(replica.latest_stamp()) - world.now.wall) < 1_000


# --- a node starts with a wrong clock


def restart_behind_a_cut(world, *, ahead_ms: int, span_ms: int) -> None:
    world.set_clock("a/w0", ahead_ms=ahead_ms)
    world.impair(f"cut a for {span_ms}ms")
    world.crash("a/w0", 100)
    world.run(span_ms)


@pytest.mark.parametrize("ahead_ms", [3_600_000, *long_cases(40_000, -3_600_000)])
def test_a_wrong_clock_that_restarts_behind_a_cut_leaves_no_mark(ahead_ms) -> None:
    world = machines()
    clients, alice = sign_in(world, [1]), watcher(world, 2)
    for client in clients[::2]:
        client.ask(Intent(status="invisible"))
    world.run(3_000)
    restart_behind_a_cut(world, ahead_ms=ahead_ms, span_ms=8_000)
    world.run(10_000)
    for one in (alice, watcher(world, 0)):
        assert (in_room(one), one.machine.view(ROOM).quality) == (sorted(USERS[1::2]), "complete")
        assert looks(one) == {Look.PRESENT, Look.ABSENT}
    assert len(leaves(alice)) == len(USERS[::2])


@pytest.mark.parametrize("ahead_ms", [3_600_000, *long_cases(0)])
def test_the_wait_for_clients_counts_from_the_true_start_of_the_oldest_worker(ahead_ms) -> None:
    """The clients of the nodes that restarted later are then awaited with a mark."""
    world = machines()
    restart_behind_a_cut(world, ahead_ms=ahead_ms, span_ms=40_000)
    for machine in MACHINES[1:]:
        world.crash(machine, 100)
    world.run(30_000)
    alice = watcher(world)
    assert looks(alice) == {Look.NOTHING}
    assert world.run_until(lambda: looks(alice) == {Look.MAYBE_ABSENT}, 10_000)
    assert not world.run_until(lambda: Look.ABSENT in looks(alice), 35_000)
    assert world.run_until(lambda: looks(alice) == {Look.ABSENT}, 20_000)


@pytest.mark.parametrize("ahead_ms", [3_600_000, *long_cases(-3_600_000)])
def test_a_gateway_with_a_wrong_clock_waits_for_the_clients_of_a_restarted_zone(ahead_ms) -> None:
    world = machines()
    for client in sign_in(world, [1]):
        client.freeze()
    world.set_clock("a/w3", ahead_ms=ahead_ms)
    for machine in MACHINES:
        world.crash(machine, 100)
    world.run(4_000)
    alice = watcher(world, 3)
    assert not world.run_until(lambda: Look.ABSENT in looks(alice), 70_000)
    assert world.run_until(lambda: looks(alice) == {Look.ABSENT}, 20_000)
