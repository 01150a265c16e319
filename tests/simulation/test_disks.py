"""Workers with disks: restarts, other cluster sizes, old and failing files, and long lives."""

import msgspec
import pytest

from presence_actors.config import ClusterConfig
from presence_actors.core.commands import Choose
from presence_actors.core.effects import Notify
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.limits import ENDED_ORIGINS_MAX, GOSSIP_ROWS_MAX, SAVE_INTERVAL_MS
from presence_actors.core.messages import DURABLE, GossipAck, GossipDelta, GossipPromise, Handover
from presence_actors.core.replica import persistence
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared import placement
from presence_actors.core.shared.placement import placed_on
from presence_actors.core.vocabulary import Bye, Intent, StatusFrame
from presence_actors.lab.sim.cluster.disks import File
from presence_actors.lab.sim.cluster.network import Faults
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import seeds
from tests.simulation.short_knobs import HORIZON_KNOBS, KNOBS
from tests.simulation.steering import G, W, arrive, asks, joins, leaves, statuses, watch

pytestmark = pytest.mark.simulation

USERS = [f"user{number}" for number in range(40)]
SAVED_MS = SAVE_INTERVAL_MS + 200


def cluster(**options) -> ClusterConfig:
    return SimConfig(**{"shards": 2, "knobs": KNOBS, **options})


def started(seed: int = 1, **options) -> World:
    world = World(cluster(**options), seed=seed, disks=True)
    until_ready(world)
    return world


def until_ready(world: World) -> None:
    def is_ready() -> bool:
        views = ((one.alive, one.machine.inspect()) for one in world.processes.values())
        return all(alive and getattr(view, "is_whole", view.ready) for alive, view in views)

    for _ in range(200):
        world.run(100)
        if is_ready():
            return
    raise AssertionError("not ready")


def restart(world: World, **options) -> None:
    """Start another cluster in place of this one, by default of the same shape."""
    world.replace_cluster(cluster(**options) if options else world.config)
    until_ready(world)


def choose(
    world: World, users: list[str], text: str, *, gateway: int = 0, status="dnd", then_ms=100
) -> None:
    """Set intents over HTTP, and run until `then_ms` after the last answer."""
    requests = [
        world.act(G[gateway], Choose(one, Intent(status=status, text=text))) for one in users
    ]
    assert world.run_until(lambda: all(one in world.acted for one in requests), 5_000)
    assert not any(world.acted[one].refusal for one in requests)
    world.run(then_ms)


def shown(world: World, users: list[str]) -> list[StatusFrame]:
    return world.query(0, topics=[], users=users).users


def texts(world: World, users: list[str] = USERS) -> set[str]:
    return {frame.text for frame in shown(world, users)}


def stored_shards(world: World) -> set[tuple[str, int, int]]:
    return {(name, *key) for name, file in world.disks.files.items() for key in file.shards}


def placed_shards(world: World) -> set[tuple[str, int, int]]:
    config, layout = world.config, world.directory("a").layout
    return {
        (name, config.shards, shard)
        for shard in range(config.shards)
        for name in placed_on(shard, layout)
    }


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(*range(4)))
def test_an_intent_survives_the_loss_of_all_power_as_it_is_confirmed(seed: int) -> None:
    world = started(seed)
    for number in range(3):
        choose(world, USERS[:20], f"text {number}", gateway=0)
        choose(world, USERS[20:], f"text {number}", gateway=1, then_ms=0)
        world.disks.lose_power()
        restart(world)
        assert texts(world) == {f"text {number}"}


