"""Forgetting a user: in memory and in files, across partitions, restarts and restores."""

from pathlib import Path
from random import Random

import pytest

from crdt import Row
from presence_actors.core.commands import (
    Forget,
    Hide,
    Revoke,
    RevokeToken,
    SetActivity,
    ShareLastSeen,
)
from presence_actors.core.effects import CommandResult, Save
from presence_actors.core.events import NoticeAnswered, RestoreRequested, SaveAnswered
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica.persistence import batches_by_shard
from presence_actors.core.replica.records import erasure
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.rules import is_marker, is_revocation
from presence_actors.core.vocabulary import Bye, Identity, Intent, Set, StatusFrame, Sub, Unsub
from presence_actors.lab.sim.cluster import world as world_module
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.cluster.network import Faults
from presence_actors.lab.sim.cluster.world import World
from presence_actors.storage.worker_disk import WorkerDisk
from tests.long_runs import seeds
from tests.simulation.short_knobs import ALL_OVER_MS, HORIZON_KNOBS
from tests.simulation.steering import ROOM, G, W, arrive, asks, in_room, joins, leaves, watch
from tests.simulation.test_disks import SAVED_MS, choose, cluster, restart, shown, until_ready

pytestmark = pytest.mark.simulation

ALICE = "canary-7f3a"
NEVER_SEEN = StatusFrame(user=ALICE, status="offline")
FRIENDS = ["bob", "carol", "dave", "eve"]
WEBHOOK = "http://127.0.0.1/hook"


@pytest.fixture(autouse=True)
def issued(monkeypatch) -> dict[str, int]:
    """Date all tokens long ago. A test can set a later time for a user's further connections."""
    times: dict[str, int] = {}
    monkeypatch.setattr(
        world_module,
        "Identity",
        lambda ns, user, **claims: Identity(ns, user, issued=times.get(user, 1_000), **claims),
    )
    return times


def started(seed: int = 1, zones: tuple[str, ...] = (), **options) -> World:
    world = World(cluster(**{"webhook": WEBHOOK, **options}), seed=seed, zones=zones, disks=True)
    #: `newest` is {(zone, user): the number and status that the zone's receiver goes by}.
    world.webhooks, world.newest, world.accepts = [], {}, True

    def accept(worker, notify, answer) -> None:
        key, result = (
            (worker[0], notify.user),
            NoticeAnswered(notify.shard, notify.id, world.accepts),
        )
        if world.accepts:
            world.webhooks.append((notify.user, notify.status))
            if notify.number > world.newest.get(key, (0,))[0]:
                world.newest[key] = notify.number, notify.status
        world.at(world.instant + 5, lambda: answer(result))

    world.notified = accept
    until_ready(world)
    return world


def act(world: World, command, gateway: str = G[0]) -> CommandResult:
    request = world.act(gateway, command)
    assert world.run_until(lambda: request in world.acted, 3_000)
    assert world.acted[request].refusal is None
    return world.acted[request]


def until_done(world: World, user: str = ALICE) -> CommandResult:
    for _ in range(40):
        world.run(500)
        result = act(world, Forget(user, only_reports=True))
        if result.at and not result.awaited:
            return result
    raise AssertionError(result)


def forget(world: World, user: str = ALICE) -> CommandResult:
    act(world, Forget(user))
    return until_done(world, user)


def live_a_life(world: World) -> None:
    """Give ALICE a record of every kind, and a rule in the topics of other users."""
    client = arrive(world, ALICE, [1])
    world.run(SAVED_MS)
    client.ask(Bye())
    choose(world, [ALICE], "old", status="invisible")
    choose(world, [ALICE, *FRIENDS], "old")
    for command in (
        SetActivity(ALICE, "push", {"text": "canary"}, world.now.wall + 10**9, offline=True),
        Hide(ALICE, FRIENDS[1:]),
        *(Hide(friend, [ALICE, "zoe"]) for friend in FRIENDS),
        ShareLastSeen(ALICE, shared=False),
        Revoke(ALICE, before=1, room="room:x"),
        Revoke(ALICE, before=1),
        Revoke("eve", before=1, watched=[ALICE, "zoe"]),
    ):
        act(world, command)
    world.run(SAVED_MS)


def in_memory(world: World) -> list[Row]:
    machines = [process.machine for process in world.processes.values() if process.alive]
    rows: list[Row] = []
    for machine in machines:
        if isinstance(machine, WorkerMachine):
            for replica in filter(None, map(machine.replica, range(world.config.shards))):
                rows += replica.maps()[DURABLE].all_rows()
        else:
            rows += [
                *machine._gateway.subscriptions.invisible.intents,
                *machine._gateway.revocations.rows,
            ]
            for view in machine._gateway.subscriptions.views():
                rows += view.rows[DURABLE].values()
    return rows


