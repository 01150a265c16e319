"""`ok` means saved: how many files have a record at the moment of its confirmation."""

import pytest
from msgspec.structs import replace

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.commands import (
    AmendIntent,
    Choose,
    Forget,
    Hide,
    Kick,
    Publish,
    Revoke,
    RevokeToken,
    SetActivity,
    ShareLastSeen,
    WhenGone,
)
from presence_actors.core.entries import Device
from presence_actors.core.limits import SAVE_INTERVAL_MS, SAVE_SLOW_MS
from presence_actors.core.messages import DURABLE, GossipAck, GossipPromise, Operations, Segment
from presence_actors.core.replica import disk_writer
from presence_actors.core.vocabulary import Amend, Err, ErrorCode, Intent, Ok
from presence_actors.lab.sim.cluster import disks
from presence_actors.lab.sim.cluster.network import Faults
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.steering import G, W, arrive, asks, home, in_room, statuses, watch

pytestmark = pytest.mark.simulation

KNOBS = Knobs()
FAR = 1 << 41
HIDE = Choose("ann", Intent(status="invisible"))
BLOCK = Hide("ann", ["bob"])
#: The beginning of a record's kind, and a command that writes one.
WRITES = [
    ("intent", HIDE),
    ("intent", AmendIntent("ann", Amend(text="lunch"))),
    ("hides/", BLOCK),
    ("hidden_from/", Hide("ann", ["bob"], hidden=False)),
    ("last_seen_private", ShareLastSeen("ann", shared=False)),
    ("revoked", Revoke("ann")),
    ("revoked", Kick("ann", revoke=True)),
    ("revoked_id/", RevokeToken("token", FAR)),
    ("activity/", SetActivity("ann", "call", {}, 0)),
    ("trigger/", WhenGone("seat", "ann")),
    ("trigger/", WhenGone("seat", "ann", cancels=True)),
    ("forgotten/", Forget("ann")),
]


def started(nodes=2, *, seed=1, zones="a", has_disks=True, **options) -> World:
    """Return a ready world with one shard, of which each node has a replica."""
    options = {"replicas": nodes, "webhook": "http://127.0.0.1:1/", **options}
    config = SimConfig(nodes=nodes, shards=1, **options)
    world = World(config, seed=seed, zones=tuple(zones), disks=has_disks)
    world.run(2_500)
    return world


def call(world, command, gateway=0, within_ms=3_000):
    """Return the refusal of a command, if any, at the very moment of its answer."""
    request = world.act(G[gateway], command)
    assert world.run_until(lambda: request in world.acted, within_ms)
    return world.acted[request].refusal


def time_to_confirm(world, command, within_ms=3_000) -> int:
    began = world.elapsed_ms
    assert call(world, command, within_ms=within_ms) is None
    return world.elapsed_ms - began


def synced(world, kind, user=None) -> list[str]:
    """Return the workers whose files would have such a record after a loss of power."""
    return [
        name
        for name, file in sorted(world.disks.files.items())
        for shard in (file.synced or file).shards.values()
        if any(key[2].startswith(kind) and user in (None, key[1]) for key in shard.records)
    ]


def in_memory(world, kind) -> list[int]:
    maps = (world.worker(index).replica(0).maps()[DURABLE] for index in range(2))
    return [n for n, source in enumerate(maps) if any(k[2].startswith(kind) for k in source.keys())]  # noqa: SIM118


def alter(monkeypatch, world, change) -> None:
    """Pass each message through `change(sender, message)`, which may return None."""
    send = world._send

    def altered(sender, to, messages):
        send(sender, to, [*filter(None, (change(sender.name, one) for one in messages))])

    monkeypatch.setattr(world, "_send", altered)


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize(("kind", "command"), WRITES)
def test_each_write_is_synced_by_up_to_two_replicas_before_its_answer(kind, command, nodes):
    """Guarantee G11."""
    world = started(nodes)
    assert call(world, command) is None
    assert synced(world, kind) == W[:nodes]


