"""Scaling and rolling restarts: watchers notice nothing, and no record is lost or left behind."""

import pytest

from presence_actors.core.commands import Choose, Forget
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import name_of
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.session.interface import UpdateHappened
from presence_actors.core.shared.placement import placed_on, shard_of
from presence_actors.core.vocabulary import Bye, Intent, Set, Sub
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.seeds import run_seed
from presence_actors.lab.sim.shape import SimConfig
from presence_actors.lab.sim.verdict import Outcome
from tests.long_runs import seeds, variants
from tests.simulation.short_knobs import ALL_OVER_MS, HORIZON_KNOBS
from tests.simulation.steering import ROOM, G, W, arrive, in_room, leaves, statuses, watch

pytestmark = pytest.mark.simulation

KNOBS = HORIZON_KNOBS
SHARDS = range(4)
PRESENT = [f"present{number}" for number in range(6)]
ABSENT = [f"absent{number}" for number in range(12)]
HIDDEN = "hidden"


class Office:
    """A cluster with present, absent and invisible users, and a watcher in each zone."""

    def __init__(self, *, disks=True, zones=("a",), **options) -> None:
        config = SimConfig(shards=len(SHARDS), knobs=KNOBS, **options)
        self.world = world = World(config, seed=1, disks=disks, zones=zones)
        self.notices: list[tuple[str, str]] = []
        world.notified = self.accept
        world.run(2_500)
        self.choose([*ABSENT, HIDDEN], "first", status="invisible")
        self.choose(ABSENT, "second")
        self.people = [
            arrive(world, name, [number % config.gateways])
            for number, name in enumerate([*PRESENT, HIDDEN])
        ]
        self.watchers = [watch(world, [0], users=[*PRESENT, *ABSENT, HIDDEN])]
        for zone in zones[1:]:
            self.watchers.append(world.client("far", gateways=[0], zone=zone))
            self.watchers[-1].ask(Sub(topics=[ROOM], users=[*PRESENT, *ABSENT, HIDDEN]))
        world.run(1_000)
        for watcher in self.watchers:
            watcher.told.clear()

    def accept(self, _worker, notify, answer) -> None:
        self.notices.append((notify.user, notify.status))
        self.world.after(5, lambda: answer(NoticeAnswered(notify.shard, notify.id, taken=True)))

    def choose(self, users: list[str], text: str, *, status: str = "dnd") -> None:
        world = self.world
        asked = [world.act(G[0], Choose(one, Intent(status=status, text=text))) for one in users]
        assert world.run_until(lambda: all(one in world.acted for one in asked), 5_000)
        assert not any(world.acted[one].refusal for one in asked)

    def scale(self, **size: int) -> None:
        self.world.rollout().scale(**size)
        self.settle()

    def settle(self) -> None:
        rollout = self.world.rollout()
        assert self.world.run_until(lambda: rollout.step is None, 90_000), rollout.step
        self.world.run(200)

    def workers(self) -> dict[str, WorkerMachine]:
        return {
            name: one.machine
            for name, one in self.world.processes.items()
            if one.alive and name.startswith("a/w")
        }

    def replicas(self) -> list:
        found = (one.replica(shard) for one in self.workers().values() for shard in SHARDS)
        return [replica for replica in found if replica is not None]

    def events(self, *kinds: str) -> list:
        """Return what the watchers got, apart from the course of their own connections."""
        ignored = ("WelcomeHappened", "InterruptionHappened", "SnapshotCame", *kinds)
        told = (event for watcher in self.watchers for _, event in watcher.told)
        return [event for event in told if type(event).__name__ not in ignored]

    def check(self, *, text: str = "second") -> None:
        """Assert the true state, with each replica in its place and nowhere else."""
        world, layout = self.world, self.world.rollout().layout
        assert sorted(self.workers()) == sorted(layout.hosts)
        for name, worker in self.workers().items():
            placed = [shard for shard in SHARDS if name in placed_on(shard, layout)]
            assert [shard for shard in SHARDS if worker.replica(shard)] == placed
            if world.disks.files:
                assert sorted(key.shard for key in world.disks.files[name].shards) == placed
        for replica in self.replicas():
            for user in ABSENT:
                topic = f"default/user:{user}"
                if shard_of(topic, shards=len(SHARDS)) == replica.shard:
                    rows = replica.maps()[DURABLE].topic_rows(topic)
                    assert any(text.encode() in row.value for row in rows), user
        for watcher in self.watchers:
            assert in_room(watcher) == PRESENT
            assert watcher.machine.statuses[HIDDEN].status == "offline"
        world.check()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("disks", "replicas"),
    [
        (True, 2),
        (False, 1),
        pytest.param(True, 1, marks=pytest.mark.long),
        pytest.param(False, 2, marks=pytest.mark.long),
    ],
)
def test_shards_move_to_more_workers_and_back_unnoticed(disks: bool, replicas: int) -> None:
    """A3. Under its old origin, a replica that returns would claim the records that it lacks."""
    office = Office(workers=2, gateways=2, replicas=replicas, disks=disks)
    for workers in (4, 2):
        office.scale(workers=workers)
        office.world.run(KNOBS.unreachable_after_ms)
        office.check()
    assert sorted(office.world.disks.files) == (W[:2] if disks else [])
    assert office.events() == []
    nodes = {worker.node for worker in office.workers().values()}
    assert any(one.node not in nodes for one in office.replicas())


