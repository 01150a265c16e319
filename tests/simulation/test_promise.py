"""The promise, in short schedules and in random plans with their judge."""

import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.commands import Hide
from presence_actors.core.events import ActRequested, DiskRead
from presence_actors.core.ids import user_topic
from presence_actors.core.replica.gateways import attendance
from presence_actors.core.session.interface import ViewHappened, WelcomeHappened
from presence_actors.core.shared.placement import members_of, shard_of
from presence_actors.core.vocabulary import Bye, Intent, Quality, Set, Sub
from presence_actors.lab.sim.cluster.disks import as_strays
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.plan import plan_of
from presence_actors.lab.sim.plan_file import read_plan
from presence_actors.lab.sim.promise.judge import Interface, Look, look_of
from presence_actors.lab.sim.scenario import Scenario
from tests.long_runs import long_cases
from tests.project_files import ROOT
from tests.simulation.steering import ROOM, in_room, joins, leaves, status_frames, statuses, watch

pytestmark = pytest.mark.simulation

USERS = [f"user{number}" for number in range(12)]
KNOBS = Knobs()
LONG_LEASE = Knobs(lease_ms=1_800_000)


def cluster(nodes: int = 4, *, zones: str = "a", knobs: Knobs = KNOBS) -> World:
    config = ClusterConfig(nodes=nodes, shards=4, knobs=knobs)
    world = World(config, seed=1, zones=tuple(zones), disks=True, check_every=500)
    world.run(5_000)
    return world


def sign_in(
    world: World, gateways: list[int], names: list[str] = USERS, zone: str = "a"
) -> list[Client]:
    clients = [world.client(name, gateways=gateways, zone=zone) for name in names]
    for client in clients:
        client.ask(Set(topic=ROOM, meta={}))
    world.run(1_000)
    return clients


def watcher(world: World, gateway: int = 1, zone: str = "a") -> Client:
    client = world.client("alice", gateways=[gateway], zone=zone)
    client.ask(Sub(users=USERS, topics=[ROOM]))
    world.run(2_000)
    return client


def looks(client: Client) -> set[Look]:
    return {look_of(one.status, one.as_of) for one in client.machine.statuses.values()}


def cut_off(world: World, *prefixes: str) -> None:
    """Cut the processes with these prefixes, and their nodes, from all others."""
    side = [s for name in world.processes if name.startswith(prefixes) for s in world.seats(name)]
    world.cut(side, [name for name in world.processes if name not in side])


# --- while anything is silent, every offline has a mark


@pytest.mark.parametrize("zones", ["a", pytest.param("ab", marks=pytest.mark.slow)])
def test_a_user_who_signs_in_behind_a_cut_is_offline_with_a_mark(zones: str) -> None:
    """The application gets an event when the mark comes, and when it goes."""
    world = cluster(2, zones=zones)
    alice = watcher(world)
    cut_off(world, "b/" if "b" in zones else "a/w0")
    sign_in(world, [0], USERS[:1], zone=zones[-1])
    world.run(10_000)
    assert (looks(alice), alice.machine.view(ROOM).quality) == ({Look.MAYBE_ABSENT}, "partial")
    world.heal()
    world.run(5_000)
    assert [one.certain for one in status_frames(alice, USERS[1])] == [True, False, True]
    assert (statuses(alice, USERS[0])[-1], looks(alice)) == ("online", {Look.PRESENT, Look.ABSENT})


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 4, 7])
def test_users_who_sign_off_behind_a_cut_have_a_mark_within_five_seconds(nodes: int) -> None:
    world = cluster(nodes)
    clients, alice = sign_in(world, [0]), watcher(world)
    cut_off(world, "a/w0")
    for client in clients:
        client.ask(Bye())
    world.run(5_000)
    assert looks(alice) == {Look.MAYBE_PRESENT}


# --- silence makes nobody leave