@pytest.mark.slow
@pytest.mark.parametrize("lossy", [False, True])
def test_records_move_to_other_workers_and_shards_and_back(lossy: bool, monkeypatch) -> None:
    monkeypatch.setattr(persistence, "HANDOVER_ROWS_MAX", 3)
    world = started(nodes=4, shards=5)
    shapes = [{"nodes": 1}, {"workers": 3, "gateways": 1, "shards": 7}, {"nodes": 4, "shards": 7}]
    for number, shape in enumerate([*shapes, {"nodes": 4, "shards": 5}]):
        world.set_faults(Faults(loss=0.1, duplication=0.2) if lossy else Faults())
        choose(world, USERS[number * 10 :], f"text {number}")
        restart(world, **shape)
        world.run(SAVED_MS)
        world.set_faults(Faults())  # A query whose messages are lost answers `unknown`.
        expected = [f"text {min(number, place // 10)}" for place in range(len(USERS))]
        assert [frame.text for frame in shown(world, USERS)] == expected
        assert stored_shards(world) == placed_shards(world)


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [1, 2])
def test_the_files_of_a_hashed_cluster_open_in_a_dealt_one(replicas: int, monkeypatch) -> None:
    """Release 0.1.0 placed its shards by hashing alone."""
    monkeypatch.setattr(placement, "_deal", lambda *_: {})
    world = World(cluster(nodes=4, shards=8, replicas=replicas), seed=1, disks=True)
    until_ready(world)
    choose(world, USERS, "kept")
    hashed = stored_shards(world)
    monkeypatch.undo()
    restart(world)
    world.run(SAVED_MS)
    assert texts(world) == {"kept"}
    assert stored_shards(world) == placed_shards(world) != hashed


@pytest.mark.slow
@pytest.mark.parametrize("after_ms", range(100, 900, 100))
def test_a_crash_during_a_handover_loses_nothing(after_ms: int, monkeypatch) -> None:
    """Invariant A18."""
    monkeypatch.setattr(persistence, "HANDOVER_ROWS_MAX", 2)
    world = started(nodes=3, shards=4, replicas=1)
    choose(world, USERS, "kept")
    world.replace_cluster(cluster(nodes=2, shards=3, replicas=1))
    world.run(after_ms)
    restart(world, nodes=4, shards=5, replicas=1)
    assert texts(world) == {"kept"}


@pytest.mark.slow
def test_a_file_is_kept_while_a_receiver_cannot_save_its_records() -> None:
    world = started(nodes=3, replicas=1, shards=6)
    choose(world, USERS, "kept")
    world.disks.full.add(W[1])
    restart(world, nodes=2, replicas=1, shards=5)
    world.run(SAVED_MS)
    assert texts(world) == {"kept"}
    world.disks.full.clear()
    restart(world)
    assert texts(world) == {"kept"}


@pytest.mark.slow
def test_a_file_without_a_roll_is_kept_too_while_its_receiver_cannot_save() -> None:
    """With a roll, files also stay until each shard is claimed. Here only the answers keep them."""
    world = started(nodes=3, replicas=1, shards=6)
    choose(world, USERS, "kept")
    world.replace_cluster(cluster(nodes=1, replicas=1, shards=5))
    for file in world.disks.files.values():
        file.roll = None  # As from 0.5.0.
    world.disks.full.add(W[0])
    until_ready(world)
    world.run(SAVED_MS)
    world.disks.full.clear()
    restart(world)
    assert texts(world) == {"kept"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shards", "lost"),
    [(2, GossipDelta), (3, Handover), (2, Handover)],
    ids=["an older file", "other shards", "no answer"],
)
def test_a_user_stays_hidden_until_every_file_has_been_heard_of(shards, lost, monkeypatch) -> None:
    """Only the file of worker 1 has the intent, and the messages that would bring it are lost."""
    world = started()
    older = world.disks.files[W[0]].copy()
    choose(world, ["alice"], "", status="invisible")
    world.run(SAVED_MS)
    world.replace_cluster(cluster(shards=shards))
    world.disks.replace(W[0], older)
    world.disks.files[W[1]].roll = None  # As from 0.5.0. The roll would keep the shards closed.
    world.cut([G[0]], [W[1]])
    send = world._send

    def lose(sender, to, messages) -> None:
        # Without the promises of worker 0, worker 1 cannot be the first to serve.
        kinds = lost | GossipPromise if (sender.name, lost) == (W[0], GossipDelta) else lost
        send(sender, to, [one for one in messages if not isinstance(one, kinds)])

    monkeypatch.setattr(world, "_send", lose)
    arrive(world, "alice", [0])
    arrive(world, "bob", [0])
    watcher = watch(world, [0], users=["alice"])
    world.run(5_000)
    assert set(statuses(watcher, "alice")) <= {"unknown"}
    monkeypatch.undo()
    world.heal()
    until_ready(world)
    world.run(3_000)
    assert (joins(watcher), statuses(watcher, "alice")[-1]) == (["bob"], "offline")
    assert set(statuses(watcher, "alice")) <= {"unknown", "offline"}