@pytest.mark.slow
def test_changes_keep_flowing_while_shards_move() -> None:
    office = Office(workers=2, gateways=2)
    world, rollout, sent = office.world, office.world.rollout(), []
    for workers in (4, 1):
        rollout.scale(workers=workers)
        while rollout.step is not None:
            office.people[1].ask(Set(topic=ROOM, meta={"number": len(sent)}))
            sent.append(world.elapsed_ms)
            world.run(70)
    updates = [(at, one) for at, one in office.watchers[0].told if isinstance(one, UpdateHappened)]
    assert [one.entry.meta["number"] for _, one in updates] == [*range(len(sent))]
    assert max(at - began for (at, _), began in zip(updates, sent, strict=True)) <= 70
    assert office.events("UpdateHappened") == []


@pytest.mark.slow
def test_one_node_becomes_three_with_two_replicas_and_one_again() -> None:
    office = Office(nodes=1, replicas=1)
    office.scale(workers=3, replicas=2)
    assert len(office.replicas()) == 2 * len(SHARDS)
    office.people[0].ask(Bye())
    office.people[0] = arrive(office.world, PRESENT[0], [2])
    office.world.run(500)
    office.watchers[0].told.clear()
    office.scale(workers=1)
    office.world.run(ALL_OVER_MS)
    office.check()
    assert office.events() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "size", variants({"nodes": 2}, {"nodes": 2, "replicas": 1}, {"workers": 2, "gateways": 2})
)
def test_a_rolling_restart_goes_unnoticed_in_every_zone(size: dict[str, int]) -> None:
    office = Office(zones=("a", "b"), **size)
    world = office.world
    before = {one.node for name, one in world.processes.items() if name.startswith("a/")}
    world.rollout().restart()
    office.settle()
    world.run(KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms + 500)
    assert before.isdisjoint(one.node for one in world.processes.values())
    office.check()
    assert office.events() == []


@pytest.mark.slow
def test_a_wish_that_changes_midway_leaves_nothing_behind() -> None:
    office = Office(workers=2, gateways=2)
    world, rollout = office.world, office.world.rollout()
    rollout.scale(workers=4)
    assert world.run_until(lambda: bool(rollout.layout.leaving), 10_000)
    world.run(300)
    office.scale(workers=2)
    office.check()
    assert office.events() == []


@pytest.mark.slow
def test_an_old_replica_stays_until_the_new_one_has_saved_its_records() -> None:
    """Invariant A20."""
    office = Office(workers=2, gateways=2, replicas=1)
    world = office.world
    world.disks.full.add(W[0])
    world.rollout().scale(workers=1)
    world.run(10_000)
    assert world.rollout().layout.leaving
    world.disks.full.clear()
    office.settle()
    world.replace_cluster(world.config)
    world.run(5_000)
    assert {frame.text for frame in world.query(0, topics=[], users=ABSENT).users} == {"second"}


@pytest.mark.slow
def test_a_new_replica_that_cannot_reach_the_old_one_does_not_serve() -> None:
    office = Office(workers=1, gateways=1, replicas=1, disks=False)
    world = office.world
    world.rollout().scale(workers=3)
    assert world.run_until(lambda: bool(world.rollout().layout.leaving), 10_000)
    world.cut([W[0]], W[1:3])
    world.run(3 * KNOBS.startup_grace_ms)
    assert [name_of(one.node) for one in office.replicas() if one.is_ready] == [W[0]] * len(SHARDS)
    world.heal()
    office.settle()
    office.check()
    assert leaves(office.watchers[0]) == []


@pytest.mark.long
def test_the_entries_of_a_node_that_is_lost_for_good_end_after_its_removal() -> None:
    office = Office(nodes=3)
    world, lost = office.world, [PRESENT[2], PRESENT[5]]
    world.kill(W[2], restart_after_ms=None)
    for number in (2, 5):
        office.people[number].vanish()
    office.scale(workers=2)
    world.run(KNOBS.grace_gateway_ms + 1_000)
    watcher = office.watchers[0]
    assert sorted(leaves(watcher)) == [(user, "gateway_lost") for user in lost]
    assert [statuses(watcher, user)[-1] for user in lost] == ["offline"] * 2
    # They were given up in the silence, so their chance to return begins only with the removal.
    assert watcher.machine.view(ROOM).quality == "partial"
    world.run(KNOBS.unreachable_ms_max)
    assert watcher.machine.view(ROOM).quality == "complete"