@pytest.mark.parametrize("slow", [0, 1])
def test_a_later_write_waits_for_the_slower_of_two_disks(slow, monkeypatch):
    """The first write waits for the witnesses anyway, and by then both files have it."""
    world = started()
    assert call(world, BLOCK) is None
    carry_out = world.disks.carry_out

    def delayed(by, save):
        world.after(500 * (by.name == W[slow]), lambda: carry_out(by, save))

    monkeypatch.setattr(world.disks, "carry_out", delayed)
    assert call(world, HIDE) is None
    assert synced(world, "intent") == W[:2]


def test_a_client_gets_its_ok_only_then():
    world = started()
    ann = arrive(world, "ann", [0])
    request = ann.ask(Intent(status="invisible"))
    assert world.run_until(lambda: request in ann.answers, 200)
    assert (type(ann.answers[request]), synced(world, "intent")) == (Ok, W[:2])


def test_a_write_is_in_force_before_it_is_saved(monkeypatch):
    world = started()
    ann, watcher = arrive(world, "ann", [0]), watch(world, [1], users=["ann"])
    monkeypatch.setattr(world.disks, "carry_out", lambda *_: None)
    assert asks(world, ann, Intent(status="invisible")) is None
    assert statuses(watcher, "ann") == ["online", "offline"]


def test_a_command_that_finds_its_rule_in_place_waits_for_that_to_be_saved():
    world, revoke = started(), RevokeToken("token", FAR)
    world.disks.full.update(W[:2])
    assert call(world, revoke).code is ErrorCode.UNAVAILABLE
    assert call(world, revoke, gateway=1).code is ErrorCode.UNAVAILABLE
    world.disks.full.clear()
    world.run(SAVE_INTERVAL_MS + 500)
    assert time_to_confirm(world, revoke) < 50
    assert synced(world, "revoked_id/") == W[:2]


@pytest.mark.parametrize("nodes", [1, 2])
def test_with_full_disks_nothing_is_confirmed_and_all_else_goes_on(nodes):
    world = started(nodes)
    ann, watcher = arrive(world, "ann", [0]), watch(world, [nodes - 1], users=["ann", "bob"])
    world.disks.full.update(W[:nodes])
    answer = asks(world, ann, Intent(status="invisible"), within_ms=500)
    assert isinstance(answer, Err)
    assert (answer.code, "not saved" in answer.message) == (ErrorCode.UNAVAILABLE, True)
    arrive(world, "bob", [0])
    assert (statuses(watcher, "ann")[-1], in_room(watcher)) == ("offline", ["bob"])
    assert call(world, Publish("cho", "beat-1", "", Device(), {}, 60_000)) is None
    assert call(world, Kick("cho")) is None
    assert all("not saved" in call(world, command).message for _, command in WRITES)

    world.disks.full.clear()
    world.run(SAVE_INTERVAL_MS + 500)
    assert call(world, Choose("bob", Intent(status="dnd"))) is None
    assert synced(world, "intent", "bob") == W[:nodes]


@pytest.mark.parametrize("full", [0, 1, 2])
def test_two_of_three_replicas_confirm_whichever_disk_is_full(full):
    world = started(3)
    world.disks.full.add(W[full])
    for kind, command in (("intent", HIDE), ("hides/", BLOCK)):
        assert time_to_confirm(world, command) < 50
        assert synced(world, kind) == [name for name in W[:3] if name != W[full]]


@pytest.mark.parametrize("full", [0, 1])
def test_one_replica_confirms_if_the_other_cannot_save(full):
    world = started()
    world.disks.full.add(W[full])
    assert time_to_confirm(world, HIDE) < KNOBS.gossip_idle_ms + 50
    assert time_to_confirm(world, BLOCK) < 50
    assert synced(world, "intent") == synced(world, "hides/") == [W[1 - full]]


