"""Sentence 4 of the promise: what one sick machine costs the others, and how that ends."""

from functools import partial

import pytest
from msgspec.structs import replace

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.commands import CheckAccess, Hide, RevokeToken
from presence_actors.core.events import ActRequested
from presence_actors.core.ids import user_topic
from presence_actors.core.shared.placement import placed_on, shard_of
from presence_actors.core.shared.rules import ALL
from presence_actors.core.vocabulary import Bye, Identity, Intent, Set
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.network import Faults
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.plan import plan_of
from presence_actors.lab.sim.promise.judge import Look
from tests.long_runs import long_cases, variants
from tests.simulation.seats import letters
from tests.simulation.short_knobs import HORIZON_KNOBS, RETENTION_MS
from tests.simulation.steering import ROOM, in_room, joins, leaves, status_frames
from tests.simulation.test_promise import USERS, cluster, cut_off, looks, sign_in, watcher

pytestmark = pytest.mark.simulation

MACHINES = ["a/w0", "a/w1", "a/w2", "a/w3"]


def machines(
    count: int = 4,
    *,
    nodes: bool = True,
    zones: str = "a",
    replicas: int = 2,
    pool: int = 0,
    **knobs: int,
) -> Machines:
    """Return machines under Ray."""
    shape = {"replicas": replicas, "nodes": nodes, "pool": pool, "knobs": Knobs(**knobs)}
    world = Machines.of(replace(plan_of(zones=len(zones), nodes=count), **shape))
    world.run(6_000)
    return world


def unready(world: World) -> list[str | None]:
    return [world.gateway(index).unready for index in range(world.config.gateways)]


def lose_shard(world: World, topic: str) -> list[int]:
    """Kill the nodes with the replicas of a topic, and return the others."""
    lost = placed_on(shard_of(topic, shards=world.config.shards), world.directory("a").layout)
    for name in lost:
        world.kill(name, restart_after_ms=None)
    return [index for index in range(world.config.nodes) if f"a/w{index}" not in lost]


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [True, *long_cases(False)], ids=["nodes", "apart"])
@pytest.mark.parametrize("lagging", ["a/w3 sends", "a/w1 receives"])
def test_late_is_silent(lagging: str, nodes: bool) -> None:
    world, (machine, verb) = machines(nodes=nodes, lease_ms=60_000), lagging.split()
    clients, alice = sign_in(world, [3]), watcher(world)
    sides = [[machine], [one for one in MACHINES if one != machine]][
        :: 1 if verb == "sends" else -1
    ]
    late = world.impair("delay 8s {} -> {} rising".format(*(letters(world, *one) for one in sides)))
    world.run(25_000)
    for client in clients:
        client.ask(Bye())
    world.run(5_000)
    assert Look.PRESENT not in looks(alice)
    assert [why is not None for why in unready(world)] == [one == machine for one in MACHINES]
    world.tcp.end(late)
    assert world.run_until(lambda: looks(alice) == {Look.ABSENT}, 15_000)


@pytest.mark.slow
def test_zones_gossip_around_a_lagging_bridge() -> None:
    world = machines(zones="ab")
    sign_in(world, [1])
    alice = watcher(world, 1, "b")
    world.impair("delay 4s b c d e f g h -> a rising")
    world.run(14_000)
    assert looks(alice) == {Look.PRESENT}


@pytest.mark.slow
@pytest.mark.parametrize("late_ms", [12_000, *long_cases(2_000, 3_500, 4_500, 6_000)])
def test_users_who_sign_in_at_a_gateway_that_only_hears_late_are_not_offline(late_ms: int) -> None:
    """Its beats arrive in time, while its new sessions wait for the answers of the workers."""
    world = machines(lease_ms=120_000)
    alice = watcher(world)
    late = world.impair(f"delay {late_ms}ms a b c -> d rising")
    for user in USERS:
        sign_in(world, [3], [user])
        world.run(4_000)
        status = alice.machine.status(user)
        assert status.status == "online" or not status.certain
    world.tcp.end(late)
    assert world.run_until(lambda: looks(alice) == {Look.PRESENT}, 30_000)


@pytest.mark.parametrize("pulse_ms", [250, *long_cases(125, 500)])
def test_gateways_leave_a_lagging_worker_whenever_its_slot_is(pulse_ms: int) -> None:
    """News of their users would pass its slow links twice."""
    world = machines(pulse_ms=pulse_ms)
    world.impair("delay 550ms d rising")
    world.run(8_000)
    used = {one.worker for index in range(3) for one in world.gateway(index).inspect().attachments}
    assert used == {*MACHINES[:3]}


