"""With more nodes than replicas, one replica serves each shard, and the other is a spare."""

from collections import Counter
from functools import partial

import pytest
from msgspec.structs import replace

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import user_topic
from presence_actors.core.messages import DURABLE, PRESENCE, GossipDelta, GossipPromise
from presence_actors.core.replica.peers.gossip import Gossip
from presence_actors.core.session.interface import MessageCame
from presence_actors.core.shared.placement import members_of, serving_replicas, shard_of
from presence_actors.core.vocabulary import Bye, Intent, Listen, Ok, Set, Speak, Sub
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.cluster.world import World
from tests.simulation.steering import ROOM, asks, status_frames, statuses, watch
from tests.simulation.test_sick_machine import machines
from tests.simulation.zone_traffic import Crossings

pytestmark = pytest.mark.simulation

KNOBS = Knobs()
SHARDS = 4
USERS = [f"user{number}" for number in range(12)]


class Deltas(TrafficMeter):
    """Counts the deltas of each map from now on."""

    def __init__(self, world):
        super().__init__(frozenset())
        self.count = Counter()
        world.network.meter = self

    def note(self, _now, _sender, _to, messages):
        self.count.update(one.map for one in messages if isinstance(one, GossipDelta))


def cluster(nodes=4, *, zones="a", **options):
    config = ClusterConfig(nodes=nodes, shards=SHARDS, **options)
    world = World(config, seed=1, zones=tuple(zones), disks=True, check_every=500)
    world.webhooks = []

    def accept(worker, notify, answer):
        world.webhooks.append((worker.rpartition("/")[0], notify.user, notify.status))
        world.after(5, lambda: answer(NoticeAnswered(notify.shard, notify.id, True)))

    world.notified = accept
    world.run(5_000)
    return world


def replicas_for(world, user):
    """Return the serving replica of a user's shard, and the spare."""
    layout, shard = world.supervisors["a"].layout, shard_of(user_topic("default", user), shards=4)
    serving = serving_replicas(layout, shards=SHARDS)[shard]
    return serving, next(one for one in members_of(shard, layout) if one != serving)


def workers_at(world, gateway):
    return tuple(one.worker for one in world.gateway(gateway).inspect().attachments)


def attachments(world):
    return {workers_at(world, gateway) for gateway in range(4)}


def elsewhere(worker):
    return (int(worker[-1]) + 1) % 4


@pytest.mark.slow
def test_all_gateways_use_the_serving_replicas_and_return_a_minute_after_a_restart():
    world = cluster()
    serving = serving_replicas(world.supervisors["a"].layout, shards=SHARDS)
    assert attachments(world) == {serving}
    assert len(set(serving)) == 4
    world.client("ann", gateways=[1])
    friend = watch(world, [2], users=["ann"], topics=[])
    world.kill("a/w0", restart_after_ms=2_000)
    world.run(50_000)
    assert not any("a/w0" in workers_at(world, gateway) for gateway in (1, 2, 3))
    world.run(15_000)
    assert attachments(world) == {serving}
    assert statuses(friend, "ann") == ["online"]


@pytest.mark.parametrize(("nodes", "is_batched"), [(2, False), (4, True)])
def test_a_spare_gets_entries_with_the_idle_rounds(nodes, is_batched):
    world = cluster(nodes)
    ann, friend = world.client("ann", gateways=[1]), watch(world, [0], users=["ann"], topics=[])
    world.run(1_000)
    deltas = Deltas(world)
    for status in ["away", "online"] * 4:
        ann.ask(Set(status=status))
        world.run(60)
        assert statuses(friend, "ann")[-1] == status
    assert (deltas.count[PRESENCE] <= 2) == is_batched


@pytest.mark.slow
def test_no_gateway_returns_to_a_node_that_stalls_again_and_again():
    world = cluster()
    for _ in range(4):
        world.pause("a/w0")
        world.run(2_500)
        world.resume("a/w0")
        world.run(6_000)
        assert not any("a/w0" in workers_at(world, gateway) for gateway in (1, 2, 3))