@pytest.mark.parametrize("hung", [0, 1])
def test_a_disk_that_hangs_is_awaited_until_it_counts_as_failing(hung, monkeypatch):
    world = started()
    carry_out = world.disks.carry_out
    monkeypatch.setattr(
        world.disks, "carry_out", lambda by, save: by.name == W[hung] or carry_out(by, save)
    )
    assert 0 <= time_to_confirm(world, HIDE, 6_000) - SAVE_SLOW_MS < KNOBS.gossip_idle_ms + 50
    assert time_to_confirm(world, BLOCK) < 50


@pytest.mark.parametrize("fault", ["kill", "pause", "unheard", "deaf"])
def test_a_silent_replica_is_awaited_only_until_its_silence_is_noticed(fault):
    world = started()
    if fault == "kill":
        world.kill(W[1], restart_after_ms=None)
    elif fault == "pause":
        world.pause(W[1])
    else:
        sides = [[W[0], G[0]], [W[1], G[1]]]
        world.cut(*(sides if fault == "unheard" else sides[::-1]), one_way=True)
    # A replica that hears nothing must first notice that itself, and say so.
    assert time_to_confirm(world, HIDE) < KNOBS.peer_silence_ms * (1 + (fault == "deaf")) + 50
    assert time_to_confirm(world, BLOCK) < 50
    assert W[0] in synced(world, "hides/")


def test_a_replica_is_awaited_again_as_soon_as_it_is_heard():
    world = started()
    world.kill(W[1], restart_after_ms=3_000)
    world.run(3_000)
    (peer,) = world.worker(0).replica(0).peers(world.now)
    assert world.run_until(
        lambda: world.worker(0).replica(0).peers(world.now)[0].node != peer.node, 2_000
    )
    assert call(world, HIDE) is None
    assert synced(world, "intent") == W[:2]


def test_a_replica_that_has_lost_its_file_saves_as_soon_as_it_has_synced():
    world = started()
    assert call(world, HIDE) is None
    world.kill(W[1], restart_after_ms=None)
    del world.disks.files[W[1]]
    world.start(W[1])
    assert world.run_until(lambda: getattr(world.worker(1).replica(0), "is_ready", False), 5_000)
    world.run(50)
    assert synced(world, "intent") == W[:2]


def test_a_replica_that_wakes_from_a_stall_does_not_take_its_peer_for_silent():
    world = started()
    request = world.act(G[0], HIDE)
    world.pause(W[1])
    world.run(50)
    world.stall(5_000)
    world.run(100)
    assert request not in world.acted
    world.resume(W[1])
    assert world.run_until(lambda: request in world.acted, 3_000)
    assert synced(world, "intent") == W[:2]


def test_other_zones_are_never_awaited():
    world = started(1, zones="ab")
    world.pause("b/w0")
    assert time_to_confirm(world, HIDE) < 50


def test_without_disks_two_memories_count():
    world = started(has_disks=False)
    assert time_to_confirm(world, BLOCK) < 20
    assert in_memory(world, "hides/") == [0, 1]


@pytest.mark.parametrize("input_ms", [0, 5], ids=["quiet", "busy"])
@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("command", [HIDE, BLOCK, Revoke("ann"), WhenGone("seat", "ann")])
def test_a_caller_in_a_loop_waits_for_the_disk_and_the_network_alone(
    command, nodes, input_ms, monkeypatch
):
    monkeypatch.setattr(disks, "_WRITE_MS_MAX", 1)
    world = started(nodes)
    world.input_ms = input_ms
    waits = [time_to_confirm(world, replace(command, user=f"user{n}")) for n in range(300)]
    assert max(waits) <= 2 + 3 * (nodes - 1)


def test_many_callers_share_a_sync(monkeypatch):
    world, saves = started(), []
    carry_out = world.disks.carry_out
    monkeypatch.setattr(world.disks, "carry_out", lambda *save: saves.append(carry_out(*save)))
    requests = [world.act(G[0], Revoke(f"user{number}")) for number in range(200)]
    assert world.run_until(lambda: {*requests} <= {*world.acted}, 100)
    assert len(saves) <= 4