@pytest.mark.slow
@pytest.mark.parametrize("disks", [True, *long_cases(False)])
@pytest.mark.parametrize("gap_ms", [0, 1_500, *long_cases(2_500, 8_000)])
def test_users_who_waited_for_a_shard_are_not_offline_at_a_new_gateway(gap_ms, disks) -> None:
    world = World(ClusterConfig(nodes=3, shards=4), seed=1, disks=disks, late=MACHINES[1:3])
    world.run(10_000)
    sign_in(world, [0])
    world.run(9_000)
    world.set_faults(Faults(delay=1, delay_ms=80))
    world.start("a/w1")
    world.run(gap_ms)
    world.start("a/w2")
    alice = watcher(world, 2)
    world.run(9_000)
    frames = [one for user in USERS for one in status_frames(alice, user)]
    assert all(one.as_of for one in frames if one.status == "offline")
    assert looks(alice) == {Look.PRESENT}


@pytest.mark.slow
@pytest.mark.parametrize("disks", [True, *long_cases(False)])
def test_a_node_that_slept_through_the_tombstones_brings_nobody_back(disks: bool) -> None:
    world = World(ClusterConfig(nodes=2, shards=2, knobs=HORIZON_KNOBS), seed=1, disks=disks)
    world.run(2_000)
    alice, clients = watcher(world, 0), sign_in(world, [1, 0])
    world.pause("a/w1")
    world.run(5_000)
    for client in clients:
        client.ask(Bye())
    world.run(2 * RETENTION_MS)
    world.resume("a/w1")
    assert not world.run_until(lambda: looks(alice) - {Look.ABSENT, Look.MAYBE_ABSENT}, 10_000)
    assert (looks(alice), unready(world)) == ({Look.ABSENT}, [None] * 2)


@pytest.mark.long
def test_a_node_that_slept_through_its_lease_and_the_tombstones_brings_nobody_back() -> None:
    world = cluster(knobs=Knobs(horizon_ms=300_000))
    alice, clients = watcher(world, 0), sign_in(world, [1, 0])
    world.pause("a/w1")
    world.run(90_000)
    for client in clients:
        client.ask(Bye())
    world.run(900_000)
    assert looks(alice) == {Look.ABSENT}
    world.resume("a/w1")
    assert not world.run_until(lambda: looks(alice) - {Look.ABSENT, Look.MAYBE_ABSENT}, 30_000)


@pytest.mark.slow
def test_a_node_that_slept_through_the_tombstones_gives_a_restarted_peer_no_old_entries() -> None:
    world = World(ClusterConfig(nodes=2, shards=2, knobs=HORIZON_KNOBS), seed=1, disks=True)
    world.run(2_000)
    clients = sign_in(world, [0])
    world.pause("a/w1")
    world.cut(["a/w0", "a/g0"], ["a/w1", "a/g1"])
    for client in clients:
        client.ask(Bye())
    world.run(2 * RETENTION_MS)
    world.kill("a/w0", restart_after_ms=100)
    world.heal()
    world.resume("a/w1")
    alice = watcher(world)
    world.run(10_000)
    assert (joins(alice), unready(world)) == ([], [None] * 2)


@pytest.mark.slow
@pytest.mark.parametrize("disks", [True, False])
def test_a_zone_that_sleeps_as_a_whole_keeps_its_records(disks: bool) -> None:
    world = World(ClusterConfig(nodes=2, shards=2, knobs=HORIZON_KNOBS), seed=1, disks=disks)
    world.run(2_000)
    for client in sign_in(world, [0]):
        client.ask(Intent(status="dnd"))
        world.after(200, partial(client.ask, Bye()))
    world.run(1_000)
    world.stall(2 * RETENTION_MS)
    world.run(5_000)
    sign_in(world, [0])
    assert {one.status for one in watcher(world).machine.statuses.values()} == {"dnd"}


@pytest.mark.slow
def test_a_node_that_answers_within_a_second_is_only_busy() -> None:
    world = machines()
    sign_in(world, [3], USERS[1:])
    alice = watcher(world)
    told = len(alice.told)
    world.impair("delay 500ms d")
    world.run(15_000)
    assert (alice.told[told:], unready(world)) == ([], [None] * 4)