@pytest.mark.slow
def test_a_restarted_replica_is_sent_only_what_its_file_lacks(monkeypatch) -> None:
    world = started(workers=2, gateways=1)
    choose(world, USERS, "old")
    world.run(SAVED_MS)
    world.kill(W[1], restart_after_ms=None)
    choose(world, USERS[:3], "new")
    sent, send = [], world._send

    def note(sender, to, messages) -> None:
        deltas = [one for one in messages if isinstance(one, GossipDelta) and one.map == DURABLE]
        sent.extend(len(one.packed or one.rows) for one in deltas)
        send(sender, to, messages)

    monkeypatch.setattr(world, "_send", note)
    world.start(W[1])
    until_ready(world)
    assert sum(sent) == 3


@pytest.mark.parametrize("trouble", ["full", "deleted"])
def test_a_file_is_filled_again_after_trouble(trouble: str) -> None:
    world = started(nodes=1)
    choose(world, USERS[:20], "kept")
    if trouble == "full":
        world.disks.full.add(W[0])
    else:
        world.disks.replace(W[0], File())
    for user in USERS[20:]:  # A full disk confirms none of them.
        world.act(G[0], Choose(user, Intent(status="dnd", text="kept")))
    world.run(SAVED_MS)
    world.disks.full.clear()
    world.run(SAVED_MS)
    restart(world)
    assert texts(world) == {"kept"}


@pytest.mark.slow
def test_a_clock_that_was_set_back_during_the_pause_loses_nothing() -> None:
    world = started()
    choose(world, USERS, "kept")
    for name in W[:2]:
        world.set_clock(name, ahead_ms=-3_600_000)
    for _ in range(2):
        restart(world)
        assert texts(world) == {"kept"}


@pytest.mark.slow
@pytest.mark.parametrize("shards", [2, 3])
def test_a_user_that_does_not_return_was_last_seen_at_the_crash(shards: int) -> None:
    """Webhooks report that user once, and nothing about the user that returns late."""
    knobs = msgspec.structs.replace(KNOBS, webhook_debounce_ms=200, startup_grace_ms=4_000)
    options = {"webhook": "http://127.0.0.1:1/", "knobs": knobs}
    world, notices = started(**options), list[Notify]()

    def accept(_node, notify: Notify, answer) -> None:
        notices.append(notify)
        world.at(world.instant + 1, lambda: answer(NoticeAnswered(notify.shard, notify.id, True)))

    world.notified = accept
    zoe, late, hidden, early = (arrive(world, one, [0]) for one in ("zoe", "late", "hid", "early"))
    asks(world, hidden, Intent(status="invisible"))
    asks(world, early, Bye())
    watcher = watch(world, [1], users=["late"])
    world.run(10_000)
    before, crashed = shown(world, ["hid", "early"]), world.now.wall
    notices.clear()
    for name in world.processes:
        world.kill(name, restart_after_ms=None)
    zoe.vanish()
    hidden.vanish()
    late.reachable = False
    world.run(30_000)
    restart(world, shards=shards, **options)
    world.run(1_000)
    late.reachable = True
    world.run(10_000)
    (frame,) = shown(world, ["zoe"])
    assert (frame.status, frame.reason) == ("offline", "gateway_lost")
    assert crashed - SAVED_MS <= frame.last_seen <= crashed
    assert [(one.user, one.status, one.at) for one in notices] == [
        ("zoe", "offline", frame.last_seen)
    ]
    assert [user for user, _ in leaves(watcher)] == ["zoe"]
    assert "offline" not in statuses(watcher, "late")
    choose(world, ["hid"], "", status="")
    assert shown(world, ["hid", "early"]) == before
    restart(world)
    world.run(10_000)
    assert [one.user for one in notices] == ["zoe"]


