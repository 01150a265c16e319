"""To its watcher, a block looks exactly like an orderly goodbye, whatever the user does afterwards.

Each situation runs in two worlds with the same seed. In one, ann is hidden from eve. In the other,
all of ann's devices send `Bye` at that moment.
"""

import msgspec
import pytest

from presence_actors.config import ClusterConfig
from presence_actors.core.commands import (
    Command,
    Hide,
    Privacy,
    ReadPrivacy,
    Revoke,
    ShareLastSeen,
)
from presence_actors.core.effects import Answer, CommandResult
from presence_actors.core.events import QueryReceived
from presence_actors.core.ids import NodeName, RequestId
from presence_actors.core.vocabulary import Bye, Identity, Intent, Set, Sub, Unset
from presence_actors.lab.sim.cluster import network
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.short_knobs import ALL_OVER_MS
from tests.simulation.test_invisible import (
    ROOMS,
    SITUATIONS,
    SOON_MS,
    Scene,
    Situation,
    Watcher,
    begin,
    bursts,
    cut,
    heal,
    tiered,
)

pytestmark = pytest.mark.simulation

HIDE = Hide("ann", ["eve"])
LIFT = Hide("ann", ["eve"], hidden=False)


def done(world: World, gateway: str, command: Command) -> CommandResult:
    request = world.act(NodeName(gateway), command)
    assert world.run_until(lambda: request in world.acted, 3_000)
    assert world.acted[request].refusal is None
    return world.acted[request]


def asks(world: World, gateway: str, rooms: list[str], **options: object) -> RequestId:
    request = RequestId(next(world._requests))
    options = {"users": ["ann"], "identity": Identity("default", "eve"), **options}
    world._post(world.processes[gateway], QueryReceived(request, "default", rooms, **options))
    return request


def polls(world: World, gateway: str, rooms: list[str] = ROOMS, **options: object) -> Answer:
    request = asks(world, gateway, rooms, **options)
    assert world.run_until(lambda: request in world.answers, 2_000)
    return world.answers[request]


def keeps_busy(scene: Scene) -> None:
    """Let ann do all that a watcher could notice, unless she has left."""
    steps = [
        Set(topic=ROOMS[2], meta={"a": 1}),
        Intent(status="dnd", text="hi"),
        Set(status="away"),
    ]
    steps += [Unset(topic=ROOMS[0]), Intent(status="invisible"), Intent(), Bye()]
    for step in steps:
        if scene.hides:
            scene.devices[0].ask(step)
        scene.world.run(200)


def run_situation(situation: Situation, *, hides: bool) -> tuple[dict, dict]:
    scene, watchers = begin(situation.at, hides=hides)
    world = scene.world
    situation.before(scene)
    moment = world.elapsed_ms
    if hides:
        world.act(NodeName("a/g0"), HIDE)
    for device in () if hides else scene.devices:
        device.ask(Bye())
    world.run(SOON_MS)
    situation.after(scene)
    answers = {name: [] for name in watchers}
    for span_ms in (1_000, ALL_OVER_MS):
        world.run(span_ms)
        for name, watcher in watchers.items():
            answer = polls(world, name)
            rooms = [(one.quality, one.entries, one.unreachable) for one in answer.topics]
            answers[name] += [timeless(answer.users[0], world, moment), rooms]
            answers[name].append(watcher.local_state()[1])
    frames = {
        name: [(at, timeless(frame, world, moment)) for at, frame in one.frames if at >= moment]
        for name, one in watchers.items()
    }
    return frames, answers


def timeless(frame: object, world: World, moment: int) -> object:
    """Replace a last-seen time by whether it is that of `moment`."""
    if getattr(frame, "last_seen", None) is None:
        return frame
    after_ms = frame.last_seen - (world.now.wall - world.elapsed_ms + moment)
    return msgspec.structs.replace(frame, last_seen=0 <= after_ms < SOON_MS)


BLOCKED = {"she goes on": Situation(["a/g0"], after=keeps_busy), **SITUATIONS}