@pytest.mark.long
def test_nobody_leaves_during_a_long_cut_of_one_of_four_nodes() -> None:
    world = cluster(knobs=LONG_LEASE)
    sign_in(world, [0])
    alice = watcher(world)
    cut_off(world, "a/w0")
    world.run(300_000)
    assert {tuple(statuses(alice, user)) for user in USERS} == {("online", "unreachable")}
    assert leaves(alice) == []


@pytest.mark.slow
def test_a_doubt_without_evidence_ends_in_an_offline_that_keeps_its_mark() -> None:
    world = cluster(knobs=Knobs(unreachable_ms_max=30_000))
    clients, alice = sign_in(world, [0]), watcher(world)
    for client in clients:
        client.vanish()
    world.kill("a/w0", restart_after_ms=None)
    world.start("a/w0", beside="a/w1")
    world.run(30_000)
    assert looks(alice) == {Look.MAYBE_PRESENT}
    world.run(15_000)
    assert looks(alice) == {Look.MAYBE_ABSENT}
    assert (in_room(alice), alice.machine.view(ROOM).quality) == ([], Quality.PARTIAL)
    world.remove_machine("a/w0")
    # It may have had clients until now, and no entry shows that they are awaited.
    assert not world.run_until(lambda: Look.ABSENT in looks(alice), KNOBS.lost_grace_ms)
    world.run(KNOBS.startup_grace_ms + 2_000 + 2 * KNOBS.unreachable_after_ms)
    assert looks(alice) == {Look.ABSENT}


@pytest.mark.slow
def test_clients_of_a_machine_without_power_need_a_lease_to_notice_and_nobody_leaves() -> None:
    world = cluster()
    for user in USERS:
        sign_in(world, [0], [user])
        world.run(1_000)
    alice = watcher(world)
    world.processes["a/g0"].clients.clear()
    world.kill("a/w0", restart_after_ms=2_000)
    world.run(90_000)
    assert looks(alice) == {Look.PRESENT}
    assert [user for user in USERS if "offline" in statuses(alice, user)] == leaves(alice) == []


@pytest.mark.long
@pytest.mark.parametrize("evidence", ["restart", "return", "removal"])
def test_evidence_of_a_death_ends_the_doubt_after_lease_and_grace(evidence: str) -> None:
    """A successor on another machine is none."""
    world = cluster(knobs=LONG_LEASE)
    clients, alice = sign_in(world, [0]), watcher(world)
    for client in clients:
        client.vanish()
    world.kill("a/w0", restart_after_ms=None)
    if evidence == "restart":
        world.start("a/w0")
    else:
        world.start("a/w0", beside="a/w1")
        world.run(KNOBS.lost_grace_ms + 10_000)
        assert looks(alice) == {Look.MAYBE_PRESENT}
        (world.clear_machine if evidence == "return" else world.remove_machine)("a/w0")
    # After a long silence, only the time to notice and to return is left.
    notice_ms = KNOBS.heartbeat_ms + 15_000 + KNOBS.grace_connection_ms
    world.run((KNOBS.lost_grace_ms if evidence == "restart" else notice_ms) - 1_000)
    assert looks(alice) == {Look.MAYBE_PRESENT}
    world.run(6_000)
    assert (looks(alice), alice.machine.view(ROOM).quality) == ({Look.ABSENT}, Quality.COMPLETE)