@pytest.mark.slow
@pytest.mark.parametrize("ahead_ms", [-5_000, 3_600_000, *long_cases(5_000, -3_600_000)])
def test_one_wrong_clock_causes_no_mark_even_if_its_node_restarts(ahead_ms: int) -> None:
    world = cluster()
    alice = watcher(world)
    world.set_clock("a/w3", ahead_ms=ahead_ms)
    sign_in(world, [3])
    world.run(5_000)
    world.kill("a/w3", restart_after_ms=100)
    world.run(8_000)
    assert looks(alice) == {Look.PRESENT}
    assert not any(frame.as_of for user in USERS for frame in status_frames(alice, user))
    assert alice.machine.view(ROOM).quality == "complete"


@pytest.mark.slow
@pytest.mark.parametrize("fault", variants("stall", "crash"))
def test_a_node_that_keeps_failing_leaves_the_balancer_and_no_mark_blinks(fault: str) -> None:
    world = cluster()
    alice = watcher(world)
    for _ in range(5):
        world.pause("a/w3") if fault == "stall" else world.kill("a/w3", restart_after_ms=4_000)
        world.run(4_000)
        world.resume("a/w3")
        world.run(1_000 if fault == "stall" else 4_000)
    assert unready(world) == [None, None, None, "unsteady"]
    certain = [one.as_of is None for one in status_frames(alice, USERS[0])]
    assert certain[3:] == ([False] if fault == "stall" else [False, True])  # Its lease ends it.
    world.run(62_000)
    assert (looks(alice), unready(world)) == ({Look.ABSENT}, [None] * 4)


@pytest.mark.slow
def test_a_node_that_moves_to_a_healthy_machine_leaves_its_failures_behind() -> None:
    world = machines()
    for _ in range(3):
        world.crash("a/w3", 100)
        world.run(2_000)
    assert unready(world)[3] == "unsteady"
    world.power_off("a/w3")
    assert world.run_until(lambda: world.processes["a/g3"].alive, 35_000)
    world.run(5_000)
    assert unready(world) == [None] * 4


@pytest.mark.slow
def test_a_worker_that_is_cut_off_prolongs_no_other_node_s_time_out_of_the_balancer() -> None:
    world = machines()
    for _ in range(3):
        world.crash("a/w2", 4_000)
        world.run(8_000)
    attendance, gateway = world.worker(0)._attendance, world.processes["a/g2"].node
    assert attendance.is_unsteady(gateway, world.instant)
    world.impair("cut a for 5s")
    world.run(5_000)
    world.run(54_000)  # A minute after its last restart, but not after the cut.
    assert not attendance.is_unsteady(gateway, world.instant)


@pytest.mark.slow
def test_a_cut_into_halves_makes_no_gateway_unsteady() -> None:
    world = machines()
    for _ in range(2):
        world.crash("a/w2", 4_000)
        world.run(8_000)
    world.impair("cut a c | b d for 5s")
    world.run(10_000)
    assert unready(world) == [None] * 4


@pytest.mark.slow
def test_stalls_that_all_nodes_share_empty_no_balancer() -> None:
    world = cluster()
    for _ in range(4):
        world.stall(4_000)
        world.run(1_000)
    assert unready(world) == [None] * 4


@pytest.mark.slow
def test_a_query_that_waited_out_a_stall_gets_no_old_answer() -> None:
    world = cluster()
    (client,), _ = sign_in(world, [3], USERS[:1]), watcher(world)
    world.pause("a/w1")
    world.after(100, lambda: client.ask(Bye()))
    assert world.query(1, topics=[], users=USERS[:1]) is None
    world.run(6_000)
    world.resume("a/w1")
    world.run(1_100)
    assert [one.users[0].status for one in world.answers.values()] == ["offline"]


@pytest.mark.slow
@pytest.mark.parametrize("stall_ms", [45_000, *long_cases(90_000)])
def test_heartbeats_that_waited_out_a_stall_prolong_no_vanished_device(stall_ms: int) -> None:
    world = cluster(2)
    clients, alice = sign_in(world, [0]), watcher(world)
    world.pause("a/w0")
    for client in clients:
        client.ask(Set(topic=ROOM, meta={"last": "frame"}))
        world.after(100, client.vanish)
    world.after(stall_ms, lambda: world.resume("a/w0"))
    world.run(80_000)
    # The stall has kept clients out, so they get 75 s from its end.
    assert not world.run_until(lambda: Look.PRESENT in looks(alice), stall_ms - 3_000)
    assert looks(alice) == {Look.ABSENT}


