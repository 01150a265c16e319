"""To a watcher, turning `invisible` looks exactly like an orderly goodbye.

Each situation runs in two worlds with the same seed. In one, ann turns invisible. In the other, all
her devices send `Bye` at that moment. Watchers at all gateways must receive the same frames and the
same answers to polls.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import msgspec
import pytest

from presence_actors.core.effects import Answer
from presence_actors.core.events import QueryReceived
from presence_actors.core.ids import NodeName, RequestId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.session.interface import ServerSent
from presence_actors.core.vocabulary import (
    Bye,
    Diff,
    Intent,
    ServerMessage,
    Set,
    Snap,
    StatusFrame,
    Sub,
    ViewFrame,
)
from presence_actors.lab.sim.cluster import network
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import long_cases
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS

pytestmark = pytest.mark.simulation

ROOMS: Final = ["room:lobby", "room:yard", "room:attic"]
#: The timing tolerance. The intent reaches gateways one after another, as goodbyes would.
SOON_MS: Final = 150
PresenceFrame = StatusFrame | Diff | Snap | ViewFrame


class Scene(NamedTuple):
    """A world with ann's devices and her watchers."""

    world: World
    watchers: list[Client]
    devices: list[Client]
    hides: bool

    def reconnects(self, *devices: int) -> None:
        """Drop the connections of these devices, unless ann has left."""
        for index in devices if self.hides else ():
            self.world.drop(self.devices[index])


def nothing(scene: Scene) -> None:
    """Do nothing."""


class Situation(NamedTuple):
    """Ann's gateways, and the steps before and after she disappears."""

    at: list[str]
    before: Callable[[Scene], None] = nothing
    after: Callable[[Scene], None] = nothing


def processes(world: World, zone: str) -> list[NodeName]:
    return [name for name in world.processes if name.startswith(f"{zone}/")]


def cut(scene: Scene) -> None:
    scene.world.cut(processes(scene.world, "a"), processes(scene.world, "b"))
    scene.world.run(2 * KNOBS.unreachable_after_ms)


def cut_and_heal(scene: Scene) -> None:
    cut(scene)
    scene.world.heal()


def heal(scene: Scene) -> None:
    scene.world.heal()


def come_and_go(scene: Scene) -> None:
    for _ in range(3):
        scene.reconnects(0, 1)
        scene.world.run(700)


def watchers_return(scene: Scene) -> None:
    """Disconnect the watchers, which resume with cursors after ann has disappeared."""
    for watcher in scene.watchers:
        scene.world.drop(watcher)


def kill(*names: str) -> Callable[[Scene], None]:
    def carry_out(scene: Scene) -> None:
        for name in names:
            scene.world.kill(NodeName(name), restart_after_ms=500)

    return carry_out


SITUATIONS: Final = {
    "one device": Situation(["a/g0"]),
    "two devices": Situation(["a/g0", "a/g1"]),
    "two zones": Situation(["a/g0", "b/g0"]),
    "a cut after it": Situation(["a/g0", "b/g0"], after=cut_and_heal),
    "in a cut": Situation(["a/g0"], before=cut, after=heal),
    "watchers are away": Situation(["a/g0", "a/g1"], before=watchers_return),
    "reconnects": Situation(["a/g0", "a/g1"], after=come_and_go),
    "her gateway dies": Situation(["a/g0"], after=kill("a/g0")),
    "a worker dies": Situation(["a/g0", "a/g1"], after=kill("a/w0")),
}


class Watcher:
    """A client that records the frames it receives."""

    def __init__(self, world: World, gateway: str) -> None:
        self.frames: list[tuple[int, PresenceFrame]] = []
        self.client = world.newcomer("eve", gateways=[NodeName(gateway)], device="desktop")
        original = self.client.post

        def post(event: object) -> None:
            if isinstance(event, ServerSent) and isinstance(event.message, PresenceFrame):
                self.frames.append((world.elapsed_ms, bare(event.message)))
            original(event)

        self.client.post = post
        self.client.ask(Sub(topics=ROOMS, users=["ann"]))

    def local_state(self) -> object:
        machine = self.client.machine
        rooms = [(machine.entries(room), machine.view(room)) for room in ROOMS]
        return machine.statuses, rooms


