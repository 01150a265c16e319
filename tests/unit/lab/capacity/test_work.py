"""The counts of the capacity model, against arithmetic and against the real machines."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.ids import NodeName, ShardId, user_topic
from presence_actors.core.messages import (
    DURABLE,
    Changed,
    GossipDelta,
    GossipPromise,
    Operations,
    Segment,
    Worker,
)
from presence_actors.core.replica.records.user_records import last_seen_record
from presence_actors.core.shared.placement import (
    dealt,
    layout_of,
    placed_on,
    serving_replicas,
    shard_of,
)
from presence_actors.core.vocabulary import Bye, Patch, Set, Sub
from presence_actors.lab.capacity.model import Size, Workload, count_work, replica_skew
from presence_actors.lab.sim.cluster.world import World
from tests.unit.lab.capacity.pulse_traffic import simulate

ROOMS = Workload(users=100_000, rooms=5, room_size=20, changes_per_s=0.01)
SIZE = Size(nodes=10, shards=64, replicas=2)


def rows_in(message) -> int:
    match message:
        case Segment(bodies=bodies):
            return sum(map(rows_in, bodies))
        case GossipDelta(rows=rows) | Changed(rows=rows) | Operations(rows=rows):
            return len(rows)
    return 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "size",
    [Size(nodes=6, shards=32, replicas=3), Size(nodes=3, shards=4, replicas=2, zones=3)],
    ids=["three replicas", "three zones"],
)
def test_links_carry_as_many_rows_as_in_the_simulator(size, monkeypatch):
    users, zones, rng, rows = 60, tuple("abc"[: size.zones]), Random(1), Counter()
    config = ClusterConfig(nodes=size.nodes, shards=size.shards, replicas=size.replicas)
    world = World(config, zones=zones, check_every=1_000, encode_every=1_000)
    world.run(1_500)
    rooms = {}
    for user in range(users):
        gateways, zone = [rng.randrange(size.nodes)], rng.choice(zones)
        client = world.client(f"u{user}", gateways=gateways, zone=zone)
        rooms[client] = f"room:{user // 4}"
        client.ask(Set(topic=rooms[client], meta={}))
        client.ask(Sub(topics=[rooms[client]]))
    world.run(2_000)
    send = world._send

    def count(sender, to, messages):
        is_same_node = sender.name.replace("/g", "/w") == to.replace("/g", "/w")
        rows[is_same_node] += sum(map(rows_in, messages))
        send(sender, to, messages)

    monkeypatch.setattr(world, "_send", count)
    for client, room in rooms.items():
        client.ask(Patch(topic=room, meta={"n": 1}))
        world.run(23)
    world.run(1_000)

    work = count_work(Workload(users=users, rooms=1, room_size=4, changes_per_s=1), size)
    assert rows[False] == pytest.approx(size.zones * work["link_row"], rel=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_gateways_hold_and_look_up_as_many_users_as_in_the_simulator(nodes):
    size, rng = Size(nodes=nodes, shards=4, replicas=min(nodes, 2)), Random(1)
    config = ClusterConfig(nodes=nodes, shards=size.shards, replicas=size.replicas)
    world = World(config, check_every=10**9, encode_every=1_000)
    world.run(1_500)
    names = [f"u{user}" for user in range(6_000)]
    replicas = [item for node in range(nodes) for item in world.worker(node)._replicas.items()]
    for shard, replica in replicas:
        rows = [
            last_seen_record(topic, name, world.now.wall, "left")
            for name in names[::2]
            if shard_of(topic := user_topic("default", name), shards=size.shards) == shard
        ]
        replica.restore(rows, world.now, replace=False)
    for place, name in enumerate(names[:45]):
        friends = rng.sample(names[:45], 2) + rng.sample(names[45:], 150)
        world.client(name, gateways=[place % nodes]).ask(Sub(users=friends))
    world.run(2_000)
    views = [
        view for node in range(nodes) for view in world.gateway(node)._gateway.subscriptions.views()
    ]

    workload = Workload(users=45, watched=2, offline_watched=150, offline_users=5_955)
    work = count_work(replace(workload, stored_users=3_000, session_s=1), size, age_s=0)
    # A session has to look up the users that only it needs at its gateway.
    alone = [view for view in views if view.lists == 1 and not view.pins]
    counted = {
        "user_view": len(views),
        "subscription": sum(len(view.watchers) for view in views),
        "record": sum(len(replica._store.durable) for _, replica in replicas),
        "viewed_record": sum(len(view.rows[DURABLE]) for view in views),
        "lookup": len(alone),
        "loaded_record": sum(len(view.rows[DURABLE]) for view in alone),
    }
    assert counted == pytest.approx({term: work[term] for term in counted}, rel=0.1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("offline", "at_home"), [pytest.param(4_000, 0, marks=pytest.mark.long), (800, 0.8)]
)
def test_gateways_keep_as_many_users_as_in_the_simulator(offline, at_home):
    nodes, users, rng, knobs = 4, 24, Random(1), Knobs(interest_linger_ms=50)
    config = ClusterConfig(nodes=nodes, shards=4, knobs=knobs)
    world = World(config, check_every=10**9, encode_every=1_000)
    world.run(1_500)
    clients = []
    for step in range(4 * users):
        node = step % nodes
        homes = [node if rng.random() < at_home else rng.randrange(nodes) for _ in range(30)]
        friends = {f"off{rng.randrange(home, offline, nodes)}" for home in homes}
        clients.append(world.client(f"u{step % (2 * users)}", gateways=[node]))
        clients[-1].ask(Sub(users=sorted(friends)))
        if len(clients) > users:
            clients.pop(0).ask(Bye())
        world.run(15)
    world.run(1_000)
    views = sum(len([*world.gateway(n)._gateway.subscriptions.views()]) for n in range(nodes))

    workload = Workload(
        users=users, offline_watched=30, offline_users=offline, session_s=1, at_home=at_home
    )
    work = count_work(workload, Size(nodes=nodes, shards=4, replicas=2), age_s=3)
    assert views == pytest.approx(work["user_view"], rel=0.1)


@pytest.mark.parametrize("zones", [1, 2])
def test_with_homes_a_change_goes_to_one_gateway_of_each_zone(zones):
    size = replace(SIZE, zones=zones)
    none, most, every = (
        count_work(replace(ROOMS, at_home=share), size)["forward"] for share in (0, 0.9, 1)
    )
    assert none > most > every == pytest.approx(1_000)


@pytest.mark.slow
def test_sessions_cause_as_many_gossip_promises_as_in_the_simulator(monkeypatch):
    world = World(ClusterConfig(nodes=3, shards=32), check_every=10**9, encode_every=1_000)
    world.run(1_500)
    send, sent = world._send, Counter()

    def count(sender, to, messages):
        sent.update(map(type, messages))
        send(sender, to, messages)

    clients = []
    for step in range(120):
        if step == 60:
            monkeypatch.setattr(world, "_send", count)
        clients.append(world.client(f"u{step}", gateways=[step % 3]))
        if len(clients) > 10:
            clients.pop(0).ask(Bye())
        world.run(100)

    work = count_work(Workload(users=10, session_s=1), Size(nodes=3, shards=32, replicas=2))
    assert sent[GossipPromise] / 6 == pytest.approx(work["promise_message"], rel=0.2)


def test_a_view_keeps_tombstones_no_longer_than_a_replica():
    sessions = Workload(users=1_000, watched=500, session_s=92 * 60)
    assert count_work(sessions, SIZE)["tombstone"] == pytest.approx(1_000 * (2 + 10), rel=0.01)


def test_the_beats_of_a_node_grow_with_the_other_nodes():
    few, many = (count_work(ROOMS, replace(SIZE, nodes=n))["beat"] / n for n in (2, 11))
    assert many == pytest.approx(10 * few)


@pytest.mark.parametrize("pulse_ms", [125, 500])
@pytest.mark.long
def test_a_pulse_has_as_many_frames_and_messages_as_in_the_simulator(pulse_ms):
    counted, size = simulate(6, pulse_ms), Size(nodes=6, shards=12, replicas=2)
    workload = Workload(users=120, watched=100, status_changes_per_s=8 * 6 / 120)
    work = count_work(workload, size, knobs=Knobs(pulse_ms=pulse_ms))
    # The model has the promises of idle replicas in the cost of a replica.
    frames, promises = work["frame"] + work["pulse_frame"], work["promise"]
    assert frames <= counted.frames <= frames + promises
    messages = work["link_message"] + work["pulse_message"] + promises
    assert messages == pytest.approx(counted.messages, rel=0.1)


def test_each_zone_stores_and_merges_everything_but_serves_only_its_part():
    one, four = (count_work(ROOMS, replace(SIZE, zones=zones)) for zones in (1, 4))
    assert one["row"] == four["row"] == 100_000 * 6 * 2
    assert one["merge"] == four["merge"] == 1_000 * 2
    assert (four["connection"], four["write"]) == (25_000, 250)


@pytest.mark.parametrize(("nodes", "gateways"), [(1, 1), (2, 2), (4_000, 20)])
def test_a_change_goes_to_each_gateway_with_a_subscriber(nodes, gateways):
    work = count_work(ROOMS, Size(nodes=nodes, shards=16, replicas=1))
    assert work["forward"] == pytest.approx(1_000 * gateways, rel=0.01)
    assert work["delivered_row"] == 1_000 * 20


def test_a_quiet_node_has_a_tick_for_each_change_and_a_busy_one_has_33_batches_a_second():
    alone = Size(nodes=1, shards=16, replicas=1)
    quiet = count_work(replace(ROOMS, users=1_000), alone, busy=0)
    assert (quiet["tick"], quiet["batch"]) == pytest.approx((10, 0), rel=0.02)
    for busy in (0.25, 1):
        assert count_work(ROOMS, alone, busy=busy)["batch"] == pytest.approx(busy * 1_000 / 30)


def test_a_busy_room_sends_many_changes_in_one_frame():
    work = count_work(Workload(users=1_000, rooms=1, room_size=1_000, changes_per_s=1), SIZE)
    assert work["delivered_row"] / work["delivery"] == pytest.approx(30)


def test_a_session_writes_each_entry_when_it_starts_and_when_it_ends():
    sessions = replace(ROOMS, changes_per_s=0, devices=2, watched=3, session_s=1_000)
    work = count_work(sessions, SIZE)
    assert (work["connect"], work["write"], work["subscribe"]) == (200, 200 * 12, 200 * 5)
    assert work["watch"] == 200 * 3
    # Each of a room's 40 subscribers gets a join and a leave, and the newcomer a snapshot.
    assert (work["entry_row"], work["leave_row"]) == (200 * 5 * (40 + 40), 200 * 5 * 40)


def test_tombstones_grow_until_replicas_and_views_reach_their_limits():
    sessions = Workload(users=1_000, rooms=1, room_size=1_000, session_s=3_600)
    young, old, older = (
        count_work(sessions, SIZE, age_s=age_s)["tombstone"] for age_s in (60, 1e6, 1e7)
    )
    assert 0 < young < old == older


@pytest.mark.parametrize(("nodes", "shards"), [(2, 16), (10, 64), (50, 256)])
def test_the_skew_is_that_of_the_real_placement(nodes, shards):
    workers = [Worker(NodeName(f"a/w{index}"), str(index)) for index in range(nodes)]
    layout = dealt(layout_of(workers, replicas=2), shards=shards)
    placed = Counter(name for shard in range(shards) for name in placed_on(ShardId(shard), layout))
    skew = replica_skew(ROOMS, Size(nodes=nodes, shards=shards, replicas=2))
    assert skew == pytest.approx(max(placed.values()) * nodes / (2 * shards))
    served = Counter(filter(None, serving_replicas(layout, shards=shards)))
    skew = replica_skew(ROOMS, Size(nodes=nodes, shards=shards, replicas=2), serving=True)
    assert skew == pytest.approx(max(served.values()) * nodes / shards if served else 1)


def test_one_room_falls_on_the_replicas_of_one_shard():
    hall = Workload(users=9_000, rooms=1, room_size=9_000)
    assert (replica_skew(hall, SIZE), replica_skew(hall, SIZE, serving=True)) == (10 / 2, 10)