def traces(world: World, user: str = ALICE) -> set[str]:
    """Return the kinds of all records and notes that name a user, in memory or in a file."""
    keys = [row.key for row in in_memory(world)]
    for file in world.disks.files.values():
        keys += [key for shard in file.shards.values() for key in (*shard.records, *shard.notes)]
    return {key[2].partition("/")[0] for key in keys if user in "".join(key)}


def reported(world: World) -> set[str]:
    return {status for (_, user), (_, status) in world.newest.items() if user == ALICE}


def backup(world: World) -> list[Row]:
    rows = [row for stored in world.disks.files[W[0]].read() for row in stored.records]
    return list({row.key: row for row in rows}.values())


def restore(world: World, records: list[Row]) -> None:
    for shard, rows in batches_by_shard(records, shards=world.config.shards):
        for name in W[: world.config.workers]:
            world._post(world.processes[name], RestoreRequested(shard, rows, replace=True))
    world.run(SAVED_MS)


@pytest.mark.slow
def test_forgetting_ends_the_sessions_leaves_no_record_and_sends_one_last_offline() -> None:
    world = started()
    live_a_life(world)
    bob, alice = watch(world, [0], name="bob", users=[ALICE]), arrive(world, ALICE, [1])
    world.run(2 * SAVED_MS)
    kinds = {"intent", "last_seen", "told", "hides", "hidden_from", "last_seen_private", "revoked"}
    assert traces(world) > kinds | {"activity"}
    others, world.webhooks = traces(world, "zoe"), []
    act(world, Revoke(ALICE, room="room:y"))
    first = act(world, Forget(ALICE))
    assert first.awaited == W[:2]
    assert until_done(world).at == first.at
    assert (traces(world), traces(world, "zoe")) == (set(), others)
    assert (leaves(bob), alice.link) == ([(ALICE, "erased")], None)
    assert bob.machine.statuses[ALICE] == NEVER_SEEN
    assert [frame.text for frame in shown(world, FRIENDS)] == ["old"] * len(FRIENDS)
    world.run(2 * SAVED_MS)
    again = act(world, Forget(ALICE), G[1])
    assert arrive(world, ALICE, [0]).link is None
    assert (again.at, again.awaited, traces(world)) == (first.at, [], set())
    assert world.webhooks == [(ALICE, "offline")]
    assert act(world, Forget("bob", only_reports=True)).at is None


@pytest.mark.slow
@pytest.mark.parametrize("sender_dies", [False, True])
def test_the_last_offline_outlasts_a_failing_receiver(sender_dies: bool) -> None:
    world = started()
    arrive(world, ALICE, [1])
    world.run(2 * SAVED_MS)
    world.accepts = False
    forget(world)
    assert (reported(world), traces(world)) == ({"online"}, set())
    if sender_dies:
        world.kill(W[0], restart_after_ms=3_000)
    world.accepts = True
    world.run(10_000)
    assert world.webhooks == [(ALICE, "online"), (ALICE, "offline")]


@pytest.mark.slow
def test_forgetting_an_invisible_user_sends_no_webhook() -> None:
    world = started()
    alice = arrive(world, ALICE, [1])
    world.run(2 * SAVED_MS)
    alice.ask(Intent(status="invisible"))
    world.run(2 * SAVED_MS)
    forget(world)
    assert world.webhooks == [(ALICE, "online"), (ALICE, "offline")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(0, 1))
def test_a_zone_that_was_cut_off_forgets_what_the_user_did_there_meanwhile(seed: int) -> None:
    world = started(seed, zones=("a", "b"))
    live_a_life(world)
    carol = watch(world, [0], name="carol", users=[ALICE])
    phone = world.client(ALICE, gateways=[0], zone="b")
    world.run(1_000)
    near, far = ([name for name in world.processes if name[0] == zone] for zone in "ab")
    world.cut(near, far)
    at = act(world, Forget(ALICE)).at
    world.run(2 * SAVED_MS)
    assert act(world, Forget(ALICE)).awaited == ["b/g0", "b/g1", "b/w0", "b/w1"]
    laptop = world.client(ALICE, gateways=[1], zone="b")
    laptop.ask(Set(topic=ROOM))
    for status in ("invisible", "away"):
        asks(world, phone, Intent(status=status, text="meanwhile"), within_ms=1_000)
    phone.ask(Bye())
    world.run(2 * SAVED_MS)
    world.set_faults(Faults(loss=0.1 * seed))
    world.heal()
    assert until_done(world).at == at
    assert (traces(world), laptop.link, joins(carol)) == (set(), None, [])
    assert reported(world) == {"offline"}
    world.run(2 * world.config.knobs.unreachable_after_ms)  # The mark outlasts so long a cut.
    assert carol.machine.statuses[ALICE] == NEVER_SEEN