def bare(message: ServerMessage) -> ServerMessage:
    """Strip the cursor, which is opaque, and the time of the last gossip before a partition."""
    if isinstance(message, Diff | Snap):
        return msgspec.structs.replace(message, cursor=None)
    if isinstance(message, StatusFrame | ViewFrame) and message.as_of is not None:
        return msgspec.structs.replace(message, as_of=WallMs(0))
    return message


def polls(world: World, gateway: str, rooms: list[str], cursor: str | None = None) -> Answer:
    request = RequestId(next(world._requests))
    event = QueryReceived(request, "default", rooms, [UserId("ann")], cursor=cursor)
    world._post(world.processes[NodeName(gateway)], event)
    assert world.run_until(lambda: request in world.answers, 2_000)
    answer: Answer = world.answers[request]
    return answer


def polled(world: World, gateway: str) -> object:
    answer = polls(world, gateway, ROOMS)
    return answer.users, [msgspec.structs.replace(one, cursor=None) for one in answer.topics]


def begin(at: list[str], *, hides: bool = True) -> tuple[Scene, dict[str, Watcher]]:
    """Start two zones with a watcher at each gateway, and a device of ann at each of `at`."""
    config = SimConfig(workers=2, gateways=2, shards=4, replicas=2, knobs=KNOBS)
    world = World(config, seed=1, zones=("a", "b"))
    world.run(3_000)
    watchers = {name: Watcher(world, name) for name in world.processes if "/g" in name}
    devices = []
    for index, gateway in enumerate(at):
        other = [name for name in processes(world, gateway[0]) if "/g" in name and name != gateway]
        device = world.newcomer("ann", gateways=[NodeName(gateway), *other], device=f"d{index}")
        for room in ROOMS[index : index + 2]:
            device.ask(Set(topic=room, meta={}))
        devices.append(device)
    world.run(1_000)
    return Scene(world, [one.client for one in watchers.values()], devices, hides), watchers


def run_situation(situation: Situation, *, hides: bool) -> tuple[dict[str, list], dict[str, list]]:
    """Return the frames and answers that watchers receive after ann disappears."""
    scene, watchers = begin(situation.at, hides=hides)
    world, devices = scene.world, scene.devices
    situation.before(scene)
    moment = world.elapsed_ms
    if hides:
        devices[0].ask(Intent(status="invisible"))
    else:
        for device in devices:
            device.ask(Bye())
    world.run(SOON_MS)
    answers: dict[str, list] = {name: [] for name in watchers}
    situation.after(scene)
    for span_ms in (1_000, ALL_OVER_MS):
        world.run(span_ms)
        for name in watchers:
            answers[name] += [polled(world, name), watchers[name].local_state()]
    told = {
        name: [(at - moment, frame) for at, frame in watcher.frames if at >= moment]
        for name, watcher in watchers.items()
    }
    return told, answers


def bursts(frames: list[tuple[int, PresenceFrame]]) -> list[tuple[int, dict[str, object]]]:
    """Group frames into bursts, and return the start time and net effect of each."""
    found: list[tuple[int, dict[str, object]]] = []
    last = -SOON_MS
    for at, frame in frames:
        if at - last >= SOON_MS:
            found.append((at, {}))
        last, net = at, found[-1][1]
        if isinstance(frame, Diff):
            moved = net.setdefault(frame.topic, [])
            moved += [("joins", entry) for entry in (*frame.joins, *frame.updates)]
            moved += [("leaves", leave) for leave in frame.leaves]
            moved.sort(key=lambda one: one[1].ref)
            net[f"check of {frame.topic}"] = frame.check
        else:
            name = frame.user if isinstance(frame, StatusFrame) else getattr(frame, "scope", "")
            net[f"{type(frame).__name__} {name}"] = frame
    return found


def tiered(names: Iterable[str], *further: str) -> list[object]:
    """Leave these situations to the long run, and those with which another one begins."""
    long = ("two devices", "two zones", *further)
    return [*(name for name in names if name not in long), *long_cases(*long)]


