"""Whatever happens to a session, it claims only what a gateway has vouched for on a live link."""

from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest

from presence_actors.config import Knobs
from presence_actors.core.contract import DeadlineReached
from presence_actors.core.instants import Now
from presence_actors.core.session import SessionMachine
from presence_actors.core.session import interface as io
from presence_actors.core.vocabulary import (
    Activity,
    Bye,
    CloseCode,
    Count,
    Err,
    ErrorCode,
    GroupCounts,
    Hello,
    Intent,
    Listen,
    Ok,
    Ping,
    Pong,
    Quality,
    Set,
    Snap,
    Speak,
    StatusFrame,
    Sub,
    UserStatus,
    ViewFrame,
)
from tests.unit.core.session.test_machine import welcome

USERS, ROOMS, COUNTED = ["bob", "eve"], ["room:a", "room:b"], "room:counted"
GROUP = "team"
SUBJECTS = [*USERS, *ROOMS, COUNTED, GROUP]
#: Of `welcome`, and what `docs/protocol.md` derives from them.
HEARTBEAT_MS, LEASE_MS, ANSWER_MS = 25_000, 60_000, 5_000
CALLS = [
    Set(topic="room:a", meta={"n": 1}),
    Set(status="away"),
    Intent(status="dnd"),
    Activity(name="game", data={}),
    Listen(topic="room:a"),
    Speak(topic="room:a", event="news"),
]


@dataclass
class Socket:
    url: str
    is_open: bool = False
    #: Whether it carries nothing any more, of which neither side is told.
    is_dead: bool = False
    #: The frames on their way to the client.
    frames: list = field(default_factory=list)
    #: The users and rooms that it has delivered.
    vouched: set[str] = field(default_factory=set)