@pytest.mark.slow
def test_a_node_that_ray_replaces_behind_a_cut_stays_in_doubt_and_its_block_arrives() -> None:
    """The block is in force within 10 s after Ray has the machine again."""
    log = []
    world = Machines.of(plan_of(0, nodes=2), log.append)
    world.run(3_000)
    clients, alice = sign_in(world, [1]), watcher(world, 0)
    old, answers = world.processes["a/g1"], world.acted
    world.impair("cut a | b for 40s")
    world.run(11_000)
    clients[0].ask(Bye())
    world.submit(old, ActRequested(10**6, "default", Hide(USERS[1], ["alice"])))
    world.run(29_000)
    assert (old.alive, world.processes["a/g1"] is old) == (True, False)
    assert answers[10**6].refusal is None
    assert {tuple(statuses(alice, user)) for user in USERS} == {("online", "unreachable")}
    assert alice.machine.view(ROOM).quality == Quality.PARTIAL
    assert world.run_until(lambda: "  Ray has a/w1 again" in log, 20_000)
    world.run(10_000)
    assert statuses(alice, USERS[1])[-1] == "offline"
    assert USERS[1] not in in_room(alice)


# --- when in doubt about invisible, hide


@pytest.mark.slow
def test_a_silent_gateway_marks_no_user_of_another() -> None:
    world = cluster(3)
    sign_in(world, [0])
    cut_off(world, "a/w2")
    world.run(8_000)
    alice = watcher(world)
    assert (looks(alice), alice.machine.view(ROOM).quality) == ({Look.PRESENT}, "partial")


@pytest.mark.slow
@pytest.mark.parametrize("later_ms", [500, 5_000])
def test_an_invisible_phone_that_roams_across_a_cut_shows_nothing_new(later_ms: int) -> None:
    world = cluster(2, zones="ab")
    (phone,), alice = sign_in(world, [0], USERS[:1]), watcher(world, zone="b")
    phone.ask(Intent(status="away"))
    alice.ask(Sub(topics=["room:secret"]))
    world.run(1_000)
    cut_off(world, "b/")
    world.run(later_ms)
    phone.ask(Intent(status="invisible"))
    world.run(5_000)
    phone.route, before = "b/g1", joins(alice)
    world.drop(phone)
    phone.ask(Set(topic="room:secret", meta={}))
    world.run(15_000)
    assert statuses(alice, USERS[0])[-2:] == ["unreachable", "offline"]
    assert (joins(alice), in_room(alice)) == (before, [])


@pytest.mark.slow
def test_an_invisible_that_dies_with_a_node_is_repeated_and_counts() -> None:
    world = cluster(2)
    (phone,), alice = sign_in(world, [0, 1], USERS[:1]), watcher(world)
    phone.ask(Intent(status="away"))
    world.run(2_000)
    cut_off(world, "a/w0")
    world.run(5_000)
    phone.ask(Intent(status="invisible"))
    world.run(2_000)
    world.kill("a/w0", restart_after_ms=None)
    world.run(20_000)
    assert statuses(alice, USERS[0]) == ["online", "away", "unreachable", "offline"]


@pytest.mark.slow
def test_a_repeated_invisible_does_not_undo_a_later_intent() -> None:
    world = cluster()
    (phone,), (laptop,) = sign_in(world, [0], USERS[:1]), sign_in(world, [2], USERS[:1])
    alice = watcher(world)
    for client, status in ((phone, "invisible"), (laptop, "")):
        client.ask(Intent(status=status))
        world.run(5_000)
    world.drop(phone)
    world.run(15_000)
    assert statuses(alice, USERS[0]) == ["online", "offline", "online"]


