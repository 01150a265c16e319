"""Two worlds differ only in what ann does after she has blocked eve. Eve must not see that."""

from collections import defaultdict
from collections.abc import Callable
from functools import partial

import pytest
from msgspec.structs import replace

from crdt import VersionVector
from crdt.hlc import pack_stamp
from presence_actors.core import events
from presence_actors.core.commands import Hide, Kick, ShareLastSeen
from presence_actors.core.effects import Answer, Mark
from presence_actors.core.limits import LAG_BRIEF_MS
from presence_actors.core.shared.cursors import read_cursor, write_cursor
from presence_actors.core.vocabulary import (
    Broadcast,
    Count,
    Diff,
    Hello,
    Identity,
    Intent,
    KeyRange,
    Listen,
    Ping,
    Set,
    Snap,
    Sub,
    Unset,
    Welcome,
)
from presence_actors.lab.sim.cluster import network
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.plan import plan_of

pytestmark = pytest.mark.simulation

LOBBY, YARD = ROOMS = ["room:lobby", "room:yard"]
SUB = Sub(topics=ROOMS, users=["ann", "bob"])
EVE = Identity("default", "eve")
PLAN = replace(plan_of(nodes=2), nodes=False, shards=1)
ANN_DOES = [
    Set(topic=LOBBY, meta={"a": 1}),
    Set(topic=YARD),
    Unset(topic=LOBBY),
    Set(topic=LOBBY),
    Broadcast(topic=LOBBY, event="e", payload=b"1"),
    Intent(status="dnd", text="hi"),
    ShareLastSeen("ann", shared=False),
    Intent(status="invisible"),
    Intent(),
    ShareLastSeen("ann", shared=True),
    Set(status="away"),
    Kick("ann"),
]


class Scene:
    """Eve and bob are at one gateway and replica, and ann at the other."""

    def __init__(self) -> None:
        self.world = Machines(PLAN.config())
        #: {interface of eve: all that it has received, and when}.
        self.received: dict[str, list] = defaultdict(list)
        self.world.run(3_000)

    def record(self, name: str, output: object) -> None:
        if not isinstance(output, Welcome):
            self.received[name].append((self.world.elapsed_ms, output))

    def outputs(self, name: str, kind: type) -> list:
        return [output for _, output in self.received[name] if isinstance(output, kind)]

    def submit(self, event: object, gateway: str = "a/g0") -> None:
        self.world.submit(self.world.processes[gateway], event)

    def sender(self, connection: int, gateway: str = "a/g0") -> Callable[[object], None]:
        def send(frame: object) -> None:
            self.submit(events.ClientSent(connection, frame), gateway)

        def beat() -> None:
            send(Ping(quiet=True))
            self.world.after(10_000, beat)

        self.world.after(10_000, beat)
        return send

    def member(self, user: str, gateway: str) -> Callable[[object], None]:
        connection = self.world.listen(lambda _: None)
        self.submit(events.ClientConnected(connection, Identity("default", user)), gateway)
        send = self.sender(connection, gateway)
        for frame in (Hello(), Set(topic=LOBBY), Sub(topics=ROOMS, counts=True)):
            send(frame)
        return send

    def connect(self, name: str, *frames: object) -> int:
        connection = self.world.listen(partial(self.record, name))
        if name == "stock client":
            self.submit(events.GuestConnected(connection, EVE, "family", "web", "room:other", {}))
        else:
            is_stream = not isinstance(frames[0], Hello)
            self.submit(events.ClientConnected(connection, EVE, watches_only=is_stream))
        send = self.sender(connection)
        for frame in frames:
            send(frame)
        return connection

    def query(self, name: str, rooms: list[str], users: list[str], **options: object) -> None:
        request = self.world.listen(partial(self.record, name))
        self.submit(events.QueryReceived(request, "default", rooms, users, identity=EVE, **options))

    def probe(self, *, resumes: bool) -> None:
        """Read over HTTP and resume, with a real cursor and with forged ones."""
        self.query("read", ROOMS, ["ann"])
        self.world.run(100)
        real = self.outputs("read", Answer)[-1].topics[0].cursor
        soon = pack_stamp(self.world.now.wall + 2_500, 0)
        future = VersionVector(dict.fromkeys(read_cursor(real)[0].origins(), soon))
        self.query("long poll", [LOBBY], [], cursor=real, wait_ms=900)
        for cursor in (real, write_cursor({0: future}), write_cursor({0: VersionVector()})):
            self.query("poll", ROOMS, [], cursor=cursor)
            if resumes:
                self.connect(f"resumed {len(self.received)}", Sub(topics=[LOBBY], cursor=cursor))
            self.world.run(50)


def play(*, is_busy: bool) -> Scene:
    scene = Scene()
    world = scene.world
    ann, bob = scene.member("ann", "a/g1"), scene.member("bob", "a/g0")
    scene.connect("socket", Hello(), SUB, Listen(topic=LOBBY))
    scene.connect("range", Hello(), Sub(topics=[LOBBY], keys=KeyRange(start="a")))
    scene.connect("counts", Hello(), Sub(topics=ROOMS, counts=True))
    scene.connect("stream", SUB)
    slow = scene.connect("stock client", Sub(topics=[YARD]))
    world.run(1_000)
    world.act("a/g1", Hide("ann", ["eve"]))
    world.run(55_000)
    for event in (events.ClientLagging, events.ClientCaughtUp) * 2:
        scene.submit(event(slow))
        world.run(LAG_BRIEF_MS + 10)
    for number, step in enumerate(ANN_DOES):
        if isinstance(step, Kick | ShareLastSeen):
            request = world.listen(lambda _: None)
            if is_busy:
                scene.submit(events.ActRequested(request, "default", step), "a/g1")
        elif is_busy:
            ann(step)
        world.run(150)
        if number in (2, 8):
            bob(Unset(topic=LOBBY) if number == 2 else Set(topic=LOBBY))
        world.run(600)
        scene.probe(resumes=number in (0, 4))
    for _ in range(6):
        world.run(10_000)
        scene.probe(resumes=False)
    return scene


@pytest.mark.slow
def test_s_invis_nothing_that_a_blocked_watcher_receives_depends_on_the_blocker(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(network, "_JITTER_MS", 0)
    idle, busy = play(is_busy=False), play(is_busy=True)
    for name, outputs in busy.received.items():
        assert outputs == idle.received[name], name
    assert [one.users for one in idle.outputs("counts", Count)[-2:]] == [0, 1]
    assert idle.outputs("stream", Mark)
    assert len(idle.outputs("stock client", Snap)) > 2
    assert any(diff.check for name in idle.received for diff in idle.outputs(name, Diff))
    # Eve's cursors still work: each of bob's two changes ends one long poll.
    polls = [answer.topics[0] for answer in idle.outputs("long poll", Answer)]
    assert all(room.resumed for room in polls)
    assert sum(len(room.entries) + len(room.leaves) for room in polls) == 2