@pytest.mark.slow
def test_a_worker_that_was_given_up_hands_its_records_over_when_it_returns() -> None:
    office = Office(workers=2, gateways=1, replicas=1)
    world, rollout = office.world, office.world.rollout()
    world.cut([W[0]], [W[1]])
    rollout.scale(workers=1)
    world.run(2_000)
    rollout.supervision.remove("worker-1")  # Ray has ended the actor, but not its process.
    assert world.run_until(lambda: rollout.layout.version == 2, 10_000)
    world.heal()
    world.tell(W[1], world.directory("a"))
    office.settle()
    world.run(KNOBS.startup_grace_ms + 1_000)
    world.hosts.end(W[1])
    office.check()


@pytest.mark.slow
def test_the_origins_of_removed_workers_are_forgotten_after_the_horizon() -> None:
    office = Office(workers=3, gateways=2, disks=False)
    office.scale(workers=1)
    office.world.run(KNOBS.horizon_ms + 2_000)
    office.choose(ABSENT, "second")
    office.world.run(100)
    upstreams = office.world.gateway(0)._gateway.upstreams
    vectors = [one.maps()[PRESENCE].vector for one in office.replicas()]
    vectors += [one.progress.vectors[PRESENCE] for one in upstreams]
    assert {name_of(origin) for vector in vectors for origin in vector.origins()} == {W[0]}
    office.check()
    assert office.events() == []


@pytest.mark.slow
def test_users_are_forgotten_during_and_after_a_move_without_the_removed_processes() -> None:
    office = Office(workers=3, gateways=3)
    world = office.world
    world.rollout().scale(workers=2, gateways=2)
    assert world.run_until(lambda: bool(world.rollout().layout.leaving), 10_000)
    world.act(G[0], Forget(ABSENT[0]))
    office.settle()
    world.act(G[0], Forget(ABSENT[1]))
    world.run(KNOBS.gateway_lease_ms + KNOBS.grace_gateway_ms + 1_000)
    asked = [world.act(G[0], Forget(user, only_reports=True)) for user in ABSENT[:2]]
    world.run(1_000)
    assert not any(world.acted[request].awaited for request in asked)
    stored = (one for file in world.disks.files.values() for one in file.shards.values())
    assert {key[1] for shard in stored for key in shard.records} & {*ABSENT} == {*ABSENT[2:]}


@pytest.mark.slow
def test_a_zone_learns_of_a_move_after_a_partition() -> None:
    office = Office(workers=2, gateways=1, zones=("a", "b"))
    world, far = office.world, ["b/w0", "b/w1"]
    world.cut(W, far)
    office.scale(workers=4, replicas=1)
    office.choose(ABSENT, "third")
    world.heal()
    world.relink(*far)
    world.run(3_000)
    office.check(text="third")
    assert office.watchers[1].machine.view(ROOM).quality == "complete"


@pytest.mark.slow
def test_replicas_on_one_machine_are_spread_by_themselves() -> None:
    office = Office(workers=3, gateways=1)
    world, rollout = office.world, office.world.rollout()
    host, guest = placed_on(SHARDS[0], rollout.layout)
    world.kill(guest, restart_after_ms=None)
    world.start(guest, beside=host)
    world.run(KNOBS.unreachable_ms_max + 3_000)  # Until then, the worker is expected back home.
    office.settle()
    assert all({*placed_on(shard, rollout.layout)} != {host, guest} for shard in SHARDS)
    layout = rollout.layout
    world.run(5_000)
    assert rollout.layout is layout
    office.check()


@pytest.mark.slow
def test_webhooks_report_what_happens_during_a_move_and_nothing_else() -> None:
    office = Office(workers=2, gateways=2, webhook="http://127.0.0.1:1/")
    world, notices = office.world, office.notices
    world.run(3_000)
    notices.clear()
    world.rollout().scale(workers=4)
    assert world.run_until(lambda: bool(world.rollout().layout.leaving), 10_000)
    for client in office.people[:3]:
        client.ask(Bye())
    office.settle()
    office.scale(workers=1)
    world.run(5_000)
    assert sorted(set(notices)) == [(user, "offline") for user in PRESENT[:3]]


@pytest.mark.long
@pytest.mark.parametrize("seed", seeds(26, 91))
def test_random_changes_with_faults_keep_the_invariants(seed: int) -> None:
    verdict = run_seed(seed, Options(scenario="changes"))
    assert verdict.outcome is Outcome.VALID, verdict.violation
    assert verdict.faults["upgrade"]


@pytest.mark.slow
def test_a_change_that_is_ordered_while_only_a_node_s_worker_is_cut_off_ends_after_the_heal():
    office = Office(nodes=3)
    office.world.cut([W[1]], [W[0]])
    office.world.rollout().scale(replicas=1)
    office.world.run(1_000)
    office.world.heal()
    office.settle()
    assert office.world.rollout().layout.replicas == 1