@pytest.mark.slow
def test_a_gateway_that_was_cut_off_brings_nothing_back() -> None:
    world = started(workers=2, gateways=2)
    bob, stays, goes = watch(world, [0]), arrive(world, ALICE, [1]), arrive(world, ALICE, [1])
    world.cut([G[1]], W[:2])
    act(world, Forget(ALICE))
    world.run(2 * SAVED_MS)
    assert (in_room(bob), act(world, Forget(ALICE)).awaited) == ([], [G[1]])
    stays.ask(Intent(status="dnd", text="meanwhile"))
    asks(world, goes, Bye())
    world.heal()
    until_done(world)
    world.run(SAVED_MS)
    assert (traces(world), stays.link, joins(bob)) == (set(), None, [ALICE, ALICE])


@pytest.mark.slow
@pytest.mark.parametrize("shape", [{}, {"nodes": 3, "shards": 5}], ids=["same", "resharded"])
def test_no_old_file_and_no_restore_brings_the_user_back(shape) -> None:
    world = started()
    live_a_life(world)
    arrive(world, ALICE, [1]).freeze()
    world.run(SAVED_MS)
    old_file, old_backup = world.disks.files[W[1]].copy(), backup(world)
    at = forget(world).at
    new_backup = backup(world)
    world.disks.replace(W[1], old_file)
    restart(world, **shape)
    assert shown(world, [ALICE]) == [NEVER_SEEN]
    world.run(2 * SAVED_MS)
    assert (until_done(world).at, traces(world)) == (at, set())
    restore(world, old_backup)
    assert traces(world) == set()
    world.disks.files.clear()
    restart(world)
    restore(world, old_backup)
    assert traces(world) != set()
    restore(world, new_backup)
    assert (until_done(world).at, traces(world)) == (at, set())


@pytest.mark.slow
@pytest.mark.parametrize("after_ms", [150, 700, 2_100])
def test_an_erasure_that_a_crash_interrupts_is_finished(after_ms: int, monkeypatch) -> None:
    monkeypatch.setattr(erasure, "_STEP_ROWS", 1)
    world = started()
    live_a_life(world)
    act(world, Forget(ALICE))
    world.run(after_ms)
    restart(world)
    assert shown(world, [ALICE]) == [NEVER_SEEN]
    until_done(world)
    assert traces(world) == set()


@pytest.mark.slow
def test_an_erasure_is_not_done_while_a_disk_fails() -> None:
    world = started()
    live_a_life(world)
    world.disks.full.add(W[1])
    act(world, Forget(ALICE))
    world.run(3 * SAVED_MS)
    assert act(world, Forget(ALICE)).awaited == [W[1]]
    world.disks.full.clear()
    world.run(15_000)
    until_done(world)
    assert traces(world) == set()


@pytest.mark.slow
def test_a_user_who_signs_up_again_starts_fresh_and_can_be_forgotten_again(issued) -> None:
    """Zone b has an old intent with a greater turn, and a later time."""
    world = started(zones=("a", "b"))
    live_a_life(world)
    old = world.client(ALICE, gateways=[0], zone="b")
    world.run(1_000)
    world.cut(*([name for name in world.processes if name[0] == zone] for zone in "ab"))
    first = act(world, Forget(ALICE)).at
    world.run(1_500)
    issued[ALICE] = world.now.wall
    carol, new = watch(world, [0], name="carol", users=[ALICE]), arrive(world, ALICE, [1])
    asks(world, new, Intent(status="dnd", text="new"))
    asks(world, old, Intent(status="invisible"))
    act(world, Hide(ALICE, ["dave"]))
    world.heal()
    assert (until_done(world).at, old.link) == (first, None)
    assert (in_room(carol), carol.machine.statuses[ALICE].text) == ([ALICE], "new")
    world.run(2 * SAVED_MS)
    assert reported(world) == {"dnd"}
    new.freeze()
    crashed = world.now.wall
    restart(world)
    world.run(ALL_OVER_MS)
    (frame,) = shown(world, [ALICE])
    assert (frame.text, frame.last_seen > crashed - SAVED_MS) == ("new", True)
    assert traces(world) == {"intent", "last_seen", "told", "hides", "hidden_from"}
    assert (forget(world).at > first, traces(world)) == (True, set())


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(0, fresh=10))
def test_random_faults_leave_no_trace_of_a_forgotten_user(seed: int, issued) -> None:
    """ALICE never returns. Bob returns at random, and the replicas must agree on his records."""
    world, random = started(seed, zones=("a", "b")), Random(seed)
    live_a_life(world)
    names, clients = list(world.processes), []
    gateways = [name for name in names if "/g" in name]
    for _ in range(40):
        user, gateway = random.choice([ALICE, "bob"]), random.choice(gateways)
        status = random.choice(["invisible", "dnd", ""])
        match random.randrange(8):
            case 0:
                world.cut(side := random.sample(names, 4), [n for n in names if n not in side])
            case 1:
                world.heal()
            case 2 if world.processes[name := random.choice(names)].alive:
                world.kill(name, restart_after_ms=random.randrange(1_500))
            case 3:
                world.act(gateway, Forget(user))
            case 4:
                issued["bob"] = world.now.wall
                clients.append(world.newcomer(user, gateways=[gateway], device="phone"))
                clients[-1].ask(Set(topic=ROOM))
            case 5 | 6 if clients:
                random.choice(clients).ask(Intent(status=status, text="text"))
            case 7 if clients:
                clients.pop(0).ask(Bye())
        world.run(random.randrange(600))
    world.heal()
    world.run(ALL_OVER_MS)
    forget(world)
    assert (traces(world), reported(world)) == (set(), {"offline"})
    workers = [world.worker(index, zone) for zone in "ab" for index in (0, 1)]
    for shard in range(world.config.shards):
        maps = [worker.replica(shard).maps()[DURABLE] for worker in workers]
        assert len({tuple(one.topic_rows("default/user:bob")) for one in maps}) == 1