def test_a_gateway_at_the_spare_gets_changes_at_once():
    world = cluster()
    serving, spare = replicas_for(world, "ann")
    here, there = int(spare[-1]), int(serving[-1])
    ann, friend = world.client("ann", gateways=[there]), watch(world, [here], users=["ann"])
    world.cut([f"a/g{here}"], [serving])
    world.run(4_000)
    shard = shard_of(user_topic("default", "ann"), shards=SHARDS)
    assert workers_at(world, here)[shard] == spare
    for status in ["away", "online"] * 4:
        ann.ask(Set(status=status))
        world.run(60)
        assert statuses(friend, "ann")[-1] == status


@pytest.mark.parametrize("after_ms", [0, 30, 100, 240])
def test_the_loss_of_a_serving_replica_loses_no_confirmed_write_and_no_change(after_ms):
    world = cluster()
    serving, spare = replicas_for(world, "ann")
    same = [one for one in USERS if replicas_for(world, one)[0] == serving]
    ann, *others = (world.client(one, gateways=[elsewhere(serving)]) for one in ["ann", *same])
    world.run(1_000)
    request = ann.ask(Intent(status="dnd"))
    while request not in ann.answers:
        world.run(1)
    assert isinstance(ann.answers[request], Ok)
    shard = shard_of(user_topic("default", "ann"), shards=SHARDS)
    records = world.processes[spare].worker.replica(shard).maps()[DURABLE]
    assert records.topic_rows(user_topic("default", "ann"))
    others[0].ask(Bye())
    others[1].ask(Set(status="away"))
    world.run(after_ms)
    world.kill(serving, restart_after_ms=None)
    world.run(3_000)
    friend = watch(world, [int(spare[-1])], users=["ann", *same[:2]], topics=[])
    assert [statuses(friend, one)[-1] for one in ["ann", *same[:2]]] == ["dnd", "offline", "away"]


#: {how she goes: the seconds of the promise's table}. She may have returned to a lost machine.
WAITS = {
    "crash": {"bye": 3, "breaks": 16, "silent": 76, "vanishes": 79},
    "power": {"bye": 24, "breaks": 100, "silent": 100, "vanishes": 100},
}


@pytest.mark.long
@pytest.mark.parametrize("fault", WAITS)
def test_the_times_of_the_promise_hold_after_the_loss_of_a_serving_replica_among_eight(fault):
    world = machines(8)
    world.check_every = world.encode_every = 100_000
    lost, _ = replicas_for(world, "ann")
    names = (f"user{number}" for number in range(100))
    served = (one for one in names if replicas_for(world, one)[0] == lost)
    users, place = dict(zip(WAITS[fault], served, strict=False)), int(lost[-1])
    clients = {
        way: world.client(user, gateways=[place if way == "vanishes" else (place + 1) % 8])
        for way, user in users.items()
    }
    friend = watch(world, [(place + 2) % 8], users=users.values(), topics=[])
    world.run(3_000)
    assert {one.status for one in friend.machine.statuses.values()} == {"online"}
    clients["breaks"].vanish()
    clients["silent"].freeze()
    clients["vanishes"].freeze()
    world.run(100)
    began = world.elapsed_ms
    if fault == "power":
        world.power_off(lost)
    else:
        world.kill(lost, restart_after_ms=2_000)
    clients["bye"].ask(Bye())
    for way, seconds in WAITS[fault].items():

        def is_gone(user=users[way]):
            return any(
                one.status == "offline" and one.certain for one in status_frames(friend, user)
            )

        assert world.run_until(is_gone, began + 1_000 * seconds - world.elapsed_ms), way