@pytest.mark.slow
@pytest.mark.parametrize("name", tiered(SITUATIONS))
def test_hiding_looks_like_a_goodbye(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Guarantee G8.

    Invariant A15.
    """
    monkeypatch.setattr(network, "_JITTER_MS", 0)
    hidden, gone = (run_situation(SITUATIONS[name], hides=hides) for hides in (True, False))
    assert hidden[1] == gone[1]
    if name == "one device":
        assert hidden[0] == gone[0]
    for gateway, frames in hidden[0].items():
        mine, others = bursts(frames), bursts(gone[0][gateway])
        assert [net for _, net in mine] == [net for _, net in others], gateway
        assert all(abs(a[0] - b[0]) < SOON_MS for a, b in zip(mine, others, strict=True))


def sightings_since(watchers: dict[str, Watcher], moment: int) -> list[str]:
    """Describe the frames since `moment` that show ann as present or as leaving."""
    found = []
    for name, watcher in watchers.items():
        for at, frame in watcher.frames:
            if at < moment:
                continue
            if isinstance(frame, Diff):
                found += [f"{name} {at - moment}: join" for _ in (*frame.joins, *frame.updates)]
                found += [f"{name} {at - moment}: leave" for _ in frame.leaves]
            elif isinstance(frame, StatusFrame) and frame.status != "offline":
                found.append(f"{name} {at - moment}: {frame.status}")
    return found


@pytest.mark.slow
@pytest.mark.parametrize("again", [False, True], ids=["chosen before", "chosen in the cut"])
def test_devices_behind_a_cut_are_in_no_view(again: bool) -> None:
    """Their gateway may not receive the intent, and so cannot end their entries."""
    scene, watchers = begin(["a/g0", "b/g0"])
    world = scene.world
    if not again:
        scene.devices[0].ask(Intent(status="invisible"))
        world.run(1_000)
    cut(scene)
    scene.devices[0].ask(Intent(status="invisible"))
    world.run(1_000)
    for gateway in ("a/g0", "a/g1"):
        (status,), rooms = polled(world, gateway)
        assert (status.status, status.reason) == ("offline", "left")
        assert [(room.entries, room.unreachable) for room in rooms] == [([], [])] * len(ROOMS)
        assert all(not watchers[gateway].client.machine.entries(room) for room in ROOMS)
    moment = world.elapsed_ms
    world.run(2 * KNOBS.unreachable_ms_max)
    world.heal()
    world.run(ALL_OVER_MS)
    mine = {name: watcher for name, watcher in watchers.items() if name.startswith("a")}
    assert sightings_since(mine, moment) == []


@pytest.mark.slow
def test_an_intent_that_loses_to_invisible_never_reveals_the_user() -> None:
    """The losing intent is set across a partition, at a gateway that lacks the `invisible` one."""
    scene, watchers = begin(["a/g0", "b/g0"])
    world = scene.world
    scene.devices[0].ask(Intent(status="invisible"))
    world.run(1_000)
    cut(scene)
    scene.devices[0].ask(Intent(status="invisible"))
    world.run(500)
    scene.devices[1].ask(Intent(status="away"))
    world.run(500)
    moment = world.elapsed_ms
    world.heal()
    world.run(ALL_OVER_MS)
    assert sightings_since({name: watchers[name] for name in ("a/g0", "a/g1")}, moment) == []


@pytest.mark.slow
def test_a_poll_with_a_cursor_gets_one_leave_for_a_device_behind_a_cut() -> None:
    """No row that the cursor covers has changed; only the intent is new."""
    scene, _ = begin(["a/g0", "b/g0"])
    cut(scene)
    (room,) = polls(scene.world, "a/g1", ["room:attic"]).topics
    (there,) = room.entries
    scene.devices[0].ask(Intent(status="invisible"))
    scene.world.run(500)
    (room,) = polls(scene.world, "a/g1", ["room:attic"], room.cursor).topics
    assert [leave.ref for leave in room.leaves] == [there.ref]
    (room,) = polls(scene.world, "a/g1", ["room:attic"], room.cursor).topics
    assert (room.entries, room.leaves) == ([], [])