@pytest.mark.slow
def test_a_user_behind_a_partition_was_last_seen_when_it_began() -> None:
    world = started()
    zoe = arrive(world, "zoe", [1])
    world.run(1_000)
    began = world.now.wall
    world.kill(W[1], restart_after_ms=None)
    zoe.vanish()
    world.run(10_000)
    world.disks.replace(W[1], File())
    restart(world)
    world.run(3_000)
    assert began - 500 <= shown(world, ["zoe"])[0].last_seen <= began


def durable_origins(world: World) -> int:
    workers = [one.machine for one in world.processes.values()]
    return max(
        len(worker.replica(0).maps()[DURABLE].vector)
        for worker in workers
        if isinstance(worker, WorkerMachine)
    )


@pytest.mark.slow
def test_the_vector_does_not_grow_with_restarts() -> None:
    world = started(shards=1, knobs=HORIZON_KNOBS)
    for number, user in enumerate(USERS[:20]):
        choose(world, [user], "kept", gateway=number % 2)
        restart(world)
    world.run(2 * HORIZON_KNOBS.horizon_ms)
    assert durable_origins(world) == ENDED_ORIGINS_MAX + 2
    assert texts(world, USERS[:20]) == {"kept"}


@pytest.mark.slow
def test_an_empty_replica_syncs_records_of_an_old_origin_that_come_in_parts() -> None:
    """The last part has no record of that origin, whose component must arrive nevertheless."""
    world = started(workers=2, gateways=1, shards=1, knobs=HORIZON_KNOBS)
    choose(world, USERS, "old")
    restart(world)
    for start in (0, 1):
        choose(world, [f"new{number}" for number in range(start, GOSSIP_ROWS_MAX + 2, 2)], "new")
    world.run(2 * HORIZON_KNOBS.horizon_ms)
    world.kill(W[0], restart_after_ms=100)
    world.disks.replace(W[0], File())
    until_ready(world)
    assert world.worker(0).replica(0).maps()[DURABLE].columns.uncovered_count() == 0


@pytest.mark.parametrize("found", ["before the invisible one", "after it"])
def test_an_older_intent_from_a_lost_file_does_not_reveal_a_user(found: str) -> None:
    """The older intent has the greater turn. Its file is out of reach during one run."""
    world = started(nodes=1)
    for status in ("invisible", "away", "invisible", "away"):
        choose(world, ["alice"], "", status=status)
    old = world.disks.files[W[0]]
    world.disks.replace(W[0], File())
    restart(world)
    choose(world, ["alice"], "", status="invisible")
    new = world.disks.files[W[0]]
    world.disks.files = {W[0]: old, W[1]: new} if "before" in found else {W[0]: new, W[1]: old}
    restart(world)
    arrive(world, "alice", [0])
    assert shown(world, ["alice"])[0].status == "offline"


def test_an_older_intent_from_the_other_side_of_a_partition_does_not_reveal_a_user() -> None:
    world = started()
    arrive(world, "alice", [1])
    world.cut([W[0], G[0]], [W[1], G[1]])
    for status in ("invisible", "away", "invisible", "away"):
        choose(world, ["alice"], "", status=status)
    choose(world, ["alice"], "", status="invisible", gateway=1)
    watcher = watch(world, [1], users=["alice"])
    world.heal()
    world.run(3_000)
    assert (joins(watcher), {*statuses(watcher, "alice")}) == ([], {"offline"})
    assert shown(world, ["alice"])[0].status == "offline"


@pytest.mark.slow
def test_dead_origins_that_pass_the_horizon_do_not_interrupt_gossip(monkeypatch) -> None:
    """Each refusal costs a round, and several in a row would make live peers `unreachable`."""
    world = started(nodes=3, replicas=3, knobs=HORIZON_KNOBS)
    for name in W[:3]:
        world.kill(name, restart_after_ms=100)
        world.run(330)
    until_ready(world)
    acks, send = [], world._send

    def note(sender, to, messages) -> None:
        acks.extend(one for one in messages if isinstance(one, GossipAck) and not one.accepted)
        send(sender, to, messages)

    monkeypatch.setattr(world, "_send", note)
    world.run(HORIZON_KNOBS.horizon_ms + 2_000)
    assert {one.origins for one in world.worker(0).inspect().replicas} == {3}
    assert acks == []