@pytest.mark.slow
def test_messages_come_once_while_all_gateways_return_to_the_serving_replica():
    world = cluster()
    layout = world.supervisors["a"].layout
    serving = serving_replicas(layout, shards=SHARDS)[shard_of(f"default/{ROOM}", shards=SHARDS)]
    others = [number for number in range(4) if f"a/w{number}" != serving]
    speakers = [world.client(f"ann{number}", gateways=[others[number % 3]]) for number in range(12)]
    for one in speakers:
        one.ask(Set(topic=ROOM, meta={}))
    bob = world.client("bob", gateways=[others[0]])
    bob.ask(Listen(topic=ROOM))
    world.run(1_000)
    world.kill(serving, restart_after_ms=2_500)
    world.run(62_000)
    assert not any(serving in one for one in map(partial(workers_at, world), others))
    for number in range(1_000):
        speakers[number % 12].ask(Speak(topic=ROOM, event="line", payload=number))
        world.run(3)
    world.run(100)
    assert all(serving in one for one in map(partial(workers_at, world), others))
    heard = [one.frame.payload for _, one in bob.told if isinstance(one, MessageCame)]
    assert sorted(heard) == [*range(1_000)]


def test_the_serving_replica_sends_the_webhooks_and_the_spare_takes_over():
    world = cluster(webhook="http://127.0.0.1/hook")
    clients = [world.client(user, gateways=[1]) for user in USERS]
    world.run(5_000)
    assert sorted(world.webhooks) == sorted((replicas_for(world, u)[0], u, "online") for u in USERS)
    world.webhooks.clear()
    world.kill("a/w0", restart_after_ms=None)
    world.run(5_000)
    for client in clients:
        assert isinstance(asks(world, client, Intent(status="dnd")), Ok)
    world.run(5_000)
    senders = {u: next(one for one in replicas_for(world, u) if one != "a/w0") for u in USERS}
    assert sorted(world.webhooks) == sorted((senders[user], user, "dnd") for user in USERS)


def test_beside_a_replica_of_release_0_5_0_the_smallest_name_leads(monkeypatch):
    promises = Gossip.promises

    def as_before(*arguments, **options):
        return [
            (to, replace(one, is_spare=None) if isinstance(one, GossipPromise) else one)
            for to, one in promises(*arguments, **options)
        ]

    monkeypatch.setattr(Gossip, "promises", as_before)
    world = cluster(webhook="http://127.0.0.1/hook")
    for user in USERS:
        world.client(user, gateways=[1])
    world.run(5_000)
    first = {user: min(replicas_for(world, user)) for user in USERS}
    assert any(first[user] != replicas_for(world, user)[0] for user in USERS)
    assert sorted(world.webhooks) == sorted((first[user], user, "online") for user in USERS)


def test_a_change_crosses_to_another_zone_once_between_the_serving_replicas():
    world = cluster(zones="ab")
    clients = [world.client(user, gateways=[1]) for user in USERS]
    friend = world.client("friend", gateways=[2], zone="b")
    friend.ask(Sub(users=USERS))
    world.run(3_000)
    crossings = Crossings(world)
    for client in clients:
        client.ask(Set(status="away"))
    world.run(KNOBS.gossip_idle_ms + 60)
    assert {statuses(friend, user)[-1] for user in USERS} == {"away"}
    world.run(1_000)
    assert crossings.rows == len(USERS)


@pytest.mark.parametrize("lost", [1, 2])
def test_a_list_shows_a_hidden_user_like_an_absent_one_while_their_shard_changes_replicas(lost):
    world = cluster()
    replicas = replicas_for(world, "ann")
    absent = next(one for one in USERS if replicas_for(world, one) == replicas)
    here = next(one for one in range(4) if f"a/w{one}" not in replicas)
    asks(world, world.client("ann", gateways=[here]), Intent(status="invisible"), within_ms=1_000)
    friend = watch(world, [here], users=[], topics=[])
    for replica in replicas[:lost]:
        world.kill(replica, restart_after_ms=None)
    while all(one.attached for one in world.gateway(here).inspect().attachments):
        world.run(1)
    friend.ask(Sub(users=["ann", absent]))
    for _ in range(400):
        world.run(10)
        assert statuses(friend, "ann") == statuses(friend, absent)
    assert statuses(friend, "ann")[-1] == ("offline" if lost == 1 else "unknown")