@pytest.mark.slow
@pytest.mark.parametrize("opener", ["file", "operator"])
def test_a_shard_without_its_records_is_closed_and_the_others_serve(opener: str) -> None:
    """After a loss of power, three of five machines are back, and run all nodes."""
    world = cluster(5)
    hidden, visible = USERS[::2], USERS[1::2]
    for client in sign_in(world, [0], hidden):
        client.ask(Intent(status="invisible"))
        world.run(500)
        client.ask(Bye())
    world.run(3_000)
    shard = shard_of(user_topic("default", hidden[0]), shards=world.config.shards)
    names = [f"a/w{index}" for index in range(5)]
    for name in names:
        world.kill(name, restart_after_ms=None)
    away = {name: world.disks.files.pop(name) for name in members_of(shard, world.rollout().layout)}
    for machine in away:
        world.remove_machine(machine)
    first, *_ = left = [name for name in names if name not in away]
    for name in (*left, *away):
        world.start(name, beside=first if name in away else None)
    world.run(world.config.knobs.returns_ms(0))
    clients = sign_in(world, [0])
    for client in clients:
        client.ask(Sub(users=USERS))

    def shown(users: list[str]) -> set[str]:
        world.run(5_000)
        return {client.machine.statuses[user].status for user in users for client in clients}

    assert (shown(hidden), shown(visible)) == ({"offline", "unknown"}, {"online", "unknown"})
    if opener == "operator":
        world.open_shards()
    for name, file in away.items() if opener == "file" else ():
        world.tell(name, as_strays([file], DiskRead(is_own_read=False)))
    assert shown(visible) == {"online"}
    assert shown(hidden) == ({"offline"} if opener == "file" else {"offline", "online"})


@pytest.mark.slow
def test_after_a_restart_a_resumed_watcher_is_warned_at_once_and_loses_an_invisible_user() -> None:
    world = cluster(2)
    clients, alice = sign_in(world, [0]), watcher(world)
    for name in ("a/w0", "a/w1"):
        world.kill(name, restart_after_ms=3_000)
    world.run(15_000)
    told = [
        (at, event) for at, event in alice.told if isinstance(event, WelcomeHappened | ViewHappened)
    ]
    welcome = max(n for n, (_, event) in enumerate(told) if isinstance(event, WelcomeHappened))
    (welcomed_ms, _), (warned_ms, warning) = told[welcome : welcome + 2]
    assert (warning.quality, warned_ms - welcomed_ms < 50) == (Quality.STARTING, True)
    clients[0].ask(Intent(status="invisible"))
    world.run(1_000)
    assert leaves(alice) == [(USERS[0], "left")]
    assert alice.machine.view(ROOM).quality != Quality.COMPLETE


# --- whole plans, with their judge

#: Each has once broken the promise, catches a mutant, or has the faults that showed a bug.
SCHEDULES = {path.stem: path for path in sorted(ROOT.glob("tests/simulation/schedules/*.toml"))}
IN_THE_GATE = (
    "three-short-cuts",
    "a-reboot-and-two-cuts",
    "a-sign-in-behind-a-cut",
    "a-late-link-between-two-machines",
    "a-blackout-that-takes-a-disk",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [*IN_THE_GATE, *long_cases(*(one for one in SCHEDULES if one not in IN_THE_GATE))]
)
def test_the_judge_finds_no_breach(name: str) -> None:
    """Guarantee G1."""
    verdict = Scenario(read_plan(SCHEDULES[name].read_text())).execute()
    assert verdict.violation is None
    assert {case.rpartition(", ")[2] for case in verdict.looked} >= {*Interface}


@pytest.mark.long
def test_the_judge_gives_a_restarted_node_no_more_than_its_probation(monkeypatch) -> None:
    monkeypatch.setattr(attendance, "_RELAPSES_KEPT", 2.3)  # 69 s, where 65 s are promised.
    plan = read_plan(SCHEDULES["an-upgrade-of-an-unsteady-node"].read_text())
    assert Scenario(plan).execute().violation.invariant == "unready"


@pytest.mark.slow
def test_a_restart_behind_a_cut_becomes_known_even_if_no_link_reopens():
    world = World(ClusterConfig(shards=1), seed=1, zones=("a", "b"))
    world.run(3_000)
    watcher = watch(world, [0], users=["absent"])
    world.cut(*([name for name in world.processes if name[0] == zone] for zone in "ab"))
    world.kill("b/g0", restart_after_ms=100)
    world.run(4_000)
    assert not watcher.machine.status("absent").certain
    world.heal()
    assert world.run_until(lambda: watcher.machine.status("absent").certain, 45_000)