@pytest.mark.slow
def test_a_resumed_session_survives_its_gateways_move_to_an_empty_replica() -> None:
    """An overloaded survivor takes the unsure entries, but answers too late."""
    world = World(ClusterConfig(shards=1), seed=1)
    world.run(3_000)
    (client,), alice = sign_in(world, [1], USERS[:1]), watcher(world)
    world.cut(["a/w0"], ["a/w1"])
    world.kill("a/w0", restart_after_ms=100)
    world.run(4_000)
    world.cut(["a/g0"], ["a/w1"], one_way=True)
    client.route = "a/g0"
    world.tear(client, noticed_after_ms=1)
    world.run(8_000)
    world.heal()
    world.run(20_000)
    assert leaves(alice) == []
    assert "offline" not in [one.status for one in status_frames(alice, USERS[0])]


@pytest.mark.slow
def test_a_first_hello_that_was_abandoned_leaves_no_session() -> None:
    world = cluster()
    alice = watcher(world)
    world.pause("a/w3")
    (client,) = sign_in(world, [3, 2], USERS[:1])
    world.run(8_000)
    client.ask(Bye())
    world.resume("a/w3")
    world.run(5_000)
    assert looks(alice) == {Look.ABSENT}


@pytest.mark.slow
def test_a_session_that_resumes_at_a_healthy_gateway_is_reachable_in_its_room() -> None:
    world = cluster()
    (client,), alice = sign_in(world, [3, 2], USERS[:1]), watcher(world)
    cut_off(world, "a/w3")
    world.run(5_000)
    assert alice.machine.view(ROOM).unreachable
    world.drop(client)
    world.run(3_000)
    assert not alice.machine.view(ROOM).unreachable


# --- ready means useful


@pytest.mark.slow
def test_a_lost_shard_keeps_gateways_ready_and_a_new_one_borrows_its_revocations() -> None:
    world = World(ClusterConfig(nodes=5, shards=8), seed=1, check_every=500)
    world.run(2_000)
    for number in range(510):
        world.act("a/g0", RevokeToken(f"stolen{number}", world.now.wall + 600_000))
    world.run(1_000)
    new, *others = lose_shard(world, user_topic("default", ALL))
    world.kill(f"a/w{new}", restart_after_ms=100)
    world.run(8_000)
    assert all(world.gateway(index).ready for index in others)
    assert not any(world.gateway(index).inspect().is_whole for index in others)
    for token in ("stolen0", "stolen99", "good"):
        identity = Identity("default", "ann", issued=world.now.wall, token_id=token)
        world.tell(f"a/g{new}", ActRequested(token, "default", CheckAccess(), identity))
        world.run(1_100)
        refusal = world.acted[token].refusal
        assert (refusal and refusal.code) == (None if token == "good" else "unauthorized")


@pytest.mark.slow
def test_a_watcher_without_its_own_shard_gets_goodbyes_but_those_of_who_blocked_it() -> None:
    world = World(ClusterConfig(nodes=5, shards=8), seed=1, check_every=500)
    world.run(2_000)

    def home(topic: str) -> set[str]:
        return {*placed_on(shard_of(topic, shards=8), world.directory("a").layout)}

    lost = home(user_topic("default", "alice"))
    assert home(f"default/{ROOM}") != lost
    first, second, _ = (index for index in range(5) if f"a/w{index}" not in lost)
    users = [one for one in USERS if home(user_topic("default", one)) != lost][:4]
    (hiding, leaving, blocking, _), alice = sign_in(world, [first], users), watcher(world, first)
    world.act("a/g0", Hide(blocking.name, ["alice"]))
    world.run(1_000)
    lose_shard(world, user_topic("default", "alice"))
    alice.route, events = f"a/g{second}", []
    world.drop(alice)
    world.run(8_000)
    assert (len(in_room(alice)), looks(alice)) == (3, {Look.NOTHING})
    alice.observer = events.append
    hiding.ask(Intent(status="invisible"))
    for client in (leaving, blocking):
        client.ask(Bye())
    world.run(3_000)
    assert in_room(alice) == users[3:]
    assert repr(blocking.name) not in repr(events)