class World:
    """An application, its session, and gateways that answer when a step lets them."""

    def __init__(self, seed: int) -> None:
        self.random, self.at, self.awake_ms = Random(seed), 1_000, 0
        self.machine = SessionMachine(
            ["ws://a", "ws://b"], None, device="web", knobs=Knobs(), rng=Random(seed)
        )
        self.sockets: list[Socket] = []
        self.live: Socket | None = None
        #: The time awake at the last frame, and the time of a wake-up that nothing has answered.
        self.heard_ms, self.woke_at = 0, None
        self.ids, self.open_calls = count(1), set()
        #: What the handlers take for certain, and since when each such claim has been wrong.
        self.told: set[str] = set()
        self.wrong_since: dict[str, int] = {}
        self.has_loaded = self.has_ended = self.is_closed = False

    def post(self, event) -> None:
        for effect in self.machine.handle(event, Now(self.at, self.at)):
            self._perform(effect)
        self.machine.check()
        self._judge()

    def ask(self, message) -> None:
        self.open_calls.add(request := next(self.ids))
        self.post(io.AppAsked(request, message))

    def _perform(self, effect) -> None:
        match effect:
            case io.OpenConnection(url=url):
                self.sockets.append(Socket(url))
            case io.CloseConnection(fallback=fallback):
                self.sockets.pop(0 if fallback else -1)
            case io.Say(message=message):
                socket = [one for one in self.sockets if one.is_open][-1]
                socket.frames += self._answers(message)
            case io.Resolve(request=request):
                self.open_calls.remove(request)
            case io.Tell(event=event):
                assert not self.has_ended, "handlers hear nothing after the end"
                self._hear(event)

    def _hear(self, event) -> None:
        match event:
            case io.StatusHappened(status=status):
                (self.told.discard if status.as_of else self.told.add)(status.user)
            case io.ViewHappened(topic=topic, quality=quality):
                (self.told.add if quality == Quality.COMPLETE else self.told.discard)(topic)
            case io.GroupHappened(part=part):
                (self.told.add if part.certain else self.told.discard)(part.group)
            case io.SessionEnded():
                self.has_ended = True

    def _answers(self, message) -> list:
        match message:
            case Hello():
                return [welcome(message.resume)]
            case Ping():
                return [] if message.quiet else [Pong(t=message.t, server_ms=self.at)]
            case Sub():
                frames = [StatusFrame(user=one, status=UserStatus.ONLINE) for one in message.users]
                frames += [GroupCounts(group=one, certain=True) for one in message.groups]
                for topic in message.topics:
                    views = [ViewFrame(scope=topic, quality=Quality.COMPLETE)]
                    frames += views * self.random.randrange(2)
                    size = Count(topic=topic, users=1, devices=1)
                    frames += [size if message.counts else Snap(topic=topic, state=[], cursor="c")]
                return [Ok(id=message.id), *frames]
        return [Ok(id=message.id)] if getattr(message, "id", None) is not None else []

    def certain(self) -> set[str]:
        users = {one for one in USERS if (frame := self.machine.status(one)) and not frame.as_of}
        views = map(self.machine.view, [*ROOMS, COUNTED])
        users |= {GROUP} if (counts := self.machine.group(GROUP)) and counts.certain else set()
        return users | {one.scope for one in views if one.quality == Quality.COMPLETE}

    def _judge(self) -> None:
        if not self.has_loaded:
            return
        is_live = (
            any(one is self.live for one in self.sockets)
            and self.awake_ms - self.heard_ms <= HEARTBEAT_MS + ANSWER_MS
            and self.woke_at is None
        )
        vouched = self.live.vouched if is_live else set()
        assert self.certain() <= vouched
        wrong = set() if self.is_closed else self.told - vouched
        self.wrong_since = {one: self.wrong_since.get(one, self.awake_ms) for one in wrong}
        pause_ms = -1 if self.has_ended else ANSWER_MS
        assert not [one for one in wrong if self.awake_ms - self.wrong_since[one] > pause_ms]

    # The steps.

    def deliver(self, socket: Socket) -> None:
        """Open a socket, or pass its next frame on."""
        if socket.is_dead:
            return
        if not socket.is_open:
            socket.is_open = True
            self.post(io.ConnectionOpened(socket.url))
        elif socket.frames:
            frame, self.heard_ms = socket.frames.pop(0), self.awake_ms
            if not isinstance(frame, Err):
                if socket is not self.live:
                    self.woke_at = None
                self.live = socket
            if isinstance(frame, Snap | Count | StatusFrame):
                socket.vouched.add(getattr(frame, "user", None) or frame.topic)
            if isinstance(frame, GroupCounts):
                socket.vouched.add(frame.group)
            if isinstance(frame, Pong) and self.woke_at and frame.t >= self.woke_at:
                self.woke_at = None
            self.post(io.ServerSent(frame, fallback=socket is not self.sockets[-1]))

    def close(self, socket: Socket, code: int) -> None:
        is_fallback = socket is not self.sockets[-1]
        self.sockets = [one for one in self.sockets if one is not socket]
        lost = io.ConnectionLost(code, "", is_fallback)
        self.post(lost if socket.is_open else io.ConnectFailed(socket.url, "refused"))

    def wait(self, span_ms: int, *, is_calm: bool = False) -> None:
        end = self.at + span_ms
        while True:
            while is_calm and (busy := [s for s in self.sockets if s.frames or not s.is_open]):
                self.deliver(busy[0])
            due = end + 1 if (due := self.machine.deadline()) is None else max(self.at, due)
            self.awake_ms += min(due, end) - self.at
            self.at = min(due, end)
            if due > end:
                return self._judge()
            self.post(DeadlineReached())

    def stand_still(self, span_ms: int, event) -> None:
        """Sleep, or show a dialog. Only a long one has to be noticed without being told."""
        self.at += span_ms
        if span_ms > LEASE_MS or (event and span_ms):
            self.woke_at = self.at
        self.post(event or DeadlineReached())

    def step(self) -> None:
        random, kind = self.random, self.random.randrange(100)
        socket = random.choice(self.sockets) if self.sockets else None
        if kind < 45 and socket:
            for _ in range(random.choice([1, 1, 2, 20])):
                if any(one is socket for one in self.sockets):
                    self.deliver(socket)
        elif kind < 70:
            self.wait(random.choice([10, 300, 1_200, 4_000, 31_000]))
        elif kind < 78 and socket:
            self.close(socket, random.choice([1006, 1006, 1012, 1013, 4401]))
        elif kind < 81 and socket:
            socket.is_dead = True
        elif kind < 83 and socket and socket.is_open:
            code = random.choice([ErrorCode.UNAVAILABLE, ErrorCode.TOKEN_EXPIRED])
            socket.frames.append(Err(code=code, message="refused"))
        elif kind < 90:
            woken = random.choice([None, io.AppMoved(to_background=False)])
            self.stand_still(random.choice([0, 3_000, 32_000, 70_000, 3_600_000]), woken)
        elif kind < 92:
            self.post(io.AppMoved(to_background=True))
        elif kind < 99:
            self.ask(random.choice(CALLS))
        else:
            self.end(socket)

    def end(self, socket: Socket | None) -> None:
        if (kind := self.random.randrange(3)) == 0 and socket:
            self.close(socket, CloseCode.KICKED)
        elif kind == 1:
            self.post(io.LogoutReported("401"))
        elif not self.has_ended:
            self.is_closed = True
            self.ask(Bye())


def play(seed: int) -> World:
    world = World(seed)
    for sub in (Sub(users=USERS, topics=ROOMS), Sub(topics=[COUNTED], counts=True)):
        world.ask(sub)
    world.ask(Sub(groups=[GROUP]))
    world.wait(1_000, is_calm=True)
    world.told, world.has_loaded = world.certain(), True
    assert world.told == {*SUBJECTS}
    for _ in range(80):
        world.step()
    for socket in [one for one in world.sockets if one.is_dead]:
        if any(one is socket for one in world.sockets):
            world.close(socket, 1006)
    world.post(io.AppMoved(to_background=False))
    world.wait(120_000, is_calm=True)
    assert not world.open_calls
    if not world.has_ended:
        assert world.certain() == world.told == {*SUBJECTS}
    return world


@pytest.mark.parametrize("first", range(0, 600, 200))
def test_nothing_is_certain_without_a_live_link_and_every_call_settles(first: int) -> None:
    ends = [play(seed).has_ended for seed in range(first, first + 200)]
    assert 30 < sum(ends) < 170