@pytest.mark.slow
def test_rules_are_dropped_after_their_end_and_refused_when_they_arrive_again() -> None:
    world = started(knobs=HORIZON_KNOBS)
    act(world, RevokeToken("token-1", expires=world.now.wall - 55_000))
    act(world, Revoke("bob"))
    world.run(SAVED_MS)
    saved = backup(world)
    assert traces(world, "token-1") == {"revoked_id"}
    world.run(HORIZON_KNOBS.horizon_ms + 2 * SAVED_MS)
    assert traces(world, "token-1") == set()
    restore(world, saved)
    assert {row.key[2] for row in in_memory(world) if is_revocation(row)} == {"revoked"}


@pytest.mark.slow
def test_a_marker_ends_after_its_retention_and_the_returned_user_goes_on() -> None:
    world = started(webhook="")
    forget(world)
    choose(world, [ALICE], "new")
    world.stall(world.config.knobs.forgotten_ms)
    restart(world)
    world.run(SAVED_MS)
    assert not any(map(is_marker, [*in_memory(world), *backup(world)]))
    choose(world, [ALICE], "newer")
    assert shown(world, [ALICE])[0].text == "newer"


@pytest.mark.slow
def test_s_pii_no_byte_of_a_file_has_the_id_of_a_forgotten_user(
    tmp_path: Path, monkeypatch
) -> None:
    """The workers have real files, with their logs."""
    folder, opened = tmp_path / "data", {}

    class RealDisks(Disks):
        def start(self, process, *, is_listed) -> None:
            disk = opened[process.name] = WorkerDisk(folder, process.name)
            self._after(1, lambda: self._post(process, disk.read([*filter(is_listed, W)])))

        def carry_out(self, process, effect) -> None:
            assert isinstance(effect, Save)
            opened[process.name].save(effect)
            self._after(1, lambda: self._post(process, SaveAnswered(is_saved=True)))

    def found_in(folder: Path) -> int:
        content = b"".join(path.read_bytes() for path in folder.iterdir())
        return content.count(b"canary")

    monkeypatch.setattr(world_module, "Disks", RealDisks)
    world = started()
    live_a_life(world)
    canaries = [f"{number * 7_919 % 1_000}-canary" for number in range(60)]
    choose(world, [*canaries, *(f"{number}-other" for number in range(300))], "text")
    arrive(world, ALICE, [1])
    world.run(SAVED_MS)
    assert found_in(folder) > 2 * len(canaries)
    for user in canaries:
        world.act(G[1], Forget(user))
    world.run(200)
    forget(world)
    assert found_in(folder) == 0
    assert shown(world, ["7-other"])[0].text == "text"
    for disk in opened.values():
        disk.close()


@pytest.mark.parametrize("is_watched_later", [False, True])
def test_a_gateway_that_keeps_unwatched_users_keeps_no_forgotten_one(is_watched_later) -> None:
    world = started()
    friend = watch(world, [1], users=[ALICE, "zoe", *FRIENDS])
    friend.ask(Unsub(users=[ALICE, "zoe"]))

    def followed() -> set[str]:
        world.run(3 * world.config.knobs.interest_linger_ms)
        views = world.gateway(1)._gateway.subscriptions.views()
        return {view.topic.partition(":")[2] for view in views} & {ALICE, "zoe"}

    assert followed() == {ALICE, "zoe"}
    forget(world)
    if is_watched_later:
        followed()
        asks(world, friend, Sub(users=[ALICE]))
        friend.ask(Unsub(users=[ALICE]))
    assert followed() == {"zoe"}