def test_a_save_that_has_no_room_for_all_records_confirms_nothing(monkeypatch):
    monkeypatch.setattr(disk_writer, "SAVED_ROWS_MAX", 3)
    world = started()
    assert call(world, Hide("ann", [f"user{number}" for number in range(9)])) is None
    assert synced(world, "hidden_from/user8") == synced(world, "hides/", "user8") == W[:2]


def apart(**options) -> tuple[World, int]:
    """Return a world whose gateway outlives its replica, and the number of that one's worker."""
    world = started(0, workers=2, gateways=2, replicas=2, **options)
    return world, W.index(home(world, 0))


def test_a_write_whose_replica_dies_after_its_acknowledgement_goes_to_the_next():
    world, first = apart()
    world.cut([W[0]], [W[1]])
    request = world.act(G[0], BLOCK)
    world.run(100)
    assert request not in world.acted
    world.kill(W[first], restart_after_ms=None)
    assert world.run_until(lambda: request in world.acted, 3_000)
    # The gateway does not follow bob, so it has no stamped copy of this record to forward.
    assert W[1 - first] in synced(world, "hides/", "bob")


@pytest.mark.parametrize("lost_ms", [0, 1_000])
def test_a_record_that_only_the_last_replica_had_is_forwarded_before_it_is_confirmed(
    lost_ms, monkeypatch
):
    """The second call finds the text in place, and so writes nothing.

    Unless the forwarded record is lost for a while, the save of the new claim takes it along.
    """
    world, first = apart()
    world.cut([G[1]], [W[1 - first]])
    watch(world, [0], users=["ann"])
    world.run(3_000)
    world.cut([W[0]], [W[1]])
    world.act(G[1], amend := AmendIntent("ann", Amend(text="lunch")))
    world.run(50)
    for name in (G[1], W[first]):
        world.kill(name, restart_after_ms=None)
    forwarded_at = []

    def lose_forwarded(_, message):
        bodies = message.bodies if isinstance(message, Segment) else ()
        if not any(isinstance(one, Operations) and one.forwarded_durable for one in bodies):
            return message
        forwarded_at.append(world.elapsed_ms)
        return message if world.elapsed_ms >= forwarded_at[0] + lost_ms else None

    alter(monkeypatch, world, lose_forwarded)
    assert call(world, amend, within_ms=3_000 + lost_ms) is None
    assert W[1 - first] in synced(world, "intent")


@pytest.mark.parametrize("seed", range(3))
def test_lost_and_repeated_messages_only_delay_a_confirmation(seed):
    world = started(seed=seed)
    world.set_faults(Faults(loss=0.1, duplication=0.2))
    for user in (f"user{number}" for number in range(20)):
        assert call(world, Choose(user, HIDE.intent), within_ms=5_000) is None
        assert synced(world, "intent", user) == W[:2]


def test_a_peer_that_is_in_contact_and_never_answers_causes_an_error(monkeypatch):
    world = started()
    alter(monkeypatch, world, lambda _, one: None if isinstance(one, GossipAck) else one)
    assert "not saved twice" in call(world, HIDE, within_ms=11_000).message


def test_a_worker_of_release_050_is_not_awaited_for_what_it_never_says(monkeypatch):
    def as_of_050(sender, message):
        if sender != W[1]:
            return message
        if isinstance(message, GossipPromise):
            return replace(message, can_save=False)
        if isinstance(message, Segment):
            old = [replace(one, verdicts=[], gives_verdicts=False) for one in message.bodies]
            return replace(message, bodies=old)
        return None if isinstance(message, GossipAck) and message.saved else message

    config = ClusterConfig(nodes=2, shards=1)
    world = World(config, seed=1, disks=True)
    alter(monkeypatch, world, as_of_050)
    world.run(2_500)
    assert time_to_confirm(world, HIDE) < 50
    assert call(world, BLOCK, gateway=1, within_ms=50) is None