@pytest.mark.slow
@pytest.mark.parametrize("name", tiered(BLOCKED, "one device", "reconnects", "a worker dies"))
def test_s_invis_a_block_looks_like_a_goodbye(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Guarantee G8.

    Invariant A19.
    """
    monkeypatch.setattr(network, "_JITTER_MS", 0)
    blocked, gone = (run_situation(BLOCKED[name], hides=hides) for hides in (True, False))
    assert blocked[1] == gone[1]
    if name in ("watchers are away", "her gateway dies"):
        return  # A watcher that resumes this soon gets a snapshot in place of a diff.
    for gateway, frames in blocked[0].items():
        assert [net for _, net in bursts(frames)] == [net for _, net in bursts(gone[0][gateway])]


def sees_ann(watcher: Watcher) -> bool:
    machine = watcher.client.machine
    is_in_room = bool(machine.entries(ROOMS[0]))
    assert is_in_room == (machine.statuses["ann"].status != "offline")
    return is_in_room


@pytest.mark.slow
def test_only_the_named_watcher_loses_sight_and_lifting_restores_it() -> None:
    scene, watchers = begin(["a/g0"])
    world = scene.world
    done(world, "a/g1", HIDE)
    world.run(500)
    assert not any(map(sees_ann, watchers.values()))
    other = polls(world, "b/g0", identity=Identity("default", "max"))
    assert (other.users[0].status, len(other.topics[0].entries)) == ("online", 1)
    assert done(world, "b/g1", ReadPrivacy("ann")).privacy == Privacy(
        ["eve"], shares_last_seen=True
    )
    done(world, "b/g0", LIFT)
    world.run(500)
    assert all(map(sees_ann, watchers.values()))
    assert done(world, "a/g0", ReadPrivacy("ann")).privacy.hidden_from == []


@pytest.mark.slow
def test_a_repeated_block_keeps_its_goodbye() -> None:
    world = begin(["a/g0"])[0].world
    done(world, "a/g0", HIDE)
    world.run(2_000)
    before = polls(world, "a/g0").users
    done(world, "b/g0", HIDE)
    world.run(500)
    assert polls(world, "a/g0").users == before


@pytest.mark.slow
@pytest.mark.parametrize("private_first", [True, False])
def test_of_two_sides_of_a_partition_the_more_private_wins(private_first: bool) -> None:
    scene, watchers = begin(["a/g0"])
    world, private, public = scene.world, ShareLastSeen("ann", False), ShareLastSeen("ann", True)
    for command in (HIDE, private):
        done(world, "a/g0", command)
    world.run(500)
    cut(scene)
    sides = [("a/g0", (HIDE, private)), ("b/g0", (LIFT, public))]
    for gateway, commands in sides if private_first else reversed(sides):
        for command in commands:
            done(world, gateway, command)
        world.run(1_000)
    assert sees_ann(watchers["b/g0"])
    heal(scene)
    world.run(3_000)
    assert not any(map(sees_ann, watchers.values()))
    assert done(world, "b/g0", ReadPrivacy("ann")).privacy == Privacy(["eve"], False)


@pytest.mark.slow
def test_a_private_last_seen_time_is_shown_to_no_watcher_until_it_is_shared_again() -> None:
    scene, watchers = begin(["a/g0"])
    done(scene.world, "a/g0", ShareLastSeen("ann", shared=False))
    scene.devices[0].ask(Bye())
    scene.world.run(500)
    statuses = watchers["b/g1"].client.machine.statuses
    assert (statuses["ann"].status, statuses["ann"].last_seen) == ("offline", None)
    assert polls(scene.world, "a/g1").users[0].last_seen is None
    done(scene.world, "a/g0", ShareLastSeen("ann", shared=True))
    scene.world.run(500)
    assert polls(scene.world, "b/g1").users[0].last_seen is None
    ann = scene.world.client("ann", gateways=[0])
    scene.world.run(500)
    ann.ask(Bye())
    scene.world.run(500)
    assert watchers["b/g1"].client.machine.statuses["ann"].last_seen is not None


@pytest.mark.slow
def test_a_long_poll_wakes_for_a_block_but_not_for_the_hidden_user() -> None:
    scene, _ = begin(["a/g0"])
    world, options = scene.world, {"users": [], "wait_ms": 5_000}
    cursor = polls(world, "a/g1", ROOMS[:1], users=[]).topics[0].cursor
    request = asks(world, "a/g1", ROOMS[:1], cursor=cursor, **options)
    done(world, "a/g0", HIDE)
    world.run(500)
    (room,) = world.answers[request].topics
    assert (room.entries, room.resumed) == ([], False)
    request = asks(world, "a/g1", ROOMS[:1], cursor=room.cursor, **options)
    keeps_busy(scene)
    assert request not in world.answers
    world.run(5_000)
    (room,) = world.answers[request].topics
    assert (room.entries, room.leaves, room.resumed, room.check) == ([], [], True, "0")


def test_rules_reach_a_gateway_whose_replica_is_cut_off_from_the_one_that_has_them() -> None:
    """Gateway g1 can reach both replicas, and relays the rules to its own.

    Guarantee G9.
    """
    config = SimConfig(workers=2, gateways=2, shards=2, replicas=2)
    world = World(config, seed=1)
    world.run(3_000)
    assert {one.worker for one in world.gateway(1).inspect().attachments} == {"a/w1"}
    eve, ann, bob = Watcher(world, "a/g1"), *(world.client(u, gateways=[1]) for u in ("ann", "bob"))
    ann.ask(Set(topic=ROOMS[0], meta={}))
    bob.ask(Sub(topics=ROOMS))
    world.run(1_000)
    assert sees_ann(eve)
    world.cut([NodeName("a/w0")], [NodeName("a/w1")])
    done(world, "a/g0", HIDE)
    done(world, "a/g0", Revoke("bob"))
    world.run(4_500)
    assert not sees_ann(eve)
    assert bob.closed or bob.link is None


def test_a_node_that_restarts_behind_a_cut_gets_the_rules_before_it_notices_the_cut() -> None:
    world = World(ClusterConfig(nodes=3, shards=1, replicas=3), seed=1)
    world.run(3_000)
    world.cut([NodeName("a/w0"), NodeName("a/w2"), NodeName("a/g2")], [NodeName("a/w1")])
    done(world, "a/g1", HIDE)
    world.kill(NodeName("a/w0"), restart_after_ms=100)
    world.run(2_000)
    assert world.worker(0).replica(0).maps()[1].get(("default/user:eve", "eve", "hides/ann"))


@pytest.mark.slow
def test_a_revocation_crosses_two_unsynced_replicas_that_are_cut_apart() -> None:
    world = World(ClusterConfig(nodes=2, shards=1), seed=1, disks=True)
    world.run(3_000)
    world.cut(["a/w0"], ["a/w1"])
    for name in ("a/w0", "a/w1"):
        world.kill(name, restart_after_ms=100)
    world.run(10_000)
    devices = [world.client("ann", gateways=[gateway]) for gateway in (0, 1)]
    world.run(2_000)
    connected = [world.processes[name].clients.copy() for name in ("a/g0", "a/g1")]
    assert [len(one) for one in connected] == [1] * len(devices)
    done(world, "a/g1", Revoke("ann"))
    world.run(5_000)
    assert world.processes["a/g0"].clients.keys().isdisjoint(connected[0])
